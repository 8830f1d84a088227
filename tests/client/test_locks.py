"""Both locks against one key, with every order of what can happen to their writes."""

import asyncio
import itertools
import math

import pytest

from zephyr.client import (
    ConditionFailedError,
    Entry,
    LockError,
    LockNotOwnedError,
    OutcomeUnknownError,
    UnavailableError,
    locks,
)

FATES = ("applied, no reply", "lost", "applied, and refused when a proxy repeats it", "another version")
ORDERS = [order for count in range(4) for order in itertools.product(FATES, repeat=count)]
OTHER = b"another's token"


class OneKey:
    """A client whose writes meet the fates in a list, and succeed after those."""

    def __init__(self):
        self.now_s, self.value, self.end_s, self.version = 100.0, None, math.inf, 0
        self.fates, self.is_readable, self.tokens = [], True, set()

    def store(self, value, ttl=None):
        self.value, self.end_s, self.version = value, self.now_s + (ttl or math.inf), self.version + 1

    def get_entry(self, _name):
        if not self.is_readable:
            raise UnavailableError("no node")
        if self.value is None or self.now_s >= self.end_s:
            return None
        return Entry(
            self.value, str(self.version), "", None if self.end_s == math.inf else int(self.end_s - self.now_s)
        )

    def _write(self, etag, value, ttl):
        fate = self.fates.pop(0) if self.fates else ""
        self.now_s += 0.01
        self.version += fate == "another version"
        is_met = etag == (str(self.version) if self.value and self.now_s < self.end_s else None)
        if is_met and fate != "lost":
            self.store(value, ttl)
        if fate in FATES[:2]:
            raise OutcomeUnknownError("no reply")
        if not is_met or "proxy" in fate:
            raise ConditionFailedError("412")

    def add(self, _name, token, *, ttl):
        self.tokens.add(token)
        try:
            self._write(None, token, ttl)
        except ConditionFailedError:
            return None
        return "etag"

    def delete(self, _name, *, if_match):
        self._write(if_match, None, None)

    def expire(self, _name, ttl, *, if_match):
        self._write(if_match, self.value, ttl)
        return True


class Awaited:
    _finish = staticmethod(asyncio.create_task)

    def __init__(self, target):
        self._target = target

    def __getattr__(self, name):
        async def call(*arguments, **options):
            return getattr(self._target, name)(*arguments, **options)

        return call


class Run:
    def __init__(self, lock, loop):
        self._lock, self._loop = lock, loop

    def __getattr__(self, name):
        return lambda *arguments, **options: self._loop.run_until_complete(
            getattr(self._lock, name)(*arguments, **options)
        )


@pytest.fixture(params=["Lock", "AsyncLock"])
def new(request, monkeypatch):
    """Return a function that makes a key and a lock on it."""
    loop = asyncio.new_event_loop()

    def make(timeout=10, **options):
        key = OneKey()
        monkeypatch.setattr(locks, "monotonic_s", lambda: key.now_s)
        if request.param == "Lock":
            return key, locks.Lock(key, "name", timeout, **options)
        return key, Run(locks.AsyncLock(Awaited(key), "name", timeout, **options), loop)

    yield make
    loop.close()


@pytest.mark.parametrize("is_taken", [False, True])
def test_an_acquisition_keeps_one_token_and_succeeds_exactly_if_that_is_stored(new, is_taken):
    for order in ORDERS:
        key, lock = new()
        key.store(OTHER if is_taken else None)
        key.fates = [*order]
        assert (lock.acquire(blocking=False), lock.owned()) == (not is_taken, not is_taken), order
        assert {key.value} == ({OTHER} if is_taken else key.tokens), order


def test_a_holder_releases_its_lock_whatever_happens_to_its_deletions(new):
    for order in [order for order in ORDERS if FATES[2] not in order]:
        key, lock = new()
        lock.acquire()
        key.fates = [*order]
        lock.release()
        assert key.value is None, order


def test_an_extension_that_is_repeated_adds_its_time_once(new):
    for order in ORDERS:
        key, lock = new(timeout=2.5)
        lock.acquire()
        end_s, key.fates = key.end_s, [*order]
        assert lock.extend(5)
        assert end_s + 5 <= key.end_s < end_s + 5.1, order
        assert (lock.reacquire(), round(key.end_s - key.now_s, 1)) == (True, 2.5)


@pytest.mark.parametrize("successor", [None, OTHER])
@pytest.mark.parametrize("action", ["release", "reacquire"])
def test_a_holder_whose_lock_has_expired_changes_nothing_and_is_told(new, successor, action):
    for order in ORDERS:
        key, lock = new()
        lock.acquire()
        key.now_s += 11
        key.store(successor)
        version, key.fates = key.version, [*order]
        with pytest.raises(LockNotOwnedError):
            getattr(lock, action)()
        assert (key.value, key.version) == (successor, version)


@pytest.mark.parametrize("action", ["release", "reacquire"])
def test_a_lock_that_changes_hands_between_the_read_and_the_write_is_left_alone(new, action):
    key, lock = new()
    lock.acquire()
    write = key._write
    key._write = lambda *arguments: key.store(OTHER) or write(*arguments)
    with pytest.raises(LockNotOwnedError):
        getattr(lock, action)()
    assert (key.value, key.end_s) == (OTHER, math.inf)


def test_an_outcome_that_no_read_can_settle_stays_unknown(new):
    for fates, is_readable in ((["lost"] * locks.WRITES_MAX, True), (["applied, no reply"], False)):
        key, lock = new()
        key.fates, key.is_readable = fates, is_readable
        with pytest.raises(OutcomeUnknownError):
            lock.acquire()


def test_a_token_that_the_caller_gives_may_be_another_holders(new):
    key, lock = new()
    key.store(b"host-1")
    assert not lock.acquire(blocking=False, token=b"host-1")


@pytest.mark.parametrize("token", [None, b"host-1"])
def test_a_release_keeps_the_token_of_the_next_holder_of_its_lock_object(token):
    key = OneKey()
    lock, delete = locks.Lock(key, "name", 10), key.delete

    def delete_and_hand_over(name, *, if_match):
        key.delete = delete
        delete(name, if_match=if_match)
        assert lock.acquire(token=token)

    lock.acquire(token=token)
    key.delete = delete_and_hand_over
    lock.release()
    lock.release()
    assert key.value is None


def test_a_waiter_gets_the_lock_when_it_expires_or_gives_up_in_time(new):
    for blocking_timeout_s, gets_it in ((2, False), (4, True)):
        key, lock = new(sleep=0.001, blocking_timeout=blocking_timeout_s)
        key.store(OTHER, 3)
        read = key.get_entry
        key.get_entry = lambda name, key=key, read=read: setattr(key, "now_s", key.now_s + 0.5) or read(name)
        assert lock.acquire() == gets_it


def test_misuse_is_refused_before_anything_is_sent(new):
    key, lock = new(timeout=None)
    with pytest.raises(LockError, match="not acquired"):
        lock.release()
    lock.acquire()
    with pytest.raises(LockError, match="no timeout"):
        lock.extend(1)
    assert key.end_s == math.inf
    for timeout, error in ((-1, ValueError), (math.nan, ValueError), ("10", TypeError)):
        with pytest.raises(error):
            new(timeout)
