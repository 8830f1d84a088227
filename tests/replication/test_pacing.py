"""The paced caller of background transfers."""

import pytest
from msgspec import ValidationError

from tests.support.replication.replicas import at
from zephyr.protocol.calls import Calls
from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.limits import TRANSFER_BYTES_PER_S
from zephyr.protocol.operations.repair import Fetch
from zephyr.replication.pacing import PacedCaller, TransferPace


class PacedLink:
    def __init__(self):
        self.calls = Calls()
        self.caller = PacedCaller(self.calls, TransferPace(timeout_s=8, pause_s=1, retry_s=4, tries_max=2))

    def call(self, second, take=lambda *_: None, size_bytes=0):
        return self.caller.call("n2", Fetch(()), take, at(second), size_bytes)

    def answer(self, call, second):
        self.calls.on_answered(PeerAnswered(call.call_id), at(second))


def malformed(_event, _now):
    raise ValidationError("page")


def test_an_open_call_is_due_at_a_timeout_that_grows_with_its_bytes():
    scene = PacedLink()
    assert scene.call(10, size_bytes=3 * TRANSFER_BYTES_PER_S).deadline_s == scene.caller.due_s == 21


@pytest.mark.parametrize(("asked_s", "due_s"), [(0, 12), (3, 14)])
def test_an_accepted_answer_is_followed_by_the_longer_pause(asked_s, due_s):
    scene = PacedLink()
    scene.answer(scene.call(10, lambda _event, now: scene.caller.accept(now, asked_s)), 11)
    assert (scene.caller.due_s, scene.caller.tries, scene.caller.is_silent(at(100))) == (due_s, 0, False)


@pytest.mark.parametrize("take", [lambda *_: None, malformed])
def test_any_other_answer_is_a_failed_try(take):
    scene = PacedLink()
    scene.answer(scene.call(10, take), 11)
    assert (scene.caller.due_s, scene.caller.has_failed(at(15))) == (15, False)
    scene.answer(scene.call(15, take), 16)
    assert [scene.caller.is_silent(at(second)) for second in (17, 18)] == [False, True]
    assert [scene.caller.has_failed(at(second)) for second in (19, 20)] == [False, True]


@pytest.mark.parametrize(
    "give_up",
    [lambda scene: scene.call(18), lambda scene: scene.caller.cancel(), lambda scene: scene.caller.begin_at(0)],
)
def test_the_answer_to_a_call_that_was_given_up_changes_nothing(give_up):
    scene = PacedLink()
    call = scene.call(10, lambda *_: pytest.fail("the transfer got the answer"))
    give_up(scene)
    due_s = scene.caller.due_s
    scene.answer(call, 19)
    assert scene.caller.due_s == due_s


@pytest.mark.parametrize(("second", "is_taken"), [(18, True), (25, False)])
def test_an_answer_that_has_waited_through_a_pause_is_ignored_although_no_timer_has_run(second, is_taken):
    scene, taken = PacedLink(), []
    scene.answer(scene.call(10, lambda event, _now: taken.append(event)), second)
    assert (bool(taken), scene.caller.is_due(at(second))) == (is_taken, not is_taken)
