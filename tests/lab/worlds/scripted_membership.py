"""Takes a `ScriptedNode` through the steps of a membership change."""

from dataclasses import replace

from totemd.ids import NO_RING, RingId
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.membership import gather
from totemd.totem.membership.state import State
from totemd.wire.packets import (
    ENCAPSULATED,
    GUARANTEE_AGREED,
    CommitEntry,
    CommitToken,
    decode_packet,
    encode_mcast,
)
from worlds.scripted_ring import RING, ScriptedNode

NEW = RingId(1, RING.seq + 4)
FOREIGN = RingId(3, 300)
EMPTY = CommitEntry(NO_RING, 0, 0, 0)
COMPLETE = CommitEntry(RING, 0, 0, 1)
STRANGER = CommitEntry(FOREIGN, 9, 9, 0)


def gathering(node, failed=()):
    gather.enter_gather(node.core, Cause(CauseKind.REQUESTED))
    node.core.membership.failed.update(dict.fromkeys(failed))
    node.wait(0)
    node.sent.clear()
    return node


def proposal(node, entries, ring=NEW, leases=()):
    """Return the commit token as it first reaches the node. `entries` has those of the other members."""
    me = node.core.me
    members = tuple(sorted([*entries, me]))
    filled = tuple(entries[nodeid] if nodeid < me else EMPTY for nodeid in members)
    return CommitToken(1, 7, ring, members.index(me), members, filled, leases)


def commit_to(node, entries, ring=NEW, leases=()):
    """Take the node to COMMIT, and return the token as it comes round again."""
    gathering(node, set(node.peers).difference(entries))
    node.receive(proposal(node, entries, ring, leases))
    (token,) = node.packets(CommitToken)
    later = [entries[nodeid] for nodeid in token.members[token.memb_index :]]
    return replace(
        token, token_seq=11, memb_index=len(token.members), entries=(*token.entries[: token.memb_index], *later)
    )


def recover(node, sender, data):
    seq = node.core.ordering.high + 1
    node.receive(decode_packet(encode_mcast(sender, ENCAPSULATED, seq, 0, node.ring.ring, GUARANTEE_AGREED, data)))


def install(node):
    for _ in range(4):
        assert node.ring.state is State.RECOVERY
        node.visit(fcc=node.core.ordering.trc, backlog=node.core.ordering.pbl)


def node_in(state, nodes=3, me=2, **parameters):
    """Return a node in this state, on its way from RING to NEW with the same members."""
    node = ScriptedNode(nodes, me, **parameters)
    if state is State.GATHER:
        gathering(node)
    elif state is not State.OPERATIONAL:
        token = commit_to(node, dict.fromkeys(node.peers, COMPLETE))
        if state is State.RECOVERY:
            node.receive(token)
    node.sent.clear()
    return node


def leased_node(nodes=3, me=2, silence_s=1.0, **parameters):
    """Return a node that has installed NEW, with a quorum lease and without a sequencer."""
    node = ScriptedNode(nodes, me, silence_s=silence_s, **parameters)
    node.receive(commit_to(node, dict.fromkeys(node.peers, COMPLETE), leases=(round(1000 * silence_s),) * nodes))
    install(node)
    node.visit()
    assert node.core.detector.guards
    node.sent.clear()
    return node
