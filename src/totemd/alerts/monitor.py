"""The long-running monitor that follows the cluster through the local daemon and passes alerts to the handlers."""

import json
import os
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio

from totemd.admin.monitoring.state import store_socket
from totemd.alerts.document import document
from totemd.alerts.policy import Alert, AlertPolicy
from totemd.alerts.programs import Outcome, outcome_lines
from totemd.client import Client, Subscription, open_client
from totemd.client.errors import CannotConnect, ConnectionLost
from totemd.client.records import HistoryEvent, MembersChanged, Node, Status, WatchEvent
from totemd.diagnosis.finding import found
from totemd.diagnosis.health.measure import measure
from totemd.diagnosis.health.registry import evaluate, without_daemon
from totemd.diagnosis.names import counted, names_or_addresses
from totemd.elapsed import SKEW_S, ClockSteps
from totemd.errors import MachineError, OperatorError, printable
from totemd.ha.core.model.snapshot import Snapshot
from totemd.host.clock import boot_time
from totemd.host.resources import read_boot_id
from totemd.ipc.native.access import ALERTS
from totemd.record import replace
from totemd.services.history.event import EventKind

EVENTS: Final = 1000
"""The number of recent history events that the monitor keeps to diagnose problems.

`totemctl why` uses the same number.
"""

RECONNECT_S: Final = 5.0
"""The delay before the alert monitor reconnects to the daemon, or to the service that runs the handlers."""

REPLY_TIMEOUT_S: Final = 30.0

TRIES: Final = 3

WAITING_MAX: Final = 100
"""The maximum number of alerts queued for the handlers."""

STATE_AGE_MAX_S: Final = 3600.0
"""The maximum age of the monitor's state file. An older one is ignored, unless a corrected clock makes it young."""

CORRECTION_WAIT_S: Final = 900.0
"""For how long after a boot a state from the future waits for the clock to be set. A late alert beats a lost one."""

SAVED_S: Final = 600.0

STAGGER_S: Final = 0.02
"""An event wakes all monitors. Each waits this long per member before it, so that only the first one asks."""
REST_FACTOR: Final = 4
REST_MAX_S: Final = 3.0
"""A run of the checks is followed by a rest in proportion to its CPU time: a failover brings hundreds of events."""

type HandOver = Callable[[Mapping[str, Any]], Awaitable[tuple[Outcome, ...]]]


class AlertMonitor:
    """The alert monitor, which watches the cluster through the local daemon and passes alerts to the handlers."""

    def __init__(self, file: Path, hand_over: HandOver, log: Callable[[str], None]) -> None:
        """Create an alert monitor that saves its state in `file`, and calls `hand_over` to deliver each alert."""
        self._file = file
        self._deliver = hand_over
        self._log = log
        self._policy: AlertPolicy | None = None
        self._connected = False
        self._snapshot: tuple[Status, Mapping[int, str]] | None = None
        """The daemon's most recent status reply, and the node names by node id."""
        self._events: deque[HistoryEvent] = deque(maxlen=EVENTS)
        self._service_files: Snapshot | None = None
        self._steps = ClockSteps()
        self._are_dates_stale = False
        """Whether the clock has stepped since the daemon dated `_events`."""
        self._waiting: deque[Mapping[str, Any]] = deque()
        self._changed, self._work = trio.Event(), trio.Event()
        self._set_aside: Mapping[str, Any] | None = None
        """The state file's content, if it seemed too old at startup, or from the future."""
        self._saved = ""
        self._saved_at = 0.0
        self._sent = self._failed = 0

    def summary(self) -> str:
        """Return the status line for `systemctl status`."""
        state = "monitoring the cluster" if self._connected else "the totemd daemon does not answer"
        return f"{state}; {counted(self._sent, 'alert')} sent, {counted(self._failed, 'handler run')} failed"

    async def run(self, socket: str | None) -> None:
        """Monitor the cluster and deliver alerts until cancelled, reconnecting whenever the daemon is lost.

        Raise Refused if the daemon denies access to this user.
        """
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._deliver_queued)
            while True:
                try:
                    async with open_client(socket, name="totemd-alerts") as client:
                        await self._follow(client, socket)
                except CannotConnect, ConnectionLost:
                    pass
                except BaseExceptionGroup as group:
                    # Reconnect if the tasks failed only because the connection was lost. Propagate anything else.
                    _, others = group.split(ConnectionLost)
                    if others is not None:
                        raise others from None
                self._connected = False
                self._evaluate_without_daemon()
                await trio.sleep(RECONNECT_S)

    # Following the cluster

    def _now(self) -> float:
        """Return the time of day, after telling the policy of any step."""
        now = time.time()
        step_s = self._steps.observe(now, boot_time())
        if step_s and self._policy is not None:
            self._policy.clock_stepped(step_s)
            self._are_dates_stale = True
        if self._set_aside is not None and self._policy is not None:
            self._restore(self._policy, now)
        return now

    async def _follow(self, client: Client, socket: str | None) -> None:
        if self._policy is None:
            self._policy = AlertPolicy(client.welcome.nodeid)
            self._restore(self._policy, self._now())
        policy = self._policy
        policy.set_monitors((), self._now())
        self._connected = True
        async with client.history_track() as events, trio.open_nursery() as nursery:
            self._events = deque(await client.history(limit=EVENTS), EVENTS)
            nursery.start_soon(self._collect_events, events)
            joined = False
            while True:
                used_s = time.process_time()
                await self._evaluate(client, policy, socket)
                rest_s = min(REST_MAX_S, REST_FACTOR * (time.process_time() - used_s))
                if not joined and policy.may_send_alerts(self._now()):
                    joined = True
                    nursery.start_soon(self._track_monitors, client, policy)
                with trio.move_on_after(policy.next_check_s(self._now())):
                    await trio.sleep(rest_s)
                    await self._changed.wait()
                await trio.sleep(self._stagger_s())
                self._changed = trio.Event()

    def _stagger_s(self) -> float:
        if self._snapshot is None:
            return 0.0
        status, _ = self._snapshot
        return STAGGER_S * sum(member.nodeid < status.nodeid for member in status.members)

    async def _collect_events(self, events: Subscription[WatchEvent]) -> None:
        async for event in events:
            assert isinstance(event, HistoryEvent)
            if event.kind in (EventKind.TOKEN_WRITE, EventKind.USER_CHANGE):
                # It says nothing about health, and would make every node run its checks.
                continue
            # The clock may be right again by the next evaluation.
            self._now()
            if all((event.node, event.number) != (each.node, each.number) for each in self._events):
                self._events.append(event)
            self._changed.set()

    async def _renew_dates(self, client: Client) -> None:
        self._are_dates_stale = False
        self._events.clear()
        stored = await client.history(limit=EVENTS)
        # More events may have arrived meanwhile.
        by_number = {(event.node, event.number): event for event in (*stored, *self._events)}
        self._events = deque(by_number.values(), EVENTS)

    async def _track_monitors(self, client: Client, policy: AlertPolicy) -> None:
        async with client.join(ALERTS) as group:
            async for event in group:
                if isinstance(event, MembersChanged):
                    self._enqueue(policy.set_monitors([member.nodeid for member in event.members], self._now()))

    async def _evaluate(self, client: Client, policy: AlertPolicy, socket: str | None) -> None:
        status, nodes = await _ask(client)
        measuring = partial(
            measure,
            status,
            nodes,
            (),
            daemon_socket=socket,
            store_socket=store_socket(socket),
            probe=False,
            routine=True,
            service_files=self._service_files,
        )
        state = await trio.to_thread.run_sync(measuring, abandon_on_cancel=True)
        self._service_files = state.service_files
        # Measuring a stalled ring takes seconds, in which the membership may have changed.
        status, nodes = await _ask(client)
        now = self._now()
        if self._are_dates_stale:
            await self._renew_dates(client)
            self._changed.set()
            return
        events = tuple(sorted(self._events, key=lambda event: event.time))
        state = replace(state, time=now, status=status, nodes=nodes, events=events)
        self._snapshot = status, names_or_addresses(nodes)
        self._enqueue(policy.evaluate(status, nodes, events, state.time, evaluate(state)))
        self._save()

    def _evaluate_without_daemon(self) -> None:
        if self._policy is None or self._snapshot is None:
            return
        status, names = self._snapshot
        self._snapshot = replace(status, quorate=False), names
        results = without_daemon(found("daemon.gone", node=status.nodeid))
        self._enqueue(self._policy.evaluate(status, (), (), self._now(), results))
        self._save()

    def _enqueue(self, alerts: Iterable[Alert]) -> None:
        for alert in alerts:
            assert self._snapshot is not None
            self._waiting.append(document(alert, *self._snapshot))
            if len(self._waiting) > WAITING_MAX:
                self._log(f"too many pending alerts; dropped: {_line(self._waiting.popleft())}")
            self._work.set()

    # Running the handlers

    async def _deliver_queued(self) -> None:
        """Deliver the queued alerts one at a time. Each stays in the queue until its handlers have finished."""
        while True:
            while not self._waiting:
                self._work = trio.Event()
                await self._work.wait()
            alert = self._waiting[0]
            self._log(_line(alert))
            for attempt in range(TRIES):
                try:
                    outcomes = await self._deliver(alert)
                except (MachineError, OperatorError) as error:
                    self._log(f"cannot deliver alerts: {error}")
                    self._failed += 1
                    if isinstance(error, OperatorError) or attempt == TRIES - 1:
                        break
                    await trio.sleep(RECONNECT_S)
                else:
                    for line in outcome_lines(outcomes):
                        self._log(line)
                    self._failed += sum(bool(outcome.problem) for outcome in outcomes)
                    if any(not outcome.problem for outcome in outcomes):
                        self._sent += 1
                    break
            with suppress(ValueError):
                self._waiting.remove(alert)
            self._save()

    # Persistent state

    def _restore(self, policy: AlertPolicy, now: float) -> None:
        try:
            state = self._set_aside or json.loads(self._file.read_text())
            self._set_aside = None
            age_s, step_s = _since_saved(state, now)
            is_age_unknown = not _is_of_this_boot(state) and step_s < -SKEW_S
            if age_s >= STATE_AGE_MAX_S or (is_age_unknown and boot_time() < CORRECTION_WAIT_S):
                self._set_aside = state
                return
            earlier = AlertPolicy(0)
            earlier.restore(state)
            earlier.clock_stepped(step_s)
            present = policy.state()
            policy.restore({part: rows + present[part] for part, rows in earlier.state().items()})
            unsent = [alert for alert in state["waiting"] if alert not in self._waiting]
            self._waiting.extendleft(reversed(unsent))
            self._set_aside = state.get("set_aside")
            self._work.set()
        except FileNotFoundError:
            pass
        except (OSError, ValueError, LookupError, TypeError) as error:
            self._log(f"cannot use the state file {self._file}, so alerts may be repeated: {error}")

    def _save(self) -> None:
        if self._policy is None:
            return
        now = self._now()
        state: dict[str, object] = {**self._policy.state(), "waiting": [*self._waiting]}
        if self._set_aside is not None and boot_time() < STATE_AGE_MAX_S:
            state["set_aside"] = {**self._set_aside, "set_aside": None}
        text = json.dumps(state)
        if text == self._saved and boot_time() < self._saved_at + SAVED_S:
            return
        temporary = self._file.with_suffix(".new")
        try:
            temporary.write_text(json.dumps({**state, "saved": now, "boot": read_boot_id(), "uptime_s": boot_time()}))
            os.replace(temporary, self._file)
        except OSError as error:
            # Carry on, because a full disk may be the very problem to alert about.
            self._log(f"cannot write {self._file}, alerts may be repeated after a restart: {error.strerror}")
        self._saved, self._saved_at = text, boot_time()


def _is_of_this_boot(state: Mapping[str, Any]) -> bool:
    return bool(state.get("boot")) and state["boot"] == read_boot_id()


def _since_saved(state: Mapping[str, Any], now: float) -> tuple[float, float]:
    """Return the age of a saved state, and the step that the clock has made since."""
    if _is_of_this_boot(state):
        steps = ClockSteps()
        steps.observe(state["saved"], state["uptime_s"])
        return boot_time() - state["uptime_s"], steps.observe(now, boot_time())
    # Only the date tells for how long the host was off.
    by_date_s = now - state["saved"]
    at_least_s = boot_time() if state.get("boot") else 0.0
    return max(by_date_s, at_least_s), min(by_date_s, 0.0)


async def _ask(client: Client) -> tuple[Status, tuple[Node, ...]]:
    with trio.move_on_after(REPLY_TIMEOUT_S):
        return await client.status(), await client.nodes()
    raise ConnectionLost(f"the daemon has not answered within {REPLY_TIMEOUT_S:g} s")


def _line(alert: Mapping[str, Any]) -> str:
    return f"{alert['state']}: {printable(str(alert['sentence']))}"
