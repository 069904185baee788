"""The replicated state: the tree, the locks, the voting replicas, and the outcomes of recent operations.

The same operations in the same order produce the same state on every replica, byte for byte.
"""

from collections.abc import Collection, Iterable, Mapping
from hashlib import blake2b
from math import inf
from typing import Final

from totemd.errors import BadPacket
from totemd.files.core.entry import Entry
from totemd.files.core.errors import FileError
from totemd.files.core.kept_marks import group_after, rename
from totemd.files.core.leased_files import LEASED, LeasedFiles, encode_token, token_from
from totemd.files.core.locks import STORED, Locks, lock_from
from totemd.files.core.operation_bytes import unpack
from totemd.files.core.operations import (
    REPLICA_ID_BYTES,
    Acquire,
    AddReplica,
    Change,
    Expire,
    Operation,
    Release,
    RemoveReplica,
    Renew,
    SetLimits,
    Withdraw,
)
from totemd.files.core.quotas import Quotas
from totemd.files.core.rights import RECURSIVE_ENTRIES_MAX, ROOT_CALLER, Caller, allowed
from totemd.files.core.rules import FIRST_RULES, RULES_OF_ROOMS
from totemd.files.core.space import SpaceCheck
from totemd.files.core.steps import (
    CheckLock,
    CheckVersion,
    MakeDirectory,
    MakeLink,
    Put,
    Remove,
    Rename,
    SetRights,
    Step,
)
from totemd.files.core.tree import Limits, Tree
from totemd.files.core.writes.removal import Removal
from totemd.files.core.writes.replacement import Replacement
from totemd.packed import pack
from totemd.record import record
from totemd.wire.epochs import BLOCK, epoch_end, epoch_of, is_narrow

OUTCOMES_MAX: Final = 4096
"""The number of recent file and lock operations whose results are remembered, to answer retries and queries."""

_SLOTS: Final = {f"outcome/{slot}": slot for slot in range(OUTCOMES_MAX)}
"""A lookup table for loading the saved results of recent file and lock operations.

The results form a circular buffer, whose elements are stored under the keys "outcome/0", "outcome/1" and so on. This
table maps each key to its index.
"""

REPLICAS_MAX: Final = 64

DIGEST_BYTES: Final = 16
"""The length of the checksum of a whole state."""

# These versions show where a returning replica diverged from the others. Epochs without writes are not counted.
EPOCHS_MAX: Final = 1000
"""A replica remembers the final `State.version` of at most this many epochs (periods between membership changes)."""

NARROW_EPOCHS_MAX: Final = 900
"""The same while epochs are narrow."""

LIMITS_MAX: Final = Limits(1024 * 1024, 4 * 1024 * 1024 * 1024, 4_000_000)


@record
class VotingReplica:
    """The id and name of a node whose copy of the file system counts towards the majority needed for a write."""

    nodeid: int
    name: str


@record
class Outcome:
    """The result of a replicated operation: the file system version after it, and an error code if it was rejected."""

    version: int
    code: str = ""
    text: str = ""
    token: int = 0
    """The fencing token of the lock that the client holds after a lock operation; 0 if it holds none."""


@record
class Event:
    """A change to one file, directory or link, as reported to clients that watch its path.

    `what` is the kind of change: "put" (file written), "directory" or "link" (created), "removed", "renamed" or
    "rights" (metadata changed).
    """

    version: int
    what: str
    path: str
    to: str = ""
    """The new path, after a rename."""


@record
class Stored:
    """The changes that one operation made to a replica. They are written to disk and sent to watching clients."""

    version: int
    entries: Mapping[int, Entry | None]
    items: Mapping[str, bytes | None]
    events: tuple[Event, ...] = ()
    replaced: tuple[tuple[str, Entry], ...] = ()
    """The files, directories and links that were overwritten, moved or removed, as (path, old entry) pairs."""
    previous: tuple[tuple[int, Entry | None], ...] = ()
    """An (entry id, entry before these changes) pair for each changed entry. The entry is None if it did not exist."""
    is_transfer: bool = False
    """Whether the changes come from a state transfer, and so are the net effect of all operations that the replica
    missed."""
    previous_items: tuple[tuple[str, bytes | None], ...] = ()
    """The earlier values of the changed items that clients can read: the locks, and the leases of files."""
    leased: Collection[int] = ()
    """The idents of the changed files that had a lease. The history leaves them out."""
    undone: tuple[int, int] = (0, 0)
    """A state transfer has discarded the versions above the first, up to the second."""
    author: str = ""
    removal: Removal | None = None
    """Further removed entries, too many to be listed in `entries`, `replaced` and `previous`."""

    def expanded(self) -> Stored:
        """Return the same changes with the entries of `removal` listed like any others."""
        if self.removal is None:
            return self
        removed = tuple(self.removal.with_paths())
        entries = dict(self.entries)
        entries.update({entry.ident: None for _, entry in removed})
        previous = self.previous + tuple([(entry.ident, entry) for _, entry in removed])
        return Stored(
            self.version,
            entries,
            self.items,
            self.events,
            self.replaced + removed,
            previous,
            self.is_transfer,
            self.previous_items,
            self.leased,
            self.undone,
            self.author,
        )


def whole_digest(version: int, items_digest: int, tree_digest: int) -> bytes:
    """Return the checksum of a replica's whole state, from its version and the checksums of its file and non-file
    data.
    """
    parts = b"".join(part.to_bytes(8, "big") for part in (version, items_digest, tree_digest))
    return blake2b(parts, digest_size=DIGEST_BYTES).digest()


def digest_of_items(items: Mapping[str, bytes]) -> int:
    """Return a checksum of the replicated state other than files (locks, limits, ...), given as key-value pairs."""
    digest = 0
    for name, value in items.items():
        digest ^= _item_digest(name, value)
    return digest


class State:
    """The data that every replica of the file system holds: the files, the locks and the list of voting replicas.

    `version` increases with every operation.
    """

    def __init__(self) -> None:
        self.version = 0
        self.tree = Tree()
        self.locks = Locks()
        self.leased = LeasedFiles()
        self.quotas = Quotas()
        self._bindings: dict[int, int] = {}
        """The leases that the current operation gives to files, by ident."""
        self.copies: dict[bytes, VotingReplica] = {}
        # The set must not change again until a majority has this version on disk. Otherwise replicas could be two
        # changes apart, and a majority of the old set need not overlap a majority of the new one.
        self.copies_since = 0
        """The version number of the list of replicas that vote on writes, used to reject concurrent edits of the list.

        It is set to the file system's `version` whenever a replica is added or removed, and whenever replication
        resumes after a change of membership or quorum (`begin_epoch`).
        """
        self._epochs: dict[int, int] = {}
        self._outcomes: dict[tuple[bytes, int], Outcome] = {}
        self._slots: dict[int, tuple[bytes, int]] = {}
        self.count = 0
        """Number of operations handled since the file system was created, including rejected ones."""
        self._items: dict[str, bytes] = {}
        """The replicated state other than files (locks, limits, ...), serialized as key-value pairs."""
        self._items_digest = 0
        self._events: list[Event] = []

    def outcome(self, life: bytes, number: int) -> Outcome | None:
        """Return the result of a recent file or lock operation; None if it was never applied or has been forgotten.

        `life` is the random id of the process that sent the operation, and `number` is the sequence number that it
        used.
        """
        return self._outcomes.get((life, number))

    def digest(self) -> bytes:
        """Return a checksum over this replica's version, files, locks and all other replicated data."""
        return whole_digest(self.version, self._items_digest, self.tree.digest)

    # Operations

    def apply(
        self, life: bytes, number: int, time_ns: int, operation: Operation, rules: int = FIRST_RULES
    ) -> tuple[Outcome, Stored]:
        """Apply or reject a file or lock operation by `rules`. Return its outcome and the changes to write to disk.

        An operation is identified by `life`, the id of the sending totemd-files process, and by its sequence `number`.
        A duplicate of a recent operation changes nothing, and gets the original outcome.
        """
        known = self._outcomes.get((life, number))
        if known is not None:
            return known, Stored(self.version, {}, {})
        steps = operation.steps if isinstance(operation, Change) else ()
        before = self.version
        assert not self._events
        assert not self._bindings
        self.version += max(1, len(steps))
        token = 0
        try:
            if isinstance(operation, Change):
                self._apply_change(operation, before + 1, time_ns, rules)
            elif isinstance(operation, (Release, Expire)):
                self._end_lock(operation, time_ns)
            else:
                token = self._apply_control_operation(operation, life)
            outcome = Outcome(self.version, token=token)
        except MemoryError:
            # The other replicas may have succeeded, so this one restarts and catches up from them.
            raise
        except Exception as error:
            self.tree.undo()
            self._events.clear()
            self._bindings.clear()
            # A bug here is deterministic and hits all replicas. It must not crash them all.
            code = error.code if isinstance(error, FileError) else "fault"
            outcome = Outcome(
                self.version, code, str(error) if code != "fault" else f"internal error in totemd: {error!r}"
            )
        common = isinstance(operation, (AddReplica, RemoveReplica, SetLimits))
        author = operation.caller.author if isinstance(operation, Change) else ""
        return outcome, self._collect_changes(life, number, outcome, common=common, author=author)

    def _apply_change(self, change: Change, first_version: int, time_ns: int, rules: int) -> None:
        tree, caller = self.tree, change.caller
        tree.entry_budget = inf if caller.is_root else RECURSIVE_ENTRIES_MAX
        space = None
        if rules >= RULES_OF_ROOMS:
            space = SpaceCheck(tree, self.quotas.of(tree), change)
        tree.checks_limits = space is None
        for version, step in enumerate(change.steps, first_version):
            step = allowed(caller, tree, step)
            if space is not None:
                space.expect(step)
            self._apply_step(step, caller, version, time_ns)
        if space is not None:
            space.finish()

    def _apply_step(self, step: Step, caller: Caller, version: int, time_ns: int) -> None:
        tree = self.tree
        what, path, to = "", "", ""
        match step:
            case Put():
                entry = tree.put(step.target, step.data, version, time_ns, step.rights, if_version=step.if_version)
                what, path = "put", tree.path_of(entry)
                if step.lock or step.token:
                    self._bindings[entry.ident] = self.locks.held(step.lock, step.token).token
                    self.leased.check_room(self._bindings, step.token)
            case CheckVersion():
                found = tree.lookup(step.target)
                if found is not None and not step.version:
                    raise FileError(
                        "conflict", f"{tree.path_of(found)} exists, but the change requires that it does not"
                    )
                tree.check_version(found, step.target, step.version)
            case CheckLock():
                self.locks.held(step.name, step.token)
            case MakeDirectory():
                entry = tree.make_directory(step.path, version, time_ns, step.rights, may_exist=step.may_exist)
                what, path = "directory" if entry.version == version else "", tree.path_of(entry)
            case MakeLink():
                entry = tree.make_link(step.path, step.to, version, time_ns, step.rights)
                what, path = "link", tree.path_of(entry)
            case Remove():
                what, path = "removed", tree.path_of(tree.at(step.target))
                tree.remove(step.target, version, time_ns, whole=step.whole, if_version=step.if_version)
            case Rename():
                what, path = "renamed", tree.path_of(tree.at(step.target))
                to = tree.path_of(rename(tree, step, caller, version, time_ns))
            case SetRights():
                entry = tree.set_rights(
                    step.target,
                    version,
                    mode=step.mode,
                    owner=step.owner,
                    group=group_after(tree, step, caller),
                    mtime_ns=step.mtime_ns,
                    in_private=step.in_private,
                )
                what, path = "rights", tree.path_of(entry)
        if what:
            self._events.append(Event(version, what, path, to))

    def _end_lock(self, operation: Release | Expire, time_ns: int) -> None:
        """Release or expire a lock, and remove the files that vanish with it. Each removal takes a version."""
        lock = self.locks.get(operation.name)
        if isinstance(operation, Release):
            self.locks.release(operation, self.version)
        else:
            self.locks.expire(operation, self.version)
        if lock is not None and self.locks.get(operation.name) is not lock:
            self.tree.entry_budget = inf
            for ident in self.leased.bound_to(lock.token):
                self.version += 1
                self._apply_step(Remove(ident), ROOT_CALLER, self.version, time_ns)

    def _apply_control_operation(self, operation: Operation, incarnation: bytes) -> int:
        """Apply an operation that changes a lock, the list of replicas or the size limits.

        `incarnation` is the id of the totemd-files process that sent the operation. Return the fencing token if a lock
        operation leaves its client holding the lock, and 0 in all other cases.
        """
        locks, version = self.locks, self.version
        match operation:
            case Acquire():
                lock = locks.acquire(incarnation, operation, version)
                return lock.token if lock.token == version else 0
            case Renew():
                return locks.renew(incarnation, operation).token
            case Withdraw():
                held = locks.withdraw(incarnation, operation)
                return 0 if held is None else held.token
            case AddReplica():
                if operation.copy not in self.copies and len(self.copies) >= REPLICAS_MAX:
                    raise FileError("full", f"the shared files have too many replicas: the limit is {REPLICAS_MAX}")
                self._advance_replica_set(operation.since)
                self.copies[operation.copy] = VotingReplica(operation.nodeid, operation.name)
            case RemoveReplica():
                if len(self.copies) == 1 and operation.copy in self.copies:
                    raise FileError("invalid", "cannot remove the last replica of the shared files")
                self._advance_replica_set(operation.since)
                self.copies.pop(operation.copy, None)
            case SetLimits():
                wanted = Limits(operation.file_bytes, operation.total_bytes, operation.entries)
                maxima = (LIMITS_MAX.file_bytes, LIMITS_MAX.total_bytes, LIMITS_MAX.entries)
                if any(
                    not 0 < one <= limit
                    for one, limit in zip((wanted.file_bytes, wanted.total_bytes, wanted.entries), maxima, strict=True)
                ):
                    raise FileError(
                        "invalid",
                        f"invalid file system limits: each must be at least 1, and the maximums are {maxima[0]} bytes "
                        f"per file, {maxima[1]} bytes in total and {maxima[2]} entries",
                    )
                self.tree.limits = wanted
        return 0

    def _advance_replica_set(self, since: int) -> None:
        if since != self.copies_since:
            raise FileError("busy", "another replica has just been added or removed: try again")
        self.copies_since = self.version

    def begin_epoch(
        self, epoch: int, lives: Collection[bytes], copies: Mapping[bytes, VotingReplica] | None = None
    ) -> Stored:
        """Start the epoch (like a Raft term) whose first version is `epoch`, after a change of membership or quorum.

        - `lives`: the ids of the totemd-files processes still connected. Lock requests queued by disconnected processes
          are dropped.
        - `copies`: the new set of replicas, if an operator has declared the absent ones lost.
        """
        assert epoch == epoch_of(epoch) > self.version
        if copies is not None:
            self.copies = dict(copies)
        # The table is part of the digest, and stored states name their wide epochs by block number.
        by_block = not (is_narrow(epoch) and is_narrow(self.version))
        ended = self.version - self.version % BLOCK if by_block else epoch_of(self.version)
        if self.version > ended:
            self._epochs[ended // BLOCK if by_block else ended] = self.version
        while len(self._epochs) > EPOCHS_MAX:
            del self._epochs[min(self._epochs)]
        if is_narrow(epoch) and len(self._epochs) > NARROW_EPOCHS_MAX:
            self._epochs = dict(sorted(self._epochs.items(), key=lambda pair: pair[1])[-NARROW_EPOCHS_MAX:])
        self.version = self.copies_since = epoch
        self.locks.forget(lives)
        return self._collect_changes(b"", 0, None, common=True)

    def common_with(self, version: int) -> int:
        """Return the newest file system version that this replica has in common with another; 0 if unknown.

        `version` is the other replica's current version. The two replicas' histories may have diverged.
        """
        limit = epoch_end(version)
        return min(version, max((end for end in (self.version, *self._epochs.values()) if end < limit), default=0))

    def found(self, copies: Mapping[bytes, VotingReplica]) -> Stored:
        """Initialize a new replicated file system.

        `copies` holds its initial replicas, by replica id. A write needs a majority of these replicas.
        """
        self.copies, self.copies_since = dict(copies), 0
        return self._collect_changes(b"", 0, None, common=True)

    # Stored form and digests

    def _global_items(self) -> dict[str, bytes]:
        limits = self.tree.limits
        return {
            "copies": pack(
                [self.copies_since, {key: [copy.nodeid, copy.name] for key, copy in sorted(self.copies.items())}]
            ),
            "epochs": pack(sorted(self._epochs.items())),
            "limits": pack([limits.file_bytes, limits.total_bytes, limits.entries]),
        }

    def _collect_changes(
        self, incarnation: bytes, number: int, outcome: Outcome | None, *, common: bool, author: str = ""
    ) -> Stored:
        items: dict[str, bytes | None] = {}
        for name in sorted(self.locks.changed):
            lock = self.locks.get(name)
            items[STORED + name] = None if lock is None else lock.encode()
        self.locks.changed.clear()
        tree = self.tree
        replaced, previous, removal = tree.replaced(), tree.previous(), tree.take_removal()
        entries = affected = tree.settle()
        if removal is not None:
            affected = entries | {ident: None for ident in self.leased.tokens if tree.get(ident) is None}
        leased = self._update_leases(affected, items) if self._bindings or self.leased.tokens else ()
        previous_items = tuple([(name, self._items.get(name)) for name in items])
        if outcome is not None:
            slot = self._record_outcome(incarnation, number, outcome)
            items[slot] = _encode_outcome(incarnation, number, self.count, outcome)
        if common:
            items |= {name: value for name, value in self._global_items().items() if self._items.get(name) != value}
        for name, value in items.items():
            self._set_item(name, value)
        events, self._events = tuple(self._events), []
        return Stored(
            self.version,
            entries,
            items,
            events,
            replaced,
            previous,
            False,
            previous_items,
            leased,
            (0, 0),
            author,
            removal,
        )

    def _update_leases(self, entries: Mapping[int, Entry | None], items: dict[str, bytes | None]) -> Collection[int]:
        """Bind and unbind the changed files, and add that to `items`. Return the files that had a lease before."""
        leased = {ident for ident in entries if ident in self.leased.tokens}
        for ident, entry in entries.items():
            token = 0 if entry is None else self._bindings.get(ident)
            if token is not None and token != self.leased.tokens.get(ident, 0):
                self.leased.bind(ident, token)
                items[f"{LEASED}{ident}"] = encode_token(token)
        self._bindings.clear()
        return leased

    def _record_outcome(self, incarnation: bytes, number: int, outcome: Outcome) -> str:
        slot = self.count % OUTCOMES_MAX
        self.count += 1
        self._set_outcome_slot(slot, incarnation, number, outcome)
        return f"outcome/{slot}"

    def _set_outcome_slot(self, slot: int, incarnation: bytes, number: int, outcome: Outcome) -> None:
        if slot in self._slots:
            self._outcomes.pop(self._slots[slot], None)
        self._slots[slot] = incarnation, number
        self._outcomes[incarnation, number] = outcome

    def _set_item(self, name: str, value: bytes | None) -> None:
        before = self._items.pop(name, None)
        if before is not None:
            self._items_digest ^= _item_digest(name, before)
        if value is not None:
            self._items[name] = value
            self._items_digest ^= _item_digest(name, value)

    def item(self, name: str) -> bytes | None:
        """Return one value of `items`, or None."""
        return self._items.get(name)

    def items(self) -> dict[str, bytes]:
        """Return the replicated state other than files (locks, limits, ...), serialized as key-value pairs."""
        return dict(self._items)

    def load(self, version: int, items: Mapping[str, bytes], buckets: Mapping[int, Iterable[Entry]]) -> Stored:
        """Load a snapshot from disk or from another replica, and return the resulting changes.

        - `items` replaces the locks, the limits and all other bookkeeping data.
        - `buckets` holds files, grouped by hash bucket. Buckets that it omits keep their current files.

        If the snapshot is inconsistent, raise BadPacket and change nothing.
        """
        files = Replacement(self.tree)
        for _ in files.build(buckets):
            pass
        return self.switch(version, items, files)

    def switch(self, version: int, items: Mapping[str, bytes], files: Replacement) -> Stored:
        """Like `load`, with files that are built already."""
        before, leased = self.version, self.leased.tokens
        loaded = self.load_items(version, items)
        self.tree.adopt(files.tree)
        replaced, previous = tuple(files.replaced), tuple(files.previous)
        undone = self.common_with(before), before
        return Stored(
            version, files.entries, loaded.items, (), replaced, previous, True, loaded.previous_items, leased, undone
        )

    def load_items(self, version: int, items: Mapping[str, bytes]) -> Stored:
        """Like `load`, but keep all files."""
        copies_since, copies, epochs, limits, locks, outcomes = 0, dict[bytes, VotingReplica](), {}, Limits(), {}, {}
        tokens: dict[int, int] = {}
        for name, value in items.items():
            if name in _SLOTS:
                outcomes[_SLOTS[name]] = _outcome_from(value)
            elif name.startswith(STORED):
                locks[name.removeprefix(STORED)] = lock_from(value)
            elif name.startswith(LEASED) and name.removeprefix(LEASED).isdecimal() and len(name) < 30:
                tokens[int(name.removeprefix(LEASED))] = token_from(value)
            elif name == "copies":
                copies_since, copies = _replicas_from(value)
            elif name == "epochs":
                epochs = _epochs_from(value)
            elif name == "limits":
                limits = _limits_from(value)
            else:
                raise BadPacket(
                    "files item",
                    text=f"the file system snapshot has a record {name[:80]!r} that this release does not recognize",
                )
        changed: dict[str, bytes | None] = dict.fromkeys(name for name in self._items if name not in items)
        changed |= {name: value for name, value in items.items() if self._items.get(name) != value}
        previous_items = tuple((name, self._items.get(name)) for name in changed if name.startswith((STORED, LEASED)))
        self.leased = LeasedFiles(tokens)
        self.tree.limits, self._epochs, self.version = limits, epochs, version
        self.copies, self.copies_since = copies, copies_since
        self.locks.load(locks)
        self._outcomes, self._slots, self.count = {}, {}, 0
        for slot, (incarnation, number, count, outcome) in sorted(outcomes.items()):
            self._set_outcome_slot(slot, incarnation, number, outcome)
            self.count = max(self.count, count)
        for name, after in changed.items():
            self._set_item(name, after)
        return Stored(version, {}, changed, previous_items=previous_items)


def _item_digest(name: str, value: bytes) -> int:
    return int.from_bytes(blake2b(name.encode() + b"\0" + value, digest_size=8).digest(), "big")


def _encode_outcome(incarnation: bytes, number: int, count: int, outcome: Outcome) -> bytes:
    # The text is omitted because it may differ between Python versions.
    return pack([incarnation, number, count, outcome.version, outcome.code, outcome.token])


def _outcome_from(data: bytes) -> tuple[bytes, int, int, Outcome]:
    match unpack(data):
        case [bytes(incarnation), int(number), int(count), int(version), str(code), int(token)]:
            return incarnation, number, count, Outcome(version, code, token=token)
        case _:
            raise BadPacket("files item", text="the saved result of a file or lock operation is malformed")


def _replicas_from(data: bytes) -> tuple[int, dict[bytes, VotingReplica]]:
    found = {}
    match unpack(data):
        case [int(since), dict(copies)] if len(copies) <= REPLICAS_MAX:
            for key, value in copies.items():
                match key, value:
                    case bytes(copy), [int(nodeid), str(name)] if len(copy) == REPLICA_ID_BYTES:
                        found[copy] = VotingReplica(nodeid, name)
                    case _:
                        raise BadPacket("files item", text="the file system's list of replicas is malformed")
        case _:
            raise BadPacket("files item", text="the file system's list of replicas is malformed")
    return since, found


def _epochs_from(data: bytes) -> dict[int, int]:
    match unpack(data):
        case list(pairs) if all(
            isinstance(pair, list) and len(pair) == 2 and all(isinstance(number, int) for number in pair)
            for pair in pairs
        ):
            return dict(pairs[-EPOCHS_MAX:])
        case _:
            raise BadPacket("files item", text="a replica's metadata is damaged: its list of past epochs is malformed")


def _limits_from(data: bytes) -> Limits:
    match unpack(data):
        case [int(file_bytes), int(total_bytes), int(entries)] if min(file_bytes, total_bytes, entries) > 0:
            return Limits(file_bytes, total_bytes, entries)
        case _:
            raise BadPacket(
                "files item",
                text="the stored limits on file size, total size and number of entries are not all positive integers",
            )
