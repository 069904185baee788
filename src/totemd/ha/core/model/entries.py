"""Translates between a report's conditions and the fields that release 0.5.0 reads and writes in their place."""

from collections.abc import Collection, Iterable
from typing import Final

from totemd.ha.core.model import warning_kinds as kinds
from totemd.ha.core.model.conditions import EVIDENCE_LENGTH_MAX, Condition, Effect, bar_among, gravest, in_force
from totemd.ha.core.model.observation import Ability, Activity, Observation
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
    """Return the warnings among these conditions, in the form that all releases read."""
    return tuple(Caveat(one.id, one.text) for one in conditions if one.is_warning)


def as_condition(warning: Caveat) -> Condition:
    """Give a warning the effect that release 0.5.0 attaches to its kind."""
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
    unaccepted_warnings = as_caveats(effective)
    bar = bar_among(effective)
    # A report that is too large loses the last ones.
    ranked = sorted(effective, key=lambda one: one.gravity, reverse=True)
    return replace(
        entry,
        conditions=(*ranked, *accepted),
        problem=bar.text if bar else "",
        warning="; ".join(warning.text for warning in unaccepted_warnings),
        warnings=unaccepted_warnings + as_caveats(accepted),
        observation=_stored(replace(seen, conditions=in_force(seen.conditions, acknowledged))),
    )


def _stored(seen: Observation) -> StoredObservation:
    worst = gravest(seen.conditions)
    return StoredObservation(
        activity=seen.activity,
        evidence=seen.evidence,
        ability=seen.ability,
        obstacle=seen.obstacle[:EVIDENCE_LENGTH_MAX],
        has_lapsed=seen.has_lapsed,
        is_forecast=worst is not None and worst.effect is not Effect.BARS,
        is_pending=seen.is_pending,
        max_age_s=seen.max_age_s,
        was_present=seen.was_present,
    )


def with_conditions(entry: Fitness) -> Fitness:
    """Return a stored entry with its conditions. Release 0.5.0 writes none, nor does a report that is very short."""
    seen = entry.observation
    if entry.conditions or not (entry.problem or entry.warnings or seen.is_forecast):
        return entry
    conditions = []
    if entry.problem:
        conditions.append(_problem_of(entry))
    conditions += map(as_condition, entry.warnings)
    if seen.is_forecast:
        is_certain = seen.ability is Ability.UNABLE
        conditions.append(Condition(kinds.UNFIT, "", seen.obstacle, Effect.LAST_RESORT, is_certain=is_certain))
    return replace(entry, conditions=tuple(conditions))


def _problem_of(entry: Fitness) -> Condition:
    """Only its text tells where a problem has come from. That affects how it is shown, and never that it bars."""
    seen = entry.observation
    kind = kinds.FOLLOWED_CHECK if entry.check_fails else kinds.UNFIT
    for warning in entry.warnings:
        if entry.problem in warning.text:
            kind = warning.kind
    is_blind = seen.activity is Activity.UNKNOWN and entry.problem == seen.evidence
    is_in_doubt = seen.ability is Ability.UNKNOWN and entry.problem == seen.obstacle
    return Condition(kind, "", entry.problem, Effect.BARS, is_certain=not (is_blind or is_in_doubt))


def observation_in(entry: Fitness, conditions: tuple[Condition, ...]) -> Observation:
    """Return the activity that an entry reports, with these conditions."""
    seen = entry.observation
    return Observation(seen.activity, seen.evidence, conditions, seen.has_lapsed, seen.was_present, seen.max_age_s)
