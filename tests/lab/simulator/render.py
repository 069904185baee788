"""One-line descriptions of packets, ring states and node outputs, for simulator traces and test transcripts.

Nothing here depends on hashes or memory addresses, so the same run gives the same lines in every process.
"""

from collections.abc import Iterable
from math import inf

from totemd.errors import BadPacket
from totemd.ids import NodeId, RingId
from totemd.node.effects import (
    AskWitness,
    CheckConfiguration,
    ConfigureLogs,
    Exit,
    LookForKey,
    NodeEffect,
    PersistFile,
    ReadConfiguration,
    ReopenLogs,
    SendNow,
    StoreChange,
    UseNodelist,
    WriteConfiguration,
)
from totemd.totem.api import RingMembership
from totemd.totem.core import Core
from totemd.totem.effects import Broadcast, LastWill, Log, PersistRingSeq, ProbeHosts, Unicast
from totemd.wire.echo import Echo
from totemd.wire.heartbeat import Heartbeat, Probe
from totemd.wire.member_records import GUARANTEE_RECORD
from totemd.wire.packets import (
    ENCAPSULATED,
    GUARANTEE_APPOINTMENT,
    GUARANTEE_SAFE,
    JOIN_FRESH,
    JOIN_LEASE,
    Beat,
    CommitEntry,
    CommitToken,
    Gap,
    Join,
    Mcast,
    MergeDetect,
    OrfToken,
    Packet,
    UnorderedUnicast,
    decode_packet,
    unbundled,
)
from totemd.wire.sequencing import MARK_IDLE, MARK_OBJECTIONS, Progress, Refusal, Submission, marks_of

_UNSET = 0xFFFFFFFF


def ring_text(ring: RingId) -> str:
    """Format a ring id as decimal representative and sequence number, as the specification does: "1/8"."""
    return f"{ring.rep}/{ring.seq}"


def nodes_text(nodes: Iterable[NodeId]) -> str:
    """Format node ids in the given order; "-" for none."""
    return ",".join(map(str, nodes)) or "-"


def packet_line(packet: Packet) -> str:
    """Format a packet: its type, its ring, and the fields needed to follow the protocol."""
    if isinstance(packet, OrfToken):
        return _token_line(packet)
    if isinstance(packet, Mcast):
        return _mcast_line(packet)
    if isinstance(packet, Join):
        kind = "will" if packet.is_will else "leave" if packet.is_leave else "join"
        sets = f"proc={nodes_text(packet.proc_list)} failed={nodes_text(packet.failed_list)}"
        flags = f" flags={packet.flags}" if packet.flags & ~(JOIN_LEASE | JOIN_FRESH) else ""
        return f"{kind} from={packet.system_from} {sets} seq={packet.ring_seq}{flags}"
    if isinstance(packet, CommitToken):
        entries = " ".join(_entry_text(entry) for entry in packet.entries)
        place = f"{packet.memb_index}/{len(packet.members)}"
        return f"commit ring={ring_text(packet.ring)} members={nodes_text(packet.members)} at={place} [{entries}]"
    if isinstance(packet, Submission):
        place = f"term={packet.term} index={packet.index} stamp={packet.stamp}"
        return f"submission ring={ring_text(packet.ring)} from={packet.sender} {place} {len(packet.payload)} bytes"
    if isinstance(packet, Refusal):
        return f"refusal ring={ring_text(packet.ring)} term={packet.term} index={packet.index} stamp={packet.stamp}"
    if isinstance(packet, Progress):
        return f"progress ring={ring_text(packet.ring)} aru={packet.aru} stable={packet.stable}{' asks' * packet.asks}"
    if isinstance(packet, Gap):
        return f"gap ring={ring_text(packet.ring)} first={packet.first} count={packet.count}"
    if isinstance(packet, Heartbeat):
        reports = " ".join(f"{r.nodeid}:{r.condition}/{r.flags}/{r.grant_ms}ms" for r in packet.reports)
        return f"heartbeat from={packet.sender} ring={ring_text(packet.ring)} flags={packet.flags} [{reports}]"
    if isinstance(packet, Probe):
        return f"probe from={packet.sender} number={packet.number} padding={packet.padding}"
    if isinstance(packet, Echo):
        kind = "reply" if packet.is_reply else "request"
        return f"echo {kind} from={packet.sender} to={packet.target} round={packet.round} slot={packet.slot}"
    if isinstance(packet, Beat):
        heard = " ".join(f"{number}" for number, _, _ in packet.heard)
        return f"beat from={packet.sender} ring={ring_text(packet.ring)} number={packet.number} heard=[{heard}]"
    if isinstance(packet, UnorderedUnicast):
        return f"whisper from={packet.sender} ring={ring_text(packet.ring)} bytes={len(packet.data)}"
    kind = "merge" if isinstance(packet, MergeDetect) else "cancel"
    return f"{kind} from={packet.sender} ring={ring_text(packet.ring)}"


def datagram_line(data: bytes) -> str:
    """Format the packet in `data`, or the reason why it is malformed."""
    try:
        return " + ".join(packet_line(decode_packet(packet)) for packet in unbundled(data))
    except BadPacket as error:
        return f"no packet ({error.reason}), {len(data)} bytes"


def effect_line(effect: NodeEffect) -> str:
    """Format an effect (a node's request to send, store, log or exit) as one line of a trace."""
    if isinstance(effect, Broadcast):
        return f"to all: {datagram_line(effect.data)}"
    if isinstance(effect, Unicast):
        return f"to {effect.nodeid}: {datagram_line(effect.data)}"
    if isinstance(effect, SendNow):
        return f"send a control datagram of {len(effect.data)} bytes to {effect.address or 'all nodes'} immediately"
    if isinstance(effect, PersistRingSeq):
        return f"persist ring number {effect.seq}"
    if isinstance(effect, ProbeHosts):
        return f"ask the machines of {nodes_text(effect.nodes)}"
    if isinstance(effect, LastWill):
        return f"keep the last will: {datagram_line(effect.data) if effect.data else 'none'}"
    if isinstance(effect, Log):
        return f"log {effect.level} {effect.subsystem}: {effect.text}"
    if isinstance(effect, PersistFile):
        return f"persist file {effect.name}, {len(effect.data)} bytes"
    if isinstance(effect, ReadConfiguration):
        return "read the configuration"
    if isinstance(effect, LookForKey):
        return "look for another key"
    if isinstance(effect, ReopenLogs):
        return "reopen the logs"
    if isinstance(effect, UseNodelist):
        return f"use the nodelist {nodes_text(tuple(node.nodeid for node in effect.configuration.nodes))}"
    if isinstance(effect, ConfigureLogs):
        return "configure the logs"
    if isinstance(effect, CheckConfiguration):
        return f"check a configuration, {len(effect.text)} characters"
    if isinstance(effect, StoreChange):
        return f"store {effect.name}, {len(effect.data)} bytes"
    if isinstance(effect, WriteConfiguration):
        return f"write the configuration, {len(effect.text)} characters"
    if isinstance(effect, AskWitness):
        action = effect.request.action.name.lower()
        return f"to the witness: {action}, based on revision {effect.request.number} of its state"
    assert isinstance(effect, Exit)
    return f"exit {effect.status}: {effect.reason}"


def configuration_line(change: RingMembership) -> str:
    """Format a ring membership change as one line: its kind, ring id, members, and the nodes that joined or left."""
    parts = [f"{change.kind.value} {ring_text(change.ring)} members={nodes_text(change.members)}"]
    if change.joined:
        parts.append(f"joined={nodes_text(change.joined)}")
    if change.left:
        parts.append(f"left={nodes_text(change.left)}")
    return " ".join(parts)


def state_line(core: Core) -> str:
    """Format the ring's state: the installed and proposed membership, and the progress of ordering."""
    parts = [
        f"{core.membership.state.value} ring={ring_text(core.membership.ring)} memb={nodes_text(core.membership.memb)}"
    ]
    if tuple(sorted(core.membership.proc)) != core.membership.memb or core.membership.failed:
        parts.append(
            f"proc={nodes_text(sorted(core.membership.proc))} failed={nodes_text(sorted(core.membership.failed))}"
        )
    parts.append(f"aru={core.ordering.aru} high={core.ordering.high} delivered={core.ordering.high_delivered}")
    if core.sequencing.term.sequencer:
        parts.append(f"sequencer={core.sequencing.term.sequencer}")
    if core.membership.saved:
        parts.append(f"old={ring_text(core.membership.old_ring)}:{core.ordering.old_aru}/{core.ordering.old_high}")
    return " ".join(parts)


def timers_line(core: Core) -> str:
    """Format the running timers with their remaining milliseconds."""
    timers = {
        "token": core.ordering.token_deadline,
        "retransmit": core.ordering.retransmit_deadline,
        "hold": core.ordering.hold_deadline,
        "merge": core.membership.merge_deadline,
        "join": core.membership.join_deadline,
        "consensus": core.membership.consensus_deadline,
        "heartbeat": core.ordering.heartbeat_deadline,
        "sequencing": max(core.now, core.sequencing.deadline),
    }
    parts = [f"{name}={(deadline - core.now) * 1000:.0f}ms" for name, deadline in timers.items() if deadline != inf]
    return " ".join(parts) or "-"


def _token_line(token: OrfToken) -> str:
    aru = "-" if token.aru == _UNSET else f"{token.aru}"
    parts = [f"token ring={ring_text(token.ring)} visit={token.token_seq} seq={token.seq} aru={aru}"]
    if token.aru_addr:
        parts.append(f"by={token.aru_addr}")
    if token.rtr_list:
        parts.append(f"rtr={','.join(str(seq) for _, seq in token.rtr_list)}")
    if token.retrans_flg:
        parts.append("retrans")
    if marks_of(token.target) & MARK_IDLE:
        parts.append("idle")
    if marks_of(token.target) & MARK_OBJECTIONS:
        parts.append("objection")
    return " ".join(parts)


def _mcast_line(message: Mcast) -> str:
    parts = [f"mcast ring={ring_text(message.ring)} seq={message.seq} from={message.system_from}"]
    if message.sender != message.system_from:
        parts.append(f"resent by={message.sender}")
    if message.encapsulated == ENCAPSULATED:
        parts.append(f"holds [{_old_message_text(message.payload)}]")
    elif message.guarantee == GUARANTEE_APPOINTMENT:
        parts.append(f"appoints {int.from_bytes(message.payload[:4], 'little') or 'the token'}")
    else:
        parts.append("safe" if message.guarantee == GUARANTEE_SAFE else "agreed")
        parts.append(f"{len(message.payload)} bytes")
    return " ".join(parts)


def _old_message_text(payload: bytes) -> str:
    """Format the old ring's message that is encapsulated in a recovery message."""
    # Only one level of encapsulation is unwrapped.
    try:
        inner = decode_packet(payload)
    except BadPacket as error:
        return f"no packet ({error.reason})"
    if isinstance(inner, Submission):
        return f"submission from={inner.sender} stamp={inner.stamp}"
    if not isinstance(inner, Mcast):
        return "no message"
    if inner.guarantee == GUARANTEE_RECORD:
        return "member record"
    return f"ring={ring_text(inner.ring)} seq={inner.seq} from={inner.system_from}"


def _entry_text(entry: CommitEntry) -> str:
    flag = "" if entry.received_flg else "!"
    return f"{ring_text(entry.ring)}:{entry.aru}{flag}" if entry.ring.seq else "-"
