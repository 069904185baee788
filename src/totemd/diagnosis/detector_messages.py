"""Texts that explain the failure detector's decisions in `totemctl status`, `top`, `doctor` and `why`.

They cover two cases: a node is excluded from the ring for network faults, or quorum is lost because members have not
responded recently.
"""

from collections.abc import Iterator
from math import ceil
from typing import Final

from totemd.client.records import QuarantinedNode, Status
from totemd.host.container_advice import suited
from totemd.naming import listed, mention, phrase, say

QUARANTINE: Final = "quarantine"
"""The kind of daemon warning that reports a node as quarantined: temporarily excluded because of bad links."""
WAIT_FOR_ALL: Final = "wait_for_all blocks quorum until all nodes have been present at the same time"
LAST_SURVIVORS: Final = "last_man_standing has given up these nodes, so quorum needs those that ran last"


def quarantine_text(node: QuarantinedNode) -> str:
    """Return a sentence that says which node is excluded for bad links, why, and when it may try to rejoin."""
    return say(
        "{} is quarantined: {}; {}", mention(node.nodeid), phrase(node.evidence, node.mentions), next_attempt_text(node)
    )


def next_attempt_text(node: QuarantinedNode) -> str:
    """Return a phrase that says when a node that was excluded for bad links may rejoin the ring."""
    if node.state == "waiting":
        return f"next attempt in {ceil(node.next_attempt_in_s)} s"
    return f"the node is on probation, and rejoins once its links have been healthy for {node.probation_s:g} s"


def exclusion_text(status: Status) -> str:
    """Return a sentence naming the nodes that have excluded this node for bad links, or "" if there are none."""
    if not status.excluded_by:
        return ""
    return say("{} is quarantined by {}", mention(status.nodeid), listed(status.excluded_by))


def lease_text(status: Status) -> str:
    """Return a message saying that expired votes have cost this node its quorum, or "" if they have not.

    Members must keep confirming their votes. Each confirmation is valid only for a short time, called the quorum lease.
    """
    # Enough votes are present then, but the quorum lease has expired: members must keep confirming their votes.
    return "" if status.lease is None else phrase(status.lease.blocks_quorum, status.lease.mentions)


def forming_text(status: Status) -> str:
    """Describe a membership change in progress (ring forming, or members synchronizing), or return "" if none is."""
    if status.ring_state != "operational":
        return f"a new ring is forming (state {status.ring_state})"
    if not status.syncing:
        return ""
    waiting = say(", waiting for {}", listed(status.sync_waits_for)) if status.sync_waits_for else ""
    return say("the members have not finished synchronizing{}", waiting)


def quorum_blocker(status: Status) -> str:
    """Explain why this node is inquorate although enough votes are present, or return "" if no reason is known."""
    if lease := lease_text(status):
        return lease
    if status.quorate or not status.votes.total >= status.votes.quorum > 0:
        return ""
    waits = "WaitForAll" in status.flags if status.vitals is None else status.vitals.waiting_for_all
    shrinks = {"LastManStanding", "AutoTieBreaker"} <= set(status.flags) and status.votes.total < status.votes.expected
    return forming_text(status) or (WAIT_FOR_ALL if waits else LAST_SURVIVORS if shrinks else "")


def warning_texts(status: Status) -> Iterator[str]:
    """Yield the warnings in the daemon's `status` as text, with full details for each node excluded for bad links."""
    for warning in status.warnings:
        if warning.kind != QUARANTINE:
            # A warning names its nodes before its remedy.
            yield phrase(suited(warning.text), warning.mentions)
    yield from map(quarantine_text, status.quarantined)
    if status.excluded_by:
        yield (
            say(
                "{}; for the reason and the earliest time to rejoin, run `totemctl why` on a member of that ring",
                exclusion_text(status),
            )
        )
