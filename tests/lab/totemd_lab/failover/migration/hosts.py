"""Three booted hosts with the counting guest, and the probes that watch it."""

import json
import shutil
import sys
import tempfile
import time
from bisect import bisect
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

from totemd_lab import guest, qemu
from totemd_lab.booted import NAMES, BootedCluster, BootedNode, Image
from totemd_lab.booted.shared_disk import DEVICE, mount_unit
from totemd_lab.booted.watchdog import Watchdog
from totemd_lab.judges import probes
from totemd_lab.judges.guests import Sighting, check_copies, check_reports, parse_rings
from totemd_lab.judges.services import Violation
from totemd_lab.judges.writes import longest_gap_s, read_reports
from totemd_lab.places import Bridge, LabError, Machine, Namespace, Process, run
from totemd_lab.waiting import wait_until

UNIT = "ha-qemu@vm1.service"
RECEIVER = "ha-qemu-receiver*"
MOUNT = "srv-guests.mount"
STORAGE = "/srv/guests"

_PREPARE = f"""\
mkdir -p {STORAGE} /dev/net /etc/qemu
mknod /dev/net/tun c 10 200
ip link add br0 up type bridge
echo allow br0 >/etc/qemu/bridge.conf
"""
_COMMAND = f"""\
qemu-system-x86_64 -machine pc-q35-7.2 -nodefaults -display none
  -drive file={STORAGE}/vm1.raw,format=raw,if=virtio,cache=none
  -nic bridge,br=br0,model=virtio-net-pci,mac=52:54:00:00:02:0a
  -chardev file,id=console,path=/lab/shared/vm1.log,append=on -serial chardev:console
  -chardev file,id=ticks,path=/lab/out/ticks,append=on -serial chardev:ticks
  -qmp unix:/lab/out/qmp,server=on,wait=off
"""
_PROBE = (sys.executable, "-P", probes.__file__)
_RECENT_S = 0.3
_DISK_NAMES = f"vm1.raw,vm1.qcow2,{Path(DEVICE).name}"


class GuestHosts(BootedCluster):
    """With `own_mount`, the storage is a disk that only the owner mounts, and otherwise a directory of all hosts.

    The guest has a switch of its own, so the client also reaches a copy on a host that is cut off.
    """

    def __init__(self, stack: ExitStack, image: Image, *, own_mount: bool) -> None:
        self.own_mount = own_mount
        # The judges measure pauses, which a slow KVM would stretch.
        self._accelerator = "kvm" if qemu.has_hardware_kvm() else "tcg"
        self.shared = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="totemd-guest-")))
        (self.shared / "vm1.log").touch()
        prepare = _PREPARE if own_mount else f"{_PREPARE}mount --bind /lab/shared {STORAGE}\n"
        units = {MOUNT: mount_unit(STORAGE)} if own_mount else {}
        super().__init__(NAMES, units, image=replace(image, prepare=prepare, shared=self.shared))
        stack.enter_context(self)
        self._switch = stack.enter_context(closing(Bridge("eth1")))
        self._client = stack.enter_context(closing(Namespace(mounts=())))
        self._switch.attach(self._client, "198.51.100.99/24")
        self._connection = stack.enter_context(ExitStack())
        self.watchdogs = {node.name: Watchdog(stack, node, cuts_power=True) for node in self.nodes}
        if own_mount:
            self.add_shared_disk()
        for node in self.nodes:
            (node.out / "ticks").touch()
            node.add_fuse()
            if self._accelerator == "kvm":
                node.add_kvm()
            self._join_switch(node)
        self._install_qemu()
        self.create_cluster(NAMES, failure_timeout_s=2)
        hosts = {node.name: {"ticks": str(node.out / "ticks"), "cgroup": str(node.cgroup)} for node in self.nodes}
        self._probe = Process(Machine(), [*_PROBE, "guest", _DISK_NAMES, json.dumps(hosts)], self.shared / "sightings")
        stack.callback(self._probe.close)
        self._probe_output = stack.enter_context(self._probe.output.open())
        self._partial_line = ""
        self._sightings: list[Sighting] = []
        self._forgotten_bytes = 0

    def _install_qemu(self) -> None:
        """Unpack the packages once. Running dpkg on each host would take half of a round's preparation."""
        packages = self.nodes[0].provide("qemu")
        self.shell(
            NAMES[0], f"for deb in {packages}/*.deb; do dpkg-deb --fsys-tarfile $deb; done >/lab/shared/qemu.tar"
        )
        for name in NAMES:
            self.shell(name, "tar -xf /lab/shared/qemu.tar --ignore-zeros --keep-directory-symlink -C /")
        (self.shared / "qemu.tar").unlink()

    def _join_switch(self, node: BootedNode) -> None:
        self._switch.attach(node, f"198.51.100.{node.nodeid}/32")
        node.must("ip", "link", "set", "eth1", "master", "br0")

    def cold_start(self) -> None:
        for node in self.nodes:
            if not node.running():
                # The watchdog's thread may still be removing the host.
                node.kill()
                node.start()
                self._join_switch(node)

    def add_guest(self, memory_mib: int, dirty_mib_per_s: float, options: str = "") -> None:
        """Start the service vm1, whose guest fills its memory, and connect to it. `options` are for `service add`."""
        first = NAMES[0]
        print(f"  the guest's accelerator is {self._accelerator}", flush=True)
        guest.build_disk(self.shared / "vm1.raw", memory_mib - guest.RESERVED_MIB, dirty_mib_per_s)
        if self.own_mount:
            self.shell(first, f"mount {DEVICE} /mnt && cp /lab/shared/vm1.raw /mnt && umount /mnt")
            options += f" --unit {MOUNT}"
        self.qemu_command = f"{_COMMAND}  -accel {self._accelerator} {guest.memory_option(memory_mib)}\n"
        define = "totemctl files wait && totemctl files mkdir -p /guests && cat >/etc/totemd/shared/guests/vm1.qemu"
        self.shell(first, define, f"StateDirectory={STORAGE}\n{self.qemu_command}")
        self.shell(first, f"totemctl service add vm1 {options} --unit {UNIT}")
        self.wait_for_guest()
        self.connect()

    def connect(self) -> None:
        """Replace the client's TCP connection."""
        self._connection.close()
        # The guest does not announce itself when it boots.
        run(self._client, ["ip", "neighbour", "flush", "all"])
        argv = [*_PROBE, "echo", guest.ADDRESS, str(guest.ECHO_PORT)]
        self._echo = self._connection.enter_context(closing(Process(self._client, argv, self.shared / "echoes")))
        if not self.is_connected():
            raise Violation("broken connection", "the guest accepts no connection")

    def echoes(self, since: float) -> list[float]:
        """Return the times at which the client got an answer."""
        return [at for at, _ in read_reports(self._echo.output, since)]

    def is_connected(self) -> bool:
        """Wait for the next answer on the connection, and return whether it has come."""
        began = time.monotonic()
        wait_until(lambda: self.echoes(began) or not self._echo.running(), 30)
        return bool(self.echoes(began))

    def reports(self) -> list[guest.Report]:
        output = (self.shared / "vm1.log").read_bytes()[self._forgotten_bytes :]
        return guest.parse_reports(output.decode(errors="replace"))

    def forget(self) -> None:
        """Begin a new history, for a stopped guest that gets a new disk."""
        self._forgotten_bytes = (self.shared / "vm1.log").stat().st_size
        self.sightings()
        self._sightings.clear()

    def rings(self, name: str, since: float) -> list[set[int]]:
        """Return the members of each ring that a host has formed since a time of day."""
        return parse_rings(self.shell(name, f"journalctl --identifier=totemd --output=cat --since=@{since:.3f}"))

    def sightings(self, since: float = 0) -> list[Sighting]:
        if not self._probe.running():
            raise LabError(f"the probe has ended: {self._probe.output.read_text()[-2000:]}")
        *lines, self._partial_line = (self._partial_line + self._probe_output.read()).split("\n")
        self._sightings += [Sighting(at, *seen) for at, seen in map(json.loads, lines)]
        return self._sightings[bisect(self._sightings, since, key=lambda sighting: sighting.at) :]

    def ran_on(self, since: float) -> set[str]:
        """Return the hosts on which the guest has run."""
        return {host for sighting in self.sightings(since) for host in sighting.ticking}

    def longest_pause_s(self, since: float) -> float:
        now = time.monotonic()
        return longest_gap_s((sighting.at for sighting in self.sightings(since) if sighting.ticking), since, now)

    def runs_on(self) -> set[str]:
        return self.ran_on(time.monotonic() - _RECENT_S)

    def wait_for_guest(self) -> str:
        """Wait until the guest counts, and return its host."""
        before = len(self.reports())
        if not wait_until(lambda: [report.word for report in self.reports()[before:][-2:]] == ["count"] * 2, 30, 0.2):
            self.check()
            raise Violation("not running", "the guest does not count")
        return next(sighting.ticking[0] for sighting in reversed(self.sightings()) if sighting.ticking)

    def lasting_leftovers(self) -> list[str]:
        """Return the processes of receivers, and any QEMU without the guest's disk, unless they end within seconds."""
        return [] if wait_until(lambda: not self._leftovers(), 5, 0.25) else self._leftovers()

    def _leftovers(self) -> list[str]:
        programs = {"receiver": "^ha-qemu-receiver", "qemu": r"^\S+ qemu-system"}
        present = {
            f"{node.name} {label}" for node in self.nodes for label in probes.processes(programs, str(node.cgroup))
        }
        return sorted(present - {f"{host} qemu#{pid}" for host, pid in self.sightings()[-1].writers})

    def check(self) -> None:
        """Judge all that the guest has done so far."""
        check_copies(self.sightings())
        check_reports(self.reports())

    def save_journals(self, directory: Path) -> None:
        super().save_journals(directory)
        for name in ("vm1.log", "sightings"):
            shutil.copy(self.shared / name, directory)
        for node in self.running()[:1]:
            _, status = node.run("sh", "-c", "totemctl service status vm1; totemctl history")
            (directory / "status").write_text(status)
