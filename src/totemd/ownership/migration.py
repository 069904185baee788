"""The records of a live migration: request, progress and result (protocol/, chapter "Live migration")."""

from collections.abc import Callable
from enum import StrEnum
from typing import Final

from totemd.ids import NodeId
from totemd.record import record

MIGRATION_TIMEOUT_S: Final = 600.0
MIGRATION_PORTS: Final = range(5460, 5468)
"""The TCP ports on which a node's receivers listen."""


class Manner(StrEnum):
    """What an administrator's latest request says about live migration."""

    ANY = ""
    """Move live where that can work, and otherwise save and resume."""
    LIVE = "live"
    """Move live or not at all."""
    SAVE = "save"
    """Move by an ordinary stop, even if a migration could work or has begun."""
    CANCEL = "cancel"
    """End the migration that is under way, and stay."""


class Phase(StrEnum):
    """How far a migration has come. In the first three phases, the guest can still go on at the source."""

    PREPARING = "preparing"
    """The target starts a receiver: a paused QEMU without disks."""
    COPYING = "copying"
    """The guest runs, while its memory is copied."""
    SWITCHING = "switching"
    """The guest is paused, and the last pages are copied."""
    RELEASING = "releasing"
    """The source's QEMU has ended, and the source stops the rest of the service."""
    RESUMING = "resuming"
    """The source has given the service up. The next owner attaches the disks, and lets the guest continue."""


REVERSIBLE: Final = frozenset({Phase.PREPARING, Phase.COPYING, Phase.SWITCHING})


class Ending(StrEnum):
    """How a move of a guest has turned out."""

    NONE = ""
    LIVE = "live"
    """The guest has continued from the copied memory."""
    NOT_LIVE = "not-live"
    """The service is stopped and started instead, which saves and resumes the guest if it has a StateDirectory."""
    STAYED = "stayed"
    """The guest runs on at the source."""


@record
class Progress:
    """What the source's host knows about a migration. The amounts cover all guests of the service."""

    phase: Phase = Phase.PREPARING
    total_mib: int = 0
    remaining_mib: int = 0
    """It grows when the guest changes pages that were copied already."""
    rate_mbit: int = 0
    """The stream's rate, in Mbit/s."""
    throttle_percent: int = 0
    """The share of the time for which QEMU holds the guest's CPUs, so that the copy can catch up."""

    def describe(self) -> str:
        if self.phase is not Phase.COPYING or not self.total_mib:
            return self.phase.value
        text = f"copying, {self.remaining_mib} of {self.total_mib} MiB left at {self.rate_mbit} Mbit/s"
        if self.throttle_percent:
            text += f", with the guest slowed by {self.throttle_percent} %"
        return text


@record
class Durations:
    """How long each `Phase` of a live move took. The last three make up the pause. 0 means unknown."""

    preparing_s: float = 0.0
    copying_s: float = 0.0
    switching_s: float = 0.0
    releasing_s: float = 0.0
    """Until the next owner began its start, so with the claim."""
    resuming_s: float = 0.0

    def describe(self) -> str:
        """Return a list of the known times."""
        times_s = (self.preparing_s, self.copying_s, self.switching_s, self.releasing_s, self.resuming_s)
        return ", ".join(f"{phase} {time_s:.2f} s" for phase, time_s in zip(Phase, times_s, strict=True) if time_s)


@record
class Migration:
    """A service's current or last move of its guests, as its owner record has it."""

    source: NodeId = 0
    """0 if there is no move to tell of."""
    target: NodeId = 0
    request: int = 0
    """`Definition.request` at its beginning."""
    progress: Progress = Progress()
    ending: Ending = Ending.NONE
    pause_s: float = 0.0
    """How long the guest stood still, if it has continued from a receiver."""
    reason: str = ""
    """Why it has not moved live. This follows "because"."""
    save_may_help: bool = False
    """Whether the copy or the receiver has failed, neither of which a move with `Manner.SAVE` needs."""
    durations: Durations = Durations()
    """Of a move that was live."""

    @property
    def is_under_way(self) -> bool:
        return bool(self.source) and self.ending is Ending.NONE

    def describe(self, label: Callable[[NodeId], str]) -> str:
        """Return a clause about the service. `label` gives a node's name."""
        match self.ending:
            case Ending.NONE:
                return f"it is moving live to {label(self.target)}: {self.progress.describe()}"
            case Ending.LIVE:
                return f"it moved live from {label(self.source)}, with a pause of {self.pause_s:.2f} s"
            case _:
                return f"it did not move live, because {self.reason}"


NO_MIGRATION: Final = Migration()


class JobWait(StrEnum):
    """What has become of the block jobs for which the guests have refused the last move."""

    NONE = ""
    RUNNING = "running"
    ENDED = "ended"


@record
class Transfer:
    """What a host reports about the migrations of one service."""

    progress: Progress = Progress()
    """Of the last call of `Workload.migrate`."""
    is_impossible: bool = False
    """Whether that call has ended because these guests or hosts cannot migrate, rather than because of a failure."""
    has_receiver: bool = False
    """Whether this host has a receiver for one of the guests, complete or not."""
    pause_s: float = 0.0
    """The longest pause among the guests that the last start has taken from a receiver; 0 if it took none."""
    durations: Durations = Durations()
    """Of the move that has ended with that pause."""
    job: JobWait = JobWait.NONE
