"""What a host shows of a service: whether any of it is there, and whether it could start (OWN-31).

Every part of a service reports in this form, and `combine` makes the node's one observation from theirs.
"""

from enum import StrEnum
from typing import Final

from totemd.record import record

EVIDENCE_LENGTH_MAX: Final = 300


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
    ability: Ability = Ability.ABLE
    obstacle: str = ""
    """What would make a start fail, or why that is unknown."""
    has_lapsed: bool = False
    """Whether the activity is unknown only because the runner cannot look, after it last saw the service absent."""
    is_forecast: bool = False
    """Whether the obstacle is a prediction that may be wrong, so that a start is worth trying as the last resort."""
    is_pending: bool = False
    """Whether a part has yet to give its first result, and soon will."""
    max_age_s: int = 0
    """The age at which the runner would have made it unknown; 0 if it follows events, or the bound is not known."""
    was_present: bool = False
    """Whether the runner cannot look, after it last saw the service present."""

    @property
    def is_absent(self) -> bool:
        return self.activity is Activity.ABSENT

    @property
    def is_present(self) -> bool:
        return self.activity is Activity.PRESENT

    @property
    def suggests_copy(self) -> bool:
        """Whether a start on another node could be a second copy."""
        return not self.is_absent and not self.has_lapsed

    @property
    def is_only_suspected(self) -> bool:
        """Whether there may be a copy, but none has been seen."""
        return self.suggests_copy and not (self.is_present or self.was_present)

    @property
    def veto(self) -> str:
        """Why this node must not even try a start; empty if it may."""
        if self.ability is not Ability.ABLE and not self.is_forecast:
            return self.obstacle
        return self.evidence if self.activity is Activity.UNKNOWN else ""


CLEAR: Final = Observation()
"""Nothing is active, and nothing is in the way of a start."""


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


def unable(obstacle: str) -> Observation:
    """A start would fail, or do harm."""
    return Observation(ability=Ability.UNABLE, obstacle=obstacle[:EVIDENCE_LENGTH_MAX]) if obstacle else CLEAR


def maybe_unable(obstacle: str) -> Observation:
    """There is no telling whether a start would work."""
    return Observation(ability=Ability.UNKNOWN, obstacle=obstacle[:EVIDENCE_LENGTH_MAX]) if obstacle else CLEAR


def unlikely(obstacle: str, ability: Ability = Ability.UNABLE) -> Observation:
    """A start is not expected to work, but trying does no harm."""
    if not obstacle:
        return CLEAR
    return Observation(ability=ability, obstacle=obstacle[:EVIDENCE_LENGTH_MAX], is_forecast=True)


UNEXAMINED: Final = Observation(
    Activity.UNKNOWN,
    "the node has not yet looked for the service",
    Ability.UNKNOWN,
    "the node has not yet checked whether it can run the service",
)


PENDING: Final = Observation(ability=Ability.UNKNOWN, obstacle=UNEXAMINED.obstacle, is_forecast=True, is_pending=True)


def combine(*parts: Observation) -> Observation:
    """Return the observation of a whole: the worst activity and the worst ability. Among equals, the first counts."""
    most_active = max(parts, key=_activity_rank, default=CLEAR)
    least_able = max(parts, key=_obstacle_rank, default=CLEAR)
    return Observation(
        most_active.activity,
        most_active.evidence,
        least_able.ability,
        least_able.obstacle,
        most_active.has_lapsed,
        least_able.is_forecast,
        any(part.is_pending for part in parts),
        max((part.max_age_s for part in parts), default=0),
        most_active.was_present,
    )


def _activity_rank(part: Observation) -> tuple[bool, ...]:
    return part.is_present, part.suggests_copy, not part.is_absent


def _obstacle_rank(part: Observation) -> tuple[bool, ...]:
    return part.ability is not Ability.ABLE, not part.is_forecast, part.ability is Ability.UNABLE
