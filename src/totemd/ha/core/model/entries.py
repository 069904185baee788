"""Puts what a host shows into the entry of a report, and takes it out again."""

from collections.abc import Collection, Iterable
from typing import Final

from totemd.ha.core.model import warning_kinds as kinds
from totemd.ha.core.model.conditions import Condition, Effect, bar_among, in_force
from totemd.ha.core.model.observation import Observation
from totemd.ha.core.model.reports import Caveat, Fitness, StoredObservation
from totemd.record import replace

_FORECASTS: Final = (kinds.MISSING, kinds.PORT_TAKEN, kinds.CUT_OFF)
_HARMS: Final = (
    kinds.FROZEN_UNIT,
    kinds.FROZEN_DISK,
    kinds.STALLED_DISK,
    kinds.PAUSED_GUEST,
    kinds.ADDRESS_CONFLICT,
    kinds.DIFFERING_DISKS,
    kinds.OVERWRITTEN_DISK,
    kinds.MISJUDGED_DISK,
)


def as_caveats(conditions: Iterable[Condition]) -> tuple[Caveat, ...]:
    """Return the warnings among these conditions, without their effects."""
    return tuple(Caveat(one.id, one.text) for one in conditions if one.is_warning)


def as_condition(warning: Caveat) -> Condition:
    """Give a warning the effect that belongs to its kind."""
    kind, _, subject = warning.id.partition(":")
    effect = Effect.LAST_RESORT if kind in _FORECASTS else Effect.WARNS
    return Condition(kind, subject, warning.text, effect, harms_clients=kind in _HARMS)


def with_findings(
    entry: Fitness, seen: Observation, conditions: Iterable[Condition], acknowledged: Collection[str]
) -> Fitness:
    """Complete an entry with what the host shows, and with all conditions, which include those of `seen`."""
    conditions = tuple(conditions)
    effective = in_force(conditions, acknowledged)
    accepted = tuple(one for one in conditions if one not in effective)
    bar = bar_among(effective)
    # A report that is too large loses the last ones.
    ranked = sorted(effective, key=lambda one: one.gravity, reverse=True)
    return replace(
        entry,
        conditions=(*ranked, *accepted),
        observation=StoredObservation(seen.activity, seen.evidence, seen.has_lapsed, seen.max_age_s, seen.was_present),
        # Release 0.6 reads this; it goes with the next release.
        problem=bar.text if bar else "",
        # Release 0.6 reads this; it goes with the next release.
        warnings=as_caveats((*effective, *accepted)),
    )


def observation_in(entry: Fitness, conditions: tuple[Condition, ...]) -> Observation:
    """Return the activity that an entry reports, with these conditions."""
    seen = entry.observation
    return Observation(seen.activity, seen.evidence, conditions, seen.has_lapsed, seen.was_present, seen.max_age_s)
