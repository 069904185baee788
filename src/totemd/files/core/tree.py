"""The in-memory tree of the replicated file system, with operations that can be rolled back as one transaction."""

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from heapq import nsmallest
from itertools import islice
from math import inf
from sys import intern
from typing import Final

from totemd.errors import BadPacket
from totemd.files.core.entry import (
    DEPTH_MAX,
    DIRECTORY,
    FILE,
    LINK,
    MODE_MAX,
    NAME_BYTES_MAX,
    PATH_BYTES_MAX,
    PRIVATE,
    ROOT,
    Entry,
    check_length,
    is_safe_link,
    size_of,
    split,
)
from totemd.files.core.errors import FileError
from totemd.files.core.marked_groups import is_marked, plain_group
from totemd.files.core.totals import Totals
from totemd.files.core.writes.removal import Listing, Removal
from totemd.record import record

BUCKETS: Final = 4096
"""The number of hash buckets for files and directories. An outdated replica downloads only the buckets that differ."""

LARGE_BYTES: Final = 4096
"""The file size in bytes from which a file's checksum is cached, because recomputing it would be slow."""

SLICE_ENTRIES: Final = 1000
"""How many entries a large job visits before other work gets a turn."""

_HASH_MULTIPLIER: Final = 0x9E3779B97F4A7C15
"""An odd 64-bit multiplier for hashing entry ids into buckets."""


def bucket_of(ident: int) -> int:
    """Return the number of the hash bucket that holds the file or directory with the id `ident`."""
    # Ids are often evenly spaced, so a plain modulo could put too many in one bucket. A bucket must stay small enough
    # for one state transfer message.
    return (ident * _HASH_MULTIPLIER >> 52) % BUCKETS


def digest_of(entries: Iterable[Entry]) -> int:
    """Return a combined checksum of the given file tree entries, independent of their order."""
    digest = 0
    for entry in entries:
        digest ^= entry.digest()
    return digest


@record
class Limits:
    """The maximum file size, total size and number of entries of the shared files. All nodes have the same limits."""

    file_bytes: int = 1024 * 1024
    total_bytes: int = 128 * 1024 * 1024
    entries: int = 262_144


@record
class Rights:
    """The mode, owner and group of a new file, directory or symbolic link."""

    mode: int
    owner: str = "root"
    group: str = "root"


PRIVATE_RIGHTS: Final = {DIRECTORY: Rights(0o700), FILE: Rights(0o600), LINK: Rights(0o777)}


class TreeQueries:
    """Looks up entries by path. A subclass provides the entries, with the first three methods."""

    def get(self, ident: int) -> Entry | None:
        """Return the entry whose permanent id is `ident`, or None."""
        raise NotImplementedError

    def child(self, directory: int, name: str) -> int:
        """Return the ident of a directory's entry; 0 if there is none."""
        raise NotImplementedError

    def names_in(self, directory: int) -> Mapping[str, Entry]:
        """Return a directory's entries, by name."""
        raise NotImplementedError

    def find(self, path: str) -> Entry | None:
        """Return the entry at `path` or None, without following links. Raise FileError if the path is invalid."""
        return self._walk(split(path))

    def lookup(self, target: str | int) -> Entry | None:
        """Return the entry for a path or an entry id, or None."""
        return self.get(target) if isinstance(target, int) else self.find(target)

    def at(self, target: str | int) -> Entry:
        """Return the entry for a path or an entry id. Raise FileError if there is none."""
        found = self.lookup(target)
        if found is None:
            raise FileError("not_found", f"{self._describe(target)} does not exist")
        return found

    def _describe(self, target: str | int) -> str:
        return f"entry {target}" if isinstance(target, int) else f"/{'/'.join(split(target))}"

    def _walk(self, names: tuple[str, ...]) -> Entry | None:
        ident = ROOT
        for name in names:
            ident = self.child(ident, name)
            if not ident:
                return None
        return self.get(ident)

    def way(self, names: Iterable[str]) -> Iterator[Entry]:
        """Yield the existing directories along a path, starting at the root."""
        directory = self.get(ROOT)
        for name in names:
            if directory is None or directory.kind != DIRECTORY:
                return
            yield directory
            directory = self.get(self.child(directory.ident, name))

    def children(self, directory: Entry) -> list[Entry]:
        """Return a directory's entries, sorted by name."""
        names = self.names_in(directory.ident)
        return [names[name] for name in sorted(names)]

    def has_children(self, entry: Entry) -> bool:
        """Return whether `entry` is a non-empty directory."""
        return bool(self.names_in(entry.ident))

    def some_children(self, directory: Entry, after: str, count: int) -> list[Entry]:
        """Return up to `count` of a directory's entries, sorted by name and starting after the name `after`."""
        existing = self.names_in(directory.ident)
        return [existing[name] for name in nsmallest(count, (name for name in existing if name > after))]

    def names_of(self, entry: Entry) -> tuple[str, ...]:
        """Return the components of an entry's path."""
        names: list[str] = []
        while entry.ident != ROOT:
            names.append(entry.name)
            directory = self.get(entry.parent)
            if directory is None:
                break
            entry = directory
        return tuple(reversed(names))

    def path_of(self, entry: Entry) -> str:
        """Return an entry's absolute path; `/` for the root."""
        return "/" + "/".join(self.names_of(entry))

    def below(self, entry: Entry, most: float = inf) -> Iterator[Entry]:
        """Yield an entry and its descendants, parents first. Raise FileError if there are more than `most`."""
        waiting = [entry]
        while waiting:
            if len(waiting) + len(self.names_in(waiting[-1].ident)) > most:
                raise self._too_many(entry)
            most -= 1
            found = waiting.pop()
            yield found
            if found.kind == DIRECTORY:
                waiting += reversed(self.children(found))

    def _too_many(self, top: Entry) -> FileError:
        text = f"{self.path_of(top)} has too many entries to move or remove at once: use smaller batches"
        return FileError("too_big", text)


class Tree(TreeQueries):
    """The in-memory tree of the replicated file system.

    Modifications form a transaction, which `settle` completes and `undo` rolls back. After a large removal,
    `buckets` and `digests` include the removed entries until `sweep` has taken them out.
    """

    def __init__(self, limits: Limits | None = None) -> None:
        self.limits = limits or Limits()
        self.buckets: list[dict[int, Entry]] = [{} for _ in range(BUCKETS)]
        self.digests: list[int] = [0] * BUCKETS
        self.digest = 0
        """The digest of the whole file tree: the XOR of its entries' digests."""
        self.count = 0
        self.bytes = 0
        """The total size in bytes of all file contents and link targets in the tree."""
        self.entry_budget = inf
        """How many more files and directories the current transaction may move or remove recursively before it fails.

        The limit keeps one user's huge operation from blocking all replicas. It is infinite for root.
        """
        self.checks_limits = True
        """Whether each step is held to the total size and the number of entries. If not, the caller checks them."""
        self.totals = Totals()
        self.slice_entries = SLICE_ENTRIES
        self._links = 0
        self._cached_digests: dict[int, int] = {}
        """Cached digests of large files, and of directories, which change with each new entry."""
        self._children: dict[int, Listing] = {}
        self._removal: Removal | None = None
        """What the current transaction has unlinked."""
        self._unlinked: set[int] = set()
        """The removed directories whose entries may still be in the buckets."""
        self._unswept: deque[tuple[Removal, Iterator[Entry]]] = deque()
        self._unswept_at_freeze = 0
        self._frozen_digests: list[int] = []
        self.touched: dict[int, Entry | None] = {}
        """What each entry that the current transaction has changed was before."""
        self._frozen: dict[int, dict[int, Entry | None]] | None = None
        """The snapshot of the tree that outdated replicas download, or None.

        It is copy-on-write: an entry is saved here just before its first change. The keys are hash bucket, then entry
        id.
        """
        self._put(Entry(ROOT, 0, "", DIRECTORY, ROOT, 0, 0o755, "root", "root"))
        self.touched.clear()

    # Queries

    def get(self, ident: int) -> Entry | None:
        """Return the entry whose permanent id is `ident`, or None."""
        entry = self.buckets[bucket_of(ident)].get(ident)
        return None if self._unlinked and entry is not None and entry.parent in self._unlinked else entry

    def removed_by(self, removal: Removal, ident: int) -> Entry | None:
        """Return the entry with this ident if it is part of `removal`."""
        entry = removal.swept.get(ident) or self.buckets[bucket_of(ident)].get(ident)
        return entry if entry is not None and entry.parent in removal.listings else None

    def child(self, directory: int, name: str) -> int:
        """Return the ident of a directory's entry; 0 if there is none."""
        listing = self._children.get(directory)
        entry = None if listing is None else listing.entries.get(name)
        return 0 if entry is None else entry.ident

    def names_in(self, directory: int) -> Mapping[str, Entry]:
        """Return a directory's entries, by name."""
        listing = self._children.get(directory)
        return {} if listing is None else listing.entries

    def entries(self) -> Iterator[Entry]:
        """Yield all files, directories and symbolic links, in arbitrary order."""
        for bucket in self.buckets:
            yield from [entry for entry in bucket.values() if entry.parent not in self._unlinked]

    # Primitives for all changes

    def _put(self, entry: Entry) -> None:
        """Insert a file, directory or symbolic link into the tree, replacing any with the same id."""
        self._delete(entry.ident)
        bucket = bucket_of(entry.ident)
        self.buckets[bucket][entry.ident] = entry
        digest = entry.digest()
        if len(entry.data) >= LARGE_BYTES or entry.kind == DIRECTORY:
            self._cached_digests[entry.ident] = digest
        self.digests[bucket] ^= digest
        self.digest ^= digest
        self.count += 1
        self.bytes += len(entry.data)
        self._links += entry.kind == LINK
        if entry.ident != ROOT:
            listing = self._children.get(entry.parent)
            if listing is None:
                listing = self._children[entry.parent] = Listing()
            listing.entries[entry.name] = entry
            listing.account(entry, digest, 1)
            if self.totals.known:
                self.totals.account(self, entry, 1)

    def _delete(self, ident: int) -> None:
        """Remove the entry whose permanent id is `ident`, if there is one."""
        bucket = bucket_of(ident)
        before = self.buckets[bucket].get(ident)
        self.touched.setdefault(ident, before)
        if self._frozen is not None:
            self._frozen.setdefault(bucket, {}).setdefault(ident, before)
        if before is None:
            return
        digest = self._drop(bucket, ident)
        self.digest ^= digest
        self.count -= 1
        self.bytes -= len(before.data)
        self._links -= before.kind == LINK
        siblings = self._children.get(before.parent)
        named = None if siblings is None else siblings.entries.get(before.name)
        if siblings is not None and named is not None and named.ident == ident:
            del siblings.entries[before.name]
            siblings.account(before, digest, -1)
            if self.totals.known:
                self.totals.account(self, before, -1)
            if not siblings.entries:
                del self._children[before.parent]

    def settle(self) -> dict[int, Entry | None]:
        """Commit the current transaction in memory. Return the changed entries by id, with None for each removed
        entry.
        """
        assert self._removal is None
        changed: dict[int, Entry | None] = {}
        for ident, before in self.touched.items():
            now = self.get(ident)
            if now is not before:
                changed[ident] = now
        self._forget_totals(self.touched)
        if self._unswept:
            # However busy the store is, it frees entries as fast as it creates them.
            self.sweep(len(changed))
        self.touched.clear()
        assert self.count > 0
        assert self.bytes >= 0
        return changed

    def _forget_totals(self, idents: Iterable[int]) -> None:
        if self.totals.known:
            self.totals.forget([ident for ident in idents if self.get(ident) is None])

    def previous(self, part: dict[int, Entry | None] | None = None) -> tuple[tuple[int, Entry | None], ...]:
        """Return (id, old entry) for each entry that the current transaction has changed.

        The old entry is None if the transaction created the entry. `part` selects a part of `touched`.
        """
        found = []
        for ident, before in (part or self.touched).items():
            now = self.get(ident)
            if (0 if now is None else now.version) != (0 if before is None else before.version):
                found.append((ident, before))
        return tuple(found)

    def replaced(self, part: dict[int, Entry | None] | None = None) -> tuple[tuple[str, Entry], ...]:
        """Return (old path, old entry) for everything that the current transaction has deleted or overwritten.

        A moved file counts as deleted from its old path. A moved directory or symbolic link does not.
        """
        # The file history keeps these as older versions.
        found = []
        for ident, before in (part or self.touched).items():
            if before is None:
                continue
            now = self.get(ident)
            moved = now is not None and (now.parent, now.name) != (before.parent, before.name)
            if now is None or now.data != before.data or (moved and before.kind == FILE):
                found.append((self._former_path(before), before))
        return tuple(found)

    def _former_path(self, entry: Entry) -> str:
        names: list[str] = []
        while entry.ident != ROOT:
            names.append(entry.name)
            directory = self.touched.get(entry.parent) or self.buckets[bucket_of(entry.parent)].get(entry.parent)
            if directory is None:
                break
            entry = directory
        return "/" + "/".join(reversed(names))

    def undo(self) -> None:
        """Roll back all modifications that the current transaction has made to the tree."""
        if self._removal is not None:
            for directory, listing in self._removal.listings.items():
                self._unlinked.remove(directory)
                self._children[directory] = listing
                self._account(listing, 1)
            self._removal = None
        before, self.touched = self.touched, {}
        for ident in before:
            self._delete(ident)
        for entry in before.values():
            if entry is not None:
                self._put(entry)
        self._forget_totals(before)
        self.touched.clear()

    # Large removals

    def _listings_below(self, top: Entry) -> tuple[list[int], int]:
        """Return the non-empty directories of a subtree, parents first, and the number of its entries."""
        found, count = [top.ident] if top.ident in self._children else [], 1
        for directory in found:
            listing = self._children[directory]
            count += len(listing.entries)
            if listing.directories:
                found.extend([one.ident for one in listing.subdirectories() if one.ident in self._children])
        return found, count

    def _account(self, listing: Listing, sign: int) -> None:
        self.digest ^= listing.digest
        self.count += sign * len(listing.entries)
        self.bytes += sign * listing.bytes
        self._links += sign * listing.links

    def _delete_subtree(self, top: Entry) -> None:
        directories, count = self._listings_below(top)
        if count > self.entry_budget:
            raise self._too_many(top)
        self.entry_budget -= count
        if not directories or len(self.touched) + count <= self.slice_entries:
            for entry in list(self.below(top)):
                self._delete(entry.ident)
            return
        self._delete(top.ident)
        if self.totals.known:
            self.totals.forget(self._directories_in(directories))
        removal = self._removal = self._removal or Removal()
        self._unlinked.update(directories)
        for directory in directories:
            listing = removal.listings[directory] = self._children.pop(directory)
            self._account(listing, -1)

    def _directories_in(self, directories: list[int]) -> list[int]:
        """Return these non-empty directories together with their subdirectories, which may be empty."""
        return directories + [one.ident for ident in directories for one in self._children[ident].subdirectories()]

    def take_removal(self) -> Removal | None:
        """Return what the transaction has unlinked, which `previous`, `replaced` and `settle` leave out.

        Call this before `settle`. The transaction can then no longer be undone.
        """
        removal, self._removal = self._removal, None
        if removal is None:
            return None
        for ident, before in self.touched.items():
            if before is not None and ident in removal.listings:
                removal.tops[ident] = self._former_path(before)
            entry = self.removed_by(removal, ident)
            if entry is not None:
                listing = removal.listings[entry.parent]
                del listing.entries[entry.name]
                listing.account(entry, self._drop(bucket_of(ident), ident), -1)
        for listing in removal.listings.values():
            removal.count += len(listing.entries)
            removal.bytes += listing.bytes
        self._unswept.append((removal, removal.entries()))
        return removal

    def _drop(self, bucket: int, ident: int) -> int:
        """Take an entry out of its bucket, and return its digest."""
        entries = self.buckets[bucket]
        entry = entries.pop(ident)
        if not entries:
            # A dict keeps its table until it is cleared.
            entries.clear()
        digest = self._cached_digests.pop(ident, None) or entry.digest()
        self.digests[bucket] ^= digest
        return digest

    @property
    def is_swept(self) -> bool:
        """Whether `buckets` and `digests` are free of removed entries."""
        return not self._unswept

    def sweep(self, most: int) -> None:
        """Take up to `most` entries of the oldest large removal out of the buckets."""
        removal, entries = self._unswept[0]
        for entry in islice(entries, most):
            removal.swept[entry.ident] = entry
            bucket = bucket_of(entry.ident)
            digest = self._drop(bucket, entry.ident)
            if self._unswept_at_freeze:
                self._frozen_digests[bucket] ^= digest
            elif self._frozen is not None:
                self._frozen.setdefault(bucket, {}).setdefault(entry.ident, entry)
        if len(removal.swept) == removal.count:
            self._unswept.popleft()
            self._unlinked.difference_update(removal.listings)
            self._unswept_at_freeze = max(0, self._unswept_at_freeze - 1)

    # State transfer

    def freeze(self) -> None:
        """Take a copy-on-write snapshot of the tree."""
        self._frozen, self._frozen_digests, self._unswept_at_freeze = {}, list(self.digests), len(self._unswept)

    def thaw(self) -> None:
        """Drop the copy-on-write snapshot that `freeze` took for a state transfer."""
        self._frozen, self._frozen_digests, self._unswept_at_freeze = None, [], 0

    def frozen_digests(self) -> list[int] | None:
        """Return the digests of the snapshot's buckets; None until the removals before it are swept."""
        return None if self._unswept_at_freeze else self._frozen_digests

    def frozen(self, bucket: int) -> list[Entry]:
        """Return the files and directories in one hash bucket of the tree's snapshot, sorted by id.

        `freeze` takes the snapshot, and outdated replicas download it bucket by bucket.
        """
        assert not self._unswept_at_freeze
        found: dict[int, Entry | None] = {**self.buckets[bucket], **(self._frozen or {}).get(bucket, {})}
        return [entry for _, entry in sorted(found.items()) if entry is not None]

    def copy(self) -> Tree:
        """Return a tree with the same entries."""
        while self._unswept:
            self.sweep(self.slice_entries)
        other = Tree(self.limits)
        other.adopt(self)
        other.buckets, other.digests = [bucket.copy() for bucket in self.buckets], self.digests.copy()
        other._children = {ident: listing.copy() for ident, listing in self._children.items()}
        other._cached_digests, other.slice_entries = self._cached_digests.copy(), self.slice_entries
        return other

    def adopt(self, other: Tree) -> None:
        """Take over the entries of another tree, without copying them."""
        assert not any((self.touched, self._unswept, other._unswept))
        self.buckets, self.digests, self._children = other.buckets, other.digests, other._children
        self.digest, self.count, self.bytes = other.digest, other.count, other.bytes
        self._links, self._cached_digests = other._links, other._cached_digests
        self.totals.known.clear()

    def replacing(self, buckets: Mapping[int, Iterable[Entry]]) -> Iterator[None]:
        """Give these buckets the entries from disk or from another replica. Yield after each visit of an entry.

        Raise BadPacket if the result is not a valid tree.
        """
        gone: list[int] = []
        new: list[Entry] = []
        was_corrupt = False
        self.totals.known.clear()
        for bucket, entries in buckets.items():
            own, kept_digest = self.buckets[bucket].copy(), 0
            for entry in entries:
                if entry.ident in own and own[entry.ident] == entry:
                    kept_digest ^= own.pop(entry.ident).digest()
                else:
                    new.append(entry)
                yield
            for ident in own:
                self._delete(ident)
                gone.append(ident)
                yield
            # Deleting a corrupt entry does not take its digest out of the totals.
            was_corrupt = was_corrupt or self.digests[bucket] != kept_digest
            self.digest ^= self.digests[bucket] ^ kept_digest
            self.digests[bucket] = kept_digest
        if was_corrupt:
            for listing in self._children.values():
                listing.digest = digest_of(listing.entries.values())
        for entry in new:
            if entry.ident != ROOT and entry.name in self.names_in(entry.parent):
                raise BadPacket(
                    "files tree",
                    text=f"entry {entry.ident} has the same name as another entry in directory {entry.parent}",
                )
            self._put(entry)
            yield
        yield from self._check(new, gone)

    def _check(self, new: Iterable[Entry], gone: Iterable[int]) -> Iterator[None]:
        """Check that every entry is still reachable from the root, after loading data from disk or another replica.

        `new` are the entries just added, and `gone` the ids just removed. Raise BadPacket if the data has broken the
        tree.
        """
        for ident in (*gone, ROOT):
            yield
            found = self.get(ident)
            if (found is None or found.kind != DIRECTORY) and (ident in self._children or ident == ROOT):
                raise BadPacket(
                    "files tree",
                    text=f"the file tree lacks a required directory (id {ident})",
                )
        reachable = {ROOT}
        for entry in new:
            yield
            if entry.kind != DIRECTORY and entry.parent in reachable:
                # This is the common case, and such entries need not be remembered.
                continue
            visited: set[int] = set()
            while entry.ident not in reachable:
                directory = self.get(entry.parent)
                if directory is None or directory.kind != DIRECTORY or entry.ident in visited:
                    raise BadPacket("files tree", text=f"entry {entry.ident} is not reachable from the root directory")
                visited.add(entry.ident)
                entry = directory
            reachable |= visited

    def mend(self, bucket: int, stored: Mapping[int, Entry]) -> int:
        """Repair in-memory corruption in one hash bucket of the file tree, and return the number of repaired entries.

        `stored` holds the bucket's entries as read from disk. If the repair would not restore the bucket's checksum,
        change nothing and return 0.
        """
        existing = self.buckets[bucket]
        repaired = {
            ident: stored[ident]
            for ident, entry in existing.items()
            if ident in stored and stored[ident].version == entry.version and stored[ident] != entry
        }
        if digest_of({**existing, **repaired}.values()) != self.digests[bucket]:
            return 0
        for ident, entry in repaired.items():
            listing = self._children.get(entry.parent)
            if listing is not None:
                growth = len(entry.data) - len(existing[ident].data)
                listing.entries[entry.name] = entry
                listing.bytes += growth
                self.bytes += growth
        existing.update(repaired)
        self.totals.known.clear()
        return len(repaired)

    # Changes. Each raises FileError if it is rejected; the caller must then call `undo`.

    def put(
        self, target: str | int, data: bytes, version: int, time_ns: int, rights: Rights, *, if_version: int | None
    ) -> Entry:
        """Create or overwrite a file. `target` is a path, or the id of an existing file.

        `if_version` makes this a compare-and-swap on the file's version number. Pass 0 to require that the file does
        not exist yet.
        """
        if len(data) > self.limits.file_bytes:
            text = f"file too large: {len(data)} bytes, the limit is {self.limits.file_bytes}"
            raise FileError("too_big", text)
        found = self.lookup(target)
        if found is None and isinstance(target, int):
            raise FileError("not_found", f"{self._describe(target)} does not exist")
        if found is not None and found.kind != FILE:
            raise FileError(
                "is_a_directory" if found.kind == DIRECTORY else "exists", f"{self.path_of(found)} is not a file"
            )
        self.check_version(found, target, if_version)
        if found is None:
            assert isinstance(target, str)
            return self._add(target, FILE, version, time_ns, rights, data)
        return self._change(found, version, data=data, mtime_ns=time_ns)

    def make_directory(
        self, path: str, version: int, time_ns: int, rights: Rights, *, may_exist: bool = False
    ) -> Entry:
        """Create a directory. With `may_exist`, return an existing one instead of failing."""
        found = self.find(path) if may_exist else None
        if found is not None and found.kind == DIRECTORY:
            return found
        return self._add(path, DIRECTORY, version, time_ns, rights, b"")

    def make_link(self, path: str, to: str, version: int, time_ns: int, rights: Rights) -> Entry:
        """Create a symbolic link."""
        if not is_safe_link(split(path), to):
            text = f"a link to {to!r} would point outside the shared files: use a relative target inside them"
            raise FileError("access", text)
        return self._add(path, LINK, version, time_ns, rights, to.encode())

    def remove(
        self, target: str | int, version: int, time_ns: int, *, whole: bool = False, if_version: int | None = None
    ) -> Entry:
        """Remove a file, link or directory. A non-empty directory is removed, recursively, only if `whole` is true."""
        found = self.at(target)
        if found.ident == ROOT:
            raise FileError("access", "cannot remove the root directory")
        self.check_version(found, target, if_version)
        if self.has_children(found) and not whole:
            raise FileError("not_empty", f"{self.path_of(found)} is not empty")
        self._delete_subtree(found)
        self._touch(found.parent, version, time_ns)
        return found

    def rename(self, target: str | int, to: str, version: int, time_ns: int, *, replaces: bool) -> Entry:
        """Move an entry. With `replaces`, overwrite a file, link or empty directory at the destination."""
        found, names = self.at(target), split(to)
        if found.ident == ROOT or not names:
            raise FileError("access", "cannot move the root directory")
        existing = self._walk(names)
        if existing is not None and existing.ident == found.ident:
            return found
        directory = self._directory(names[:-1])
        if found.kind == DIRECTORY and found.ident in self._ancestor_ids(directory):
            raise FileError("invalid", f"{self.path_of(found)} cannot be moved into itself")
        if existing is not None:
            if not replaces:
                raise FileError("exists", f"{self.path_of(existing)} exists")
            if (existing.kind == DIRECTORY) != (found.kind == DIRECTORY):
                code = "is_a_directory" if existing.kind == DIRECTORY else "not_a_directory"
                raise FileError(
                    code,
                    f"cannot move {self.path_of(found)}: the destination {self.path_of(existing)} is a directory"
                    if existing.kind == DIRECTORY
                    else f"cannot move {self.path_of(found)}: the destination {self.path_of(existing)} "
                    "is not a directory",
                )
            self.remove(existing.ident, version, time_ns)
        if (self.names_of(found)[0] == PRIVATE) != (names[0] == PRIVATE):
            raise FileError("not_supported", f"cannot move entries into or out of /{PRIVATE}: copy them instead")
        before = self.names_of(found)
        moved = self._change(found, version, parent=directory.ident, name=names[-1])
        if self._links or len(names) > len(before) or size_of(names) > size_of(before):
            self._check_moved(moved, names)
        self._touch(directory.ident, version, time_ns)
        self._touch(found.parent, version, time_ns)
        return moved

    def _ancestor_ids(self, entry: Entry) -> set[int]:
        found = set()
        while entry.ident not in found:
            found.add(entry.ident)
            entry = self.get(entry.parent) or entry
        return found

    def _surely_fits(self, moved: Entry, names: tuple[str, ...], directories: Iterable[int]) -> bool:
        """Return True if a look at its directories and links shows that a moved directory passes `_check_moved`."""
        places = {moved.ident: names}
        for directory in directories:
            listing, place = self._children[directory], places.pop(directory)
            if len(place) >= DEPTH_MAX or size_of(place) + NAME_BYTES_MAX >= PATH_BYTES_MAX:
                return False
            if listing.links or listing.directories:
                for entry in listing.entries.values():
                    if entry.ident in self._children:
                        places[entry.ident] = (*place, entry.name)
                    elif entry.kind == LINK and not is_safe_link((*place, entry.name), entry.data.decode()):
                        return False
        return True

    def _check_moved(self, moved: Entry, names: tuple[str, ...]) -> None:
        """Check a moved subtree: raise FileError if a path is now too long, or a link now leads out of the file
        system.
        """
        directories, count = self._listings_below(moved)
        budget, self.entry_budget = self.entry_budget, self.entry_budget - count
        if directories and count <= budget and self._surely_fits(moved, names, directories):
            return
        # All releases must find the same fault first.
        lengths = {moved.parent: (len(names) - 1, size_of(names[:-1]))}
        for entry in self.below(moved, budget):
            depth, size = lengths[entry.parent]
            length = depth + 1, size + size_of((entry.name,))
            check_length(*length)
            if entry.kind == DIRECTORY:
                lengths[entry.ident] = length
            elif entry.kind == LINK and not is_safe_link(self.names_of(entry), entry.data.decode()):
                raise FileError(
                    "access", f"after the move, the link {self.path_of(entry)} would point outside the shared files"
                )

    def set_rights(
        self,
        target: str | int,
        version: int,
        *,
        mode: int | None = None,
        owner: str | None = None,
        group: str | None = None,
        mtime_ns: int | None = None,
        in_private: bool = False,
    ) -> Entry:
        """Set an entry's mode, owner, group or modification time, and return the changed entry.

        The permissions of the root-only directory /private are fixed. The flag `in_private` allows permission changes
        below that directory.
        """
        found = self.at(target)
        if self._is_private(self.names_of(found)) and not (in_private and found.parent != ROOT):
            wanted = Rights(
                found.mode if mode is None else mode & MODE_MAX,
                found.owner if owner is None else owner,
                found.marked_group() if group is None else group,
            )
            if wanted != Rights(found.mode, found.owner, found.marked_group()):
                raise FileError("access", f"/{PRIVATE} must keep mode 700 and owner root")
        return self._change(found, version, mode=mode, owner=owner, group=group, mtime_ns=mtime_ns)

    def _change(
        self,
        entry: Entry,
        version: int,
        *,
        parent: int | None = None,
        name: str | None = None,
        mtime_ns: int | None = None,
        mode: int | None = None,
        owner: str | None = None,
        group: str | None = None,
        data: bytes | None = None,
    ) -> Entry:
        growth = 0 if data is None else len(data) - len(entry.data)
        self._check_limits(growth, 0)
        changed = Entry(
            entry.ident,
            entry.parent if parent is None else parent,
            entry.name if name is None else name,
            entry.kind,
            version,
            entry.mtime_ns if mtime_ns is None else mtime_ns,
            entry.mode if mode is None else mode & MODE_MAX,
            entry.owner if owner is None else owner,
            entry.group if group is None else plain_group(group),
            entry.data if data is None else data,
            entry.secret if group is None else is_marked(group),
        )
        self._put(changed)
        return changed

    def _add(self, path: str, kind: int, version: int, time_ns: int, rights: Rights, data: bytes) -> Entry:
        names = split(path)
        if self._walk(names) is not None:
            raise FileError("exists", f"/{'/'.join(names)} exists")
        directory = self._directory(names[:-1])
        self._check_limits(len(data), 1)
        if self._is_private(names):
            rights = PRIVATE_RIGHTS[kind]
        mode, owner, group = rights.mode & MODE_MAX, intern(rights.owner), intern(plain_group(rights.group))
        secret = is_marked(rights.group)
        entry = Entry(version, directory.ident, names[-1], kind, version, time_ns, mode, owner, group, data, secret)
        self._put(entry)
        self._touch(directory.ident, version, time_ns)
        return entry

    def _directory(self, names: tuple[str, ...]) -> Entry:
        found = self._walk(names)
        if found is None:
            raise FileError("not_found", f"directory /{'/'.join(names)} does not exist")
        if found.kind != DIRECTORY:
            raise FileError("not_a_directory", f"/{'/'.join(names)} is not a directory")
        return found

    def _touch(self, ident: int, version: int, time_ns: int) -> None:
        found = self.get(ident)
        if found is not None:
            self._change(found, version, mtime_ns=time_ns)

    @staticmethod
    def _is_private(names: tuple[str, ...]) -> bool:
        return names[:1] == (PRIVATE,)

    def _check_limits(self, more_bytes: int, more_entries: int) -> None:
        if not self.checks_limits:
            return
        if more_entries > 0 and self.count + more_entries > self.limits.entries:
            raise FileError(
                "full",
                f"the entry limit is reached: the shared files have {self.count} entries "
                "(files, directories and links). "
                "Remove some, or raise the limit with `totemctl files limits`",
            )
        if more_bytes > 0 and self.bytes + more_bytes > self.limits.total_bytes:
            text = (
                f"the total size of the shared files would be {self.bytes + more_bytes} bytes, "
                f"but the limit is {self.limits.total_bytes}"
            )
            raise FileError("full", text)

    def check_version(self, found: Entry | None, target: str | int, if_version: int | None) -> None:
        """Raise FileError unless `found`, the entry at `target`, has that version. 0 means that it does not exist."""
        if if_version is None or if_version == (0 if found is None else found.version):
            return
        if if_version == 0:
            raise FileError("exists", f"{self._describe(target)} exists")
        name = self._describe(target)
        if found is None:
            raise FileError("conflict", f"{name} no longer exists, but the request expected version {if_version}")
        raise FileError(
            "conflict", f"{name} has changed: its version is {found.version}, expected version {if_version}"
        )
