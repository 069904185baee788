"""The ring under test: totemd and corosync daemons, a recording client on each node, and fault injection."""

import os
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, closing, nullcontext, suppress
from pathlib import Path

from totemd.client import TotemdClientError, blocking
from totemd.client.protocol import ClientProtocol
from totemd.client.requests import cpg_join
from totemd_chaos.network import filters_of
from totemd_chaos.schedule import CUTS, STORM_PERIOD_S, Action, Fault
from totemd_chaos.stores import Store, stores_of
from totemd_lab import native
from totemd_lab.cluster import View
from totemd_lab.configuration import RingSettings
from totemd_lab.judges import recorder
from totemd_lab.judges.recordings import DaemonRun, Sample, start_recorder
from totemd_lab.loads import compile_client
from totemd_lab.namespaces import STAGGER_S, NamespaceCluster, NamespaceNode, TotemdNode
from totemd_lab.places import LabError, Process, run
from totemd_lab.scarcity import cpu_quota, slow_port

TICK_S = 0.02
LIVES_PER_NODE = 100_000
SAMPLE_PERIOD_S = 2.0
USE_SAMPLES = 5
SHARE_MIN = 0.02
"""The least use from which a CPU quota is computed."""
LEAVE_PATIENCE_S = 20.0
"""Time within which a daemon must exit after a stop request, excluding pauses."""


class ChaosRing:
    """Nodes 1 to n in namespaces; nothing is started by the constructor. Use as a context, or close it."""

    def __init__(self, directory: Path, kinds: str, settings: RingSettings, *, rate_per_s: float, seed: str) -> None:
        self.kinds = kinds
        self.directory = directory
        self.lab = NamespaceCluster(directory, kinds, settings)
        self.runs: list[DaemonRun] = []
        self.committed: dict[Fault, int] = {}
        self.stores: dict[int, Store] = stores_of(self.lab.nodes)
        self._rate_per_s = rate_per_s
        self._seed = seed
        self._held: dict[Action, ExitStack] = {}
        self._slowed: set[int] = set()
        self._current: dict[int, DaemonRun] = {}
        self._recorders: list[Process] = []
        self._in_force: list[Action] = []
        self._start_at: dict[int, float] = {}
        self._last_start = 0.0
        self._guests: dict[Action, object] = {}
        self._sample_at = 0.0
        self._program = (
            compile_client(Path(recorder.__file__).with_name("recorder_cpg.c"), directory, "-lm")
            if "C" in kinds
            else None
        )

    # the daemons

    def start_all(self) -> None:
        """Start every node that does not run."""
        for node in self.lab.nodes:
            if not node.running():
                self._start_at.setdefault(node.nodeid, 0.0)
        self.settle_processes()

    def settle_processes(self, timeout_s: float = LEAVE_PATIENCE_S + 10.0) -> None:
        """Wait until every node that is to run has been started."""
        deadline = time.monotonic() + timeout_s
        while self._start_at and time.monotonic() < deadline:
            self.tick()
            time.sleep(TICK_S)
        if self._start_at:
            raise LabError(f"nodes {sorted(self._start_at)} did not end within {timeout_s} s")

    def tick(self) -> None:
        """Do the periodic work: record exits, start the nodes that are due, and sample resource usage."""
        now = time.monotonic()
        for store in self.stores.values():
            store.tick()
        for node in self.lab.nodes:
            self._note_end(node, now)
        for nodeid, due in sorted(self._start_at.items()):
            node = self.lab.node(nodeid)
            # corosync nodes abort when several nodes join at the same instant.
            spaced = "C" not in self.kinds or now - self._last_start >= STAGGER_S
            if now >= due and spaced and not node.running() and not self._without_interface(nodeid):
                del self._start_at[nodeid]
                self._start(node)
        if now >= self._sample_at:
            self._sample_at = now + SAMPLE_PERIOD_S
            for nodeid, daemon in self._current.items():
                if (sample := self._sample(self.lab.node(nodeid), now)) is not None:
                    daemon.samples.append(sample)

    def _start(self, node: NamespaceNode) -> None:
        node.start()
        self._last_start = time.monotonic()
        daemon = DaemonRun(node.nodeid, node.kind, node.pid, self._last_start)
        self.runs.append(daemon)
        self._current[node.nodeid] = daemon

    def _note_end(self, node: NamespaceNode, now: float) -> None:
        daemon = self._current.get(node.nodeid)
        if daemon is not None and not node.running():
            daemon.ended = now
            daemon.status = node.wait_end(1.0)
            daemon.began = node.kind != "T" or " is node " in node.log_text()
            del self._current[node.nodeid]
            # Restart a daemon that exited unasked like any other; its exit is checked later.
            self._start_at.setdefault(node.nodeid, now + 0.5)

    def _sample(self, node: NamespaceNode, now: float) -> Sample | None:
        if not node.running():
            return None
        with suppress(OSError):
            descriptors = len(os.listdir(f"/proc/{node.pid}/fd"))
            return Sample(now, node.rss_bytes(), descriptors, node.cpu_s())
        return None

    def _without_interface(self, nodeid: int) -> bool:
        return any(action.fault is Fault.INTERFACE and nodeid in action.nodes for action in self._in_force)

    # the recorders

    def start_recorders(self, tag: str, first_life: int) -> list[Path]:
        """Start a recorder on each node. Return their output files in node order."""
        paths = [node.directory / f"recording{tag}" for node in self.lab.nodes]
        for node, path in zip(self.lab.nodes, paths, strict=True):
            life = node.nodeid * LIVES_PER_NODE + first_life
            self._recorders.append(start_recorder(node, path, life, self._rate_per_s, self._seed, cpg=self._program))
        return paths

    def stop_sending(self) -> None:
        """Tell the recorders to stop sending but keep recording."""
        for process in self._recorders:
            process.signal(signal.SIGUSR1)

    def stop_recorders(self) -> list[int]:
        """End the recorders. Returns their exit statuses."""
        for process in self._recorders:
            process.signal(signal.SIGTERM)
        statuses = []
        for process in self._recorders:
            try:
                statuses.append(process.wait(10.0))
            except LabError:
                statuses.append(-1)
            process.close()
        self._recorders.clear()
        return statuses

    # the faults

    def play(
        self,
        schedule: list[Action],
        seconds: float,
        progress: Callable[[str], None],
        around_cut: Callable[[tuple[int, ...]], AbstractContextManager[None]],
    ) -> None:
        """Inject one round's faults. Returns after `seconds`, when some faults may still be active.

        Nodes are cut off inside the context `around_cut(nodes)`.
        """
        begin = time.monotonic()
        ends: list[tuple[float, Action]] = []
        waiting = list(schedule)
        while (now := time.monotonic() - begin) < seconds:
            while waiting and waiting[0].at_s <= now:
                action = waiting.pop(0)
                progress(str(action))
                with around_cut(action.nodes) if action.fault in CUTS else nullcontext():
                    self._begin(action)
                ends.append((action.at_s + action.lasts_s, action))
            for entry in [entry for entry in ends if entry[0] <= now]:
                ends.remove(entry)
                self._end(entry[1])
            self._storm(begin)
            self.tick()
            time.sleep(TICK_S)

    def calm(self) -> None:
        """End all active faults, and wait until every daemon has been started."""
        for action in list(self._in_force):
            self._end(action)
        for node in self.lab.nodes:
            node.signal(signal.SIGCONT)
        for store in self.stores.values():
            store.signal(signal.SIGCONT)
        self.start_all()

    def _begin(self, action: Action) -> None:
        self.committed[action.fault] = self.committed.get(action.fault, 0) + 1
        self._in_force.append(action)
        nodes = [self.lab.node(nodeid) for nodeid in action.nodes]
        match action.fault:
            case Fault.SPLIT | Fault.BRIDGE | Fault.DEAF | Fault.LOSS:
                held = self._held.setdefault(action, ExitStack())
                for one in filters_of(action, self.lab.nodes):
                    held.enter_context(one)
            case Fault.PORT:
                self._slow_ports(action)
            case Fault.QUOTA:
                held = self._held.setdefault(action, ExitStack())
                for daemon in filter(None, map(self._current.get, action.nodes)):
                    held.enter_context(cpu_quota(action.factor * _cpu_share(daemon), daemon.pid))
            case Fault.KILL:
                for node in nodes:
                    self._kill(node, action.lasts_s)
            case Fault.LEAVE:
                self._leave(nodes[0], action.lasts_s)
            case Fault.PAUSE | Fault.STILL | Fault.FROZEN:
                self._stop_and_go(nodes[0])
            case Fault.INTERFACE:
                run(nodes[0].place, ["ip", "link", "set", "eth0", "down"])
            case Fault.CABLE:
                self.lab.plug(nodes[0], up=False)
            case Fault.GUEST:
                self._guests[action] = join_blindly(nodes[0])
            case Fault.STORE:
                for nodeid in action.nodes:
                    self.stores[nodeid].kill(action.lasts_s)
            case Fault.DISK:
                for nodeid in action.nodes:
                    self.stores[nodeid].fill_disk()
            case Fault.STORM:
                pass

    def _end(self, action: Action) -> None:
        self._in_force.remove(action)
        node = self.lab.node(action.nodes[0])
        others = [other for other in self._in_force if other.fault is action.fault and other.nodes == action.nodes]
        match action.fault:
            case Fault.SPLIT | Fault.BRIDGE | Fault.DEAF | Fault.LOSS | Fault.PORT | Fault.QUOTA:
                self._held.pop(action).close()
            case Fault.PAUSE | Fault.STILL | Fault.FROZEN:
                self._stop_and_go(node)
            case Fault.INTERFACE if not others:
                run(node.place, ["ip", "link", "set", "eth0", "up"])
            case Fault.CABLE if not others:
                self.lab.plug(node, up=True)
            case Fault.DISK:
                full = {nodeid for other in self._in_force if other.fault is Fault.DISK for nodeid in other.nodes}
                for nodeid in set(action.nodes) - full:
                    self.stores[nodeid].free_disk()
            case Fault.GUEST:
                self._guests.pop(action, None)
        if action.readmits:
            self._readmit(action.nodes)

    def _slow_ports(self, action: Action) -> None:
        """Limit the action's ports, except those that are slow already."""
        assert action.capacity is not None
        held = self._held.setdefault(action, ExitStack())
        for nodeid in set(action.nodes) - self._slowed:
            held.enter_context(slow_port(self.lab, self.lab.node(nodeid), action.capacity))
            self._slowed.add(nodeid)
            held.callback(self._slowed.remove, nodeid)

    def _readmit(self, nodeids: tuple[int, ...]) -> None:
        """Ask another node to end the quarantine of these. Other faults may prevent that."""
        others = (node for node in self.lab.running() if isinstance(node, TotemdNode) and node.nodeid not in nodeids)
        if (other := next(others, None)) is not None:
            for nodeid in nodeids:
                with suppress(TotemdClientError), blocking.connect(other.socket, timeout_s=0.5) as client:
                    client.readmit(nodeid)

    def _stop_and_go(self, node: NamespaceNode) -> None:
        """Suspend or resume the node's daemon and store according to the active faults."""
        faults = {action.fault for action in self._in_force if node.nodeid in action.nodes}
        node.signal(signal.SIGSTOP if faults & {Fault.PAUSE, Fault.FROZEN} else signal.SIGCONT)
        if node.nodeid in self.stores:
            stands = faults & {Fault.STILL, Fault.FROZEN}
            self.stores[node.nodeid].signal(signal.SIGSTOP if stands else signal.SIGCONT)

    def _storm(self, begin: float) -> None:
        """Kill and immediately restart the target of a restart storm once it has run for STORM_PERIOD_S."""
        for action in self._in_force:
            daemon = self._current.get(action.nodes[0])
            if action.fault is Fault.STORM and daemon and time.monotonic() - daemon.started >= STORM_PERIOD_S:
                self._kill(self.lab.node(action.nodes[0]), 0.0)

    def _kill(self, node: NamespaceNode, away_s: float) -> None:
        daemon = self._current.get(node.nodeid)
        if daemon is None:
            return
        daemon.asked.add(signal.SIGKILL)
        node.kill()
        self._start_at[node.nodeid] = time.monotonic() + away_s
        self._note_end(node, time.monotonic())

    def _leave(self, node: NamespaceNode, away_s: float) -> None:
        daemon = self._current.get(node.nodeid)
        if daemon is None:
            return
        daemon.asked.add(signal.SIGTERM)
        daemon.terminated = daemon.terminated or time.monotonic()
        node.signal(signal.SIGTERM)
        self._start_at[node.nodeid] = time.monotonic() + away_s

    # queries

    def whole(self) -> View | None:
        """Return the common view if every node reports the same ring with full membership, otherwise None."""
        views = set(self.views())
        view = views.pop()
        return view if not views and view is not None and len(view.members) == len(self.lab.nodes) else None

    def views(self) -> list[View | None]:
        """Return each node's view of the cluster."""
        return [_view(node) for node in self.lab.nodes]

    def close(self) -> None:
        """Kill everything. Idempotent."""
        for process in self._recorders:
            process.close()
        with closing(self.lab):
            # Unlike a namespace, a quota's cgroup would outlive this process.
            for action in [action for action in self._held if action.fault is Fault.QUOTA]:
                self._held.pop(action).close()


def _cpu_share(daemon: DaemonRun) -> float:
    """Return the share of a CPU that the daemon has used lately."""
    samples = daemon.samples[-USE_SAMPLES:]
    if len(samples) < 2:
        return SHARE_MIN
    return max(SHARE_MIN, (samples[-1].cpu_s - samples[0].cpu_s) / (samples[-1].time - samples[0].time))


def _view(node: NamespaceNode) -> View | None:
    if isinstance(node, TotemdNode) and (native.status(node.socket) or {}).get("ring_state") != "operational":
        # A node in gather still reports its previous ring, and may end up alone.
        return None
    try:
        return node.view()
    except subprocess.TimeoutExpired:
        # corosync did not answer its own tool.
        return None


def join_blindly(node: NamespaceNode) -> object:
    """Join the group with a client that never reads. Dropping the returned object disconnects it."""
    if not isinstance(node, TotemdNode):
        return None
    connection = recorder.connect(str(node.socket))
    if connection is not None:
        protocol = ClientProtocol("guest")
        with suppress(OSError):
            connection.setblocking(False)
            connection.send(protocol.hello() + protocol.request(cpg_join(recorder.GROUP.encode()))[1])
    return connection
