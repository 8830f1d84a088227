"""The etcd client: effects go in, calls go out over grpc.aio, and their results come back as events.

The client executes single calls with the generated stubs of python3-etcd3, and reports how each of them ended. It makes
no decisions: `zephyr.etcd.lease` decides when to call and what a response means.

All calls and the watch share one connection to one endpoint. The client replaces a connection that has failed, except
after a timeout at a node that lags and knows no other address. The next connection goes to the next endpoint, and looks
up its address again. The client therefore finds an etcd that has moved, and never waits for gRPC's back-off. Names are
looked up by `zephyr.system.dns`, because gRPC's own resolver finds nothing while DNS is silent. A call that is safe to
repeat gets a second try at the next endpoint, within the same deadline.

`zephyr.etcd.endpoints` chooses the endpoints. A new connection first asks which cluster answers, so a foreign cluster
gets neither a password nor a write. In the background, the client reads etcd's member list and runs identity checks,
which ask each address for its etcd cluster id. With several addresses, no call goes out until an identity check has
settled which cluster to join (`zephyr.etcd.choice`).

Calls carry the current token. When etcd refuses it, the client repeats the call with a new token, or without one where
etcd says that authentication is off. Changes of users, roles or authentication therefore need no rules of their own.

Invariants:

- Each effect before `close` ends in exactly one event. A watch causes any number of `EtcdWatched` and at most one
  `EtcdWatchEnded`.
- After `close`, the client starts and emits nothing. The other parts of the node stop later, and still cause effects.
"""

import asyncio
import contextlib
import os
import random
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Any, TypeAlias, TypeVar, get_args

# gRPC's own log lines do not help, because the log has each failure as an event.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")
# This program forks only to start other programs. gRPC's fork handlers can break that, because the child inherits the
# locks of gRPC's threads.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")

import grpc
import structlog
from etcd3.etcdrpc import rpc_pb2 as messages
from etcd3.etcdrpc import rpc_pb2_grpc as stubs

from zephyr.config import Settings, format_address, parse_address
from zephyr.errors import EtcdError
from zephyr.etcd.choice import NAMELESS, KnownRing, StoredRing, is_unanimous, named
from zephyr.etcd.endpoints import Endpoints
from zephyr.etcd.reasons import reason_of
from zephyr.etcd.registration import Keyspace
from zephyr.etcd.tls import EtcdCertificates
from zephyr.protocol.events import (
    CheckKeys,
    EtcdCallFailed,
    EtcdEffect,
    EtcdEvent,
    EtcdKeysChecked,
    EtcdSnapshotRead,
    EtcdTransactionDone,
    EtcdWatched,
    EtcdWatchEnded,
    GrantLease,
    KeepLeaseAlive,
    KeyChange,
    KeyValue,
    LeaseGranted,
    LeaseKeptAlive,
    LeaseRevoked,
    ReadSnapshot,
    RevokeLease,
    TransactKey,
    WatchKeys,
)
from zephyr.ring.record import decode_record
from zephyr.system.clock import monotonic_s
from zephyr.system.dns import Resolver, is_literal
from zephyr.system.errors import error_name
from zephyr.system.tasks import Tasks, spawn

KEYS_MAX = 4096
"""Limit of listed keys: 20 times those of 200 members and their marks. With more keys, another program writes there."""
MESSAGE_BYTES_MAX = 32 << 20
"""Limit of a response: `KEYS_MAX` values of 4 KiB, and some margin."""
CALLS_MAX = 64
"""Limit of calls in flight. The core makes at most one call of each kind, and three that write."""
assert len(get_args(EtcdEffect)) + 2 < CALLS_MAX
CONNECT_TIME_MS = 1000
"""Time that an address has to accept a connection, because a busy machine needs some. gRPC calls it the minimum
back-off."""
PING_PERIOD_MS = 5000
"""Interval of pings on a silent connection. When etcd is stopped or cut off, the watch ends within this time and
`PING_TIMEOUT_MS`. etcd allows one ping every 5 s."""
PING_TIMEOUT_MS = 2000
RETRY_PAUSE_MAX_S = 0.05
"""Longest random pause before the second try at another endpoint."""
IDENTITY_CHECK_PERIOD_S = 5.0
IDENTITY_CHECK_PAUSE_S = 0.5
"""Time between two identity checks, and the shortest such time while connections fail."""
IDENTITY_CHECK_IN_USE_S = 60.0
"""Time between two identity checks of the IP address in use, and of the only one while the node lags. A new connection
rarely leads elsewhere, and costs etcd much more than a call."""
WATCH_METADATA = (("hasleader", "true"),)
"""An etcd member without a leader ends the stream. Without this metadata, it would keep the stream open and silent."""
HOSTS_SHOWN_MAX = 3
"""A reason names at most so many addresses of a name, because it must fit one line."""

log: structlog.stdlib.BoundLogger = structlog.get_logger("zephyr")

_T = TypeVar("_T")
_Metadata: TypeAlias = tuple[tuple[str, str], ...]
_IDEMPOTENT = (ReadSnapshot, CheckKeys, KeepLeaseAlive, RevokeLease)
_ELSEWHERE = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)
_CANNOT_SERVE = ("rpc not supported for learner", "not capable")
"""Messages of an etcd member that cannot serve a call, although others can. From etcd 3.6 on, their code is
`FAILED_PRECONDITION`."""
_UNCERTAIN = (*_ELSEWHERE, grpc.StatusCode.CANCELLED, grpc.StatusCode.UNKNOWN, grpc.StatusCode.INTERNAL)
_TOKEN_REFUSED = ("user name is empty", "revision of auth store is old", "revision in header is old")
"""Messages of etcd for a call that needs another token, in addition to `UNAUTHENTICATED`. Their codes differ by
version."""
_CHANNEL_OPTIONS = (
    # Otherwise, a new channel to a failed address shares the old channel's connection and back-off.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.min_reconnect_backoff_ms", CONNECT_TIME_MS),
    ("grpc.keepalive_time_ms", PING_PERIOD_MS),
    ("grpc.keepalive_timeout_ms", PING_TIMEOUT_MS),
    ("grpc.keepalive_permit_without_calls", 0),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.http2.ping_timeout_ms", PING_TIMEOUT_MS),
    ("grpc.http2.min_ping_interval_without_data_ms", PING_PERIOD_MS),
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    ("grpc.enable_http_proxy", 0),
)


@dataclass(slots=True)
class _EtcdConnection:
    address: str
    channel: grpc.aio.Channel | None = None
    """None until the first call. It closes when nothing refers to it any more."""
    cluster_id: int | None = None
    """The cluster that answers. None until the connection may be used."""
    trusted_until_s: float = 0.0
    """Until then, an identity check takes that id instead of opening another connection."""


def never_lagging() -> bool:
    """Stand in for `is_lagging` in a program that does not measure its event loop."""
    return False


class EtcdClient:
    """Executes etcd effects as gRPC calls. It calls `emit` in the event loop, and never from within `execute`."""

    def __init__(
        self,
        settings: Settings,
        range_start: bytes,
        range_end: bytes,
        emit: Callable[[EtcdEvent], None],
        rng: random.Random,
        *,
        knowledge: Callable[[], KnownRing],
        is_lagging: Callable[[], bool],
        resolver: Resolver | None = None,
    ) -> None:
        """Read the certificates. Raises ConfigError when a file cannot be read.

        `knowledge` returns what the node knows of its ring. It is not called before the first effect. `is_lagging`
        returns whether the event loop has lately been late.
        """
        self._is_lagging = is_lagging
        self._knowledge = knowledge
        self._settings = settings
        self._range_start = range_start
        self._range_end = range_end
        self._emit = emit
        self._rng = rng
        self._resolver = resolver or Resolver()
        self._hosts: dict[str, list[str]] = {}
        """Where each name in --etcd has led at its latest lookup."""
        self._certificates = EtcdCertificates(settings) if settings.etcd_tls else None
        self._counts: Counter[tuple[str, str]] = Counter()
        self._sums_s: defaultdict[tuple[str, str], float] = defaultdict(float)
        """Finished calls, and their total time, by (call, result)."""
        self.endpoints = Endpoints(settings, rng.randrange(len(settings.etcd)))
        self._connection = _EtcdConnection(self.endpoints.usable[0])
        self._check_wanted = asyncio.Event()
        self._checked = asyncio.Event()
        self._checked_s = -inf
        self._token = ""
        self._authentication: asyncio.Task[None] | None = None
        self._tasks: Tasks = set()
        self._watch: asyncio.Task[None] | None = None
        self._watch_id = 0
        self._closed = False
        self._spawn(self._follow_members())
        if self._certificates is not None:
            self._spawn(self._certificates.follow())

    def reload_certificates(self) -> None:
        """Look for renewed certificates now. The next connection uses them."""
        if self._certificates is not None:
            self._certificates.reload()

    def metrics(self) -> dict[str, Mapping[Any, Any]]:
        """Return this client's counts by metric, then by label."""
        return {
            "zephyr_etcd_call_seconds": {call: (count, self._sums_s[call]) for call, count in self._counts.items()},
            "zephyr_certificate_expires_timestamp_seconds": self._certificates.expiries if self._certificates else {},
        }

    def execute(self, effect: EtcdEffect) -> None:
        """Start a call. An event reports its result. After `close`, this method does nothing."""
        if self._closed:
            return
        if isinstance(effect, WatchKeys):
            if self._watch is not None:
                self._watch.cancel()
            self._watch, self._watch_id = self._spawn(self._run_watch(effect)), effect.watch_id
            return
        assert len(self._tasks) < CALLS_MAX, "the core bounds its calls"
        self._spawn(self._run_call(effect))

    async def close(self) -> None:
        """End all calls, and emit nothing more."""
        self._closed = True
        for task in list(self._tasks):
            task.cancel()
        awaited: list[asyncio.Task[None]] = list(self._tasks)
        if self._authentication is not None:
            self._authentication.cancel()
            awaited.append(self._authentication)
        await asyncio.gather(*awaited, return_exceptions=True)
        await self._resolver.close()
        if self._connection.channel is not None:
            await self._connection.channel.close()

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        return spawn(asyncio.get_running_loop(), work, self._tasks)

    # --- the connection -------------------------------------------------------------------------------

    async def _open(self, address: str, deadline_s: float) -> grpc.aio.Channel:
        """Return a new channel, which connects at its first call."""
        host, port = parse_address(address)
        target = address
        options: dict[str, int | str] = dict(_CHANNEL_OPTIONS)
        if self._keeps_slow_connection():
            options["grpc.min_reconnect_backoff_ms"] = PING_PERIOD_MS + PING_TIMEOUT_MS
        if not is_literal(host):
            try:
                async with asyncio.timeout(deadline_s - monotonic_s()):
                    hosts = await self._resolver.addresses(host)
            except TimeoutError:
                raise _rpc_error(grpc.StatusCode.UNAVAILABLE, "the DNS lookup timed out") from None
            except OSError as error:
                self._hosts.pop(address, None)
                raise _rpc_error(grpc.StatusCode.UNAVAILABLE, error_name(error)) from None
            target = _target(hosts, port)
            if address in self.endpoints.configured:
                self._hosts[address] = sorted(hosts)[:HOSTS_SHOWN_MAX]
            options["grpc.default_authority"] = address  # TLS checks the certificate against this name.
        if self._certificates is None:
            return grpc.aio.insecure_channel(target, options=[*options.items()])
        pem = self._certificates.pem
        credentials = grpc.ssl_channel_credentials(pem.authorities, pem.key, pem.chain)
        return grpc.aio.secure_channel(target, credentials, options=[*options.items()])

    async def _admitted(self, deadline_s: float) -> _EtcdConnection:
        """Return the current connection, once it is known to lead to the right cluster. All calls go through here."""
        connection = self._connection
        if connection.channel is None:
            channel = await self._open(connection.address, deadline_s)
            connection.channel = connection.channel or channel  # Another call may have been quicker.
        if connection.cluster_id is None:
            cluster_id = await _identify(connection.channel, deadline_s)
            self._checked_s = -inf  # etcd answers, and may be another cluster or have other members.
            if refusal_reason := self.endpoints.admit(connection.address, cluster_id):
                raise _rpc_error(grpc.StatusCode.UNAVAILABLE, refusal_reason)
            connection.cluster_id, connection.trusted_until_s = cluster_id, monotonic_s() + IDENTITY_CHECK_IN_USE_S
            self._check_wanted.set()
        return connection

    def _shown(self, address: str) -> str:
        """Return an address with the hosts that its name has led to, which reveal a stale DNS record."""
        return f"{address} ({', '.join(self._hosts[address])})" if address in self._hosts else address

    def _failed(self, connection: _EtcdConnection, error: grpc.aio.AioRpcError) -> str:
        """Return the reason of a failure in one line, and replace the connection if that caused it."""
        reason = _reason(self._shown(connection.address), error)
        is_kept = error.code() is grpc.StatusCode.DEADLINE_EXCEEDED and self._keeps_slow_connection()
        if _is_endpoint_at_fault(error) and connection is self._connection and not is_kept:
            self.reload_certificates()
            self._reconnect(self.endpoints.after_failure(connection.address), reason)
        return reason

    def _keeps_slow_connection(self) -> bool:
        """Return whether a slow connection is kept, because this node lacks CPU time and has no other address to try.

        A new connection would cost this node and etcd several more calls, and be as slow. gRPC's pings still close a
        dead connection.
        """
        return len({*self.endpoints.configured, *self.endpoints.candidates}) == 1 and self._is_lagging()

    def _reconnect(self, address: str, reason: str) -> None:
        """Replace the connection. Calls on the old one end by their deadlines, but the watch has none."""
        self._connection = _EtcdConnection(address)
        self._check_wanted.set()
        self._end_watch(self._watch_id, reason)

    # --- etcd's members -------------------------------------------------------------------------------

    async def _follow_members(self) -> None:
        """Keep `endpoints` current, until cancelled."""
        if self.endpoints.undecided:
            await self._check_wanted.wait()  # The node has not read its state file before its first call.
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(IDENTITY_CHECK_PERIOD_S):
                    await self._check_wanted.wait()
            self._check_wanted.clear()
            if self._keeps_slow_connection() and monotonic_s() < self._checked_s + IDENTITY_CHECK_IN_USE_S:
                continue  # Leave the CPU time to the lease's renewal.
            self._checked_s = monotonic_s()
            if self._connection.cluster_id and self.endpoints.cluster_id:
                deadline_s = monotonic_s() + self._settings.etcd_timeout
                with contextlib.suppress(grpc.aio.AioRpcError):  # The core's calls find out whether etcd is at fault.
                    await self._with_token(partial(self._list_members, deadline_s), deadline_s)
            await (self._decide() if self.endpoints.undecided else self._check_identities())
            self._checked.set()
            await asyncio.sleep(IDENTITY_CHECK_PAUSE_S)

    async def _list_members(self, deadline_s: float, metadata: _Metadata) -> None:
        stub, before = stubs.ClusterStub((await self._admitted(deadline_s)).channel), self.endpoints.learned
        options = {"timeout": deadline_s - monotonic_s(), "metadata": metadata}
        response = await stub.MemberList(messages.MemberListRequest(), **options)
        self.endpoints.learn(response.header.cluster_id, (url for item in response.members for url in item.clientURLs))
        if self.endpoints.learned != before:
            log.info("etcd-members", learned=",".join(self.endpoints.learned) or "none")

    async def _check_identities(self) -> None:
        endpoints = self.endpoints
        found = await self._identify_all(endpoints.configured)
        if endpoints.needs_spares(found):
            found |= await self._identify_all(endpoints.candidates)
        before = endpoints.cluster_id
        endpoints.on_identities_checked(found)
        if endpoints.cluster_id != before:
            detail = f"the etcd cluster {endpoints.cluster_id:x} takes the place of {before:x}"
            log.warning("etcd-cluster-changed", detail=detail)
            self._token = ""
            self._reconnect(endpoints.usable[0], detail)

    async def _decide(self) -> None:
        """Check the identity of each address, and choose the etcd cluster if that is possible yet."""
        endpoints = self.endpoints
        found = await self._identify_all(endpoints.configured)
        asked = [] if is_unanimous(found) else [address for address in found if isinstance(found[address], int)]
        holdings = await asyncio.gather(*(self._stored_ring(item, is_alone=len(named(found)) <= 1) for item in asked))
        endpoints.decide(found, dict(zip(asked, holdings, strict=True)), self._knowledge(), monotonic_s())
        endpoints.on_identities_checked(found)
        self._connection = _EtcdConnection(endpoints.usable[0])

    async def _stored_ring(self, address: str, *, is_alone: bool) -> StoredRing:
        """Read the ring's key at an address. Of several clusters, one is foreign, so none gets the password."""
        deadline_s = monotonic_s() + self._settings.etcd_timeout
        request = messages.RangeRequest(key=Keyspace(self._settings.cluster).ring)
        try:
            async with await self._open(address, deadline_s) as channel:
                token = await self._new_token(channel, deadline_s) if is_alone and self._settings.etcd_user else ""
                options = {"timeout": deadline_s - monotonic_s(), "metadata": _metadata(token)}
                response = await stubs.KVStub(channel).Range(request, **options)
        except grpc.aio.AioRpcError as error:
            is_foreign = _is_token_refused(error) and not self._settings.etcd_user and not is_alone
            return StoredRing() if is_foreign else StoredRing(failure=_reason(address, error))
        try:
            return StoredRing(decode_record(response.kvs[0].value).cluster_id if response.kvs else None)
        except ValueError, RecursionError:
            return StoredRing(failure=f"{address}: its ring record cannot be read")

    async def _identify_all(self, addresses: tuple[str, ...]) -> dict[str, int | str]:
        """Return the cluster id of each address, or why it gives none. New connections show what a restart finds."""

        async def identify(address: str) -> int | str:
            connection = self._connection
            if address == connection.address and connection.cluster_id and is_literal(parse_address(address)[0]):
                if monotonic_s() < connection.trusted_until_s:
                    return connection.cluster_id
                connection.trusted_until_s = monotonic_s() + IDENTITY_CHECK_IN_USE_S
            deadline_s = monotonic_s() + self._settings.etcd_timeout
            try:
                async with await self._open(address, deadline_s) as channel:
                    return await _identify(channel, deadline_s)
            except grpc.aio.AioRpcError as error:
                return _reason(address, error)

        return dict(zip(addresses, await asyncio.gather(*map(identify, addresses)), strict=True))

    # --- authentication -------------------------------------------------------------------------------

    async def _with_token(self, call: Callable[[_Metadata], Awaitable[_T]], deadline_s: float) -> _T:
        """Make a call with the current token. If etcd refuses that token, repeat the call once with a new one."""
        token = self._token
        try:
            return await call(_metadata(self._token))
        except grpc.aio.AioRpcError as error:
            if not self._settings.etcd_user or not _is_token_refused(error):
                raise
        if self._token == token:
            # Calls that are refused together share one new token, because a password costs etcd 50 ms of computing.
            if self._authentication is None or self._authentication.done():
                # The waiting calls handle a failure of this task, so it is not in `_tasks`.
                self._authentication = asyncio.create_task(self._authenticate(deadline_s))
            await asyncio.shield(self._authentication)
        return await call(_metadata(self._token))

    async def _authenticate(self, deadline_s: float) -> None:
        self._token = await self._new_token((await self._admitted(deadline_s)).channel, deadline_s)

    async def _new_token(self, channel: grpc.aio.Channel, deadline_s: float) -> str:
        """Return a new token, or none where authentication is off."""
        request = messages.AuthenticateRequest(name=self._settings.etcd_user, password=self._settings.etcd_password)
        try:
            response = await stubs.AuthStub(channel).Authenticate(request, timeout=deadline_s - monotonic_s())
        except grpc.aio.AioRpcError as error:
            if "authentication is not enabled" not in (error.details() or ""):
                raise
            return ""
        return str(response.token)

    # --- single calls ---------------------------------------------------------------------------------

    async def _run_call(self, effect: EtcdEffect) -> None:
        began_s = monotonic_s()
        if self.endpoints.undecided:
            self._check_wanted.set()
            await self._checked.wait()
        reason = self.endpoints.undecided
        event = EtcdCallFailed(effect, reason, definite=False) if reason else await self._call(effect)
        call = type(effect).__name__, "failed" if isinstance(event, EtcdCallFailed) else "ok"
        self._counts[call] += 1
        self._sums_s[call] += monotonic_s() - began_s
        if not self._closed:
            self._emit(event)

    async def _call(self, effect: EtcdEffect) -> EtcdEvent:
        deadline_s = monotonic_s() + self._settings.etcd_timeout
        tries = 2 if isinstance(effect, _IDEMPOTENT) and len(self.endpoints.usable) > 1 else 1
        for remaining in range(tries - 1, -1, -1):
            connection = self._connection
            # The first try leaves half of the time to the second one.
            try_until_s = deadline_s - (deadline_s - monotonic_s()) * remaining / (remaining + 1)
            try:
                event = await self._with_token(partial(self._invoke, effect, try_until_s), try_until_s)
            except grpc.aio.AioRpcError as error:
                reason = self._failed(connection, error)
                if _is_endpoint_at_fault(error) and remaining:
                    await asyncio.sleep(self._rng.uniform(0, RETRY_PAUSE_MAX_S))
                    continue
                definite = error.code() not in _UNCERTAIN or _is_token_refused(error)
                return EtcdCallFailed(effect, reason, definite=definite)
            except EtcdError as error:
                return EtcdCallFailed(effect, str(error), definite=error.definite)
            self.endpoints.on_success()
            return event
        raise AssertionError("the last try returns")

    async def _invoke(self, effect: EtcdEffect, deadline_s: float, metadata: _Metadata) -> EtcdEvent:
        connection = await self._admitted(deadline_s)
        sent_s = monotonic_s()
        channel, options = connection.channel, {"timeout": deadline_s - sent_s, "metadata": metadata}
        match effect:
            case ReadSnapshot():
                response = await self._list(connection, options, keys_only=False)
                pairs = tuple(KeyValue(pair.key, pair.value, pair.mod_revision, pair.lease) for pair in response.kvs)
                return EtcdSnapshotRead(response.header.revision, pairs)
            case CheckKeys():
                response = await self._list(connection, options, keys_only=True)
                keys = tuple((pair.key, pair.mod_revision) for pair in response.kvs)
                return EtcdKeysChecked(response.header.revision, keys, response.header.raft_term)
            case GrantLease(ttl_s):
                response = await stubs.LeaseStub(channel).LeaseGrant(messages.LeaseGrantRequest(TTL=ttl_s), **options)
                return LeaseGranted(response.ID, response.TTL, sent_s)
            case KeepLeaseAlive(lease_id):
                return LeaseKeptAlive(lease_id, await self._keep_alive(channel, options, lease_id), sent_s)
            case RevokeLease(lease_id):
                await self._revoke(channel, options, lease_id)
                return LeaseRevoked(lease_id)
            case TransactKey():
                return await self._transact(channel, options, effect)
            case WatchKeys():
                raise AssertionError("a watch is no single call")

    async def _list(self, connection: _EtcdConnection, options: dict[str, Any], *, keys_only: bool) -> Any:
        request = messages.RangeRequest(
            key=self._range_start, range_end=self._range_end, limit=KEYS_MAX, keys_only=keys_only
        )
        response = await stubs.KVStub(connection.channel).Range(request, **options)
        if connection.cluster_id not in (NAMELESS, response.header.cluster_id) and self.endpoints.cluster_id:
            # gRPC replaces a connection that ends between two calls, and does not say so.
            raise _rpc_error(grpc.StatusCode.UNAVAILABLE, "another etcd cluster answers")
        if response.more:
            reason = f"more than {KEYS_MAX} keys under {self._range_start!r}: another program writes there too"
            raise EtcdError(reason, definite=True)
        return response

    async def _keep_alive(self, channel: grpc.aio.Channel, options: dict[str, Any], lease_id: int) -> int:
        """Renew the lease once, and return its time to live: 0 for an unknown lease.

        etcd has only a stream for this purpose. The client closes it after the response, and neither sooner nor later.
        etcd's gRPC proxy drops the response on a half-closed stream, and renews the lease by itself on an open one.
        """
        call = stubs.LeaseStub(channel).LeaseKeepAlive(**options)
        try:
            with contextlib.suppress(asyncio.InvalidStateError):  # The call has ended, and `read` tells why.
                await call.write(messages.LeaseKeepAliveRequest(ID=lease_id))
            response = await call.read()
            with contextlib.suppress(grpc.aio.InternalError):  # The call has ended since, perhaps at its deadline.
                await call.done_writing()
            await call.code()  # etcd's metrics count a cancelled stream as a failed request.
        finally:
            call.cancel()
        if response is grpc.aio.EOF:
            raise EtcdError("etcd ended the keep-alive without a response")
        return int(response.TTL)

    async def _revoke(self, channel: grpc.aio.Channel, options: dict[str, Any], lease_id: int) -> None:
        try:
            await stubs.LeaseStub(channel).LeaseRevoke(messages.LeaseRevokeRequest(ID=lease_id), **options)
        except grpc.aio.AioRpcError as error:
            if error.code() is not grpc.StatusCode.NOT_FOUND:
                raise  # The lease has ended already, as intended.

    async def _transact(self, channel: grpc.aio.Channel, options: dict[str, Any], effect: TransactKey) -> EtcdEvent:
        unchanged = messages.Compare(
            key=effect.key,
            target=messages.Compare.MOD,
            result=messages.Compare.EQUAL,
            mod_revision=effect.expected_mod_revision,
        )
        put = messages.PutRequest(key=effect.key, value=effect.value, lease=effect.lease_id)
        request = messages.TxnRequest(compare=[unchanged], success=[messages.RequestOp(request_put=put)])
        response = await stubs.KVStub(channel).Txn(request, **options)
        return EtcdTransactionDone(effect.tag, response.succeeded, response.header.revision)

    # --- the watch ------------------------------------------------------------------------------------

    async def _run_watch(self, effect: WatchKeys) -> None:
        connection, deadline_s = self._connection, monotonic_s() + self._settings.etcd_timeout
        try:
            reason = await self._with_token(partial(self._follow, effect, deadline_s), deadline_s)
        except grpc.aio.AioRpcError as error:
            reason = self._failed(connection, error)
        self._end_watch(effect.watch_id, reason)

    def _end_watch(self, watch_id: int, reason: str) -> None:
        """End the watch and report it, unless this has been done."""
        if self._watch is None or watch_id != self._watch_id or self._closed:
            return
        self._watch.cancel()
        self._watch = None
        self._emit(EtcdWatchEnded(watch_id, reason))

    async def _follow(self, effect: WatchKeys, deadline_s: float, metadata: _Metadata) -> str:
        """Emit the changes of each revision until the stream ends, and return the reason for its end."""
        create = messages.WatchCreateRequest(
            key=self._range_start, range_end=self._range_end, start_revision=effect.revision
        )
        channel = (await self._admitted(deadline_s)).channel
        call = stubs.WatchStub(channel).Watch(metadata=(*WATCH_METADATA, *metadata))
        try:
            await call.write(messages.WatchRequest(create_request=create))
            async for response in call:
                if response.canceled:
                    if response.compact_revision:
                        return f"compacted at revision {response.compact_revision}"
                    if response.created:
                        # etcd refused the watch. Before 3.5.5, it says "permission denied" even when the token is the
                        # cause.
                        raise _rpc_error(grpc.StatusCode.UNAUTHENTICATED, response.cancel_reason.rpartition(" = ")[2])
                    return response.cancel_reason or "etcd canceled the watch"
                self._emit_changes(effect.watch_id, response.events)
        finally:
            call.cancel()
        return "etcd ended the stream"

    def _emit_changes(self, watch_id: int, events: Any) -> None:
        """Group the events of a response by revision. It may have several revisions, each of them complete."""
        by_revision: dict[int, list[KeyChange]] = {}
        for event in events:
            pair = event.kv
            deleted = event.type == event.DELETE
            change = KeyChange(pair.key, None if deleted else pair.value, pair.mod_revision, pair.lease)
            by_revision.setdefault(pair.mod_revision, []).append(change)
        for revision in sorted(by_revision):
            self._emit(EtcdWatched(watch_id, revision, tuple(by_revision[revision])))


def _target(hosts: Sequence[str], port: int) -> str:
    """Return gRPC's name for these IP addresses, which it tries in turn. One name holds only one family."""
    if not any(":" in host for host in hosts):
        return "ipv4:" + ",".join(format_address(host, port) for host in hosts)
    return "ipv6:" + ",".join(format_address(host if ":" in host else f"::ffff:{host}", port) for host in hosts)


def _metadata(token: str) -> _Metadata:
    return (("token", token),) if token else ()


async def _identify(channel: grpc.aio.Channel, deadline_s: float) -> int:
    """Return the id of the cluster that answers, without sending a token or a password."""
    cluster_id = await _id_by(_ask_for_members, channel, deadline_s)
    if cluster_id:
        return cluster_id
    return await _id_by(_ask_for_watch if cluster_id is None else _ask_for_key, channel, deadline_s) or NAMELESS


async def _id_by(
    ask: Callable[[grpc.aio.Channel, float], Awaitable[Any]], channel: grpc.aio.Channel, deadline_s: float
) -> int | None:
    """Return the cluster id in the response to a request, or None if the request is refused."""
    try:
        response = await ask(channel, deadline_s - monotonic_s())
    except grpc.aio.AioRpcError as error:
        if _is_endpoint_at_fault(error):
            raise
        return None
    return NAMELESS if response is grpc.aio.EOF else int(response.header.cluster_id)


async def _ask_for_members(channel: grpc.aio.Channel, timeout_s: float) -> Any:
    return await stubs.ClusterStub(channel).MemberList(messages.MemberListRequest(), timeout=timeout_s)


async def _ask_for_key(channel: grpc.aio.Channel, timeout_s: float) -> Any:
    """The member list of etcd's gRPC proxy is made up, and has no id. A read is passed on."""
    return await stubs.KVStub(channel).Range(messages.RangeRequest(key=b"/zephyrcache/"), timeout=timeout_s)


async def _ask_for_watch(channel: grpc.aio.Channel, timeout_s: float) -> Any:
    """From 3.5.28 and 3.6.9 on, the member list needs a token. Even a refusal of a watch names the cluster."""
    request = messages.WatchRequest(create_request=messages.WatchCreateRequest(key=b"/zephyrcache/"))
    call = stubs.WatchStub(channel).Watch(iter([request]), timeout=timeout_s)
    try:
        return await call.read()
    finally:
        call.cancel()


def _is_endpoint_at_fault(error: grpc.aio.AioRpcError) -> bool:
    return error.code() in _ELSEWHERE or any(fragment in (error.details() or "") for fragment in _CANNOT_SERVE)


def _is_token_refused(error: grpc.aio.AioRpcError) -> bool:
    details = error.details() or ""
    return error.code() is grpc.StatusCode.UNAUTHENTICATED or any(fragment in details for fragment in _TOKEN_REFUSED)


def _rpc_error(code: grpc.StatusCode, details: str) -> grpc.aio.AioRpcError:
    """Return an error that is handled like one of etcd's."""
    nothing = grpc.aio.Metadata()
    return grpc.aio.AioRpcError(code, nothing, nothing, details)


def _reason(endpoint: str, error: grpc.aio.AioRpcError) -> str:
    """Return the reason of a failure in one short line, for operators."""
    code, details = error.code(), (error.details() or "").strip().removesuffix(": OK")
    if code is grpc.StatusCode.DEADLINE_EXCEEDED:
        return f"{endpoint}: timed out"
    if explanation := reason_of(details).explanation:
        return f"{endpoint}: {explanation}"
    if code is grpc.StatusCode.UNAVAILABLE:
        tail = details.rpartition(":")[2].strip(" ]") or "unavailable"
        return f"{endpoint}: {tail[:120]}"
    return f"{endpoint}: {details.removeprefix('etcdserver: ')[:200]}"
