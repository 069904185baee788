"""What faults, administrators and packages do to a judged cluster. Each step leaves all hosts up and connected."""

import time
from collections.abc import Callable
from random import Random

from totemd_lab import faults
from totemd_lab.booted import others
from totemd_lab.failover import absences, crashes, graphs
from totemd_lab.judges.services import STATUS_LAG_S, Judge, Violation
from totemd_lab.places import SLOWNESS

RELOAD_LAG_S = 3.0
"""How long a standby may take to guard a new part after `systemctl daemon-reload`."""
UNFENCED_S = 12.0
"""Longer than the detection of a failure and a takeover by the default times."""

_SLOW_UNDO = """\
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=mount --mkdir -t tmpfs tmpfs {path}
ExecStop=sh -c 'while [ -e /run/hang ]; do sleep 0.1; done; umount {path}'
"""
_NETWORK_RESTARTS = {
    "ifupdown": ("ifdown eth0; sleep {seconds}; ifup eth0", "systemctl restart networking"),
    "networkd": (
        "networkctl down eth0; sleep {seconds}; networkctl up eth0",
        "systemctl restart systemd-networkd",
        "networkctl reconfigure eth0",
    ),
}


class Step:
    """One event, aimed at one service or its hosts."""

    def __init__(self, judge: Judge, service: graphs.Service, random: Random) -> None:
        self.judge, self.cluster, self.service, self.random = judge, judge.cluster, service, random
        self.owner = judge.owner(service)
        self.standby = random.choice(others(self.owner))
        self.node = random.choice((self.owner, self.owner, self.standby))
        """The host for events that can happen to any."""
        self._listed = " ".join(unit for unit in service.listed if unit not in service.jobs)

    def move(self) -> None:
        self.judge.command(self.standby, f"totemctl service move {self.service.name} {self.standby}")
        if (owner := self.judge.owner(self.service)) != self.standby:
            raise Violation("false status", f"{self.service.name} is on {owner} after a move to {self.standby}")

    def cut(self) -> None:
        with faults.cut_off(self.cluster, self.cluster.node(self.owner)):
            self.judge.wait_running(others(self.owner))
        self.cluster.wait_for_member(self.owner)

    def cut_unfenced(self) -> None:
        """An edit brings a unit that only its stop command ends. That hangs, so nobody may take this one service."""
        name = self.service.name
        worker = self.random.choice(self.service.workers)
        path = f"/srv/undone-{name}"
        unit = f"undone-{name}.service"
        drop_in = f"{worker}.d/undone.conf"
        tie = self.random.choice(("Wants", "Requires"))
        self.cluster.install_units({unit: _SLOW_UNDO.format(path=path), drop_in: f"[Unit]\n{tie}={unit}\n"})
        self.service.mounts.append(path)
        self.judge.command(self.owner, f"totemctl service restart {name}")
        self.judge.settle()
        owner = self.judge.owner(self.service)
        self.cluster.shell(owner, "touch /run/hang")
        with faults.cut_off(self.cluster, self.cluster.node(owner)):
            self.judge.watch(UNFENCED_S)
            with self.judge.ignoring(self.service):
                self.judge.wait_running(others(owner))
            self.cluster.shell(owner, "rm /run/hang")
        self.cluster.wait_for_member(owner)
        self.judge.settle()
        # The following events show that the failover is back.
        self.judge.command(owner, f"totemctl service stop {name}")
        self.cluster.install_units({drop_in: ""})
        self.service.mounts.remove(path)
        self.judge.command(owner, f"totemctl service start {name}")

    def busy_cut(self) -> None:
        with faults.busy_cpus():
            self.cut()

    def short_cut(self) -> None:
        """Reconnect the node around the deadline, while its units may be stopping."""
        with faults.cut_off(self.cluster, self.cluster.node(self.node)):
            time.sleep(self.random.uniform(1, 7))
        self.cluster.wait_for_member(self.node)

    def power_off(self) -> None:
        with self.judge.excused(self.node, boots=True), faults.powered_off(self.cluster, self.cluster.node(self.node)):
            if self.random.random() < 0.5:
                self.judge.wait_running(others(self.node))
        self.cluster.wait_for_member(self.node)

    def reboot_owner(self) -> None:
        self._reboot(self.owner)

    def reboot_standby(self) -> None:
        self._reboot(self.standby)

    def _reboot(self, node: str) -> None:
        with self.judge.excused(node, boots=True), faults.stopped(self.cluster.node(node)):
            self.judge.check()
        self.cluster.wait_for_member(node)

    def restart_network(self) -> None:
        """Restart the network in each way that the host's network manager offers."""
        for command in _NETWORK_RESTARTS[self.cluster.managers[self.owner]]:
            with self.judge.excused(self.owner, boots=False):
                self.judge.command(self.owner, command.format(seconds=self.random.choice((1, 2))), "host harmed")
                # networkd acts after the command has returned.
                time.sleep(1)
            self.cluster.wait_for_member(self.owner)

    def lose_carrier(self) -> None:
        with self.judge.excused(self.node, boots=False), faults.unplugged(self.cluster, self.cluster.node(self.node)):
            time.sleep(self.random.choice((2, 6)))
        self.cluster.wait_for_member(self.node)

    def kill_runner(self) -> None:
        first = len(self.judge.holders.samples()) - 1
        patient = [service for service in self.judge.services if not service.is_hasty]
        # Each look at a unit takes time, and a crowd has many.
        workers = [unit for service in patient[:4] for unit in service.workers]
        crashes.crash_once(self.cluster.node(self.node), workers, self.random, self.judge.watch)
        if interrupted := {service.name for service in patient}.intersection(self.judge.interrupted(first)):
            raise Violation("disturbed", f"a crash of the runner on {self.node} has interrupted {interrupted}")

    def crash_loop(self) -> None:
        with crashes.crash_loop(self.cluster.node(self.owner), self.random):
            self.judge.wait_running(others(self.owner))
            first = len(self.judge.holders.samples()) - 1
            self.judge.watch(crashes.AFTERMATH_S)
            if interrupted := self.judge.interrupted(first):
                raise Violation("disturbed", f"{interrupted} did not stay away from the crashes on {self.owner}")

    def kill_store(self) -> None:
        self._signal(self.node, "totemd-files", "KILL")

    def kill_daemon(self) -> None:
        self._signal(self.node, "totemd", "KILL")
        self.cluster.wait_for_member(self.node)

    def hang_runner(self) -> None:
        """The runner cannot act when its host is cut off, and nobody resumes it."""
        self._signal(self.owner, "totemd-services", "STOP")
        self.cut()

    def freeze_init(self) -> None:
        """PID 1 does not respond while its host is cut off. The runner may hang or die as well."""
        runner = self._main_pid("totemd-services")
        with faults.init_frozen(self.cluster.node(self.owner)):
            self.cluster.shell(self.owner, f"kill -{self.random.choice(('0', 'STOP', 'KILL'))} {runner}")
            self.cut()

    def crash(self) -> None:
        self._signal(self.owner, self.random.choice(self.service.workers), "KILL")

    def crash_without_init(self) -> None:
        worker = self._main_pid(self.random.choice(self.service.workers))
        with faults.init_frozen(self.cluster.node(self.owner)):
            self.cluster.shell(self.owner, f"kill -KILL {worker}")
            self._wait_until_status_admits()

    def crash_without_store(self) -> None:
        """A worker dies twice, which calls for a move, while its owner cannot write the shared files."""
        worker = self.random.choice(self.service.workers)
        self.cluster.shell(self.owner, "systemctl stop totemd-files")
        for _ in range(2):
            self._signal(self.judge.owner(self.service), worker, "KILL")
            self.judge.wait_running(ask=self.standby, storeless=self.owner)
        self.cluster.shell(self.owner, "systemctl start totemd-files")

    def stop_and_start(self) -> None:
        """As certbot does. Nobody else may start the worker in between."""
        worker = self.random.choice(self.service.workers)
        self.judge.command(self.owner, f"systemctl stop {worker}")
        time.sleep(self.random.uniform(1, 4))
        if self.cluster.node(self.owner).property(worker, "ActiveState") not in ("inactive", "failed"):
            raise Violation("disturbed", f"{worker} was started on {self.owner} after a requested stop")
        self._wait_until_status_admits()
        self.judge.command(self.owner, f"systemctl start {worker} {self._listed}")
        self.expect_same_owner()

    def upgrade_package(self) -> None:
        """As maintainer scripts do, on a standby and on the owner."""
        script = self.random.choice(
            (
                "systemctl stop {0}; sleep 1; systemctl daemon-reload; systemctl start {0}",
                "systemctl daemon-reload; systemctl restart {0}",
            )
        ).format(" ".join(unit for unit in self._listed.split() if not unit.endswith(".mount")))
        for unit in self.service.listed:
            if unit.endswith(".socket"):
                # systemd refuses to start a socket while its service is active.
                script = f"systemctl stop {unit.removesuffix('.socket')}.service; {script}"
        self._try_on_standby(script)
        self.judge.command(self.owner, script)
        self.expect_same_owner()

    def start_on_standby(self) -> None:
        self._try_on_standby(
            f"systemctl start {' '.join(self.service.listed + self.service.workers + self.service.jobs)}"
        )

    def disable(self) -> None:
        """Disabling a unit also deletes its aliases."""
        units = " ".join(self.service.enabled)
        self.cluster.shell(self.owner, f"systemctl disable {units}")
        time.sleep(RELOAD_LAG_S)
        self.move()
        self.cluster.shell(self.owner, f"systemctl enable {units}")
        self.cluster.node(self.owner).flush()

    def change_units(self) -> None:
        self.cluster.install_units(graphs.extend(self.random, self.service))
        time.sleep(RELOAD_LAG_S)
        self.judge.command(self.owner, f"systemctl start {' '.join(self.service.workers)}")
        self.start_on_standby()
        self.judge.settle()
        self.move()

    def add_while_off(self) -> None:
        self._absence().add_while_off()

    def edit_while_off(self) -> None:
        self._absence().edit_while_off()

    def import_while_off(self) -> None:
        self._absence().import_while_off()

    def remove_while_off(self) -> None:
        self._absence().remove_while_off()

    def _absence(self) -> absences.Absence:
        return absences.Absence(self.judge, self.service, self.standby)

    def expect_same_owner(self) -> None:
        """Wait until the service runs, and require that it has not moved."""
        status = self.judge.wait_running()[self.service.name]
        if status["node"] != self.owner:
            raise Violation("disturbed", f"{self.service.name} has left {self.owner}: {status['reason']}")

    def _try_on_standby(self, script: str) -> None:
        # systemd fails a start if it skips a unit that is named in BindsTo=.
        self.cluster.shell(self.standby, script, check=False)

    def _signal(self, node: str, unit: str, signal: str) -> None:
        self.cluster.shell(node, f"systemctl kill --signal={signal} --kill-who=main {unit}")
        # Otherwise the judge could accept the state from before the signal.
        time.sleep(0.5)

    def _main_pid(self, unit: str) -> int:
        if pid := int(self.cluster.node(self.owner).property(unit, "MainPID")):
            return pid
        raise Violation("not running", f"{unit} has no main process on {self.owner}")

    def _wait_until_status_admits(self) -> None:
        def complaint() -> str:
            said = self.judge.status(self.standby).get(self.service.name)
            admits = said and (said["state"], said["node"]) != ("running", self.owner)
            return "" if admits else f"{self.service.name} has lost a worker on {self.owner}, but its status is {said}"

        self.judge.wait("false status", complaint, STATUS_LAG_S / SLOWNESS)


_NEED_WORKERS = (
    *(Step.crash, Step.crash_without_init, Step.crash_without_store),
    *(Step.stop_and_start, Step.change_units, Step.cut_unfenced),
)
ABSENCES = (Step.add_while_off, Step.edit_while_off, Step.import_while_off, Step.remove_while_off)
STEPS: dict[str, Callable[[Step], None]] = {
    method.__name__.replace("_", "-"): method
    for method in (
        *(Step.move, Step.cut, Step.busy_cut, Step.short_cut, Step.power_off, Step.reboot_owner, Step.reboot_standby),
        *(Step.restart_network, Step.lose_carrier, Step.kill_store, Step.kill_daemon),
        *(Step.kill_runner, Step.crash_loop),
        *(Step.hang_runner, Step.freeze_init, Step.upgrade_package, Step.start_on_standby, Step.disable),
        *_NEED_WORKERS,
        *ABSENCES,
    )
}


def applies(event: str, service: graphs.Service) -> bool:
    """Return whether a service has the units that an event needs."""
    if event == "disable" or event in absences.EVENTS:
        return bool(service.enabled)
    return bool(service.workers) or STEPS.get(event) not in _NEED_WORKERS


def apply(judge: Judge, event: str, service: graphs.Service, random: Random) -> None:
    """Apply an event, and wait until the cluster has recovered. The printed time is that of the hosts' journals."""
    step = Step(judge, service, random)
    hosts = f"owner {step.owner}, standby {step.standby}, either {step.node}"
    print(f"[{time.monotonic():.1f}] {event}: {service.name} ({hosts})", flush=True)
    STEPS[event](step)
    judge.settle(ask=step.node)
