"""`totemctl history`: list the cluster events that the nodes have recorded."""

import re
import time
from argparse import Namespace
from collections.abc import Iterable, Mapping
from typing import Final

from totemd.client.records import HistoryEvent, Node
from totemd.diagnosis.names import names_of, with_names
from totemd.presentation.terminal.command import connect, find_node, print_json

_LISTS: Final = re.compile(r"(?<=: )[0-9]+(?:, [0-9]+)*(?=;|$)")
"""Matches a list of node ids in the reason for a membership change, as in "joined: 2, 3"."""

_REPEATED_NODE: Final = re.compile(
    r"^(node ([0-9]+) (?:joins|left|crashed)\b[^;]*); (?:joined|left with a goodbye|crashed): \2(?=;|$)"
)
"""The pattern for a membership change reason that names the same node twice, as in "node 2 joins; joined: 2"."""


def history(arguments: Namespace) -> int:
    """Run `totemctl history`."""
    with connect(arguments) as client:
        known = client.nodes()
        names = names_of(known)
        nodes = _resolve_nodeids(known, arguments.node)
        kinds = {kind for words in arguments.kind for kind in words.split(",")}
        since = None if arguments.since is None else arguments.since / 10**9
        # Subscribe before fetching past events, so that none is missed in between.
        tracker = client.history_track() if arguments.follow else None
        events = client.history(since, nodes, kinds, arguments.limit)
        if arguments.json and tracker is None:
            print_json({"events": events})
            return 0
        _show(events, names, as_json=arguments.json)
        shown = {(event.node, event.number) for event in events}
        for event in tracker or ():
            wanted = (not kinds or event.kind in kinds) and (not nodes or not set(nodes).isdisjoint(event.nodes))
            if wanted and (event.node, event.number) not in shown:
                _show([event], names, as_json=arguments.json)
    return 0


def _resolve_nodeids(known: Iterable[Node], words: Iterable[str]) -> list[int]:
    """Convert node names or ids to node ids. Any numeric id is accepted, so that removed nodes can be selected."""
    return [int(word) if word.isdecimal() else find_node(known, word).nodeid for word in words]


def _show(events: Iterable[HistoryEvent], names: Mapping[int, str], *, as_json: bool) -> None:
    for event in events:
        if as_json:
            print_json(event)
        else:
            print(line(event, names), flush=True)


def line(event: HistoryEvent, names: Mapping[int, str]) -> str:
    """Format a history event as one line: its timestamp, the node that recorded it, and its description."""
    return f"{moment(event.time)}  {names.get(event.node) or event.node}: {with_names(event.text, names)}"


def moment(seconds: float) -> str:
    """Format a timestamp as local date and time."""
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(seconds))


def reason_text(reason: str, names: Mapping[int, str]) -> str:
    """Format the reason for a membership change, with node names."""
    return with_names(_LISTS.sub(r"node \g<0>", _REPEATED_NODE.sub(r"\1", reason)), names)
