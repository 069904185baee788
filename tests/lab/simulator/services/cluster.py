"""Simulates highly available services, with one totemd-services process (runner) on each host.

A simulation's schedule can contain the actions below. S is a service's number. N and NODE are node ids.

    service_add S GRACE STOP WATCHDOG NODE FAILBACK
                                   add or replace S, with a grace period, stop timeout and watchdog timeout in
                                   seconds; NODE is the preferred node, and FAILBACK is 1 (on) or 0 (off)
    service_guards                 from now on, new units wait for all nodes' guards, as they did not in release 0.6;
                                   service_add accepts the risk of the first node that is down, and of no other
    service_start S NODE           start S, and move it to NODE unless that is 0
    service_stop S                 stop S
    service_restart S              restart S on its node
    service_freeze S               turn maintenance on for S, until the next service_start
    service_follow S               make S an address that follows a check, until the next service_add
    service_fencing S              S demands a power-off before a takeover, until the next service_add
    service_costs SECONDS          for SECONDS, at most one host may be reset or powered off
    service_remove S               delete S if it is stopped
    service_delete S               delete the definition of S, whatever S is doing, as a user of the shared files can
    service_takeover S             if the node that ran S is powered off, let another node take over
    service_erase S                delete the shared file that records which node runs S
    service_policy ON NODE         turn maintenance on (1) or off (0), and drain NODE or none (0)
    service_steady SECONDS         all services must be running, and none may stop for SECONDS
    service_leaves N SECONDS       after SECONDS, all services must be running on other nodes than N
    service_moves N S SECONDS      after SECONDS, S must be running on another node, and all other services still on N
    service_spread SECONDS         after SECONDS, all services must be running, evenly on the usable nodes
    service_clean SECONDS          for SECONDS, no service may be forced to stop; all runners are of this release
    guest_move CAUSE PHASE ROLE EVENT S DELAY SECONDS
                                   all services are guests that migrate; S leaves its node, and DELAY after the start
                                   of PHASE, EVENT hits the source or target for SECONDS; see GUEST_MOVE_WORDS
    host_poweroff N SECONDS        the host shuts down cleanly, must be off within SECONDS, and then boots
    runner_expect N                the runner is told that its daemon is about to restart
    runner_kill N SECONDS          the runner is killed, and restarts after SECONDS
    runner_leave N SECONDS         the runner shuts down cleanly, and restarts after SECONDS
    runner_shutdown N SECONDS      N orders all nodes to stop their services, and reboots after SECONDS
    runner_hang N SECONDS          the runner is not scheduled
    runner_lag N SECONDS           from now on its reads and writes of the shared files take up to SECONDS longer
    check_fail N SECONDS           the followed checks fail on N
    unit_fail N SECONDS            the running services fail, and so do all starts for SECONDS
    unit_unstartable N SECONDS     only the starts fail
    unit_crash N S                 S fails once
    unit_pause N SECONDS           someone stops a unit of each running service, and starts it after SECONDS
    unit_runs N S ADOPT            S is active before it is added; if ADOPT is 1, N is to adopt it
    unit_foreign N S               another supervisor starts S on N, unless it is active there
    unit_revives N                 at each boot, another supervisor starts what was active when N lost power
    unit_blind N SECONDS           N can neither see a copy that it has not started, nor verify a stop
    unit_escapes N                 only an orderly stop ends a service, and the runner knows that; precedes service_add
    unit_disk N                    the services have a disk, which needs fencing; precedes service_add
    unit_guest N                   the services are guests, and all nodes have fence devices; precedes service_add
    fence_second N SECONDS         N has a second power supply, whose outlet does not answer for SECONDS
    fence_device N SECONDS         N gets a fence device with this timeout; a fenced host is soon switched on again
    agent_slow N SECONDS           the fence agents that N calls take up to twice their timeout
    agent_fail N SECONDS           they fail
    agent_late N SECONDS           they fail, but the device acts a little later
    unit_jam N SECONDS             no process can be stopped or killed for SECONDS
    unit_stuck N SECONDS           a stop that begins within SECONDS gets nowhere, until the runner kills the service
    unit_slow N SECONDS            from now on a stop takes SECONDS unless the processes are killed
"""

from collections.abc import Callable, Mapping
from functools import partial
from itertools import count
from random import Random
from typing import Final

from simulator.schedules.schedule import SERVICE_VERBS, Action
from simulator.services.checker import OwnerChecker
from simulator.services.fencing import FenceAgents
from simulator.services.files import Administrator
from simulator.services.guest_moves import GuestMove
from simulator.services.guest_workload import GuestWorkload
from simulator.services.guests import Guests
from simulator.services.process import SimulatedRunner
from simulator.services.systemd import JOB_S, UNMANAGED, SimulatedWorkload, Systemd
from simulator.simulation import Daemon, Simulation
from simulator.stores import FileChecker
from totemd.ids import NodeId
from totemd.ownership.marks import Mark
from totemd.ownership.rules import AUTOMATIC, SETTLE_S
from totemd.ownership.states import State

REVIEW_S: Final = 0.2
REBOOT_S: Final = 3.0
LINGER_S: Final = 2.0
"""The longest time for which a daemon outlasts its runner at a poweroff."""
RECOVERY_S: Final = 15.0
"""Seconds allowed for all highly available services to start once a simulated cluster has recovered.

The time that a node must wait before it takes over a service is added to this.
"""

_COMMANDS: Final[dict[str, Callable[..., None]]] = {
    "service_add": Administrator.add,
    "service_start": Administrator.start,
    "service_stop": Administrator.stop,
    "service_restart": Administrator.restart,
    "service_freeze": Administrator.freeze,
    "service_follow": Administrator.follow,
    "service_fencing": Administrator.demand_fencing,
    "service_remove": Administrator.remove,
    "service_delete": Administrator.delete,
    "service_takeover": Administrator.take_over,
    "service_erase": Administrator.erase,
}


class ServiceCluster:
    """The simulation of highly available services, with one totemd-services process (runner) on each host.

    `act` is a callback that makes the simulator carry out an action, such as powering a host off.
    """

    def __init__(
        self, sim: Simulation, lives: Mapping[NodeId, Daemon], files: FileChecker, act: Callable[[Action], None]
    ) -> None:
        self._sim = sim
        self._lives = lives
        self._files = files
        self._act = act
        self.checker = OwnerChecker(sim)
        self._agents = FenceAgents(sim, files, self.checker, self._switch_off)
        self._admin = Administrator(sim, files)
        self._hosts = {
            nodeid: Systemd(sim, host, partial(self._changed, nodeid), partial(self._reset, nodeid))
            for nodeid, host in sim.hosts.items()
        }
        self._runners: dict[NodeId, SimulatedRunner] = {}
        self._down_until = dict.fromkeys(sim.hosts, 0.0)
        self._numbers = count(1)
        self._is_finished = False
        self.guests = Guests(sim, lives, files, self._answers)
        self._make_workload: Callable[..., SimulatedWorkload] = SimulatedWorkload
        if any(action.verb == "guest_move" for action in sim.schedule.actions):
            self._make_workload = partial(GuestWorkload, guests=self.guests)
            for systemd in self._hosts.values():
                systemd.has_guest = True
        self._tick()

    def _changed(self, nodeid: NodeId, name: str, token: int) -> None:
        if token > 0:
            for unit in self._runners[nodeid].workloads[name].resources.units:
                guarded = {other for other, systemd in self._hosts.items() if unit in systemd.guards}
                self.checker.check_guards(nodeid, name, guarded | self._admin.accepted.get(unit, set(self._hosts)))
        self.checker.changed(nodeid, name, token)
        if not token:
            self.guests.unit_ended(nodeid, name)

    def _down(self) -> list[NodeId]:
        return [nodeid for nodeid, life in sorted(self._lives.items()) if not life.alive]

    def _answers(self, nodeid: NodeId) -> bool:
        runner = self._runners.get(nodeid)
        return runner is not None and runner.alive and self._sim.now >= runner.hangs_until

    def _interrupt(self, nodeid: NodeId, name: str) -> None:
        if nodeid in self._runners and (workload := self._runners[nodeid].workloads.get(name)):
            workload.interrupt_migration()

    def _reboot(self, nodeid: NodeId) -> None:
        """Shut a host down cleanly, however long that takes, and boot it."""
        runner = self._runners.get(nodeid)

        def exited() -> None:
            self._power_off(nodeid)
            self._down_until[nodeid] = self._sim.now + REBOOT_S
            if self._may_reboot(nodeid):
                for at_s, verb in ((self._sim.now, "leave"), (self._down_until[nodeid], "start")):
                    self._sim.at(at_s, self._act, Action(at_s, verb, nodeid))

        if runner is not None and runner.alive:
            runner.shut_down(exited)

    def _tick(self) -> None:
        self._update_runners()
        self._sim.at(self._sim.now + REVIEW_S, self._tick)

    def _update_runners(self) -> None:
        """Start or restart the simulated totemd-services on hosts that are on, and kill it on hosts that are off."""
        self.checker.read_clocks()
        for nodeid in self._lives:
            systemd, runner = self._hosts[nodeid], self._runners.get(nodeid)
            if self._is_finished or not systemd.host.is_on or self._sim.now < self._down_until[nodeid]:
                self._power_off(nodeid)
            elif runner is None or (not runner.alive and self._sim.now >= runner.restart_at):
                systemd.revive()
                number = next(self._numbers)
                self._runners[nodeid] = SimulatedRunner(
                    systemd, self._lives, self._files, self.checker, self._agents, number, self._make_workload
                )

    def _power_off(self, nodeid: NodeId) -> None:
        if nodeid in self._runners:
            self._runners.pop(nodeid).kill()
            self._hosts[nodeid].power_off()
            self.guests.host_ended(nodeid)

    def _may_reboot(self, nodeid: NodeId) -> bool:
        # The other checkers require that daemons stay up after the last fault.
        return max(self._sim.now, self._sim.hosts[nodeid].busy_until) + REBOOT_S < self._sim.schedule.calm_s

    def _switch_off(self, nodeid: NodeId) -> bool:
        if self._lives[nodeid].alive and not self._may_reboot(nodeid):
            return False
        self._reset(nodeid)
        return True

    def _reset(self, nodeid: NodeId) -> None:
        sim = self._sim
        self.checker.lost_host(nodeid)
        self._power_off(nodeid)
        if self._lives[nodeid].alive and self._may_reboot(nodeid):
            back_at = max(sim.now, sim.hosts[nodeid].busy_until) + REBOOT_S
            self._act(Action(sim.now, "off", nodeid, ("0",)))
            sim.at(back_at, self._act, Action(back_at, "start", nodeid))

    def _stop_daemon(self, nodeid: NodeId) -> None:
        for name, units in self._hosts[nodeid].units.items():
            if units.token:
                self.checker.forced(nodeid, name)
        at = self._sim.now + Random(f"{self._sim.schedule.seed} {nodeid}").uniform(0, LINGER_S)
        self._sim.at(at, self._act, Action(at, "leave", nodeid))

    def _boot(self, nodeid: NodeId) -> None:
        if self._lives[nodeid].alive:
            self._sim.violated("a shutdown is clean", "OWN-19", f"node {nodeid} did not shut down in time")
        self._power_off(nodeid)
        self._act(Action(self._sim.now, "start", nodeid))

    def perform(self, action: Action) -> None:
        """Carry out a scheduled simulator action if it concerns highly available services.

        Every call also starts totemd-services on hosts that are now on, and kills it on hosts that are now off.
        """
        sim = self._sim
        self._update_runners()
        if action.verb not in SERVICE_VERBS:
            return
        if action.verb == "guest_move":
            GuestMove(action, self.guests, self._admin, self._act, self._reboot, self._interrupt).begin()
            return
        first, *rest = map(float, action.arguments or (0,))
        if action.verb == "service_fencing":
            self.checker.disks.update(self._hosts)
        if action.verb in _COMMANDS:
            _COMMANDS[action.verb](self._admin, f"s{first:.0f}", *rest)
        elif action.verb == "service_guards":
            self._admin.find_down = self._down
        elif action.verb == "service_policy":
            self._admin.set_policy(first, *rest)
        elif action.verb == "fence_device":
            self._admin.set_device(action.node, first)
        elif action.verb == "service_steady":
            self._expect_running("some services were not running at the start of a period in which all must stay up")
            self.checker.steady_until = sim.now + first
        elif action.verb == "service_costs":
            self.checker.limit_costs(first)
        elif action.verb == "service_clean":
            self.checker.clean_until = sim.now + first
        elif action.verb == "service_leaves":
            problem = f"some services did not fail over within {first:g} s after node {action.node} failed"
            sim.at(sim.now + first, self._expect_running, problem, action.node)
        elif action.verb == "service_spread":
            sim.at(sim.now + first, self._expect_spread)
        elif action.verb == "service_moves":
            sim.at(sim.now + rest[0], self._expect_moved, f"s{first:.0f}", action.node)
        elif action.verb in ("unit_runs", "unit_crash", "unit_foreign") and action.node in self._runners:
            self._change_unit(action.verb, action.node, f"s{first:.0f}", *rest)
        elif action.node in self._runners and not sim.is_calm:
            self._inject(action.verb, action.node, min(first, sim.schedule.calm_s - sim.now))

    def _change_unit(self, verb: str, nodeid: NodeId, name: str, adopt: float = 0) -> None:
        workload = self._runners[nodeid].workloads.get(name)
        if verb == "unit_crash" and workload is not None:
            workload.fail()
        elif verb == "unit_foreign" and workload is not None and not self._hosts[nodeid].units[name].token:
            self._hosts[nodeid].set_token(name, UNMANAGED)
            workload.look()
        elif verb == "unit_runs" and workload is None:
            self._hosts[nodeid].set_token(name, UNMANAGED)
            if adopt:
                self._admin.adopters[name] = nodeid

    def _inject(self, verb: str, nodeid: NodeId, seconds: float) -> None:
        systemd, runner, until = self._hosts[nodeid], self._runners[nodeid], self._sim.now + seconds
        match verb:
            case "runner_kill":
                runner.kill(seconds)
            case "runner_leave":
                runner.leave(seconds)
            case "host_poweroff":
                runner.shut_down(partial(self._stop_daemon, nodeid))
                self._sim.at(until, self._boot, nodeid)
            case "runner_shutdown":
                runner.order = Mark.STOP_ALL
                self._sim.at(until, self._reboot, nodeid)
            case "runner_hang":
                runner.hangs_until = until
            case "runner_lag":
                runner.lag_s = seconds
            case "runner_expect":
                runner.expect_restart()
            case "check_fail":
                systemd.check_fails_until = until
            case "unit_unstartable":
                systemd.fails_until = until
            case "unit_escapes":
                systemd.escapes = True
            case "unit_revives":
                systemd.revives = True
            case "unit_blind":
                systemd.blind_until = until
                for workload in runner.workloads.values():
                    workload.look()
            case "unit_disk":
                systemd.has_disk = True
                self.checker.disks.add(nodeid)
            case "unit_guest":
                systemd.has_guest = True
                self.checker.disks.add(nodeid)
            case "fence_second":
                self._agents.second_fails_until[nodeid] = until
            case "agent_slow" | "agent_fail" | "agent_late":
                self._agents.faults[verb, nodeid] = until
            case "unit_pause":
                for workload in runner.workloads.values():
                    workload.pause(seconds)
            case "unit_slow":
                systemd.stop_s = seconds
            case "unit_stuck":
                systemd.stuck_until = until
            case "unit_jam":
                systemd.jammed_until, self.checker.jammed_until[nodeid] = until, until + 2 * JOB_S
            case _:
                systemd.fails_until = until
                for workload in runner.workloads.values():
                    workload.fail()

    def _not_running(self, without: NodeId = 0) -> list[str]:
        """Return the names of the services that are not running on any node.

        `without` is the id of a failed node, if there is one. A service that runs only there counts as not running.
        """
        running = {
            name
            for nodeid, runner in self._runners.items()
            for name, workload in runner.workloads.items()
            if nodeid != without and runner.alive and workload.state is State.RUNNING
        }
        snapshot = self._admin.snapshot()
        known = {name for systemd in self._hosts.values() for name in systemd.units}
        return sorted((known if snapshot is None else snapshot.definitions.keys()) - running)

    def _expect_running(self, problem: str, without: NodeId = 0) -> None:
        if missing := self._not_running(without):
            self._sim.violated("a service fails over", "OWN-5", f"{problem}: {', '.join(missing)}")

    def _expect_spread(self) -> None:
        self._expect_running("some services were not placed in time")
        snapshot = self._admin.snapshot()
        drained = snapshot.policy.drained if snapshot else ()
        load = {}
        for nodeid in sorted(self._runners.keys() - drained):
            load[nodeid] = sum(bool(units.token) for units in self._hosts[nodeid].units.values())
        if load and max(load.values()) > min(load.values()) + 1:
            self._sim.violated("placement is computed", "OWN-36", f"the numbers of services by node are {load}")

    def _expect_moved(self, name: str, nodeid: NodeId) -> None:
        if name in self._not_running(nodeid):
            self._sim.violated("a service fails over", "OWN-10", f"service {name} did not leave node {nodeid} in time")
        for other, units in self._hosts[nodeid].units.items():
            if other != name and not units.token:
                self._sim.violated("bystanders stop no service", "OWN-10", f"service {other} stopped along with {name}")

    def finish(self) -> None:
        """At the end of a simulation, check that all services can be started. Then stop totemd-services everywhere."""
        sim, admin = self._sim, self._admin
        for systemd in self._hosts.values():
            systemd.stop_s = JOB_S
        sim.run_until(sim.now + RECOVERY_S, lambda: not admin.pending)
        snapshot = admin.snapshot()
        if snapshot is not None:
            admin.set_policy(0, 0)
            for name in snapshot.definitions:
                admin.start(name)
                admin.accept(name, self._down())
            for name, found in snapshot.owners.items():
                if found.owner.instance and found.terms.mode != AUTOMATIC and not self._lives[found.owner.nodeid].alive:
                    sim.hosts[found.owner.nodeid].is_on = False
                    self._update_runners()
                    admin.take_over(name)
            within_s = RECOVERY_S + self.checker.takeover_s
            within_s += max((2 * one.timeout_s + SETTLE_S for one in snapshot.fence_devices.values()), default=0)
            sim.run_until(sim.now + within_s, lambda: not (admin.pending or self._not_running()))
            self._expect_running(f"some services were still not running {within_s:.1f} s after the cluster had settled")
            self.checker.expect_no_foreign_copy()
            for machine in self.guests.machines.values():
                machine.expect_no_receiver(RECOVERY_S)
        self._is_finished, self.checker.steady_until = True, 0.0
        self._update_runners()
