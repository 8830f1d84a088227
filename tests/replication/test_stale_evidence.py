"""What an owner says of another's older value, and how many witnesses it takes to drop it."""

from itertools import product
from types import SimpleNamespace

import pytest
from msgspec import ValidationError

from zephyr.protocol.operations import CheckKeys
from zephyr.replication.repair.stale_evidence import (
    ABSENT,
    DOUBTED,
    EMPTIED,
    KNOWN,
    OUTDATED,
    UNSURE,
    has_evicted,
    is_enough,
    is_stale,
    tell_of_keys,
)
from zephyr.store.record import pack_record, version_after

NOW_MS = 1_700_000_000_000
OLDER, ASKED, NEWER = (version_after(NOW_MS + step) for step in (-3, -2, -1))


class OneKey:
    def __init__(self, record, mark, flushed=bytes(16)):
        self.current = lambda *_: (record, mark)
        self.flush_version = lambda _key: flushed


@pytest.mark.parametrize("unknown", [ABSENT, UNSURE, EMPTIED])
@pytest.mark.parametrize("version", [OLDER, ASKED, NEWER], ids=["older", "same", "newer"])
@pytest.mark.parametrize("kind", ["value", "tombstone", "ghost", "flush", "nothing"])
def test_a_key_is_absent_only_at_a_whole_owner_without_a_value_or_a_later_removal(kind, version, unknown):
    record = {"value": pack_record(version, b"v"), "tombstone": pack_record(version, b"", tombstone=True)}.get(kind)
    store = OneKey(
        record, version if kind in ("ghost", "flush") else bytes(16), version if kind == "flush" else bytes(16)
    )
    reply = tell_of_keys(CheckKeys((b"key",), ASKED), store, lambda _slot: unknown, lambda *_: False, NOW_MS)
    if kind == "value" or (kind != "nothing" and version == ASKED):
        assert reply.statements == bytes([KNOWN])
    elif kind != "nothing" and version == NEWER:
        assert reply.statements == bytes([OUTDATED])
    else:
        assert reply.statements == bytes([UNSURE if kind == "ghost" else unknown])


def test_a_value_in_doubt_is_told_apart_from_a_trusted_one():
    store = OneKey(pack_record(ASKED, b"v"), bytes(16))
    reply = tell_of_keys(CheckKeys((b"key",), ASKED), store, lambda _slot: ABSENT, lambda *_: True, NOW_MS)
    assert reply.statements == bytes([DOUBTED])


@pytest.mark.parametrize("other", [UNSURE, KNOWN, ABSENT, OUTDATED, DOUBTED])
def test_a_newer_removal_refutes_a_value_whatever_the_other_owners_say(other):
    assert is_stale([other, OUTDATED], has_witnesses=False, is_unreported=False)


def test_witnesses_refute_a_value_unless_another_owner_confirms_it():
    for other, is_unreported in product((UNSURE, KNOWN, ABSENT, DOUBTED), (False, True)):
        confirms = other == KNOWN or (other, is_unreported) == (DOUBTED, False)
        assert is_stale([ABSENT, other], has_witnesses=True, is_unreported=is_unreported) != confirms
        assert not is_stale([ABSENT, other], has_witnesses=False, is_unreported=is_unreported)


@pytest.mark.parametrize("sign", [None, "evictions", "refused", "is_nearly_full"])
def test_each_sign_of_a_full_store_counts_as_an_eviction(sign):
    store = SimpleNamespace(**{name: int(name == sign) for name in ("evictions", "refused", "is_nearly_full")})
    assert bool(has_evicted(store)) == (sign is not None)


@pytest.mark.parametrize("count", [1, 3])
def test_a_request_without_one_version_for_each_key_is_refused(count):
    request = CheckKeys((b"one", b"two"), ASKED * count)
    with pytest.raises(ValidationError):
        tell_of_keys(request, OneKey(None, b""), lambda _slot: ABSENT, lambda *_: False, NOW_MS)


def test_each_key_of_a_page_is_judged_by_its_own_version():
    request = CheckKeys((b"a", b"b", b"c", b"d"), NEWER + ASKED + OLDER + ASKED)
    reply = tell_of_keys(request, OneKey(None, ASKED), lambda _slot: ABSENT, lambda *_: False, NOW_MS)
    assert reply.statements == bytes([UNSURE, KNOWN, OUTDATED, KNOWN])


def test_the_statements_keep_their_numbers_because_other_releases_read_them():
    assert (UNSURE, KNOWN, ABSENT, OUTDATED, DOUBTED) == (0, 1, 2, 3, 4)


def test_no_drop_is_without_a_witness_and_a_node_that_has_kept_its_place_needs_all():
    for others, witnesses in product(range(7), repeat=2):
        if witnesses <= others:
            assert is_enough(witnesses, others, has_lost_place=True) == (witnesses >= 1)
            assert is_enough(witnesses, others, has_lost_place=False) == (witnesses == others >= 2)
