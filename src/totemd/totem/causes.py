"""The causes of a membership change, as machine-readable kinds and as text for people."""

from collections.abc import Mapping
from enum import Enum
from typing import Final

from totemd.ids import NodeId
from totemd.naming import join_texts, mention, say
from totemd.record import record


class CauseKind(Enum):
    """The kind of event that started a membership change.

    Clients see the values, so they must not change (protocol/, chapter "Native socket").
    """

    # Learned from joins and leaves
    JOINS = "joins"
    LEFT = "left"
    CRASHED = "crashed"
    RENEWS = "renews"
    HEARS_NOTHING = "hears_nothing"
    MEMBER_LOST_NODES = "member_lost_nodes"
    MEMBER_LOST_TOKEN = "member_lost_token"
    OWN_JOIN = "own_join"
    # Detected by this node
    STARTED = "started"
    OTHER_RING = "other_ring"
    NODE_HEARD = "node_heard"
    TOKEN_LOST = "token_lost"
    TOKEN_LOST_IN_COMMIT = "token_lost_in_commit"
    TOKEN_LOST_IN_RECOVERY = "token_lost_in_recovery"
    NO_ANSWER = "no_answer"
    SILENT = "silent"
    SICK = "sick"
    ISOLATED = "isolated"
    REFUSED = "refused"
    READMITTED = "readmitted"
    NO_PROPOSAL = "no_proposal"
    RECOVERY_STALLED = "recovery_stalled"
    SYNC_STALLED = "sync_stalled"
    MESSAGES_MISSING = "messages_missing"
    FAILED_TO_RECEIVE = "failed_to_receive"
    NUMBERS_USED_UP = "numbers_used_up"
    ADDRESS_UP = "address_up"
    MTU_CHANGED = "mtu_changed"
    MTU_TRIED = "mtu_tried"
    STANDING = "standing"
    # Requested by the operator or the configuration
    REQUESTED = "requested"
    RECONFIGURED = "reconfigured"
    EXCLUDED = "excluded"
    UNLISTED = "unlisted"
    VERSION_TAKEN = "version_taken"
    VERSION_REVERTED = "version_reverted"


_TEMPLATES: Final = {
    CauseKind.JOINS: "{nodes} joins",
    CauseKind.LEFT: "{nodes} left",
    CauseKind.CRASHED: "{nodes} crashed (its daemon ended without leaving)",
    CauseKind.RENEWS: "{nodes} started a new membership round",
    CauseKind.HEARS_NOTHING: "{nodes} does not receive the other nodes' messages",
    CauseKind.MEMBER_LOST_NODES: "{0} lost {nodes}",
    CauseKind.MEMBER_LOST_TOKEN: "{nodes} lost the token",
    CauseKind.OWN_JOIN: "this node started",
    CauseKind.STARTED: "the daemon started",
    CauseKind.OTHER_RING: "discovered another ring ({1}) through a {0} packet from {nodes}",
    CauseKind.NODE_HEARD: "discovered {nodes} through a {0} packet",
    CauseKind.TOKEN_LOST: "the token was lost (not seen for {0} ms)",
    CauseKind.TOKEN_LOST_IN_COMMIT: "the token was lost in the COMMIT state",
    CauseKind.TOKEN_LOST_IN_RECOVERY: "the token was lost in recovery",
    CauseKind.NO_ANSWER: "no answer from {nodes}",
    CauseKind.SILENT: "{nodes} is down: no member heard from it within the failure timeout",
    CauseKind.SICK: "{nodes} keeps stalling the ring",
    CauseKind.ISOLATED: "this node is isolated and cannot keep quorum: no answer from {nodes}",
    CauseKind.REFUSED: "{nodes} is keeping this node out of its ring because of network faults",
    CauseKind.READMITTED: "{nodes} is reachable again",
    CauseKind.NO_PROPOSAL: "consensus was reached but no commit token arrived",
    CauseKind.RECOVERY_STALLED: "recovery stalled",
    CauseKind.SYNC_STALLED: "synchronization stalled",
    CauseKind.MESSAGES_MISSING: "some messages cannot be retransmitted because no node has them",
    CauseKind.FAILED_TO_RECEIVE: "{nodes} failed to receive messages",
    CauseKind.NUMBERS_USED_UP: "the ring's sequence numbers are nearly exhausted",
    CauseKind.ADDRESS_UP: "the address {0} is up again",
    CauseKind.MTU_CHANGED: "the MTU of {0} is now {1} bytes",
    CauseKind.MTU_TRIED: "rejoining to test whether the MTU problem is fixed",
    CauseKind.STANDING: "this daemon has lost or gained the right to act for its node",
    CauseKind.REQUESTED: "a new membership was requested (runtime.force_gather)",
    CauseKind.RECONFIGURED: "a changed setting of this node needs a new ring",
    CauseKind.EXCLUDED: "{nodes} may not join the new ring: not in this node's nodelist",
    CauseKind.UNLISTED: "{nodes} was removed from the nodelist",
    CauseKind.VERSION_TAKEN: "configuration version {0} was received",
    CauseKind.VERSION_REVERTED: "this node is rolling back from configuration version {0}",
}


@record
class Cause:
    """The reason why a node starts a membership change (enters Totem's GATHER state)."""

    kind: CauseKind
    nodes: tuple[NodeId, ...] = ()
    """The nodes that triggered the membership change, such as one that joined or failed.

    Empty if the cause concerns only this node.
    """
    details: tuple[object, ...] = ()
    """Values to insert into the human-readable description of the cause, such as a timeout or an address."""

    def __str__(self) -> str:
        """Return a human-readable reason for the membership change."""
        return self.text()

    def text(self) -> str:
        """Return the reason, with its nodes marked."""
        details = self.details
        if self.kind is CauseKind.MEMBER_LOST_NODES and isinstance(accuser := details[0], int):
            details = (mention(accuser),)
        return say(_TEMPLATES[self.kind], *details, nodes=mention(*self.nodes))


class Departure(Enum):
    """The way in which a member departed, as far as the other members can tell.

    Do not change this enum's string values, which are part of the client API (protocol/, chapter "History").
    """

    LEFT = "left"
    """The node shut down cleanly and sent a leave."""
    CRASHED = "crashed"
    """The node's daemon crashed, and a helper process on its host notified the other nodes."""
    CUT_OFF = "cut_off"
    """The node is running, but was removed because the network path between it and another member is broken."""
    QUARANTINED = "quarantined"
    """The node is running, but is kept out of the ring for a while because its network is unreliable.

    The network may be lossy, slow or flapping, or drop certain kinds of packets.
    """
    NO_DAEMON = "no_daemon"
    """The departed node's host is up, but reports by ICMP that the daemon's UDP port is closed."""
    UNRESPONSIVE = "unresponsive"
    """The host responds, but the daemon does not."""
    MACHINE_SILENT = "machine_silent"
    """The departed node's daemon does not respond, and its host has stopped answering pings."""
    SILENT = "silent"
    """The daemon does not respond, and the state of the host is unknown."""


_LABELS: Final = {
    Departure.LEFT: "left with a goodbye",
    Departure.CRASHED: "crashed",
    Departure.CUT_OFF: "excluded because of a broken link",
    Departure.QUARANTINED: "quarantined",
}
_NO_ANSWER: Final = "no longer answers"
_JOINED: Final = "joined"
_SAID_BY: Final = {
    CauseKind.JOINS: _JOINED,
    CauseKind.LEFT: _LABELS[Departure.LEFT],
    CauseKind.CRASHED: _LABELS[Departure.CRASHED],
}


def describe(
    cause: Cause, joined: tuple[NodeId, ...], departures: Mapping[NodeId, Departure], *, as_summary: bool = False
) -> str:
    """Describe a membership change in one line: what triggered it, which nodes joined, and which left and why.

    A summary does not repeat what the cause says, and has "node" before each list of ids.
    """
    groups: dict[str, list[NodeId]] = {label: [] for label in (_JOINED, *_LABELS.values(), _NO_ANSWER)}
    groups[_JOINED].extend(joined)
    for nodeid, departure in departures.items():
        groups[_LABELS.get(departure, _NO_ANSWER)].append(nodeid)
    parts = [cause.text()]
    for label, nodes in groups.items():
        if nodes and not (as_summary and _SAID_BY.get(cause.kind) == label and tuple(nodes) == cause.nodes):
            parts.append(say("{}: {}", label, mention(*nodes) if as_summary else ", ".join(map(str, nodes))))
    return join_texts("; ", parts)
