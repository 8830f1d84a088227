"""What the data plane leaves for the shell: effects to execute, a turn to end, and a moment at which to wake the node.

A *turn* is all that the shell has read in one pass of its event loop. Parts collect their calls until it ends, so that
the calls to one peer share a frame.
"""

from math import inf

from zephyr.protocol.events import AnswerPeer, Effect
from zephyr.protocol.operations.message import OK, Message


class Outbox:
    """Queues the effects of a node in order, and tracks when the shell must call the node again."""

    def __init__(self) -> None:
        self.due_s = inf
        """The earliest moment for which a part has been left work. After requests, the shell reads this and not
        `Node.deadline`, because asking all parts would take longer."""
        self._effects: list[Effect] = []
        self._is_turn_open = False

    def has_output(self) -> bool:
        """Return whether the shell must end the turn."""
        return self._is_turn_open or len(self._effects) > 0

    def emit(self, effect: Effect) -> None:
        """Queue an effect."""
        self._effects.append(effect)

    def answer_later(self, reply_id: int, reply: Message) -> None:
        """Answer the peer for whose request a handler returned `Later(reply_id)`."""
        self._effects.append(AnswerPeer(reply_id, OK, reply.encode()))

    def take_effects(self) -> list[Effect]:
        """Return the queued effects, and forget them."""
        effects, self._effects = self._effects, []
        return effects

    def open_turn(self) -> None:
        """Make the shell end the turn, because calls wait for that, or a timer has moved earlier."""
        self._is_turn_open = True

    def end_turn(self) -> list[Effect]:
        """Close the turn, and return its effects."""
        self._is_turn_open = False
        return self.take_effects()

    def wake_by(self, at_s: float) -> None:
        """Make the shell check the node's deadline by that monotonic second."""
        if at_s < self.due_s:
            self.due_s = at_s
            self._is_turn_open = True

    def clear_wake_up(self) -> None:
        """Forget `due_s`, because all parts are being polled or asked for their deadlines."""
        self.due_s = inf
