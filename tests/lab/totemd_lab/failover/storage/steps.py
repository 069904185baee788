"""What happens to a service with a shared disk. Each step leaves all hosts up and in the cluster."""

import os
import re
import shutil
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext
from functools import partial
from itertools import pairwise
from random import Random

from totemd_lab import faults
from totemd_lab.booted import NAMES, others
from totemd_lab.booted.shared_disk import DEVICE, mount_unit
from totemd_lab.failover.steps import ABSENCES, UNFENCED_S, Step
from totemd_lab.failover.storage import ballast, users
from totemd_lab.failover.storage.servers import DATA
from totemd_lab.judges.disks import DiskJudge
from totemd_lab.judges.services import Violation

MOUNT = "srv-data.mount"
NEIGHBOUR = "neighbour.service"
"""The unit of a second service, which has no disk."""
SPREAD_S = 20
"""The longest time between the poweroffs of two hosts."""
_ODD_ID = "4321"
_SHUTDOWN_S = 100
"""How long a shutdown may take, beyond the server's stop. It includes the owner's wait for other hosts to follow."""
_NOTICE_S = 5
"""How long after the beginning of its shutdown a host may still mount the disk."""
_LENT = "/srv/lent"
_BY_HAND = (
    f"[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=mount --mkdir {DEVICE} {_LENT}\nExecStop=umount {_LENT}\n"
)
_LENDING = f"{NEIGHBOUR}.d/lent.conf"
_EDITS = (
    {"srv-lent.mount": mount_unit(_LENT), _LENDING: f"[Unit]\nRequiresMountsFor={_LENT}\n"},
    {"lent.service": _BY_HAND, _LENDING: "[Unit]\nWants=lent.service\n"},
    {_LENDING: f"[Service]\nExecStartPre=mount --mkdir {DEVICE} {_LENT}\nExecStopPost=umount {_LENT}\n"},
)
_WATCHDOG_S = 6


class DiskStep(Step):
    """One event, while `outsiders` use the owner's mount and the server needs `stop_s` to stop."""

    def __init__(self, data: DiskJudge, random: Random, outsiders: Sequence[str], stop_s: float) -> None:
        super().__init__(data.judge, data.service, random)
        self.data, self.outsiders, self.stop_s = data, outsiders, stop_s
        self.host = self.cluster.node(self.owner)
        self._first_sample = len(self.judge.holders.samples()) - 1

    def move(self) -> None:
        super().move()
        if "slow" in self.outsiders and not self.host.path(users.ASKED).exists():
            raise Violation("unclean stop", "a user of the mount was not asked to end")

    def move_from_inside(self) -> None:
        """The administrator's own shell is in the directory."""
        move = f"totemctl service move {self.service.name} {self.standby} --timeout 40"
        status, output = self.host.run("bash", "-c", f"cd {DATA}; {move}; exit $?")
        self.judge.watch(2)
        if status != 1 or DATA not in output or self.service.name in self.judge.interrupted(self._first_sample):
            raise Violation("disturbed", f"a move from within {DATA} was not refused: status {status}: {output}")

    def restart(self) -> None:
        with self.data.restarting("`service restart`"):
            self._service("restart")

    def stop(self) -> None:
        self._service("stop")
        self.data.check_file_system()
        self._service("start")

    def two_operations(self) -> None:
        """The second may overrule the first, so either may fail."""
        name = self.service.name
        operations = [f"service {verb} {name}" for verb in ("restart", "stop", "move")]
        operations += [f"service move {name} {self.standby}", f"node drain {self.owner}"]
        later = [f"service start {name}", f"service move {name} {self.owner}", f"node drain {self.standby}"]
        pair = self.random.choice(operations), self.random.choice(operations + later)
        print(f"  {pair}", flush=True)
        with ThreadPoolExecutor() as pool:
            calls = []
            for operation, node in zip(pair, self.random.sample(self.cluster.nodes, 2), strict=True):
                calls.append(pool.submit(node.run, "totemctl", *operation.split(), timeout_s=50))
                self.judge.watch(self.random.uniform(0, self.stop_s + 2))
        for operation, call in zip(pair, calls, strict=True):
            status, output = call.result()
            if status not in (0, 1) or "Traceback" in output:
                raise Violation("command failed", f"{operation}: status {status}: {output}")
            if "drain" in operation:
                self.judge.command(self.owner, f"totemctl {operation.replace('drain', 'undrain')}")
        if f"service stop {name}" in pair:
            self._service("start")

    def poweroff_during_move(self) -> None:
        self._service("move", f"{self.standby} --no-wait")
        with self._off({self.node: self.random.uniform(0, self.stop_s + 2)}):
            self.judge.wait_running(others(self.node))

    def cut_during_move(self) -> None:
        self._service("move", f"{self.standby} --no-wait")
        self.judge.watch(self.random.uniform(0, 2))
        with faults.cut_off(self.cluster, self.cluster.node(self.node)):
            self.judge.wait_running(others(self.node))
        self.cluster.wait_for_member(self.node)

    def poweroff_owner(self) -> None:
        with self._off({self.owner: 0}):
            self.judge.wait_running(others(self.owner))

    def poweroff_two(self) -> None:
        """The third host loses quorum, but only after its stop."""
        with self._off(self._offsets(2)):
            self.judge.watch(self.random.uniform(0, 10))

    def poweroff_all(self) -> None:
        with self._off(self._offsets(3)):
            for sample in self.judge.holders.samples()[self._first_sample :]:
                if takers := [node for node in others(self.owner) if DEVICE in sample.held[node]]:
                    raise Violation("disturbed", f"the disk moved to {takers} at {sample.at:.1f}, with all hosts going")
            self.data.check_file_system()

    def cluster_shutdown(self) -> None:
        with self._booting(NAMES):
            self.judge.command(self.node, "totemctl cluster shutdown --yes")
            hosts = self.cluster.nodes
            self.judge.wait(
                "command failed", lambda: ", ".join(f"{one.name} is on" for one in hosts if not one.finish_poweroff())
            )
            self.data.check_file_system()

    def crash(self) -> None:
        """A first failure restarts the server in place, and concerns neither the mount nor its other users."""
        self._service("start")
        super().crash()
        self.expect_same_owner()
        programs = {users.unit_of(each) for each in self.outsiders if each in users.PROGRAMS}
        lost = programs - self.judge.held(self.owner)
        for sample in self.judge.holders.samples()[self._first_sample :]:
            lost |= {DATA} - sample.held[self.owner]
        if lost:
            raise Violation("disturbed", f"a restart on {self.owner} has ended {sorted(lost)}")

    def stop_mount(self) -> None:
        self._without_mount(f"systemctl stop {MOUNT}")

    def unmount(self) -> None:
        self._without_mount(f"umount {DATA}")

    def _without_mount(self, command: str) -> None:
        # It fails while the mount is busy: briefly during an upload, or for good with other users.
        script = f"for try in 1 2 3 4 5; do {command} && exit; sleep 0.1; done; umount --lazy {DATA}"
        with self.data.restarting(f"`{command}`"):
            self.host.run("sh", "-c", script, timeout_s=60)
            self.judge.watch(self.random.uniform(3, 6))
            self.host.run("systemctl", "start", MOUNT, *self.service.listed, *self.service.workers, timeout_s=60)

    def io_errors(self) -> None:
        """The owner's path to the disk returns after ext4 has aborted."""
        with self._disk_failing():
            self.judge.watch(self.random.uniform(0, 3))

    def lose_disk(self) -> None:
        with self._disk_failing():
            self.judge.wait_running(others(self.owner))

    @contextmanager
    def _disk_failing(self) -> Iterator[None]:
        assert self.host.attachment
        with self.host.attachment.failing():
            self.host.run("dd", "if=/dev/zero", f"of={DATA}/flushed", "count=1", "conv=fsync")
            yield

    def stuck_cut(self) -> None:
        """The owner is cut off and cannot unmount, as when IO hangs: the lab holds the mount, out of its reach."""
        if "--acknowledge unfenced" in self.service.options:
            print("  only a cut: the administrator has accepted this risk", flush=True)
            self.cut()
            return
        watchdog = self.data.watchdogs[self.owner]
        with self._booting([self.owner]), faults.cut_off(self.cluster, self.host):
            with ExitStack() as stack:
                stack.callback(os.close, os.open(self.host.path(DATA), os.O_RDONLY))
                self.judge.wait("not running", lambda: "" if watchdog.expired else f"{self.owner} is not reset")
                self.host.pause()
            self.host.kill()
            watchdog.expired = False
            self.judge.wait_running(others(self.owner))

    def mount_by_hand(self) -> None:
        """A listed unit mounts the disk with its own commands."""
        self._lend_disk({"lent.service": _BY_HAND}, "--unit lent.service")

    def edit_to_mount(self) -> None:
        """A unit is edited to need the disk, which no command of totemd sees."""
        self._lend_disk(self.random.choice(_EDITS), "")

    def pause_virtual(self) -> None:
        """The hosts are virtual machines, whose watchdogs stand still with them."""
        self._present_hosts(is_virtual=True)
        self._lend_disk(_EDITS[0], f"--watchdog {_WATCHDOG_S}", is_paused=True)

    def _present_hosts(self, *, is_virtual: bool) -> None:
        for node, watchdog in self.data.watchdogs.items():
            watchdog.present_host(is_virtual=is_virtual)
            self.judge.command(node, "systemctl restart totemd-services")
            self.cluster.wait_for_runner(node)

    def _lend_disk(self, files: dict[str, str], options: str, *, is_paused: bool = False) -> None:
        """Give the disk to the service that had none, whose owner then keeps it mounted. Nobody accepts that risk."""
        # The nodes object that the stopped service has the same disk.
        define = "totemctl service add neighbour --replace --force {} --unit " + NEIGHBOUR
        self._service("stop")
        self.cluster.install_units(files)
        self.judge.command(self.standby, define.format(options))
        self.judge.command(self.standby, "totemctl service restart neighbour")
        self.judge.wait("not running", lambda: "" if self._disk_holders() else "the disk is not mounted")
        (owner,) = self._disk_holders()
        host = self.cluster.node(owner)
        with self._booting([owner]), faults.cut_off(self.cluster, host):
            with ExitStack() as stack:
                stack.callback(os.close, os.open(host.path(_LENT), os.O_RDONLY))
                if is_paused:
                    host.pause()
                    # Its watchdog would stand still too.
                    stack.callback(setattr, self.data.watchdogs[owner], "expired", False)
                self.judge.watch(UNFENCED_S + is_paused * 2 * _WATCHDOG_S)
                host.pause()
            host.kill()
            self.data.watchdogs[owner].expired = False
            self.judge.command(others(owner)[0], "totemctl service takeover neighbour --yes")
            self.judge.command(others(owner)[0], "totemctl service start neighbour")
        self.cluster.wait_for_runner(owner)
        self.judge.command(owner, "totemctl service stop neighbour")
        self.cluster.install_units({_LENDING: ""})
        self.judge.command(owner, f"{define.format('')} && totemctl service start neighbour")
        if is_paused:
            self._present_hosts(is_virtual=False)
        self._service("start")

    def _disk_holders(self) -> list[str]:
        return [node for node in NAMES if DEVICE in self.judge.held(node)]

    def fill_disk(self) -> None:
        """Use up the bytes or the inodes. Health must warn while the client still writes, and nothing may move."""
        fill, lacking = self.random.choice(((ballast.take_bytes, "space"), (ballast.take_inodes, "inodes")))
        print(f"  the disk runs out of {lacking}", flush=True)
        directory = self.host.path(f"{DATA}/ballast")
        directory.mkdir()
        fill(directory, leaving=0.08)
        self._await_health(f"{DATA} is nearly out of {lacking}")
        self.data.settle()
        # A server may crash on a disk that is really full, and is then rightly restarted.
        with self.data.pausing():
            fill(directory, leaving=0)
            filled = os.statvfs(directory)
            self._await_health(f"{DATA} is out of {lacking}")
            if not self.host.run("runuser", "-u", "nobody", "--", "cp", "/bin/sh", f"{DATA}/ballast")[0]:
                raise Violation("false alarm", f"{DATA} still takes a file; after the filling it had {filled}")
            shutil.rmtree(directory)
        self.judge.wait("false alarm", lambda: "".join(re.findall(f".*{DATA} is .*", self._health())))
        if self.service.name in self.judge.interrupted(self._first_sample):
            raise Violation("disturbed", "a full disk has stopped the service")

    def _health(self) -> str:
        return self.cluster.shell(self.standby, "totemctl health 2>&1", check=False)

    def _await_health(self, text: str) -> None:
        complaint = f"health does not say that {text}"
        # A disk with room is examined every 30 s.
        self.judge.wait("false ok", lambda: "" if text in self._health() else complaint, timeout_s=60)

    def other_id(self) -> None:
        """A standby gives the server's user another id. A drain must avoid it, and the server must fail there."""
        user = self.data.server.user or "nobody"
        (other,) = set(others(self.owner)) - {self.standby}
        usual = self.cluster.shell(self.standby, f"id -u {user}").strip()
        self._renumber(user, usual, _ODD_ID)
        if self.data.server.user:
            self._await_health(f"the user {user} has the id {_ODD_ID} here, but the data was written with {usual}")
            self.judge.command(other, f"totemctl node drain {self.owner} && totemctl node undrain {self.owner}")
            if (owner := self.judge.owner(self.service)) != other:
                raise Violation("wrong node", f"the drain has chosen {owner}")
            self._service("acknowledge", f"other-id:{user}")
            move = f"totemctl service move {self.service.name} {self.standby} --timeout 40"
            if not self.cluster.node(other).run("sh", "-c", move, timeout_s=60)[0]:
                raise Violation("false alarm", f"the server works on {self.standby}")
            self._service("acknowledge", f"other-id:{user} --undo")
        else:
            self.judge.watch(12)
            self.move()
        self._renumber(user, _ODD_ID, usual)

    def _renumber(self, user: str, old: str, new: str) -> None:
        """Unlike usermod, this does not mind the user's processes."""
        self.cluster.shell(self.standby, f"sed -i 's/^{user}:x:{old}:/{user}:x:{new}:/' /etc/passwd")
        self.cluster.shell(
            self.standby, f"chown -hR --from={old} {new} /etc/{user}* /var/log/{user}* /run/{user}*", check=False
        )

    def leave(self) -> None:
        self._unguard(self.node, "totemctl cluster leave")
        self._boot_unguarded(self.node)
        self._rejoin(self.node)

    def join_and_reset(self) -> None:
        """A new host has the enabled units, and loses power before its daemon has ever run."""
        node = self.standby
        self._unguard(node, "totemctl cluster leave")
        names = partial(self.cluster.shell, others(node)[0], "totemctl cmap list nodelist.")
        self.judge.wait("command failed", lambda: f"{node} is still listed" if node in names() else "")
        self.cluster.shell(node, "rm -f /etc/systemd/system/*.d/zz-totemd-hold.*; systemctl daemon-reload")
        self._join(node, "--no-start")
        self.cluster.node(node).flush()
        with self._booting([node]):
            self.cluster.power_off(self.cluster.node(node))
        self._take_back(node)

    def separate(self) -> None:
        self._unguard(self.standby, "systemctl stop totemd; totemctl cluster separate --yes")
        self.judge.command(self.owner, f"totemctl node remove {self.standby}")
        self._boot_unguarded(self.standby)
        self._rejoin(self.standby)

    def remove_package(self) -> None:
        """Remove the guards along with the runner, as a purge of the package does."""
        self.judge.command(self.standby, "totemd-services cleanup || true; systemctl disable --now totemd")
        runner = "/usr/local/sbin/totemd-services"
        self.judge.command(self.standby, f"mv {runner} {runner}.removed")
        self._boot_unguarded(self.standby)
        self.judge.command(self.standby, f"mv {runner}.removed {runner}; systemctl enable totemd")
        with self._off({self.standby: 0}):
            self.judge.check()
        self._take_back(self.standby)

    def remove_service(self) -> None:
        self._release_units(f"totemctl service remove {self.service.name}")

    def remove_units(self) -> None:
        self._release_units(f"totemctl service set {self.service.name} --clear unit")

    def _release_units(self, command: str) -> None:
        self._unguard(self.node, command, NAMES)
        self._boot_unguarded(self.standby)
        self.cluster.wait_for_runner(self.standby)
        self.judge.command(self.owner, f"{self.service.add_command} --replace")
        self._take_back(self.standby)

    def _unguard(self, node: str, command: str, hosts: Sequence[str] = ()) -> None:
        """Run a command that removes guards. It may insist that the units are disabled first."""
        status, output = self.cluster.node(node).run("sh", "-ec", command, timeout_s=60)
        if status and "systemctl disable" not in output:
            raise Violation("command failed", f"{node}# {command}: status {status}: {output}")
        if status:
            for host in hosts or [node]:
                self.cluster.shell(host, f"systemctl disable {' '.join(self.service.enabled)}")
            self.judge.command(node, command)

    def _boot_unguarded(self, node: str) -> None:
        host = self.cluster.node(node)
        with self.judge.excused(node, boots=True):
            self.cluster.poweroff({node: 0})
            host.start()
            host.run("timeout", "20", "systemctl", "is-system-running", "--wait")
        if DEVICE in self.judge.held(node):
            raise Violation("two copies", f"{node} has mounted the disk at boot, as every host would")

    def _rejoin(self, node: str) -> None:
        self._join(node)
        self._take_back(node)

    def _join(self, node: str, options: str = "") -> None:
        ticket = self.cluster.shell(others(node)[0], "totemctl cluster invite")
        self.cluster.shell(node, "systemctl stop totemd")
        self.cluster.shell(node, f"totemctl cluster join --replace {options} && systemctl enable totemd", ticket)

    def _take_back(self, node: str) -> None:
        """Require that a host can run the service again."""
        self.cluster.wait_for_runner(node)
        self.judge.settle()
        for host in NAMES:
            self.cluster.shell(host, f"systemctl enable {' '.join(self.service.enabled)}")
        self._service("move", node)

    def _service(self, verb: str, more: str = "") -> None:
        self.judge.command(self.standby, f"totemctl service {verb} {self.service.name} {more}")

    def _offsets(self, count: int) -> dict[str, float]:
        spread_s = self.random.choice((1, SPREAD_S, SPREAD_S, SPREAD_S))
        first, *later = self.random.sample(NAMES, count)
        return {first: 0} | {node: round(self.random.uniform(0, spread_s), 1) for node in later}

    @contextmanager
    def _off(self, delays_s: Mapping[str, float]) -> Iterator[None]:
        """Power hosts off cleanly, and boot them on exit."""
        with self._booting(list(delays_s)):
            began = time.monotonic()
            took_s = self.cluster.poweroff(delays_s)
            times = ", ".join(f"{node} at {delays_s[node]:.1f} s took {took_s[node]:.1f} s" for node in delays_s)
            print(f"  poweroff: {times}", flush=True)
            if max(took_s.values()) > self.stop_s + _SHUTDOWN_S:
                raise Violation("unclean stop", f"a shutdown hung: {times}")
            for before, after in pairwise(self.judge.holders.samples()[self._first_sample :]):
                for node, delay_s in delays_s.items():
                    if DEVICE in after.held[node] - before.held[node] and after.at > began + delay_s + _NOTICE_S:
                        raise Violation("disturbed", f"{node} mounted the disk at {after.at:.1f}, during its shutdown")
            yield

    @contextmanager
    def _booting(self, nodes: Sequence[str]) -> Iterator[None]:
        with ExitStack() as stack:
            for node in nodes:
                stack.enter_context(self.judge.excused(node, boots=True))
            yield
            for node in self.random.sample(nodes, len(nodes)):
                self.cluster.node(node).start()
        for node in nodes:
            self.cluster.wait_for_member(node)


_PLANNED = (
    *(DiskStep.move, DiskStep.move_from_inside, DiskStep.restart, DiskStep.stop, DiskStep.two_operations),
    *(DiskStep.poweroff_during_move, DiskStep.poweroff_owner, DiskStep.poweroff_two, DiskStep.poweroff_all),
    *(DiskStep.cluster_shutdown, DiskStep.leave, DiskStep.separate, DiskStep.remove_package),
    *(DiskStep.remove_service, DiskStep.remove_units, DiskStep.start_on_standby, DiskStep.join_and_reset),
    *ABSENCES,
)
_FAULTS = (
    *(DiskStep.crash, DiskStep.stop_mount, DiskStep.unmount, DiskStep.io_errors, DiskStep.lose_disk),
    *(DiskStep.cut, DiskStep.short_cut, DiskStep.stuck_cut, DiskStep.cut_during_move, DiskStep.power_off),
    *(DiskStep.mount_by_hand, DiskStep.edit_to_mount, DiskStep.pause_virtual),
    *(DiskStep.fill_disk, DiskStep.other_id, DiskStep.kill_runner, DiskStep.crash_loop, DiskStep.hang_runner),
)
STEPS: dict[str, Callable[[DiskStep], None]] = {
    method.__name__.replace("_", "-"): method for method in (*_PLANNED, *_FAULTS)
}


def apply(data: DiskJudge, event: str, outsiders: Sequence[str], stop_s: float, random: Random) -> None:
    """Apply an event, and wait until the service takes writes again. Only planned events have the slow stop."""
    is_planned = STEPS[event] in _PLANNED
    step = DiskStep(data, random, outsiders, stop_s if is_planned else 0)
    hosts = f"owner {step.owner}, standby {step.standby}, either {step.node}"
    print(f"[{time.monotonic():.1f}] {event}: users {list(outsiders)}, stop {step.stop_s:g} s ({hosts})", flush=True)
    data.delay_stops(step.stop_s)
    boot = step.host.pid
    with users.using(step.host, outsiders), data.planned() if is_planned else nullcontext():
        try:
            STEPS[event](step)
        except Violation:
            data.expect_no_reset()
            raise
        data.settle()
        if step.host.pid == boot and users.unit_of(users.BYSTANDER) not in data.judge.held(step.owner):
            raise Violation("host harmed", f"{step.owner} has ended a program that did not use the mount")
