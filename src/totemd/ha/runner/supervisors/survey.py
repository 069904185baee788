"""Compares a unit's proposal with what runs on this host, and works out its claims. Everything here blocks."""

import os
import re
import time
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress

from totemd.documents import InvalidDocument
from totemd.errors import OperatorError
from totemd.ha.core.model.payload_names import PayloadKind, PayloadName
from totemd.ha.runner.supervisors import engines, guards, podman_store
from totemd.ha.runner.supervisors.boot import starts_at_boot
from totemd.ha.runner.supervisors.claims import Claim, Supervisor, claims_of, claims_of_services
from totemd.ha.runner.supervisors.confirmation import (
    TICK_S,
    Evidence,
    Sighting,
    Start,
    Verdict,
    confirmed_by_stop,
    judge,
)
from totemd.ha.runner.supervisors.engines import Guest
from totemd.ha.runner.supervisors.listing import covered, list_covered
from totemd.ha.runner.supervisors.proposals import Proposal
from totemd.record import record


@record
class UnitStop:
    """A stop of a unit, with its proposal from before. The unit's files may be unmounted afterwards."""

    guests: tuple[Guest, ...]
    """The unconfirmed guests that ran just before it. Once it is over, only those that have ended."""
    proposed: frozenset[PayloadName]
    may_lift_pin: bool
    """False if the unit also starts something that no guard can cover."""


@record
class Case:
    """What the runner knows about one unit before it looks at the host."""

    holder: str
    """The unit or template that has its guard and its claims."""
    proposal: Proposal
    named: frozenset[PayloadName] = frozenset()
    confirmed: frozenset[PayloadName] = frozenset()
    suspected: frozenset[PayloadName] = frozenset()
    disowned: frozenset[PayloadName] = frozenset()
    """What was named or confirmed until lately, so that its claims are no inheritance."""
    is_up: bool = False
    start: Start | None = None
    is_new_start: bool = False
    """Whether to look at everything that has started with the unit, and not only at what it proposes."""
    engine_starts: tuple[Start, ...] = ()
    has_setting: bool = False
    """Whether the service names its payloads. That replaces all that is confirmed, for each of its units."""
    stop: UnitStop | None = None
    """A stop that is over, and has yet to be judged."""
    is_booting: bool = False
    """Whether the present boot may yet start what is dormant."""


class Finding:
    """What one look has found for a unit. Raises OSError."""

    def __init__(self, case: Case, installed: Mapping[str, Collection[Claim]]) -> None:
        self._case = case
        self._of_others = {claim for holder, claims in installed.items() if holder != case.holder for claim in claims}
        self.confirmed = set(case.confirmed)
        self.suspected = set(case.suspected)
        self.unconfirmed: list[Guest] = []
        """The running guests that may be the unit's, and bar a start."""
        self.running_suspects: list[Guest] = []
        """The running guests that are suspected, whether or not they are proposed."""
        self.dormant: set[PayloadName] = set()
        """What is proposed and has no guard, although a boot would start it."""
        self.is_booting = case.is_booting
        self.has_idle_payload = False
        """Whether something that is proposed exists here, and no boot would start it."""
        self.is_certain = True
        """False if an engine has not answered."""
        self._inherited: set[Claim] = set()
        if case.named or case.has_setting:
            self.confirmed.clear()
            self.suspected.clear()
            # An agent's parameters may have changed since it has started.
            if case.is_up and not case.has_setting:
                self._inherited = set(installed.get(case.holder, ()))
            return
        if not case.confirmed:
            self._inherited = set(installed.get(case.holder, ())) - claims_of(case.disowned)
        # Without compose's answer, a part of the inheritance could be lost.
        if self._inherited and any(one.is_unasked for one in case.proposal.compositions):
            self.is_certain = False
            return
        try:
            self._look()
        except OperatorError:
            self.is_certain = False

    @property
    def claims(self) -> set[Claim]:
        return claims_of({*self._case.named, *self.confirmed}) | self._inherited

    def _look(self) -> None:
        case = self._case
        proposed = case.proposal.names
        sought = claims_of(proposed - case.confirmed) | claims_of(case.suspected) | self._inherited
        if case.is_new_start:
            sought |= claims_of(case.confirmed)
        if case.stop:
            sought |= claims_of(case.stop.proposed)
        found = engines.find(sought)
        self.is_certain = not (found.silent or found.unidentified)
        guests = {(guest.supervisor, guest.name): guest for guest in found.guests}
        if case.is_new_start and case.start:
            newcomers = engines.started_since(case.start.began_s - TICK_S)
            guests |= {(guest.supervisor, guest.name): guest for guest in newcomers}
        evidence = Evidence(proposed, case.start, case.is_up, case.engine_starts)
        for guest in guests.values():
            if guest.is_active:
                self._judge(guest, evidence)
            elif not guest.restarts and not proposed.isdisjoint(names_of(guest)):
                self.has_idle_payload = True
        if case.stop and self.is_certain:
            self._judge_stop(case.stop, guests.values())
        heirs = [guest for guest in guests.values() if guest.is_active and covered(self._inherited, guest)]
        if self.is_certain:
            self._narrow_inherited(guests.values())
        if self.is_certain and case.is_up:
            self._suspect(heirs)
            self._forget(guests.values())
        self.suspected -= self.confirmed
        self._find_dormant(guests.values())
        running = (guest for guest in guests.values() if guest.is_active)
        self.running_suspects = [guest for guest in running if not self.suspected.isdisjoint(names_of(guest))]

    def _find_dormant(self, guests: Iterable[Guest]) -> None:
        # The owner's own copies are confirmed or suspected.
        if self._case.is_up:
            return
        proposed = self._case.proposal.names
        guarded = self.claims | self._of_others
        for guest in guests:
            if starts_at_boot(guest) and not covered(guarded, guest):
                self.dormant.update(proposed.intersection(names_of(guest)))
        # No listing has the guests that are shut off.
        autostarting = filter(_has_autostart, proposed)
        self.dormant.update(name for name in autostarting if guarded.isdisjoint(claims_of([name])))

    def _judge(self, guest: Guest, evidence: Evidence) -> None:
        names = names_of(guest)
        if not names or not self._case.confirmed.isdisjoint(names):
            return
        is_inherited = covered(self._inherited, guest) and self._is_resolved
        sighting = Sighting(
            names,
            # Its engine is about to restart it.
            guest.started_s or time.monotonic(),
            guest.restarts,
            is_inherited,
            is_guarded=self._is_guarded(guest) and not is_inherited,
            restart_count=_restart_count(guest),
        )
        verdict, name = judge(sighting, evidence)
        if verdict is Verdict.CONFIRMED:
            self.confirmed.add(name)
        elif verdict is Verdict.SUSPECTED:
            self.suspected.add(name)
        is_proposed = name in evidence.proposed and verdict in (Verdict.SUSPECTED, Verdict.PROPOSED)
        # The next start would put a second one beside it.
        is_left = self._case.proposal.has_unnamed and name in self.suspected
        if is_proposed or is_left:
            self.unconfirmed.append(guest)

    def _judge_stop(self, stop: UnitStop, guests: Iterable[Guest]) -> None:
        running = {name for guest in guests if guest.is_active for name in names_of(guest)}
        ended = [
            Sighting(names_of(one), one.started_s, is_guarded=covered(self._of_others, one)) for one in stop.guests
        ]
        self.confirmed |= confirmed_by_stop(ended, stop.proposed, running)

    @property
    def _is_resolved(self) -> bool:
        proposal = self._case.proposal
        return not proposal.missing and all(one.project for one in proposal.compositions)

    def _is_guarded(self, guest: Guest) -> bool:
        return covered(self._inherited, guest) or covered(self._of_others, guest)

    def _narrow_inherited(self, guests: Iterable[Guest]) -> None:
        """Until the owner has confirmed something, keep those inherited claims that the proposal bears out."""
        proposal = self._case.proposal
        if self.confirmed:
            self._inherited = set()
        if not (self._inherited and proposal.is_complete):
            return
        kept = self._inherited & claims_of(proposal.names)
        for guest in guests:
            if covered(self._inherited, guest) and any(one.may_include(guest) for one in proposal.compositions):
                kept |= claims_of(names_of(guest)[:1])
        self._inherited = kept

    def _suspect(self, heirs: Iterable[Guest]) -> None:
        """Suspect what has had a guard, unless compose has ruled it out. `_forget` drops what needs no pin."""
        projects = {one.project for one in self._case.proposal.compositions if one.project}
        for guest in heirs:
            if guest.project not in projects:
                self.suspected.update(names_of(guest)[:1])

    def _forget(self, guests: Collection[Guest]) -> None:
        case = self._case
        if case.is_new_start and case.proposal.is_complete and self._is_resolved:
            running = {name for guest in guests if guest.is_active for name in names_of(guest)}
            self.confirmed &= running | case.proposal.names
        returning = (guest for guest in guests if guest.restarts and not self._is_guarded(guest))
        remaining = {name for guest in returning for name in names_of(guest)}
        # No listing has the guests that are shut off.
        autostarting = filter(_has_autostart, self.suspected)
        remaining |= {name for name in autostarting if self._of_others.isdisjoint(claims_of([name]))}
        self.suspected &= remaining
        self.suspected -= {name for guest in guests if covered(self.claims, guest) for name in names_of(guest)}


def _restart_count(guest: Guest) -> int:
    """Only the description of a docker container has this number."""
    found = re.search(r'"RestartCount":(\d+)', guest.description)
    return int(found[1]) if found else 0


def _has_autostart(name: PayloadName) -> bool:
    return name.kind is PayloadKind.LIBVIRT and os.path.lexists(engines.LIBVIRT_AUTOSTART / f"{name.name}.xml")


def has_any_engine_run() -> bool:
    """Return False if this host cannot have a running container or guest. Looks only at /run."""
    return any(map(os.path.exists, (engines.DOCKER_PID, engines.LIBVIRT_RUN, podman_store.RUNC, podman_store.CRUN)))


def names_of(guest: Guest) -> tuple[PayloadName, ...]:
    """Return the values of --payload that select a guest, its compose service first."""
    texts = [f"{guest.supervisor}:{guest.name}"]
    if guest.supervisor is not Supervisor.LIBVIRT and guest.project and guest.service:
        texts.insert(0, f"{PayloadKind.COMPOSE}:{guest.project}/{guest.service}")
    return tuple(parse_all(texts))


def parse_all(texts: Iterable[str]) -> Iterator[PayloadName]:
    """Skip what is invalid, such as a kind that only a later release knows."""
    for text in texts:
        with suppress(InvalidDocument):
            yield PayloadName.parse(text)


def ask_compose(proposals: Iterable[Proposal]) -> None:
    """Complete the proposals. Raises OSError."""
    for proposal in proposals:
        for one in proposal.questions:
            if not one.files.missing:
                one.ask_for_services()
        for one in proposal.compositions:
            if one.services and not one.project:
                with suppress(OperatorError):
                    one.ask_for_project(list_covered(claims_of_services(one.services)))


def survey(cases: Mapping[str, Case]) -> dict[str, Finding]:
    """Look for each unit's guests, and install the claims that follow. Raises OSError."""
    installed = guards.read_claims()
    findings = {name: Finding(case, installed) for name, case in cases.items()}
    wanted: dict[str, set[Claim]] = {}
    for name, case in cases.items():
        wanted.setdefault(case.holder, set()).update(findings[name].claims)
    guards.install(wanted)
    return findings
