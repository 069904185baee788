"""`totemctl history`: list the cluster events that the nodes have recorded."""

from argparse import Namespace
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from totemd.client.blocking import BlockingClient
from totemd.client.records import HistoryEvent, Node
from totemd.diagnosis.hindsight import Revision, guesses_in, revised_sentences, revisions
from totemd.diagnosis.names import names_of
from totemd.errors import printable
from totemd.naming import named
from totemd.presentation.events import line
from totemd.presentation.terminal.command import connect, find_node, print_json

EVENTS_SEARCHED: Final = 1000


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
        revised = _revisions(client, known, events)
        if arguments.json and tracker is None:
            print_json({"events": events, "revisions": revised})
            return 0
        for event in events:
            _show(event, names, revised, as_json=arguments.json)
        shown = {(event.node, event.number) for event in events}
        for event in tracker or ():
            wanted = (not kinds or event.kind in kinds) and (not nodes or not set(nodes).isdisjoint(event.nodes))
            if wanted and (event.node, event.number) not in shown:
                _show(event, names, (), as_json=arguments.json)
    return 0


def _resolve_nodeids(known: Iterable[Node], words: Iterable[str]) -> list[int]:
    """Convert node names or ids to node ids. Any numeric id is accepted, so that removed nodes can be selected."""
    return [int(word) if word.isdecimal() else find_node(known, word).nodeid for word in words]


def _revisions(client: BlockingClient, nodes: Sequence[Node], shown: Sequence[HistoryEvent]) -> list[Revision]:
    if not any(map(guesses_in, shown)):
        return []
    # The filters may have left out the events that explain a departure.
    known = revisions(client.status(), nodes, client.history(limit=EVENTS_SEARCHED))
    return [revision for revision in known if any(map(revision.concerns, shown))]


def _show(event: HistoryEvent, names: Mapping[int, str], revised: Sequence[Revision], *, as_json: bool) -> None:
    if as_json:
        print_json(event)
        return
    print(line(event, names), flush=True)
    for sentence in revised_sentences(revised, [event]):
        print(f"    now known: {printable(named(sentence, names))}", flush=True)
