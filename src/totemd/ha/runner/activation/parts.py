"""What a service consists of on this host, and the phases through which its workload goes."""

from collections.abc import Mapping
from enum import Enum, auto
from functools import partial
from typing import Final, Protocol

from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.observation import Observation
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.runner.activation.environment import Environment
from totemd.ha.runner.activation.jobs import Jobs
from totemd.ha.runner.activation.presence import Leftover, Presence
from totemd.ha.runner.facilities import Facilities
from totemd.ha.runner.unit_group import UnitGroup
from totemd.ha.runner.watches.shared_mount import MountNeed
from totemd.ownership.states import State


class Phase(Enum):
    """What a workload's task is doing. Only `start` and `stop` interrupt a phase; otherwise it ends by itself."""

    STANDING_BY = auto()
    """It watches a service that this process has not started, or could not stop."""
    STARTING = auto()
    SUPERVISING = auto()
    STOPPING = auto()
    HALTED = auto()
    """A part is still active, and waits for the next start or stop."""


PHASES: Final[Mapping[State, Phase]] = {
    State.UNKNOWN: Phase.STANDING_BY,
    State.STOPPED: Phase.STANDING_BY,
    State.STRAY: Phase.STANDING_BY,
    State.BLOCKED: Phase.STANDING_BY,
    State.STARTING: Phase.STARTING,
    State.RUNNING: Phase.SUPERVISING,
    State.PAUSED: Phase.SUPERVISING,
    State.FAILED: Phase.SUPERVISING,
    State.STOPPING: Phase.STOPPING,
    State.HALTED: Phase.HALTED,
}

OUTCOMES: Final[Mapping[Phase, frozenset[State]]] = {
    Phase.STANDING_BY: frozenset({State.STOPPED, State.STRAY, State.BLOCKED}),
    Phase.STARTING: frozenset({State.STARTING, State.RUNNING, State.PAUSED, State.FAILED}),
    Phase.SUPERVISING: frozenset({State.RUNNING, State.PAUSED, State.FAILED}),
    Phase.STOPPING: frozenset({State.HALTED, State.STOPPED, State.BLOCKED}),
    Phase.HALTED: frozenset({State.HALTED}),
}
"""The states that each phase can find."""


class WorkloadView(Protocol):
    """The workload, as its phases see it. It alone changes the state."""

    @property
    def definition(self) -> Definition: ...

    @property
    def state(self) -> State: ...

    @property
    def is_active(self) -> bool: ...

    @property
    def units(self) -> tuple[ManagedUnit, ...]: ...

    async def enter(self, state: State, detail: str = "", seen: Observation | None = None) -> None:
        """Publish one of the phase's OUTCOMES, unless a call of `start`, `stop` or `kill` has overtaken it."""

    def explain_start(self, detail: str) -> None:
        """Say what a start is waiting for."""


class Parts:
    """The objects that all phases act on. Each owns its state."""

    def __init__(self, name: str, resources: Resources, host: Facilities, leftover: Leftover) -> None:
        self.name = name
        self.resources = resources
        self.host = host
        self.systemd = host.inventory.systemd
        self.units = UnitGroup(self.systemd)
        self.units.supervised.tracker.report_to(partial(host.note_ending, name))
        self.addresses = host.network.group(resources.addresses, resources.interface, self.units.wake)
        self.presence = Presence(resources, leftover, self.units, self.addresses, host.deadman)
        self.environment = Environment(name, self.presence.files)
        self.jobs = Jobs(name, self.systemd, host.jobs, partial(host.changed, name))
        self.mount_need = MountNeed(host.inventory.shared_mount, self.units)

    def log(self, text: str) -> None:
        self.host.log(f"service {self.name}: {text}")

    async def examine_mount_need(self, service: WorkloadView) -> None:
        await self.mount_need.examine(service.definition.supervision.check_command, is_active=service.is_active)

    async def take_turn(self) -> None:
        """Wait until this service may look at the host. One that may be active goes first."""
        has_active_unit = any(state.is_up or state.has_job for state in self.units.states.values())
        await self.host.inventory.take_turn(is_urgent=self.presence.is_recorded or has_active_unit)
