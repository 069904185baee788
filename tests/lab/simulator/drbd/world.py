"""Two hosts with a DRBD disk under generated faults, and the judge of their data."""

from collections.abc import Callable

from simulator.drbd.administrator import follow_advice
from simulator.drbd.hangs import HangWatch
from simulator.drbd.kernel import Disk, Kernel, Link, pair
from simulator.drbd.partition import loser
from simulator.drbd.poweroff import Poweroff
from simulator.drbd.server import Process, Server
from simulator.drbd.site import Site
from simulator.schedules.drbd_runs import RECOVERY_S
from simulator.schedules.schedule import DRBD_VERBS, Action, Schedule
from simulator.trace import Trace
from totemd.errors import ConfigError


class DrbdWorld(Site):
    """One run. The judge sees the disks and the acknowledged writes, and never the record's content."""

    def __init__(self, schedule: Schedule, trace: Trace | None) -> None:
        if schedule.nodes != 2 or any(action.verb not in DRBD_VERBS for action in schedule.actions):
            raise ConfigError("a schedule with drbd_ actions needs 'nodes 2', and can have no other actions")
        super().__init__(schedule, trace)
        self.servers: list[Server] = [Server(self, kernel) for kernel in pair()]
        self.settled_s: float | None = None
        self.figures: dict[str, float] = {}
        self._planned: list[Action] = []
        self._haste = self.random.choice((0.0, 0.1, 0.25))
        """The chance that an event in a kernel brings the next fault forward, into the middle of a transition."""
        self._due: set[Server] = set()
        self._lost_only_disk = self._is_split = False

    def play(self) -> None:
        """Inject the faults, repair them, and prove the redundancy by cutting the owner's power, or by a poweroff."""
        actions = self.schedule.actions
        for server in self.servers:
            self._boot(server)
        if not self._recovers("starts", self._is_redundant):
            return
        begin = self.now
        self._planned = list(actions)
        self._administer()
        for action in actions:
            self.at(begin + action.at_s, self._strike, action)
        *ends, end = sorted(begin + action.at_s + float(action.arguments[0]) for action in actions)
        if max([begin + actions[-1].at_s, *ends]) < end - RECOVERY_S:
            self.run_until(end - RECOVERY_S)
            self._recovers("survives one fault")
        self.run_until(end)
        if self._recovers("redundant after repairs", self._is_redundant):
            self.settled_s = self.now - end
            if self.schedule.seed % 4 == 3:
                Poweroff(self, self.servers).play()
                return
            self.inject("power", self.owner, 2 * RECOVERY_S)
            self._recovers("ready is promotable")

    # The judge

    @property
    def _acknowledged(self) -> int:
        return self.servers[0].kernel.acknowledged | self.servers[1].kernel.acknowledged

    def _recovers(self, promise: str, condition: Callable[[], bool] = lambda: True) -> bool:
        """Require that a new write is acknowledged in time, and that `condition` holds."""
        new = self.next_write()
        held = self.run_until(self.now + RECOVERY_S, lambda: self._acknowledged > new and condition())
        if not held and self.unrecorded_resyncs >= 2 and self._is_in_sync() and not self.owner:
            # A documented gap: the disks look replaced, and the service waits for a command.
            self.figures["unrecorded resyncs that need a command"] = self.unrecorded_resyncs
        elif not held and self._is_split:
            self.figures["returns of the only current disk that need a command"] = 1
        elif not held and not self.violations:
            self._violated(promise, f"still waiting after {RECOVERY_S:g} s")
        return held and not self.violations

    def _is_redundant(self) -> bool:
        owner = self.servers[self.owner - 1]
        runs = self.owner != 0 and owner.kernel.state.primary and not owner.must_stop
        runs = runs and not any(one.unsettled or one.is_leaving for one in self.servers)
        runs = runs and not owner.kernel.differs
        return runs and self._is_in_sync() and all(not +one.faults and one.is_ready() for one in self.servers)

    def _is_in_sync(self) -> bool:
        return self.can_agree and all(one.kernel.state.disk == Disk.UpToDate for one in self.servers)

    def judge_ready(self, kernel: Kernel) -> None:
        # A host cannot know what its peer has yet to tell it.
        knows = not kernel.state.connected or self.can_agree
        if knows and (kernel.state.disk < Disk.Consistent or self._acknowledged & ~kernel.data):
            self._violated("ready is promotable", f"node {kernel.number} is ready without a current disk")

    def _judge_split(self) -> None:
        """DRBD may wrongly report a split brain if the only current disk has failed, and works again."""
        self._is_split = True
        if not self._lost_only_disk or all(self._acknowledged & ~one.kernel.data for one in self.servers):
            self._violated("disks never diverge", "DRBD reports a split brain")

    def _judge(self) -> None:
        for server in self.servers:
            kernel, state = server.kernel, server.kernel.state
            # A primary that has yet to notice the loss of its peer completes no write either.
            waits = kernel.frozen or (state.peer_disk == Disk.UpToDate and not kernel.peer.state.connected)
            lost = self._acknowledged & ~(kernel if state.disk == Disk.UpToDate else kernel.peer).data
            if lost and state.primary and state.has_data and not waits and not kernel.stalled:
                self._violated("no write is lost", f"node {kernel.number} lacks {lost.bit_count()} writes")
        if kernel.data != kernel.peer.data and self._is_in_sync() and all(one.is_ready() for one in self.servers):
            self._violated("disks never diverge", "two ready disks have different data")

    def _violated(self, promise: str, text: str) -> None:
        states = "; ".join(f"{one.kernel.state}{' frozen' * one.kernel.frozen}" for one in self.servers)
        self.violated(promise, "DRBD-1", f"{text} ({states})")

    def _inspect(self) -> bool:
        return not self.violations

    # Faults

    def _strike(self, action: Action) -> None:
        if action in self._planned:
            self._planned.remove(action)
            self.inject(action.verb.removeprefix("drbd_"), action.node, float(action.arguments[0]))

    def inject(self, fault: str, node: int, seconds: float) -> None:
        if fault == "partition":
            # The server without the witness's vote fares like one without a cable.
            self.inject("cable", loser(self, self.servers, first=node), seconds)
            return
        server, other = self.servers[node - 1], self.servers[2 - node]
        in_use = server.kernel.state.primary or self.owner == node
        self._lost_only_disk |= fault == "disk" and in_use and not (self._is_in_sync() and other.is_ready())
        self.say(server, f"FAULT {fault}")
        server.faults[fault] += 1
        self.at(self.now + seconds, self._repair, fault, server)
        if fault == "power":
            server.is_on = server.is_leaving = server.unbroken = server.mirrored = False
            server.processes.clear()
            server.kernel.power_off()
            if self.owner == node:
                self.owner = 0
        elif fault in ("move", "shutdown"):
            server.must_stop = True
        elif fault == "disk":
            server.kernel.fail_disk()
        elif fault == "rot" and self._is_in_sync():
            self.has_chosen = False
            server.kernel.is_rotten = True
            other.kernel.is_rotten = False
            server.kernel.verify()
        elif fault == "kill":
            server.kills += 1
        elif fault == "disconnect" and self.can_agree:
            server.kernel.disconnect()
        self._react()

    def _repair(self, fault: str, server: Server) -> None:
        self.say(server, f"REPAIR {fault}")
        server.faults[fault] -= 1
        if fault == "disk" and server.is_on:
            self.inject("power", server.kernel.number, 1.0)
        elif fault == "disconnect" and server.is_on:
            server.connect()
        elif not (server.is_on or server.is_hung or server.faults["power"] or server.faults["shutdown"]):
            server.is_on = True
            server.kernel.up(attach=not server.faults["disk"])
            self._boot(server)
        self._react()

    def _administer(self) -> None:
        follow_advice(*self.servers)
        follow_advice(*reversed(self.servers))
        self._react()
        self.at(self.now + 5.0, self._administer)

    # Scheduling

    def _boot(self, server: Server) -> None:
        self._spawn(server, server.watch(), server.run())
        if any(action.verb == "drbd_hang" for action in self.schedule.actions):
            peer = self.servers[2 - server.kernel.number]
            self._spawn(server, HangWatch(server, peer).run())

    def _spawn(self, server: Server, *processes: Process) -> None:
        for process in processes:
            server.processes.append(process)
            self.at(self.now + self.delay(), self._resume, server, process)

    def _resume(self, server: Server, process: Process) -> None:
        if process not in server.processes:
            return
        try:
            sleep_s = next(process, None)
        except Exception as error:
            self.report_exception(server.kernel.number, error)
            return
        if sleep_s is not None:
            self.at(self.now + sleep_s, self._resume, server, process)
        kernel = server.kernel
        if kernel.log or kernel.peer.inbox or kernel.peer.state.primary == kernel.state.primary:
            self._react()

    def _react(self) -> None:
        """Start the handlers that the kernels call, schedule the kernels' next steps, and judge."""
        self.steps += 1
        for server in self.servers:
            kernel = server.kernel
            for event in kernel.log:
                self.say(server, event)
                if event == "fence-peer":
                    self._spawn(server, server.fence_peer(kernel.connections))
                elif event == "unfence-peer":
                    self._spawn(server, server.unfence_peer())
                elif event == "split-brain":
                    self._judge_split()
                elif event == "local-io-error":
                    self._spawn(server, server.local_io_error())
            if kernel.log and self._planned and self.random.random() < self._haste:
                self.at(self.now + self.delay(), self._strike, self._planned[0])
            kernel.log.clear()
            if server not in self._due and (step := self._kernel_step(server)):
                self._due.add(server)
                factor = 0.3 if step == kernel.receive else 5
                self.at(self.now + factor * self.delay(), self._run_kernel, server, step)
        self._judge()

    def _kernel_step(self, server: Server) -> Callable[[], None] | None:
        kernel = server.kernel
        link, peer_link = kernel.state.link, kernel.peer.state.link
        if link == Link.WFConnection and server.faults["address"]:
            return kernel.fail_to_bind
        # A hung disk holds the thread that connects, and that receives data.
        disks_work = not self._anywhere("hang")
        if link < Link.WFReportParams:
            is_reachable = self._link_works and disks_work
            return kernel.connect if link == peer_link == Link.WFConnection and is_reachable else None
        if kernel.inbox and self._link_works and (kernel.state.primary or not server.is_hung):
            return kernel.receive
        if peer_link < Link.WFReportParams or not self._link_works:
            return kernel.lose_connection
        return kernel.finish_resync if link == Link.SyncTarget and kernel.in_step and disks_work else None

    def _run_kernel(self, server: Server, step: Callable[[], None]) -> None:
        self._due.remove(server)
        if step == self._kernel_step(server):
            self.packets += step == server.kernel.receive
            before = server.kernel.state.link
            step()
            self.unrecorded_resyncs += before != server.kernel.state.link == Link.SyncSource
        self._react()
