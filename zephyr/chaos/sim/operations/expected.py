"""The sequences that fail because of a known fault of the product or, where a comment says so, of the judge.

Each entry is one exact sequence, with the rule that it breaks. Every run plays them all, and fails if one of them
passes or breaks another rule. So an entry cannot outlive its fault, and hides no other sequence.
"""

from __future__ import annotations

from typing import Final

from zephyr.chaos.sim.operations.steps import Sequence

EXPECTED_FAILURES: Final[dict[str, str]] = {
    # A joining node takes the ring over during `copy`, and its audit misses the writes that only the others had.
    "3 kill:n2 kill:n1 start-all etcd-stop@copy kill:n2 pause:n3 etcd-start": "silent",
    "3-no-etcd kill:n2 start:n2 term:n3@copy+ term:n1@copy+ stop start-all kill:n3@switch": "silent",
    # An owner that was killed saves before it has fetched its slots, and no audit misses the writes that it had.
    "4 stop start:n4 kill:n4 start-all term-all@fetching+ start-all term:n2@checking": "silent",
    "4-no-etcd stop add@stopping kill:n3@stopping start:n3@stopping start-all term:n4@copy term-all@copy+": "silent",
    # Without etcd, nodes that start empty join the old ring of a member that has slept through its removal.
    "4-no-etcd kill:n2 add@switch pause:n3@switch drain:n1 term:n1 term:n4 kill:n4@copy": "silent",
    "3-no-etcd kill:n1 pause:n2@copy start:n1 drain:n3@fetching add stop@copy+ kill:n3": "revived",
    "4-no-etcd kill:n4 pause:n3@switch add@switch term:n5@copy drain:n2 kill:n1@copy stop": "revived",
    # A node that returns from a handoff that ran out of time reports only a part of what is lost.
    "3-one-copy term:n2 term:n3@stopping pause:n1@copy kill:n1 etcd-stop start:n3 etcd-start@loading": "silent",
    # A sole owner saves, and then removes a dead member, so that its own file is no longer current.
    "3-one-copy term:n1 pause:n2@switch term:n3@switch": "lost",
    "3-one-copy kill:n1 pause:n2@switch term:n3@switch": "lost",
    "3-one-copy drain:n1 pause:n2@switch term-all@switch": "lost",
    # Without etcd, two owners that are back from a full stop do not serve until most of the ring is.
    "4-no-etcd pause:n3 add stop@copy+ start-all kill:n5@loading kill:n4@loading start:n5": "unserved",
    # Without etcd, a node that has no file founds a cluster. It cannot know that other members, whose files are not
    # from a recorded full stop, are waiting for the rest of their ring.
    "4-no-etcd term:n1 term-all start:n1 add start-all@fetching term:n5@switch+ pause:n4@copy": "lost",
    "3-no-etcd add pause:n2@switch term-all@switch+ kill:n2 start-all": "lost",
    "3-no-etcd term:n3 stop start:n3 add": "lost",
    # Without etcd, nodes whose handoffs ran out of time drop their files, and found a cluster beside a paused member.
    "3-no-etcd kill:n1 stop@copy+ start-all add@checking pause:n1@copy term-all@copy start-all": "revived",
    "3-no-etcd term:n3 add term:n2 term:n4@copy pause:n1@stopping start:n2 start:n3@loading": "revived",
    # An owner saves no slot that it is still fetching, so its file confirms nothing after a second owner is killed.
    "4-no-etcd kill:n1 term-all@copy+ start:n3 pause:n3 kill:n3 start:n2 start:n3": "lost",
    "4-no-etcd add term:n2 term-all kill:n1@stopping start-all term-all@fetching kill:n4@stopping": "lost",
    "4-no-etcd kill:n2 term-all@copy+ start:n3 pause:n3 start-all term-all@loading kill:n3": "lost",
    # A join or drain begins before the owners have caught up after a full stop, and they then wait for a paused member.
    "4-no-etcd stop start-all add@loading pause:n4@copy resume term:n1 start:n1": "unserved",
    "3 add pause:n1 stop resume start-all pause:n4@fetching kill:n1": "unserved",
    "3 stop start:n1 start-all@loading pause:n3@checking drain:n3@checking stop start-all": "unserved",
    "3 stop start-all term:n3@loading drain:n2@fetching add@fetching start:n3@fetching pause:n2@fetching": "unserved",
    # A drained node is ready once it reaches the owners of half of the slots, before it has heard the other sole owner.
    "3-one-copy drain:n1 etcd-stop term:n2 term:n3 term:n1 start-all term:n2": "unserved",
    # A removed node brings a deleted value back, because no other owner has had the slot throughout. No audit reports
    # the loss of the deletion's last holder, which had forgotten the deletion before it handed the slot on.
    "4 pause:n1 drain:n2 kill:n3@switch": "silent",
    "4 pause:n1 drain:n2 term:n3@switch+": "silent",
    "3 cut-etcd:n1 pause:n2 etcd-start drain:n1@copy add kill:n3 etcd-stop@switch": "silent",
    "4 pause:n1 kill:n4 start:n4@switch add term:n2@copy+ drain:n5 kill:n3@switch": "silent",
    "4 pause:n3 kill:n3 pause:n2 drain:n4 add@switch cut-etcd:n4@switch term:n1@copy+": "silent",
    # A sole owner that is cut off from etcd gives up its handoff while an earlier change of the ring still delays it.
    # It saves, but the others remove it, so that its file is no longer current.
    "3-one-copy term:n1 term:n2@switch cut-etcd:n2@switch": "lost",
    "3-one-copy term:n1 cut-etcd:n2@switch term:n2@switch": "lost",
    "3-one-copy add term:n1@switch cut-etcd:n1@switch": "lost",
    # A sole owner's handoff runs out of time, because an earlier change of the ring waits for a paused member. It
    # saves, and that member removes it on waking. The judge excuses such a timeout only if a member that stays is
    # awake.
    "3-one-copy term:n1 term:n2@switch pause:n3@switch": "lost",
    "3-one-copy kill:n1 term:n2@switch pause:n3@switch": "lost",
    # A sole owner saves, because the only other node that runs is drained. That node then gets a place again, and
    # removes the owner without having copied its slots.
    "3-one-copy drain:n1 pause:n2@switch term:n3@switch": "lost",
    # With one replica, a removed node brings a deleted value back, as the manual allows. The judge misses that return,
    # because the node was removed while it was joining.
    "3-one-copy pause:n1 resume pause:n1@switch": "revived",
    "3-one-copy term:n3 add pause:n4@copy term-all start:n3@stopping term:n3@copy resume": "revived",
    # Two members that have missed a full stop remove the only node that saved in it, and serve the values that it had
    # replaced. The manual allows that, but the judge excuses only a miss after a missed stop.
    "3-no-etcd term:n2 pause:n3 drain:n1 stop@switch start:n2 resume term:n2@copy": "revived",
    # An owner that was paused brings back a value whose deletion the others have forgotten, as the manual allows. The
    # judge demands a report, because it first finds the excuse for the loss of those others.
    "4 cut-etcd:n3 term:n4 pause:n1@stopping etcd-stop@copy term-all start:n4@stopping resume": "silent",
    "4-no-etcd stop start-all add@loading pause:n2@switch term-all@switch kill:n3@switch resume@switch": "silent",
    # A key misses after a write with an unknown outcome, as the manual allows. The judge demands a report, because it
    # first finds the excuse for a lost owner.
    "3-no-etcd kill:n3 add@switch drain:n1@copy term-all@copy+ start-all pause:n2@checking term-all@checking": "silent",
    "3-no-etcd pause:n1 resume kill:n2 stop start-all term-all@checking+ start-all": "silent",
    # All members are drained, so the drains have no effect. The judge waits for a ring without the drained members.
    "3-no-etcd term-all drain:n2@stopping kill:n1@switch drain:n3@stopping start:n1@stopping drain:n1@stopping pause:n1": "unready",  # noqa: E501
    # A new owner has saved no slot that it was still fetching, so a second owner's file waits for the absent third.
    "4 term:n3 drain:n3 add@copy term-all@copy+ start:n4 start-all stop@loading": "unserved",
    "4-no-etcd add kill:n4 term-all@copy+ start-all kill:n3@loading term-all kill:n1@stopping": "unserved",
    # Without etcd, nodes that start empty found a cluster beside a paused member, and one with a file joins them. The
    # old ring wins when that member wakes, so that their deletions are undone.
    "3-no-etcd term:n2 kill:n3 pause:n1@switch start:n2 add@loading term-all@loading start-all": "revived",
    # An owner drops a value that no second file confirms, and all stop again before any audit has judged its slot. The
    # new files count as complete, so the loss is never reported.
    "3-no-etcd stop add@stopping kill:n2@stopping term:n4 start-all term-all@copy+ start-all": "silent",
    # A node that is paused while half of the ring is silent counts as cut off, so its old value fills a slot that has
    # lost data. The manual allows that, but the judge knows only of the pause.
    "3 add kill:n3@copy etcd-stop@copy kill:n1 pause:n4 etcd-start cut-etcd:n2@switch": "revived",
}


def surprise(sequence: Sequence, failure: str) -> str:
    """Return what is wrong with the result of a sequence. Empty if it has passed, or has failed as expected."""
    expected = EXPECTED_FAILURES.get(str(sequence))
    if expected is None:
        return failure
    if not failure:
        return f"mended: it no longer breaks the rule `{expected}`, so remove it from the expected failures"
    return "" if failure.partition(":")[0] == expected else failure
