"""An emulated host."""

import json
import os
import shlex
import signal
import socket
import subprocess
import threading
import time
import uuid
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from totemd_lab.booted import NETWORK
from totemd_lab.booted.hosts import Host
from totemd_lab.booted.node import OTHER_ADDRESS
from totemd_lab.kernels.image import KERNEL_OPTIONS, PORTS, QEMU, Image
from totemd_lab.kernels.timeline import Timeline
from totemd_lab.places import SLOWNESS, Bridge, LabError, Machine, run

REPLICATION = "203.0.113.{}"
OWN_DISK, SHARED_DISK = "/dev/vdb", "/dev/vdc"
SPARE_DISK = "/dev/vdd"

# In the background, so that a command that hangs does not block the next.
_CALL = (
    "{{ printf %s {text_in} | /usr/bin/env {command} >/run/{id}.1 2>/run/{id}.2; "
    "printf '{id} %s\\0' $?; cat /run/{id}.1; printf '\\0'; cat /run/{id}.2; printf '\\0%s' {id}; }} &\n"
)


def _tsc_khz() -> int:
    """Return the rate of this host's time stamp counter, which guests share. On x86, BogoMIPS are twice its MHz."""
    bogomips = Path("/proc/cpuinfo").read_text().partition("bogomips")[2].split()[1]
    return round(float(bogomips) * 500)


class KernelNode(Host):
    """A QEMU process in the switch's namespace. It has `directory`/shared as /lab/shared."""

    def __init__(
        self, nodeid: int, name: str, bridge: Bridge, image: Image, directory: Path, timeline: Timeline
    ) -> None:
        """Prepare a host that is off. `disks` can be extended until it starts."""
        self.nodeid, self.name, self.address = nodeid, name, NETWORK.format(nodeid)
        self._bridge, self._image, self._directory, self._timeline = bridge, image, directory, timeline
        self.port, self.replication_port, self._master = f"tap{nodeid}", f"replication{nodeid}", "br0"
        self.disks = {"/dev/vda": directory / f"{name}-root.img"}
        self.started_at = 0.0
        self._qemu: subprocess.Popen[bytes] | None = None
        self._sockets: dict[str, socket.socket] = {}
        self._connected = ExitStack()
        self._install()
        for port, master in ((self.port, "br0"), (self.replication_port, "replication")):
            steps = f"tuntap add {port} mode tap\nlink set {port} master {master} up\n"
            run(bridge.place, ["ip", "-batch", "-"], text_in=steps)

    def _install(self) -> None:
        run(Machine(), ["cp", "--sparse=always", str(self._image.disk), str(self.disks["/dev/vda"])], timeout_s=60)

    def replace_hardware(self) -> None:
        """Give a server that is off a fresh system and empty disks. It keeps its name and its addresses."""
        assert not self.running()
        self._install()
        for device in (OWN_DISK, SPARE_DISK):
            size = self.disks[device].stat().st_size
            os.truncate(self.disks[device], 0)
            os.truncate(self.disks[device], size)

    def start(self, *, with_replication_address: bool = True) -> None:
        """Switch the host on. The next command waits until it has booted."""
        assert not self.running()
        self._connected.close()
        self.started_at = time.monotonic()
        self._timeline.add(self.name, "lab", "power on")
        with ExitStack() as theirs:
            descriptors = {}
            for source in ("console", "qemu", *PORTS):
                self._sockets[source], far = socket.socketpair()
                self._connected.enter_context(self._sockets[source])
                descriptors[source] = theirs.enter_context(far).fileno()
                if source != "shell":
                    (reader := threading.Thread(target=self._record, args=[source], daemon=True)).start()
                    self._connected.callback(reader.join)
            self._qemu = subprocess.Popen(
                self._bridge.place.command(self._command_line(descriptors, with_replication_address)),
                stdin=subprocess.DEVNULL,
                stderr=descriptors["console"],
                pass_fds=list(descriptors.values()),
                # A session has its own share of the CPUs.
                start_new_session=True,
            )
        self._control("qmp_capabilities")

    def _command_line(self, descriptors: dict[str, int], with_replication_address: bool) -> list[str]:
        words = ["-cpu", "kvm64", "-m", "768", "-accel", "tcg,tb-size=1024", "-initrd", str(self._image.initramfs)]
        for source, descriptor in descriptors.items():
            words += ["-chardev", f"socket,id={source},fd={descriptor}"]
        words += ["-serial", "chardev:console", "-qmp", "chardev:qemu", "-device", "virtio-serial,max_ports=8"]
        for port in PORTS:
            words += ["-device", f"virtserialport,chardev={port}"]
        for device, file in self.disks.items():
            words += [
                "-drive",
                f"id={Path(device).name},file={file},if=virtio,format=raw,cache=unsafe,file.locking=off",
            ]
        for link, port in enumerate((self.port, self.replication_port)):
            words += ["-netdev", f"tap,id={port},ifname={port},script=,downscript="]
            words += ["-device", f"virtio-net,netdev={port},mac=52:54:00:00:0{link}:0{self.nodeid},romfile="]
        words += ["-virtfs", f"local,path={self._directory}/shared,mount_tag=shared,security_model=none"]
        identity = f"systemd.hostname={self.name} systemd.machine_id={self.nodeid:032x} net.ifnames=0"
        second = f"{REPLICATION.format(self.nodeid)}/24" if with_replication_address else OTHER_ADDRESS
        addresses = f"eth0={self.address}/24 eth1={second}"
        options = f"{KERNEL_OPTIONS} loglevel=1 printk.devkmsg=on log_buf_len=4M {identity} {addresses}"
        # On a busy host, the guest's own calibration can make its clock many times too fast.
        options += f" tsc_early_khz={_tsc_khz()}"
        return [*QEMU, *words, "-device", "virtio-rng", "-append", options]

    def _record(self, source: str) -> None:
        with suppress(ConnectionResetError), self._sockets[source].makefile(errors="replace") as lines:
            for line in lines:
                # Indented lines are attributes of a kernel message.
                if line.endswith("\n") and not line.startswith(" "):
                    self._timeline.add(self.name, source, line.rstrip())
        if source == "qemu":
            self._timeline.add(self.name, "lab", "power off")

    def _control(self, command: str, **arguments: object) -> None:
        self._sockets["qemu"].sendall(json.dumps({"execute": command, "arguments": arguments}).encode())

    def hang_disk(self, device: str) -> None:
        """Let a disk complete one more request at most, until the host is switched off."""
        self.limit_disk(device, 1)

    def limit_disk(self, device: str, bytes_per_s: int) -> None:
        """Slow a disk down. 0 ends that, and also a hang."""
        self._timeline.add(self.name, "lab", f"the limit of {device} is {bytes_per_s} B/s")
        unlimited = dict.fromkeys(("bps_rd", "bps_wr", "iops", "iops_rd", "iops_wr"), 0)
        self._control("block_set_io_throttle", device=Path(device).name, bps=bytes_per_s, **unlimited)

    def resize_disk(self, device: str, size: int) -> None:
        self._control("block_resize", device=Path(device).name, size=size)

    def set_replication_carrier(self, *, up: bool) -> None:
        self._timeline.add(self.name, "lab", f"carrier {'up' if up else 'down'}")
        self._control("set_link", name=self.replication_port, up=up)

    def fail_disk(self, device: str) -> None:
        """Answer all requests to a disk with an error, until the host is switched off."""
        self._timeline.add(self.name, "lab", f"{device} fails")
        self._control("human-monitor-command", **{"command-line": f"drive_del {Path(device).name}"})

    def running(self) -> bool:
        return self._qemu is not None and self._qemu.poll() is None

    def pause(self) -> None:
        assert self._qemu is not None
        self._qemu.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        assert self._qemu is not None
        self._qemu.send_signal(signal.SIGCONT)

    def begin_poweroff(self) -> None:
        self._timeline.add(self.name, "lab", "shutdown")
        self._sockets["shell"].sendall(b"systemctl poweroff\n")

    def stop(self) -> None:
        assert self._qemu is not None
        self.begin_poweroff()
        self._qemu.wait(120 * SLOWNESS)

    def kill(self) -> None:
        """Cut the power. Idempotent."""
        if self._qemu is not None:
            self._qemu.kill()
            self._qemu.wait()
        self._connected.close()

    def script(self, text: str, text_in: str = "") -> list[str]:
        return ["sh", "-c", f"printf %s {shlex.quote(text_in)} | {{ {text}\n}}" if text_in else text]

    def _run(self, argv: Sequence[str], text_in: str | None, timeout_s: float) -> subprocess.CompletedProcess[str]:
        shell, call, received = self._sockets["shell"], uuid.uuid4().hex, b""
        self._timeline.add(self.name, "shell", shlex.join(argv))
        try:
            shell.settimeout(timeout_s * SLOWNESS)
            shell.sendall(_CALL.format(id=call, command=shlex.join(argv), text_in=shlex.quote(text_in or "")).encode())
            while f"\0{call}".encode() not in received:
                if not (more := shell.recv(65536)):
                    raise ConnectionError("the host is off")
                received += more
        except OSError as error:
            raise LabError(f"{self.name}# {argv}: {error}\n{self.journal()[-6000:]}") from None
        status, out, errors, _ = received.decode(errors="replace").split(call)[1].strip(" ").split("\0")
        self._timeline.add(self.name, "shell", f"status {status}: {(out + errors)[:2000].rstrip()}")
        return subprocess.CompletedProcess(argv, int(status), out, errors)

    def journal(self) -> str:
        return self.log_text()

    def log_text(self, whole: bool = False) -> str:
        lines = self._timeline.find(self.name, "console|log", since=0 if whole else self.started_at)
        return "".join(f"{line.text}\n" for line in lines)
