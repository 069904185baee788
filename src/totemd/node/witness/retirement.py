"""Tells a witness that it was removed, so that it refuses a node that is later restored from an older backup."""

from typing import Final

from totemd.config.model import WitnessSettings
from totemd.managed.witness import ANSWER_TIMEOUT_S
from totemd.node.context import NodeContext
from totemd.node.effects import AskWitness
from totemd.wire.witness import Action, Reply, Request

ATTEMPTS: Final = 20
"""How often a removed witness is tried. It may have been removed because it is gone."""

_TIMER: Final = "witness retirement"


class Retirement:
    """Repeats the request RETIRE until the removed witness answers, or the cluster has a new one."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._serial = 0

    def begin(self, settings: WitnessSettings, serial: int) -> None:
        """Report that the active configuration no longer has the witness `settings`."""
        self._serial = serial
        version = self._context.configuration.config_version
        self._send(AskWitness(settings, Request(settings.ident, serial, Action.RETIRE, 0, (), version)), ATTEMPTS)

    def _send(self, effect: AskWitness, attempts: int) -> None:
        context = self._context
        if attempts and context.configuration.quorum.witness is None:
            context.emit(effect)
            context.timers.set(_TIMER, context.now + ANSWER_TIMEOUT_S, lambda: self._send(effect, attempts - 1))

    def answered(self, reply: Reply) -> None:
        """Stop if `reply` answers the request."""
        if reply.serial == self._serial:
            self._context.timers.cancel(_TIMER)
