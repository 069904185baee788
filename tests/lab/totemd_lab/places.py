"""Where a node runs: on the host, or in network and mount namespaces held open by a child process.

The namespaces have no names or files, so they cannot leak: the holder is killed with this Python process (prctl
PDEATHSIG), and a namespace ends with its last process. The signal is tied to the *thread* that started a child, so
start children only from the main thread.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Protocol

from totemd_lab import fork_server

BOUND_TO_US = ("setpriv", "--pdeathsig", "KILL")
"""A command prefix: the command is killed when the thread that started it ends."""

PRIVATE_MOUNTS = ("/run", "/dev/shm", "/var/lib/corosync")
"""Directories with paths compiled into corosync and its libraries; each node has its own."""

SLOWNESS = float(os.environ.get("TOTEMD_LAB_SLOWNESS", "3"))
"""A multiplier for all timeouts, for busy hosts.

The timeouts only catch hangs, and are generous for an idle host with two CPUs.
"""

PYTHON = os.environ.get("TOTEMD_LAB_PYTHON") or sys.executable
"""The interpreter that runs the daemons. `make test-system` sets it to that of the compiled build."""

HOLD = "ip link set lo up && {mounts} echo ready && exec sleep infinity"


class LabError(Exception):
    """A failure of the lab itself, which implies nothing about the daemons."""


class Place(Protocol):
    """An environment that runs commands: the host or a namespace."""

    def command(self, argv: Sequence[str]) -> list[str]:
        """Wrap `argv` in a host command that runs it in this place and dies with this process."""

    def close(self) -> None:
        """Destroy the place. Idempotent."""


class Plugged(Place, Protocol):
    """A place with its own network namespace, which can be attached to a bridge."""

    pid: int


class Machine:
    """The host's own namespaces, for nodes on 127.0.0.0/8, which need no privileges."""

    def command(self, argv: Sequence[str]) -> list[str]:
        return [*BOUND_TO_US, *argv]

    def close(self) -> None:
        pass


class Namespace:
    """A network namespace with only `lo` up, and a mount namespace with empty PRIVATE_MOUNTS."""

    def __init__(self, mounts: Sequence[str] = PRIVATE_MOUNTS) -> None:
        script = HOLD.format(mounts="".join(f"mount -t tmpfs lab {path} && " for path in mounts))
        self._holder = subprocess.Popen(
            [*BOUND_TO_US, "unshare", "--net", "--mount", "sh", "-c", script],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        self.pid = self._holder.pid
        assert self._holder.stdout is not None
        if self._holder.stdout.readline().strip() != "ready":
            _, errors = self._holder.communicate(timeout=10)
            raise LabError(f"no namespace: {errors.strip()}")

    def command(self, argv: Sequence[str]) -> list[str]:
        return [*BOUND_TO_US, "nsenter", f"--target={self.pid}", "--net", "--mount", "--", *argv]

    def close(self) -> None:
        if self._holder.poll() is None:
            self._holder.kill()
        self._holder.communicate()


class Bridge:
    """An Ethernet switch in a namespace of its own; every attached place gets one interface."""

    def __init__(self, interface: str = "eth0") -> None:
        """`interface` is the name of the interface created in each attached place."""
        self._interface = interface
        self._place = Namespace(mounts=())
        # Snooping would need an IGMP querier to keep multicast flowing.
        self._ip("link add br0 up type bridge mcast_snooping 0 forward_delay 0")
        self._ports = 0

    def attach(self, place: Plugged, address: str, mac: str = "") -> str:
        """Give `place` an interface with `address` ("10.78.0.1/16"). Return the name of its port on the switch."""
        self._ports += 1
        port, interface, hardware = f"p{self._ports}", self._interface, mac and f"address {mac}"
        self._ip(f"link add {port} master br0 up type veth peer name {interface} {hardware} netns {place.pid}")
        # nodad: an IPv6 address is usable at once.
        option = "nodad" if ":" in address else ""
        steps = f"address add {address} dev {interface} {option}\nlink set {interface} up\n"
        run(place, ["ip", "-batch", "-"], text_in=steps)
        return port

    def set_port(self, number: int, up: bool) -> None:
        """Plug or unplug the cable of the `number`th attached place (from 1)."""
        self._ip(f"link set p{number} {'up' if up else 'down'}")

    @property
    def place(self) -> Namespace:
        """The switch's namespace. The bridge is `br0`, and the port of the nth attached place is `p<n>`."""
        return self._place

    def _ip(self, words: str) -> None:
        run(self._place, ["ip", *words.split()])

    def close(self) -> None:
        self._place.close()


def _namespaces_to_fork_in(place: Place) -> list[str] | None:
    """Return the namespaces that a forked program must enter to run in `place`, or None if that is not enough."""
    if isinstance(place, Namespace):
        return [f"/proc/{place.pid}/ns/{kind}" for kind in ("net", "mnt")]
    return [] if isinstance(place, Machine) else None


def run(
    place: Place, argv: Sequence[str], *, text_in: str = "", timeout_s: float = 20.0, check: bool = True
) -> subprocess.CompletedProcess[str]:
    """Run a command in `place` and wait for it. With `check`, raise LabError with its output if it fails."""
    result, limit_s = None, timeout_s * SLOWNESS
    if (namespaces := _namespaces_to_fork_in(place)) is not None:
        result = fork_server.run_forked(argv, limit_s, text_in, os.environ, namespaces)
    result = result or subprocess.run(
        place.command(argv), input=text_in, capture_output=True, text=True, timeout=limit_s, check=False
    )
    if check and result.returncode != 0:
        raise LabError(f"{' '.join(argv)}: status {result.returncode}: {result.stderr.strip()}{result.stdout.strip()}")
    return result


class Process:
    """A long-running command of a place, its output appended to a file."""

    def __init__(self, place: Place, argv: Sequence[str], output: Path, env: dict[str, str] | None = None) -> None:
        self.output = output
        forked, environment = None, {**os.environ, **(env or {})}
        with open(os.devnull) as nothing, output.open("ab") as log:
            if (namespaces := _namespaces_to_fork_in(place)) is not None:
                forked = fork_server.fork(argv, (nothing, log, log), environment, namespaces)
            self._popen: fork_server.Copy | subprocess.Popen[bytes] = forked or subprocess.Popen(
                place.command(argv), stdin=nothing, stdout=log, stderr=log, env=environment
            )
        self.pid = self._popen.pid

    def running(self) -> bool:
        """Return whether the process is still running."""
        return self._popen.poll() is None

    def wait(self, timeout_s: float) -> int:
        """Return the exit status (negative: killed by that signal). Raise LabError on timeout."""
        try:
            return self._popen.wait(timeout_s * SLOWNESS)
        except subprocess.TimeoutExpired:
            raise LabError(f"still runs after {timeout_s} s: {self.output}") from None

    def signal(self, number: signal.Signals) -> None:
        """Send a signal, unless the process has exited."""
        if self.running():
            self._popen.send_signal(number)

    def close(self) -> None:
        """Kill the process. Idempotent."""
        self.signal(signal.SIGKILL)
        self._popen.wait()
