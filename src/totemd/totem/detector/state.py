"""The variables of failure detection."""

from collections.abc import Callable, Collection
from math import inf
from typing import TYPE_CHECKING, Final

from totemd.ids import NodeId
from totemd.totem.detector.hearing import Hearing
from totemd.totem.detector.roll_call import RollCall
from totemd.totem.detector.suspicion_state import Suspicion
from totemd.totem.membership.state import State
from totemd.totem.ordering.state import LAP_ANSWER_S

if TYPE_CHECKING:
    from totemd.totem.core import Core

REST_S: Final = 0.3
LATE_S: Final = 0.1
LATE_PER_MEMBER_S: Final = 0.001
STOOD_STILL_S: Final = 0.1


def late_after_s(members: int) -> float:
    """How long the token stays away from a member of a ring before it is late."""
    return REST_S + LATE_S + LATE_PER_MEMBER_S * members


def _ignore(nodes: Collection[NodeId] | None) -> None:
    """Nobody relies on this ring."""


class Detector:
    """Of one node."""

    def __init__(self, me: NodeId) -> None:
        self.hearing = Hearing(me)
        self.roll_call = RollCall(me)
        self.suspicion = Suspicion()
        self.late_s = self.late_deadline = self.alone_deadline = inf
        self.suspecting = self.stood_still = self.has_slept = False
        self.pauses: dict[NodeId, float] = {}
        self.woke_at = self.token_passed_at = -inf
        self.alone_since = 0.0
        self.reached: frozenset[NodeId] | None = None
        self.on_reach: Callable[[Collection[NodeId] | None], None] = _ignore

    @property
    def alone_at(self) -> float:
        return self.alone_since + self.late_s + self.suspicion.silence_s

    def reach(self, nodes: Collection[NodeId] | None) -> None:
        reached = None if nodes is None else frozenset(nodes)
        if reached is not None and self.reached is not None:
            reached &= self.reached
        if reached != self.reached:
            self.reached = reached
            self.on_reach(reached)


def note_sleep(core: "Core", due: float) -> None:
    detector = core.detector
    silence_s = detector.suspicion.silence_s
    if core.now - due > STOOD_STILL_S and silence_s and core.now >= detector.pauses.get(core.me, 0.0):
        detector.stood_still, detector.woke_at = True, core.now
        if core.now - due > silence_s:
            detector.has_slept = True
            detector.reach(())


def token_seen(core: "Core") -> None:
    detector, now = core.detector, core.now
    due_at = core.ordering.token_seen_at + REST_S + LAP_ANSWER_S
    note_sleep(core, detector.late_deadline)
    detector.alone_since = min(now, due_at)
    detector.late_deadline = now + detector.late_s
    if detector.stood_still:
        detector.stood_still = False
        detector.alone_since = core.ordering.token_seen_at
        _doubt_token(core)
    elif (
        detector.alone_at < detector.late_deadline
        and now > max(detector.pauses.values(), default=-inf) + detector.late_s
    ):
        _doubt_token(core)
    detector.suspecting = False
    if detector.has_slept:
        detector.has_slept = False
    elif detector.reached is not None and core.membership.state is State.OPERATIONAL:
        detector.reach(None)


def _doubt_token(core: "Core") -> None:
    detector = core.detector
    alone_at = max(detector.alone_at, detector.suspicion.counted_on_until)
    detector.late_deadline = min(detector.late_deadline, max(alone_at, core.now))
    if alone_at <= core.now and core.membership.state is State.OPERATIONAL and core.membership.settled:
        detector.has_slept = True
