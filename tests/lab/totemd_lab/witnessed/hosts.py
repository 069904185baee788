"""The hosts of docs/witness.md, the faults that they can suffer, and the output of their clients."""

import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from totemd_lab.booted import ROOT, MachineRoom
from totemd_lab.named_hosts import NamedHosts, read_reports

NODES = ("hake", "ling")
WITNESS = "tope"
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


class Site(NamedHosts):
    """A managed cluster of two booted nodes, and a third host for the witness."""

    def __init__(self, room: MachineRoom, failure_timeout_s: float) -> None:
        self.failure_timeout_s = failure_timeout_s
        units = {f"{name}.service": _UNIT.format(command=command) for name, command in _COMMANDS.items()}
        super().__init__(room, units)
        self.create_cluster(NODES, failure_timeout_s)

    def follow_manual(self, heading: str) -> str:
        """Type a section's commands, and return the last one's output. `join` is given the preceding output."""
        output = ""
        for name, command in manual_steps()[heading]:
            output = self.shell(name, command, output if command.endswith("join") else "")
        return output

    def observed(self, node: str, client: str, since: float = 0.0) -> list[list[Any]]:
        """Return the reports of a node's client (see clients.py) after the time `since`."""
        return read_reports(self.hosts[node].out / client, since)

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
        self.wait_for_witness(node)
        if not self.observed(node, job, time.monotonic() - 1):
            self.shell(other(node), f"systemctl stop {job}")
            self.wait_for_client(node, job)
        self.shell(other(node), f"systemctl start {job}")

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
