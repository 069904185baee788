"""Builds the human-readable descriptions of cluster events that `totemctl history` shows."""

from collections.abc import Collection, Iterator, Mapping
from typing import Final

from totemd.ids import NodeId
from totemd.naming import join_texts, listed, mention, say
from totemd.totem.causes import Departure

_DEPARTURE_TEXTS: Final = {
    Departure.LEFT: ("{nodes} left cleanly", "{nodes} left cleanly"),
    Departure.CRASHED: (
        "{nodes} crashed: its daemon exited unexpectedly",
        "{nodes} crashed: their daemons exited unexpectedly",
    ),
    Departure.NO_DAEMON: (
        "{nodes} has no running daemon, though its host answers",
        "{nodes} have no running daemons, though their hosts answer",
    ),
    Departure.UNRESPONSIVE: (
        "{nodes} has an unresponsive daemon, though its host answers",
        "{nodes} have unresponsive daemons, though their hosts answer",
    ),
    Departure.MACHINE_SILENT: (
        "{nodes} is unreachable (no reply from daemon or host)",
        "{nodes} are unreachable (no reply from daemons or hosts)",
    ),
    Departure.SILENT: ("{nodes} is unreachable", "{nodes} are unreachable"),
    Departure.CUT_OFF: ("{nodes} is cut off", "{nodes} are cut off"),
    Departure.QUARANTINED: (
        "{nodes} is quarantined: kept out of the ring because its network faults disrupted ring traffic",
        "{nodes} are quarantined: kept out of the ring because their network faults disrupted ring traffic",
    ),
}


def membership_text(
    members: Collection[NodeId],
    joined: Collection[NodeId],
    left: Mapping[NodeId, Departure],
    cuts: Collection[tuple[NodeId, NodeId]],
    cause: str,
    diskless: Collection[NodeId] = (),
) -> str:
    """Return the history text for a membership change: which nodes left and why, which joined, and the new members.

    If the members are unchanged, the text gives the `cause` of the new ring. `cuts` are the broken links, as (sender,
    receiver) pairs. `diskless` are the nodes that had to leave because they could not write.
    """
    back = set(joined) & left.keys()
    # Do not describe a node that has already returned as unreachable.
    silent = {nodeid for nodeid in back if left[nodeid] not in (Departure.LEFT, Departure.CRASHED)}
    parts = [say("{} had to leave, because it cannot write to its disk", mention(each)) for each in sorted(diskless)]
    others = {nodeid: way for nodeid, way in left.items() if nodeid not in silent and nodeid not in diskless}
    parts += _departures(others, cuts)
    if came := set(joined) - left.keys():
        parts.append(say("{} joined", listed(came)) if came != set(members) else say("{} formed a ring", listed(came)))
    if silent:
        parts.append(
            say("{} did not answer for a while, and {} back", listed(silent), "is" if len(silent) == 1 else "are")
        )
    if back := back - silent:
        parts.append(say("{} {} back", listed(back), "is" if len(back) == 1 else "are"))
    if not parts:
        return say("the ring of {} re-formed: {}", listed(members), cause)
    if set(members) != set(joined):
        parts.append(say("{} {}", listed(members), "is alone" if len(members) == 1 else "are in the ring now"))
    return join_texts("; ", parts)


def _departures(left: Mapping[NodeId, Departure], cuts: Collection[tuple[NodeId, NodeId]]) -> Iterator[str]:
    for way, (singular, plural) in _DEPARTURE_TEXTS.items():
        nodes = [nodeid for nodeid, departure in left.items() if departure is way]
        if nodes and way is Departure.CUT_OFF:
            yield from (_cut_off_text(nodeid, cuts) for nodeid in nodes)
        elif nodes:
            yield say(singular if len(nodes) == 1 else plural, nodes=listed(nodes))


def _cut_off_text(nodeid: NodeId, cuts: Collection[tuple[NodeId, NodeId]]) -> str:
    """Return a sentence that says which peers node `nodeid` cannot send to or receive from.

    `cuts` lists the broken links as (sender, receiver) pairs.
    """
    unheard = {sender for sender, receiver in cuts if receiver == nodeid}
    unreached = {receiver for sender, receiver in cuts if sender == nodeid}
    faults = []
    if both := unheard & unreached:
        faults.append(say("no packets pass between {} and {}", mention(nodeid), listed(both)))
    if unheard - unreached:
        faults.append(say("{} receives nothing from {}", mention(nodeid), listed(unheard - unreached)))
    if others := unreached - unheard:
        faults.append(say("packets from {} do not reach {}", mention(nodeid), listed(others)))
    if not faults:
        return say("{} is cut off by a broken link", mention(nodeid))
    return say("{} is cut off from {}: {}", mention(nodeid), listed(unheard | unreached), join_texts(", and ", faults))


def quorum_text(quorate: bool, present: int, expected: int, needed: int) -> str:
    """Return the history text for a gain (`quorate` is true) or loss of quorum, with the vote counts."""
    state = "there is quorum" if quorate else "quorum is lost"
    return f"{state}: {present} of {expected} votes present, {needed} needed"
