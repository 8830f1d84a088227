"""The state of a Paxos acceptor: for each key, the highest ballot that this replica has promised.

A round chooses its ballot before it reads the key (`zephyr.replication.paxos`). Each replica that answers the read (the
prepare) promises to accept no write with a lower version. Two updates that run at the same time on different nodes can
therefore not both build on the same value, and no update replaces a write that it has not seen.
docs/internals/write-protocol.md says what becomes of a plain write that is refused.

Unlike in classic Paxos, promises are kept only in memory. So a new process inherits one promise for all keys, with its
start time as the ballot: the node's previous generation may have promised any lower ballot. The inherited promise holds
until the requests of that time have passed their deadlines.

This is Paxos for each key, as in D. Rystsov, "CASPaxos: Replicated State Machines without logs" (2018). The version of
a record is its ballot.
"""

from typing import Final

from zephyr.protocol.keys import Key
from zephyr.protocol.model import Version
from zephyr.store.record import VERSION_BYTES, version_tag
from zephyr.store.signatures import NewestVersions

GENERATION_KEYS_MAX: Final = 10_000
"""A replica keeps its promises in a young and an old bucket of at most this many keys. They take about 2 MB."""
UNFULFILLED_KEYS_MAX: Final = 4096


class _PromiseBucket:
    def __init__(self) -> None:
        self.versions: dict[int, Version] = {}
        """Hash of the key -> promised ballot."""
        self.concurrent_ballots: dict[int, Version] = {}
        """Hash of the key -> the highest promise to another node than the one that has the current promise."""


class Promises:
    """Remembers the highest promised ballot of each key, in bounded memory."""

    def __init__(self) -> None:
        self.highest: Version = b""
        """The highest promise for any key. Most writes are above it, and need no lookup."""
        self._young = _PromiseBucket()
        self._old = _PromiseBucket()
        """A key is in only one of the buckets."""
        self._forgotten: Version = b""
        """The highest ballot of the forgotten promises. It counts for all keys, so that no promise is ever broken. A
        write is refused because of it only if a whole bucket of promises has been made since, and is then repeated."""
        self._inherited: Version = b""
        self._inherited_until_s = 0.0

    def inherit(self, version: Version, until_s: float) -> None:
        """Honour all promises that an earlier process may have made below this ballot, until that monotonic second."""
        self._inherited, self._inherited_until_s, self.highest = version, until_s, max(self.highest, version)

    def expire(self, now_s: float) -> None:
        """End the inherited promise in time. If the clock was far ahead at the start, it refuses every write."""
        if now_s >= self._inherited_until_s:
            self._inherited = b""

    def clear(self) -> None:
        """Forget all promises."""
        self.highest, self._forgotten, self._young, self._old = b"", b"", _PromiseBucket(), _PromiseBucket()
        self._inherited = b""

    def add(self, key: Key, version: Version) -> None:
        """Promise to accept no write of a key below this ballot."""
        key_hash, young, old = hash(key), self._young, self._old
        before = young.versions.get(key_hash)
        if before is None:
            before = old.versions.pop(key_hash, version)
            if key_hash in old.concurrent_ballots:
                young.concurrent_ballots[key_hash] = old.concurrent_ballots.pop(key_hash)
        young.versions[key_hash] = max(version, before)
        self.highest = max(self.highest, version)
        if version_tag(before) != version_tag(version):
            young.concurrent_ballots[key_hash] = max(min(version, before), young.concurrent_ballots.get(key_hash, b""))
        if len(young.versions) >= GENERATION_KEYS_MAX:
            self._forgotten = max(self._forgotten, max(old.versions.values(), default=b""))
            self._young, self._old = _PromiseBucket(), young

    def concurrent_ballot(self, key: Key, ballot: Version) -> Version:
        """Return the highest ballot that may have been promised to another node than the one that stamped `ballot`."""
        key_hash = hash(key)
        generation = self._young if key_hash in self._young.versions else self._old
        version = generation.versions.get(key_hash, b"")
        if version_tag(version) == version_tag(ballot):
            version = generation.concurrent_ballots.get(key_hash, b"")
        return max(version, self._forgotten)

    def of(self, key: Key) -> Version:
        """Return the ballot below which writes of a key are refused. It is empty without a promise."""
        key_hash = hash(key)
        version = self._young.versions.get(key_hash) or self._old.versions.get(key_hash, b"")
        return max(max(version, self._forgotten), self._inherited)  # noqa: PLW3301  # only this form is compiled


class UnfulfilledPromises:
    """Tracks the promises that no record has followed. They are the only trace of a command that changed nothing."""

    def __init__(self) -> None:
        self.by_key: dict[int, NewestVersions] = {}
        """By the hash of the key, the least recent first."""
        self._forgotten = NewestVersions()
        """The highest forgotten ballots, which count for all keys."""

    def add(self, key: Key, ballot: Version) -> None:
        """Note a promise."""
        by_key = self.by_key
        ballots = by_key[hash(key)] = by_key.pop(hash(key), NewestVersions())
        ballots.add(ballot)
        if len(by_key) > UNFULFILLED_KEYS_MAX:
            for key_hash in list(by_key)[: UNFULFILLED_KEYS_MAX // 4]:
                ballots = by_key.pop(key_hash)
                self._forgotten.add(ballots.first)
                self._forgotten.add(ballots.second)

    def note_record(self, key: Key, record: bytes) -> None:
        """Forget the promises of a key, if a record that was stored is as new as they are."""
        ballots = self.by_key.get(hash(key))
        if ballots is not None and ballots.first <= record[:VERSION_BYTES]:
            del self.by_key[hash(key)]

    def not_signed_by(self, key: Key, signature: bytes) -> Version:
        """Return the highest such promise that a key may have without this signature."""
        ballots = self.by_key.get(hash(key), self._forgotten)
        return max(ballots.not_signed_by(signature), self._forgotten.not_signed_by(signature))
