"""The interface of everything that examines services from time to time."""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import cache
from typing import Any, Final, Protocol

import trio

from totemd.ha.core.model.conditions import EVIDENCE_LENGTH_MAX, Condition, Effect, bar_among
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.observation import CLEAR, PENDING, Observation
from totemd.ha.core.model.reports import Exposure, Fitness
from totemd.ha.core.model.warning_kinds import UNWATCHED
from totemd.ha.runner.scope import Scope
from totemd.ha.runner.systemd import Systemd, UnitState
from totemd.host.shortage.threads import in_thread
from totemd.ownership.states import State
from totemd.record import record, replace

THREADS_MAX: Final = 40
"""How many threads all sources of one class can block."""


type Result = Iterable[Condition] | Observation | None
"""All conditions that hold now, or an observation if the part may be active. None leaves the last result to expire."""


class Exposed:
    """The facts that a node publishes about a service besides its conditions. Each field has one source."""

    def __init__(self, changed: Callable[[], object] = lambda: None) -> None:
        self._changed = changed
        self.exposure = Exposure()

    def update(self, **fields: Any) -> None:
        """Set fields of `exposure`. Not for other threads."""
        new = replace(self.exposure, **fields)
        if new != self.exposure:
            self.exposure = new
            self._changed()


@record
class Watched:
    """What a source may know about a service on this host."""

    name: str
    definition: Definition
    state: State
    scope: Scope
    """Its units, with their configuration."""
    unit_states: Mapping[str, UnitState]
    """These follow systemd's events."""
    systemd: Systemd
    exposed: Exposed
    reports: Callable[[], Sequence[Fitness]] = tuple
    """Returns what all nodes have last reported about the service, including absent ones."""

    @property
    def is_active(self) -> bool:
        """Whether a part of the service has been started or seen here, and its stop is not verified."""
        return self.state not in (State.UNKNOWN, State.STOPPED)


class Schedule(Protocol):
    """The scheduler's side of one source."""

    def wake(self) -> None: ...

    def restart(self) -> None: ...

    async def wait_for_look(self) -> None: ...

    def start_soon(self, task: Callable[[], Awaitable[object]]) -> None:
        """Run a repair beside the examinations."""


class Source:
    """Examines one matter. It keeps no result and has no loop: the scheduler calls it, one call at a time."""

    topic: str
    """What it examines, in one word. While that is unknown, the service has the warning unwatched:TOPIC."""
    interval_s = 5.0
    """The pause after an examination."""
    valid_s = 60.0
    """How long a result holds if the next examinations hang, or raise OSError or OperatorError (OWN-34)."""
    awaited_s = 0.0
    """How long the node's report waits for the first result."""
    if_unknown = Effect.WARNS
    """The effect of that warning. LAST_RESORT suits a source that tells whether a start would work."""
    schedule: Schedule | None = None

    def concerns(self, service: Watched) -> bool:
        """Return whether to examine a service. Its conditions end as soon as this turns False. Must be cheap."""
        return True

    def pause_s(self) -> float:
        """Return the time until the next examination. With inf, the result holds until a wake-up."""
        return self.interval_s

    def first_result(self) -> Observation:
        """Return what holds until the first examination has ended."""
        return PENDING if self.awaited_s else CLEAR

    def lapse(self, last: Observation, cause: str) -> Observation:
        """Return what replaces a result that has expired."""
        evidence = f"the node cannot examine the {self.topic}: {cause or 'there is no answer'}"[:EVIDENCE_LENGTH_MAX]
        # A hang must not lift a bar.
        effect = Effect.BARS if bar_among(last.conditions) else self.if_unknown
        return Observation(conditions=(Condition(UNWATCHED, self.topic, evidence, effect, is_certain=False),))

    def wake(self) -> None:
        """Ask for an examination now, or right after the one that is under way."""
        if self.schedule:
            self.schedule.wake()

    def restart(self) -> None:
        """Abandon the examination that is under way, and begin again with `first_result`."""
        if self.schedule:
            self.schedule.restart()

    async def wait_for_look(self) -> None:
        """Wake the source, and wait up to `valid_s` for the end of an examination that begins after this call."""
        if self.schedule:
            with trio.move_on_after(self.valid_s):
                await self.schedule.wait_for_look()

    async def in_thread[*Arguments, T](self, function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        """Run a function that may block. If it hangs, it takes no thread from sources of other classes."""
        return await in_thread(
            function, *arguments, abandon_on_cancel=True, limiter=_threads_of(type(self).__qualname__)
        )


@cache
def _threads_of(_class_name: str) -> trio.CapacityLimiter:
    return trio.CapacityLimiter(THREADS_MAX)


class ServiceSource(Source, ABC):
    """A source with an instance for each service, so that one service's hung disk does not affect the others."""

    follows_changes = True
    """Whether a change of the service's state, definition or scope wakes it."""

    @abstractmethod
    async def examine(self, service: Watched) -> Result: ...


class HostSource(Source, ABC):
    """A source that examines all services at once. It is woken when it begins to concern another one."""

    standbys_max: int | None = None
    """If set, a round covers only so many stopped services, in turn, and a new service is examined by itself."""

    @abstractmethod
    async def examine(self, services: Sequence[Watched]) -> Mapping[str, Result]:
        """Return the results by the services' names. A service that is left out has no condition."""
