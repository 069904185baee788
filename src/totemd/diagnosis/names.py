"""Names of nodes, and counts, as they appear in messages."""

import re
from collections.abc import Collection, Iterable, Mapping
from typing import Final

from totemd.client.records import Member, Node
from totemd.errors import printable
from totemd.services.history.event_texts import listed

_NODES: Final = re.compile(r"\bnodes? ([0-9]+(?:, [0-9]+)*)\b(?: \(([^()]+)\))?")
"""Matches "node 2" or "nodes 2, 3", with an optional name in parentheses."""

_FIRST_WORD: Final = re.compile(r"(?!totem|corosync|systemd|knet|qnetd)[a-z]+('s)?,? ")


def capitalized(text: str) -> str:
    """Capitalize a message, unless it begins with what looks like the name of a program, unit, file or setting."""
    return f"{text[0].upper()}{text[1:]}" if _FIRST_WORD.match(text) else text


def counted(number: int, noun: str, many: str = "") -> str:
    """Format a count such as `1 vote` or `2 votes`. Pass `many` for an irregular plural."""
    return f"{number} {noun if number == 1 else many or noun + 's'}"


def names_of(nodes: Iterable[Node | Member]) -> dict[int, str]:
    """Map node ids to display names, falling back to the address."""
    return {node.nodeid: node.name or node.address for node in nodes}


def node_label(nodeid: int, names: Mapping[int, str]) -> str:
    """Return a label such as `n1 (1)`, or just the id if the node has no name."""
    name = names.get(nodeid)
    return f"{name} ({nodeid})" if name else str(nodeid)


def node_list(nodes: Collection[int], names: Mapping[int, str] | None) -> str:
    """Format nodes as `n1 (1), n2 (2)` or, without names, as `nodes 1, 2`."""
    if not names:
        return listed(nodes)
    return ", ".join(node_label(nodeid, names) if nodeid in names else f"node {nodeid}" for nodeid in sorted(nodes))


def with_names(text: str, names: Mapping[int, str]) -> str:
    """Add names to the node ids in a text that a daemon has worded, such as a stored event."""

    def named(found: re.Match[str]) -> str:
        nodeids, name = [int(nodeid) for nodeid in found[1].split(", ")], found[2]
        labels = ", ".join(node_label(nodeid, names) if nodeid in names else f"node {nodeid}" for nodeid in nodeids)
        return labels if name is None or name == names.get(nodeids[-1]) else f"{labels} ({name})"

    return _NODES.sub(named, printable(text))
