"""What the daemon knows about the replicas of the shared files, which it must consider before a node departs."""

import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from totemd.config.model import Configuration
from totemd.errors import MachineError
from totemd.host.shortage.threads import retry_in_thread
from totemd.host.state import read_file, replace_file
from totemd.ids import NodeId
from totemd.ipc.native.access import FILES
from totemd.limits import STATE_FILE_BYTES_MAX
from totemd.managed.departure import Passing, Stores
from totemd.node import Node
from totemd.wire.replicas import ReplicaSet

FILE: Final = "replicas"
"""The file in the state directory that lists the nodes whose replicas counted when the local store last reported."""

POLL_S: Final = 0.05

PATIENCE_S: Final = 3.0
"""How long a request waits before it is refused because of a stopped store, which may just be restarting."""

AGREEMENT_S: Final = 20.0
"""How long a request waits for the replicas to follow a change of the configuration."""


class KnownReplicas:
    """Keeps the local store's latest report, and remembers its replicas while the store or the daemon is stopped."""

    def __init__(self, node: Node, state_dir: Path, cluster_id: bytes) -> None:
        self._node = node
        self._file = state_dir / FILE
        self._cluster_id = cluster_id.hex()
        self._saved = self._load()
        self._report = ReplicaSet(self._saved)
        self._pid = 0
        self._reported = trio.Event()

    def reported(self, report: ReplicaSet, pid: int) -> None:
        self._report, self._pid = report, pid
        self._reported.set()

    def stores(self) -> Stores:
        members = {(member.nodeid, member.pid) for member in self._node.cpg.members(FILES)}
        running = frozenset(nodeid for nodeid, _ in members)
        return Stores(running, self._report, (self._node.nodeid, self._pid) in members)

    async def wait(self, obstacle: Callable[[Configuration, Stores], str]) -> str:
        """Wait for a while until `obstacle` returns "". Return its last result."""
        began = trio.current_time()
        while reason := obstacle(self._node.configuration, self.stores()):
            if trio.current_time() - began >= (AGREEMENT_S if isinstance(reason, Passing) else PATIENCE_S):
                break
            await trio.sleep(POLL_S)
        return reason

    async def keep_saved(self) -> None:
        """Save the replicas whenever they change, until cancelled."""
        while True:
            await self._reported.wait()
            self._reported = trio.Event()
            counted = self._report.counted
            if counted != self._saved:
                data = json.dumps({"cluster_id": self._cluster_id, "counted": counted}).encode()
                try:
                    await retry_in_thread(replace_file, self._file, data)
                except MachineError as error:
                    self._node.log("warning", "JOIN", f"cannot record the replicas of the shared files: {error}")
                else:
                    self._saved = counted

    def _load(self) -> tuple[NodeId, ...]:
        # A damaged file, or one from a former cluster, is replaced at the store's next report.
        with suppress(MachineError, ValueError, RecursionError):
            match json.loads(read_file(self._file, STATE_FILE_BYTES_MAX) or b"{}"):
                case {"cluster_id": self._cluster_id, "counted": list(counted)}:
                    return tuple(nodeid for nodeid in counted if type(nodeid) is int)
        return ()
