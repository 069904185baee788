"""Client subscriptions to changes of cmap keys. A subscription is called a tracker, as in cmap_track_add(3)."""

from collections.abc import Iterator
from enum import IntFlag
from itertools import count

from totemd.config.model import CmapEntry
from totemd.errors import Code, ServiceError
from totemd.limits import CMAP_TRACKERS_MAX
from totemd.record import record
from totemd.services.base import Listener


class TrackKind(IntFlag):
    """The kinds of cmap key change that a client can track, with the flag values of cmap_track_add(3)."""

    DELETE = 1
    MODIFY = 2
    ADD = 4


ALL_KINDS = TrackKind.DELETE | TrackKind.MODIFY | TrackKind.ADD


@record
class CmapChanged:
    """The event for a change of a cmap key. `old` is None for an added key, and `new` is None for a deleted key."""

    kind: TrackKind
    key: str
    new: CmapEntry | None
    old: CmapEntry | None


@record
class _Tracker:
    listener: Listener
    key: str
    kinds: TrackKind
    prefix: bool

    def wants(self, change: CmapChanged) -> bool:
        if not self.kinds & change.kind:
            return False
        return change.key.startswith(self.key) if self.prefix else change.key == self.key

    def meets(self, prefix: str) -> bool:
        """Return whether this subscription could match a key that starts with `prefix`."""
        return self.key.startswith(prefix) or (self.prefix and prefix.startswith(self.key))


class Trackers:
    """The clients' subscriptions to cmap key changes, by handle. They are notified in order of registration."""

    def __init__(self) -> None:
        self._trackers: dict[int, _Tracker] = {}
        self._handles: Iterator[int] = count(1)

    def __bool__(self) -> bool:
        return bool(self._trackers)

    def add(self, listener: Listener, key: str, kinds: TrackKind, prefix: bool) -> int:
        """Subscribe a client to changes of the cmap key `key`, and return the subscription's handle.

        If `prefix` is True, the subscription covers every key that starts with `key`. `kinds` is a combination of ADD,
        MODIFY and DELETE.

        Raise ServiceError with NO_RESOURCES if there are too many subscriptions, or INVALID_PARAM for invalid `kinds`.
        """
        if int(kinds) & ~int(ALL_KINDS):
            raise ServiceError(
                Code.INVALID_PARAM,
                f"invalid tracking flags {int(kinds)}: expected a combination of ADD, MODIFY and DELETE",
            )
        if len(self._trackers) >= CMAP_TRACKERS_MAX:
            raise ServiceError(
                Code.NO_RESOURCES, f"cannot track more cmap keys: the limit is {CMAP_TRACKERS_MAX} trackers"
            )
        handle = next(self._handles)
        self._trackers[handle] = _Tracker(listener, key, kinds, prefix)
        return handle

    def remove(self, handle: int) -> None:
        """Cancel a subscription to cmap changes. Raise ServiceError (NOT_EXIST) if the handle is unknown."""
        if self._trackers.pop(handle, None) is None:
            raise ServiceError(Code.NOT_EXIST, f"no cmap tracker has the handle {handle}")

    def handles_of(self, listener: Listener) -> list[int]:
        """Return the handles of one client's subscriptions to cmap changes."""
        return [handle for handle, tracker in self._trackers.items() if tracker.listener is listener]

    def forget(self, listener: Listener) -> None:
        """Cancel all of one client's subscriptions to cmap changes."""
        for handle in self.handles_of(listener):
            del self._trackers[handle]

    def want_any_of(self, prefix: str) -> bool:
        """Return whether any client's subscription could match a cmap key that starts with `prefix`."""
        return any(tracker.meets(prefix) for tracker in self._trackers.values())

    def tell(self, change: CmapChanged) -> None:
        """Send a cmap change event to every client that tracks this key and this kind of change."""
        for tracker in list(self._trackers.values()):
            if tracker.wants(change):
                tracker.listener.push(change)

    def notify_prefix_trackers(self, change: CmapChanged) -> None:
        """Send a cmap change event to the clients that track a prefix of the changed key."""
        for tracker in list(self._trackers.values()):
            if tracker.prefix and tracker.wants(change):
                tracker.listener.push(change)

    def notify_tracker(self, handle: int, change: CmapChanged) -> None:
        """Send a cmap change event to the subscription `handle`, if that exists and covers the change."""
        tracker = self._trackers.get(handle)
        if tracker is not None and tracker.wants(change):
            tracker.listener.push(change)
