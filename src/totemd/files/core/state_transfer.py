"""State transfer: how a replica that was offline catches up while the other replicas continue to write.

An up-to-date replica takes a snapshot when replication resumes after a membership change. The outdated replica requests
the buckets (hash partitions of the file tree) in which it differs from the snapshot. They are sent one message at a
time. The receiver buffers new operations meanwhile, and applies them after the transfer. If a transfer is interrupted,
the next one reuses the buckets already received.

Unless it is empty, a receiver first asks only for a bucket's newer entries. If the digest then still differs, it asks
for the idents, which show removals, and last for the whole bucket ([FIL-10]).
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from totemd.errors import BadPacket
from totemd.files.core.effects import OperationRecord
from totemd.files.core.entry import FILE, Entry
from totemd.files.core.messages import (
    BucketIdents,
    BucketRequest,
    DifferenceRequest,
    Digests,
    Message,
    NewerEntries,
    TransferChunk,
    TransferEnd,
)
from totemd.files.core.operations import Operation
from totemd.files.core.state import State, Stored, digest_of_items, whole_digest
from totemd.files.core.tree import BUCKETS, digest_of
from totemd.files.core.writes.replacement import Replacement
from totemd.record import record
from totemd.wire.epochs import epoch_of

# Buckets are never split, so the last bucket can take a message over this size.
PIECE_BYTES: Final = 128 * 1024
"""The target size in bytes of one state transfer message."""

VISIT_BYTES: Final = 32
"""What an entry that is not sent counts towards a piece. The receiver still has to compute its digest."""

BUFFERED_BYTES_MAX: Final = 64 * 1024 * 1024
"""Maximum total size in bytes of the new operations that a replica buffers while it receives a state transfer."""

type Buckets = Mapping[int, tuple[int, tuple[Entry, ...]]]
"""File entries grouped by hash, as {bucket number: (checksum, entries)}. A state transfer sends whole buckets."""


class Source:
    """Sends a snapshot of the shared files to outdated replicas, so that they can catch up."""

    def __init__(
        self, state: State, round_: bytes, send: Callable[[Message], None], behind: Iterable[int] = ()
    ) -> None:
        """`behind` has the versions of the outdated replicas."""
        self._since = min([state.common_with(version) for version in behind if version], default=0)
        self._tree = state.tree
        self._round = round_
        self._send = send
        self._final_message = TransferEnd(round_, state.version, state.digest(), state.items())
        self._wanted: set[int] = set()
        self._wanted_newer: set[int] = set()
        self._wanted_idents: set[int] = set()
        self._owes_end = True
        self._in_flight = False
        """Whether a state transfer message has been sent that the ring has not yet delivered back to this node."""
        state.tree.freeze()
        self._has_begun = False
        self.advance()

    @property
    def has_work(self) -> bool:
        """Whether the digests can be sent now."""
        return not self._has_begun and self._tree.frozen_digests() is not None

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
        self._wanted.update(_from_bitmap(buckets))
        self._send_next()

    def needed_in_part(self, request: DifferenceRequest) -> None:
        """Start sending the newer entries or the idents of some buckets."""
        (self._wanted_idents if request.idents else self._wanted_newer).update(_from_bitmap(request.buckets))
        self._send_next()

    def came_back(self) -> None:
        """Send the next chunk of files to an outdated replica, if any remain.

        Only one chunk is in flight at a time. Call this when the ring has delivered the previous one back to this node.
        """
        self._in_flight = False
        self._send_next()

    def _send_next(self) -> None:
        if self._in_flight or not self._has_begun:
            return
        self._in_flight = bool(self._wanted or self._wanted_newer or self._wanted_idents)
        if self._wanted:
            self._send(TransferChunk(self._round, self._take_piece(self._wanted, -1)))
        elif self._wanted_newer:
            self._send(NewerEntries(self._round, self._take_piece(self._wanted_newer, self._since)))
        elif self._wanted_idents:
            piece = self._take_piece(self._wanted_idents, self._final_message.version)
            idents = [(bucket, tuple(one.ident for one in self._tree.frozen(bucket))) for bucket, _ in piece]
            self._send(BucketIdents(self._round, tuple(idents)))
        if self._owes_end and not (self._wanted or self._wanted_newer):
            self._owes_end = False
            self._send(self._final_message)

    def _take_piece(self, wanted: set[int], since: int) -> tuple[tuple[int, tuple[Entry, ...]], ...]:
        """Take the buckets for one message out of `wanted`. Return their entries with a version above `since`."""
        piece, size = [], 0
        for bucket in sorted(wanted):
            if size >= PIECE_BYTES:
                break
            wanted.remove(bucket)
            entries = self._tree.frozen(bucket)
            size += sum(len(entry.data) + 100 if entry.version > since else VISIT_BYTES for entry in entries) + 10
            piece.append((bucket, tuple(entry for entry in entries if entry.version > since)))
        return tuple(piece)


def _bitmap(buckets: Iterable[int]) -> bytes:
    return sum(1 << bucket for bucket in buckets).to_bytes(BUCKETS // 8, "big")


def _from_bitmap(bitmap: bytes) -> list[int]:
    return [bucket for bucket, bit in enumerate(reversed(f"{int.from_bytes(bitmap, 'big'):b}")) if bit == "1"]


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
        self._in_part = state.version > 0
        """Whether to ask for differences. An empty replica needs whole buckets."""
        self._state = state
        self._round = round_
        self._send = send
        self._digests: list[int] = []
        """The sending replica's digest of each hash bucket of the file tree; empty until they arrive."""
        self._missing: set[int] | None = None
        """The buckets that have been requested and are not complete; None before the first request."""
        self._drafts: dict[int, dict[int, Entry]] = {}
        """The missing buckets that have got their newer entries."""
        self._end: TransferEnd | None = None
        self._building: tuple[Replacement, Iterator[None]] | None = None
        self.buckets: Final = dict(buckets)
        self._buffered: list[DeliveredOperation] = []
        self._buffered_bytes = 0

    def keep(self, kept: DeliveredOperation, bytes_max: int = BUFFERED_BYTES_MAX) -> bool:
        """Buffer an operation that arrived during the state transfer. Return False if the buffer has overflowed."""
        self._buffered.append(kept)
        self._buffered_bytes += len(kept.cause.operation) + 100
        return self._buffered_bytes <= bytes_max

    def receive(self, message: Message) -> None:
        """Handle a message of the source, and then call `advance`. Raise BadPacket on a bad checksum."""
        if isinstance(message, Digests) and not self._digests:
            self._digests = [int.from_bytes(message.digests[at : at + 8], "big") for at in range(0, 8 * BUCKETS, 8)]
        elif isinstance(message, TransferEnd):
            self._end = self._end or message
        elif isinstance(message, TransferChunk):
            self.take(message)
        elif isinstance(message, NewerEntries):
            self._take_newer(message)
        elif isinstance(message, BucketIdents):
            self._take_idents(message)

    @property
    def has_work(self) -> bool:
        """Whether `advance` can do something without a further message."""
        if self._missing is None:
            return bool(self._digests) and self._state.tree.is_swept
        return not self._missing and self._end is not None

    def advance(self) -> TransferResult | None:
        """Do a slice of work, and return the result after the last one.

        Raise BadPacket, and change nothing, if the copy is inconsistent or does not match the digest.
        """
        if not self.has_work:
            return None
        if self._missing is None:
            self.compare()
            return None
        assert self._end is not None
        try:
            return self.finish(self._end)
        except BadPacket:
            self._end = self._building = None
            raise

    def compare(self) -> None:
        """Request the buckets whose digests differ from the source's."""
        own = self._state.tree.digests
        differ = {bucket for bucket, digest in enumerate(self._digests) if own[bucket] != digest}
        for bucket, (digest, _) in list(self.buckets.items()):
            if bucket not in differ or digest != self._digests[bucket]:
                del self.buckets[bucket]
        self._missing = differ - self.buckets.keys()
        wanted = _bitmap(self._missing)
        self._send(
            DifferenceRequest(self._round, wanted, False) if self._in_part else BucketRequest(self._round, wanted)
        )

    def _lacks(self, bucket: int) -> bool:
        return self._missing is not None and bucket in self._missing

    def _completes(self, bucket: int, entries: tuple[Entry, ...]) -> bool:
        """Accept `entries` for a missing bucket if they have the source's digest."""
        assert self._missing is not None
        if digest_of(entries) != self._digests[bucket]:
            return False
        self._missing.remove(bucket)
        self._drafts.pop(bucket, None)
        self.buckets[bucket] = self._digests[bucket], entries
        return True

    def take(self, piece: TransferChunk) -> None:
        """Collect the missing buckets from a message. Raise BadPacket on a bad checksum."""
        for bucket, entries in piece.buckets:
            if self._lacks(bucket) and not self._completes(bucket, entries):
                text = f"corrupt state transfer: the files received for hash bucket {bucket} have the wrong digest"
                raise BadPacket("files digest", text=text)

    def _take_newer(self, piece: NewerEntries) -> None:
        unclear = set()
        for bucket, entries in piece.buckets:
            if self._in_part and self._lacks(bucket) and bucket not in self._drafts:
                draft = self._drafts[bucket] = self._state.tree.buckets[bucket] | {one.ident: one for one in entries}
                if not self._completes(bucket, tuple(draft.values())):
                    unclear.add(bucket)
        if unclear:
            self._send(DifferenceRequest(self._round, _bitmap(unclear), True))

    def _take_idents(self, piece: BucketIdents) -> None:
        unclear = set()
        for bucket, idents in piece.buckets:
            draft = self._drafts.get(bucket)
            if draft is not None and not self._completes(bucket, tuple(draft[one] for one in draft.keys() & idents)):
                # This replica has a change that the others have not, or a corrupt entry.
                unclear.add(bucket)
        if unclear:
            self._send(BucketRequest(self._round, _bitmap(unclear)))

    def _check(self, whole: TransferEnd) -> None:
        tree_digest = 0
        for digest in self._digests:
            tree_digest ^= digest
        if whole_digest(whole.version, digest_of_items(whole.items), tree_digest) != whole.digest:
            raise BadPacket(
                "files digest",
                text=f"corrupt state transfer: the state received for version {whole.version} does "
                "not match its digest",
            )

    def finish(self, whole: TransferEnd) -> TransferResult | None:
        """Build a slice of the new tree. After the last one, replace the state atomically and return the result."""
        state, before = self._state, self._state.version
        if self._building is None:
            self._check(whole)
            files = Replacement(state.tree)
            self._building = files, files.build({bucket: new for bucket, (_, new) in self.buckets.items()})
        files, slices = self._building
        for _ in slices:
            return None
        changes = state.switch(whole.version, whole.items, files)
        common = state.common_with(before)
        has_missed_changes = _last_change(state) > common
        alone = tuple(
            (path, entry) for path, entry in changes.replaced if _is_lost(state, entry, common, has_missed_changes)
        )
        return TransferResult(changes, alone, tuple(self._buffered))


def _last_change(state: State) -> int:
    """Return the version of the latest operation. The start of an epoch is none."""
    if state.version > epoch_of(state.version):
        return state.version
    return state.common_with(state.version - 1)


def _is_lost(state: State, entry: Entry, common: int, has_missed_changes: bool) -> bool:
    """Return whether a file's content is gone from `state`, although no change after `common` has replaced it."""
    now = state.tree.get(entry.ident)
    if entry.kind != FILE or (now is not None and now.data == entry.data):
        return False
    if entry.version > common:
        return True
    # Otherwise one of the two replicas may be corrupt, and nothing tells which.
    is_superseded = has_missed_changes if now is None else now.version > common
    return not is_superseded


class Transfers:
    """One replica's part in the state transfer of the current round: as its source, as a receiver, or none."""

    def __init__(self, state: State, send: Callable[[Message], None]) -> None:
        self.buffered_bytes_max = BUFFERED_BYTES_MAX
        self.source: Source | None = None
        self.receiver: Receiver | None = None
        self._state = state
        self._send = send
        self._received: Buckets = {}
        """What an interrupted transfer has brought, for the next one."""

    def begin_sending(self, round_: bytes, behind: Iterable[int]) -> None:
        """Offer the current state to replicas that have the versions `behind`."""
        self.source = Source(self._state, round_, self._send, behind)

    def begin_receiving(self, round_: bytes) -> None:
        """Wait for the source's digests."""
        self.receiver = Receiver(self._state, round_, self._send, self._received)

    def stop(self) -> None:
        """End the transfer, and keep what has been received."""
        if self.receiver is not None:
            self._received = self.receiver.buckets
        self.source = self.receiver = None
        self._state.tree.thaw()

    def discard(self) -> None:
        """Drop what has been received, because this replica is up to date."""
        self.receiver, self._received = None, {}

    def receive(self, message: Message, *, is_from_source: bool) -> None:
        """Handle a message of the transfer. Raise BadPacket if its data is damaged."""
        if self.receiver is not None and is_from_source:
            self.receiver.receive(message)
        elif self.source is None:
            return
        elif isinstance(message, BucketRequest):
            self.source.needed(message.buckets)
        elif isinstance(message, DifferenceRequest):
            self.source.needed_in_part(message)
        elif is_from_source and isinstance(message, TransferChunk | NewerEntries | BucketIdents):
            self.source.came_back()

    @property
    def has_work(self) -> bool:
        """Whether `advance` should be called without waiting for a message."""
        side = self.source or self.receiver
        return side is not None and side.has_work

    def advance(self) -> TransferResult | None:
        """Do a slice of work. Return the result if that completes this replica's catching up. May raise BadPacket."""
        if self.source is not None:
            self.source.advance()
        return None if self.receiver is None else self.receiver.advance()
