"""A report of lost data says when the lost members were last heard."""

from math import inf
from types import SimpleNamespace

from tests.support.replication.replicas import at
from zephyr.config import MEMBERS_MAX
from zephyr.node.last_heard import NOTICE_S, PERIOD_S, LastHeard
from zephyr.protocol.calls import Calls
from zephyr.protocol.loss_report import LossReport
from zephyr.replication.loss.log import LossLog


class Listener:
    def __init__(self):
        self.statuses = {}
        self.heard = LastHeard(SimpleNamespace(status=self.statuses.get))

    def hear(self, second, *node_ids, epoch=1, state="alive", polled_s=None):
        for node_id in node_ids:
            self.statuses[node_id] = SimpleNamespace(state=state, member=SimpleNamespace(epoch=epoch), heard_s=second)
        self.heard.poll(list(self.statuses), at(polled_s or second))

    def earliest(self, *node_ids, found_s=100):
        return self.heard.earliest_unix_ms(node_ids, at(found_s).unix_ms, at(100))


def test_a_member_is_dated_by_its_last_packet_before_it_fell_silent_or_was_replaced():
    listener = Listener()
    listener.hear(1, "silent", "replaced", "running")
    listener.hear(2, "replaced")
    listener.hear(3, "silent", state="suspect")
    listener.hear(4, "replaced", epoch=2)
    assert [listener.earliest(name) for name in ("silent", "replaced")] == [at(1).unix_ms, at(2).unix_ms]
    assert listener.earliest("running", "replaced", "silent", "unknown") == at(1).unix_ms
    assert listener.earliest("running", "unknown") == listener.earliest() == 0


def test_a_member_that_runs_on_or_was_never_heard_has_no_date():
    listener = Listener()
    listener.hear(-inf, "never heard", polled_s=1)
    listener.hear(2, "running", "first process", epoch=0)
    listener.hear(3, "never heard", "first process", state="dead")
    assert (listener.earliest("running", "never heard"), listener.earliest("first process")) == (0, at(2).unix_ms)


def test_a_later_silence_replaces_an_earlier_one():
    listener = Listener()
    for second, state in enumerate(["alive", "suspect", "alive", "dead"]):
        listener.hear(second, "n2", state=state)
    assert listener.earliest("n2") == at(2).unix_ms


def test_a_member_that_ends_after_a_loss_does_not_date_it():
    listener = Listener()
    listener.hear(1, "n2")
    listener.hear(10, "n2", state="dead")
    assert [listener.earliest("n2", found_s=second - NOTICE_S) for second in (9.9, 10)] == [0, at(1).unix_ms]


def test_members_are_sampled_and_only_the_latest_ends_are_kept():
    listener, ids = Listener(), [f"n{number}" for number in range(MEMBERS_MAX + 1)]
    listener.hear(1, *ids)
    listener.hear(1 + PERIOD_S / 2, *ids, state="dead")
    assert listener.earliest(*ids) == 0
    listener.hear(1 + PERIOD_S)
    assert [node_id for node_id in ids if not listener.earliest(node_id)] == ["n0"]


def test_a_report_is_dated_once_and_only_by_a_time_before_it():
    log, dates = LossLog("n1", Calls()), []
    log.add([LossReport(at(5).unix_ms, at(5).unix_ms, ("n2",), 1)], at(5))
    for heard_ms in 0, at(6).unix_ms, at(4).unix_ms, at(3).unix_ms:
        log.date(lambda *_, heard_ms=heard_ms: heard_ms, at(7))
        dates += [report.heard_unix_ms for report in log.reports]
    assert dates == [0, 0, at(4).unix_ms, at(4).unix_ms]
