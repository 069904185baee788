"""The statistics map: read-only keys that are computed on demand (cmap_keys(7), section stats).

Each part of the daemon that keeps counters is a `Source`, which is asked for a value when its key is read, so the map
costs nothing until then. Keys with their own tracker are polled every 1.5 s. Prefix trackers are notified only of keys
that appear and disappear (such as those of a client's connection), never of value changes.
"""

from collections.abc import Iterable, Iterator
from operator import itemgetter
from typing import Final, Protocol

from totemd.config.model import CmapEntry
from totemd.errors import Code, ServiceError
from totemd.services.base import Host, Listener
from totemd.services.cmap import rules
from totemd.services.cmap.tracking import ALL_KINDS, CmapChanged, Trackers, TrackKind

POLL_S: Final = 1.5
"""Polling interval for statistics keys that a client tracks individually rather than by prefix."""

CLEAR_PREFIX: Final = "stats.clear."
_TIMER: Final = "statistics"


class Source(Protocol):
    """A part of the daemon that supplies the statistics keys under one prefix, and their values."""

    def names(self) -> Iterable[str]:
        """Return the names of this component's cmap statistics keys, in ASCII order.

        Generate them lazily, because many clients may be iterating at once.
        """

    def find(self, key: str) -> CmapEntry | None:
        """Return the current value of the cmap statistics key `key`, or None if there is no such key."""

    def clear(self) -> None:
        """Reset this component's statistics counters, if it has any that can be reset."""


class Statistics:
    """The cmap service's map of the stats.* keys.

    It accepts the same requests as the configuration map, but its keys are read-only and computed on demand.
    """

    def __init__(self, host: Host) -> None:
        self._host = host
        self._sources: dict[str, Source] = {}
        self._clears: dict[str, tuple[Source, ...]] = {}
        self._trackers = Trackers()
        self._polled: dict[int, _Polled] = {}

    def add_source(self, prefix: str, source: Source, *, cleared_by: str) -> None:
        """Register `source` as the provider of the statistics keys under `prefix`.

        Clients reset the source's counters by setting the key stats.clear.<cleared_by> or stats.clear.all.
        """
        self._sources = dict(sorted([*self._sources.items(), (prefix, source)], key=itemgetter(0)))
        for word in (cleared_by, "all"):
            self._clears[word] = (*self._clears.get(word, ()), source)

    # requests of clients

    def get(self, key: str) -> CmapEntry:
        """Return a statistics key's current value. Raise ServiceError (NOT_EXIST) if there is no such key."""
        entry = self._find(key)
        if entry is None:
            raise ServiceError(Code.NOT_EXIST, f"there is no key {key} in the statistics map")
        return entry

    def set(self, key: str, entry: CmapEntry) -> None:
        """Reset statistics counters when a client sets the key stats.clear.NAME. The value is ignored.

        NAME is totem, ipc, knet, schedmiss or all. Raise ServiceError with NOT_SUPPORTED for any other NAME, and with
        ACCESS for a key outside stats.clear.
        """
        for source in self._clears.get(self._cleared_by(key), ()):
            source.clear()

    def check_writable(self, key: str) -> None:
        """Raise ServiceError unless `key` is one of the stats.clear.* keys, the only writable statistics keys."""
        self._cleared_by(key)

    def _cleared_by(self, key: str) -> str:
        if not key.startswith(CLEAR_PREFIX):
            raise ServiceError(Code.ACCESS, f"{key} is read-only")
        word = key.removeprefix(CLEAR_PREFIX)
        known = next((name for name in _CLEARABLE if word.startswith(name)), None)
        if known is None:
            raise ServiceError(
                Code.NOT_SUPPORTED,
                f"unknown key {key}: expected stats.clear.NAME, where NAME is one of {', '.join(_CLEARABLE)}",
            )
        return known

    def delete(self, key: str) -> None:
        """Always raise ServiceError, because statistics keys cannot be deleted.

        The error code is NOT_SUPPORTED for stats.clear.* keys, and ACCESS for all others.
        """
        if key.startswith(CLEAR_PREFIX):
            raise ServiceError(
                Code.NOT_SUPPORTED,
                f"cannot delete {key}: stats.clear.NAME keys are triggers; "
                "writing any value to one resets the NAME statistics",
            )
        raise ServiceError(Code.ACCESS, f"{key} is read-only")

    def adjust(self, key: str, step: int) -> None:
        """Always raise ServiceError (ACCESS): statistics are read-only."""
        raise ServiceError(Code.ACCESS, f"{key} is read-only")

    def walk(self, prefix: str = "") -> Iterator[tuple[str, CmapEntry]]:
        """Iterate lazily over the keys with the prefix, in ASCII order, skipping those that disappear meanwhile."""
        for source in self._sources_for(prefix):
            for key in source.names():
                entry = source.find(key) if key.startswith(prefix) else None
                if entry is not None:
                    yield key, entry

    def iterate(self, prefix: str = "") -> list[tuple[str, CmapEntry]]:
        """Return a snapshot of all cmap statistics keys that start with `prefix`, in ASCII order."""
        return list(self.walk(prefix))

    def track(self, listener: Listener, key: str, kinds: TrackKind = ALL_KINDS, *, prefix: bool = False) -> int:
        """Subscribe a client to changes of a statistics key or key prefix, and return a handle for unsubscribing.

        A single key's value is polled every 1.5 s. For a prefix, only added and deleted keys are reported. On failure,
        raise ServiceError with one of these codes:

        - NOT_SUPPORTED: `prefix` is set, but `kinds` does not include both ADD and DELETE.
        - INVALID_PARAM: `kinds` has an unknown flag.
        - NO_RESOURCES: there are too many subscriptions.
        """
        if prefix and (TrackKind.ADD not in kinds or TrackKind.DELETE not in kinds):
            raise ServiceError(
                Code.NOT_SUPPORTED, "tracking statistics keys by prefix requires both the ADD and DELETE flags"
            )
        handle = self._trackers.add(listener, key, kinds, prefix)
        if not prefix:
            if not self._polled:
                self._schedule_poll()
            self._polled[handle] = _Polled(key, self._find(key))
        return handle

    def untrack(self, handle: int) -> None:
        """Cancel a subscription to statistics keys. Raise ServiceError (NOT_EXIST) if the handle is unknown."""
        self._trackers.remove(handle)
        self._polled.pop(handle, None)

    def disconnect(self, listener: Listener) -> None:
        """Cancel all of a client's subscriptions to statistics keys."""
        for handle in self._trackers.handles_of(listener):
            self.untrack(handle)

    # for the daemon itself

    def came(self, keys: Iterable[str]) -> None:
        """Notify clients that the statistics `keys` have been added. Only clients that track by prefix are told."""
        if self._trackers:
            for key in keys:
                entry = self._find(key)
                if entry is not None:
                    self._trackers.notify_prefix_trackers(CmapChanged(TrackKind.ADD, key, entry, None))

    def goes(self, keys: Iterable[str]) -> None:
        """Notify clients that the statistics `keys` are about to be deleted. Call this while the keys still exist.

        Only clients that track by prefix are told.
        """
        if self._trackers:
            for key in keys:
                entry = self._find(key)
                if entry is not None:
                    self._trackers.notify_prefix_trackers(CmapChanged(TrackKind.DELETE, key, None, entry))

    def _sources_for(self, prefix: str) -> list[Source]:
        return [
            source for known, source in self._sources.items() if known.startswith(prefix) or prefix.startswith(known)
        ]

    def _find(self, key: str) -> CmapEntry | None:
        for prefix, source in self._sources.items():
            if key.startswith(prefix):
                return source.find(key)
        return None

    def _schedule_poll(self) -> None:
        self._host.set_timer(_TIMER, POLL_S, self._poll)

    def _poll(self) -> None:
        for handle, polled in list(self._polled.items()):
            entry = self._find(polled.key)
            change = rules.change_of(polled.key, polled.entry, entry)
            polled.entry = entry
            if change is not None:
                self._trackers.notify_tracker(handle, change)
        if self._polled:
            self._schedule_poll()


_CLEARABLE: Final = ("knet", "ipc", "totem", "schedmiss", "all")


class _Polled:
    """A statistics key that a client tracks by name, and its value at the last poll."""

    def __init__(self, key: str, entry: CmapEntry | None) -> None:
        self.key = key
        self.entry = entry
