"""The health checks of the ring, quorum, clocks, versions and clients. They evaluate collected data and do no I/O."""

from typing import Final

from totemd.diagnosis.detector_messages import forming_text
from totemd.diagnosis.health.model import Measured, Observation, Outcome
from totemd.diagnosis.witness import spare_votes, standby_note, witness_fault
from totemd.errors import printable
from totemd.limits import CLIENT_BACKLOG_BYTES_MAX
from totemd.services.history.event_texts import listed

CLOCK_SKEW_S: Final = 10.0
SLOW_CLIENT_BYTES: Final = CLIENT_BACKLOG_BYTES_MAX // 2
SLOW_CLIENT_SHARE: Final = 0.1
"""A client is named as slow if its backlog is at least this fraction of the largest one."""

_NO_PROVIDER: Final = Observation(Outcome.NOT_APPLICABLE, "no quorum provider is configured")


def _daemon_too_old(text: str) -> Observation:
    return Observation(Outcome.UNKNOWN, text, "upgrade and restart the daemon")


def ring_progress(state: Measured) -> Observation:
    """Check that the ring delivers messages."""
    if state.delivery.outcome is not Outcome.FAILED:
        return state.delivery
    text = f"the ring is stalled: {state.delivery.evidence}; {forming_text(state.status) or 'the cause is unknown'}"
    advice = "test the network: run `totemctl cluster doctor` on two nodes at once"
    return Observation(Outcome.FAILED, text, advice, state.status.sync_waits_for)


def quorum_margin(state: Measured) -> Observation:
    """Check that the cluster would keep quorum if any one member failed.

    The check does not apply to clusters that cannot survive such a failure even with all votes present.
    """
    status, votes = state.status, state.status.votes
    if status.provider is None:
        return _NO_PROVIDER
    if not status.quorate:
        return Observation(Outcome.NOT_APPLICABLE, "there is no quorum")
    if status.witness is not None and status.witness.state == "observer":
        return Observation(Outcome.NOT_APPLICABLE, status.witness.message)
    vote_summary = f"{votes.total} of {votes.expected} votes present, {votes.quorum} needed{standby_note(status)}"
    essential = tuple(member.nodeid for member in status.members if member.votes > spare_votes(status))
    if not essential:
        return Observation(Outcome.PASSED, f"quorum would survive the failure of any one node: {vote_summary}")
    if status.witness is not None and (holder := status.witness.holder) is not None:
        text = (
            f"the cluster depends on node {holder}, which continued alone with the witness's vote: "
            f"recent changes to the shared files may exist only on node {holder}"
        )
        advice = "keep the surviving node running, start totemd and totemd-files on the other node, and let it catch up"
        return Observation(Outcome.FAILED, text, advice)
    if votes.total >= votes.expected:
        return Observation(
            Outcome.NOT_APPLICABLE,
            f"even with all votes present, the failure of one node can cause loss of quorum: {vote_summary}",
        )
    text = f"one more node failure can cause loss of quorum: {vote_summary}"
    return Observation(Outcome.FAILED, text, "restore the missing votes before you stop any node")


def quorum_device(state: Measured) -> Observation | list[Observation]:
    """Check that a configured quorum device votes for every member."""
    status = state.status
    if status.provider is None:
        return _NO_PROVIDER
    if status.vitals is None:
        return _daemon_too_old("the daemon is too old to report the quorum device")
    devices = {each.nodeid: each.state for each in status.vitals.member_devices}
    devices[status.nodeid] = status.vitals.quorum_device
    if set(devices.values()) == {"none"}:
        return Observation(Outcome.NOT_APPLICABLE, "no quorum device is configured")
    reasons = {
        "unregistered": "corosync-qdevice is not running",
        "unresponsive": "corosync-qdevice has stopped polling the daemon, or has no connection to qnetd",
        "not_voting": "qnetd is unreachable or votes for another partition, or the heuristics fail",
    }
    advice = "on that node, check `systemctl status corosync-qdevice` and `corosync-qdevice-tool -s`"
    found = []
    for fault in sorted(set(devices.values()) - {"none", "voting"}):
        nodes = tuple(sorted(nodeid for nodeid, device in devices.items() if device == fault))
        text = f"the quorum device casts no vote for {listed(nodes)}: {reasons.get(fault, fault)}"
        found.append(Observation(Outcome.FAILED, text, advice, nodes))
    return found or Observation(Outcome.PASSED, "the quorum device casts its vote")


def witness(state: Measured) -> Observation:
    """Check that this node can use the witness (a two-node cluster's tie-breaker) for quorum and file writes."""
    seen, me = state.status.witness, (state.status.nodeid,)
    if seen is None:
        return Observation(Outcome.NOT_APPLICABLE, "no witness is configured")
    if seen.state == "observer":
        return Observation(Outcome.NOT_APPLICABLE, seen.message)
    if fault := witness_fault(seen):
        return Observation(Outcome.FAILED, *fault, me)
    if not seen.reachable:
        return Observation(Outcome.UNKNOWN, seen.message)
    if not seen.covers_files and state.store is not None and len(state.store.copies) > 1:
        text = (
            "shared files cannot be written or locks acquired if either node fails, "
            "because totemd-files has not registered with the witness on both nodes"
        )
        advice = "make sure that both nodes run an up-to-date totemd-files; see totemctl files status"
        return Observation(Outcome.FAILED, text, advice, me)
    return Observation(Outcome.PASSED, f"the witness at {seen.address} answers")


def clock_skew(state: Measured) -> Observation:
    """Check that the members' wall clocks agree.

    A clock counts as skewed if it differs by more than CLOCK_SKEW_S seconds from at least half of the measured clocks.
    """
    offsets, errors = {state.status.nodeid: 0.0}, {state.status.nodeid: 0.0}
    for member in state.status.members:
        hearing = member.hearing
        if hearing is not None and hearing.clock_offset_s is not None and hearing.clock_error_s is not None:
            offsets[member.nodeid], errors[member.nodeid] = hearing.clock_offset_s, hearing.clock_error_s
    if len(offsets) == 1:
        return Observation(Outcome.NOT_APPLICABLE, "no other member's clock has been measured")
    skewed = {}
    for node in sorted(offsets):
        gaps = {other: offsets[node] - offsets[other] for other in offsets}
        certain = [gap for other, gap in gaps.items() if abs(gap) - errors[node] - errors[other] > CLOCK_SKEW_S]
        if 2 * len(certain) >= len(offsets):
            skewed[node] = sorted(certain)[len(certain) // 2]
    spread_s = max(offsets[n] + errors[n] for n in offsets) - min(offsets[n] - errors[n] for n in offsets)
    if not skewed:
        return Observation(Outcome.PASSED, f"the clocks of {len(offsets)} members differ by at most {spread_s:.3f} s")
    if 2 * len(skewed) >= len(offsets):
        text = (
            f"the clocks of {listed(tuple(skewed))} differ by up to {spread_s:.0f} s; "
            "cannot tell which clock is wrong, because no majority agrees on the time"
        )
    else:
        text = "; ".join(
            f"the clock of node {node} is {abs(gap):.0f} s {'ahead of' if gap > 0 else 'behind'} the others"
            for node, gap in skewed.items()
        )
    advice = "check the time synchronization on the affected nodes (timedatectl, chronyc tracking)"
    return Observation(Outcome.FAILED, f"clock skew: {text}", advice, tuple(skewed))


def versions(state: Measured) -> Observation:
    """Check that all members run the same totemd version, ignoring those that do not report a version."""
    members = state.status.members
    found = sorted({member.version for member in members if member.version})
    if not found:
        return Observation(Outcome.NOT_APPLICABLE, "no member reports its totemd version")
    text = "; ".join(f"{each} on {listed(tuple(m.nodeid for m in members if m.version == each))}" for each in found)
    if len(found) == 1:
        return Observation(Outcome.PASSED, text)
    return Observation(Outcome.FAILED, f"the members run different versions: {text}", "complete the rolling upgrade")


def slow_clients(state: Measured) -> Observation:
    """Check that the daemon's clients read their events."""
    vitals = state.status.vitals
    if vitals is None:
        return _daemon_too_old("the daemon is too old to report slow clients")
    text = f"{vitals.client_backlog_bytes} bytes are queued for the daemon's clients"
    if vitals.client_backlog_bytes < SLOW_CLIENT_BYTES:
        return Observation(Outcome.PASSED, text)
    # A client that keeps up can also have some output queued at this moment.
    largest_bytes = max((each.backlog_bytes for each in vitals.client_backlogs), default=0)
    named = [
        f"{printable(each.name) or 'an unnamed client'} (pid {each.pid}) is {each.backlog_bytes / 2**20:.1f} MiB behind"
        for each in vitals.client_backlogs
        if each.backlog_bytes >= largest_bytes * SLOW_CLIENT_SHARE
    ]
    text = ", ".join(named) or text
    advice = "check whether the client is stopped or overloaded (ps -l PID), and resume or restart it"
    return Observation(Outcome.FAILED, f"clients read too slowly: {text}", advice, (state.status.nodeid,))
