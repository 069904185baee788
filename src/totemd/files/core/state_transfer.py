"""State transfer: how a replica that was offline catches up while the other replicas continue to write.

An up-to-date replica takes a snapshot when replication resumes after a membership change. The outdated replica requests
the buckets (hash partitions of the file tree) in which it differs from the snapshot. They are sent one message at a
time. The receiver buffers new operations meanwhile, and applies them after the transfer. If a transfer is interrupted,
the next one reuses the buckets already received.
"""

from collections.abc import Callable, Mapping
from typing import Final, TypeAlias

from totemd.errors import BadPacket
from totemd.files.core.effects import OperationRecord
from totemd.files.core.entry import FILE, Entry
from totemd.files.core.messages import BucketRequest, Digests, Message, TransferChunk, TransferEnd
from totemd.files.core.operations import Operation
from totemd.files.core.state import State, Stored, digest_of_items, whole_digest
from totemd.files.core.tree import BUCKETS, digest_of
from totemd.record import record

# Buckets are never split, so the last bucket can take a message over this size.
PIECE_BYTES: Final = 128 * 1024
"""The target size in bytes of one state transfer message."""

BUFFERED_BYTES_MAX: Final = 64 * 1024 * 1024
"""Maximum total size in bytes of the new operations that a replica buffers while it receives a state transfer."""

Buckets: TypeAlias = Mapping[int, tuple[int, tuple[Entry, ...]]]
"""File entries grouped by hash, as {bucket number: (checksum, entries)}. A state transfer sends whole buckets."""


class Source:
    """Sends a snapshot of the shared files to outdated replicas, so that they can catch up."""

    def __init__(self, state: State, round_: bytes, send: Callable[[Message], None]) -> None:
        self._tree = state.tree
        self._round = round_
        self._send = send
        self._final_message = TransferEnd(round_, state.version, state.digest(), state.items())
        self._wanted: set[int] = set()
        self._in_flight = False
        """Whether a state transfer message has been sent that the ring has not yet delivered back to this node."""
        state.tree.freeze()
        self._has_begun = False
        self.advance()

    def advance(self) -> None:
        """Send the snapshot's digests as soon as they are known."""
        digests = self._tree.frozen_digests()
        if digests is not None and not self._has_begun:
            self._has_begun = True
            self._send(Digests(self._round, b"".join(digest.to_bytes(8, "big") for digest in digests)))

    def needed(self, buckets: bytes) -> None:
        """Start sending the files that an outdated replica has requested.

        Files are grouped into buckets by hash. `buckets` is a bitmap of the requested ones.
        """
        bits = int.from_bytes(buckets, "big")
        self._wanted.update(bucket for bucket in range(BUCKETS) if bits >> bucket & 1)
        if not self._in_flight:
            self._send_next()

    def came_back(self) -> None:
        """Send the next chunk of files to an outdated replica, if any remain.

        Only one chunk is in flight at a time. Call this when the ring has delivered the previous one back to this node.
        """
        self._in_flight = False
        if self._wanted:
            self._send_next()

    def _send_next(self) -> None:
        pieces: list[tuple[int, tuple[Entry, ...]]] = []
        size = 0
        for bucket in sorted(self._wanted):
            if size >= PIECE_BYTES:
                break
            self._wanted.remove(bucket)
            entries = tuple(self._tree.frozen(bucket))
            size += sum(len(entry.data) + 100 for entry in entries) + 10
            pieces.append((bucket, entries))
        if pieces:
            self._in_flight = True
            self._send(TransferChunk(self._round, tuple(pieces)))
        if not self._wanted:
            self._send(self._final_message)


@record
class DeliveredOperation:
    """A file or lock operation that the ring has delivered, both decoded and in the form written to the journal."""

    cause: OperationRecord
    operation: Operation


@record
class TransferResult:
    """The result of a state transfer, in which this node's replica of the shared files was brought up to date.

    - `changes`: the data to write to disk.
    - `alone`: the files whose local changes the transfer discarded. No other replica had those changes.
    - `kept`: the operations buffered during the transfer, which must now be applied.
    """

    changes: Stored
    alone: tuple[tuple[str, Entry], ...]
    kept: tuple[DeliveredOperation, ...]


class Receiver:
    """Brings an outdated replica up to date by fetching the files that differ.

    `buckets` holds any files that an earlier, interrupted transfer has received, so that they can be reused.
    """

    def __init__(self, state: State, round_: bytes, send: Callable[[Message], None], buckets: Buckets) -> None:
        self._state = state
        self._round = round_
        self._send = send
        self._digests: list[int] = []
        """The sending replica's digest of each hash bucket of the file tree; empty until they arrive."""
        self._missing: set[int] = set()
        self.buckets: Final = dict(buckets)
        self._buffered: list[DeliveredOperation] = []
        self._buffered_bytes = 0

    def keep(self, kept: DeliveredOperation) -> bool:
        """Buffer an operation that arrived during the state transfer. Return False if the buffer has overflowed."""
        self._buffered.append(kept)
        self._buffered_bytes += len(kept.cause.operation) + 100
        return self._buffered_bytes <= BUFFERED_BYTES_MAX

    def compare(self, digests: bytes) -> None:
        """Find the parts of the file tree that differ on the up-to-date replica, and ask that replica to send them.

        `digests` holds that replica's checksum for each part (hash bucket).
        """
        while not self._state.tree.is_swept:
            self._state.tree.sweep(BUCKETS)
        own = self._state.tree.digests
        self._digests = [int.from_bytes(digests[offset : offset + 8], "big") for offset in range(0, 8 * BUCKETS, 8)]
        differ = {bucket for bucket, digest in enumerate(self._digests) if own[bucket] != digest}
        for bucket, (digest, _) in list(self.buckets.items()):
            if bucket not in differ or digest != self._digests[bucket]:
                del self.buckets[bucket]
        self._missing = differ - self.buckets.keys()
        bits = sum(1 << bucket for bucket in self._missing)
        self._send(BucketRequest(self._round, bits.to_bytes(BUCKETS // 8, "big")))

    def take(self, piece: TransferChunk) -> None:
        """Collect the requested parts of the file tree from a state transfer message. Raise BadPacket on a bad
        checksum.
        """
        for bucket, entries in piece.buckets:
            if bucket in self._missing:
                digest = digest_of(entries)
                if digest != self._digests[bucket]:
                    raise BadPacket(
                        "files digest",
                        text=f"corrupt state transfer: the files received for hash bucket {bucket} "
                        "have the wrong digest",
                    )
                self._missing.remove(bucket)
                self.buckets[bucket] = digest, entries

    def finish(self, whole: TransferEnd) -> TransferResult | None:
        """Atomically replace this replica's files and metadata with the copy received from another replica.

        `whole` is the transfer's final message, with the expected version and digest. Return None if parts are still
        missing. Raise BadPacket, and change nothing, if the copy is inconsistent or does not match the digest.
        """
        if not self._digests or self._missing:
            return None
        tree_digest = 0
        for digest in self._digests:
            tree_digest ^= digest
        if whole_digest(whole.version, digest_of_items(whole.items), tree_digest) != whole.digest:
            raise BadPacket(
                "files digest",
                text=f"corrupt state transfer: the state received for version {whole.version} does "
                "not match its digest",
            )
        state, tree = self._state, self._state.tree
        before = state.version
        own = [
            (tree.path_of(entry), entry)
            for bucket in self.buckets
            for entry in tree.buckets[bucket].values()
            if entry.kind == FILE
        ]
        changes = state.load(whole.version, whole.items, {bucket: new for bucket, (_, new) in self.buckets.items()})
        common = state.common_with(before)
        alone = tuple((path, entry) for path, entry in own if entry.version > common and _is_lost(state, entry))
        return TransferResult(changes, alone, tuple(self._buffered))


def _is_lost(state: State, entry: Entry) -> bool:
    now = state.tree.get(entry.ident)
    return now is None or now.data != entry.data
