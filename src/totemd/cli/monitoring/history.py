"""`totemctl history`: list the cluster events that the nodes have recorded."""

from argparse import Namespace
from collections.abc import Iterable, Mapping

from totemd.client.records import HistoryEvent, Node
from totemd.diagnosis.names import names_of
from totemd.presentation.events import line
from totemd.presentation.terminal.command import connect, find_node, print_json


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
