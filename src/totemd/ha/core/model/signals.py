"""What a runner tells other nodes while it cannot write the shared files (OWN-10).

Each runner has an entry in its node's member record, with its signals.
"""

import struct
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final
from zlib import crc32

from totemd.ids import NodeId
from totemd.ownership.states import PUBLISHED, State
from totemd.record import record, replace

SIGNAL_AFTER_S: Final = 2.0
"""How long a write may stay unacknowledged before its news is signalled."""

SIGNALS_MAX: Final = 100
"""The number of signals that fit into an entry."""
SIGNAL_TURN_S: Final = 30.0

_ITEM: Final = struct.Struct(">IBI")
_STATES: Final = ("", *PUBLISHED)
_STRAY: Final = (None, False, True, None)
_MORE_COPIES: Final = 0x20
_CANNOT_REPORT: Final = 0x40
"""Marks an item that is about the runner, and about no service."""


@record
class Signal:
    """What one runner says about one service."""

    ended: int = 0
    """The last tenure that the runner has ended."""
    state: str = ""
    """Replaces the state in the runner's owner record."""
    stray: bool | None = None
    """Replaces `Fitness.stray` in the runner's report."""
    more_copies: bool = False
    """Whether each service with a higher checksum counts as stray too, because the entry is full."""


def _checksum(name: str) -> int:
    return crc32(name.encode())


def lookalikes(name: str, names: Iterable[str]) -> list[str]:
    """Return the other services that an entry cannot tell from `name`. Their names would not fit into it."""
    key = _checksum(name)
    return [other for other in names if other != name and _checksum(other) == key]


def sendable(signals: Mapping[str, Signal], names: Iterable[str], now: float) -> dict[str, Signal]:
    """Return those of the signals that go into the entry now. `names` are all services."""
    if not signals:
        return {}
    keys = Counter(map(_checksum, names))
    waiting = sorted(name for name in signals if keys[_checksum(name)] == 1)
    copies = sorted((name for name in waiting if signals[name].stray), key=_checksum)
    if len(copies) > SIGNALS_MAX:
        # Holding back too many services is safe, and leaving out a copy is not (OWN-12).
        sent = {name: signals[name] for name in copies[:SIGNALS_MAX]}
        last = copies[SIGNALS_MAX - 1]
        sent[last] = replace(sent[last], more_copies=True)
        return sent
    blocked = [name for name in waiting if signals[name].state == State.BLOCKED]
    chosen = list(dict.fromkeys(copies + blocked))[:SIGNALS_MAX]
    others = sorted(set(waiting).difference(chosen))
    room = SIGNALS_MAX - len(chosen)
    if len(others) > room:
        # A release stays true, so it can wait for its turn.
        first = int(now / SIGNAL_TURN_S) * room % len(others)
        others = (others[first:] + others[:first])[:room]
    return {name: signals[name] for name in chosen + others}


def _bits(signal: Signal) -> int:
    bits = _STRAY.index(signal.stray) << 3 | _STATES.index(signal.state)
    return bits | _MORE_COPIES if signal.more_copies else bits


def as_entry(instance: str, signals: Mapping[str, Signal], *, cannot_report: bool = False) -> bytes:
    """Return a runner's entry, with its signals by service."""
    items = (_ITEM.pack(_checksum(name), _bits(signal), signal.ended) for name, signal in signals.items())
    about_runner = _ITEM.pack(0, _CANNOT_REPORT, 0) if cannot_report else b""
    return b"".join([instance.encode(), b"\0", about_runner, *items])


class Signals:
    """What the connected runners announce."""

    def __init__(self, present: Mapping[str, NodeId], entries: Iterable[bytes] = ()) -> None:
        self._entries: dict[str, dict[int, Signal]] = {}
        self._stray_above: dict[str, int] = {}
        self.cannot_report: set[str] = set()
        """The runners whose store refuses their report."""
        for entry in entries:
            head, _, items = entry.partition(b"\0")
            if (instance := head.decode(errors="replace")) in present and not len(items) % _ITEM.size:
                self._entries[instance] = {}
                for key, bits, ended in _ITEM.iter_unpack(items):
                    if bits & _CANNOT_REPORT:
                        self.cannot_report.add(instance)
                        continue
                    self._entries[instance][key] = Signal(ended, _STATES[bits & 7], _STRAY[bits >> 3 & 3])
                    if bits & _MORE_COPIES:
                        self._stray_above[instance] = key

    def about(self, name: str) -> dict[str, Signal]:
        """Return the signals that concern a service, by runner."""
        key = _checksum(name)
        implied = {instance: Signal(stray=True) for instance, last in self._stray_above.items() if key > last}
        return implied | {instance: items[key] for instance, items in self._entries.items() if key in items}
