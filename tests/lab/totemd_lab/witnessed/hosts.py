"""The hosts of docs/witness.md, the faults that they can suffer, and the output of their clients."""

import json
import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from totemd_lab.booted import ROOT, MachineRoom
from totemd_lab.places import LabError, run
from totemd_lab.ring import wait_until

NODES = ("hake", "ling")
WITNESS = "tope"
NUMBERS = {name: number for number, name in enumerate((*NODES, WITNESS), 1)}
LOCK_LEASE_S = 8

_CLIENT = "/lab/python/bin/python3 -BP /lab/source/tests/lab/totemd_lab/witnessed/clients.py"
_UNIT = """\
[Unit]
StartLimitIntervalSec=0
[Service]
Environment=PYTHONPATH=/lab/source/src:/lab/packages LD_LIBRARY_PATH=/lab/python/lib
ExecStart={command}
StandardOutput=append:/lab/out/%N
StandardError=journal
Restart=always
RestartSec=2
[Install]
WantedBy=multi-user.target
"""
_COMMANDS = {
    "write": f"{_CLIENT} write",
    "quorum": f"{_CLIENT} quorum",
    **{f"job-{name}": f"totemctl lock {name} --lease {LOCK_LEASE_S} --wait 1d -- {_CLIENT} job" for name in NODES},
}


def other(node: str) -> str:
    """Return the name of the other node."""
    return NODES[1 - NODES.index(node)]


def manual_steps() -> dict[str, list[tuple[str, str]]]:
    """Return the (host, command) pairs of docs/witness.md by heading."""
    sections = re.split(r"^#+ ", (ROOT / "docs/witness.md").read_text(), flags=re.MULTILINE)
    found = {text.partition("\n")[0]: re.findall(r"^(\w+)# (.*)", text, re.MULTILINE) for text in sections}
    return {heading: steps for heading, steps in found.items() if steps}


class Site:
    """A managed cluster of two booted nodes, and a third host for the witness."""

    def __init__(self, room: MachineRoom, failure_timeout_s: float) -> None:
        self.switch = room.bridge.place
        self.failure_timeout_s = failure_timeout_s
        units = {f"{name}.service": _UNIT.format(command=command) for name, command in _COMMANDS.items()}
        self.hosts = {name: room.power_on(number, 0, units, ()) for name, number in NUMBERS.items()}
        for name in self.hosts:
            self.shell(name, f"hostname {name}; echo {name} >/etc/hostname")
        self.shell("hake", "totemctl cluster create sea")
        silence = f"/^totem {{/a silence: {failure_timeout_s * 1000:.0f}"
        self.shell("hake", f"sed -i '{silence}' /etc/corosync/corosync.conf && systemctl enable --now totemd")
        ticket = self.shell("hake", "totemctl cluster invite")
        self.shell("ling", "totemctl cluster join && systemctl enable totemd && totemctl files wait --no-mount", ticket)

    def shell(self, name: str, command: str, text_in: str = "", *, check: bool = True) -> str:
        """Run a command on a host and return its output. With `check`, raise LabError if it fails."""
        host = self.hosts[name]
        (host.out / "input").write_text(text_in)
        status, output = host.run("sh", "-c", f"exec </lab/out/input; {command}", timeout_s=60)
        if check and status:
            raise LabError(f"{name}# {command}: status {status}: {output}\n{host.journal()[-6000:]}")
        return output

    def follow_manual(self, heading: str) -> str:
        """Type a section's commands, and return the last one's output. `join` is given the preceding output."""
        output = ""
        for name, command in manual_steps()[heading]:
            output = self.shell(name, command, output if command.endswith("join") else "")
        return output

    def wait(self, what: str, condition: Callable[[], object], timeout_s: float = 40.0) -> None:
        """Wait for a condition. Raise LabError with the ends of the journals if it does not come true."""
        if not wait_until(lambda: bool(condition()), timeout_s, 0.25):
            journals = "\n".join(host.journal()[-6000:] for host in self.hosts.values())
            raise LabError(f"timed out waiting until {what}\n{journals}")

    def observed(self, node: str, client: str, since: float = 0.0) -> list[list[Any]]:
        """Return the reports of a node's client (see clients.py) after the time `since`."""
        file = self.hosts[node].out / client
        lines = file.read_text().split("\n")[:-1] if file.exists() else []
        return [row for row in json.loads(f"[{','.join(lines)}]") if row[0] > since]

    def wait_for_client(self, node: str, client: str) -> None:
        """Wait for the next report of a node's client."""
        now = time.monotonic()
        self.wait(f"{client} works on {node}", lambda: self.observed(node, client, now))

    def start_load(self) -> None:
        """Start a writer and a quorum poller on each node, and a job for each node that can fail over to the other."""
        self.shell("hake", "totemctl files mkdir /load")
        for node in NODES:
            self.shell(node, f"systemctl enable {' '.join(_COMMANDS)} && systemctl start write quorum job-{node}")
        self.settle()

    def settle(self) -> None:
        """Wait until either node could take over, and move each job back to the node that it is named after."""
        for node in NODES:
            self._settle(node)

    def _settle(self, node: str) -> None:
        job = f"job-{node}"
        self.wait_for_client(node, "write")
        self.wait(f"the witness is ready for {node}", lambda: self._is_ready(node))
        if not self.observed(node, job, time.monotonic() - 1):
            self.shell(other(node), f"systemctl stop {job}")
            self.wait_for_client(node, job)
        self.shell(other(node), f"systemctl start {job}")

    def _is_ready(self, node: str) -> bool:
        witness = json.loads(self.shell(node, "totemctl status --json", check=False)).get("witness")
        return bool(witness and witness["state"] == "ready" and witness["covers_files"])

    def witness_peak_mib(self) -> float:
        """Return the peak resident memory of the running witness."""
        pid = self.hosts[WITNESS].property("totemd-witness", "MainPID")
        return int(self.shell(WITNESS, f"grep VmHWM /proc/{pid}/status").split()[1]) / 1024

    @contextmanager
    def stopped(self, name: str) -> Iterator[None]:
        """Stop totemd's services on a host."""
        units = "totemd-witness" if name == WITNESS else "totemd totemd-files"
        self.shell(name, f"systemctl stop {units}")
        yield
        self.shell(name, f"systemctl start {units}")

    @contextmanager
    def powered_off(self, name: str) -> Iterator[None]:
        """Cut a host's power."""
        self.power_off(name)
        yield
        self.hosts[name].power_on()

    def power_off(self, name: str) -> None:
        """Power a host off. Its cable goes first, so that dying processes cannot send a crash notice or TCP reset."""
        run(self.switch, ["ip", "link", "set", self.hosts[name].port, "nomaster"])
        self.hosts[name].power_off()

    @contextmanager
    def cut_off(self, name: str) -> Iterator[None]:
        """Drop all traffic of a host at the switch."""
        command = ["ip", "link", "set", self.hosts[name].port]
        run(self.switch, [*command, "nomaster"])
        yield
        run(self.switch, [*command, "master", "br0"])

    @contextmanager
    def link_cut(self, one: str, another: str) -> Iterator[None]:
        """Drop the traffic between two hosts at the switch."""
        commands = [["bridge", "link", "set", "dev", self.hosts[name].port, "isolated"] for name in (one, another)]
        for command in commands:
            run(self.switch, [*command, "on"])
        yield
        for command in commands:
            run(self.switch, [*command, "off"])
