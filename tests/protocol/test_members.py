"""One validator: a member is accepted from each source, or from none."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import astuple, replace

from zephyr.errors import WireError
from zephyr.etcd.registration import decode_registration, encode_registration
from zephyr.gossip.codec import encode_message
from zephyr.gossip.envelope import Envelope
from zephyr.protocol.gossip import Alive
from zephyr.protocol.model import Member
from zephyr.protocol.peer import decode_member

SHAPE = (3, 1024)
MEMBER = Member("n2", "h:1", "h:2", "h:3", 7)


def through_etcd(member: Member) -> Member:
    return decode_registration(member.id, encode_registration(member, SHAPE)).member


def through_a_peer(member: Member) -> Member:
    return decode_member(astuple(member))


def through_gossip(member: Member) -> Member:
    sender, receiver = (Envelope("dev", name, None, bytes) for name in ("n8", "n9"))
    [message] = receiver.open(sender.seal([encode_message(Alive(member, 0))], 1)).messages
    return message.member


def verdicts(member: Member) -> list[bool]:
    """Whether the member comes through each source as it is."""
    results = []
    for source in (through_etcd, through_a_peer, through_gossip):
        try:
            results.append(source(member) == member)
        except ValueError, WireError:
            results.append(False)
    return results


addresses = st.sampled_from(["h:1", "[::1]:2", "h :1", "é:1", "h\n:1", "h", "h:70000"]) | st.integers(1, 300).map(
    lambda count: "h" * count + ":1"
)


@given(
    member=st.builds(
        Member,
        id=st.sampled_from(["n2", "a b", "", "i" * 64, "i" * 65]),
        http=addresses,
        gossip=addresses,
        peer=addresses,
        epoch=st.sampled_from([0, -1, 1 << 62, (1 << 62) + 1, (1 << 63) - 1, 1 << 63]),
        weight=st.sampled_from([1.0, 0.1, 10.0, 0.0, 10.5]),
        zone=st.sampled_from(["", "z" * 64, "a b"]),
        protocol=st.sampled_from([(1, 1), (0, 1), (2, 1), (1, 0xFFFF), (1, 0x10000)]),
    )
)
def test_a_member_is_accepted_from_every_source_or_from_none(member):
    assert len(set(verdicts(member))) == 1


@pytest.mark.parametrize(
    ("change", "is_accepted"),
    [
        ({}, True),
        ({"peer": "h :1"}, False),
        ({"epoch": (1 << 62) + 1}, True),
        ({"http": "h" * 200 + ":1", "gossip": "h" * 200 + ":1", "peer": "h" * 200 + ":1"}, False),
    ],
)
def test_etcd_gossip_and_peers_judge_a_member_alike(change, is_accepted):
    assert verdicts(replace(MEMBER, **change)) == [is_accepted] * 3


def test_fields_that_a_newer_program_added_are_skipped():
    fields = {**json.loads(encode_registration(MEMBER, SHAPE)), "rack": "r1"}
    assert decode_registration("n2", json.dumps(fields).encode()).member == MEMBER
    assert decode_member((*astuple(MEMBER), "r1")) == MEMBER
