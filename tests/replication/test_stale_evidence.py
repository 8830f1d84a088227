"""What an owner says of another's older value, and how many witnesses it takes to drop it."""

from itertools import product

import pytest
from msgspec import ValidationError

from zephyr.protocol.operations import CheckKeys
from zephyr.replication.repair.stale_evidence import ABSENT, KNOWN, UNSURE, is_enough, tell_of_keys
from zephyr.store.record import pack_record, version_after

NOW_MS = 1_700_000_000_000
OLDER, ASKED, NEWER = (version_after(NOW_MS + step) for step in (-3, -2, -1))


class OneKey:
    def __init__(self, record, mark, flushed=bytes(16)):
        self.current = lambda *_: (record, mark)
        self.flush_version = lambda _key: flushed


@pytest.mark.parametrize("is_whole", [True, False])
@pytest.mark.parametrize("version", [OLDER, ASKED, NEWER], ids=["older", "same", "newer"])
@pytest.mark.parametrize("kind", ["value", "tombstone", "ghost", "flush", "nothing"])
def test_a_key_is_absent_only_at_a_whole_owner_without_a_value_or_a_later_removal(kind, version, is_whole):
    record = {"value": pack_record(version, b"v"), "tombstone": pack_record(version, b"", tombstone=True)}.get(kind)
    store = OneKey(
        record, version if kind in ("ghost", "flush") else bytes(16), version if kind == "flush" else bytes(16)
    )
    reply = tell_of_keys(CheckKeys((b"key",), ASKED), store, lambda _slot: is_whole, NOW_MS)
    is_known = kind == "value" or (kind != "nothing" and version != OLDER)
    assert reply.statements == bytes([KNOWN if is_known else ABSENT if is_whole and kind != "ghost" else UNSURE])


def test_a_key_without_its_version_is_refused():
    with pytest.raises(ValidationError):
        tell_of_keys(CheckKeys((b"one", b"two"), ASKED), OneKey(None, b""), lambda _slot: True, NOW_MS)


def test_no_drop_is_without_a_witness_and_a_node_that_has_kept_its_place_needs_all():
    for others, witnesses in product(range(7), repeat=2):
        if witnesses <= others:
            assert is_enough(witnesses, others, has_lost_place=True) == (witnesses >= 1)
            assert is_enough(witnesses, others, has_lost_place=False) == (witnesses == others >= 1)
