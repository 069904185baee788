"""The warnings and doubts about payloads that are neither named nor confirmed."""

import shlex
from collections.abc import Collection, Iterator
from typing import Final

from totemd.errors import printable
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.observation import Observation, maybe_present, pinned_here
from totemd.ha.core.model.payload_names import PayloadName
from totemd.ha.core.model.warning_kinds import UNGUARDED
from totemd.ha.runner.supervisors.engines import Guest
from totemd.ha.runner.supervisors.member import Member, Phase
from totemd.ha.runner.supervisors.proposals import NAME_IT
from totemd.ha.runner.supervisors.survey import (
    Case,
    names_of,
)

_NOT_FOUND: Final = (
    f"the container or guest that it names is not on this host: {NAME_IT}; "
    "docker's data-root belongs in /etc/docker/daemon.json"
)
_NAMED_NOT_FOUND: Final = "nothing that --payload names is on this host: correct the setting"
_OPAQUE: Final = f"it uses docker, podman or libvirt, but does not tell for what: {NAME_IT}"
_SHARED: Final = "another service starts the same container or guest: give each service its own"


def unguarded(unit: str, cause: str) -> Condition:
    """Return the warning about a payload that cannot be observed. Fencing does not lift it."""
    text = f"a second copy of what {unit} starts, as after a reboot, would go unnoticed even with fencing, because "
    return Condition(UNGUARDED, unit, text + printable(cause))


def about_unconfirmed(guest: Guest) -> str:
    option = f"--payload {shlex.quote(str(names_of(guest)[0]))}"
    return printable(f"{guest} is running, and may be the service's: stop it, or name all payloads, as in {option}")


def _about_suspects(suspects: Collection[PayloadName], confirmed: Collection[PayloadName]) -> str:
    listed = ", ".join(sorted(map(str, suspects)))
    # The services of one compose project belong together.
    if len({(name.kind, name.name) for name in suspects}) == 1:
        # The setting replaces all that is confirmed.
        return f"totemd cannot confirm that it starts {listed}; if it does, set {_options({*suspects, *confirmed})}"
    # A line to paste would get somebody else's container stopped on the other nodes.
    advice = f"set {_options(confirmed)}, and add" if confirmed else "set"
    return f"totemd cannot confirm what it starts; {advice} --payload for only its own among: {listed}"


def _options(names: Collection[PayloadName]) -> str:
    return " ".join(f"--payload {shlex.quote(text)}" for text in sorted(map(str, names)))


def doubt_about_unit(case: Case, suspected: Collection[PayloadName], confirmed: Collection[PayloadName]) -> str:
    proposal = case.proposal
    if case.named:
        return ""
    if proposal.why_returning:
        return proposal.why_returning
    if suspected:
        return _about_suspects(suspected, confirmed)
    if proposal.is_opaque and not (confirmed or proposal.missing):
        return _OPAQUE
    return proposal.gravest_doubt


def warning_cause(member: Member, *, is_up: bool, has_setting: bool, is_shared: bool) -> str:
    """Return the cause for the warning `unguarded`, or ""."""
    proposal = member.proposal
    causes = []
    if not has_setting:
        causes.append(doubt_about_unit(member.case(is_up=is_up), member.suspected, member.confirmed))
    if is_shared:
        causes.append(_SHARED)
    if is_up and member.phase is Phase.SEEN and not member.confirmed:
        if proposal.missing and member.unit.handover:
            causes.append(f"{proposal.missing[0]} cannot be read")
        causes += (f"{one.failure}: {NAME_IT}" for one in proposal.compositions if one.failure)
    if is_up and member.finding and member.finding.unconfirmed:
        unconfirmed = {names_of(guest)[0] for guest in member.finding.unconfirmed}
        causes.append(_about_suspects(unconfirmed, member.confirmed))
    if member.is_lost(is_up=is_up):
        causes.append(_NAMED_NOT_FOUND if member.named else _NOT_FOUND)
    return next(filter(None, causes), "")


def doubts_about(member: Member, pinned_by: Collection[str], *, has_storage: bool) -> Iterator[Observation]:
    """Yield the doubts that a unit's proposed or suspected guests cast on the stopped service."""
    if member.finding is None:
        return
    if member.finding.is_booting:
        for name in sorted(map(str, member.finding.dormant)):
            yield maybe_present(printable(f"the host is booting, and may be about to start {name}"))
    # The pin for a start can end before the other nodes have heard of a doubt.
    is_pinned = member.unit.name in pinned_by and not member.may_lift_pin
    # A start would add a second unnamed container, or accept one that has started without its disk.
    may_start = is_pinned and not (member.proposal.has_unnamed or has_storage)
    for guest in member.finding.unconfirmed:
        evidence = about_unconfirmed(guest)
        yield pinned_here(evidence) if may_start else maybe_present(evidence)
    if is_pinned:
        for guest in member.finding.running_suspects:
            yield pinned_here(about_unconfirmed(guest), bars_others=False)
