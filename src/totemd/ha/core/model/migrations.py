"""Reads the reports, owner records and definitions that earlier releases have left in the shared files.

These files are never converted on disk. A write to an owner record would stop its service (OWN-9), and only a node
itself writes its report. Otherwise `decode` suffices: it ignores unknown keys, and a missing one gets its default.
"""

from totemd.ha.core.model import warning_kinds as kinds
from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.entries import as_condition
from totemd.ha.core.model.observation import Ability, Activity
from totemd.ha.core.model.reports import Fitness
from totemd.ownership.rules import OwnerRecord, Setup
from totemd.record import replace


def with_conditions(entry: Fitness) -> Fitness:
    """Return a stored entry with its conditions. There are none up to release 0.5, or if 0.6 has cut it very short."""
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


def lacks_setup(record: OwnerRecord) -> bool:
    """Return whether the service has run, but the record does not say with what, as up to release 0.4.

    It then counts as having run with any definition.
    """
    return bool(record.ran_on) and record.ran_with == Setup()


def lacks_examination(record: OwnerRecord) -> bool:
    """Return whether the record does not say which revision was examined, as in release 0.2."""
    # `examined` alone cannot tell, because 0 is also the revision of a file that was written by hand.
    return not (record.examined or record.ran_on)


def stored_forms(definition: Definition) -> tuple[Definition, ...]:
    """Return what the command that gives this definition may have stored. Up to 0.4, there is no `fixed_startup`."""
    unmarked = replace(definition.supervision, fixed_startup=False)
    return definition, replace(definition, supervision=unmarked)
