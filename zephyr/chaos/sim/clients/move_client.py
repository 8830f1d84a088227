"""Runs the product's steps of RENAME, RENAMENX and COPY, and turns their reply into *claims* about each key.

A reply does not show what was moved, but the simulator sees that in the writes. A claim is a call like any other, so
it needs a place among the calls of its key. If the product has done less or more than it replies, there is none.

    the reply              claims of the old key                           and of the new key
    OK, or 1               it held what each write brought; RENAME took    each write took effect
                           the last of that, after the first write
    no such key, or 0      it was absent, or the new key was not           a write was to an absent key, and taken back
    outcome unknown        it may be gone, but only after a write          each write and removal may have taken effect
    any other error        none: nothing has changed                       none

Each write of a RENAMENX has found the new key absent, or with that command's previous write. It takes the old key
only after its last write.

Whatever the reply, a write is taken back only if the old key has been removed or has expired. An eviction is no excuse,
because both keys would be empty. In a full cache, the old key of some RENAMEs is evicted right after their first write.

If a node dies during the write of a large collection, the new key may be left empty, as the Redis reference says.

An unknown outcome is an error for the check `calm`, unless one of the keys was emptied in between, or the old
key of a RENAMENX has changed.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from zephyr.chaos.checks.calls import Call, CallOutcome, Step, StepReply
from zephyr.chaos.checks.key_model import OK
from zephyr.chaos.sim.judges.recorded import RecordedSimulation
from zephyr.chaos.sim.world.contents import body_content, find_body, packed_content, product_key, whole_step
from zephyr.chaos.sim.world.network import EPOCH_UNIX_MS
from zephyr.chaos.sim.world.simulator import SimulatedNode
from zephyr.protocol.model import Failure, Outcome, Request, UpdateRequest
from zephyr.redis.arguments import NO_SUCH_KEY
from zephyr.redis.blocks import run_block
from zephyr.redis.draft import Draft
from zephyr.redis.dumps import reference_in
from zephyr.redis.moves import KeyMove, MoveError, advance
from zephyr.redis.replies import CommandError, Error

EVICTED_ONE_IN = 4


@dataclass(slots=True)
class _Sent:
    """A write or a removal."""

    key: str
    from_s: float
    content: tuple[str, str] | None
    """The TYPE and TEXT of a write."""
    expires_unix_ms: int = 0
    until_s: float = 0.0
    outcome: CallOutcome = "ok"
    existed: bool = False
    may_lack_body: bool = False
    """Whether it has referred to a large collection, and a node has ended before its outcome."""


class MoveClient:
    """One RENAME, RENAMENX or COPY at the node that has taken it."""

    def __init__(
        self, simulation: RecordedSimulation, simulated: SimulatedNode, call: Call, answer: Callable[[Call], None]
    ) -> None:
        self._simulation = simulation
        self._simulated = simulated
        self._call = call
        self._answer = answer
        name, self._new = call.steps[0]
        self._move = move = KeyMove(
            product_key(call.key),
            product_key(self._new),
            simulation.settings,
            lambda: simulation.instant(simulated.host).unix_ms,
        )
        renames = {"rename": move.rename, "renamenx": move.rename_if_absent}
        self._name = name
        self._is_rename = name in renames
        self._steps = renames[name]() if self._is_rename else move.copy(may_replace=name == "copyover")
        self._sent: list[_Sent] = []
        self._has_failed = False
        """Whether any request has."""
        self._has_asked_new = False
        """Whether any request was for the new key. The reply 0 then says that this key had a value."""

    def go_on(self, outcome: Outcome | None = None) -> None:
        """Send the next request, or answer."""
        call = self._call
        try:
            request = advance(self._steps, outcome)
        except CommandError as refusal:
            is_reply = str(refusal) == NO_SUCH_KEY
            self._answer(
                call._replace(replies=(None,)) if is_reply else call._replace(outcome="fail", detail=str(refusal))
            )
        except MoveError as error:
            word: CallOutcome = "info" if error.outcome.failure is Failure.UNKNOWN else "fail"
            self._answer(call._replace(outcome=word, detail=error.outcome.detail))
        else:
            if request is None:
                self._answer(call._replace(replies=(int(self._move.reply != 0),)))
            else:
                self._simulation.when_served(call.coordinator, lambda node: self._submit(node, request), self._refused)

    def _refused(self, outcome: Outcome) -> None:
        self._has_failed = True
        self.go_on(outcome)

    def _submit(self, simulated: SimulatedNode, request: Request) -> None:
        if simulated is not self._simulated:
            self._refused(Outcome(Failure.UNAVAILABLE, "the node has ended"))
            return
        sent = self._look_into(request) if isinstance(request, UpdateRequest) else None
        self._has_asked_new |= request.key == product_key(self._new)
        lives = [item for item in self._simulation.nodes.values() if not item.stopped]

        def done(outcome: Outcome) -> None:
            self._has_failed |= outcome.failure not in (None, Failure.PRECONDITION)
            if sent is not None and (word := _word_for(outcome)) != "fail":
                sent.until_s, sent.outcome, sent.existed = self._simulation.now_s, word, outcome.existed
                is_reference = reference_in(request.commands if isinstance(request, UpdateRequest) else ()) is not None
                sent.may_lack_body = is_reference and word == "info" and any(item.stopped for item in lives)
                assert sent.content != _UNSEEN or word != "ok", "a state was written that no node had"
                self._sent += [sent] if sent.content != _UNSEEN else []
                if len(self._sent) == 1 and self._loses_old_key():
                    self._simulation.evict(product_key(self._call.key))
            self.go_on(outcome)

        self._simulation.submit_then(simulated, request, done)

    def _loses_old_key(self) -> bool:
        return self._simulation.history.run.evicts and self._is_rename and not self._call.number % EVICTED_ONE_IN

    def _look_into(self, request: UpdateRequest) -> _Sent | None:
        now_s, names = self._simulation.now_s, [words[0] for words in request.commands]
        key = self._new if request.key == product_key(self._new) else self._call.key
        if request.kind == "put":
            return _Sent(key, now_s, ("string", request.value.decode()))
        if b"restore" not in names:
            return _Sent(key, now_s, None) if request.kind == "delete" or b"del" in names else None
        _, name, expires, payload, *_ = request.commands[0]
        if reference := reference_in(request.commands):
            body = find_body(self._simulation, reference.key, reference.delta)
            return _Sent(key, now_s, _UNSEEN if body is None else body_content(reference.kind.name, body), int(expires))
        draft = Draft(None, 0, self._simulation.settings.value_max)
        run_block(draft, [[b"restore", name, b"0", payload]], None)
        return _Sent(key, now_s, packed_content(draft), int(expires))

    # --- claims ---------------------------------------------------------------------------------------

    def claims(self, ended: Call) -> Iterator[Call]:
        """Yield what the answered call says about its keys. The caller numbers them."""
        writes = [sent for sent in self._sent if sent.content is not None and sent.outcome != "unmet"]
        removals = [sent for sent in self._sent if sent.content is None and sent.outcome != "unmet"]
        if ended.outcome == "fail" or (ended.outcome == "info" and not self._has_met_a_concurrent_write(writes)):
            yield ended._replace(steps=(("watch",),))
        if ended.outcome == "fail":
            return
        for at, write in enumerate(writes):
            yield self._claim(ended.key, "holds", write, (ended.invoked_s, write.from_s), 1)
            put = self._claim(self._new, "put", write, (write.from_s, write.until_s), OK)
            is_rewrite = self._name == "renamenx" and at > 0
            if is_rewrite and write.existed:
                own = self._claim(self._new, "holds", writes[at - 1], (write.from_s, write.until_s), 1)
                yield put._replace(steps=own.steps + put.steps, replies=own.replies + put.replies)
            else:
                must_create = not is_rewrite and (self._name in ("copy", "renamenx") or ended.replies == (None,))
                is_fresh = must_create or (write.outcome == "ok" and not write.existed)
                yield put._replace(outcome=write.outcome, condition="if-absent" if is_fresh else "")
            if write.may_lack_body:
                yield put._replace(outcome="info", steps=(("drop",),))
        withdrawals = [removal.from_s for removal in removals if removal.key == self._new]
        yield from (self._timed(ended.key, ("outlives",), (ended.invoked_s, at_s), 0) for at_s in withdrawals)
        if ended.outcome == "info":
            yield from map(self._removal, removals if writes and writes[0].outcome == "ok" else [])
        elif ended.replies != (1,):
            is_busy = self._has_asked_new and ended.replies == (0,)
            yield ended._replace(key=self._new if is_busy else ended.key, steps=(("exists",),), replies=(int(is_busy),))
            if writes:
                yield self._taken(self._new, writes[-1], writes[-1].until_s, ended)
        elif self._is_rename:
            yield self._taken(ended.key, writes[-1], writes[0 if self._name == "rename" else -1].until_s, ended)

    def _has_met_a_concurrent_write(self, writes: list[_Sent]) -> bool:
        """Return whether no request has failed, but one has found its key empty, or the last take was unmet."""
        takes = [sent for sent in self._sent if sent.content is None and sent.key != self._new]
        found = [*writes[1:], *takes[-1:]]
        return not self._has_failed and not all(sent.existed for sent in found)

    def _removal(self, sent: _Sent) -> Call:
        claim = self._timed(sent.key, ("del",), (sent.from_s, sent.until_s), int(sent.existed))
        return claim._replace(outcome=sent.outcome)

    def _taken(self, key: str, write: _Sent, from_s: float, ended: Call) -> Call:
        """Return the claim that a key lost what was written. If that has expired meanwhile, it may have had any."""
        period, now_unix_ms = (from_s, ended.completed_s), EPOCH_UNIX_MS + int(ended.completed_s * 1000)
        if 0 < write.expires_unix_ms <= now_unix_ms + max(0, self._simulation.clock_offsets_ms[ended.coordinator]):
            return self._timed(key, ("drop",), period, OK)
        return self._claim(key, "take", write, period, 1)

    def _claim(self, key: str, name: str, write: _Sent, period: tuple[float, float], reply: StepReply) -> Call:
        assert write.content is not None
        return self._timed(key, whole_step(name, write.content, write.expires_unix_ms, period[0]), period, reply)

    def _timed(self, key: str, step: Step, period: tuple[float, float], reply: StepReply) -> Call:
        return self._call._replace(key=key, steps=(step,), invoked_s=period[0], completed_s=period[1], replies=(reply,))


_UNSEEN = ("", "")
"""The content of a reference whose state has passed."""


def _word_for(outcome: Outcome) -> CallOutcome:
    if outcome.failure is None:
        replies = outcome.replies
        return "unmet" if isinstance(replies, Error) or (replies and isinstance(replies[0], Error)) else "ok"
    words: dict[Failure, CallOutcome] = {Failure.UNKNOWN: "info", Failure.PRECONDITION: "unmet"}
    return words.get(outcome.failure, "fail")
