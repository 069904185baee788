"""What a runner tells other nodes while it cannot write the shared files (OWN-10).

Each runner has an entry in its node's member record, with its signals.
"""

import struct
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final
from zlib import crc32

from totemd.ha.core.states import PUBLISHED, State
from totemd.ids import NodeId
from totemd.record import record

SIGNAL_AFTER_S: Final = 2.0
"""How long a write may stay unacknowledged before its news is signalled."""

SIGNALS_MAX: Final = 100
"""The number of signals that fit into an entry."""
SIGNAL_TURN_S: Final = 30.0

_ITEM: Final = struct.Struct(">IBI")
_STATES: Final = ("", *PUBLISHED)
_STRAY: Final = (None, False, True, None)


@record
class Signal:
    """What one runner says about one service."""

    ended: int = 0
    """The last tenure that the runner has ended."""
    state: str = ""
    """Replaces the state in the runner's owner record."""
    stray: bool | None = None
    """Replaces `Fitness.stray` in the runner's report."""


def lookalikes(name: str, names: Iterable[str]) -> list[str]:
    """Return the other services that an entry cannot tell from `name`. Their names would not fit into it."""
    key = crc32(name.encode())
    return [other for other in names if other != name and crc32(other.encode()) == key]


def sendable(signals: Mapping[str, Signal], names: Iterable[str], now: float) -> dict[str, Signal]:
    """Return those of the signals that go into the entry now. `names` are all services."""
    if not signals:
        return {}
    keys = Counter(crc32(name.encode()) for name in names)
    waiting = sorted(name for name in signals if keys[crc32(name.encode())] == 1)
    copies = [name for name in waiting if signals[name].stray]
    blocked = [name for name in waiting if signals[name].state == State.BLOCKED]
    chosen = list(dict.fromkeys(copies + blocked))[:SIGNALS_MAX]
    others = sorted(set(waiting).difference(chosen))
    room = SIGNALS_MAX - len(chosen)
    if len(others) > room:
        # A release stays true, so it can wait for its turn.
        first = int(now / SIGNAL_TURN_S) * room % len(others)
        others = (others[first:] + others[:first])[:room]
    return {name: signals[name] for name in chosen + others}


def as_entry(instance: str, signals: Mapping[str, Signal]) -> bytes:
    """Return a runner's entry, with its signals by service."""
    items = (
        _ITEM.pack(crc32(name.encode()), _STRAY.index(one.stray) << 3 | _STATES.index(one.state), one.ended)
        for name, one in signals.items()
    )
    return b"".join([instance.encode(), b"\0", *items])


class Signals:
    """What the connected runners announce."""

    def __init__(self, present: Mapping[str, NodeId], entries: Iterable[bytes] = ()) -> None:
        self._entries: dict[str, dict[int, Signal]] = {}
        for entry in entries:
            head, _, items = entry.partition(b"\0")
            if (instance := head.decode(errors="replace")) in present and not len(items) % _ITEM.size:
                self._entries[instance] = {
                    key: Signal(ended, _STATES[bits & 7], _STRAY[bits >> 3 & 3])
                    for key, bits, ended in _ITEM.iter_unpack(items)
                }

    def about(self, name: str) -> dict[str, Signal]:
        """Return the signals that concern a service, by runner."""
        key = crc32(name.encode())
        return {instance: items[key] for instance, items in self._entries.items() if key in items}
