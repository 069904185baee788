"""Stores the witness server's voting state on disk, in one file per cluster: STATE_DIR/ID.record.

A file holds a SHA-256 checksum, followed by a msgpack list: format version, cluster name, join ticket id, node names by
public key, and voting state.
"""

import errno
import threading
import time
from collections.abc import Callable, Mapping
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgpack

from totemd.errors import BadPacket, MachineError, OperatorError
from totemd.host.clock import clock
from totemd.host.paths import find_paths
from totemd.host.resources import disk_problem
from totemd.host.state import read_file, replace_file, sync_directory
from totemd.limits import WITNESS_CLUSTERS_MAX
from totemd.managed.witness import HOLDER_ACTIVE_S, decide
from totemd.managed.witness_daemons import Daemons
from totemd.wire.witness import IDENT_SIZE, Reply, Request, StorageFault, WitnessRecord

FORMAT: Final = 1
SUFFIX: Final = ".record"
FILE_SIZE_MAX: Final = 16 * 1024
CHECKSUM_SIZE: Final = 32
REWRITE_S: Final = 300.0
"""Interval for rewriting an unchanged record, so that a full or failed disk is noticed before a failover needs it."""

_FAULT_KINDS: Final[Mapping[int | None, str]] = {errno.EROFS: "read_only", errno.ENOSPC: "full", errno.EDQUOT: "full"}

Log = Callable[[str], None]
Sources = Mapping[tuple[bytes, bytes], str]
"""The IP addresses of the nodes connected to this witness, by (witness id of their cluster, node's public key)."""


class _Cluster:
    """The witness's stored voting state for one cluster, and its file. Hold `lock` when calling methods that write."""

    def __init__(self, directory: Path, witness_id: bytes, name: str = "", ticket: str = "") -> None:
        self.lock = threading.Lock()
        self.file = directory / f"{witness_id.hex()}{SUFFIX}"
        self.witness_id = witness_id
        self.name = name
        self.ticket = ticket
        self.node_names: dict[bytes, str] = {}
        self.record: WitnessRecord | None = None
        """The cluster's voting state as last saved to disk; None if the file is damaged or deleted."""
        self.problem = ""
        """The error from reading the file or from the last write."""
        # After a restart, assume that the holder is running until it has had time to reconnect.
        self.holder_seen = clock()
        self.daemons = Daemons(None, 0.0)
        self.rewrite_at = 0.0
        """After this time, the next request rewrites the state file even if nothing has changed, to test the disk."""

    def load(self) -> None:
        try:
            data = read_file(self.file, FILE_SIZE_MAX) or b""
            body = data[CHECKSUM_SIZE:]
            if data[:CHECKSUM_SIZE] != self._checksum(body):
                raise ValueError("wrong checksum")
            version, *fields = msgpack.unpackb(body)
            if version != FORMAT:
                self.problem = f"{self.file} has format {version}, expected {FORMAT}: install a newer totemd"
                return
            self.name, self.ticket, self.node_names, record = fields
            self.record = WitnessRecord.decode(record)
            self.daemons = Daemons(self.record, clock())
        except MachineError as error:
            self.problem = f"the cluster's record is unavailable: {error}; fix the cause, then restart the witness"
        except (ValueError, TypeError, BadPacket) as error:
            self.problem = f"{self.file} is damaged ({error}); remove the witness from that cluster and add it again"

    def save(self, record: WitnessRecord, node_names: dict[bytes, str]) -> None:
        body = msgpack.packb([FORMAT, self.name, self.ticket, node_names, record.encode()])
        try:
            replace_file(self.file, self._checksum(body) + body)
        except MachineError as error:
            # The file may now hold either the old or the new record.
            self.problem, self.rewrite_at = str(error), 0.0
            raise
        self.record, self.node_names, self.problem = record, node_names, ""
        self.rewrite_at = clock() + REWRITE_S

    def is_disk_in_doubt(self) -> bool:
        """Return whether to write the unchanged record, as a test."""
        return clock() >= self.rewrite_at or disk_problem(self.file.parent) is not None

    def describe(self, sources: Sources) -> dict[str, object]:
        record = self.record or WitnessRecord(())
        nodes = [
            {
                "name": self.node_names.get(key, ""),
                "current": record.holder in (b"", key),
                "holder": record.holder == key,
                "connected_from": sources.get((self.witness_id, key)),
            }
            for key in record.nodes
        ]
        return {
            "id": self.witness_id.hex(),
            "name": self.name,
            "ticket": self.ticket,
            "enrolled": record.config_version > 0,
            "covers_files": bool(record.store),
            "nodes": nodes,
            "problem": self.problem,
        }

    def _checksum(self, body: bytes) -> bytes:
        return sha256(self.witness_id + body).digest()


class Storage:
    """The witness server's stored voting state for all its clusters. Thread-safe, with one lock per cluster."""

    def __init__(self, directory: Path, log: Log) -> None:
        """Load each cluster's voting state from `directory`. A damaged file is logged, and its cluster gets no vote."""
        self._directory = directory
        self._log = log
        self._table_lock = threading.Lock()
        self._clusters: dict[bytes, _Cluster] = {}
        # The previous process may have died between renaming a file and syncing the directory.
        sync_directory(directory)
        for file in sorted(find_paths(directory, "[0-9a-f]" * 2 * IDENT_SIZE + SUFFIX)):
            cluster = _Cluster(directory, bytes.fromhex(file.name.removesuffix(SUFFIX)))
            cluster.load()
            self._clusters[cluster.witness_id] = cluster
            if cluster.problem:
                log(cluster.problem)

    def add(self, witness_id: bytes, name: str, ticket: str, record: bytes) -> None:
        """Register a cluster with this witness, by saving its initial voting state (`record`) under `witness_id`.

        Existing state is never replaced.
        """
        with self._table_lock:
            if witness_id in self._clusters:
                return
            if len(self._clusters) >= WITNESS_CLUSTERS_MAX:
                raise OperatorError(
                    f"this witness already has the maximum of {WITNESS_CLUSTERS_MAX} clusters; "
                    "delete an unused record with totemctl witness forget"
                )
            cluster = _Cluster(self._directory, witness_id, name, ticket)
            cluster.save(WitnessRecord(WitnessRecord.decode(record).nodes), {})
            self._clusters[witness_id] = cluster
        self._log(f"cluster {name}: created record {witness_id.hex()}")

    def forget(self, witness_id: bytes) -> None:
        """Delete a cluster's record, if there is one. Raises MachineError."""
        with self._table_lock:
            cluster = self._clusters.get(witness_id)
            if cluster is None:
                return
            with cluster.lock:
                try:
                    cluster.file.unlink(missing_ok=True)
                    sync_directory(self._directory)
                except OSError as error:
                    raise MachineError(f"cannot delete {cluster.file}: {error.strerror}") from error
                cluster.record = None
            del self._clusters[witness_id]
        self._log(f"cluster {cluster.name}: deleted record {witness_id.hex()}")

    def answer(self, sender: bytes, node_name: str, request: Request, connection: object = None) -> Reply:
        """Process a node's request to the witness, and return the reply once the cluster's voting state is on disk.

        `sender` is the node's public key, and `connection` is what the request came over. Raises MachineError if the
        write fails.
        """
        cluster = self._clusters.get(request.witness)
        if cluster is None:
            return decide(None, sender, request)
        with cluster.lock:
            before = cluster.record
            active = clock() - cluster.holder_seen < HOLDER_ACTIVE_S
            decide_on = partial(decide, sender=sender, request=request, holder_is_active=active, time_ns=time.time_ns())
            reply = cluster.daemons.answer(before, sender, request, connection, clock(), decide_on)
            after = reply.record
            if before is None or after is None or reply.result.refuses_sender:
                return reply
            if sender in (before.holder, after.holder):
                cluster.holder_seen = clock()
            names = {key: node_name if key == sender else cluster.node_names.get(key, "") for key in after.nodes}
            if after != before or names != cluster.node_names or cluster.is_disk_in_doubt():
                cluster.save(after, names)
        if after.holder != before.holder:
            verb = "released" if not after.holder else "forcibly took" if before.holder else "holds"
            self._log(f"cluster {cluster.name}: node {node_name} {verb} the witness's vote")
        return reply

    def fault(self, error: MachineError) -> StorageFault:
        """Describe a failed write of `answer` for the node."""
        cause = error.__cause__
        kind = _FAULT_KINDS.get(cause.errno if isinstance(cause, OSError) else None, "unwritable")
        return StorageFault(kind, str(self._directory.absolute()), str(error))

    def disconnected(self, witness_id: bytes, connection: object) -> None:
        """Record that a connection has closed, so that a restarted daemon is not taken for a copy."""
        if cluster := self._clusters.get(witness_id):
            with cluster.lock:
                cluster.daemons.disconnected(connection)

    def describe(self, sources: Sources) -> list[dict[str, object]]:
        """Return the status of each cluster that this witness serves, for `totemctl witness status`.

        `sources` holds the IP addresses of the connected nodes. This method never waits for a disk write.
        """
        return [cluster.describe(sources) for cluster in self._clusters.copy().values()]

    def freeze(self) -> None:
        """Wait for writes in progress and block all later ones, so that another process may use the directory."""
        self._table_lock.acquire()
        for cluster in self._clusters.values():
            cluster.lock.acquire()
