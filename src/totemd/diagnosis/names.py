"""Names of nodes, and counts, as they appear in messages."""

import re
from collections.abc import Collection, Iterable, Mapping
from typing import Final

from totemd.client.records import HistoryEvent, Member, Node
from totemd.errors import printable
from totemd.naming import listed, mention, named, node_name, phrase, say

_FIRST_WORD: Final = re.compile(r"(?!totem|corosync|systemd|knet|qnetd)[a-z]+('s)?,? ")


def capitalized(text: str) -> str:
    """Capitalize a message, unless it begins with what looks like the name of a program, unit, file or setting."""
    return f"{text[0].upper()}{text[1:]}" if _FIRST_WORD.match(text) else text


def counted(number: int, noun: str, many: str = "") -> str:
    """Format a count such as `1 vote` or `2 votes`. Pass `many` for an irregular plural."""
    return f"{number} {noun if number == 1 else many or noun + 's'}"


def names_of(nodes: Iterable[Node | Member]) -> dict[int, str]:
    """Map node ids to the names that people read."""
    return {node.nodeid: node_name(node.nodeid, node.name) for node in nodes}


def names_or_addresses(nodes: Iterable[Node]) -> dict[int, str]:
    """Map node ids to their `name` in JSON, which is the address of a node that has none."""
    return {node.nodeid: node.name or node.address for node in nodes}


def node_label(nodeid: int, names: Mapping[int, str]) -> str:
    """Return a node's name, or `node 5` if it has none."""
    return printable(node_name(nodeid, names.get(nodeid)))


def node_list(nodes: Collection[int], names: Mapping[int, str] | None) -> str:
    """Format nodes as `n1, n2` or, without names, as `nodes 1, 2`."""
    return with_names(listed(nodes), names) if names else listed(nodes)


def with_names(text: str, names: Mapping[int, str]) -> str:
    """Return a text for printing, with names where its author has marked nodes. See `totemd.naming`."""
    return printable(named(text, names))


def event_text(event: HistoryEvent) -> str:
    """Return the text of an event, with its nodes marked."""
    return phrase(event.text, event.details.get("mentions"))


def author(who: str) -> str:
    """Mark the node in the `who` of a configuration change. The daemon ends that field with its own id."""
    match = re.fullmatch(r"(.* o[nf] |)node ([0-9]{1,10})", who)
    return say("{}{}", match[1], mention(int(match[2]))) if match else who
