"""Revises what the history says about silent nodes. A membership event has only what could be guessed at the time."""

from collections.abc import Sequence
from math import inf
from typing import Final

from totemd.client.records import HistoryEvent, Node, Status
from totemd.diagnosis.absences import absences
from totemd.diagnosis.event_order import in_ring_order
from totemd.diagnosis.incidents import left_in, returns
from totemd.ids import NodeId
from totemd.record import record

_GUESSES: Final = ("silence", "hang")


@record
class Revision:
    """What is known now about the departure of `nodeid`, which is in event `number` of the node `node`."""

    node: NodeId
    number: int
    nodeid: NodeId
    code: str
    """The rule that applies, as in `totemctl why`."""
    sentence: str

    def concerns(self, event: HistoryEvent) -> bool:
        """Return whether this revises `event`."""
        return (self.node, self.number) == (event.node, event.number)


def guesses_in(event: HistoryEvent) -> dict[NodeId, str]:
    """Return the nodes that left in a membership event for a reason that was guessed, each with that cause."""
    return {nodeid: cause for nodeid, cause in left_in(event).items() if cause in _GUESSES}


def revisions(status: Status, nodes: Sequence[Node], events: Sequence[HistoryEvent]) -> list[Revision]:
    """Return better explanations for the present absences, and for each node's last absence that is over."""
    events = in_ring_order(events)
    explained = absences(status, nodes, events)
    explained += [back for back in returns(events, -inf) if back.code != "back"]
    revised = []
    for finding in explained:
        for nodeid in finding.nodes:
            departure = next((event for event in finding.evidence if nodeid in guesses_in(event)), None)
            if departure is not None and finding.cause != guesses_in(departure)[nodeid]:
                revised.append(Revision(departure.node, departure.number, nodeid, finding.code, finding.sentence))
    return revised


def revised_sentences(known: Sequence[Revision], events: Sequence[HistoryEvent]) -> tuple[str, ...]:
    """Return what is known now about `events`. Nodes that share an explanation share a sentence."""
    sentences = [revision.sentence for revision in known if any(map(revision.concerns, events))]
    return tuple(dict.fromkeys(sentences))
