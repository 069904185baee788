"""The hosts of docs/witness.md, and the output of their clients."""

import time
from contextlib import ExitStack
from typing import Any

from totemd_lab.booted import NAMES, ROOT, BootedCluster
from totemd_lab.judges import clients
from totemd_lab.judges.writes import read_reports

PAGE = ROOT / "docs/witness.md"
NODES = ("hake", "ling")
WITNESS = "tope"
LOCK_LEASE_S = 8

_UNIT = """\
[Unit]
StartLimitIntervalSec=0
[Service]
ExecStart={command}
StandardOutput=append:/lab/out/%N
StandardError=journal
Restart=always
RestartSec=2
[Install]
WantedBy=multi-user.target
"""
_COMMANDS = {
    "write": f"{clients.COMMAND} write",
    "quorum": f"{clients.COMMAND} quorum",
    **{
        f"job-{name}": f"totemctl lock {name} --lease {LOCK_LEASE_S} --wait 1d -- {clients.COMMAND} job"
        for name in NODES
    },
}


def other(node: str) -> str:
    """Return the name of the other node."""
    return NODES[1 - NODES.index(node)]


class WitnessedPair(BootedCluster):
    """A managed cluster of two booted nodes, and a third host for the witness."""

    def __init__(self, stack: ExitStack, failure_timeout_s: float) -> None:
        self.failure_timeout_s = failure_timeout_s
        units = {f"{name}.service": _UNIT.format(command=command) for name, command in _COMMANDS.items()}
        super().__init__(NAMES, units)
        stack.enter_context(self)
        self.create_cluster(NODES, failure_timeout_s)

    def observed(self, node: str, client: str, since: float = 0.0) -> list[list[Any]]:
        """Return the reports of a node's client (see judges/clients.py) after the time `since`."""
        return read_reports(self.node(node).out / client, since)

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
        pid = self.node(WITNESS).property("totemd-witness", "MainPID")
        return int(self.shell(WITNESS, f"grep VmHWM /proc/{pid}/status").split()[1]) / 1024
