"""The ring as a picture: where each node, its name and each broken way stand. The template draws it."""

from collections.abc import Mapping, Sequence
from math import cos, pi, sin
from typing import Final

from totemd.cli.monitoring.top_page import LOSS_PERCENT, figures
from totemd.client.records import Node
from totemd.record import record

RADIUS: Final = 110.0
LABEL_AT: Final = 128.0

LEVEL_MAX: Final = 10
"""With more nodes names would lie upon each other; then they point outwards."""

LETTER: Final = 9.0
"""As wide as most of them are, at 14 pixels."""

NAME_MAX: Final = 16
"""Characters that there is room for."""


@record
class Dot:
    """A node."""

    node: Node
    x: float
    y: float
    name: str
    turn: float
    """Degrees by which the name is turned, around the middle of the ring."""
    anchor: str
    """Which end of the name is at the dot: start, middle or end."""
    label_x: float
    label_y: float


@record
class Way:
    """From this node to another one, if that is not as it should be."""

    dot: Dot
    broken: bool
    """Else it loses packets."""


@record
class Picture:
    """All of it; `path` is that of the token."""

    dots: tuple[Dot, ...]
    path: str
    here: Dot | None
    ways: tuple[Way, ...]
    width: float
    height: float


def draw(nodes: Sequence[Node], names: Mapping[int, str]) -> Picture:
    """The nodes in the order of the token, which goes from each member to the one with the next id."""
    known = sorted(nodes, key=lambda node: node.nodeid)
    dots = tuple(_dot(node, number, len(known), names) for number, node in enumerate(known))
    members = [f"{dot.x:.1f},{dot.y:.1f}" for dot in dots if dot.node.state == "member"]
    here = next((dot for dot in dots if dot.node.local), None)
    ways = tuple(way for dot in dots if not dot.node.local and (way := _way(dot)) is not None)
    room = 2 * LETTER * max((len(dot.name) for dot in dots), default=0) + 10
    height = 2 * LABEL_AT + (44 if len(known) <= LEVEL_MAX else room)
    return Picture(dots, " ".join(members), here, ways, 2 * LABEL_AT + room, height)


def _dot(node: Node, number: int, count: int, names: Mapping[int, str]) -> Dot:
    angle = 2 * pi * number / count
    x, y = sin(angle), -cos(angle)
    name = names.get(node.nodeid) or str(node.nodeid)
    name = name if len(name) <= NAME_MAX else f"{name[: NAME_MAX - 1]}\N{HORIZONTAL ELLIPSIS}"
    if count <= LEVEL_MAX:
        anchor = "middle" if abs(x) < 0.1 else "start" if x > 0 else "end"
        return Dot(node, RADIUS * x, RADIUS * y, name, 0.0, anchor, LABEL_AT * x, LABEL_AT * y + 4)
    # Read from left to right on both sides.
    turn, is_left = angle * 180 / pi - 90, angle > pi
    at = -LABEL_AT if is_left else LABEL_AT
    return Dot(node, RADIUS * x, RADIUS * y, name, turn - 180 * is_left, "end" if is_left else "start", at, 4)


def _way(dot: Dot) -> Way | None:
    if dot.node.state != "member":
        return None
    _, loss_percent, _ = figures(dot.node)
    broken = any(not link.up for link in dot.node.links)
    return Way(dot, broken) if broken or (loss_percent or 0.0) >= LOSS_PERCENT else None
