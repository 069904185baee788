"""Layout of the ring diagram: the positions of nodes, labels and faulty links. The template draws it."""

from collections.abc import Mapping, Sequence
from math import cos, pi, sin
from typing import Final

from totemd.client.records import Node
from totemd.presentation.status import LOSS_PERCENT, figures
from totemd.record import record

RADIUS: Final = 110.0
LABEL_AT: Final = 128.0

HORIZONTAL_LABELS_MAX: Final = 10
"""The largest number of nodes for which the ring diagram uses horizontal labels.

With more nodes the labels would overlap, so they are rotated to point outwards.
"""

LETTER: Final = 9.0
"""The typical width in pixels of one character of a node's label in the ring diagram, at a font size of 14."""

NAME_MAX: Final = 16
"""The maximum length of a label, in characters."""


@record
class Dot:
    """The position and label of one node in the web UI's ring diagram."""

    node: Node
    x: float
    y: float
    name: str
    turn: float
    """The label's rotation around the centre of the ring, in degrees."""
    anchor: str
    """The label's SVG text-anchor: start, middle or end."""
    label_x: float
    label_y: float


@record
class FaultyPath:
    """A broken or lossy network path from this node to a peer, drawn as a line in the web UI's ring diagram."""

    dot: Dot
    broken: bool
    """True if a link is down, False if the path only loses packets."""


@record
class Picture:
    """The layout of the ring diagram. `path` holds the SVG coordinates of the members, in token order."""

    dots: tuple[Dot, ...]
    path: str
    here: Dot | None
    ways: tuple[FaultyPath, ...]
    width: float
    height: float


def draw(nodes: Sequence[Node], names: Mapping[int, str]) -> Picture:
    """Lay out the nodes in token order, which is by ascending node id."""
    known = sorted(nodes, key=lambda node: node.nodeid)
    dots = tuple(_dot(node, number, len(known), names) for number, node in enumerate(known))
    members = [f"{dot.x:.1f},{dot.y:.1f}" for dot in dots if dot.node.state == "member"]
    here = next((dot for dot in dots if dot.node.local), None)
    ways = tuple(way for dot in dots if not dot.node.local and (way := _faulty_path(dot)) is not None)
    label_space = 2 * LETTER * max((len(dot.name) for dot in dots), default=0) + 10
    height = 2 * LABEL_AT + (44 if len(known) <= HORIZONTAL_LABELS_MAX else label_space)
    return Picture(dots, " ".join(members), here, ways, 2 * LABEL_AT + label_space, height)


def _dot(node: Node, number: int, count: int, names: Mapping[int, str]) -> Dot:
    angle = 2 * pi * number / count
    x, y = sin(angle), -cos(angle)
    name = names.get(node.nodeid) or str(node.nodeid)
    name = name if len(name) <= NAME_MAX else f"{name[: NAME_MAX - 1]}\N{HORIZONTAL ELLIPSIS}"
    if count <= HORIZONTAL_LABELS_MAX:
        anchor = "middle" if abs(x) < 0.1 else "start" if x > 0 else "end"
        return Dot(node, RADIUS * x, RADIUS * y, name, 0.0, anchor, LABEL_AT * x, LABEL_AT * y + 4)
    # Flip the labels on the left half, so that all of them read from left to right.
    turn, is_left = angle * 180 / pi - 90, angle > pi
    at = -LABEL_AT if is_left else LABEL_AT
    return Dot(node, RADIUS * x, RADIUS * y, name, turn - 180 * is_left, "end" if is_left else "start", at, 4)


def _faulty_path(dot: Dot) -> FaultyPath | None:
    if dot.node.state != "member":
        return None
    _, loss_percent, _ = figures(dot.node)
    broken = any(not link.up for link in dot.node.links)
    return FaultyPath(dot, broken) if broken or (loss_percent or 0.0) >= LOSS_PERCENT else None
