"""Reads the reports, owner records and definitions that earlier releases have left in the shared files.

Only confirmed payloads are converted on disk. A write to a held record would stop its service (OWN-9), and only
a node itself writes its report. Otherwise `decode` suffices: it ignores unknown keys, and a missing one is the default.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from totemd.ha.core.model import warning_kinds as kinds
from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.entries import as_condition
from totemd.ha.core.model.job_runs import JobRecord, Stamp
from totemd.ha.core.model.observation import Ability, Activity
from totemd.ha.core.model.payload_names import PayloadName, parse_valid
from totemd.ha.core.model.reports import Fitness, ManagedUnit
from totemd.ha.core.model.templates import Payload, payload_of
from totemd.ownership.rules import OwnerRecord, Setup
from totemd.record import replace

_UNFENCED_KINDS: Final = ("mount", "stop-command", "escapes", "guest", "outside-work", "unguarded")
"""The kinds of warning that release 0.6 has instead of UNFENCED."""
_COVERING: Final = {
    "engine": ("unguarded", "escapes"),
    "outside-work": ("outside-work", "escapes"),
    "stop-command": ("stop-command", "escapes"),
}
_COVERING_PAYLOAD: Final[dict[Payload | None, tuple[str, ...]]] = {
    Payload.GUEST: ("guest",),
    Payload.FOREIGN: ("escapes",),
}
_ALL_MOUNTS: Final = "unfenced-disk"
"""In a file of services for release 0.6, this acknowledges the warnings of all its mounts."""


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


def with_stamps(record: JobRecord, stamps: Mapping[str, Stamp]) -> JobRecord:
    """Add what release 0.6 writes instead of a job's record: when each persistent timer has last fired."""
    fired_us = (stamps[timer].at_us for timer in record.timers if timer in stamps)
    return replace(record, served_us=max([record.served_us, *fired_us]))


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


def without_former_warnings(entry: Fitness) -> Fitness:
    """Return an entry of release 0.6 whose `units` alone say why the service needs fencing."""
    former = [one for one in entry.conditions if one.kind in _UNFENCED_KINDS]
    if not former:
        return entry
    outside = {one.subject for one in former if one.kind == "outside-work"}
    # That warning has the suggested names.
    advice = {one.subject: one.text.partition("because ")[2] for one in former if one.kind == "unguarded"}
    units = []
    for unit in entry.units:
        use = f"has this warning: {advice[unit.name]}" if unit.name in advice else ""
        units.append(replace(unit, escapes=unit.escapes or unit.name in outside, engine_use=use))
    return replace(entry, units=tuple(units), conditions=tuple(one for one in entry.conditions if one not in former))


def as_judged_by(upgraded: Iterable[ManagedUnit], units: Iterable[ManagedUnit]) -> tuple[ManagedUnit, ...]:
    """Return the units in a report of release 0.6 with what upgraded nodes have read from their own files for them."""
    judged = {unit.name: unit for unit in upgraded if not unit.missing}
    result = []
    for unit in units:
        newer = judged.get(unit.name, unit)
        known = replace(unit, disk=newer.disk, needs_stop_command=newer.needs_stop_command)
        if newer.may_return and not unit.may_return:
            known = replace(known, may_return=True, engine_use=newer.engine_use)
        result.append(known)
    return tuple(result)


def accepts(acknowledged: Collection[str], unit: str, reason: str) -> bool:
    """Return whether an acknowledgement of release 0.6 covers a `risks.Reason` of a unit."""
    covering = _COVERING.get(reason) or _COVERING_PAYLOAD.get(payload_of(unit), ("mount",))
    return any(f"{kind}:{unit}" in acknowledged for kind in covering)


def same_warning(warning: str) -> str:
    """Return what all ids of a unit's warning UNFENCED have in common, in any release. Any other id stays as it is."""
    kind, _, subject = warning.partition(":")
    return f"{kinds.UNFENCED}:{subject.partition('/')[0]}" if kind in (kinds.UNFENCED, *_UNFENCED_KINDS) else warning


def with_named_mounts(written: Collection[str], stored: Collection[str]) -> set[str]:
    """Replace the id for all mounts in a file of services by those that it has covered. Without any, it stays."""
    mounts = {warning for warning in stored if kinds.kind_of(warning) == "mount"}
    if _ALL_MOUNTS in written and mounts:
        return mounts.union(written) - {_ALL_MOUNTS}
    return set(written)


def lacks_fencing(record: OwnerRecord) -> bool:
    """Return whether a record's mode is manual because a unit lacks fencing."""
    return record.escapes or record.unfenced_disk


def confirmed_names(definition: Definition, record: OwnerRecord) -> list[PayloadName]:
    """Return the payloads that release 0.6 has seen to start with the units that the service still has."""
    resources = definition.resources
    # A stopped service keeps the payloads of the units that it has lost since.
    is_unchanged = record.ran_with.parts in (0, resources.checksum)
    current = (one for one in record.payloads if is_unchanged or one.unit in resources.units)
    return list(parse_valid(sorted({one.name for one in current if one.is_confirmed})))


def suspected_names(record: OwnerRecord) -> list[PayloadName]:
    """Return those that have only started at the same time."""
    return list(parse_valid(sorted({one.name for one in record.payloads if not one.is_confirmed})))


def with_confirmed_names(definition: Definition, record: OwnerRecord) -> Definition | None:
    """Return the definition with the record's confirmations as its names, if it lacks them and they are complete.

    Beside a pin they are not, and names would end it. They are guarded all the same.
    """
    names = confirmed_names(definition, record)
    if definition.payloads or record.pinned_by or not names:
        return None
    return replace(definition, payloads=tuple(map(str, names)))
