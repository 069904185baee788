"""Judges the moves of the counting guest by what it prints, and by what QEMU and the kernel show. No IO."""

import re
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from enum import Enum, IntEnum, StrEnum, auto
from typing import NamedTuple

from totemd_lab.guest import Report
from totemd_lab.judges.services import Violation


class Stage(IntEnum):
    """The phases of a live migration, as they look from outside."""

    REQUESTED = auto()
    PREPARING = auto()
    """The target has a receiver."""
    COPYING = auto()
    SWITCHING = auto()
    """The source's QEMU has paused the guest."""
    COPIED = auto()
    """The rest of the phase SWITCHING: both QEMUs have all the memory."""
    RELEASING = auto()
    """The source's QEMU has quit."""
    RESUMING = auto()
    """The target has begun to mount the disk, or to start the guest's unit."""
    OVER = auto()

    def __str__(self) -> str:
        return self.name.lower()


class Harm(Enum):
    """What a disturbance takes away."""

    NOTHING = auto()
    TRANSFER = auto()
    """The copy cannot finish, but no memory is lost."""
    STREAM = auto()
    """The same, but before the copy it looks like a firewall, for which a move saves and resumes."""
    SOURCE = auto()
    """Its QEMU, its host, its quorum, or the runner, without which an owner must end its services."""
    TARGET = auto()
    """Its QEMU, its host or its quorum."""
    TARGET_RUNNER = auto()
    DISK = auto()
    """The target cannot mount or attach it. The memory waits there for the repair."""
    QUORUM = auto()
    """That of all nodes."""
    SERVICE = auto()
    """An administrator stops it."""


class Sighting(NamedTuple):
    """One look at all hosts."""

    at: float
    ticking: Sequence[str]
    """The hosts on which the guest has run since the previous look."""
    writers: Sequence[tuple[str, int]]
    """The host and pid of each QEMU that can write to the guest's disk."""


@dataclass(frozen=True)
class Allowance:
    """What a disturbance permits."""

    may_boot_cold: bool
    must_stay: bool
    """Whether the guest must go on at the source, without waiting for a repair."""
    may_shut_down: bool
    must_have_left: int | None = None
    """The id of a node that was only frozen or cut off. That explains a boot only if a ring has formed without it."""


@dataclass(frozen=True)
class Aftermath:
    """What was seen from the request of a move until the cluster had settled."""

    reports: Sequence[Report]
    """They begin with one from before the move."""
    has_stayed: bool
    """Whether the guest ran on the source when the repair began, and had run nowhere else."""
    leftovers: Sequence[str] = ()
    """Receivers, and other QEMU processes besides the guest's."""
    is_connected: bool = True
    """Whether the TCP connection from before the move still works."""
    rings: Sequence[Collection[int]] = ()
    """The members of each ring that the third node has formed."""

    @property
    def boots(self) -> int:
        return self.reports[-1].boot - self.reports[0].boot


class Fate(StrEnum):
    """What a planned move or a clean shutdown does to a guest."""

    LIVE = "live"
    SAVED = "saved"
    COLD = "cold"
    REFUSED = "refused"
    """It runs on in the same process."""
    DOWN = "down"


class Copy(NamedTuple):
    """A QEMU process that runs the guest."""

    host: str
    pid: int
    started_at: float
    images: frozenset[int]
    """The inodes of the images that it has open."""


@dataclass(frozen=True)
class Forecast:
    """The answer of a dry run. Its fate is None if it cannot tell."""

    fate: Fate | None
    target: str
    is_binding: bool = True
    """False if a drain or a shutdown has followed instead of that move."""


@dataclass(frozen=True)
class Departure:
    """What was seen from a planned move or a clean shutdown until the cluster was at rest."""

    reports: Sequence[Report]
    before: Copy
    after: Copy | None
    left_at: float
    """When the guest last ran in the process `before`."""
    has_succeeded: bool = True
    """Whether the command has exited with 0."""
    forecast: Forecast | None = None
    """None if the guest was changed during the move."""
    findings_before: Collection[str] = ()
    """The kinds of the guest's warnings, if they have made health fail."""
    findings_after: Collection[str] = ()

    @property
    def fate(self) -> Fate:
        if self.after is None:
            return Fate.DOWN
        if any(report.word == "found" for report in self.reports):
            return Fate.COLD
        if (self.after.host, self.after.pid) == (self.before.host, self.before.pid):
            return Fate.REFUSED
        # Only a receiver exists while the guest still runs on the source.
        return Fate.LIVE if self.after.started_at < self.left_at else Fate.SAVED


_FATES = {"live": Fate.LIVE, "saved": Fate.SAVED, "shutdown": Fate.COLD, "refused": Fate.REFUSED}
ANNOUNCE_BOOT = frozenset({"not-live", "replaced-image"})


def is_outage_explained(findings_before: Collection[str], findings_after: Collection[str]) -> bool:
    """A guest whose definition lacks its live snapshot cannot start again, and only its old QEMU could show that."""
    return "diverted" in findings_before or not {"unloadable-state", "replaced-image"}.isdisjoint(findings_after)


def read_forecast(status: int, methods: Sequence[str], target: str) -> Forecast:
    """Interpret the exit status of a dry run, and the methods in its plan."""
    if status:
        return Forecast(Fate.REFUSED, target)
    return Forecast(_FATES.get(methods[0]) if methods else None, target)


def check_departure(seen: Departure) -> None:
    """Raise Violation if memory has met other images, the dry run was wrong, or a boot or outage was a surprise."""
    fate = seen.fate
    if seen.after and fate in (Fate.LIVE, Fate.SAVED) and seen.after.images != seen.before.images:
        inodes = f"{sorted(seen.before.images)}, and has resumed with {sorted(seen.after.images)}"
        raise Violation("other disk state", f"the guest had the images {inodes}")
    if fate is Fate.COLD and ANNOUNCE_BOOT.isdisjoint(seen.findings_before):
        raise Violation("cold boot", "health had not announced it")
    if fate is Fate.DOWN and not is_outage_explained(seen.findings_before, seen.findings_after):
        raise Violation("not running", "the guest is down, and no finding says why")
    # The finding not-live also announces a save, and only its text tells the two apart.
    if fate is Fate.COLD and seen.forecast and seen.forecast.fate in (Fate.LIVE, Fate.SAVED):
        raise Violation("wrong dry run", f"it said {seen.forecast.fate}, but the guest has booted")
    if seen.forecast and seen.forecast.is_binding:
        _check_forecast(seen.forecast, seen)


def _check_forecast(forecast: Forecast, seen: Departure) -> None:
    if forecast.fate is not seen.fate:
        raise Violation("wrong dry run", f"it said {forecast.fate or 'unknown'}, but the result is {seen.fate}")
    assert seen.after is not None
    is_refused = seen.fate is Fate.REFUSED
    if not is_refused and seen.after.host != forecast.target:
        raise Violation("wrong dry run", f"it said {forecast.target}, but the guest is on {seen.after.host}")
    if seen.has_succeeded == is_refused:
        raise Violation("false status", f"the command's exit status does not match the result {seen.fate}")


def parse_rings(log: str) -> list[set[int]]:
    """Return the members of each ring in a daemon's log."""
    return [set(map(int, members.split(", "))) for members in re.findall(r"formed: members (\d+(?:, \d+)*)", log)]


def check_reports(reports: Iterable[Report], *, may_rewind: bool = False) -> None:
    """Raise Violation unless one guest, with its own memory and disk, can have printed this since its first boot.

    With `may_rewind`, an administrator has provided an older disk, which a boot may find.
    """
    stored = (0, 0)
    expected = None
    for word, boot, step in reports:
        where = f"step {step} of boot {boot}"
        if word == "stale":
            raise Violation("other disk state", f"the guest read something else than it wrote, at {where}")
        if word == "wrong":
            raise Violation("damaged memory", f"a page had changed at {where}")
        if word == "found":
            if (boot, step) < stored and not may_rewind:
                raise Violation("lost write", f"the disk ends at {where}, but {stored} was acknowledged")
            expected = (boot + 1, 0)
        if word == "count":
            if (boot, step) != expected:
                raise Violation("two copies", f"the guest printed {where} instead of {expected}")
            stored = (boot, step)
            expected = (boot, step + 1)


def check_copies(sightings: Iterable[Sighting]) -> None:
    """Raise Violation if two QEMUs can write to the disk, or one runs the guest again after another has."""
    pids: dict[str, int] = {}
    succession: list[tuple[str, int]] = []
    for at, ticking, writers in sightings:
        if len(writers) > 1:
            raise Violation("two copies", f"at {at:.3f}, {writers} could write to the disk")
        pids.update(writers)
        # One look can span a hand-over.
        for copy in {(host, pids.get(host, 0)) for host in ticking}.difference(succession[-1:]):
            if copy in succession:
                raise Violation("two copies", f"at {at:.3f}, {copy} ran after {succession[-1]}")
            succession.append(copy)


def permitted(harm: Harm, earliest: Stage, latest: Stage, *, is_lasting: bool = True) -> Allowance:
    """Say what may follow from a harm that began between two stages. A lasting one outlasts the move."""
    # Whatever the source checks before it quits, the target can fail just after that check.
    is_committed = latest >= Stage.COPIED
    may_boot_cold = {
        Harm.SOURCE: earliest < Stage.RELEASING,
        Harm.TARGET: is_committed,
        Harm.TARGET_RUNNER: latest >= Stage.RESUMING,
        Harm.QUORUM: True,
    }.get(harm, False)
    fails_copy = harm in (Harm.TRANSFER, Harm.TARGET) or (harm is Harm.STREAM and earliest >= Stage.COPYING)
    must_stay = fails_copy and is_lasting and not is_committed
    return Allowance(may_boot_cold, must_stay, may_shut_down=harm is Harm.SERVICE)


def check_move(allowance: Allowance, seen: Aftermath) -> None:
    """Raise Violation if a move has cost more than its disturbance permits."""
    was_shut_down = any(report.word == "clean" for report in seen.reports)
    if seen.boots and allowance.may_shut_down and not was_shut_down:
        raise Violation("unclean stop", "the guest lost its memory without a shutdown")
    permitted_boots = 1 if allowance.may_boot_cold or allowance.may_shut_down else 0
    if seen.boots > permitted_boots:
        raise Violation("cold boot", f"{seen.boots} boots, of which the disturbance explains {permitted_boots}")
    suspect = allowance.must_have_left
    if seen.boots and suspect is not None and all(suspect in members for members in seen.rings):
        raise Violation("cold boot", f"node {suspect} has never left the ring")
    if allowance.must_stay and not seen.has_stayed:
        raise Violation("wrong node", "after an early failure, the guest did not go on at the source")
    if seen.leftovers:
        raise Violation("receiver left", ", ".join(seen.leftovers))
    if not seen.boots and not seen.is_connected:
        raise Violation("broken connection", "the guest has kept its memory, but does not answer")
