"""What a host shows of a service: whether any of it is there, and its conditions (OWN-31)."""

from enum import StrEnum
from typing import Final

from totemd.ha.core.model.conditions import (
    EVIDENCE_LENGTH_MAX,
    Condition,
    Effect,
    bar_among,
    first,
    gravest,
    if_any,
)
from totemd.ha.core.model.warning_kinds import NOT_EXAMINED, UNFIT, UNOBSERVED
from totemd.record import record


class Activity(StrEnum):
    """Whether anything of the service is active. The values are stored in reports and printed as JSON."""

    ABSENT = "absent"
    UNKNOWN = "unknown"
    PRESENT = "present"


class Ability(StrEnum):
    """Whether a start would work. The values are stored in reports and printed as JSON."""

    ABLE = "able"
    UNKNOWN = "unknown"
    UNABLE = "unable"


@record
class Observation:
    """One part's or one node's view of a service. A change is published, so its texts must hold no times or counts."""

    activity: Activity = Activity.ABSENT
    evidence: str = ""
    """What is active, or why that is unknown."""
    conditions: tuple[Condition, ...] = ()
    has_lapsed: bool = False
    """Whether the activity is unknown in a way that holds no other node back, as when the runner cannot look."""
    was_present: bool = False
    """Whether the runner cannot look, after it last saw the service present."""
    max_age_s: int = 0
    """The age at which the runner would have made it unknown; 0 if it follows events, or the bound is not known."""

    @property
    def is_absent(self) -> bool:
        return self.activity is Activity.ABSENT

    @property
    def is_present(self) -> bool:
        return self.activity is Activity.PRESENT

    @property
    def is_unobserved(self) -> bool:
        return self.activity is Activity.UNKNOWN

    @property
    def suggests_copy(self) -> bool:
        """Whether a start on another node could be a second copy."""
        return not (self.is_absent or self.has_lapsed)

    @property
    def is_only_suspected(self) -> bool:
        """Whether there may be a copy, but none has been seen."""
        return self.suggests_copy and not (self.is_present or self.was_present)

    @property
    def warnings(self) -> tuple[Condition, ...]:
        return tuple(condition for condition in self.conditions if condition.is_warning)

    @property
    def is_pending(self) -> bool:
        """Whether a part has yet to give its first result, and soon will."""
        return first(self.conditions, Effect.PENDING) is not None

    @property
    def ability(self) -> Ability:
        worst = gravest(self.conditions)
        if worst is None:
            return Ability.ABLE
        return Ability.UNABLE if worst.is_certain else Ability.UNKNOWN

    @property
    def obstacle(self) -> str:
        """What would make a start fail, or why that is unknown."""
        worst = gravest(self.conditions)
        return worst.text if worst else ""

    @property
    def bar(self) -> Condition | None:
        """Why this node must not even try a start."""
        if barring := bar_among(self.conditions):
            return barring
        if self.is_unobserved:
            return Condition(UNOBSERVED, "", self.evidence, Effect.BARS, is_certain=False)
        return None


CLEAR: Final = Observation()
"""Nothing is active, and nothing is amiss."""


def present(evidence: str) -> Observation:
    """The part is active. Without evidence this is CLEAR, as are `unable`, `maybe_unable` and `unlikely`."""
    return Observation(Activity.PRESENT, evidence[:EVIDENCE_LENGTH_MAX]) if evidence else CLEAR


def maybe_present(evidence: str) -> Observation:
    """The part was asked whether it is active, and gave no usable answer."""
    assert evidence
    return Observation(Activity.UNKNOWN, evidence[:EVIDENCE_LENGTH_MAX])


def unseen(evidence: str, last: Observation) -> Observation:
    """The runner lacks the means to look, such as memory or its store. `last` is the previous observation."""
    assert evidence
    return Observation(
        Activity.UNKNOWN, evidence[:EVIDENCE_LENGTH_MAX], has_lapsed=not last.suggests_copy, was_present=last.is_present
    )


def unable(obstacle: str, kind: str = UNFIT) -> Observation:
    """A start would fail, or do harm."""
    return Observation(conditions=if_any(kind, obstacle, Effect.BARS))


def maybe_unable(obstacle: str, kind: str = UNFIT) -> Observation:
    """There is no telling whether a start would work."""
    return Observation(conditions=if_any(kind, obstacle, Effect.BARS, is_certain=False))


def unlikely(obstacle: str, ability: Ability = Ability.UNABLE, kind: str = UNFIT) -> Observation:
    """A start is not expected to work, but trying does no harm."""
    return Observation(conditions=if_any(kind, obstacle, Effect.LAST_RESORT, is_certain=ability is Ability.UNABLE))


_NOT_CHECKED: Final = "the node has not yet checked whether it can run the service"

UNEXAMINED: Final = Observation(
    Activity.UNKNOWN,
    "the node has not yet looked for the service",
    if_any(NOT_EXAMINED, _NOT_CHECKED, Effect.BARS, is_certain=False),
)

PENDING: Final = Observation(conditions=if_any(NOT_EXAMINED, _NOT_CHECKED, Effect.PENDING, is_certain=False))


def combine(*parts: Observation) -> Observation:
    """Return the observation of a whole: the first of the worst activities, and all conditions."""
    most_active = max(parts, key=_activity_rank, default=CLEAR)
    conditions: dict[object, Condition] = {}
    max_age_s = 0
    for part in parts:
        max_age_s = max(max_age_s, part.max_age_s)
        for condition in part.conditions:
            # A warning is known by its id. Of two with the same id, the later text counts.
            conditions[condition.id if condition.is_warning else condition] = condition
    return Observation(
        most_active.activity,
        most_active.evidence,
        tuple(conditions.values()),
        most_active.has_lapsed,
        most_active.was_present,
        max_age_s,
    )


def _activity_rank(part: Observation) -> tuple[bool, ...]:
    return part.is_present, part.suggests_copy, not part.is_absent
