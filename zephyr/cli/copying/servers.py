"""A small Redis client for `zephyr copy`: authentication, Redis Cluster routing, and retries.

A job is a function of a `RedisLink`, and must be safe to run twice. What follows its failure:

    no connection, no reply, TRYAGAIN, LOADING, ...     it runs again, for up to `wait_max_s`
    MOVED                                               the same, with a new slot map
    ASK                                                 it runs at the named server, after ASKING
    NOAUTH, NOPERM, READONLY, ...                       ClientError: no other key would fare better
    any other error reply                               RefusedKeyError
"""

import contextlib
import re
import socket
import ssl
import threading
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property, partial
from itertools import islice
from typing import Any, TypeVar

from zephyr.cli.copying.link import Address, HalfMovedError, RedisLink, TransientError
from zephyr.cli.copying.resp import Command, ErrorReply, NotRespError, RespConnection
from zephyr.cli.copying.urls import RedisUrl
from zephyr.cli.copying.values import DatabaseSkippedError, RefusedKeyError, ServerIdentity, Warn
from zephyr.client.errors import ClientError, UnavailableError, UnreachableError
from zephyr.config import SLOTS
from zephyr.ring.slots import key_slot
from zephyr.system.clock import monotonic_s

PAUSE_MIN_S, PAUSE_MAX_S = 0.02, 1.0

Result = TypeVar("Result")


class Servers:
    """One Redis, a Redis Cluster, or the Redis ports of one of our clusters. Each thread has its own connections."""

    def __init__(
        self,
        urls: Sequence[RedisUrl],
        token: str,
        ca: str,
        timeout_s: float,
        wait_max_s: float,
        *,
        warn: Warn,
        trusts_system: bool,
    ) -> None:
        """With `trusts_system`, `ca` adds to the system's authorities. Raises ValueError for unusable files of TLS."""
        self.database = urls[0].database
        self.warn = warn
        self.demands_password = False
        """Whether the servers are known to need a password, so that new connections need not test it."""
        self._urls = list(urls)
        self._tls = {url: url.tls(ca, trusts_system=trusts_system) for url in urls}
        self._token = token
        self._timeout_s, self._wait_max_s = timeout_s, wait_max_s
        self._links: dict[tuple[int, Address | None], RedisLink] = {}
        self._owners: list[Address | None] = []
        """The primary of each slot. Empty without cluster mode."""
        self._closed = threading.Event()

    @cached_property
    def first(self) -> RedisLink:
        """The first link that was made, for what it says of the server. An unreachable one fails at once."""
        try:
            link = self._link(None)
        except OSError as error:
            raise UnreachableError(self._failure(None, error)) from None
        except TransientError:
            link = self.run_at(None, 0, lambda link: link)
        if "sentinel" in (link.info.get("redis_mode"), link.info.get("server_mode")):
            raise ClientError(f"{link.url} is a Sentinel; name its master or a replica")
        if len(self._urls) > 1 and not link.is_zephyr and link.info.get("cluster_enabled") != "1":
            raise ClientError(f"{link.url} is not a cluster node, so it must be the only URL")
        return link

    def identity(self) -> ServerIdentity:
        """Return what tells this cluster or server from others."""
        if cluster_id := self.first.info.get("zephyr_cluster_id"):
            return ServerIdentity(cluster_id)
        identities = [
            self.run_at(address, 0, lambda link: (link.info.get("run_id", ""), link.connection.peer()))
            for address in self.primaries()
        ]
        name = " ".join(sorted(run_id for run_id, _ in identities)).strip()
        may_be_shared = self.first.has_info and not name  # A proxy can give each user other keys at one address.
        return ServerIdentity(name, frozenset(() if may_be_shared else (peer for _, peer in identities)))

    def primaries(self) -> dict[Address | None, list[int]]:
        """Return the servers that together hold all keys, with their slots. None stands for the one of the URLs."""
        if self.first.info.get("cluster_enabled") != "1":
            return {None: []}
        self.run_at(None, 0, self._read_slots)
        slots: dict[Address | None, list[int]] = {}
        for slot, owner in enumerate(self._owners):
            slots.setdefault(owner, []).append(slot)
        return slots

    def imports(self) -> dict[Address, set[int]]:
        """Return the migrating slots, by the server that has a part of their keys but does not own them yet."""
        found: dict[Address, set[int]] = {}
        for owner in set() if self.first.is_zephyr else set(self._owners):
            for importer, slot in self.run_at(owner, 0, self._read_exports):
                found.setdefault(importer, set()).add(slot)
        return found

    def run(self, database: int, key: bytes, job: Callable[[RedisLink], Result]) -> Result:
        """Run a job at the server of a key."""
        return self._run(lambda: self._owners[key_slot(key)] if self._owners else None, database, job)

    def pipeline(self, database: int, commands: Mapping[bytes, Sequence[Command]]) -> dict[bytes, list[Any]]:
        """Send each key's commands to its server, and return their replies. Keys that meet an error are left out."""
        keys_by_server: dict[Address | None, list[bytes]] = {}
        for key in commands:
            keys_by_server.setdefault(self._owners[key_slot(key)] if self._owners else None, []).append(key)
        found: dict[bytes, list[Any]] = {}
        for keys in keys_by_server.values():
            sent = [command for key in keys for command in commands[key]]
            with contextlib.suppress(DatabaseSkippedError, RefusedKeyError):
                replies = iter(self.run(database, keys[0], partial(_exchange, sent)))
                for key in keys:
                    own = list(islice(replies, len(commands[key])))
                    if not any(type(reply) is ErrorReply for reply in own):
                        found[key] = own
        return found

    def run_at(self, address: Address | None, database: int, job: Callable[[RedisLink], Result]) -> Result:
        """Run a job that concerns a whole server. Any error reply is a ClientError."""
        try:
            return self._run(lambda: address, database, job)
        except RefusedKeyError as error:
            raise ClientError(str(error)) from None

    def close(self) -> None:
        """Close all connections. Jobs that are running fail."""
        self._closed.set()
        for link in list(self._links.values()):
            link.connection.close()

    def _run(self, place: Callable[[], Address | None], database: int, job: Callable[[RedisLink], Result]) -> Result:
        give_up_s, pause_s = 0.0, PAUSE_MIN_S
        while True:
            address = place()
            try:
                try:
                    return self._run_once(address, database, job, is_asking=False)
                except HalfMovedError as redirect:
                    if redirect.importer is None:
                        raise
                    address = redirect.importer
                    return self._run_once(address, database, job, is_asking=True)
            except NotRespError:
                raise ClientError(f"{self._url_of(address)} sent a malformed reply") from None
            except (OSError, TransientError) as error:
                self._drop(address)
                give_up_s = give_up_s or monotonic_s() + self._wait_max_s
                if monotonic_s() >= give_up_s or self._closed.wait(pause_s):
                    if isinstance(error, HalfMovedError):
                        raise RefusedKeyError(f"{self._url_of(address)}: the key's slot is being migrated") from None
                    raise UnavailableError(self._failure(address, error)) from None
            pause_s = min(2 * pause_s, PAUSE_MAX_S)
            self._urls = [*self._urls[1:], self._urls[0]] if address is None else self._urls
            self._follow_slots()

    def _run_once(
        self, address: Address | None, database: int, job: Callable[[RedisLink], Result], *, is_asking: bool
    ) -> Result:
        link = self._link(address)
        link.select(database)
        link.is_asking = is_asking
        try:
            return job(link)
        finally:
            link.is_asking = False

    def _read_exports(self, link: RedisLink) -> list[tuple[Address, int]]:
        """Return (importer, slot) for each slot that migrates away from a server.

        CLUSTER NODES marks these only in the server's own line. The importer may be new, and absent from the slot map.
        """
        [reply] = link.attempt([b"CLUSTER", b"NODES"])
        if not isinstance(reply, bytes):
            self.warn("a Redis Cluster refused CLUSTER NODES, so keys of a migrating slot may have been missed")
            return []
        text = reply.decode(errors="replace")
        nodes = re.findall(r"^(\w+) ([^@ ]*):(\d{1,5})\b", text, re.MULTILINE)
        addresses = {name: (host or link.url.host, int(port)) for name, host, port in nodes}
        exports = re.findall(r"\[(\d{1,5})->-(\w+)\]", text)
        return [(addresses[name], int(slot)) for slot, name in exports if name in addresses]

    def _follow_slots(self) -> None:
        """Ask any server for the slot map. The one of the URL may be the one that failed."""
        for address in {None, *self._owners} if self._owners else ():
            try:
                return self._read_slots(self._link(address))
            except OSError, TransientError:
                self._drop(address)
        return None

    def _read_slots(self, link: RedisLink) -> None:
        owners: list[Address | None] = [None] * SLOTS
        for first, last, (name, port, *_), *_ in link.ask([b"CLUSTER", b"SLOTS"])[0]:
            host = link.url.host if name in (None, b"", b"?") else name.decode(errors="replace")
            owners[first : last + 1] = [(host, port)] * (last + 1 - first)
        if None in owners:
            raise TransientError("some slots of the cluster have no server")
        self._owners = owners

    def _link(self, address: Address | None) -> RedisLink:
        name = threading.get_ident(), address
        if self._closed.is_set():
            raise ConnectionError("the copy has ended")
        if name not in self._links:
            *others, last = self._urls if address is None else self._urls[:1]
            for url in others:
                with contextlib.suppress(OSError):
                    return self._links.setdefault(name, self._connect(url, (url.host, url.port)))
            self._links[name] = self._connect(last, address or (last.host, last.port))
        return self._links[name]

    def _drop(self, address: Address | None) -> None:
        if link := self._links.pop((threading.get_ident(), address), None):
            link.connection.close()

    def _connect(self, url: RedisUrl, address: Address) -> RedisLink:
        try:
            connected = self._socket(url, address, address[0])
        except ssl.SSLCertVerificationError:
            if address[0] == url.host:
                raise
            connected = self._socket(url, address, url.host)  # Hosted clusters announce addresses, but certify a name.
        link = RedisLink(url._replace(host=address[0], port=address[1]), RespConnection(connected))
        is_demanded = self.demands_password and bool(self._token)
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(link.connection.close)
            try:
                link.log_in(url.login(self._token), is_offered=bool(url.user or url.password) or is_demanded)
            except NotRespError:
                raise ClientError(f"{link.url} is not a Redis port; check the URL") from None
            except RefusedKeyError as error:
                raise ClientError(str(error)) from None
            on_failure.pop_all()
        self.demands_password |= link.is_zephyr and link.has_sent_password
        return link

    def _socket(self, url: RedisUrl, address: Address, server_name: str) -> socket.socket:
        connected = socket.create_connection(address, self._timeout_s)
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        tls = self._tls[url]
        return tls.wrap_socket(connected, server_hostname=server_name) if tls else connected

    def _url_of(self, address: Address | None) -> RedisUrl:
        return self._urls[-1] if address is None else self._urls[0]._replace(host=address[0], port=address[1])

    def _failure(self, address: Address | None, error: Exception) -> str:
        url = self._url_of(address)
        text = f"{url}: {'timed out' if isinstance(error, TimeoutError) else error}"
        is_cut = isinstance(error, ConnectionError) and not isinstance(error, ConnectionRefusedError)
        if is_cut and not url.is_tls:
            return f"{text}; if it uses TLS, write rediss://"
        if url.is_tls and "handshake" in str(error) and isinstance(error, TimeoutError):
            return f"{text}; if it does not use TLS, write redis://"
        if url.is_tls and (is_cut or "CERTIFICATE_REQUIRED" in str(error) or isinstance(error, ssl.SSLEOFError)):
            return f"{text}; if it needs a client certificate, add ?ssl_certfile=FILE&ssl_keyfile=FILE"
        return text


def _exchange(commands: list[Command], link: RedisLink) -> list[Any]:
    return link.connection.exchange(*commands)
