"""The health checks of the ring, quorum, clocks and versions. They evaluate collected data and do no I/O."""

from typing import Any, Final

from totemd.diagnosis.causes import with_ruled_out
from totemd.diagnosis.detector_messages import forming_text
from totemd.diagnosis.finding import Finding, found, not_applicable, passed, unknown
from totemd.diagnosis.health.model import Measured
from totemd.diagnosis.witness import members_witness_fault, standby_note
from totemd.errors import printable
from totemd.ids import NodeId
from totemd.releases import PREVIOUS, WITNESS_ID, program_list

CLOCK_SKEW_S: Final = 10.0

_CANNOT_WRITE: Final = ("state_missing", "state_read_only", "state_unwritable", "state_failing")

NO_PROVIDER: Final = not_applicable("no quorum provider is configured")


def ring_progress(state: Measured) -> Finding:
    """Check that the ring delivers messages."""
    if not state.delivery.failed:
        return state.delivery
    status, forming = state.status, forming_text(state.status) or "the cause is unknown"
    stall = found("ring_progress", status.sync_waits_for, symptom=state.delivery, forming=forming, involves=())
    return with_ruled_out(stall, status)


def quorum_margin(state: Measured) -> Finding:
    """Check that the cluster would keep quorum if any one member failed.

    The check does not apply to clusters that cannot survive such a failure even with all votes present.
    """
    status, votes = state.status, state.status.votes
    if status.provider is None:
        return NO_PROVIDER
    if not status.quorate:
        return not_applicable("there is no quorum")
    if status.witness is not None and status.witness.state == "observer":
        return not_applicable(status.witness.message)
    voters = state.voters
    fault = members_witness_fault(status, state.host_facts)
    note = "" if fault else standby_note(status)
    vote_summary = f"{votes.total} of {votes.expected} votes present, {votes.quorum} needed{note}"
    members = [member.nodeid for member in status.members]
    if all(voters.quorum_without([nodeid]).kept for nodeid in members):
        failing = _without_disk(state)
        if failing and not all(voters.quorum_without({nodeid, *failing}).kept for nodeid in members):
            return found("quorum_margin.disk", failing)
        return passed(f"quorum would survive the failure of any one node: {vote_summary}")
    if status.witness is not None and (holder := status.witness.holder) is not None:
        behind = tuple(member.nodeid for member in status.members if member.votes and member.nodeid != holder)
        if not behind:
            return found("quorum_margin.witness", holder=holder)
        return found("quorum_margin.behind", holder=holder, behind=behind, involves=() if fault else behind)
    if not fault and any(host.witness and host.witness.state == "connecting" for host in state.host_facts.values()):
        return unknown("a node that has just started has yet to reach the witness")
    if votes.total >= votes.expected:
        return not_applicable(
            f"even with all votes present, the failure of one node can cause loss of quorum: {vote_summary}",
        )
    return found("quorum_margin", summary=vote_summary)


def _without_disk(state: Measured) -> tuple[NodeId, ...]:
    """Return the members whose daemon cannot write, and so may have to leave."""
    hosts = state.host_facts.items()
    return tuple(nodeid for nodeid, host in hosts if any(fault.kind in _CANNOT_WRITE for fault in host.faults))


def quorum_device(state: Measured) -> Finding | list[Finding]:
    """Check that a configured quorum device votes for every member."""
    status = state.status
    if status.provider is None:
        return NO_PROVIDER
    if status.vitals is None:
        return unknown("the daemon has not reported on the quorum device")
    devices = {each.nodeid: each.state for each in status.vitals.member_devices}
    devices[status.nodeid] = status.vitals.quorum_device
    if set(devices.values()) == {"none"}:
        return not_applicable("no quorum device is configured")
    reasons = {
        "unregistered": "corosync-qdevice is not running",
        "unresponsive": "corosync-qdevice has stopped polling the daemon, or has no connection to qnetd",
        "not_voting": "qnetd is unreachable or votes for another partition, or the heuristics fail",
    }
    faults = []
    for fault in sorted(set(devices.values()) - {"none", "voting"}):
        nodes = tuple(sorted(nodeid for nodeid, device in devices.items() if device == fault))
        faults.append(found("quorum_device", nodes, state=fault, reason=reasons.get(fault, fault)))
    return faults or passed("the quorum device casts its vote")


def witness(state: Measured) -> Finding:
    """Check that both nodes can use the witness (a two-node cluster's tie-breaker) for quorum and file writes."""
    seen, me = state.status.witness, (state.status.nodeid,)
    if seen is None:
        return not_applicable("no witness is configured")
    if fault := members_witness_fault(state.status, state.host_facts):
        return fault
    if seen.state == "observer":
        return not_applicable(seen.message)
    if not seen.reachable:
        return unknown(seen.message)
    if not seen.covers_files and state.store is not None and len(state.store.copies) > 1:
        return found("witness.files", me)
    return passed(f"the witness at {seen.address} answers")


def clock_skew(state: Measured) -> Finding:
    """Check that the members' wall clocks agree.

    A clock counts as skewed if it differs by more than CLOCK_SKEW_S seconds from at least half of the measured clocks.
    """
    offsets, errors = {state.status.nodeid: 0.0}, {state.status.nodeid: 0.0}
    for member in state.status.members:
        hearing = member.hearing
        if hearing is not None and hearing.clock_offset_s is not None and hearing.clock_error_s is not None:
            offsets[member.nodeid], errors[member.nodeid] = hearing.clock_offset_s, hearing.clock_error_s
    if len(offsets) == 1:
        return not_applicable("no other member's clock has been measured")
    skewed = {}
    for node in sorted(offsets):
        gaps = {other: offsets[node] - offsets[other] for other in offsets}
        certain = [gap for other, gap in gaps.items() if abs(gap) - errors[node] - errors[other] > CLOCK_SKEW_S]
        if 2 * len(certain) >= len(offsets):
            skewed[node] = sorted(certain)[len(certain) // 2]
    spread_s = max(offsets[n] + errors[n] for n in offsets) - min(offsets[n] - errors[n] for n in offsets)
    if not skewed:
        return passed(f"the clocks of {len(offsets)} members differ by at most {spread_s:.3f} s")
    if 2 * len(skewed) >= len(offsets):
        return found("clock_skew.no_majority", tuple(skewed), seconds=spread_s)
    clocks = [
        found(f"step.{'ahead' if gap > 0 else 'behind'}", (node,), gap_s=abs(gap)) for node, gap in skewed.items()
    ]
    return found("clock_skew", tuple(skewed), clocks=clocks)


def versions(state: Measured) -> Finding:
    """Check that all programs have the same version, present or not, and that no upgrade has skipped a release."""
    cluster = state.status.cluster_version
    if cluster and (too_old := cluster.too_old()):
        nodes = tuple(program.nodeid for program in too_old)
        return found("versions.skipped", nodes, programs=printable(program_list(too_old)), previous=str(PREVIOUS))
    if cluster and (gone_back := cluster.older_than(cluster.release)):
        return found("versions.gone_back", version=cluster.version, programs=printable(program_list(gone_back)))
    members = state.status.members
    running = sorted({member.version for member in members if member.version})
    if not running:
        return not_applicable("no member reports its totemd version")
    each = [found("step.version", tuple(m.nodeid for m in members if m.version == v), version=v) for v in running]
    if len(each) > 1:
        return found("versions", versions=each)
    if cluster is None:
        return passed(each[0].sentence)
    behind = cluster.older_than(cluster.newest)
    if not behind:
        return passed(each[0].sentence)
    facts: dict[str, Any] = {"version": cluster.version, "programs": printable(program_list(behind))}
    if any(program.is_present for program in behind):
        return found("versions.held_back", **facts)
    absent = tuple(program.nodeid for program in behind if program.nodeid != WITNESS_ID)
    if not absent:
        return found("versions.absent_witness", **facts)
    return found("versions.absent", absent, **facts)
