"""The cluster of one run, in network namespaces: daemons, stores, quorum device and observers."""

import json
import struct
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from totemd_incidents.plan import DEVICE_KINDS, Run
from totemd_lab.configuration import RingSettings, write_key
from totemd_lab.namespaces import NamespaceCluster, TotemdNode
from totemd_lab.places import PYTHON, LabError, Machine, Place, Process, run
from totemd_lab.stack.device import RUN_DIRECTORIES, add_device
from totemd_lab.waiting import wait_until

HERE: Final = Path(__file__).parent
TOTEMCTL: Final = (PYTHON, "-m", "totemd.cli.ctl")
SAMPLE_INTERVAL_S: Final = 2.0
HOST_FAULTS: Final = struct.Struct("qqq")
"""`struct faults` of host_faults.c."""


@dataclass(frozen=True)
class _WithEnvironment:
    """A place whose commands get additional environment variables."""

    place: Place
    variables: dict[str, Path]

    def command(self, argv: Sequence[str]) -> list[str]:
        return self.place.command(["env", *(f"{name}={value}" for name, value in self.variables.items()), *argv])

    def close(self) -> None:
        self.place.close()


class Stage:
    """A configured cluster. `cleanup` ends its processes and faults."""

    def __init__(self, plan: Run, directory: Path, cleanup: ExitStack) -> None:
        self.plan, self.directory, self.cleanup = plan, directory, cleanup
        self.has_stores = plan.ring == "managed"
        totem = {"silence": str(plan.silence_ms)}
        if plan.ring in ("udpu", "knet"):
            totem |= {"secauth": "on", "keyfile": write_key(directory / "key")}
        settings = RingSettings("udp" if plan.ring == "managed" else plan.ring, totem=totem)
        self.lab = cleanup.enter_context(
            NamespaceCluster(directory, "T" * plan.size, settings, managed=self.has_stores)
        )
        self.nodes = {node.nodeid: node for node in self.lab.totemds}
        self.services: dict[int, dict[str, Process]] = {nodeid: {} for nodeid in self.nodes}
        """Each node's processes other than the daemon, by name."""
        self.observed: list[int] = []
        self.healthy_at = 0.0
        """The monotonic time at which all observers had seen the cluster work."""
        self.qnetd_address: str | None = None
        for node in self.nodes.values():
            node.place = _WithEnvironment(node.place, self._environment(node))

    def _environment(self, node: TotemdNode) -> dict[str, Path]:
        variables = {"TOTEMD_SOCKET": node.socket}
        if self.has_stores:
            variables["TOTEMD_FILES_SOCKET"] = node.store_socket
        if any(each.kind in ("clock", "slow_disk") and node.nodeid in each.nodes for each in self.plan.incidents):
            library, faults = node.directory / "host_faults.so", node.directory / "host_faults"
            run(Machine(), ["gcc", "-shared", "-fPIC", "-o", str(library), str(HERE / "host_faults.c"), "-ldl"])
            faults.write_bytes(bytes(HOST_FAULTS.size))
            variables |= {"LD_PRELOAD": library, "HOST_FAULTS": faults}
        return variables

    def start(self) -> None:
        """Start all nodes and wait until they form a ring."""
        if any(incident.kind in DEVICE_KINDS for incident in self.plan.incidents):
            place, self.qnetd_address = self.lab.add_stranger()
            run(place, ["mkdir", "-p", *RUN_DIRECTORIES])
            qnetd = Process(place, ["corosync-qnetd", "-f", "-s", "off"], self.directory / "qnetd.log")
            self.cleanup.callback(qnetd.close)
            add_device(self.lab, self.qnetd_address, net_tls="off")
        self.boot(*self.nodes)

    def boot(self, *nodeids: int) -> None:
        """Start the daemons of these nodes and, once they have joined, their stores and quorum devices."""
        self.lab.start(self.nodes[nodeid] for nodeid in nodeids)
        self.lab.wait_formed(self.lab.nodes)
        for nodeid in nodeids:
            node = self.nodes[nodeid]
            if self.has_stores:
                self.services[nodeid]["store"] = node.start_store(env={"SLOW_DISK": "1"})
            if self.qnetd_address:
                run(node.place, ["mkdir", "-p", *RUN_DIRECTORIES])
                self.spawn(nodeid, "qdevice", "corosync-qdevice", "-f")

    def spawn(self, nodeid: int, name: str, *argv: str) -> Process:
        """Start a service on a node, replacing any of the same name."""
        self.kill(nodeid, name)
        node = self.nodes[nodeid]
        process = self.services[nodeid][name] = Process(node.place, argv, node.directory / f"{name}.log")
        self.cleanup.callback(process.close)
        return process

    def kill(self, nodeid: int, *names: str) -> None:
        """Kill those of these services that run on the node."""
        for name in names:
            if process := self.services[nodeid].pop(name, None):
                process.close()

    def observe(self, nodeids: Sequence[int], *, traffic: bool = True, interval_s: float = SAMPLE_INTERVAL_S) -> None:
        """Start observers, and wait until each has seen a healthy cluster and each kind of test operation succeed."""
        operations = ["message", *(["write"] if self.has_stores else [])] if traffic else []
        for nodeid in nodeids:
            output = self.nodes[nodeid].directory / "observed"
            output.touch()
            self.spawn(nodeid, "observer", PYTHON, str(HERE / "observer.py"), str(output), str(interval_s), *operations)
        self.observed += nodeids

        def works(nodeid: int) -> bool:
            good = {
                each["what"] for each in self.records(nodeid) if each["ended"] and each.get("verdict", "ok") == "ok"
            }
            return good == {"health", *operations}

        if not wait_until(lambda: all(map(works, nodeids)), 30.0, 0.5):
            seen = {each.get("summary") for nodeid in nodeids for each in self.records(nodeid)[-20:]}
            raise LabError(f"the cluster is not healthy before the incident: {seen - {None}}")
        self.healthy_at = time.monotonic()

    def records(self, nodeid: int) -> list[dict[str, Any]]:
        """Return the records of the node's observer. Raise LabError if it has crashed."""
        observer = self.services[nodeid]["observer"]
        if not observer.running():
            raise LabError(f"the observer of node {nodeid} crashed:\n{observer.output.read_text()[-2000:]}")
        return [json.loads(line) for line in (self.nodes[nodeid].directory / "observed").read_text().split("\n")[:-1]]

    def why(self, nodeid: int) -> dict[str, Any]:
        """Run `totemctl why --json` on the node."""
        node = self.nodes[nodeid]
        argv = [*TOTEMCTL, "why", "--json", f"--config={node.conf}", f"--state-dir={node.state}"]
        ended = run(node.place, argv, check=False)
        return dict(json.loads(ended.stdout)) if ended.stdout else {"cause": "", "nodes": [], "sentence": ended.stderr}


def require(condition: Callable[[], bool], what: str) -> None:
    """Wait for the condition. Raise LabError on timeout."""
    if not wait_until(condition, 20.0, 0.25):
        raise LabError(f"timed out waiting until {what}")


@contextmanager
def staged(plan: Run, keep: Path | None = None) -> Iterator[Stage]:
    """Configure a cluster without starting it. Its files are deleted afterwards, unless they go below `keep`."""
    with ExitStack() as cleanup:
        if keep is None:
            directory = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="totemd-incident-"))
        else:
            keep.mkdir(parents=True, exist_ok=True)
            directory = tempfile.mkdtemp(prefix=f"{plan.number}-", dir=keep.resolve())
        yield Stage(plan, Path(directory), cleanup)
