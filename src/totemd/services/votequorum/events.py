"""The notifications and replies that the votequorum service sends to local clients."""

from enum import IntFlag

from totemd.ids import NodeId, RingId
from totemd.record import record
from totemd.services.votequorum.electorate import VoterState


class InfoFlag(IntFlag):
    """The flags in a votequorum_getinfo reply, numbered as in corosync.

    The QDEVICE flags describe the queried node's quorum device; the others describe the local node's options and
    quorum.
    """

    TWO_NODE = 1
    QUORATE = 2
    WAIT_FOR_ALL = 4
    LAST_MAN_STANDING = 8
    AUTO_TIE_BREAKER = 16
    ALLOW_DOWNSCALE = 32
    QDEVICE_REGISTERED = 64
    QDEVICE_ALIVE = 128
    QDEVICE_CAST_VOTE = 256
    QDEVICE_MASTER_WINS = 512


FLAG_WORDS: tuple[tuple[InfoFlag, str], ...] = (
    (InfoFlag.TWO_NODE, "2Node"),
    (InfoFlag.QUORATE, "Quorate"),
    (InfoFlag.WAIT_FOR_ALL, "WaitForAll"),
    (InfoFlag.LAST_MAN_STANDING, "LastManStanding"),
    (InfoFlag.AUTO_TIE_BREAKER, "AutoTieBreaker"),
    (InfoFlag.ALLOW_DOWNSCALE, "AllowDownscale"),
    (InfoFlag.QDEVICE_REGISTERED, "Qdevice"),
)
"""The display name of each votequorum flag, in the order in which status output lists them."""


@record
class NodeVotes:
    """A known node's state and votes. Node 0 is the quorum device registered on this node."""

    nodeid: NodeId
    state: VoterState
    votes: int


@record
class QuorumChanged:
    """The event that tells votequorum clients whether this node is quorate, and the state of every known node.

    It is sent after each synchronization and whenever quorum changes. The nodes are sorted by id.
    """

    quorate: bool
    nodes: tuple[NodeVotes, ...]


@record
class ExpectedVotesChanged:
    """Event: this node's expected votes have changed."""

    expected_votes: int


@record
class NodelistChanged:
    """The event that tells votequorum clients the members of a new ring, sorted by node id.

    It is sent before the ring's `QuorumChanged` event.
    """

    ring: RingId
    nodes: tuple[NodeId, ...]


@record
class NodeInfoReply:
    """The reply to votequorum_getinfo: one node's state and votes, and the totals and quorum as seen locally."""

    nodeid: NodeId
    state: VoterState
    votes: int
    expected_votes: int
    highest_expected: int
    total_votes: int
    quorum: int
    flags: InfoFlag
    qdevice_votes: int
    qdevice_name: bytes
