"""Finds the containers and guests on this host that a service's installed claims cover. Everything here blocks."""

from collections.abc import Collection, Iterable, Mapping

from totemd.ha.host_files import ServiceFiles
from totemd.ha.runner.supervisors import engines, guards
from totemd.ha.runner.supervisors.claims import Claim, Supervisor
from totemd.ha.runner.supervisors.engines import Guest
from totemd.host.paths import path_exists


def covered(claims: Iterable[Claim], guest: Guest) -> bool:
    return any(claim.covers(guest.supervisor, guest.description) for claim in claims)


def list_covered(claims: Collection[Claim]) -> list[Guest]:
    return engines.find(claims).guests


def has_started(service: str) -> bool:
    """Return whether a runner has started a service here, and has yet to verify its stop."""
    return path_exists(ServiceFiles(service).environment)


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
        self.is_incomplete = bool(found.unidentified)
        for guest in found.guests:
            unit = next((unit for unit in reversed(own) if covered(own[unit], guest)), "")
            if not unit:
                continue
            claimants = {guards.service_of(holder) for holder, claims in installed.items() if covered(claims, guest)}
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
