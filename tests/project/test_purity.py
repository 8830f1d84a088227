"""The core knows no clock, socket, task or global randomness: proven by taking them away."""

import subprocess
import sys
import textwrap

PROGRAM = textwrap.dedent(
    """
    import ctypes, random, socket, sys, time  # ctypes would import threading
    sys.modules["asyncio"] = None      # importing it fails from here on
    sys.modules["threading"] = None
    sys.modules["logging"] = None
    sys.modules["_socket"] = None

    def refuse(*_arguments, **_names):
        raise AssertionError("the core reached for the outside world")

    for module, names in (
        (time, ("time", "time_ns", "monotonic", "monotonic_ns", "perf_counter", "perf_counter_ns", "sleep")),
        (socket, ("socket", "create_connection", "getaddrinfo", "gethostname")),
        (random, ("random", "randint", "randrange", "choice", "choices", "shuffle", "sample", "uniform", "seed",
                  "getrandbits", "SystemRandom")),
    ):
        for name in names:
            setattr(module, name, refuse)

    import zephyr.api.http.requests  # noqa: F401
    from zephyr.config import Settings
    from zephyr.protocol.events import (
        EtcdSnapshotRead, EtcdTransactionDone, GrantLease, KeyValue, LeaseGranted, LeaveRequested, PeerConnected,
        PeerDisconnected, ReadSnapshot, SendPeer, Started, TimerFired, TransactKey,
    )
    from zephyr.protocol.model import Instant, Member, Outcome, ReadRequest, WriteRequest
    from zephyr.node import Node
    from zephyr.resources.ledger import MemoryLedger

    clock = [0.0]
    def now():
        clock[0] += 0.01
        return Instant(clock[0], 1_700_000_000_000 + int(clock[0] * 1000))

    member = Member("n1", "h:1", "h:2", "h:3", 1)
    settings = Settings(id="n1")
    node = Node(settings, member, random.Random(1), now(), MemoryLedger(settings))
    assert ReadSnapshot() in node.handle(Started(), now())
    effects = node.handle(EtcdSnapshotRead(1, ()), now())
    assert GrantLease(10) in effects
    effects = node.handle(LeaseGranted(7, 10, clock[0]), now())
    keys, revision = {}, 1
    for _ in range(1000):
        for effect in effects:  # Answers may add to them.
            if isinstance(effect, TransactKey):  # Its registration, and after a while the first ring.
                revision += 1
                keys[effect.tag] = KeyValue(effect.key, effect.value, revision, effect.lease_id)
                effects += node.handle(EtcdTransactionDone(effect.tag, True, revision), now())
                effects += node.handle(EtcdSnapshotRead(revision, tuple(keys.values())), now())
        if node.view.owners and node.deadline() > clock[0]:
            break
        effects = node.handle(TimerFired(), now())
    assert keys.keys() == {"register", "ring"}
    assert node.view.owners == ("n1",), node.view
    assert node.readiness() == ()
    written = node.submit(WriteRequest(b"key", b"value", ttl_ms=50), now())
    assert isinstance(written, Outcome) and written.failure is None, written
    read = node.submit(ReadRequest(b"key"), now())
    assert isinstance(read, Outcome) and read.record.endswith(b"value")
    clock[0] += 2
    node.handle(TimerFired(), now())
    assert node.store.items == 0, "expired actively"
    node.handle(PeerConnected(Member("n2", "h:1", "h:2", "h:3", 1)), now())
    node.handle(PeerDisconnected("n2", "gone"), now())
    node.handle(LeaveRequested(0), now())
    print("pure")
    """
)


def test_the_core_runs_with_clock_socket_tasks_and_global_randomness_taken_away():
    result = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=60, check=False)
    assert result.stdout == "pure\n", result.stderr
