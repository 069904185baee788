"""Keeps a guest from booting with a disk or a MAC address of another one, and reports those that run so (MIG-16)."""

from collections.abc import Iterable, Sequence
from typing import Final

from totemd.client import NotApplied
from totemd.client._files import Files
from totemd.errors import OperatorError, printable
from totemd.ha.core.model.conditions import EVIDENCE_LENGTH_MAX, Condition
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.warning_kinds import DUPLICATE_MAC, SHARED_DISK
from totemd.ha.runner.guests import definition
from totemd.ha.runner.guests.qemu import claims, runs, uses
from totemd.ha.runner.guests.qemu.claims import Claim, Clash, Ledger
from totemd.ha.runner.guests.qemu.process import Qemu
from totemd.ha.runner.guests.qemu.settings import KIND, Settings
from totemd.ha.runner.guests.qemu.uses import Manner, Use
from totemd.record import replace

CLOSED_MAX: Final = 32
"""How many uses a claim keeps that are no longer open."""

_NOUNS: Final = {
    Manner.WRITES: "disk",
    Manner.SHARES: "disk",
    Manner.BUILDS_ON: "backing file",
    Manner.MAC: "MAC address",
}


class Taken(OperatorError):
    """The guest must not boot."""


class Admission:
    """The part of the guest `name` of a service in the claims. `defined` is that service."""

    def __init__(self, files: Files, name: str, service: str, defined: Definition) -> None:
        self._files = files
        self._name = name
        self._service = service
        self._defined = defined

    def _ledger(self, *, consistent: bool = True) -> Ledger:
        return Ledger(self._files, self._name, self._service, consistent=consistent)

    def _claim(self, digest: str, held: Iterable[Use]) -> Claim:
        return Claim(self._name, self._service, self._defined.resources.checksum, digest, tuple(held))

    # A boot. These raise OperatorError and OSError.

    def before_launch(self, wanted: Settings) -> None:
        """Claim the disks that the definition names. Even a paused QEMU may write to an image that it opens."""
        named = [use for use in uses.foreseen(wanted) if use.manner is not Manner.MAC]

        def attempt() -> None:
            ledger = self._ledger()
            gains = ledger.gains(named)
            if gains and not ledger.predates_claims:
                self._refuse_if_taken(ledger, gains, wanted)
                _enter(ledger, self._claim(ledger.own.digest, (*ledger.own.uses, *gains)), gains)

        runs.persist(claims.PATH, attempt)

    def before_boot(self, wanted: Settings, qemu: Qemu) -> None:
        """Claim what the paused QEMU really has, and give up everything else."""
        opened = uses.identified(uses.opened(qemu))
        versions = []

        def attempt() -> None:
            ledger = self._ledger()
            versions.append(ledger.version)
            gains = [] if ledger.predates_claims else ledger.gains(opened)
            self._refuse_if_taken(ledger, gains, wanted)
            # A new version defeats a guest that has just found this claim to have lapsed. Anybody's will do.
            _enter(ledger, self._claim(wanted.digest, opened), gains, always=ledger.version == versions[0])

        runs.persist(claims.PATH, attempt)

    def _refuse_if_taken(self, ledger: Ledger, gains: Sequence[Use], wanted: Settings) -> None:
        obstacles = ledger.obstacles(gains)
        clashes = [one for one in obstacles if f"{one.kind}:{self._name}" not in self._defined.acknowledged]
        if not clashes:
            return
        held = ledger.own.uses
        if ledger.own.digest != wanted.digest:
            # Otherwise two guests that swap their disks would bar each other.
            held = tuple(replace(use, is_open=False) for use in held)
        refused = tuple(dict.fromkeys(clash.use for clash in clashes))
        ledger.store(replace(self._claim(wanted.digest, held), refused=refused))
        # A failure's log cuts long lines off.
        raise Taken("\n".join(f"{one.evidence};\n{one.remedy}" for one in self._conditions(clashes)))

    # The runner. These raise TotemdClientError and OSError.

    def forecast(self, wanted: Settings) -> tuple[Condition, ...]:
        """Return what would bar the guest's boot on this host, unless it is acknowledged."""
        ledger = self._ledger(consistent=False)
        refused = ledger.own.refused if ledger.own.digest == wanted.digest else ()
        gains = ledger.gains((*uses.foreseen(wanted), *refused))
        if not gains or ledger.predates_claims:
            return ()
        return self._conditions(ledger.obstacles(gains))

    def watch(self, started: Settings, opened: Sequence[Use]) -> tuple[Condition, ...]:
        """Enter what the running guest has, whoever else has it too, and return the findings."""
        ledger = self._ledger(consistent=False)
        clashes = ledger.clashes(opened)
        # The definition may still name a disk that was unplugged, or an address that the guest has changed.
        names = {use.name for use in opened}
        earlier = (use for use in ledger.own.uses if use.manner is Manner.MAC or started.names(use.name))
        closed = [replace(use, is_open=False) for use in earlier if use.name not in names]
        ledger.store(self._claim(started.digest, (*opened, *closed[-CLOSED_MAX:])))
        return self._conditions(clashes, is_running=True)

    def _conditions(self, clashes: Sequence[Clash], *, is_running: bool = False) -> tuple[Condition, ...]:
        conditions = []
        for kind in (SHARED_DISK, DUPLICATE_MAC):
            of_kind = [clash for clash in clashes if clash.kind == kind]
            if not of_kind:
                continue
            clash = max(of_kind, key=lambda one: one.is_active)
            evidence = printable(f"the guest {self._name} {_describe(clash, is_running)}")[:EVIDENCE_LENGTH_MAX]
            harms = is_running and clash.is_active
            conditions.append(Condition(kind, self._name, evidence, remedy=self._remedy(clash), harms_clients=harms))
        return tuple(conditions)

    def _remedy(self, clash: Clash) -> str:
        path = definition.path_of(KIND, self._name)
        fix = f"give it its own {'mac=' if clash.kind == DUPLICATE_MAC else 'disk'} in {path}"
        if {clash.use.manner, clash.other_use.manner} <= {Manner.WRITES, Manner.SHARES}:
            fix += ", or set share-rw=on for both guests if they are made to share it"
        return f"{fix}, or accept the risk: totemctl service acknowledge {self._service} {clash.kind}:{self._name}"


def _enter(ledger: Ledger, claim: Claim, gains: Sequence[Use], *, always: bool = False) -> None:
    try:
        ledger.store(claim, always=always)
    except NotApplied as error:
        # A lack of room must not keep an established guest down.
        if error.code not in runs.NO_ROOM or not ledger.are_familiar(gains):
            raise


def _describe(clash: Clash, is_running: bool) -> str:
    use = clash.use
    other = clash.other_use
    thing = f"{_NOUNS[use.manner]} {use.name}"
    text = f"cannot boot, because its {thing} belongs to the guest {clash.other}"
    if is_running:
        text = f"has its {thing} in common with the guest {clash.other}"
    if (use.name, _NOUNS[use.manner]) != (other.name, _NOUNS[other.manner]):
        text += f", which has it as its {_NOUNS[other.manner]} {other.name}"
    return text
