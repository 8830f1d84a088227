"""Mutual TLS 1.3 between nodes: which key a connection uses, and its encryption.

A connection uses one key of the keyring: the first key of the node that dials, which sends the key's public name as the
TLS server name. Plaintext counts as one more key. A node chooses before it dials, so a failed handshake never falls
back.

Sessions run on memory buffers, not in the event loop's TLS transport. One port can then accept both TLS and plaintext
during a rollout, and a connection's timers and back-pressure work on the socket itself.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from typing import Final, NamedTuple

from zephyr.errors import WireError
from zephyr.protocol.keyring import PLAINTEXT, Keyring
from zephyr.protocol.model import Member

HANDSHAKE_RECORD: Final = 0x16
"""First byte of TLS. A plaintext connection begins with the length of a hello, whose first byte is 0."""
FINGERPRINT_CHARACTERS: Final = 8
RECORD_HEADER_BYTES: Final = 5
RECORD_BYTES_MAX: Final = 1 << 14
PIECE_BYTES: Final = 1 << 16
"""Bytes that are encrypted at a time. A memory buffer never shrinks, so it must not see a large value whole."""

_EXPLANATIONS: Final = {
    "CERTIFICATE_VERIFY_FAILED": "the other node lacks the first key of this node's keyring, or has another --cluster",
    "WRONG_VERSION_NUMBER": "the other node does not speak TLS; it needs --gossip-keyring",
}


class Credentials(NamedTuple):
    """The TLS contexts of one key. Each trusts only that key's authority."""

    name: str
    client: ssl.SSLContext
    server: ssl.SSLContext


class PeerKeys:
    """The keys that peer connections may use, by their public names."""

    def __init__(self, cluster: str, serves_version_1: Callable[[], bool]) -> None:
        self.credentials: dict[str, Credentials] = {}
        """In the order of the keyring."""
        self._keyring: Keyring | None = None
        self._cluster = cluster
        self._serves_version_1 = serves_version_1

    def load(self, keyring: Keyring) -> None:
        """Use this keyring from now on."""
        from zephyr.peer.authority import derive_credentials  # noqa: PLC0415  # x509 would slow every start down

        derived = [derive_credentials(key, self._cluster) for key in keyring.keys]
        self._keyring, self.credentials = keyring, {item.name: item for item in derived}

    def fingerprints(self) -> list[str]:
        """Return the start of each key's public name, the sending one first. Operators compare keyrings by them."""
        names = [name[:FINGERPRINT_CHARACTERS] for name in self.credentials]
        if self._keyring is not None and self._keyring.accepts_plaintext:
            names.insert(0 if self._keyring.sends_plaintext else len(names), PLAINTEXT)
        return names

    def plaintext_reason(self) -> str:
        """Return why this node accepts plaintext, or an empty string if it does not."""
        if self._keyring is None:
            return "there is no --gossip-keyring"
        if self._keyring.accepts_plaintext:
            return f"the keyring has the line `{PLAINTEXT}`"
        return "cluster version 1 allows nodes without TLS" if self._serves_version_1() else ""

    def accepts(self, name: str) -> bool:
        """Return whether a connection with this key may begin or continue."""
        return bool(self.plaintext_reason()) if name == PLAINTEXT else name in self.credentials

    def name_for(self, member: Member) -> str:
        """Return the key with which to dial a member."""
        if self._keyring is None or self._keyring.sends_plaintext:
            return PLAINTEXT
        return PLAINTEXT if member.version_max == 1 and self._serves_version_1() else next(iter(self.credentials))


class Session:
    """The TLS of one connection."""

    def __init__(self, keys: PeerKeys, write: Callable[[bytes], None], name: str = "") -> None:
        """With the `name` of a key, begin a handshake. Without, wait for one. `write` passes bytes to the socket."""
        self.name = name
        self.is_in_record = False
        """Whether the last bytes ended inside a record."""
        self._keys = keys
        self._write = write
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls: ssl.SSLObject | None = None
        self._first_record = bytearray()
        self._early: list[bytes] | None = []
        """The hello or goodbye that waits for the handshake. None once the other side is verified."""
        if name:
            self._tls = keys.credentials[name].client.wrap_bio(self._incoming, self._outgoing, server_hostname=name)
            self.receive(b"")

    def send(self, data: bytes) -> None:
        """Encrypt and write data."""
        if self._early is not None:
            self._early.append(data)
        elif len(data) <= PIECE_BYTES:
            self._write(self._encrypt(data))
        else:
            view = memoryview(data)
            starts = range(0, len(data), PIECE_BYTES)
            self._write(b"".join([self._encrypt(view[start : start + PIECE_BYTES]) for start in starts]))

    def receive(self, data: bytes) -> bytes:
        """Take bytes from the socket, and return the plaintext of the complete records. Raises WireError("tls")."""
        incoming = self._incoming
        incoming.write(data)
        tls = self._tls or self._accept(data)
        if tls is None:
            return b""
        pieces, self.is_in_record = [], False
        try:
            if self._early is not None:
                tls.do_handshake()
                early, self._early = self._early, None
                for frame in early:
                    self.send(frame)
            while incoming.pending:
                pieces.append(tls.read(RECORD_BYTES_MAX))
                if not pieces[-1]:
                    raise WireError("tls", "the other side closed the session")
        except ssl.SSLWantReadError:
            self.is_in_record = True
        except ssl.SSLError as error:
            reason = error.reason or "failed"
            raise WireError("tls", _EXPLANATIONS.get(reason, reason.lower().replace("_", " "))) from None
        finally:
            if self._outgoing.pending:
                self._write(self._outgoing.read())
        return b"".join(pieces)

    def _encrypt(self, data: bytes | memoryview) -> bytes:
        assert self._tls is not None
        self._tls.write(data)
        return self._outgoing.read()

    def _accept(self, data: bytes) -> ssl.SSLObject | None:
        """Choose the key that the first record names, once that record is complete.

        The name is only a hint, and the handshake is the proof. `sni_callback` would print a traceback for each
        stranger whose server name is not ASCII.
        """
        record = self._first_record
        record += data
        if len(record) < RECORD_HEADER_BYTES + min(int.from_bytes(record[3:RECORD_HEADER_BYTES]), RECORD_BYTES_MAX):
            return None
        known = self._keys.credentials
        self.name = next((name for name in known if name.encode() in record), next(iter(known)))
        record.clear()
        self._tls = known[self.name].server.wrap_bio(self._incoming, self._outgoing, server_side=True)
        return self._tls
