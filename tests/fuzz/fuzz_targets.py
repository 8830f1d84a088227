"""One fuzz target for each parser, with valid inputs to start from.

A target returns whether the parser accepted the input. It catches only the error that the parser documents, and checks
that an accepted value can be used or encoded again. Any other exception is a finding.
"""

import base64
import contextlib
import json
import math
import random
import zlib
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

import msgpack
from msgspec import ValidationError

from tests.fuzz.fuzz_http import HTTP_SEEDS, http
from tests.fuzz.fuzz_redis_commands import COMMAND_SEEDS, redis_commands
from tests.fuzz.fuzz_resp import RESP_SEEDS, resp
from tests.support.api.http_server import TappedNode, now
from zephyr import config
from zephyr.api.access import AccessControl
from zephyr.api.admission.controller import AdmissionController
from zephyr.api.errors import RefusedError
from zephyr.api.http.batch import JsonBatch
from zephyr.api.http.guard import RequestGuard
from zephyr.api.http.requests import KeyRequestBuilder
from zephyr.api.http.responses import ResponseBuilder
from zephyr.api.http.targets import RequestTarget
from zephyr.api.resp.wire.encoding import encode
from zephyr.cli.settings_file import parse_settings_file
from zephyr.client._near.events import EventParser
from zephyr.client.urls import parse_url, split_urls
from zephyr.errors import ConfigError, WireError
from zephyr.etcd.registration import VALUE_BYTES_MAX, decode_registration, encode_registration
from zephyr.gossip.codec import encode_message
from zephyr.gossip.envelope import MAGIC, NONCE_BYTES, STREAM_BYTES_MAX, Envelope
from zephyr.peer.tls import PeerKeys, PeerTlsSession
from zephyr.protocol import frames
from zephyr.protocol import gossip as messages
from zephyr.protocol import peer as peer_wire
from zephyr.protocol.identity import ClusterIdentity
from zephyr.protocol.keyring import Keyring
from zephyr.protocol.limits import RING_RECORD_BYTES_MAX
from zephyr.protocol.model import CLUSTER_VERSION_MAX, RING_VERSION_BYTES, Member, UpdateRequest
from zephyr.protocol.operations.table import OPERATIONS
from zephyr.protocol.operations.updates import ForwardUpdate, UpdateOutcome
from zephyr.protocol.slot_states import SlotState, pack_states, unpack_states
from zephyr.protocol.tokens import parse_tokens
from zephyr.redis.replies import Error, pack_reply
from zephyr.resources.ledger import MemoryLedger
from zephyr.ring.record import decode_record
from zephyr.system.pauses import Pauses
from zephyr.text import readers
from zephyr.text.redact import redact
from zephyr.updates.codec import decode_outcome, decode_update

REQUESTS = KeyRequestBuilder(config.Settings(id="n1"))
RESPONSES = ResponseBuilder(config.Settings(id="n1"))
MEMBER = Member("n1", "127.0.0.1:1", "[::1]:2", "localhost:3", epoch=1, zone="a")
NODE = TappedNode()
RING_VERSION = bytes(RING_VERSION_BYTES)
SETTING_OF_KIND = {spec.kind: name for name, spec in config.SPECS.items()}


def batch(data: bytes) -> bool:
    operations = JsonBatch(REQUESTS, RequestTarget(b"/batch", b""), 2.0)
    NODE.forget()
    try:
        operations.read(data)
    except RefusedError:
        return False
    while not operations.batch.is_complete:
        for index, request in enumerate(operations.batch.due(0)):
            operations.batch.take(index, NODE.submit(request, now(), print))
    response = operations.response(RESPONSES)
    rows = json.loads(b"".join([response.body, *response.pieces]))
    assert len(rows) == len(json.loads(data, parse_int=float))
    return all(row["status"] < 400 for row in rows)


BATCH_SEEDS = [
    rb'[{"op":"put","key":"a%2F","value":"aGVs\nbG8=","ttl":"1h30m","content_type":"a/b"},{"op":"delete","key":1}]',
    rb'[{"op":"put","key":"a","text":"{\"\u00e9\":[\"\\\"]}","ttl":1.5e1},{"op":"get","key":"a","as":"text"}]',
    '[{"op":"SET","key":"é","value":"-_8","ttl":null}]'.encode("utf-16"),
]


def changes(data: bytes) -> bool:
    """Parse a near cache's stream, at once and in two pieces. A body that begins with a digit is chunked."""
    outcomes = []
    for pieces in ([data], [data[: len(data) // 2], data[len(data) // 2 :]]):
        parser = EventParser(is_chunked=data[:1].isdigit())
        try:
            outcomes.append([event for piece in pieces for event in parser.feed(piece)])
        except ValueError, EOFError:
            outcomes.append([])
    assert outcomes[0] == outcomes[1]
    assert all(0 <= event.watermark_s <= event.sent_s < math.inf for event in outcomes[0])
    return bool(outcomes[0])


CHANGES_SEEDS = [
    b': hello\n\ndata: {"sent_ms":310,"watermark_ms":305,"changes":{"a%%3A":"%032x"}}\r\n\r\n' % 0xABC,
    b'9;a=b\r\ndata: {"s\r\n2A\r\nent_ms":3,"watermark_ms":0,"reset":true}\n\n\r\n',
]


def typed_value(data: bytes) -> bool:
    """Give one text to each reader, as it would come from a flag or a variable."""
    text, values = data.decode(errors="surrogateescape"), []
    for reader in (
        readers.parse_boolean, readers.parse_whole_number, readers.parse_number, readers.parse_quorum,
        readers.parse_size_bytes, readers.parse_duration_s, readers.parse_typed_address, readers.parse_base64,
    ):  # fmt: skip
        with contextlib.suppress(ValueError):
            values.append(reader(text))
    assert all(math.isfinite(value) for value in values if isinstance(value, float))
    for name in SETTING_OF_KIND.values():
        with contextlib.suppress(ConfigError):
            config.format_value(config.SPECS[name], config.parse_setting(name, text))
    with contextlib.suppress(ValueError):
        assert all(parse_url(url).authority.isascii() for url in split_urls(text))
    redact(text)
    return bool(values)


TYPED_SEEDS = b"'Yes' -1_000 1e+06 ALL 1.5GiB 1h30m PT1H30M 01:30:00 https://etcd:2379/ [fe80::1%eth0]:1 :9090".split()


def settings(data: bytes) -> bool:
    try:
        texts = {name: text for name, text in parse_settings_file(data).items() if name in config.SPECS}
    except ValueError:
        return False
    try:
        values = {name: config.parse_setting(name, text) for name, text in texts.items()}
        checked = config.validated(config.Settings(**{"id": "n1", **values}))
    except ConfigError:
        return False
    for name in texts:
        config.format_setting(checked, name)
    return True


SETTINGS_SEEDS = [
    b'id = 7\nmemory = "1G"\nreplicas = 3\nweight = 1.5\nread-quorum = "ALL"\nrequest_timeout = "1m"\n',
    b'etcd = ["https://a:2379", "https://b"]\nhttp = ":9090"\njoin = "dns:a:7946, srv:_z._udp.b, [::1]:1,"\n',
    b'advertise = "http=a:1,peer=a:2,gossip=a:3"\notlp-endpoint = "http://u:p@a:4318/v1?token=t"\n',
    '# é\r\nlog-level = "warn"\r\netcd = "none"\r\n'.encode("utf-16"),
]


def key_file(data: bytes) -> bool:
    try:
        keyring = Keyring.parse(readers.decode_text(data, errors="replace"))
    except readers.UnclearError, ConfigError:
        return False
    assert Keyring.parse(b"\n".join(map(base64.b64encode, keyring.keys)).decode()).keys == keyring.keys
    return True


def token_file(data: bytes) -> bool:
    try:
        lines = parse_tokens(data)
    except ConfigError:
        return False
    assert all(line.role and line.name.isprintable() and line.secret.isascii() for line in lines)
    return True


TOKEN_SEEDS = [b"\xef\xbb\xbf# tokens\r\napp write 0123456789abcdef # new\n\n'ann';Admin;fedcba9876543210;"]
ACCESS = AccessControl(is_locked=True)
ACCESS.load(parse_tokens(TOKEN_SEEDS[0]))
ADMISSION = AdmissionController(config.Settings(), MemoryLedger(config.Settings()), Pauses(), Counter(), lambda: False)
GUARD = RequestGuard(config.Settings(allowed_hosts=("*.test",)), ACCESS)
CREDENTIAL_SEEDS = [b"a.test:80\nBearer 0123456789abcdef", b"[::1]\nBasic " + base64.b64encode(b"u:0123456789abcdef")]


def credentials(data: bytes) -> bool:
    """The first line is the `Host` header, and the rest is `Authorization`."""
    host, _, authorization = data.decode("latin-1").partition("\n")
    caller = ADMISSION.new_caller(ACCESS.anonymous)
    try:
        GUARD.admit({"Host": host, "Authorization": authorization}, b"/info", caller)
    except RefusedError:
        assert not caller.token.role
        return False
    return True


KEY = bytes(range(224, 256))
KEY_SEEDS = [b"\xef\xbb\xbf# keys\r\nplaintext\n%b # new\n\n%b\n%b" % (base64.b64encode(KEY), b"_" * 22, b"A" * 21)]
KEYRING = Keyring((KEY,))
ENCRYPTED, STREAM, COMPRESSED, DEFLATE, UNSEALED, SCHEMA_3 = 1, 2, 4, 8, 16, 32
"""The first three are the bits of a packet's kind."""


def sealed(mode: int, body: bytes) -> bytes:
    kind = mode & (ENCRYPTED | STREAM | COMPRESSED if mode & STREAM else ENCRYPTED)
    header, nonce = bytes((MAGIC, 3 if mode & SCHEMA_3 else 4, kind)), bytes(NONCE_BYTES)
    if mode & ENCRYPTED:
        return header + nonce + KEYRING.ciphers[0].encrypt(nonce, body, header + b"dev")
    return header + body + zlib.crc32(header + body).to_bytes(4, "big")


def gossip(data: bytes) -> bool:
    """The first byte says how to wrap the rest, so that changed bodies get past checksum, cipher and zlib."""
    mode, body = int.from_bytes(data[:1]), data[1:]
    envelope = Envelope("dev", "n2", KEYRING if mode & ENCRYPTED else None, bytes)
    body = zlib.compress(body) if mode & DEFLATE else body
    packet = body if mode & UNSEALED else sealed(mode, body)
    try:
        found = (envelope.open_stream if mode & STREAM else envelope.open)(packet).messages
    except WireError:
        return False
    for message in found:  # Members pass on what they hear.
        again = sender().seal_stream([encode_message(message)], 1)
        assert sender().open_stream(again).messages == (message,)
    return True


def sender() -> Envelope:
    return Envelope("dev", "n1", None, bytes, lambda: ClusterIdentity(CLUSTER_VERSION_MAX, ("ab" * 8,)))


def schema_3_body(*fields: list) -> bytes:
    return msgpack.packb(["dev", "n1", 1, 1, *fields])


def gossip_seeds() -> list[bytes]:
    encoded = [
        encode_message(message)
        for message in (
            messages.Ping(1, "n2"), messages.Ack(1, RING_VERSION + b"\1", 2), messages.PingRequest(1, MEMBER),
            messages.Nack(1), messages.Alive(MEMBER.extended(a="b"), 1), messages.Suspect("n3", 1, 1, "n1"),
            messages.Exit("n3", 1, "n1"), messages.Dead("n3", 1, 1, "n1"), messages.Left("n3", 1, 1),
            messages.Sync((messages.SyncEntry(MEMBER, 1, "alive"),), True),
        )
    ]  # fmt: skip
    datagram, stream = sender()._body(encoded[:-1], 1), sender()._body(encoded[-2:], 1)
    member = msgpack.packb(["n1", "127.0.0.1:1", "[::1]:2", "localhost:3", 1, 1.0, "a", 0, 3, 13])
    bodies = {
        SCHEMA_3: schema_3_body([1, 1, "n2"], [3, 1, member], [5, member, 1], [6, "n3", 1, 1, "n1"]),
        SCHEMA_3 | STREAM: schema_3_body([9, "n3", 1, 1], [11, True, member, 1, 0]),
        0: datagram, ENCRYPTED: datagram, UNSEALED: sender().seal(encoded[:1], 1), STREAM: stream,
        STREAM | COMPRESSED | DEFLATE: stream, STREAM | COMPRESSED | ENCRYPTED: zlib.compress(stream),
    }  # fmt: skip
    return [bytes([mode]) + body for mode, body in bodies.items()]


HELLO = frames.encode_hello(peer_wire.Hello(1, 1, "dev", 1 << 20, MEMBER))
FRAMES = [
    HELLO,
    frames.encode_request(1, peer_wire.Operation.MANY, RING_VERSION, 100, ((1, (b"key",)), (2, (b"k", bytes(17))))),
    frames.encode_reply(1, 0, (None, True, 1.5, {"a": -1})),
    frames.encode_request(2, peer_wire.Operation.CONFIRM, RING_VERSION, 100, ((b"key",), bytes(16), bytes(16))),
    frames.encode_reply(2, 0, (b"\2", b"\x90")),
    frames.encode_goodbye("leaving"),
]


PEER_KEYS = PeerKeys("dev")
PEER_KEYS.load(KEYRING)


def peer_tls(data: bytes) -> bool:
    """A handshake cannot be replayed, so no input may yield plaintext."""
    session = PeerTlsSession(PEER_KEYS, lambda _data: None)
    try:
        assert session.receive(data[:3]) + session.receive(data[3:]) == b""
    except WireError:
        return False
    return True


def client_hellos() -> list[bytes]:
    written: list[bytes] = []
    PeerTlsSession(PEER_KEYS, written.append, PEER_KEYS.dialling_key())
    return written


def frames_of(*pieces: bytes) -> list[type] | None:
    decoder = frames.FrameDecoder(1 << 20)
    try:
        return [type(frame) for piece in pieces for frame in decoder.feed(piece)]
    except WireError:
        return None


def peer(data: bytes) -> bool:
    """Read the input as a whole connection, and as the body of one frame, whose length is then always right."""
    kinds = frames_of(data)
    assert kinds == frames_of(data[:3], data[3:][: len(data) // 2], data[3:][len(data) // 2 :])
    try:
        frame = frames.decode_frame(data)
    except WireError:
        return bool(kinds)
    if isinstance(frame, peer_wire.Hello):
        assert frames.decode_frame(frames.encode_hello(frame)[peer_wire.LENGTH_BYTES :]) == frame
    elif not isinstance(frame, peer_wire.Goodbye):
        fields = frame.arguments if isinstance(frame, peer_wire.Request) else frame.payload
        for kind in {kind for spec in OPERATIONS.values() for kind in (spec.request, spec.reply)}:
            with suppress(ValidationError):
                kind.decode(fields).encode()
    return True


def forwarded_block(data: bytes) -> bool:
    """The Redis commands in a forwarded update."""
    try:
        request = decode_update(ForwardUpdate(b"k", "commands", (), data, b"", None, 0, None, 1000))
    except ValidationError:
        return False
    assert all(words and {*map(type, words)} == {bytes} for words in request.commands)
    return True


def forwarded_replies(data: bytes) -> bool:
    """An owner's replies to one command, after two single values of any type."""
    request = UpdateRequest(b"k", "commands", commands=[[b"get", b"k"]])
    for replies in (data[:1], b"\xcb" + data[:8], data):  # 0xcb begins a float.
        outcome = decode_outcome(UpdateOutcome("", "", None, b"", False, 1, 1, (), replies), request)
        assert outcome is None or encode(outcome.replies, 3).endswith(b"\r\n")
    return outcome is not None


BLOCK_SEEDS = [msgpack.packb([[b"set", b"k", b"1"], [b"incr", b"k"]])]
REPLY_SEEDS = [pack_reply(reply) for reply in (Error("ERR no"), [[b"a", -1, None, "OK", {b"f": b"v"}, Error("ERR")]])]


def slot_states(data: bytes) -> bool:
    try:
        states = unpack_states(data)
    except ValidationError:
        return False
    assert unpack_states(pack_states([(state, [slot]) for slot, state in states.items()])) == states
    return True


STATES = pack_states([(SlotState(standing, 3, *[bytes(range(16))] * 3), [standing, 300]) for standing in range(3)])


def ring_record(data: bytes) -> bool:
    try:
        record = decode_record(data)
    except ValueError:
        return False
    assert len(record.version) == RING_VERSION_BYTES
    assert all(record.owner_place(voter) for voter in record.voters)
    str(record).encode()
    if record.number < 1 << 31:
        rewritten = record.amend("n1", "", record.admin_commands)
        assert decode_record(rewritten.text) == rewritten
    return True


def ring_seeds() -> list[bytes]:
    places = [{"id": name, "weight": 1.0, "zone": "a", "since": 1} for name in ("n1", "n2")]
    ring = {"replicas": 3, "virtual_nodes": 8, "hash_version": 1, "members": places}
    settled = ring | {"created": 1, "number": 2, "step": "settled", "by": "n1", "why": "é", "newer": [[{}]]}
    orders = {"drained": ["n3"], "flushes": [{"prefix": "a%2F", "version": "0" * 32, "ends": 9}]}
    changing = settled | orders | {"step": "copy", "before": ring | {"lost": ["n2"]}}
    return [json.dumps(record).encode() for record in (settled, changing)]


def registration(data: bytes) -> bool:
    try:
        found = decode_registration("n1", data)
    except ValueError:
        return False
    member = found.member
    assert (
        decode_registration("n1", encode_registration(member, found.shape, found.cluster_id, found.cluster_version))
        == found
    )
    encode_message(messages.Alive(member, 0))
    return True


COSTLY_PIECES = (b'\\"', b"%41", b"[", b'{"a":', b"\x91", b"0", b" ", b"\n", b"/", b"a.", b"a,", "é.".encode())
"""Escapes, nesting and separators. They add no coverage inside C code, so a minimised corpus loses them."""


class FuzzTarget(NamedTuple):
    accepts: Callable[[bytes], bool]
    seeds: list[bytes]
    stretched_bytes: int
    """Size of a stretched input: within the parser's own limit, which would refuse it unread."""

    def stretched(self, data: bytes, rng: random.Random) -> bytes:
        """Repeat a short piece, and sometimes drop the rest. Coverage alone never finds super-linear costs."""
        data = rng.choice((data, rng.choice(self.seeds)))
        start = rng.randrange(len(data) + 1)
        piece = data[start : start + rng.choice((1, 1, 2, 2, 3, 4, 8, 32))]
        if not piece or rng.random() < 0.5:
            piece = rng.choice(COSTLY_PIECES)
        repeated = piece * ((self.stretched_bytes - len(data)) // len(piece))
        return data[:start] + repeated + rng.choice((data[start:], data[start:], b""))


TARGETS = {
    "http": FuzzTarget(http, HTTP_SEEDS, 32_000),
    "batch": FuzzTarget(batch, BATCH_SEEDS, 256 << 10),
    "changes": FuzzTarget(changes, CHANGES_SEEDS, 60_000),
    "readers": FuzzTarget(typed_value, TYPED_SEEDS, readers.LIST_CHARACTERS_MAX),
    "settings": FuzzTarget(settings, SETTINGS_SEEDS, readers.LIST_CHARACTERS_MAX),
    "key-file": FuzzTarget(key_file, KEY_SEEDS, 128 << 10),
    "token-file": FuzzTarget(token_file, TOKEN_SEEDS, 128 << 10),
    "credentials": FuzzTarget(credentials, CREDENTIAL_SEEDS, 32_000),
    "gossip": FuzzTarget(gossip, gossip_seeds(), STREAM_BYTES_MAX - 64),
    "peer": FuzzTarget(peer, [b"".join(FRAMES), *(frame[peer_wire.LENGTH_BYTES :] for frame in FRAMES)], 256 << 10),
    "peer-block": FuzzTarget(forwarded_block, BLOCK_SEEDS, 64 << 10),
    "peer-replies": FuzzTarget(forwarded_replies, REPLY_SEEDS, 64 << 10),
    "peer-states": FuzzTarget(slot_states, [STATES], 64 << 10),
    "peer-tls": FuzzTarget(peer_tls, client_hellos(), 64 << 10),
    "redis-commands": FuzzTarget(redis_commands, COMMAND_SEEDS, 64 << 10),
    "resp": FuzzTarget(resp, RESP_SEEDS, 60_000),
    "ring-record": FuzzTarget(ring_record, ring_seeds(), RING_RECORD_BYTES_MAX),
    "registration": FuzzTarget(registration, [encode_registration(MEMBER, (3, 8))], VALUE_BYTES_MAX),
}
