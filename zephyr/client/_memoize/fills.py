"""One call of `get_or_set`, without I/O: cache-aside with stampede protection.

See docs/internals/decisions/client.md#fill-leases.

The technique is that of the leases in Facebook's memcache, but the client builds it from conditional writes. Before it
computes, a caller stores a fill lease (a value of `MARKER_TYPE`) in the key itself, and its result may replace only
that lease. Any write, deletion or flush of the key destroys the lease, so an outdated result cannot be stored.

A value past its `ttl` but within `stale` is aged. It is served while one caller refreshes it (stale-while-revalidate).
That caller is the one that creates a side key: a separate key that acts as a lock.

    the key holds                       the caller
    a fresh value                       returns it
    an aged value                       returns it, unless it wins a side key: then it computes, to replace that version
    nothing, or an unreadable value     stores a fill lease with a new token, and computes
    a valid fill lease                  polls again after a pause, or computes if it wins a permit
    a lapsed fill lease                 renews it with the same token, and computes

A fill lease's body is its token, and after a renewal also a nonce. An equal token proves that nothing has invalidated
the key, so the first result wins, whoever holds the lease. A fill lease is stored for `lease` plus `GRACE_S`, a value
for `ttl` plus `stale`. The remaining TTL thus gives the age of both, without a shared clock.

While the cluster responds, nobody computes without a fill lease, a side key or a permit. A permit lets a caller compute
alongside the lease holder, with the same token. A caller that has waited in vain for several holders draws a number for
each further lease, and has a permit if the number is low enough. That limit doubles each time, so a function that
always raises does not fail its callers one by one.

A write at a silent node is abandoned. The caller then reads at another node, and writes again if that is still needed.
A fill lease or side key that was abandoned, or has timed out, may land at any later time. So the next one has a new
token, or else the late one could undo an invalidation. The caller adopts the late one if it meets it before it
computes. Otherwise it *sweeps*: for a while, it looks for that lease in the background, and releases it.
"""

from __future__ import annotations

import contextlib
import hashlib
import logging
import os
import random
from collections.abc import Collection, Generator
from functools import partial
from typing import Any, NamedTuple, TypeAlias

from zephyr.client._interruptions import raise_unless_repeated
from zephyr.client._memoize.keys import OrderedKey
from zephyr.client._memoize.policy import GRACE_S, Policy, UnstorableError
from zephyr.client._routing.circuit_breaker import OTHER_ORDER_TYPE, Outages, Requests
from zephyr.client._routing.write_watch import AbandonedWriteError
from zephyr.client.errors import ClientError, ConditionFailedError, OutcomeUnknownError, RejectedError, UnavailableError
from zephyr.client.failover import Background, Pause, Result, Steps
from zephyr.client.messages import MARKER_TYPE, Entry, Miss, Stats
from zephyr.client.operations import SIDE_PREFIX, Key, to_bytes
from zephyr.system.clock import monotonic_s

FILLERS_AWAITED_MAX = 3
"""After this many lease holders without a result, each further one doubles the callers that may compute at once."""
WRITES_MAX = 8
"""Attempts at one conditional write. An ETag can change although the fill lease has not."""
POLL_FIRST_S, POLL_GROWTH, POLL_MAX_S = 0.01, 1.5, 0.2
POLL_JITTER = 0.5
"""Waiters poll at different moments, so that one of them soon notices when a lease holder has finished."""
SWEEP_PAUSES_S = (0.5,) * 2 + (1.0,) * 5 + (2.0,) * 4 + (4.0,) * 4
"""The pauses before each look for a late fill lease. One that lands even later lapses like any other."""
LOOK_GAP_LATENCIES = 10
LOOK_GAP_MAX_S = 8.0
"""After a slow look, a sweep skips those that follow within so many of its latencies, but for at most this long."""
NO_ROOM = 507
"""The only refusal that is the cluster's own problem, and not the caller's mistake."""
_RANDOM = random.SystemRandom()

log = logging.getLogger(__name__.partition("._")[0])


class Operation(NamedTuple):
    """Run one operation to its end. Its result is sent into the fill, and its ClientError thrown there."""

    steps: Steps[Any]
    is_write: bool


FillSteps: TypeAlias = Generator[Operation | Pause, Any, Result]


class Found(NamedTuple):
    """A cached result, which may be None."""

    result: Any


class _Claim(NamedTuple):
    """A fill lease that this caller has sent. It may or may not be stored."""

    key: Key
    body: bytes


class Fill:
    """The protocol of one `get_or_set` call, as generators that a client drives.

    The client runs `find`. If that finds nothing, the client computes and runs `store`, or `fall_back` if computing
    raised.

    Before it propagates any exception, the client runs `release`.
    """

    def __init__(self, outages: Outages, key: Key, policy: Policy, stats: Stats) -> None:
        self._outages = outages
        self._requests = Requests(outages, order=key.order if type(key) is OrderedKey else "")
        self._key, self._policy, self._stats = key, policy, stats
        self._claim: _Claim | None = None
        self._unsettled: tuple[_Claim, ...] = ()
        """The claims that may still land, and that neither were adopted nor are being swept. All have one key."""
        self._has_left_node = False
        """Whether one of its claims was abandoned at a silent node."""
        self._replaces: str | None = None
        """The ETag that the result may replace. Without one, it must not be stored."""
        self._token = b""
        """The result may also replace any fill lease with this token."""
        self._side_etag: str | None = None
        """The ETag of the side key, if this caller refreshes an aged value."""

    def find(self) -> FillSteps[Found | None]:
        """Return a cached result, or None if the caller must compute. Raises RejectedError, as for a wrong token."""
        try:
            entry = yield from self._read(self._key)
            found = self._decoded(entry)
            if found and isinstance(entry, Entry):
                if not self._is_aged(entry) or not (yield from self._wins_refresh(entry)):
                    self._stats.hits += 1
                    if self._unsettled:
                        yield from self._begin_sweep()
                    return found
                log.debug("%.200r misses: aged", self._key)
                found = None
            else:
                log.debug("%.200r misses: %s", self._key, _cause(entry))
                found = yield from self._wait_or_claim(entry)
        except ClientError as error:
            if isinstance(error, RejectedError) and error.status != NO_ROOM:
                raise
            self._count(error)
            found = None
        self._stats.misses += 1
        yield from self._begin_sweep()
        return found

    def store(self, result: object) -> FillSteps[Any]:
        """Store a result unless the key has changed meanwhile. Return the result as a hit would."""
        try:
            body, content_type = self._policy.encode(result)
        except UnstorableError as error:
            self._stats.errors += 1
            log.warning("the result of %s is not cached: %s", self._policy.function_name, str(error))
            yield from self.release()
            return error.result
        result = self._policy.decode(body, content_type)
        try:
            if (yield from self._replace(body, content_type)):
                self._stats.fills += 1
            else:
                log.debug("%.200r is not stored by this call", self._key)
        except ClientError as error:
            self._count(error)
            yield from self.release()
        return result

    def fall_back(self, error: Exception) -> FillSteps[Found | None]:
        """Return what the key still holds after a failed refresh, with `stale_if_error`. None if the caller must raise.

        The side key stays for another lease, so that no process tries again sooner. The key is read again, because it
        may have been invalidated meanwhile.
        """
        claim = self._claim
        if not (self._policy.stale_if_error and claim and self._side_etag):
            return None
        self._claim = None
        with contextlib.suppress(ClientError):
            if not (yield from self._put_side_key(claim, self._side_etag)):
                yield from self._put_side_key(claim, None)  # It has expired.
        try:
            found = self._decoded((yield from self._read(self._key)))
        except ClientError:
            return None
        if found:
            log.warning("the refresh of %.200r failed, so its stale value is served", self._key, exc_info=error)
        return found

    def release(self) -> FillSteps[None]:
        """Remove this caller's fill lease, so that the next caller need not wait for it to lapse."""
        claim, self._claim = self._claim, None
        try:
            if claim and (yield Operation(_remove(self._requests, claim.key, [claim.body]), is_write=True)):
                self._settle(claim)
        except ClientError as error:
            log.debug("the fill lease of %.200r stays until it lapses: %r", self._key, str(error))
        yield from self._begin_sweep()

    def _begin_sweep(self) -> FillSteps[None]:
        """Begin a sweep, if its first look is free or can be paid now. That bounds the number of sweeps."""
        if (claims := self._unsettled) and (self._has_left_node or self._outages.looks.try_spend(1)):
            sweep = _sweep(self._outages, claims, is_free=self._has_left_node)
            with contextlib.suppress(ClientError):
                yield Operation(_in_background(sweep), is_write=False)
        self._unsettled = ()

    def _settle(self, claim: _Claim) -> None:
        """Note that a claim has landed."""
        self._unsettled = tuple(other for other in self._unsettled if other != claim)

    # --- the right to store -------------------------------------------------------------------------

    def _wait_or_claim(self, entry: Entry | Miss) -> FillSteps[Found | None]:
        """Return another caller's result, or None once this caller has the fill lease or a permit."""
        first_seen_s: dict[bytes, float] = {}
        pause_s, fruitless, has_lost = POLL_FIRST_S, 0, False
        while True:
            lease = _fill_lease(entry)
            if lease and self._try_adopt(lease):  # Only the reply was lost, or the lease has landed late.
                self._replaces, self._token = lease.etag, _token(lease.value)
                return None
            # The winner of a race counts as a lease holder, even if its lease is gone before this caller sees it.
            if has_lost or (lease and lease.value not in first_seen_s):
                if fruitless > FILLERS_AWAITED_MAX and (yield from self._wins_permit(lease, fruitless)):
                    return None
                pause_s, fruitless = POLL_FIRST_S, fruitless + 1
            has_lost = False
            if lease and self._is_held(lease, first_seen_s.setdefault(lease.value, monotonic_s())):
                yield Pause(pause_s * _RANDOM.uniform(1 - POLL_JITTER, 1 + POLL_JITTER))
                pause_s = min(pause_s * POLL_GROWTH, POLL_MAX_S)
            elif (yield from self._wins_lease(entry)):
                return None
            else:
                has_lost = True
            entry = yield from self._read(self._key)
            if found := self._decoded(entry):
                return found

    def _try_adopt(self, lease: Entry) -> bool:
        """Make a stored lease this caller's present claim, if it is one that this caller has sent."""
        own = [claim for claim in (self._claim, *self._unsettled) if claim and claim.body == lease.value]
        if own:
            self._claim = own[0]
            self._settle(own[0])
        return bool(own)

    def _is_held(self, lease: Entry, first_seen_s: float) -> bool:
        return (lease.ttl or 0) >= GRACE_S and monotonic_s() - first_seen_s < self._policy.lease_s

    def _wins_permit(self, lease: Entry | None, fruitless: int) -> FillSteps[bool]:
        """Draw a number from a shared counter. The lease holder counts as the first permit."""
        counter = self._side_key(b"permits " + (lease.value if lease else b""))
        draw = partial(self._requests.count, counter, self._policy.lease_s)
        number: int
        try:
            number = yield Operation(draw(), is_write=True)
        except AbandonedWriteError:  # If it lands, a number is wasted.
            number = yield Operation(draw(), is_write=True)
        if number >= 2 ** (fruitless - FILLERS_AWAITED_MAX):
            return False
        if lease:
            self._replaces, self._token = lease.etag, _token(lease.value)
        return True

    def _wins_lease(self, entry: Entry | Miss) -> FillSteps[bool]:
        """Replace an entry with a fill lease. Each attempt has its own body, because a lost one may arrive late."""
        lease = _fill_lease(entry)
        body = b"%b %b" % (_token(lease.value), _new_nonce()) if lease else _new_token()
        self._token, etag = _token(body), entry.etag if isinstance(entry, Entry) else None
        self._replaces = yield from _write(self._put_claim(_Claim(self._key, body), self._policy.marker_ttl_s, etag))
        return bool(self._replaces)

    def _put_claim(self, claim: _Claim, ttl_s: float, etag: str | None) -> Steps[str]:
        """These steps keep the books themselves, because they go on after their caller was cancelled."""
        self._claim = claim
        try:
            return (yield from self._requests.put(claim.key, claim.body, MARKER_TYPE, ttl_s, etag))
        except (OutcomeUnknownError, GeneratorExit) as error:
            self._unsettled += (claim,)
            self._has_left_node |= isinstance(error, AbandonedWriteError)
            raise

    def _is_aged(self, entry: Entry) -> bool:
        return entry.ttl is not None and entry.ttl < self._policy.aged_below_s

    def _wins_refresh(self, entry: Entry) -> FillSteps[bool]:
        # The side key names the version and outlives the refresh, so a late reader of the old value cannot win it.
        try:
            self._side_etag = yield from self._wins_side_key(self._side_key(entry.etag.encode()))
        except ClientError as error:
            log.debug("%.200r is not refreshed: %r", self._key, str(error))
        if self._side_etag and self._claim:
            self._replaces, self._token = entry.etag, _token(self._claim.body)
        return bool(self._replaces)

    def _wins_side_key(self, key: bytes) -> FillSteps[str | None]:
        """Return the side key's ETag, or None if another caller has it."""
        for _ in range(WRITES_MAX):
            claim = _Claim(key, _new_token())
            etag = yield from _write(self._put_claim(claim, self._policy.lease_s, None))
            if etag or not self._has_left_node:
                return etag
            if lease := _fill_lease((yield from self._read(key))):
                return lease.etag if self._try_adopt(lease) else None
        return None

    def _side_key(self, subject: bytes) -> bytes:
        return SIDE_PREFIX + hashlib.sha256(subject + to_bytes(self._key)).hexdigest().encode()

    def _put_side_key(self, claim: _Claim, etag: str | None) -> FillSteps[str | None]:
        return _write(self._requests.put(claim.key, claim.body, MARKER_TYPE, self._policy.lease_s, etag))

    def _replace(self, body: bytes, content_type: str) -> FillSteps[bool]:
        if not (etag := self._replaces):
            return False
        for _ in range(WRITES_MAX):
            put, is_abandoned = self._requests.put(self._key, body, content_type, self._policy.value_ttl_s, etag), False
            try:
                if (yield Operation(put, is_write=True)):
                    return True
            except (ConditionFailedError, OutcomeUnknownError) as error:
                is_abandoned = isinstance(error, AbandonedWriteError)
            entry = yield from self._read(self._key)
            if is_abandoned and isinstance(entry, Entry) and entry.etag == etag:
                continue
            lease = _fill_lease(entry)
            if lease is None or _token(lease.value) != self._token:
                return False
            etag = lease.etag
        raise UnavailableError("the fill lease keeps changing")

    # --- reading ------------------------------------------------------------------------------------

    def _read(self, key: Key) -> FillSteps[Entry | Miss]:
        steps = self._requests.read(key, keeps_copy=self._policy.takes_copies)
        entry: Entry | Miss = yield Operation(steps, is_write=False)
        return entry

    def _decoded(self, entry: Entry | Miss) -> Found | None:
        if isinstance(entry, Miss) or entry.content_type in (MARKER_TYPE, OTHER_ORDER_TYPE):
            return None
        try:
            return Found(self._policy.decode(entry.value, entry.content_type))
        except Exception as error:  # noqa: BLE001  # each serializer has its own
            raise_unless_repeated(error, partial(self._policy.decode, entry.value, entry.content_type))
            log.warning("the value of %.200r is unreadable, and counts as a miss: %s", self._key, type(error).__name__)
            return None

    def _count(self, error: ClientError) -> None:
        self._stats.errors += 1
        if isinstance(error, RejectedError):  # An outage is logged once for all calls.
            log.warning("the result for %.200r is not cached: %r", self._key, str(error))


def _write(steps: Steps[Result]) -> FillSteps[Result | None]:
    """Return None if the condition failed or the outcome is unknown. Only a read can tell more."""
    try:
        result: Result = yield Operation(steps, is_write=True)
    except (ConditionFailedError, OutcomeUnknownError):
        return None
    return result


def _remove(requests: Requests, key: Key, bodies: Collection[bytes]) -> Steps[bytes | None]:
    """Delete a key if it holds one of these fill leases. Return that one. Raises ClientError."""
    for _ in range(WRITES_MAX):
        lease = _fill_lease((yield from requests.read(key)))
        if lease is None or lease.value not in bodies:
            break
        with contextlib.suppress(ConditionFailedError, OutcomeUnknownError):
            yield from requests.delete(key, lease.etag)
            return lease.value
    return None


def _sweep(outages: Outages, claims: Collection[_Claim], *, is_free: bool) -> Steps[None]:
    """Release claims of one key as they land. Unless one silent node was the cause, the looks need tokens."""
    [key], bodies = {claim.key for claim in claims}, {claim.body for claim in claims}
    price, due_s = 0, 0.0
    for pause_s in SWEEP_PAUSES_S:
        yield Pause(pause_s)
        if (began_s := monotonic_s()) < due_s or outages.cover(key) or not (is_free or outages.looks.try_spend(price)):
            continue
        with contextlib.suppress(ClientError):
            bodies -= {(yield from _remove(Requests(outages, opens_breakers=False), key, bodies))}
        took_s = monotonic_s() - began_s
        if not is_free:
            outages.looks.charge(took_s)
        if not bodies:
            return
        price, due_s = 1, began_s + min(LOOK_GAP_LATENCIES * took_s, LOOK_GAP_MAX_S)


def _in_background(steps: Steps[None]) -> Steps[None]:
    yield Background(steps)


def _fill_lease(entry: Entry | Miss) -> Entry | None:
    return entry if isinstance(entry, Entry) and entry.content_type == MARKER_TYPE else None


def _new_nonce() -> bytes:
    return os.urandom(16).hex().encode()


def _new_token() -> bytes:
    return b"zephyr-fill-" + _new_nonce()


def _token(body: bytes) -> bytes:
    return body.partition(b" ")[0]


def _cause(entry: Entry | Miss) -> str:
    if isinstance(entry, Miss):
        return entry.cause
    return {MARKER_TYPE: "filling", OTHER_ORDER_TYPE: "other order"}.get(entry.content_type, "unreadable")
