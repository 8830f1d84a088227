"""The servers behind Redis URLs: logging in, finding a key's server, and trying again.

A job is a function of a `Link`, and must be safe to run twice. What follows its failure:

    no connection, no reply, TRYAGAIN, LOADING, ...     it runs again, for up to `wait_max_s`
    MOVED, ASK                                          the same, with a new slot map
    NOAUTH, NOPERM, READONLY, ...                       ClientError: no other key would fare better
    any other error reply                               RefusedKeyError
"""

from __future__ import annotations

import contextlib
import socket
import ssl
import threading
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import TypeAlias, TypeVar

from zephyr.client.copy.link import Link, TransientError
from zephyr.client.copy.resp import Connection, NotRespError
from zephyr.client.copy.urls import RedisUrl
from zephyr.client.copy.values import RefusedKeyError
from zephyr.client.errors import ClientError, UnavailableError, UnreachableError
from zephyr.config import SLOTS
from zephyr.ring.slots import key_slot
from zephyr.system.clock import monotonic_s

PAUSE_MIN_S, PAUSE_MAX_S = 0.02, 1.0

Address: TypeAlias = tuple[str, int]
Result = TypeVar("Result")


class Servers:
    """One Redis, a Redis Cluster, or the Redis ports of one of our clusters. Each thread has its own connections."""

    def __init__(self, urls: Sequence[RedisUrl], token: str, ca: str, timeout_s: float, wait_max_s: float) -> None:
        """Raises ValueError for unusable files of TLS."""
        self.database = urls[0].database
        self._urls = list(urls)
        self._tls = {url: url.tls(ca) for url in urls}
        self._token = token
        self._timeout_s, self._wait_max_s = timeout_s, wait_max_s
        self._links: dict[tuple[int, Address | None], Link] = {}
        self._owners: list[Address | None] = []
        """The primary of each slot. Empty without cluster mode."""
        self._closed = threading.Event()

    @cached_property
    def first(self) -> Link:
        """The first link that was made, for what it says of the server. An unreachable one fails at once."""
        try:
            link = self._link(None)
        except OSError as error:
            raise UnreachableError(self._failure(None, error)) from None
        except TransientError:
            link = self.run_at(None, 0, lambda link: link)
        if link.info.get("redis_mode") == "sentinel":
            raise ClientError(f"{link.url} is a Sentinel; name its master or a replica")
        if len(self._urls) > 1 and not link.is_zephyr and link.info.get("cluster_enabled") != "1":
            raise ClientError(f"{link.url} is no node of a cluster, so it must be the only URL")
        return link

    def identity(self) -> str:
        """Return a text that is the same at all addresses of a cluster or a server, as far as they tell."""
        if cluster_id := self.first.info.get("zephyr_cluster_id"):
            return cluster_id
        return " ".join(sorted(self.run_at(at, 0, lambda link: link.info.get("run_id", "")) for at in self.primaries()))

    def primaries(self) -> dict[Address | None, list[int]]:
        """Return the servers that together hold all keys, with their slots. None stands for the one of the URLs."""
        if self.first.info.get("cluster_enabled") != "1":
            return {None: []}
        self.run_at(None, 0, self._read_slots)
        slots: dict[Address | None, list[int]] = {}
        for slot, owner in enumerate(self._owners):
            slots.setdefault(owner, []).append(slot)
        return slots

    def run(self, database: int, key: bytes, job: Callable[[Link], Result]) -> Result:
        """Run a job at the server of a key."""
        return self._run(lambda: self._owners[key_slot(key)] if self._owners else None, database, job)

    def run_at(self, address: Address | None, database: int, job: Callable[[Link], Result]) -> Result:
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

    def _run(self, place: Callable[[], Address | None], database: int, job: Callable[[Link], Result]) -> Result:
        give_up_s, pause_s = 0.0, PAUSE_MIN_S
        while True:
            address = place()
            try:
                link = self._link(address)
                link.select(database)
                return job(link)
            except NotRespError:
                raise ClientError(f"{self._url_of(address)} sent a malformed reply") from None
            except (OSError, TransientError) as error:
                self._drop(address)
                give_up_s = give_up_s or monotonic_s() + self._wait_max_s
                if monotonic_s() >= give_up_s or self._closed.wait(pause_s):
                    raise UnavailableError(self._failure(address, error)) from None
            pause_s = min(2 * pause_s, PAUSE_MAX_S)
            self._urls = [*self._urls[1:], self._urls[0]] if address is None else self._urls
            self._follow_slots()

    def _follow_slots(self) -> None:
        """Ask any server for the slot map. The one of the URL may be the one that failed."""
        for address in {None, *self._owners} if self._owners else ():
            try:
                return self._read_slots(self._link(address))
            except (OSError, TransientError):
                self._drop(address)
        return None

    def _read_slots(self, link: Link) -> None:
        owners: list[Address | None] = [None] * SLOTS
        for first, last, (name, port, *_), *_ in link.ask([b"CLUSTER", b"SLOTS"])[0]:
            host = link.url.host if name in (None, b"", b"?") else name.decode(errors="replace")
            owners[first : last + 1] = [(host, port)] * (last + 1 - first)
        if None in owners:
            raise TransientError("some slots of the cluster have no server")
        self._owners = owners

    def _link(self, address: Address | None) -> Link:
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

    def _connect(self, url: RedisUrl, address: Address) -> Link:
        try:
            connected = self._socket(url, address, address[0])
        except ssl.SSLCertVerificationError:
            if address[0] == url.host:
                raise
            connected = self._socket(url, address, url.host)  # Hosted clusters announce addresses, but certify a name.
        link = Link(url._replace(host=address[0], port=address[1]), Connection(connected))
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(link.connection.close)
            try:
                link.log_in(url.login(self._token), is_offered=bool(url.user or url.password))
            except NotRespError:
                raise ClientError(f"{link.url} is no Redis port; check the URL") from None
            except RefusedKeyError as error:
                raise ClientError(str(error)) from None
            on_failure.pop_all()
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
