"""Sends file change events to the clients that watch a path. Each client sees only what its permissions allow."""

from collections import Counter
from collections.abc import Callable, Iterable
from pathlib import Path
from posixpath import commonprefix, normpath
from typing import Final

from totemd.files.core.entry import DEPTH_MAX, LINK, Names
from totemd.files.core.rights import READ, SEARCH, Caller, may
from totemd.files.core.state import Event, Stored
from totemd.files.core.tree import Rights, TreeQueries
from totemd.files.store.outbox import Outbox, Subscription
from totemd.files.store.reads.path_index import PathIndex
from totemd.files.store.stamps import SINGLY_MAX, StampWriter
from totemd.files.store.store import FileStore
from totemd.record import record

EVENTS_MAX: Final = 4096
"""The number of recent file change events that are always kept, so that a reconnecting client can get those it
missed.
"""

NOTIFICATIONS_MAX: Final = 50_000
"""If one transaction would cause more notifications, each watcher that it concerns is told to reread its files."""

LINKS_MAX: Final = 40
"""Maximum number of symbolic links in a watched path, as in Linux."""

INDEXED_NAMES_MAX: Final = 32
"""The most names that one watch takes in the index. A chain of symbolic links could otherwise cost megabytes."""


@record
class EventPath:
    """The path of a changed file, and the permissions of its parent directories at the time of the change."""

    names: Names
    # A parent is gone if the same transaction removed it. That removal has its own event.
    above: tuple[Rights, ...] | None
    """The permissions of each parent directory of the changed path, from the root down; None if a parent is gone."""


@record
class RecordedEvent:
    """A file change event, saved with the directory permissions that determine which clients may receive it."""

    event: Event
    place: EventPath
    to: EventPath | None
    ends_transaction: bool


class Watcher:
    """A client's subscription to the changes at a path and below it."""

    def __init__(self, caller: Caller, path: Names, outbox: Outbox, subscription: Subscription) -> None:
        self.caller: Final = caller
        self._path = path
        self._target: Names | None = None
        """Where the watched path leads, if it has symbolic links."""
        self.paths = _bounded({path})
        """Only a change above, at or below one of these paths concerns this watcher."""
        self._outbox = outbox
        self._subscription = subscription
        self._held: dict[str, object] | None = None
        """The latest event, until it is known whether this client gets another one of the same transaction."""
        self._held_bytes = 0

    def end_transaction(self) -> None:
        """Call this after `tell` has been given the last event of a transaction."""
        self._release(ends_transaction=True)

    def _release(self, *, ends_transaction: bool) -> None:
        held = self._held
        if held is not None:
            self._held = None
            held["ends_transaction"] = ends_transaction
            self._outbox.tell(self._subscription, held, self._held_bytes)

    def tell(self, known: RecordedEvent) -> None:
        """Send a file change event to the client if it affects the watched path and the client's user may see it."""
        event, place, to = known.event, known.place, known.to
        if to is not None and self._is_visible(place) and self._is_visible(to):
            self._send(event.version, event.what, place.names, to.names)
        elif to is not None:
            # A client that disconnects between these two events gets both again when it resumes.
            self._send_if_visible(place, event.version - 1, "removed")
            self._send_if_visible(to, event.version, "all")
        elif event.what == "removed" or self._is_visible(place):
            self._send_if_visible(place, event.version, event.what)
        elif event.what == "rights" and not self.caller.is_root:
            # The change may have granted or revoked access to the watched path.
            self._send_if_visible(place, event.version, "all")
        target = self._target
        if target is not None and (self._is_near(place, target) or (to is not None and self._is_near(to, target))):
            self._send(event.version, "all", self._path)

    def follow_links(self, tree: TreeQueries) -> bool:
        """Resolve the symbolic links in the watched path again. Return whether it now leads elsewhere."""
        before = self._target
        visited = {self._path}
        self._target = _resolve(self.caller, tree, self._path, visited)
        self.paths = _bounded(visited)
        return self._target != before

    def _is_near(self, place: EventPath, target: Names) -> bool:
        shared = min(len(place.names), len(target))
        return place.names[:shared] == target[:shared] and self._has_permission(place, len(target))

    def _send_if_visible(self, place: EventPath, version: int, what: str) -> None:
        """Notify the client of a change at the path `place`, if it affects the watched path and the user may see it."""
        # A change affects the watched path if it is at that path, below it, or at one of its parent directories.
        if self._is_visible(place) or (self._is_ancestor(place) and self._has_permission(place, len(self._path))):
            self._send(version, what, max(place.names, self._path, key=len))

    def start_anew(self, version: int) -> None:
        """Tell the client to reread all watched files, instead of sending an event for each change."""
        self._send(version, "all", self._path)
        self.end_transaction()

    def _is_visible(self, place: EventPath) -> bool:
        """Return whether the changed path `place` is at or below the watched path, and the client's user may see it."""
        return place.names[: len(self._path)] == self._path and self._has_permission(place, len(self._path))

    def _has_permission(self, place: EventPath, watched_depth: int) -> bool:
        """Return whether the watching user has permission to learn of a change at the path `place`.

        The user needs search (x) permission on every directory that leads to `place`. Those at or below the watched
        directory must also be readable.
        """
        if self.caller.is_root:
            return True
        return place.above is not None and all(
            may(self.caller, rights, SEARCH if depth < watched_depth else READ | SEARCH)
            for depth, rights in enumerate(place.above)
        )

    def _is_ancestor(self, place: EventPath) -> bool:
        """Return whether the changed path `place` is a directory above the path that this client watches."""
        return len(place.names) < len(self._path) and self._path[: len(place.names)] == place.names

    def _send(self, version: int, what: str, path: Names, to: Names | None = None) -> None:
        self._release(ends_transaction=False)
        self._held = event_map(version, what, path, to)
        self._held_bytes = sum(map(len, path)) + sum(map(len, to or ()))


def _bounded(paths: set[Names]) -> set[Names]:
    """Return `paths`, or a directory above them all if they have too many names. The watcher filters the surplus."""
    if sum(map(len, paths)) <= INDEXED_NAMES_MAX:
        return paths
    return {tuple(commonprefix(list(paths))[:INDEXED_NAMES_MAX])}


def _resolve(caller: Caller, tree: TreeQueries, path: Names, visited: set[Names]) -> Names | None:
    """Return `path` without symbolic links. Return None if it has none, or the caller cannot follow them.

    Add the paths on which the result depends to `visited`.
    """
    for links in range(LINKS_MAX + 1):
        for depth, directory in enumerate(tree.way(path)):
            if not may(caller, directory, SEARCH):
                visited.add(path[:DEPTH_MAX])
                return None
            entry = tree.get(tree.child(directory.ident, path[depth]))
            if entry is not None and entry.kind == LINK:
                visited.add(path[: depth + 1])
                target = normpath("/".join(("", *path[:depth], entry.data.decode(), *path[depth + 1 :])))
                path = tuple(name for name in target.split("/") if name)
                break
        else:
            visited.add(path[:DEPTH_MAX])
            return path if links else None
    return None


def event_map(version: int, what: str, path: Names, to: Names | None = None) -> dict[str, object]:
    """Return a file change event as the map that is sent to clients."""
    return {
        "version": version,
        "what": what,
        "path": "/" + "/".join(path),
        "to": None if to is None else "/" + "/".join(to),
        "ends_transaction": True,
    }


class RecentEvents:
    """Sends file change events to all watching clients, and keeps recent ones for clients that reconnect."""

    def __init__(self, store: FileStore) -> None:
        self._events: list[RecordedEvent] = []
        self._first = store.view.version
        """The file system version after which all file change events are still in memory.

        A reconnecting client names the last version that it saw. If that is older, it cannot get all the events it
        missed.
        """
        self._state = store.state
        self._view = store.view
        self.watchers: dict[Subscription, Watcher] = {}
        self.unprivileged_watchers: Counter[str] = Counter()
        """The number of watchers of each user other than root."""
        self._index: PathIndex[Watcher] = PathIndex()
        store.commit_followers.append(self._follow)

    def add(self, subscription: Subscription, watcher: Watcher) -> None:
        """Begin to notify a watcher."""
        self.watchers[subscription] = watcher
        if not watcher.caller.is_root:
            self.unprivileged_watchers[watcher.caller.user] += 1
        self._reindex(watcher, set(), watcher.paths)

    def remove(self, subscription: Subscription) -> None:
        """Undo `add`."""
        watcher = self.watchers.pop(subscription)
        if not watcher.caller.is_root:
            self.unprivileged_watchers -= Counter([watcher.caller.user])
        self._reindex(watcher, watcher.paths, set())

    def _reindex(self, watcher: Watcher, before: set[Names], after: set[Names]) -> None:
        for path in before - after:
            self._index.remove(path, watcher)
        for path in after - before:
            self._index.add(path, watcher)

    def _follow_links(self, watcher: Watcher) -> bool:
        before = watcher.paths
        has_moved = watcher.follow_links(self._view.tree)
        self._reindex(watcher, before, watcher.paths)
        return has_moved

    def _follow(self, changes: Stored) -> None:
        new = [
            RecordedEvent(
                event, self._place(event.path), self._place(event.to) if event.to else None, event is changes.events[-1]
            )
            for event in changes.events
        ]
        self._events += new
        if new and self.watchers:
            self._notify(new, changes.version)
        elif changes.entries and not new:
            # A state transfer has no events.
            self._events.clear()
            self._first = changes.version
            for watcher in self.watchers.values():
                watcher.start_anew(changes.version)
                self._follow_links(watcher)
        if len(self._events) > 2 * EVENTS_MAX:
            self._first = self._events[EVENTS_MAX - 1].event.version
            del self._events[:EVENTS_MAX]

    def _notify(self, new: list[RecordedEvent], version: int) -> None:
        paths = [place.names for known in new for place in (known.place, known.to) if place is not None]
        near = {path: self._index.near(path) for path in set(paths)}
        concerned = _watchers_at([node for nodes in near.values() for node in nodes])
        if not concerned:
            return
        counts = {path: sum(len(node.values) for node in nodes) for path, nodes in near.items()}
        if sum(counts[path] for path in paths) > NOTIFICATIONS_MAX:
            for watcher in concerned:
                watcher.start_anew(version)
        else:
            for known in new:
                for watcher in _watchers_at(near[known.place.names] + (near[known.to.names] if known.to else [])):
                    watcher.tell(known)
            for watcher in concerned:
                watcher.end_transaction()
        if any(known.event.what not in ("put", "directory") for known in new):
            for watcher in concerned:
                if self._follow_links(watcher):
                    watcher.start_anew(version)

    def _place(self, path: str) -> EventPath:
        names = tuple(name for name in path.split("/") if name)
        above = tuple(Rights(one.mode, one.owner, one.group) for one in self._view.tree.way(names))
        return EventPath(names, above if len(above) == len(names) else None)

    def since(self, version: int) -> Iterable[RecordedEvent] | None:
        """Return the file change events after the file system version `version`; None if some are no longer kept."""
        if not self._first <= version <= self._state.version:
            return None
        return [known for known in self._events if known.event.version > version]


def _watchers_at(nodes: list[PathIndex[Watcher]]) -> set[Watcher]:
    return {watcher for node in set(nodes) for watcher in node.values}


def follow_paths(store: FileStore, paths: Iterable[str], update: Callable[[], None]) -> None:
    """Call `update` after each commit that may have changed something above, at or below these absolute paths."""
    tops = {"", *[path.split("/")[1] for path in paths]}

    def follow(changes: Stored) -> None:
        if changes.is_transfer or any(event.to or event.path.split("/", 2)[1] in tops for event in changes.events):
            update()

    store.commit_followers.append(follow)


def follow_with_stamps(store: FileStore, directory: Path) -> None:
    """Keep the mount's change counters in `directory` current."""
    stamps = StampWriter(directory)

    def applied(changes: Stored) -> None:
        if changes.removal is not None or len(changes.previous) > SINGLY_MAX:
            stamps.applied_to_all(changes.version)
        else:
            stamps.applied([ident for ident, _ in changes.previous], changes.version)

    stamps.applied(store.view.tree.overlay, store.state.version)
    if store.view.tree.removals:
        stamps.applied_to_all(store.state.version)
    store.followers.append(applied)
    store.commit_followers.append(lambda changes: stamps.committed(changes.entries, changes.version))
