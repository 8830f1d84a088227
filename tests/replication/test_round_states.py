"""A round makes each transition of its table, and no other."""

import gc
import re
import weakref
from collections import deque
from collections.abc import Callable
from itertools import pairwise, product
from pathlib import Path
from typing import NamedTuple, get_args

import pytest

from tests.support.replication.replicas import build
from zephyr.chaos.explore.cases import Operation, parse_case
from zephyr.chaos.explore.nodes import BEGIN_S, KEY, RING, RING_VERSION, SLOT, Memo, Shell, instant
from zephyr.protocol.model import UNANSWERED
from zephyr.protocol.operations.refusals import Refusal
from zephyr.protocol.operations.single_keys import ReadRecord
from zephyr.protocol.peer import Status
from zephyr.replication.paxos.round import PaxosRound
from zephyr.replication.paxos.transitions import TAKEOVER_TRANSITIONS, TRANSITIONS, Name, RoundState
from zephyr.store.record import HybridLogicalClock, pack_record

ROWS = [(state, following, when) for state, row in TRANSITIONS.items() for following, when in row.items()]
AHEAD = HybridLogicalClock("n0").stamp_update(instant(BEGIN_S, 50).unix_ms)


def rival_has_promises(nodes):
    for peer in ("n2", "n3"):
        nodes[peer].replica.serve_read(ReadRecord(KEY, AHEAD), RING_VERSION, instant(BEGIN_S))


def record_is_ahead(nodes):
    for node in nodes.values():
        node.replica.store.apply(SLOT, KEY, pack_record(AHEAD, b"1"), instant(BEGIN_S).unix_ms)


def peers_abstain_once(nodes):
    for peer in ("n2", "n3"):
        refusals, promise = [Refusal(Status.ABSTAINS)], nodes[peer].replica._promise
        nodes[peer].replica._promise = lambda *given, left=refusals, then=promise: left.pop() if left else then(*given)


def peer_is_outrun(nodes):
    nodes["n1"]._body_source.round_due_s = lambda _key, _now: BEGIN_S + 0.025


class Story(NamedTuple):
    """One update at n1, with the states of its round between `new` and `ended`."""

    operation: str
    start: str
    states: str
    outcome: str = "ok"
    before: Callable = id
    lost_calls: int = 0
    new_ring_while: str = ""


FAST, SLOW = "ready, evaluating, accepting", "ready, preparing, evaluating, accepting"
RECOVERY = "ready, preparing, recovering"
STORIES = {
    "the fast path": Story("incr", "present", FAST),
    "nothing changes": Story("cas", "present", "ready, evaluating, preparing, evaluating", "unmet"),
    "the local record is stale": Story("incr", "n1 behind", f"{FAST}, {SLOW}"),
    "the ballot is too low": Story("incr", "present", f"ready, ready, preparing, {SLOW}", before=record_is_ahead),
    "a rival": Story("incr", "present", f"{FAST}, backing off, {SLOW}", before=rival_has_promises),
    "abstentions": Story("hincr", "large", f"ready, preparing, backing off, {SLOW}", before=peers_abstain_once),
    "lost writes": Story("incr", "present", f"{FAST}, {RECOVERY}, accepting", lost_calls=2),
    "a lost write on a stale record": Story("incr", "n1 behind", f"{FAST}, {RECOVERY}", "info", lost_calls=1),
    "a new ring": Story("hincr", "large", f"ready, preparing, evaluating, {SLOW}", new_ring_while="preparing"),
    "a new ring in doubt": Story(
        "incr", "present", f"{FAST}, {RECOVERY}, {RECOVERY}, accepting", lost_calls=2, new_ring_while="preparing"
    ),
    "no quorum": Story("hincr", "large", "ready, preparing", "fail", lost_calls=2),
    "a missing body": Story("hincr", "large, n1 lacks the body", f"ready, fetching, {SLOW}"),
    "passed on": Story("hincr", "large, n1 lacks the body; healing n1", "ready"),
    "a peer is outrun": Story("hincr", "large", f"ready, backing off, {SLOW}", before=peer_is_outrun),
}


def path_of(story):
    return ["new", *story.states.split(", "), "ended"]


def play(story, path):
    """Deliver all messages in order. Return the nodes, and the outcome of the update."""
    memo, now_s, lost_calls = Memo(), BEGIN_S, story.lost_calls
    setups = parse_case(f"{story.operation} at n1; {story.start}").setups()
    shells = {setup.node_id: Shell(setup, memo) for setup in setups}
    nodes = {node_id: shell._coordinator for node_id, shell in shells.items()}
    story.before(nodes)
    inputs = deque([("n1", Operation(1, "n1", story.operation, has_tag=False))])
    while not shells["n1"].ended:
        if not inputs:
            now_s = shells["n1"].deadline()
        node_id, given = inputs.popleft() if inputs else ("n1", "timer")
        shells[node_id].feed(given, now_s)
        nodes[node_id].check_invariants()
        for message in shells[node_id].sent:
            arriving = memo.answer(message, UNANSWERED, ("lost",)) if lost_calls > 0 else message
            inputs.append((arriving.receiver, arriving))
            lost_calls -= 1
        if path[-1] == story.new_ring_while and nodes["n1"].replica.version == RING_VERSION:
            nodes["n1"].use(RING, bytes([2] * 16))
    return nodes, shells["n1"].ended[0].outcome


@pytest.mark.parametrize("name", STORIES)
def test_a_round_takes_its_path_and_is_freed_without_the_collector(name, monkeypatch):
    story, move_to, path, alive = STORIES[name], PaxosRound.move_to, ["new"], weakref.WeakSet()

    def record(round_, state):
        if round_.proposer.context.id == "n1":
            path.append(state.name)
        alive.add(round_)
        move_to(round_, state)

    monkeypatch.setattr(PaxosRound, "move_to", record)
    gc.disable()
    try:
        _nodes, outcome = play(story, path)
        assert (path, outcome, len(alive)) == (path_of(story), story.outcome, 0)
    finally:
        gc.enable()


def test_those_paths_have_every_transition():
    assert {pair for story in STORIES.values() for pair in pairwise(path_of(story))} == {row[:2] for row in ROWS}


def test_any_other_transition_is_refused():
    proposer = build("n1").proposer
    for state, following in product(get_args(Name), repeat=2):
        if following not in TRANSITIONS[state]:
            round_ = PaxosRound(proposer, None)
            round_.state = RoundState(state)
            with pytest.raises(AssertionError, match=f"is {state} cannot be {following}"):
                round_.move_to(RoundState(following))


def test_the_manual_has_the_same_table():
    text = (Path(__file__).parents[2] / "docs/internals/write-protocol.md").read_text()
    assert re.findall(r"^\| \*([a-z ]+)\* \| \*([a-z ]+)\* \| (.+) \|$", text, re.MULTILINE) == ROWS


def test_the_manual_has_the_table_of_a_takeover():
    manual = (Path(__file__).parents[2] / "docs/internals/write-protocol.md").read_text()
    for state, row in TAKEOVER_TRANSITIONS.items():
        for following, when in row.items():
            assert f"| `{state}` | `{following}` | {when} |" in manual
