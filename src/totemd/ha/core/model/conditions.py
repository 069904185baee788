"""What is amiss with a service on one node, and what follows from it (OWN-31)."""

from collections.abc import Collection, Iterable
from enum import StrEnum
from typing import Final

from totemd.record import record

EVIDENCE_LENGTH_MAX: Final = 300


class Effect(StrEnum):
    """What a condition does. The values are stored in reports and printed as JSON."""

    WARNS = "warns"
    PENDING = "pending"
    """A part has yet to give its first result, and soon will. The node's report waits for it."""
    LAST_RESORT = "last-resort"
    """A start is not expected to work, but trying does no harm. The node comes after the ready ones (OWN-32)."""
    LEAVES = "leaves"
    """The same, and the owner hands the service over to a node that has the id in `Exposure.ruled_out` (OWN-40)."""
    BARS = "bars"
    """The node must not start the service. One that runs is left alone."""
    FAILS = "fails"
    """The running service counts as failed."""


_ACCEPTABLE: Final = (Effect.WARNS, Effect.LAST_RESORT, Effect.LEAVES)
_WEIGHTS: Final = {Effect.PENDING: 1, Effect.LAST_RESORT: 1, Effect.LEAVES: 1, Effect.BARS: 2}
"""How much each effect stands in the way of a start."""


@record
class Condition:
    """One finding. A change is published, so its texts must hold no times or counts."""

    kind: str
    """A reader may not know the kind. It then goes by the other fields."""
    subject: str
    """The unit, disk or address that it is about; empty if it is about the service as a whole."""
    evidence: str
    """What was found, as a clause."""
    effect: Effect = Effect.WARNS
    remedy: str = ""
    is_certain: bool = True
    """False if there is no telling whether a start would work."""
    harms_clients: bool = False
    """Whether the service fails its clients now, and not only after a failover."""

    @property
    def id(self) -> str:
        """KIND:SUBJECT, such as "kill-mode:ssh.service". It is the same on all nodes and in all releases."""
        return f"{self.kind}:{self.subject}" if self.subject else self.kind

    @property
    def text(self) -> str:
        """The sentence for people. Nothing may be decided by it."""
        return f"{self.evidence}; {self.remedy}" if self.remedy else self.evidence

    @property
    def is_warning(self) -> bool:
        """Whether an administrator can acknowledge it, which lifts its effect."""
        return bool(self.subject) and self.effect in _ACCEPTABLE

    @property
    def gravity(self) -> tuple[int, bool]:
        """Orders conditions by how much they stand in the way of a start."""
        weight = _WEIGHTS.get(self.effect, 0)
        return weight, self.is_certain and weight > 0


def if_any(kind: str, evidence: str, effect: Effect, *, is_certain: bool = True) -> tuple[Condition, ...]:
    """Return a condition of the whole service, or none without evidence."""
    if not evidence:
        return ()
    return (Condition(kind, "", evidence[:EVIDENCE_LENGTH_MAX], effect, is_certain=is_certain),)


def in_force(conditions: Iterable[Condition], acknowledged: Collection[str]) -> tuple[Condition, ...]:
    """Leave out the warnings that an administrator has accepted."""
    if not acknowledged:
        return tuple(conditions)
    return tuple(one for one in conditions if not (one.is_warning and one.id in acknowledged))


def first(conditions: Iterable[Condition], *effects: Effect) -> Condition | None:
    """Return the first condition that has one of these effects."""
    for condition in conditions:
        if condition.effect in effects:
            return condition
    return None


def gravest(conditions: Iterable[Condition]) -> Condition | None:
    """Return the worst obstacle to a start. Among equals, the first counts."""
    worst = None
    for condition in conditions:
        if condition.effect in _WEIGHTS and (worst is None or condition.gravity > worst.gravity):
            worst = condition
    return worst


def bar_among(conditions: Iterable[Condition]) -> Condition | None:
    """Return what rules out a start."""
    worst = gravest(conditions)
    return worst if worst and worst.effect is Effect.BARS else None
