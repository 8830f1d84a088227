"""The default of --memory follows the lowest limit around a process, and ignores values that mean "no limit"."""

import os

import pytest

from zephyr.config import Settings, validated
from zephyr.system.cgroup import (
    MACHINE_SHARE,
    MEMORY_BYTES_MIN,
    PROCESS_BYTES,
    container_limit_bytes,
    default_connections,
    default_memory_bytes,
)

MIB = 1 << 20
MACHINE_BYTES = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
NO_LIMIT_V1 = "9223372036854771712\n"


@pytest.fixture
def root(tmp_path):
    def write(files: dict[str, str]):
        for name, text in files.items():
            path = tmp_path / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(text.encode("latin-1"))
        return tmp_path

    return write


@pytest.mark.parametrize(
    ("files", "limit_bytes"),
    [
        ({}, None),
        *(
            ({"proc/self/cgroup": "0::/a", "sys/fs/cgroup/memory.high": high, "sys/fs/cgroup/a/memory.max": top}, 4096)
            for high, top in (("4096", "max"), ("4096", "8192"), ("8192", "4096"), ("max", "4096"))
        ),
        ({"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": "536870912\n"}, 512 * MIB),
        ({"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": "max\n"}, None),
        (
            {
                "proc/self/cgroup": "0::/pod/node\n",
                "sys/fs/cgroup/pod/memory.max": "268435456\n",
                "sys/fs/cgroup/pod/node/memory.max": "536870912\n",
            },
            256 * MIB,
        ),
        (
            {
                "proc/self/cgroup": "0::/pod/node\n",
                "sys/fs/cgroup/pod/memory.max": "268435456\n",
                "sys/fs/cgroup/pod/node/memory.max": "max\n",
            },
            256 * MIB,
        ),
        (
            {
                "proc/self/cgroup": "5:cpu,cpuacct:/a\n4:memory:/docker/1f\n0::/\n",
                "sys/fs/cgroup/memory/memory.limit_in_bytes": "134217728\n",
                "sys/fs/cgroup/cpu/a/memory.limit_in_bytes": "1\n",
            },
            128 * MIB,
        ),
        (
            {
                "proc/self/cgroup": "4:memory:/a/b\n",
                "sys/fs/cgroup/memory/a/memory.limit_in_bytes": "268435456\n",
                "sys/fs/cgroup/memory/a/b/memory.limit_in_bytes": NO_LIMIT_V1,
            },
            256 * MIB,
        ),
        ({"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": "lots"}, None),
        ({"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": "-1"}, None),
        ({"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": "0"}, None),
        ({"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": ""}, None),
        ({"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": "\xb2"}, None),
        ({"proc/self/cgroup": "nonsense\n::\n0::/\xff\n", "sys/fs/cgroup/memory.max": "268435456"}, None),
    ],
)
def test_the_lowest_limit_around_a_process_counts(root, files, limit_bytes):
    assert container_limit_bytes(root(files)) == limit_bytes


@pytest.mark.parametrize("text", ["max", NO_LIMIT_V1, str(MACHINE_BYTES)])
def test_a_node_without_a_container_takes_a_share_of_the_machine(root, text):
    files = {"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": text}
    assert default_memory_bytes(root(files)) == int(MACHINE_BYTES * MACHINE_SHARE) // MIB * MIB


@pytest.mark.parametrize("limit_mib", [1, 100, 128, 256, 512, 2000])
def test_every_container_gets_a_default_that_can_be_used_and_leaves_room_for_the_interpreter(root, limit_mib):
    files = {"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": str(limit_mib * MIB)}
    memory_bytes = default_memory_bytes(root(files))
    assert validated(Settings(id="n1", memory=memory_bytes)).memory == memory_bytes
    assert memory_bytes == MEMORY_BYTES_MIN or memory_bytes + PROCESS_BYTES < limit_mib * MIB


@pytest.mark.parametrize("limit", ["max", str(1000 * MIB)])
@pytest.mark.parametrize("nodes", [2, 5])
def test_several_nodes_together_fit_where_one_would(root, limit, nodes):
    folder = root({"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": limit})
    together_bytes = nodes * default_memory_bytes(folder, nodes)
    assert together_bytes <= default_memory_bytes(folder)
    assert limit == "max" or together_bytes * 4 / 3 + nodes * PROCESS_BYTES <= int(limit)


def test_the_default_of_connections_is_lower_only_for_a_small_node():
    counts = [default_connections(size * MIB, 10_000) for size in (16, 64, 476, 477, 4096)]
    assert counts == [2057, 2333, 9991, 10_000, 10_000]
