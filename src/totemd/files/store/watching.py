"""Who watches the files is told what has changed, as far as they may know of it."""

from collections.abc import Iterable, Mapping
from typing import Final

from totemd.files.core.rights import READ, SEARCH, Caller, may
from totemd.files.core.state import Event, Stored
from totemd.files.core.tree import Rights
from totemd.files.store.outbox import Outbox, Subscription
from totemd.files.store.store import FileStore
from totemd.record import record

EVENTS_MAX: Final = 4096
"""Past changes that are known at least to who asks for what they have missed."""

TELLS_MAX: Final = 50_000
"""Steps of one change, times who watch: beyond that all are told to read anew, as the store does nothing else then."""

Names = tuple[str, ...]


@record
class Place:
    """A path in an event, and who may know of it: the rights of all directories above it, as they were then."""

    names: Names
    above: tuple[Rights, ...] | None
    """None: one of them was removed by the same change, which is told as well."""


@record
class Known:
    """An event with its places."""

    event: Event
    place: Place
    to: Place | None


class Watcher:
    """What a program wants to know: changes at a path and below it."""

    def __init__(self, caller: Caller, path: Names, outbox: Outbox, subscription: Subscription) -> None:
        self.caller: Final = caller
        self._path = path
        self._outbox = outbox
        self._subscription = subscription

    def tell(self, known: Known) -> None:
        """A change."""
        event, place, to = known.event, known.place, known.to
        if to is not None and self._sees(place) and self._sees(to):
            self._say(event.version, event.what, place.names, to.names)
        elif to is not None:
            # Of who is cut off between the two, both are new.
            self._say_of(place, event.version - 1, "removed")
            self._say_of(to, event.version, "all")
        elif event.what == "removed" or self._sees(place):
            self._say_of(place, event.version, event.what)
        elif event.what == "rights" and not self.caller.is_root:
            # The way to what is watched may be open now, or closed.
            self._say_of(place, event.version, "all")

    def _say_of(self, place: Place, version: int, what: str) -> None:
        """It concerns what is there, and so all that is watched in it."""
        if self._sees(place) or (self._is_above(place) and self._may_know(place)):
            self._say(version, what, max(place.names, self._path, key=len))

    def start_anew(self, version: int) -> None:
        """Nobody can say what was done."""
        self._say(version, "all", self._path)

    def _sees(self, place: Place) -> bool:
        """Whether it is in what is watched, and the caller may know of it."""
        return place.names[: len(self._path)] == self._path and self._may_know(place)

    def _may_know(self, place: Place) -> bool:
        """What one has named oneself one may ask for if one gets there. For names below it one has to look."""
        if self.caller.is_root:
            return True
        return place.above is not None and all(
            may(self.caller, rights, SEARCH if depth < len(self._path) else READ | SEARCH)
            for depth, rights in enumerate(place.above)
        )

    def _is_above(self, place: Place) -> bool:
        """Whether what is watched is in it."""
        return len(place.names) < len(self._path) and self._path[: len(place.names)] == place.names

    def _say(self, version: int, what: str, path: Names, to: Names | None = None) -> None:
        data = event_map(version, what, path, to)
        self._outbox.tell(self._subscription, data, sum(map(len, path)) + sum(map(len, to or ())))


def event_map(version: int, what: str, path: Names, to: Names | None = None) -> Mapping[str, object]:
    """An event as programs get it."""
    return {
        "version": version,
        "what": what,
        "path": "/" + "/".join(path),
        "to": None if to is None else "/" + "/".join(to),
    }


class Recent:
    """The last changes, for all programs that watch."""

    def __init__(self, store: FileStore) -> None:
        self._known: list[Known] = []
        self._first = store.state.version
        """Whoever knows this version or a later one has missed nothing but what is here."""
        self._state = store.state
        self.watchers: dict[Subscription, Watcher] = {}
        store.followers.append(self._follow)

    def _follow(self, changes: Stored) -> None:
        new = [
            Known(event, self._place(event.path), self._place(event.to) if event.to else None)
            for event in changes.events
        ]
        self._known += new
        came_as_a_whole = not new and changes.entries
        if came_as_a_whole:
            self._known.clear()
            self._first = changes.version
        if came_as_a_whole or len(new) * len(self.watchers) > TELLS_MAX:
            for watcher in self.watchers.values():
                watcher.start_anew(changes.version)
        else:
            for known in new:
                for watcher in self.watchers.values():
                    watcher.tell(known)
        if len(self._known) > 2 * EVENTS_MAX:
            self._first = self._known[EVENTS_MAX - 1].event.version
            del self._known[:EVENTS_MAX]

    def _place(self, path: str) -> Place:
        names = tuple(name for name in path.split("/") if name)
        above = tuple(Rights(one.mode, one.owner, one.group) for one in self._state.tree.way(names))
        return Place(names, above if len(above) == len(names) else None)

    def since(self, version: int) -> Iterable[Known] | None:
        """What was changed after that version; None: it is too long ago."""
        if not self._first <= version <= self._state.version:
            return None
        return [known for known in self._known if known.event.version > version]
