"""A simulated totemd-services process, which runs the real failover logic.

The totemd, totemd-files and systemd that it talks to are simulated too.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from math import inf
from random import Random
from typing import Any, Final

from simulator.process import Guest
from simulator.services.checker import OwnerChecker, WaitChecker
from simulator.services.fencing import FenceAgents
from simulator.services.files import is_writable, read
from simulator.services.systemd import SimulatedWorkload, Systemd
from simulator.simulation import Daemon
from simulator.stores import IPC_LATENCY_S, TIMEOUT_S, FileChecker
from totemd.documents import decode
from totemd.errors import ServiceError
from totemd.files.core.operations import Change
from totemd.files.core.steps import Put
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.paths import OWNERS
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.node.runner import CRASHES_MAX, Runner
from totemd.ha.core.ports import Answered, Power, Purpose
from totemd.host.shortage.crashes import RECENT_S
from totemd.ids import NodeId
from totemd.naming import node_name
from totemd.ownership.marks import NO_MARK, ORDER_ENTRY
from totemd.ownership.rules import Contender, Done, LeaseState, OwnerRecord
from totemd.ownership.runners import RUNNER_ENTRY, RUNNERS
from totemd.services.cpg import EndpointState

PID: Final = 3_000_000
POLL_TIMEOUT_S: Final = 2.0
RESTART_S: Final = 0.2
WATCH_S: Final = 0.01, 0.2
"""The minimum and maximum seconds between two polls of the shared files by a simulated totemd-services."""
LOST_REPLIES: Final = 0.05
"""The fraction of file writes for which the simulated totemd-services gets no acknowledgement.

This fault is not injected in simulations that check time limits.
"""


class SimulatedRunner:
    """A simulated totemd-services process, which starts and stops highly available services on one node.

    Implements `totemd.ha.core.ports.Host`.
    """

    def __init__(
        self,
        systemd: Systemd,
        lives: Mapping[NodeId, Daemon],
        files: FileChecker,
        checker: OwnerChecker,
        agents: FenceAgents,
        number: int,
        make_workload: Callable[..., SimulatedWorkload],
    ) -> None:
        self._sim = systemd.sim
        self._systemd = systemd
        self._lives = lives
        self._files = files
        self._checker = checker
        self._agents = agents
        self._make_workload = make_workload
        self._random = Random(f"{self._sim.schedule.seed} runner {number}")
        self._me = Contender(f"r{number}", systemd.host.nodeid, f"m{systemd.host.nodeid}")
        is_unstable = sum(at > systemd.now - RECENT_S for at in systemd.crashes) >= CRASHES_MAX
        unstable_until = systemd.now + RECENT_S if is_unstable else -inf
        self._core = Runner(self._me, self, f"b{systemd.boots}", unstable_until=unstable_until)
        self.workloads: dict[str, SimulatedWorkload] = {}
        self.alive = True
        self.hangs_until = self.restart_at = 0.0
        self.lag_s = 0.0
        """The longest extra delay of a read or write of the shared files."""
        self.order = NO_MARK
        """What `totemctl cluster shutdown` has set on this node."""
        self._has_watchdog = False
        self._exited: Callable[[], None] = lambda: None
        self._endpoint = Guest()
        self._snapshot: Snapshot | None = None
        self._read_version = -1
        self._lease = LeaseState()
        self._step_at = inf
        self._waits = WaitChecker(self._sim, self._me.nodeid)
        self._poll()
        self._watch()

    def _later(self, seconds: float, action: Callable[[], object], *, steps: bool = True) -> None:
        """Schedule `action` to run in `seconds`. If the simulated process hangs, `action` waits until it resumes.

        If `steps` is true, the failover logic (`Runner.step`) runs after `action`.
        """

        def run() -> None:
            if self.alive and self._sim.now < self.hangs_until:
                self._systemd.after(self.hangs_until - self._sim.now + self._random.uniform(*IPC_LATENCY_S), run)
            elif self.alive:
                try:
                    action()
                    if steps:
                        self._step()
                except Exception as error:
                    self._sim.report_exception(self._me.nodeid, error)
                    self.kill(inf)

        self._systemd.after(seconds, run)

    def _soon(self, action: Callable[[], None]) -> None:
        self._later(self._random.uniform(*IPC_LATENCY_S), action)

    def _step(self) -> None:
        now = self._systemd.now
        due = self._core.step(now)
        if self._core.feeds_until is not None:
            self._systemd.feeds_until = self._core.feeds_until
        if self._core.shutdown.may_exit:
            self.kill(self.restart_at - self._sim.now)
            self._systemd.crashes = []
            self._exited()
        elif not now < self._step_at <= due:
            self._step_at = due
            self._later(due - now, lambda: None)

    def kill(self, restart_s: float = RESTART_S) -> None:
        """Kill this simulated process. A replacement starts after `restart_s` seconds."""
        if self.alive:
            self.alive, self.restart_at = False, self._sim.now + restart_s
            self._systemd.crashes.append(self._systemd.now)
            self._systemd.runner_ended(had_watchdog=self._has_watchdog)
            self._disconnect()

    def leave(self, restart_s: float) -> None:
        """Shut down this simulated process cleanly. A replacement starts after `restart_s` seconds."""
        self.restart_at = self._sim.now + restart_s
        self._soon(self._core.leave)

    def shut_down(self, exited: Callable[[], None]) -> None:
        """Begin the host's shutdown, which `exited` continues."""
        self.restart_at, self._exited = inf, exited
        self._systemd.is_stopping = True
        self._soon(partial(self._core.leave, purpose=Purpose.SHUTDOWN))

    def expect_restart(self) -> None:
        """Announce a restart of this node's daemon."""
        self._soon(lambda: self._core.expect_restart(self._systemd.now))

    # The daemon

    def _in_daemon(self, action: Callable[[Daemon], None], done: Callable[[], None] = lambda: None) -> None:
        sim, host, life = self._sim, self._systemd.host, self._lives[self._me.nodeid]
        if life.alive and host.busy_until > sim.now:
            sim.at(host.free_at(sim.now), self._in_daemon, action, done)
            return
        with suppress(ServiceError):
            life.call(partial(action, life))
        done()

    def _disconnect(self) -> None:
        endpoint = self._endpoint
        self._endpoint = Guest()

        def disconnect(life: Daemon) -> None:
            life.node.cpg.disconnect(endpoint)
            assert life.node.api.entries is not None
            life.node.api.entries.forget(endpoint)

        self._sim.at(self._sim.now, self._in_daemon, disconnect)

    def _send_signals(self, life: Daemon) -> None:
        entries, entry = life.node.api.entries, self._core.entry()
        assert entries is not None
        if entries.records.client_entries.get(RUNNER_ENTRY) != entry:
            entries.put(self._endpoint, RUNNER_ENTRY, entry, lambda: None)
        if self.order and ORDER_ENTRY not in entries.records.client_entries:
            entries.put(self._endpoint, ORDER_ENTRY, bytes([self.order.value]), lambda: None)

    def _poll(self) -> None:
        sent_at = self._systemd.now
        reply: dict[str, Any] = {}

        def handle(life: Daemon) -> None:
            node = life.node
            assert node.api.contenders is not None
            if self.alive:
                node.set_time(node.now)
                if node.cpg.state(self._endpoint) is EndpointState.UNJOINED:
                    node.cpg.join(self._endpoint, RUNNERS + self._me.instance.encode(), PID)
                marks = self._core.marks()
                reply.update(node.api.contenders.poll(self._endpoint, RUNNERS, POLL_TIMEOUT_S, self._disconnect, marks))
                self._send_signals(life)

        def replied() -> None:
            has_quorum = self._lease.present is not None
            self._lease = LeaseState(**reply)
            self._waits.polled(self._core.services, self._systemd.now, has_quorum=has_quorum)
            self._core.polled(self._lease, sent_at, self._systemd.now)
            self._later(self._core.poll_s, self._poll, steps=False)

        self._in_daemon(handle, partial(self._soon, replied))

    # The store

    def _watch(self) -> None:
        store, read_at = self._files.stores[self._me.nodeid], self._systemd.now
        again = partial(self._later, self._random.uniform(*WATCH_S), self._watch, steps=False)
        if store.is_frozen or not is_writable(store) or store.replica.reads.view.version == self._read_version:
            again()
            return
        self._read_version = store.replica.reads.view.version
        self._snapshot = snapshot = read(store, self._snapshot)

        def received() -> None:
            self._core.observe(snapshot, read_at, self._systemd.now)
            again()

        self._lagging(partial(self._soon, received))

    def _lagging(self, action: Callable[[], object]) -> None:
        if self.lag_s and not self._sim.is_calm:
            self._later(self._random.uniform(self.lag_s / 2, self.lag_s), action, steps=False)
        else:
            action()

    def write(self, path: str, data: bytes, if_version: int | None, done: Done) -> None:
        directory, _, name = path.rpartition("/")
        new = decode(OwnerRecord, data) if directory == OWNERS else None
        if new is not None:
            self._checker.submitted(name, self._core.services[name].ownership.record, new)
        is_lost = self._random.random() < LOST_REPLIES and not (self._sim.schedule.locks or self._sim.is_calm)
        waiting = [done]

        def finish(version: int) -> None:
            if waiting:
                self._read_version = -1
                if new is not None and version:
                    self._checker.acknowledged(name, new)
                waiting.pop()(version, self._systemd.now)

        change = Change((Put(path, data, if_version),))
        store = self._files.stores[self._me.nodeid]

        def answered(version: int) -> None:
            self._soon(partial(finish, 0 if is_lost else version))

        self._lagging(partial(store.change, change, answered))
        self._later(TIMEOUT_S if store.alive else 0.0, partial(finish, 0))

    # systemd

    def workload(self, name: str, definition: Definition) -> SimulatedWorkload:
        def later(seconds: float, action: Callable[[], None]) -> None:
            def run() -> None:
                action()
                self._core.workload_changed(name)

            self._later(seconds, run)

        self.workloads[name] = self._make_workload(self._systemd, name, definition, later, self.kill)
        return self.workloads[name]

    def feed_watchdog(self, timeout_s: int) -> str:
        self._has_watchdog = True
        self._systemd.feed_watchdog(timeout_s)
        return ""

    def call_agent(self, nodeid: NodeId, action: str, deadline: float, done: Answered) -> Callable[[], None]:
        def answered(power: Power) -> None:
            self._soon(lambda: done(power, "a simulated fault" * (power is Power.UNKNOWN), self._systemd.now))

        return self._agents.call(self._systemd, lambda: self._lease, nodeid, action, deadline, answered)

    def label(self, nodeid: NodeId) -> str:
        return node_name(nodeid, "")

    def note(self, name: str, event: str, text: str) -> None:
        if event == "stopped" and self.workloads[name].purpose is Purpose.DEADLINE:
            self._checker.forced(self._me.nodeid, name)
        if self._sim.trace is not None:
            self._sim.trace.line(self._sim.now, self._me.nodeid, f"service {name} {event}: {text}")

    def stored_warnings(self, name: str) -> tuple[Condition, ...]:
        return self._systemd.warnings.get(name, ())

    def store_warnings(self, name: str, warnings: tuple[Condition, ...]) -> None:
        self._systemd.warnings[name] = warnings

    def log_bug(self, name: str, error: Exception) -> None:
        raise error
