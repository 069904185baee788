"""How a copy that was away gets what it lacks while everybody else goes on.

The source keeps apart how everything was when the round was decided, and sends those buckets of it that others want,
one message at a time: the next when the last one has come back. Who is behind keeps all operations since then, and does
them when it has the rest. What has come is of use in the next round, too, if this one ends before.
"""

from collections.abc import Callable, Mapping
from typing import Final, TypeAlias

from totemd.errors import BadPacket
from totemd.files.core.effects import Cause
from totemd.files.core.entry import FILE, Entry
from totemd.files.core.messages import Digests, Message, Need, Piece, Whole
from totemd.files.core.operations import Operation
from totemd.files.core.state import State, Stored, digest_of_items, whole_digest
from totemd.files.core.tree import BUCKETS, digest_of
from totemd.record import record

PIECE_BYTES: Final = 128 * 1024
"""Of contents in a message, if there is more than one bucket in it."""

KEPT_BYTES_MAX: Final = 64 * 1024 * 1024
"""Of operations that wait until a copy has caught up."""

Buckets: TypeAlias = Mapping[int, tuple[int, tuple[Entry, ...]]]
"""By number: a bucket's digest, and what is in it."""


class Source:
    """Sends others what they lack."""

    def __init__(self, state: State, round_: bytes, send: Callable[[Message], None]) -> None:
        self._tree = state.tree
        self._round = round_
        self._send = send
        self._whole = Whole(round_, state.version, state.digest(), state.items())
        self._wanted: set[int] = set()
        self._waits = False
        """For its own last piece to come back."""
        state.tree.freeze()
        send(Digests(round_, b"".join(digest.to_bytes(8, "big") for digest in state.tree.digests)))

    def needed(self, buckets: bytes) -> None:
        """Somebody wants these."""
        bits = int.from_bytes(buckets, "big")
        self._wanted.update(bucket for bucket in range(BUCKETS) if bits >> bucket & 1)
        if not self._waits:
            self._send_next()

    def came_back(self) -> None:
        """The last piece has been delivered to everybody."""
        self._waits = False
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
            self._waits = True
            self._send(Piece(self._round, tuple(pieces)))
        if not self._wanted:
            self._send(self._whole)


@record
class Kept:
    """An operation that was delivered, and may have to wait."""

    cause: Cause
    operation: Operation


@record
class Finished:
    """What a copy has got: what is different now, what only this copy had, and the operations that waited."""

    changes: Stored
    alone: tuple[tuple[str, Entry], ...]
    kept: tuple[Kept, ...]


class Receiver:
    """Gets what its copy lacks. `buckets` are those that came in an earlier round."""

    def __init__(self, state: State, round_: bytes, send: Callable[[Message], None], buckets: Buckets) -> None:
        self._state = state
        self._round = round_
        self._send = send
        self._digests: list[int] = []
        """Of the source's buckets; none: it has not said them yet."""
        self._missing: set[int] = set()
        self.buckets: Final = dict(buckets)
        self._kept: list[Kept] = []
        self._kept_bytes = 0

    def keep(self, kept: Kept) -> bool:
        """Do it later; False: there is too much of that."""
        self._kept.append(kept)
        self._kept_bytes += len(kept.cause.operation) + 100
        return self._kept_bytes <= KEPT_BYTES_MAX

    def compare(self, digests: bytes) -> None:
        """What the source has: ask for what is different here."""
        own = self._state.tree.digests
        self._digests = [int.from_bytes(digests[place : place + 8], "big") for place in range(0, 8 * BUCKETS, 8)]
        differ = {bucket for bucket, digest in enumerate(self._digests) if own[bucket] != digest}
        for bucket, (digest, _) in list(self.buckets.items()):
            if bucket not in differ or digest != self._digests[bucket]:
                del self.buckets[bucket]
        self._missing = differ - self.buckets.keys()
        bits = sum(1 << bucket for bucket in self._missing)
        self._send(Need(self._round, bits.to_bytes(BUCKETS // 8, "big")))

    def take(self, piece: Piece) -> None:
        """Some buckets have come, for this copy or another one. BadPacket: one is not what the source said."""
        for bucket, entries in piece.buckets:
            if bucket in self._missing:
                digest = digest_of(entries)
                if digest != self._digests[bucket]:
                    raise BadPacket("files digest", f"of bucket {bucket}")
                self._missing.remove(bucket)
                self.buckets[bucket] = digest, entries

    def finish(self, whole: Whole) -> Finished | None:
        """Have all that has come, in one step. None: some of it is still to come. BadPacket: it is not what it has to
        be, and nothing has changed."""
        if not self._digests or self._missing:
            return None
        tree_digest = 0
        for digest in self._digests:
            tree_digest ^= digest
        if whole_digest(whole.version, digest_of_items(whole.items), tree_digest) != whole.digest:
            raise BadPacket("files digest", "of the whole")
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
        return Finished(changes, alone, tuple(self._kept))


def _is_lost(state: State, entry: Entry) -> bool:
    now = state.tree.get(entry.ident)
    return now is None or now.data != entry.data
