"""The optional compiled build: mypyc compiles the core of the node to C.

    ZEPHYRCACHE_COMPILED=1 .venv/bin/python setup.py build_ext --inplace

`make simulate COMPILED=1` does this in a copy. It needs a C compiler, and takes some minutes. Without the variable,
the package is pure Python. That is the reference, and needs no compiler.
"""

import os
from pathlib import Path

from setuptools import setup

COMPILED = (
    "zephyr/protocol/limits.py", "zephyr/node/*.py", "zephyr/compat/node.py",
    "zephyr/telemetry/request_counts.py", "zephyr/runtime/runtime.py", "zephyr/etcd/lease.py",
    "zephyr/etcd/duty.py", "zephyr/etcd/mirror.py", "zephyr/etcd/session.py",
    "zephyr/api/http/conditions.py", "zephyr/api/http/headers.py", "zephyr/api/http/requests.py",
    "zephyr/api/http/responses.py", "zephyr/api/http/targets.py",
    "zephyr/gossip/*.py", "zephyr/membership/*.py", "zephyr/replication/*.py",
    "zephyr/replication/repair/*.py", "zephyr/ring/*.py", "zephyr/store/*.py",
    # `make simulate COMPILED=1` uses these, too.
    "zephyr/chaos/sim/etcd_model.py", "zephyr/chaos/sim/gossip_world.py", "zephyr/chaos/sim/network.py",
    "zephyr/chaos/sim/recorded.py", "zephyr/chaos/sim/simulator.py",
)  # fmt: skip
INTERPRETED = {
    # mypyc compiles neither msgspec's classes nor classes with weak references.
    "zephyr/ring/record.py", "zephyr/ring/ring.py", "zephyr/ring/transition.py",
    # It reads annotations at run time.
    "zephyr/gossip/codec.py",
    *(f"zephyr/replication/{name}.py" for name in ("batches", "jobs", "reads", "writes")),
    # These only do I/O.
    "zephyr/gossip/endpoint.py", "zephyr/gossip/names.py", "zephyr/gossip/streams.py", "zephyr/gossip/transport.py",
    "zephyr/gossip/udp.py",
}  # fmt: skip

extensions = []
if os.environ.get("ZEPHYRCACHE_COMPILED"):
    from mypyc.build import mypycify  # only this build needs it

    found = {str(path) for pattern in COMPILED for path in Path().glob(pattern) if path.name != "__init__.py"}
    # Level 2 saves 5 % of the time of a GET, compared with level 1. Level 3 takes nearly twice the processor time to
    # build. One C file for each module halves that time.
    level = os.environ.get("MYPYC_OPT_LEVEL", "2")
    extensions = mypycify(
        ["--config-file", "setup.cfg", *sorted(found - INTERPRETED)], opt_level=level, multi_file=True
    )
setup(ext_modules=extensions)
