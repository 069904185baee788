"""Differential testing: feed two identical cores the same input by different paths and compare them."""

import copy
from collections import deque
from enum import Enum
from typing import Any

from hypothesis import strategies as st

from totemd.ids import NodeId
from totemd.totem.api import RingMembership
from totemd.totem.core import Core
from totemd.totem.effects import RingEffect

SENDS = st.lists(st.tuples(st.integers(1, 4), st.integers(1, 60), st.booleans(), st.integers(0, 4)), max_size=25)
"""Node, packets, SAFE or not, and milliseconds until the next."""


class Recorder:
    """An upper layer that records its calls and answers as the real one would."""

    def __init__(self, waits: bool) -> None:
        self.calls: list[tuple[str, tuple[Any, ...]]] = []
        self._waits = waits

    def packet_delivered(self, sender: NodeId, payload: bytes) -> None:
        self.calls.append(("packet_delivered", (sender, payload)))

    def members_departing(self, left: tuple[NodeId, ...]) -> None:
        self.calls.append(("members_departing", (left,)))

    def membership_changed(self, change: RingMembership) -> None:
        self.calls.append(("membership_changed", (change,)))

    def token_received(self) -> None:
        self.calls.append(("token_received", ()))

    def token_sent(self) -> None:
        self.calls.append(("token_sent", ()))

    def switch_reassembly(self) -> None:
        self.calls.append(("switch_reassembly", ()))

    def waits_for_token(self) -> bool:
        return self._waits

    @property
    def events(self) -> list[tuple[str, tuple[Any, ...]]]:
        """The recorded calls. Token callbacks are optional, and omitted, unless the upper layer waits for them."""
        return [call for call in self.calls if self._waits or call[0] not in ("token_received", "token_sent")]


def state_of(core: Core) -> dict[str, object]:
    """Return a core's entire state in a comparable form."""
    return {name: _comparable(value) for name, value in vars(core).items() if name not in ("upper", "emit", "random")}


def _comparable(value: Any) -> object:
    """Replace the ring's own objects, which compare by identity, with their attributes."""
    kind = type(value)
    if kind is dict:
        return {key: _comparable(each) for key, each in value.items()}
    if kind is deque:
        return [_comparable(each) for each in value]
    if not kind.__module__.startswith("totemd.totem.") or isinstance(value, Enum):
        return None if callable(value) else value
    return {name: _comparable(getattr(value, name)) for name in getattr(kind, "__slots__", None) or vars(value)}


def twin_of(core: Core) -> tuple[Core, list[RingEffect], Recorder]:
    """Return a deep copy of the core, the list of its effects, and the recorder of its upcalls."""
    effects: list[RingEffect] = []
    recorder = Recorder(core.upper.waits_for_token())
    emit: Any = effects.append
    memo: dict[int, Any] = {id(core.upper): recorder, id(core.emit): emit, id(core.random): core.random}
    return copy.deepcopy(core, memo), effects, recorder


def hand_on(effects: list[Any], recorder: Recorder, emit: Any, upper: Any) -> None:
    """Replay recorded effects and upcalls on the real `emit` and `upper`."""
    for effect in effects:
        emit(effect)
    for name, arguments in recorder.calls:
        getattr(upper, name)(*arguments)
