"""What an administrator does on hosts with systemd, whether they share this kernel or have their own."""

import json
import re
import subprocess
from abc import abstractmethod
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from totemd_lab import cluster
from totemd_lab.cluster import Node, View
from totemd_lab.console import Step
from totemd_lab.places import Bridge, LabError, run
from totemd_lab.waiting import wait_until

NAMES = cluster.NAMES[:3]


class Host(Node):
    """A host with systemd, a root shell and a port on a switch."""

    port: str
    _bridge: Bridge
    _master: str

    @abstractmethod
    def _run(self, argv: Sequence[str], text_in: str | None, timeout_s: float) -> subprocess.CompletedProcess[str]: ...

    @abstractmethod
    def script(self, text: str, text_in: str = "") -> list[str]:
        """Return the arguments of `run` or `must` for a shell script with this input."""

    @abstractmethod
    def journal(self) -> str:
        """Return the console output and the journal."""

    def connect(self, master: str) -> None:
        """Move the host's port to this bridge of the switch, or to none. The carrier stays up."""
        if master != self._master:
            run(self._bridge.place, ["ip", "link", "set", self.port, *(["master", master] if master else ["nomaster"])])
            self._master = master

    def run(self, *argv: str, timeout_s: float = 20.0) -> tuple[int, str]:
        """Run a command on the host as root, and return its exit status and output."""
        done = self._run(argv, None, timeout_s)
        return done.returncode, done.stdout + done.stderr

    def _totemctl(self, words: Sequence[str], text_in: str, timeout_s: float) -> subprocess.CompletedProcess[str]:
        return self._run(["totemctl", *words], text_in, timeout_s)

    def must(self, *argv: str, timeout_s: float = 60.0) -> str:
        """Run a command and return its output. Raise LabError if it fails."""
        status, output = self.run(*argv, timeout_s=timeout_s)
        if status:
            raise LabError(f"{self.name}# {argv}: status {status}: {output}\n{self.journal()[-6000:]}")
        return output

    def status(self) -> Any:
        """Return the output of `totemctl status --json`."""
        return json.loads(self._totemctl(["status", "--json"], "", 60).stdout or "{}")

    def view(self) -> View | None:
        return View.of(status) if "ring" in (status := self.status()) else None

    def systemctl(self, *argv: str) -> tuple[int, str]:
        """Run systemctl on the host."""
        return self.run("systemctl", "--no-pager", *argv)

    def property(self, unit: str, name: str) -> str:
        """Return a unit's property from `systemctl show`."""
        return self.systemctl("show", "--value", f"--property={name}", unit)[1].strip()

    def wait_active(self, unit: str, timeout_s: float = 30.0) -> None:
        """Wait until a unit is active. Raises LabError with the journal on timeout."""
        if not wait_until(lambda: self.property(unit, "ActiveState") == "active", timeout_s):
            raise LabError(f"{unit} does not start:\n{self.journal()}")


class HostCluster[H: Host](cluster.WiredCluster[H]):
    """Hosts on one switch."""

    _sides = 0

    def port(self, node: H) -> str:
        return node.port

    def partition(self, *groups: Iterable[H]) -> None:
        masters: dict[H, str] = {}
        for group in map(list, groups):
            masters |= dict.fromkeys(group, self._add_side() if len(group) > 1 else "")
        # A host that lost its power stays disconnected: its kernel state can outlast its processes.
        for node in self.running():
            node.connect(masters.get(node, "br0"))

    def _add_side(self) -> str:
        self._sides += 1
        run(self.bridge.place, f"ip link add br{self._sides} up type bridge mcast_snooping 0 forward_delay 0".split())
        return f"br{self._sides}"

    def cold_start(self) -> None:
        """Boot the hosts that are off."""
        for node in self.nodes:
            if not node.running():
                node.start()

    def create_cluster(self, names: Sequence[str], failure_timeout_s: float | None, **totem: int) -> None:
        """Create a managed cluster whose nodes start totemd at boot. `totem` has further options of that section."""
        first, *others = names
        self.shell(first, f"totemctl cluster create sea --address {self.node(first).address}")
        if failure_timeout_s is not None:
            totem["silence"] = round(failure_timeout_s * 1000)
        edits = " ".join(f"-e '/^totem {{/a {key}: {value}'" for key, value in totem.items())
        self.shell(first, f"sed -i -e '' {edits} /etc/corosync/corosync.conf && systemctl enable --now totemd")
        # The store refuses writes until it has connected to the new daemon.
        self.shell(first, "totemctl files wait --no-mount")
        join = "totemctl cluster join && systemctl enable totemd && totemctl files wait --no-mount"
        for name in others:
            self.shell(name, join, self.shell(first, "totemctl cluster invite"))

    def add_witness(self, name: str, via: str) -> None:
        """Make the host `name` the witness, with a ticket from the node `via`."""
        self.shell(name, "totemctl witness join", self.shell(via, "totemctl cluster invite --witness"))

    def shell(self, name: str, command: str, text_in: str = "", *, check: bool = True, timeout_s: float = 60) -> str:
        """Run a command on a host and return its output. With `check`, raise LabError if it fails."""
        node = self.node(name)
        argv = node.script(command, text_in)
        return node.must(*argv, timeout_s=timeout_s) if check else node.run(*argv, timeout_s=timeout_s)[1]

    def type(
        self, steps: Iterable[Step], matches: Callable[[Step, str], object] = Step.is_within, timeout_s: float = 60
    ) -> list[str]:
        """Type commands of the manual, compare their output, and return it. `join` is given the preceding output."""
        outputs = [""]
        for step in steps:
            for name in {"all": NAMES, "both": NAMES[:2]}.get(step.host, [step.host]):
                ticket = outputs[-1] if re.match(r"totemctl \w+ join", step.command) else ""
                outputs.append(self.shell(name, step.command, ticket, timeout_s=timeout_s))
                if not matches(step, outputs[-1]):
                    raise LabError(f"line {step.line}: {name}# {step.command}: unexpected output: {outputs[-1]}")
        return outputs[1:]

    def wait(self, what: str, condition: Callable[[], object], timeout_s: float = 40.0) -> None:
        """Wait for a condition. Raise LabError with the ends of the journals if it does not come true."""
        if not wait_until(condition, timeout_s, 0.25):
            journals = "\n".join(node.journal()[-6000:] for node in self.nodes)
            raise LabError(f"timed out waiting until {what}\n{journals}")

    def wait_for_witness(self, name: str) -> None:
        """Wait until the witness would let a node continue alone."""

        def is_ready() -> bool:
            witness = self.node(name).status().get("witness")
            return bool(witness and witness["state"] == "ready" and witness["covers_files"])

        self.wait(f"the witness is ready for {name}", is_ready)

    def readmit(self, name: str, peer: str) -> int:
        """End a node's quarantine, which repeated faults would extend to minutes. Return the size of `peer`'s ring."""
        status = self.node(peer).status()
        if status.get("quarantined"):
            self.shell(peer, f"totemctl node readmit {name}", check=False)
        return len(status.get("members", ()))

    def wait_for_member(self, name: str, members: Sequence[str] = NAMES) -> None:
        """Wait until a node is back in the ring of `members`."""
        self.wait(f"{name} is in the ring", lambda: self.readmit(name, others(name, members)[0]) == len(members))

    def wait_for_runner(self, name: str, members: Sequence[str] = NAMES, files_timeout_s: float = 50) -> None:
        """Wait until a node that has returned could run services."""
        self.node(name).wait_active("totemd")
        self.wait_for_member(name, members)
        self.shell(name, f"totemctl files wait --timeout {files_timeout_s}")
        self.node(name).wait_active("totemd-services")


def others(name: str, names: Sequence[str] = NAMES) -> list[str]:
    """Return `names` without `name`."""
    return [each for each in names if each != name]
