"""What other owners must say before a value of a state file is served again."""

import pytest

from tests.support.replication.replicas import record_at
from zephyr.protocol.pages import SlotPart
from zephyr.replication.repair.restore_evidence import (
    IN_FILE,
    IN_SYNC,
    NEWER,
    NOTHING,
    STAYED_WITHOUT,
    SavedVersions,
    weigh,
)
from zephyr.store.record import record_version


@pytest.mark.parametrize(
    ("statements", "files_needed", "evidence"),
    [
        ((IN_SYNC, NOTHING), 0, IN_SYNC),
        ((IN_FILE, NOTHING), 2, IN_FILE),
        ((IN_SYNC, NEWER), 0, NEWER),
        ((NOTHING, NOTHING), 0, NOTHING),
        ((NOTHING, NOTHING), 2, NOTHING),
        ((IN_FILE, STAYED_WITHOUT), 2, STAYED_WITHOUT),
        ((NOTHING, STAYED_WITHOUT), 2, NOTHING),
    ],
)
def test_a_saved_value_needs_an_owner_in_sync_or_a_majority_of_files_and_no_veto(statements, files_needed, evidence):
    assert weigh([bytes([statement]) for statement in statements], 0, files_needed) == evidence


def test_a_file_confirms_no_value_that_its_node_has_overwritten_since():
    file, saved = SavedVersions(1 << 20), record_at(1)
    file.add(SlotPart(0, {b"key": saved}, b""))
    assert file.statement(b"key", record_version(saved)) == IN_FILE
    file.note_write(b"key", record_version(record_at(2)))
    assert file.statement(b"key", record_version(saved)) == NEWER
