"""When the fast path applies."""

import pytest
from sides import at, build, key_owned_by, route

from zephyr.protocol.model import ReadRequest
from zephyr.replication.fast_path import FastRequest


@pytest.mark.parametrize(("unreachable", "is_fast"), [("n5", True), ("n4", True), ("n3", False)])
def test_only_an_unreachable_owner_of_the_key_turns_the_fast_path_off(unreachable, is_fast):
    coordinator = build("n1", "n2", "n3", "n4")
    route(coordinator, unreachable=[unreachable])
    key = key_owned_by(coordinator, lambda owners: "n4" not in owners)
    pending = coordinator.begin_read(ReadRequest(key), at(1))
    assert isinstance(coordinator.requests.running[pending.request_id], FastRequest) is is_fast
