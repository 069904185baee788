"""Finds the containers and guests on this host that a service's installed claims cover. Everything here blocks."""

import os
from collections.abc import Collection, Mapping

from totemd.errors import OperatorError, printable
from totemd.ha.core.model.payload_names import PayloadName
from totemd.ha.runner.supervisors import engines, guards
from totemd.ha.runner.supervisors.engines import Guest
from totemd.ha.runner.supervisors.guards import Supervisor, has_started


def try_guards(claims: Mapping[str, Collection[PayloadName]]) -> str:
    """Return why the guards would not select what the runner finds, or "". Raises OperatorError if that is unknown."""
    for unit, names in claims.items():
        for supervisor in guards.supervisors_of(names):
            before = _ids(supervisor, names)
            outcome = guards.selected(supervisor, unit)
            if outcome.status:
                return printable(f"has a guard for {supervisor} that fails: {outcome.errors.strip()[-200:]}")
            if before != _ids(supervisor, names):
                raise OperatorError("a container has come or gone during the trial")
            selected = set(map(os.path.basename, outcome.output.splitlines()))
            # libvirt's hook is given the name, and has nothing to select.
            if supervisor is not Supervisor.LIBVIRT and selected != before:
                counts = f"the guard finds {len(selected)} of its containers, and the runner {len(before)}"
                return f"has a guard for {supervisor} that cannot be trusted, as with an unknown release: {counts}"
    return ""


def _ids(supervisor: Supervisor, names: Collection[PayloadName]) -> set[str]:
    found = engines.find(names)
    if found.silent:
        raise OperatorError("there is no answer")
    return {guest.id for guest in found.guests if guest.supervisor is supervisor}


class Listing:
    """The guests that the installed claims of one service cover. Blocks, and raises OSError and OperatorError."""

    def __init__(self, holders: Mapping[str, str]) -> None:
        self.guests: dict[Guest, str] = {}
        """Each with the last unit in the order of stopping that claims it."""
        self.shared: set[str] = set()
        """The units with a guest that another service claims too."""
        self.silent: set[Supervisor] = set()
        self.is_incomplete = False
        """Whether a running container that podman has not described may be the service's."""
        self.is_started = False
        self.may_resume = False
        installed = guards.read_claims() if holders else {}
        own = {unit: installed[holder] for unit, holder in holders.items() if holder in installed}
        if not own:
            return
        service = guards.service_of(holders[next(iter(own))])
        self.is_started = has_started(service)
        all_own = {claim for claims in own.values() for claim in claims}
        found = engines.find(all_own)
        self.silent = found.silent
        self.is_incomplete = found.is_incomplete
        for guest in found.guests:
            unit = next(unit for unit in reversed(own) if guest.is_among(own[unit]))
            claimants = {guards.service_of(holder) for holder, claims in installed.items() if guest.is_among(claims)}
            rivals = claimants - {service, ""}
            if rivals:
                self.shared.add(unit)
            if not any(map(has_started, rivals)):
                self.guests[guest] = unit
        if self.is_started and not self.active() and any(guest.may_resume for guest in self.guests):
            self.may_resume = engines.is_docker_starting()

    def active(self) -> dict[Guest, str]:
        return {guest: unit for guest, unit in self.guests.items() if guest.is_active}

    def awaited(self, unit: str) -> set[Supervisor]:
        """Return the supervisors whose answer is all that the proof of a unit's stop still lacks."""
        guests = [guest for guest, name in self.active().items() if name == unit]
        if any(guest.has_process for guest in guests):
            return set()
        awaited = {guest.supervisor for guest in guests}
        if self.may_resume:
            awaited.add(Supervisor.DOCKER)
        if self.is_incomplete and self.is_started:
            awaited.add(Supervisor.PODMAN)
        return awaited
