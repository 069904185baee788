"""A test cluster of real totemd and totemd-files processes in a temporary directory, with fault injection."""

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final, Self

from totemd.client import TotemdClientError, blocking, open_files
from totemd.client.records import WitnessStatus
from totemd.errors import TotemdError
from totemd.host.paths import path_exists
from totemd.testing.managed import provision
from totemd.testing.processes import Process, configuration_text, daemon_arguments, store_arguments, witness_arguments

NODES_MAX: Final = 16
"""The maximum size of a test cluster, chosen to fit the usual limit of 1024 open files per process.

The process that relays the cluster's packets needs two sockets for each (sender, receiver) pair of nodes.
"""
WAIT_S: Final = 60.0
POLL_S: Final = 0.05
WITNESS_TICKET_S: Final = 600
TMPDIR_BYTES_MAX: Final = 55
"""If $TMPDIR is longer than this, /tmp is used instead, because Unix socket paths are limited to 107 bytes."""


class ClusterError(TotemdError):
    """A test cluster did not start or settle. The message gives the reason and the end of each log."""


class ClusterNode:
    """One node of a test cluster, consisting of a totemd and a totemd-files process.

    The methods act on both processes, and do not wait for the other nodes to react.
    """

    def __init__(self, nodeid: int, directory: Path, configuration: str, group: int) -> None:
        self.nodeid = nodeid
        """The node id, counted from 1."""
        self.name = directory.name
        """The node's name: "node1", "node2" and so on."""
        self.socket = directory / "run" / "totemd.sock"
        """The daemon's socket, for `open_client` and `blocking.connect`."""
        self.files_socket = directory / "run-files" / "files.sock"
        """The file store's socket, for `open_files` and `open_files_async`."""
        self.environment = {"TOTEMD_SOCKET": str(self.socket), "TOTEMD_FILES_SOCKET": str(self.files_socket)}
        """The environment variables that make clients and `totemctl` use this node."""
        self.files_socket.parent.mkdir(parents=True)
        (directory / "corosync.conf").write_text(configuration)
        arguments = daemon_arguments(self.name, directory / "corosync.conf", directory)
        if path_exists(directory / "authkey"):
            arguments += ["--keyfile", directory / "authkey"]
        self.daemon = Process(f"totemd on {self.name}", arguments, directory / "totemd.log", group)
        """The process `totemd`."""
        arguments = store_arguments(self.socket, directory)
        self.store = Process(f"totemd-files on {self.name}", arguments, directory / "files.log", group)
        """The process `totemd-files`."""

    def __repr__(self) -> str:
        return f"<ClusterNode {self.name}>"

    def start(self) -> None:
        """Start the node, with the state and files that it had before."""
        self.daemon.start()
        self.store.start()

    def stop(self) -> None:
        """Shut the node down cleanly."""
        self.store.stop()
        self.daemon.stop()

    def restart(self) -> None:
        """Shut the node down if it is running, and start it again."""
        self.stop()
        self.start()

    def kill(self) -> None:
        """Crash the node. The others notice at once; to simulate a power failure, partition the node first."""
        self.daemon.kill()
        self.store.kill()

    def pause(self) -> None:
        """Freeze the node, like a paused virtual machine whose clock keeps running."""
        self.daemon.pause()
        self.store.pause()

    def resume(self) -> None:
        """Let a paused node continue."""
        self.daemon.resume()
        self.store.resume()


class Cluster:
    """A context manager that starts `size` nodes, and waits until they have quorum and writable files.

    `failure_timeout_s` is how long a node may be silent before the others exclude it. Use a longer timeout on an
    overloaded host. `configuration` has extra sections for each node's corosync.conf.

    With `managed`, the cluster is encrypted and replicates its configuration, like one from `totemctl cluster create`.
    It cannot be partitioned. With `witness`, it is managed and has a witness; `size` must then be 2.

    All processes and files are removed at the end of the block, and also if the calling process is killed.
    """

    directory: Path
    """The temporary directory, which has each node's configuration, state and logs. Only its owner has access."""

    _cluster_name = "testing"
    _node_names: tuple[str, ...] = tuple(f"node{nodeid}" for nodeid in range(1, NODES_MAX + 1))

    def __init__(
        self,
        size: int = 3,
        *,
        failure_timeout_s: float = 1.0,
        configuration: str = "",
        managed: bool = False,
        witness: bool = False,
    ) -> None:
        if not 1 <= size <= NODES_MAX:
            raise ValueError(f"invalid cluster size {size}: expected 1 to {NODES_MAX}")
        if witness and size != 2:
            raise ValueError(f"invalid cluster size {size}: a cluster with a witness has 2 nodes")
        self.nodes: tuple[ClusterNode, ...] = ()
        """The nodes, in the order of their ids."""
        self.witness: Process | None = None
        """The process `totemctl witness serve`, if the cluster was started with `witness`."""
        self._size = size
        self._is_managed = managed or witness
        self._wants_witness = witness
        self._totem = {"silence": round(failure_timeout_s * 1000)}
        self._configuration = configuration
        self._endpoints: dict[str, tuple[str, int]] = {}
        self._sides: list[int] = []
        """The number of the partition that each node is in."""
        self._relay: subprocess.Popen[bytes] | None = None
        self._cleanup = ExitStack()

    def __enter__(self) -> Self:
        if self._relay is not None:
            raise ClusterError("this cluster has already been started: create a new Cluster")
        try:
            self._start()
        except BaseException:
            self._cleanup.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    def _start(self) -> None:
        self._prepare()
        for node in self.nodes:
            node.start()
        self.wait()
        if self._wants_witness:
            assert self._relay is not None
            address, port = self._endpoints[self.nodes[0].name]
            self._add_witness(f"{address.rpartition('.')[0]}.254", port, self._relay.pid)
            self.wait()

    def _prepare(self) -> None:
        """Create the directory, the network and the nodes, without starting them."""
        parent = None if len(tempfile.gettempdirb()) <= TMPDIR_BYTES_MAX else "/tmp"
        self.directory = Path(self._cleanup.enter_context(tempfile.TemporaryDirectory(prefix="totemd-", dir=parent)))
        command = [sys.executable, "-I", Path(__file__).with_name("relay.py"), self._size, self.directory]
        command += ["direct"] if self._is_managed else []
        pipe = subprocess.PIPE
        self._relay = self._cleanup.enter_context(
            subprocess.Popen([*map(str, command)], bufsize=0, stdin=pipe, stdout=pipe, stderr=pipe, process_group=0)
        )
        self._cleanup.callback(self._relay.kill)
        endpoints = self._endpoints = dict(zip(self._node_names, self._ask_relay(""), strict=False))
        self._sides = [0] * self._size
        for nodeid, (name, text) in enumerate(zip(endpoints, self._configure(endpoints), strict=True), 1):
            node = ClusterNode(nodeid, self.directory / name, text + self._configuration, self._relay.pid)
            self.nodes += (node,)
            self._cleanup.callback(node.kill)

    def _configure(self, endpoints: dict[str, tuple[str, int]]) -> list[str]:
        """Return each node's corosync.conf. For a managed cluster, also write its keys."""
        addresses = {name: address for name, (address, _) in endpoints.items()}
        ports = [port for _, port in endpoints.values()]
        if self._is_managed:
            directories = {self.directory / name: address for name, address in addresses.items()}
            return [provision(self._cluster_name, directories, ports[0], self._totem)] * self._size
        totem = {"cluster_name": self._cluster_name, "transport": "udpu", "secauth": "off", **self._totem}
        return [configuration_text(addresses, totem, {"mcastport": port}) for port in ports]

    def _add_witness(self, address: str, port: int, group: int) -> None:
        state = self.directory / "witness"
        arguments = witness_arguments(state, "serve", "--listen", address, "--port", str(port))
        self.witness = Process("the witness", arguments, self.directory / "witness.log", group)
        self._cleanup.callback(self.witness.kill)
        self.witness.start()
        with blocking.connect(self.nodes[0].socket, name="testing") as client:
            ticket = client.cluster_invite_witness(WITNESS_TICKET_S)["ticket"]
        command = [sys.executable, "-P", "-m", *map(str, witness_arguments(state, "join"))]
        deadline = time.monotonic() + WAIT_S
        # The join fails until the witness listens, and can be repeated with the same ticket.
        while (join := subprocess.run(command, input=ticket, capture_output=True, text=True, check=False)).returncode:
            if not self.witness.running or time.monotonic() >= deadline:
                raise ClusterError(f"the witness could not join: {join.stderr.strip()}\n{self.log_tails()}")

    def _ask_relay(self, line: str) -> Any:
        relay = self._relay
        if relay is None or not (relay.stdin and relay.stdout and relay.stderr) or relay.stdin.closed:
            raise ClusterError("the cluster is not running: use it inside `with Cluster() as cluster:`")
        with suppress(BrokenPipeError):
            relay.stdin.write(line.encode())
        if reply := relay.stdout.readline():
            return json.loads(reply)
        raise ClusterError(f"the cluster's network relay has exited: {relay.stderr.read().decode().strip()}")

    def partition(self, *groups: Iterable[ClusterNode]) -> None:
        """Split the network, so that nodes reach only their own group. The nodes not listed form one more group.

        This replaces any earlier partition. Clients stay connected to their nodes. Raises ClusterError if the cluster
        is managed.
        """
        if groups and self._is_managed:
            raise ClusterError("a managed test cluster cannot be partitioned: to silence a node, use node.pause()")
        sides = dict.fromkeys(self.nodes, 0)
        for side, group in enumerate(groups, 1):
            for node in group:
                if sides.get(node) != 0:
                    raise ValueError(f"{node!r} is listed twice, or is not one of this cluster's `nodes`")
                sides[node] = side
        self._sides = self._ask_relay(f"{json.dumps(list(sides.values()))}\n")

    def heal(self) -> None:
        """End the partition."""
        self.partition()

    def wait(self, timeout_s: float = WAIT_S) -> None:
        """Wait until the cluster has settled.

        The running nodes of each partition must have formed a ring. A majority partition must have quorum and writable
        files, and the others must not. Nodes that were quarantined for network faults are readmitted.

        A running witness must be ready for the next failure. If only one node or store runs, that node must have the
        witness's vote, unless its data may be out of date.

        Raises ClusterError after `timeout_s`, or if a process has exited by itself. This blocks, so async tests should
        call it in a thread: `await asyncio.to_thread(cluster.wait)`.
        """
        deadline = time.monotonic() + timeout_s
        while problem := self._problem():
            if time.monotonic() >= deadline:
                raise ClusterError(f"the cluster did not settle within {timeout_s:g} s: {problem}\n{self.log_tails()}")
            time.sleep(POLL_S)

    def _problem(self) -> str:
        """Return why the cluster has not settled, or "". Raise ClusterError if a process has exited by itself."""
        for process in self._processes():
            if process.wanted and not process.running:
                raise ClusterError(f"{process.name} exited unexpectedly\n{process.log_tail()}")
        try:
            return "; ".join(filter(None, (self._unsettled(node) for node in self.nodes if node.daemon.wanted)))
        except TotemdClientError as error:
            return str(error)

    def _unsettled(self, node: ClusterNode) -> str:
        """Return what is still wrong with a node's ring, quorum or shared files, or "" if all are as expected.

        As a side effect, end the quarantine of any reachable peer that the node has excluded for network faults.
        """
        side = self._sides[node.nodeid - 1]
        peers = [peer for peer in self.nodes if peer.daemon.wanted and self._sides[peer.nodeid - 1] == side]
        with blocking.connect(node.socket, name="testing") as client:
            status = client.status()
            for excluded in status.quarantined:
                if excluded.strikes and self.nodes[excluded.nodeid - 1] in peers:
                    client.readmit(excluded.nodeid)
        members = sorted(member.nodeid for member in status.members)
        if status.syncing or members != [peer.nodeid for peer in peers]:
            return f"{node.name} is still forming a ring (members: {members})"
        if problem := self._unsettled_witness(node, status.witness):
            return problem
        has_vote = status.witness is not None and status.witness.state == "holding"
        if status.quorate != (has_vote or 2 * len(peers) > self._size):
            return f"{node.name} {'still has' if status.quorate else 'has no'} quorum"
        if node.store.wanted:
            with open_files(node.files_socket, name="testing") as files:
                state = files.status()
            if not state["writable"] and (has_vote or 2 * sum(peer.store.wanted for peer in peers) > self._size):
                return f"the files on {node.name} are read-only: {state['text']}"
            if status.witness and state["witness"] != "ready" and all(one.wanted for one in self._processes()):
                return f"the witness does not cover the files on {node.name} yet"
        return ""

    def _unsettled_witness(self, node: ClusterNode, seen: WitnessStatus | None) -> str:
        """Return what is still wrong with a node's view of the witness, or ""."""
        if self.witness is None or seen is None:
            return ""
        (other,) = (one for one in self.nodes if one is not node)
        if not self.witness.wanted:
            is_settled = not seen.reachable
        elif not other.daemon.wanted or (node.store.wanted and not other.store.wanted):
            is_settled = seen.state in ("holding", "stale")
        else:
            is_settled = seen.state == "ready" or not node.store.wanted
        return "" if is_settled else f"{node.name} sees the witness as {seen.state}: {seen.message}"

    def _processes(self) -> list[Process]:
        processes = [process for node in self.nodes for process in (node.daemon, node.store)]
        return [*processes, self.witness] if self.witness else processes

    def log_tails(self) -> str:
        """Return the last lines of every process's log."""
        return "\n".join(process.log_tail() for process in self._processes())
