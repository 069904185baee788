"""Notifies a witness that the cluster has removed it.

The witness then refuses its vote to a node that is later restored from a backup made before the removal.
"""

from typing import Final

from totemd.config.model import WitnessSettings
from totemd.managed.witness import ANSWER_TIMEOUT_S
from totemd.node.context import NodeContext
from totemd.node.effects import AskWitness
from totemd.wire.witness import Reply, Request, Result

ATTEMPTS: Final = 20
"""Maximum number of times to send the removal notice. The witness's host may be down permanently."""

_TIMER: Final = "witness retirement"


class Retirement:
    """Tells a witness server that the cluster has stopped using it.

    The notice is resent until the witness answers, the attempts run out, or a new witness is added.
    """

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._serial = 0
        self.is_pending = False
        """Whether a removal notice is still being sent."""

    def begin(self, settings: WitnessSettings, request: Request) -> None:
        """Start sending the removal notice `request` to a witness that the cluster no longer uses."""
        self._serial = request.serial
        self._send(AskWitness(settings, request), ATTEMPTS)

    def _send(self, effect: AskWitness, attempts: int) -> None:
        context = self._context
        self.is_pending = attempts > 0 and context.configuration.quorum.witness is None
        if self.is_pending:
            context.emit(effect)
            context.timers.set(_TIMER, context.now + ANSWER_TIMEOUT_S, lambda: self._send(effect, attempts - 1))

    def answered(self, reply: Reply) -> None:
        """Stop resending the removal notice to the witness if `reply` acknowledges it."""
        if reply.serial == self._serial and (reply.result is Result.REMOVED or not reply.result.refuses_sender):
            self.is_pending = False
            self._context.timers.cancel(_TIMER)
