"""Tracks the state of one service on this host, and carries out its starts and stops (OWN-16, OWN-17)."""

from typing import Final

from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.ports import Host, Purpose, Stop
from totemd.ha.core.timer import Timer
from totemd.ids import NodeId
from totemd.ownership.states import INACTIVE, SUPERVISED, TOLD_TO_STOP, TRANSITIONS, State, observed
from totemd.record import replace

SLOW_START_S: Final = 1.0
"""A start that takes this long is worth a write that says what it waits for."""


class LocalCopy:
    """What this host has of a service. It makes each transition and notes it in the history. Others decide when."""

    def __init__(self, host: Host, name: str, definition: Definition, timer: Timer) -> None:
        self._host = host
        self._name = name
        self._timer = timer
        self.workload = host.workload(name, definition)
        """Controls the units and addresses."""
        self.state = State.UNKNOWN
        """The state as of the last step. The workload may have moved on since."""
        self.entered_at = 0.0
        """When that state began."""
        self.stop: Stop | None = None
        """The stop that is under way, has failed, or has left the service HALTED."""
        self.placed_reason = ""
        """Why the service is on this node."""
        self.start_details = ""
        """What only the history adds to that, for the present start."""
        self.has_started = False
        """Whether this host has started these units and addresses, and has kept the service since."""
        self.has_come_up = False
        """Whether the last start has succeeded."""
        self.is_taken_over = False
        """Whether it runs since an earlier runner has started it, and this one has yet to see it up."""
        self.is_stop_forced = False
        """Whether the present stop is due to lost quorum or a shutdown, so that the host was being lost anyway."""
        self._last_stop_reason = ""
        """Why the service last stopped during its present stay on this node."""

    @property
    def stop_reason(self) -> str:
        """Why the service was told to stop; empty if it was not."""
        return self.stop.reason if self.stop else ""

    @property
    def has_refused_move(self) -> bool:
        """Whether a stop for a move has ended with the service still here."""
        return self.state is State.HALTED and self.stop is not None and self.stop.purpose is Purpose.MOVE

    def _enter(self, state: State) -> None:
        before = self.state
        if state is before:
            return
        assert state in TRANSITIONS[before], f"service {self._name} cannot go from {before} to {state}"
        self.state = state
        self.entered_at = self._timer.now
        if state is State.RUNNING:
            self.has_come_up = True
        self._note_change(before)
        self.is_taken_over &= state in (State.FOUND, State.STARTING)
        if state not in TOLD_TO_STOP:
            self.stop = None

    def _note_change(self, before: State) -> None:
        was_active = before not in INACTIVE and before is not State.UNKNOWN
        has_stopped = was_active and self.state in INACTIVE
        has_halted = self.state is State.HALTED and not self.has_refused_move
        if self.state is State.RUNNING and before is not State.PAUSED:
            event = "stayed" if self.is_taken_over else "started"
            self._host.note(self._name, event, self.placed_reason + self.start_details)
        elif self.state is State.BLOCKED:
            self._host.note(self._name, "blocked", self.workload.detail)
        elif has_stopped or has_halted:
            self._host.note(self._name, "stopped", self.stop_reason)

    def observe(self, *, is_owner: bool) -> None:
        """Follow what the host reports."""
        self._enter(observed(self.state, self.workload.state, is_owner=is_owner))
        assert not (self.state in INACTIVE and self.workload.observation.is_present), "OWN-6: a part is still active"

    def replace_workload(self, definition: Definition) -> None:
        """Manage the units and addresses of `definition` from now on."""
        assert self.state in INACTIVE, "nothing would stop the former units"
        self.workload.close()
        self.workload = self._host.workload(self._name, definition)
        self.has_started = False
        self._enter(State.UNKNOWN)

    def end_stay(self) -> None:
        """Take note that the service is not this host's, so that the next start is no restart."""
        self.has_started = False
        self._last_stop_reason = ""

    def why_starting(self) -> str:
        """Say what a start waits for, or else what has led to it."""
        is_slow = self.state is State.STARTING and self._timer.reached(self.entered_at + SLOW_START_S)
        obstacle = self.workload.detail if is_slow else ""
        cause = self._last_stop_reason and f"it is starting again because {self._last_stop_reason}"
        return "; ".join(filter(None, (obstacle, cause))) or self.placed_reason

    def begin_adoption(self) -> None:
        """Keep what was found, until it is started as this runner's own."""
        self._enter(State.ADOPTING)

    def take_over(self) -> None:
        """Count what an earlier runner has started as this one's own."""
        if not self.has_started:
            self.entered_at = self._timer.now
        self.has_started = True
        self.is_taken_over = True

    def start(self, token: int) -> None:
        """Start what is not active yet, with the owner's fencing token."""
        assert token, "only the owner starts a service"
        self._enter(State.STARTING)
        self.has_started = True
        self.has_come_up = False
        self.start_details = ""
        self.workload.start(token)

    def begin_stop(self, stop: Stop) -> bool:
        """Stop whatever is active. Return False if that changes nothing."""
        if self.state in INACTIVE or self.state in (State.UNKNOWN, State.BLOCKED):
            return False
        if self.stop is not None and not _overtakes(stop.purpose, self.stop.purpose):
            return False
        if self.has_come_up and self.state in SUPERVISED:
            # A new claim brings its own reason, so this shows only if the service starts again in place.
            self.placed_reason = f"it started again after a stop: {stop.reason}"
        self._enter(State.STOPPING)
        self.stop = stop
        self._last_stop_reason = stop.reason
        self.workload.stop(stop.purpose)
        return True

    def note_pressure(self, *, is_forced: bool) -> None:
        """Update `is_stop_forced`. Once it is set, it lasts for as long as the stop does, or its failure."""
        if self.state is State.STOPPING:
            self.is_stop_forced |= is_forced
        elif self.state is not State.BLOCKED:
            self.is_stop_forced = False

    def begin_migration(self, reason: str, target: NodeId, *, must_leave: bool) -> None:
        """Copy the guests' memory to `target`, and then stop."""
        assert self.state is State.RUNNING
        self._enter(State.STOPPING)
        self.stop = Stop(Purpose.MOVE, reason)
        self.workload.migrate(target, must_leave=must_leave)

    def note_refusal(self, cause: str) -> None:
        """Say why the service stays, although it was to move."""
        self.placed_reason = f"a move was refused: {cause}"
        # In any other state, the history gets the reason with the start.
        if self.state in (State.RUNNING, State.PAUSED):
            self._host.note(self._name, "stayed", self.placed_reason)

    def give_up_move(self, cause: str) -> None:
        """Turn a refused move into a restart on this node."""
        assert self.has_refused_move
        self.note_refusal(cause)
        self.stop = Stop(Purpose.RESTART, self.placed_reason)

    def kill_at(self, moment: float) -> None:
        """Kill what a stop has left, once `moment` has come."""
        if self.state not in (State.STOPPING, State.BLOCKED) or not self._timer.reached(moment):
            return
        self.workload.kill()
        if self.stop and not self.stop.is_killed:
            reason = f"it was killed before it had stopped cleanly: {self.stop.reason}"
            self.stop = replace(self.stop, reason=reason, is_killed=True)
            self._host.note(self._name, "failed", reason)


def _overtakes(new: Purpose, current: Purpose) -> bool:
    """A stop for a restart gives way to any other, and any stop to one for the deadline (OWN-17)."""
    if new is current:
        return False
    return current is Purpose.RESTART or new is Purpose.DEADLINE
