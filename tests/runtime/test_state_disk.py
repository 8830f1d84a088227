"""The state folder on a real file system: whatever happens to it costs data, and nothing else."""

import asyncio
import ctypes
import errno
import itertools
import os
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from tests.support.waiting import NEVER_S
from zephyr.config import Settings
from zephyr.runtime import state_disk
from zephyr.runtime.save_time import SaveTime
from zephyr.runtime.state_disk import StateDisk
from zephyr.system import state_folder
from zephyr.system.clock import monotonic_s
from zephyr.system.state_folder import FolderWriter, is_in_memory

PIECE_BYTES = 1000
ITEMS = [bytes([number]) * 100 * (number % 3) for number in range(100)]
STATE = b"".join(ITEMS)


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch):
    monkeypatch.setattr(state_disk, "PIECE_BYTES", PIECE_BYTES)


@pytest.fixture(autouse=True)
def patient_close(monkeypatch):
    """A close that gives up leaves the lock to its thread, and the next process would find the folder taken."""
    monkeypatch.setattr(state_disk, "RELEASE_MAX_S", NEVER_S)


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "lib" / "state"


async def opened(folder, node_id="n1", cluster="dev"):
    disk = StateDisk(Settings(id=node_id, cluster=cluster, state_dir=str(folder), drain_timeout=9.0))
    await disk.open()
    return disk


async def save(folder, items=ITEMS, **names):
    disk = await opened(folder, **names)
    problem = await disk.save(iter(items), lambda: 0)
    await disk.close()
    return problem


async def load(folder, **names):
    """Return what a starting node reads, or None if it finds no file."""
    disk, pieces = await opened(folder, **names), []
    is_found = disk.is_usable and await disk.load(lambda piece: not pieces.append(piece))
    disk.note_start()
    if is_found:
        await disk.spend()
    await disk.close()
    return b"".join(pieces) if pieces else None


def refusing(number):
    def refuse(*_arguments, **_options):
        raise OSError(number, os.strerror(number))

    return refuse


async def test_a_state_is_private_and_loads_once(folder):
    assert await save(folder) == ""
    assert [(path.name, path.stat().st_mode & 0o777) for path in (folder, *folder.iterdir())] == [
        ("state", 0o700),
        ("n1@dev.state", 0o600),
    ]
    assert [await load(folder), await load(folder)] == [STATE, None]
    assert not list(folder.iterdir())


async def loaded(folder):
    await save(folder)
    disk = await opened(folder)
    assert await disk.load(lambda _piece: True)
    return disk


async def test_a_file_that_was_loaded_and_not_spent_stays(folder):
    await (await loaded(folder)).close()
    assert await load(folder) == STATE


async def test_a_file_is_spent_only_when_its_folder_is_flushed(folder, monkeypatch):
    disk, flushed = await loaded(folder), []
    monkeypatch.setattr(os, "fsync", lambda descriptor: flushed.append(sorted(os.listdir(descriptor))))  # noqa: PTH208
    assert await disk.spend() == ""
    assert flushed == [["n1@dev.lock"]]
    await disk.close()


@pytest.mark.parametrize("order", [("save", "spend"), ("spend", "save")])
@pytest.mark.parametrize("is_at_once", [False, True])
async def test_spending_never_removes_a_newer_file(folder, order, is_at_once):
    disk = await loaded(folder)
    work = [disk.spend() if name == "spend" else disk.save(iter([b"newer"]), lambda: 0) for name in order]
    assert (await asyncio.gather(*work) if is_at_once else [await item for item in work]) == ["", ""]
    await disk.close()
    assert await load(folder) == b"newer"


async def test_a_file_that_cannot_be_removed_is_emptied(folder, monkeypatch):
    disk = await loaded(folder)
    monkeypatch.setattr(Path, "unlink", refusing(errno.EACCES))
    with capture_logs() as lines:
        assert await disk.spend() == ""
    assert [(line["event"], line["reason"]) for line in lines] == [("state-emptied", "Permission denied")]
    assert (folder / "n1@dev.state").read_bytes() == b""
    await disk.close()


async def test_a_file_that_cannot_be_changed_is_reported_and_removed_at_the_exit(folder, monkeypatch):
    disk = await loaded(folder)
    monkeypatch.setattr(Path, "unlink", refusing(errno.EROFS))
    monkeypatch.setattr(os, "ftruncate", refusing(errno.EROFS))
    with capture_logs() as lines:
        assert await disk.spend() == "Read-only file system"
    assert [line["event"] for line in lines] == ["state-not-removed"]
    assert disk.problem.endswith(f"delete {folder}/n1@dev.state")
    monkeypatch.undo()
    await disk.close()
    assert await load(folder) is None


@pytest.mark.parametrize(("has_run", "left"), [(False, STATE), (True, None)], ids=["failed", "ran"])
async def test_a_file_in_an_unusable_folder_is_outdated_only_if_the_node_runs(folder, monkeypatch, has_run, left):
    await save(folder)
    with monkeypatch.context() as patch, capture_logs() as lines:
        patch.setattr(Path, "unlink", refusing(errno.EROFS))
        disk = await opened(folder)
    assert disk.metrics() == {"zephyr_state_folder_unusable": 1}
    assert [(line["event"], line["reason"]) for line in lines] == [("state-folder-unusable", "Read-only file system")]
    if has_run:
        disk.note_start()
    await disk.close()
    assert await load(folder) == left


async def test_a_process_that_dies_while_it_saves_leaves_no_state_and_no_lock(folder):
    program = f"""
import os, pathlib
from zephyr.system.state_folder import StateFolder
StateFolder(pathlib.Path({str(folder)!r}), "dev", "n1").create().write(b"torn")
os._exit(0)
"""
    await asyncio.to_thread(subprocess.run, [sys.executable, "-c", program], check=True)
    disk = await opened(folder)
    assert not await disk.load(pytest.fail)
    assert disk.status() == ([], ["its last process exited before it had saved"])
    await disk.close()
    assert not list(folder.iterdir())


async def test_nodes_with_other_names_share_a_folder(folder):
    names = [{"node_id": "a.b", "cluster": "c"}, {"node_id": "a", "cluster": "b.c"}, {"node_id": "..", "cluster": "c"}]
    await asyncio.gather(*(save(folder, [repr(name).encode()], **name) for name in names))
    assert [await load(folder, **name) for name in names] == [repr(name).encode() for name in names]


async def test_a_second_node_of_the_same_name_gets_no_file(folder):
    first = await opened(folder)
    await first.save(iter(ITEMS), lambda: 0)
    with capture_logs() as lines:
        assert await load(folder) is None
    assert "another node" in lines[0]["reason"]
    await first.close()
    assert await load(folder) == STATE


@pytest.mark.parametrize("make", [os.mkfifo, os.mkdir, lambda path: path.symlink_to("../other")])
async def test_only_a_plain_file_is_loaded(folder, make):
    folder.mkdir(parents=True)
    (folder.parent / "other").write_bytes(STATE)
    make(folder / "n1@dev.state")
    assert await load(folder) is None
    assert (folder.parent / "other").read_bytes() == STATE


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")
async def test_another_users_file_is_not_loaded(folder):
    await save(folder)
    os.chown(folder / "n1@dev.state", 12345, -1)
    assert await load(folder) is None


async def test_a_folder_that_was_removed_meanwhile_is_made_again(folder):
    disk = await opened(folder)
    folder.rename(folder.with_name("moved"))
    assert await disk.save(iter(ITEMS), lambda: 0) == ""
    await disk.close()
    assert await load(folder) == STATE


async def test_a_full_disk_keeps_the_beginning(folder, monkeypatch):
    write = FolderWriter.write

    def write_until_full(writer, data):
        write(writer, data[: 2500 - writer.size_bytes])
        if writer.size_bytes == 2500:
            refusing(errno.ENOSPC)()

    monkeypatch.setattr(FolderWriter, "write", write_until_full)
    assert await save(folder) == "No space left on device"
    assert await load(folder) == STATE[:2500]


async def test_a_disk_that_refuses_a_large_write_as_a_whole_gets_what_fits(folder, monkeypatch):
    write = os.write

    def all_or_nothing(file, data):
        return write(file, data) if os.fstat(file).st_size + len(data) <= 900 else refusing(errno.ENOSPC)()

    disk = await opened(folder)
    with monkeypatch.context() as patch:
        patch.setattr(os, "write", all_or_nothing)
        assert await disk.save(iter([STATE]), lambda: 0) == "No space left on device"
    await disk.close()
    assert await load(folder) == STATE[: len(STATE) // 16]


async def test_the_next_process_warns_if_the_speed_of_the_last_large_save_is_too_low_for_its_data(folder, monkeypatch):
    disk = await opened(folder)
    try:
        os.setxattr(folder, "user.test", b"")
    except OSError, AttributeError:
        pytest.skip("this file system has no extended attributes")
    monkeypatch.setattr(state_disk._ProgressLog, "took_s", 2.0)
    assert disk.time.notices(70 << 20) == []
    [assumed] = disk.time.notices(100 << 20)
    assert "50 MiB/s of a slow disk" in assumed
    for saved_bytes in (4 << 20, 1000):
        await disk.save(iter(ITEMS), lambda saved_bytes=saved_bytes: saved_bytes)
        await disk.close()
        disk = await opened(folder)
        await disk.load(lambda _piece: False)
        advice = "is too short to save 20 MiB at the 2 MiB/s of its last save; set at least 23s"
        assert disk.time.notices(20 << 20) == [f"a stop may lose keys: --drain-timeout 9s {advice}"]
    await disk.close()
    for timeout_s, count in ((22, 1), (23, 0)):
        patient = SaveTime(Settings(drain_timeout=timeout_s))
        patient.recall(folder / "n1@dev.state")
        assert len(patient.notices(20 << 20)) == count


async def test_the_next_process_knows_why_a_save_was_incomplete(folder):
    disk = await opened(folder)
    try:
        os.setxattr(folder, "user.test", b"")
    except OSError, AttributeError:
        pytest.skip("this file system has no extended attributes")
    disk.exit_s = 0
    await disk.save(iter(ITEMS), lambda: 0)
    await disk.close()
    disk = await opened(folder)
    await disk.load(lambda _piece: True)
    assert disk.status() == ([], ["its last save was incomplete: --drain-timeout is too short"])
    await disk.close()


async def test_a_reservation_takes_real_blocks_which_the_save_uses(folder):
    disk, part = await opened(folder), folder / "n1@dev.part"
    assert await disk.reserve(1 << 20) == ("", "")
    reserved = part.stat()
    assert reserved.st_blocks * 512 >= 1 << 20
    assert await disk.save(iter(ITEMS), lambda: 0) == ""
    assert (folder / "n1@dev.state").stat().st_ino == reserved.st_ino
    assert await disk.reserve(1 << 60) == ("", ""), "it has saved, and needs no more"
    await disk.unreserve()
    await disk.close()
    assert await load(folder) == STATE


@pytest.mark.parametrize("end", [StateDisk.unreserve, StateDisk.close])
async def test_a_reservation_is_given_back(folder, end):
    disk = await opened(folder)
    await disk.reserve(1 << 20)
    await end(disk)
    assert not (folder / "n1@dev.part").exists()


def failing_fallocate(number, allocated_bytes=0):
    """Return a stand-in for the C function."""

    def fallocate(file, *_):
        if allocated_bytes:
            os.posix_fallocate(file, 0, allocated_bytes)
        ctypes.set_errno(number)
        return -1

    return fallocate


def lengthen_only(file, _mode, _offset, size):
    os.ftruncate(file, size.value)
    return 0


async def test_a_reservation_that_fails_says_why_and_keeps_no_room(folder, monkeypatch):
    disk = await opened(folder)
    assert (await disk.reserve(1 << 60))[0].endswith(f"MiB in {folder}: No space left on device")
    monkeypatch.setattr(state_folder, "_fallocate", failing_fallocate(errno.EDQUOT, 9999))
    assert await disk.reserve(1 << 20) == (f"it needs 1.0 MiB in {folder}: Disk quota exceeded", "")
    assert (folder / "n1@dev.part").stat().st_size == 0
    await disk.close()


@pytest.mark.parametrize(
    "fallocate", [failing_fallocate(errno.EOPNOTSUPP), lengthen_only, None], ids=["older NFS", "ZFS", "not Linux"]
)
async def test_a_disk_that_cannot_reserve_says_so_without_writing_and_saves(folder, fallocate, monkeypatch):
    disk = await opened(folder)
    monkeypatch.setattr(state_folder, "_fallocate", fallocate)
    for size_bytes in (1 << 20, 2 << 20):
        assert await disk.reserve(size_bytes) == ("", "its disk has enough space now, but cannot reserve it")
        assert (folder / "n1@dev.part").stat().st_size == 0
    assert await disk.save(iter(ITEMS), lambda: 0) == ""
    await disk.close()
    assert await load(folder) == STATE


async def test_a_reservation_grows_although_a_signal_interrupts_it(folder, monkeypatch):
    disk, calls = await opened(folder), [failing_fallocate(errno.EINTR), state_folder._fallocate]

    def in_turn(*arguments):
        fallocate = calls.pop(0)
        return fallocate(*arguments)

    await disk.reserve(1 << 20)
    monkeypatch.setattr(state_folder, "_fallocate", in_turn)
    assert await disk.reserve(2 << 20) == ("", "")
    assert (folder / "n1@dev.part").stat().st_blocks * 512 >= 2 << 20
    await disk.close()


async def test_a_folder_that_is_unusable_or_missing_has_no_room(tmp_path):
    (tmp_path / "file").touch()
    disk = await opened(tmp_path / "file")
    assert await disk.reserve(1) == ("its --state-dir is unusable (File exists)", "")
    assert disk.status() == ([], ["it loads and saves nothing, because its --state-dir is unusable (File exists)"])
    assert await (await opened("")).reserve(1) == ("it has no --state-dir", "")


@pytest.mark.smoke
async def test_the_problem_of_an_outdated_file_ends_when_it_can_be_removed(folder, monkeypatch):
    disk = await loaded(folder)
    with monkeypatch.context() as patch:
        patch.setattr(Path, "unlink", refusing(errno.EROFS))
        patch.setattr(os, "ftruncate", refusing(errno.EROFS))
        await disk.spend()
    assert disk.status()[0]
    monkeypatch.setattr(state_disk, "REMOVE_AGAIN_S", 0)
    await disk.retry_removal()
    assert (disk.status(), list(folder.glob("*.state"))) == (([], []), [])
    await disk.close()


async def test_a_disk_that_cannot_flush_leaves_nothing(folder, monkeypatch):
    monkeypatch.setattr(os, "fsync", refusing(errno.EIO))
    assert await save(folder) == "Input/output error"
    assert not list(folder.iterdir())


async def test_saving_ends_before_the_drain_timeout_and_keeps_the_beginning(folder):
    disk = await opened(folder)
    disk.exit_s = monotonic_s() + 1
    assert "--drain-timeout" in await disk.save(itertools.repeat(b"x" * 100), lambda: 0)
    await disk.close()
    assert await load(folder) == b"x" * PIECE_BYTES


async def test_a_state_that_is_made_slowly_keeps_its_beginning_too(folder):
    def slow_state():
        while disk.exit_s > monotonic_s():
            yield from (b"x", b"", b"")
            time.sleep(0.01)

    disk = await opened(folder)
    disk.exit_s = monotonic_s() + disk.time.finish_s + 0.1
    assert "--drain-timeout" in await disk.save(slow_state(), lambda: 0)
    await disk.close()
    assert (await load(folder)).startswith(b"x")


async def test_a_folder_in_memory_gets_no_more_than_the_limit_leaves(folder, monkeypatch):
    monkeypatch.setattr(state_disk, "is_in_memory", lambda _folder: True)
    monkeypatch.setattr(state_disk, "process_limit_bytes", lambda: 16_000)
    monkeypatch.setattr(state_disk.heap, "resident_bytes", lambda: 10_000)
    disk = await opened(folder)
    assert "memory limit" in (await disk.reserve(3001))[0]
    assert await disk.reserve(3000) == ("", "")
    await disk.close()
    assert "memory limit" in await save(folder, itertools.repeat(b"x" * 100))
    assert await load(folder) == b"x" * 3000


async def test_a_disk_that_hangs_holds_up_neither_the_exit_nor_the_start(folder, monkeypatch):
    disk, wake = await opened(folder), threading.Event()
    monkeypatch.setattr(state_disk, "STALL_MAX_S", 0.05)
    monkeypatch.setattr(FolderWriter, "write", lambda _writer, _data: wake.wait())
    monkeypatch.setattr(state_disk, "StateFolder", lambda *_arguments: wake.wait())
    assert await disk.save(iter(ITEMS), lambda: 0) == "the disk does not answer"
    assert not (await opened(folder, "n2")).is_usable
    wake.set()
    await disk.close()


async def test_saving_holds_two_pieces_at_most_and_lets_the_loop_turn(folder, monkeypatch):
    write, written, ahead, turns = FolderWriter.write, [0], [], []
    monkeypatch.setattr(FolderWriter, "write", lambda file, data: (write(file, data), written.append(file.size_bytes)))

    def items():
        for number in range(100):
            assert len(turns) == number
            asyncio.get_running_loop().call_soon(turns.append, number)
            ahead.append(number * 100 - written[-1])
            yield b"x" * 100

    assert await save(folder, items()) == ""
    assert max(ahead) < 2 * PIECE_BYTES


@pytest.mark.smoke
async def test_long_work_logs_its_progress(folder, monkeypatch):
    monkeypatch.setattr(state_disk, "PROGRESS_PERIOD_S", 0)
    with capture_logs() as lines:
        await save(folder, [b"x" * PIECE_BYTES] * 2)
        await load(folder)
    for event in ("state-writing", "state-loading"):
        assert [line["bytes"] for line in lines if line["event"] == event] == [0, 1000, 2000]


@pytest.mark.smoke
async def test_files_that_no_node_can_use_any_more_are_removed(folder):
    running = await opened(folder, "running")
    for name in ("old@dev.state", "torn@dev.part", "torn@dev.lock", "old@other.state", "old@dev.txt", "notes.state"):
        (folder / name).touch()
    (folder / "member@dev.state").touch()
    for path in folder.iterdir():
        os.utime(path, (0, time.time() - Settings().tombstone_grace - 1))
    (folder / "recent@dev.state").touch()
    disk = await opened(folder)
    await disk.tidy(frozenset({"member"}), is_new_cluster=False)
    await disk.close()
    kept = {"member@dev.state", "running@dev.lock", "recent@dev.state", "old@other.state", "old@dev.txt", "notes.state"}
    assert {path.name for path in folder.iterdir()} == kept
    await running.close()


async def test_the_state_of_other_ids_beside_a_new_cluster_is_named_and_stays_at_any_age(folder):
    disk = await opened(folder)
    for name in ("n-1@dev.state", "n-2@dev.ring", "member@dev.ring", "torn@dev.lock", "stranger@other.state"):
        (folder / name).touch()
        os.utime(folder / name, (0, 0))
    await disk.tidy(frozenset({"member"}), is_new_cluster=True)
    await disk.close()
    [text] = disk.status()[1]
    assert (text.code, text.endswith("has the state of n-1, n-2")) == ("other-state", True)
    assert (folder / "n-1@dev.state").exists()


@pytest.mark.parametrize(("kind", "expected"), [("tmpfs", True), ("ext4", False)])
def test_a_folder_in_memory_is_told_by_its_mount(tmp_path, kind, expected):
    device, mounts = tmp_path.stat().st_dev, tmp_path / "mountinfo"
    mounts.write_text(
        f"20 1 999:1 / /run rw - tmpfs x rw\n21 1 {os.major(device)}:{os.minor(device)} / / rw - {kind} x rw\n"
    )
    assert is_in_memory(tmp_path, mounts) == expected
