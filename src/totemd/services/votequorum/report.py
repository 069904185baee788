"""Presents a node's quorum state to clients: the reply to votequorum_getinfo, and the runtime.votequorum cmap keys."""

from totemd.config.model import CmapEntry, CmapType, TieBreaker
from totemd.errors import Code, ServiceError
from totemd.ids import NodeId
from totemd.services.votequorum.electorate import Electorate, Voter
from totemd.services.votequorum.events import InfoFlag, NodeInfoReply
from totemd.wire.votequorum import (
    NODE_QDEVICE_ALIVE,
    NODE_QDEVICE_CAST_VOTE,
    NODE_QDEVICE_MASTER_WINS,
    NODE_QDEVICE_REGISTERED,
    U32_MAX,
)

_DEVICE_FLAGS = (
    (NODE_QDEVICE_REGISTERED, InfoFlag.QDEVICE_REGISTERED),
    (NODE_QDEVICE_ALIVE, InfoFlag.QDEVICE_ALIVE),
    (NODE_QDEVICE_CAST_VOTE, InfoFlag.QDEVICE_CAST_VOTE),
    (NODE_QDEVICE_MASTER_WINS, InfoFlag.QDEVICE_MASTER_WINS),
)


def node_info(electorate: Electorate, nodeid: NodeId, device_name: bytes, *, quorate: bool) -> NodeInfoReply:
    """Return the reply to votequorum_getinfo for node `nodeid`, or for this node if `nodeid` is 0.

    Raise ServiceError (NOT_EXIST) if the node has never been seen.
    """
    voter = electorate.voter(nodeid or electorate.own_nodeid)
    if voter is None:
        raise ServiceError(
            Code.NOT_EXIST, f"node {nodeid} is unknown to votequorum: it was never seen in this node's ring"
        )
    present = electorate.present()
    total = sum(member.votes for member in present) + electorate.witness_votes
    if voter.flags & NODE_QDEVICE_CAST_VOTE:
        total += electorate.device_vote
    return NodeInfoReply(
        nodeid=voter.nodeid,
        state=voter.state,
        votes=voter.votes,
        expected_votes=voter.expected_votes,
        highest_expected=max((member.expected_votes for member in present), default=0),
        total_votes=total,
        quorum=electorate.quorum,
        flags=_info_flags(electorate, voter, quorate=quorate),
        qdevice_votes=electorate.device_votes,
        qdevice_name=device_name,
    )


def _info_flags(electorate: Electorate, voter: Voter, *, quorate: bool) -> InfoFlag:
    settings = electorate.settings
    chosen = (
        (electorate.two_node, InfoFlag.TWO_NODE),
        (quorate, InfoFlag.QUORATE),
        (settings.wait_for_all, InfoFlag.WAIT_FOR_ALL),
        (electorate.last_man_standing, InfoFlag.LAST_MAN_STANDING),
        (electorate.tie_breaker is not TieBreaker.NONE, InfoFlag.AUTO_TIE_BREAKER),
        (settings.allow_downscale, InfoFlag.ALLOW_DOWNSCALE),
    )
    flags = InfoFlag(0)
    for condition, flag in chosen:
        if condition:
            flags |= flag
    for bit, flag in _DEVICE_FLAGS:
        if voter.flags & bit:
            flags |= flag
    return flags


def runtime_keys(electorate: Electorate, *, reconfigured: bool = False) -> dict[str, CmapEntry]:
    """Return the runtime.votequorum.* cmap keys and their values for the quorum state `electorate`.

    Pass `reconfigured=True` once the configuration has been reloaded. The key atb_type is then included even if
    auto_tie_breaker is off.
    """
    # As in corosync, the keys of optional features appear only when the feature is used.
    settings = electorate.settings
    keys = {
        "this_node_id": _u32(electorate.own_nodeid),
        "ev_barrier": _u32(electorate.expected_barrier),
        "two_node": CmapEntry(CmapType.U8, int(electorate.two_node)),
    }
    if electorate.lowest:
        keys["lowest_node_id"] = _u32(electorate.lowest)
        keys["highest_node_id"] = _u32(electorate.highest)
    if settings.wait_for_all:
        keys["wait_for_all_status"] = CmapEntry(CmapType.U8, int(electorate.waiting_for_all))
    if reconfigured or electorate.tie_breaker is not TieBreaker.NONE:
        keys["atb_type"] = _u32(electorate.tie_breaker.value)
    if settings.expected_votes_tracking:
        keys["ev_tracking_barrier"] = _u32(electorate.tracked_expected)
    if any(voter.flags & NODE_QDEVICE_MASTER_WINS for voter in electorate.present()):
        keys["qdevice_master_wins"] = CmapEntry(CmapType.U8, 1)
    return {f"runtime.votequorum.{name}": entry for name, entry in keys.items()}


def _u32(value: int) -> CmapEntry:
    return CmapEntry(CmapType.U32, min(value, U32_MAX))
