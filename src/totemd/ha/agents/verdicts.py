"""What the answers of a resource agent prove. No IO.

The exit statuses are those of the OCF Resource Agent API 1.1. An agent that lacks its files or programs is "blind":
it commonly answers a stop with "done" and a probe with "not running", whatever runs. Only validate-all admits that.
"""

import re
from enum import Enum, StrEnum, auto
from ipaddress import ip_address, ip_network
from pathlib import PurePosixPath
from typing import Final

from totemd.ha.core.model.observation import CLEAR, Ability, Observation, unable, unlikely
from totemd.record import record

UNIMPLEMENTED: Final = 3
REFUSALS: Final = (2, UNIMPLEMENTED, 4, 5, 6)
"""The statuses with which an agent objects to its parameters or its host."""
MEANINGS: Final = {
    2: "invalid parameter",
    UNIMPLEMENTED: "not implemented",
    4: "no permission",
    5: "not installed",
    6: "misconfigured",
    7: "not running",
    8: "promoted",
    9: "failed while promoted",
    191: "promoted",
}

_MISSING_PROGRAM: Final = re.compile(
    r"find command: (?:/usr/|/s?bin/|[^/])|: required binary not installed|binary not found"
)
"""How agents report a program that a package installs."""
_PATH: Final = re.compile(r"(?<![\w:])/\w(?:[\w./@+-]*\w)?")


class Probed(Enum):
    """What a monitor says."""

    WORKING = auto()
    PROMOTED = auto()
    FAILED = auto()
    """Crashed or hung, and so perhaps active."""
    SILENT = auto()
    """The monitor was killed."""
    UNUSABLE = auto()
    STOPPED = auto()

    @classmethod
    def of(cls, status: int) -> Probed:
        if status in (0, 190):
            return cls.WORKING
        if status in (8, 9, 191):
            return cls.PROMOTED
        if status == 7:
            return cls.STOPPED
        if status in REFUSALS:
            return cls.UNUSABLE
        return cls.SILENT if status < 0 else cls.FAILED

    @property
    def is_active(self) -> bool:
        return self in (Probed.WORKING, Probed.PROMOTED)


class Phase(StrEnum):
    """How far a resource is known to have come on this host. The values are stored."""

    SUSPECTED = "suspected"
    """We have not started it, but its probe fails."""
    REJECTED = "rejected"
    """Its start is tried although validate-all has failed, and has not succeeded."""
    STARTING = "starting"
    """Its start has begun, and no monitor has seen it yet."""
    REFUSED = "refused"
    """Its start has ended with one of the REFUSALS."""
    RUNNING = "running"
    CONTAINED = "contained"
    """It is nothing but a daemon in its unit's cgroup, which the runner empties and checks after the stop."""


@record
class Sight:
    """Whether an agent has what it needs."""

    lacks_mount: bool = False
    """Whether a parameter leads into the shared files, which are not mounted."""
    validation: int = 0
    """The status of validate-all."""

    @property
    def is_blind(self) -> bool:
        return self.lacks_mount or self.validation != 0


@record
class StopAttempt:
    """The answers around a stop, in their order.

    So an outage of the agent's files that spans both the stop and the last probe shows in `sight_after`.
    """

    sight_before: Sight
    probed_before: Probed | None
    """Asked only of a blind agent."""
    has_succeeded: bool
    sight_after: Sight
    probed_after: Probed

    @property
    def could_see(self) -> bool:
        """Whether the agent's answers were about the real resource."""
        was_only_slow = self.sight_before.validation < 0 and not self.sight_after.is_blind
        if self.sight_before != self.sight_after and not was_only_slow:
            return False
        has_noticed_resource = self.probed_before in (Probed.WORKING, Probed.PROMOTED, Probed.FAILED)
        return has_noticed_resource or not self.sight_before.is_blind

    @property
    def leaves_debris(self) -> bool:
        """Whether the probe fails although the stop has worked, as it does for a stale pid file."""
        return self.has_succeeded and self.could_see and self.probed_after is Probed.FAILED

    def is_conclusive(self, phase: Phase, *, had_debris: bool) -> bool:
        """Return whether this host has nothing left to end. `had_debris` is about the time before the start."""
        if self.probed_after.is_active:
            return False
        if phase is Phase.SUSPECTED:
            # Later probes report the doubt. Fencing would not cure a monitor that always fails.
            return True
        if phase is Phase.CONTAINED:
            return self.has_succeeded
        was_blind_at_start = phase is Phase.REJECTED and not self.sight_after.lacks_mount
        if was_blind_at_start or (phase is Phase.REFUSED and self.could_see):
            return self.has_succeeded or self.probed_after in (Probed.STOPPED, Probed.UNUSABLE)
        if not self.could_see:
            return False
        is_stopped = self.probed_after is Probed.STOPPED
        if phase in (Phase.REJECTED, Phase.STARTING):
            # The mistake that has failed the start often fails one of these too.
            return self.has_succeeded or is_stopped
        assert phase is Phase.RUNNING
        return (self.has_succeeded and is_stopped) or (had_debris and self.leaves_debris)


@record
class Outstanding:
    """What a standby lacks, but would have by the time of the resource's start."""

    directories: tuple[str, ...] = ()
    subnets: tuple[str, ...] = ()
    anything: bool = False
    """Whether a unit or service with unknown effects starts earlier."""

    def explains(self, complaint: str) -> bool:
        """Return whether the complaint names a path or an address that the service itself brings."""
        paths = map(PurePosixPath, _PATH.findall(complaint))
        is_on_disk = any(path.is_relative_to(directory) for path in paths for directory in self.directories)
        return is_on_disk or self._has_address_in(complaint)

    def may_explain(self, complaint: str, parameters: str) -> bool:
        """Return whether an agent with these parameter values may be content once it has all that."""
        if _MISSING_PROGRAM.search(complaint):
            return False
        text = f"{complaint} {parameters}"
        # Any path may lead to the disk, through a link or an include.
        may_need_disk = bool(self.directories and _PATH.search(text))
        return self.anything or may_need_disk or self._has_address_in(text)

    def _has_address_in(self, text: str) -> bool:
        words = re.findall(r"\d+(?:\.\d+){3}|[0-9a-fA-F]*:[0-9a-fA-F]*:[0-9a-fA-F:]+", text)
        return any(_is_within(word, subnet) for word in words for subnet in self.subnets)


def forecast(probed: Probed, sight: Sight, complaint: str, outstanding: Outstanding, parameters: str) -> Observation:
    """Return whether a start would work on a standby whose agent finds no resource, but complains."""
    assert probed in (Probed.STOPPED, Probed.UNUSABLE)
    is_late = sight.validation < 0
    if not is_late and outstanding.explains(complaint):
        return CLEAR
    if is_late or outstanding.may_explain(complaint, parameters):
        return unlikely(complaint, Ability.UNKNOWN)
    if probed is Probed.UNUSABLE:
        return unable(complaint)
    # Some agents reject parameters that work.
    return unlikely(complaint)


def _is_within(address: str, subnet: str) -> bool:
    try:
        return ip_address(address) in ip_network(subnet, strict=False)
    except ValueError:
        return False
