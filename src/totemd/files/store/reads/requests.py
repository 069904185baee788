"""Handles the requests that read files and list locks. They see only the committed state."""

from collections.abc import Iterator
from dataclasses import asdict
from itertools import pairwise
from typing import Final

from totemd.errors import OperatorError, printable
from totemd.files.core.entry import DIRECTORY, FILE, LINK, ROOT, Entry, check_name, split
from totemd.files.core.errors import FileError
from totemd.files.core.locks import Lock
from totemd.files.core.quotas import Quotas
from totemd.files.core.reads.committed import ANY_DEPTH, LOCKS, Scope, scope_of
from totemd.files.core.rights import READ, SEARCH, Caller, check, may, reach
from totemd.files.core.secrecy import Secrecy, is_secret
from totemd.files.core.space import used_below
from totemd.files.reserved import DEFINITIONS, GUESTS, MOUNT_ROLE, is_closed
from totemd.files.store.admission import ONCALL_GROUP
from totemd.files.store.arguments import NUMBER, TARGET, TEXT, TIMEOUT
from totemd.files.store.reads.subtrees import subtree_rows
from totemd.files.store.reads.usage import usage_below
from totemd.files.store.requests import (
    AFTER,
    KINDS,
    PART_BYTES,
    PART_ENTRIES,
    STALE,
    Answer,
    Handler,
    Request,
    optional,
)
from totemd.files.usage import DirectoryUsage
from totemd.ipc.native.arguments import BOOLEAN, Argument, Arguments, BadRequest, shown
from totemd.record import replace


class ReadRequests(Handler):
    """Answers one client's reads."""

    _snapshot: tuple[tuple[Entry, int, bool], ...] = ()
    """The entries that the client is fetching page by page for a backup, with their leases and secrecy."""
    _snapshot_index = 0

    def _requested_entry(self, given: Arguments) -> Entry:
        """Return the file or directory at a request's `path`. If the request has a `name`, return that child of
        `path`.
        """
        tree, name = self._store.view.tree, given.get("name")
        entry = reach(self._caller, tree, given["path"])
        if name is None:
            return entry
        check_name(name)
        return reach(self._caller, tree, f"{self._path(entry)}/{name}")

    def _path(self, entry: Entry) -> str:
        return self._store.view.tree.path_of(entry)

    def _as_seen(self, entry: Entry, path: str) -> Entry:
        """Return an entry with the mode and the content that it has for this client ([FIL-48])."""
        if entry.kind != FILE or not is_closed(path):
            return entry
        # The mount is root here, and checks its own users against the mode.
        is_mount = self._hello.role == MOUNT_ROLE
        if self._caller.is_root and not is_mount:
            return entry
        if is_mount or not path.startswith(f"{DEFINITIONS}/"):
            return replace(entry, mode=entry.mode & ~0o055)
        # The state of a service cannot be told without its definition. To restart or move it, a token writes that back.
        may_steer = self._token is not None and ONCALL_GROUP in self._caller.groups
        return replace(entry, mode=entry.mode | 0o044, data=entry.data if may_steer else self._hooks.public(entry.data))

    def _entry_map(self, entry: Entry, path: str) -> dict[str, object]:
        view = self._store.view
        found = entry_map(self._as_seen(entry, path), path, view.lease_of(entry), is_secret(view.tree, entry))
        found["ctime_ns"] = self._store.disk.loaded.ctimes.of(entry)
        return found

    def stat(self, given: Arguments, ident: int) -> Answer:
        """Return the metadata of the requested file, directory or link."""
        # While writes are possible, the reply also has the file size limit and the free space. A client that is about
        # to write then needs no separate request for them.
        entry, replica = self._requested_entry(given), self._store.replica
        found = self._entry_map(entry, self._path(entry))
        if self._caller.is_root and self._hello.role == MOUNT_ROLE and (quotas := self._quotas_over(entry)):
            found["quotas"] = quotas
        if replica is not None and not replica.reason:
            tree = self._store.state.tree
            free_bytes = max(0, tree.limits.total_bytes - tree.bytes)
            return {**found, "file_bytes": tree.limits.file_bytes, "free_bytes": free_bytes}
        return found

    def _quotas_over(self, entry: Entry) -> tuple[Answer, ...]:
        """Return the quotas of an entry and of the directories above it, with their usage."""
        state = self._store.state
        quotas = state.quotas.of(state.tree)
        if not quotas:
            return ()
        names = self._store.view.tree.names_of(entry)
        found: list[Answer] = []
        for length in range(1, len(names) + 1):
            directory = names[:length]
            if (quota := quotas.get(directory)) is not None:
                used = used_below(state.tree, directory)
                found.append(asdict(DirectoryUsage(f"/{'/'.join(directory)}", *used, *quota)))
        return tuple(found)

    async def usage(self, given: Arguments, ident: int) -> Answer:
        """Return the bytes and entries below a directory, by subdirectory and by owner."""
        tree = self._store.view.tree
        top = self._requested_entry(given)
        if top.kind != DIRECTORY:
            raise FileError("not_a_directory", f"{self._path(top)} is not a directory")
        check(self._caller, tree, top, READ | SEARCH)
        state = self._store.state
        return await usage_below(tree, top, self._caller, given["depth"], state.tree.limits, Quotas().of(tree))

    def get(self, given: Arguments, ident: int) -> Answer:
        """Return the metadata and content of the requested file."""
        entry = self._requested_entry(given)
        path = self._path(entry)
        if entry.kind == DIRECTORY:
            raise FileError("is_a_directory", f"{path} is a directory")
        if entry.kind == LINK:
            raise _link_error(entry, path)
        seen = self._as_seen(entry, path)
        check(self._caller, self._store.view.tree, seen, READ)
        found = self._entry_map(entry, path)
        if "secret" in found:
            self._hand_out_secret(entry.data, entry.ident, entry.owner)
        found["data"] = seen.data
        return found

    def ports(self, given: Arguments, ident: int) -> Answer:
        """Return the ports that a podman container publishes. No mode hides them, because its host shows them too."""
        path: str = given["path"]
        if split(path)[:-1] != split(GUESTS) or not path.endswith(".podman"):
            raise FileError("invalid", f"{shown(path)} is no container's definition: expected {GUESTS}/NAME.podman")
        entry = self._store.view.tree.at(path)
        if entry.kind != FILE:
            raise FileError("invalid", f"{path} is not a regular file")
        try:
            return {"ports": self._hooks.ports(entry.data, path)}
        except OperatorError as error:
            raise FileError("invalid", str(error)) from None

    def list(self, given: Arguments, ident: int) -> Answer:
        """Return one page of a directory listing, sorted by path.

        If the request sets `whole`, include all subdirectories that the user may read. If the reply's `more` is true,
        the client passes the page's last path as `after` to get the next page.
        """
        tree, entry = self._store.view.tree, self._requested_entry(given)
        path = self._path(entry)
        if entry.kind != DIRECTORY:
            return {"entries": [self._entry_map(entry, path)], "version": self._store.view.version, "more": False}
        check(self._caller, tree, entry, READ | SEARCH)
        names = tree.names_of(entry)
        # Unlike a path, a name stays valid when the directory is renamed between two parts.
        after = (*names, given["after_name"]) if given["after_name"] else split(given["after"])
        if after and after[: len(names)] != names:
            raise BadRequest(
                f"files_list: the paging argument 'after' is {shown(given['after'])}; it must be a path below {path}"
            )
        entries: list[Answer] = []
        size = 0
        more = False
        for found, place in self._walk_directory(entry, path.rstrip("/"), after[len(names) :], whole=given["whole"]):
            if size > PART_BYTES or len(entries) == PART_ENTRIES:
                more = True
                break
            entries.append(self._entry_map(found, place))
            size += _map_bytes(found, place)
        return {"entries": entries, "version": self._store.view.version, "more": more}

    def _walk_directory(
        self, parent: Entry, path: str, after: tuple[str, ...], *, whole: bool
    ) -> Iterator[tuple[Entry, str]]:
        """Yield (entry, path) for the contents of directory `parent`, recursively if `whole` is set.

        `after` is the relative path at which the previous page of the listing ended.
        """
        names = [*after, ""]
        levels = [(path, self._children(parent, names[0]))]
        for name, following in pairwise(names):
            directory = self._store.view.tree.find(f"{path}/{name}")
            if not whole or directory is None or not _may_list(self._caller, directory):
                break
            path = f"{path}/{name}"
            levels.append((path, self._children(directory, following)))
        while levels:
            path, entries = levels[-1]
            entry = next(entries, None)
            if entry is None:
                levels.pop()
                continue
            place = f"{path}/{entry.name}"
            yield entry, place
            if whole and _may_list(self._caller, entry):
                levels.append((place, self._children(entry, "")))

    def _children(self, directory: Entry, after: str) -> Iterator[Entry]:
        """Yield a directory's entries sorted by name, starting after the name `after`."""
        while True:
            page = self._store.view.tree.some_children(directory, after, PART_ENTRIES + 1)
            yield from page
            if len(page) <= PART_ENTRIES:
                return
            after = page[-1].name

    def read(self, given: Arguments, ident: int) -> Answer:
        """Return one page of a subtree with its contents. All pages show it as it was at the first."""
        subtrees, owner = self._store.subtrees, (self._caller.user, self._session)
        if given["cursor"]:
            return subtrees.next_page(owner, given["cursor"])
        view, ctimes, caller = self._store.view, self._store.disk.loaded.ctimes, self._caller
        top = self._requested_entry(given)
        path = self._path(top)
        if top.kind == LINK:
            raise _link_error(top, path)
        check(caller, view.tree, self._as_seen(top, path), READ | SEARCH if top.kind == DIRECTORY else READ)
        if top.kind == FILE and is_secret(view.tree, top):
            self._hand_out_secret(top.data, top.ident, top.owner)
        copies = self._store.copies if self._may_read_secrets else None
        rows = subtree_rows(view, ctimes, caller, top, path, self._as_seen, copies)
        return subtrees.first_page(owner, view.version, rows, is_limited=not caller.is_root)

    def copy(self, given: Arguments, ident: int) -> Answer:
        """Return the next page of a consistent snapshot of all files. Clients use this to make backups, for example."""
        # The client first pages through the metadata of all entries. It may then set `contents` to page through the
        # file contents of the same snapshot. In both passes, it sets `begin` to get the first page.
        contents = given["contents"]
        if given["begin"]:
            self._snapshot_index = 0
            if not contents:
                self._snapshot = tuple(self._shown_entries())
        entries: list[Answer] = []
        size = 0
        for place in range(self._snapshot_index, len(self._snapshot)):
            entry, lease, secret = self._snapshot[place]
            if entries and size + len(entry.data) > PART_BYTES:
                break
            self._snapshot_index += 1
            if not contents:
                entries.append({**entry_map(entry, entry.name, lease, secret), "parent": entry.parent})
                size += _map_bytes(entry, entry.name)
            elif entry.kind == FILE:
                entries.append({"ident": entry.ident, "data": entry.data})
                size += len(entry.data) + 50
        more = self._snapshot_index < len(self._snapshot)
        if contents and not more:
            self._snapshot = ()
        return {"entries": entries, "more": more}

    def _shown_entries(self) -> Iterator[tuple[Entry, int, bool]]:
        view = self._store.view
        secrecy = Secrecy(view.tree)
        for entry in view.tree.entries():
            secret = secrecy.of(entry)
            if not secret or entry.kind == DIRECTORY or self._may_read_secrets:
                yield entry, view.lease_of(entry), secret

    def locks(self, given: Arguments, ident: int) -> Answer:
        """List the held locks that the caller may see."""
        held = self._store.view.locks()
        after: str = given["after"]
        found = sorted(name for name in held if name > after and self._may_use(name))
        part = found[:PART_ENTRIES]
        locks = [{"name": name, **self._lock_map(held[name])} for name in part]
        return {"locks": locks, "more": len(part) < len(found)}

    def _lock_map(self, lock: Lock) -> dict[str, object]:
        nodeid = 0 if self._store.replica is None else self._store.replica.nodeid_of(lock.holder.life)
        return {"token": lock.token, "lease_ms": lock.lease_ms, "nodeid": nodeid, "waiting": len(lock.waiters)}


def _scope(given: Arguments, depth: int) -> Scope:
    return scope_of(given["path"], given.get("name"), depth)


def subtree_scope(given: Arguments) -> Scope | None:
    """Return the scope of a request that reads everything below its path."""
    return None if given.get("cursor") else _scope(given, ANY_DEPTH)


# Creating or removing an entry changes its directory, so each scope reaches one level further than its request.
def _entry_scope(given: Arguments) -> Scope:
    return _scope(given, 1)


def _list_scope(given: Arguments) -> Scope:
    return _scope(given, ANY_DEPTH if given["whole"] else 2)


def _copy_scope(given: Arguments) -> Scope | None:
    return Scope(ROOT, "", ANY_DEPTH) if given["begin"] and not given["contents"] else None


_PATH: Final = Argument("path", TARGET)
_NAME: Final = optional("name", TEXT)
_CONSISTENT: Final = optional("consistent", BOOLEAN, False), TIMEOUT, STALE

READ_REQUESTS: Final = (
    Request("files_stat", (_PATH, _NAME, *_CONSISTENT), ReadRequests.stat, scope=_entry_scope),
    Request("files_get", (_PATH, _NAME, *_CONSISTENT), ReadRequests.get, scope=_entry_scope),
    Request(
        "files_list",
        (_PATH, optional("whole", BOOLEAN, False), AFTER, optional("after_name", TEXT), *_CONSISTENT),
        ReadRequests.list,
        scope=_list_scope,
    ),
    Request("files_read", (_PATH, optional("cursor", NUMBER, 0), *_CONSISTENT), ReadRequests.read, scope=subtree_scope),
    Request(
        "files_copy",
        (optional("begin", BOOLEAN, False), optional("contents", BOOLEAN, False), STALE),
        ReadRequests.copy,
        for_root=True,
        scope=_copy_scope,
    ),
    Request("files_usage", (_PATH, optional("depth", NUMBER, 1), STALE), ReadRequests.usage, waits=True),
    Request("files_ports", (Argument("path", TEXT), STALE), ReadRequests.ports, scope=_entry_scope),
    Request("lock_list", (AFTER, *_CONSISTENT), ReadRequests.locks, scope=lambda given: LOCKS),
)


def _link_error(entry: Entry, path: str) -> FileError:
    """Return the error for a request that would have to follow a symbolic link."""
    return FileError("invalid", f"{path} is a link to {printable(entry.data.decode())}: use the target's path")


def entry_map(entry: Entry, path: str, lease: int = 0, secret: bool = False) -> dict[str, object]:
    """Return the metadata of a file, directory or link as the map that is sent to clients."""
    found: dict[str, object] = {
        "path": path,
        "ident": entry.ident,
        "kind": KINDS[entry.kind],
        "version": entry.version,
        "mtime_ns": entry.mtime_ns,
        "mode": entry.mode,
        "owner": entry.owner,
        "group": entry.group,
        "size": len(entry.data),
        "to": entry.data.decode() if entry.kind == LINK else None,
    }
    if lease:
        found["lease"] = lease
    if secret:
        found["secret"] = True
    return found


def _map_bytes(entry: Entry, path: str) -> int:
    """Return an upper bound for the bytes that one file's metadata takes in a reply to a client."""
    return 4 * (len(path) + len(entry.owner) + len(entry.group)) + 200 + (len(entry.data) if entry.kind == LINK else 0)


def _may_list(caller: Caller, entry: Entry) -> bool:
    return entry.kind == DIRECTORY and may(caller, entry, READ | SEARCH)
