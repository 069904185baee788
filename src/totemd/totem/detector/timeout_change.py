"""Changes the failure timeout of the installed ring (protocol/, chapter "Quorum lease", [LEASE-13]).

A grant by token does not state its length, so no member may ever count it for longer than another promises it. Each
member therefore first makes the changes that are safe by themselves: it counts for less time, or promises for more. The
opposite changes wait until all members have said that they are ready. Grants that were made earlier keep their length.
"""

from math import inf

from totemd.ids import NodeId
from totemd.totem.core import Core
from totemd.totem.detector.timing import Timing
from totemd.totem.membership.state import State
from totemd.totem.ordering import hold


def target_s(core: Core) -> float:
    """Return the longest of the members' failure timeouts, or 0 in a ring without a lease."""
    return max(core.detector.timeouts.values(), default=0.0)


def wanted(core: Core, sender: NodeId, ring_seq: int, timeout_s: float) -> None:
    """Take a member's new failure timeout. If that changes the ring's, begin a round."""
    detector, agreement = core.detector, core.detector.agreement
    if not _is_current(core, sender, ring_seq):
        return
    before_s = target_s(core)
    detector.timeouts[sender] = timeout_s
    after_s = target_s(core)
    if after_s == before_s:
        return
    agreement.round += 1
    agreement.unready = set(detector.timeouts)
    agreement.agreed_at = inf
    if after_s < detector.timing.timeout_s:
        _put_in_force(core, after_s)


def prepare(core: Core) -> bool:
    """Return whether this node is ready for the timeout of the open round. If not, call again later."""
    detector, timeout_s = core.detector, target_s(core)
    assert core.membership.state is State.OPERATIONAL, "the token belongs to another ring"
    assert detector.timing.timeout_s <= timeout_s, "grants are counted for too long"
    if timeout_s <= detector.agreement.promised_s:
        return True
    # This node's own setting is no substitute for the stored bound: it may not be in the file at a restart.
    if timeout_s > detector.stored_bound_s:
        detector.voting.store_bound(timeout_s)
        return False
    promise(core, timeout_s)
    return True


def ready(core: Core, sender: NodeId, ring_seq: int, number: int) -> None:
    """Record that a member is ready in round `number`. The last one ends the round."""
    detector, agreement = core.detector, core.detector.agreement
    if not _is_current(core, sender, ring_seq) or number != agreement.round or sender not in agreement.unready:
        return
    agreement.unready.remove(sender)
    if agreement.unready:
        return
    timeout_s = target_s(core)
    promise(core, timeout_s)
    if timeout_s > detector.timing.timeout_s:
        agreement.agreed_at = core.now
        hold.hurry(core)


def finish_raise(core: Core) -> None:
    """Put a longer timeout in force. Call this when the token ends a rotation that began after the agreement.

    Not sooner, because the detector's timers expect that the last rotation has brought grants of the full length.
    """
    core.detector.agreement.agreed_at = inf
    _put_in_force(core, target_s(core))


def promise(core: Core, timeout_s: float) -> None:
    """From now on, make promises by token for the failure timeout `timeout_s`."""
    agreement = core.detector.agreement
    if timeout_s < agreement.promised_s:
        agreement.longer_until = longest_promise_until(core)
    agreement.promised_s = timeout_s
    core.detector.lease.promise_for(_lease_s(core, timeout_s))


def longest_promise_until(core: Core) -> float:
    """Return until when a member may count a grant of usual length that it holds now, whichever timeout it uses."""
    agreement = core.detector.agreement
    return max(agreement.longer_until, core.now + _lease_s(core, agreement.promised_s))


def follow_own_timeout(core: Core) -> None:
    """Use this node's reloaded timeout at once, if it has no ring with a lease."""
    detector, timeout_s = core.detector, core.parameters.silence_s
    if timeout_s and not detector.timeouts:
        detector.use_timing(timeout_s, max(1, len(core.membership.memb)), len(detector.voting.votes()))


def _is_current(core: Core, sender: NodeId, ring_seq: int) -> bool:
    # A message can wait in the send queue for the next ring. While a ring ends, members deliver different messages.
    detector = core.detector
    return core.membership.state is State.OPERATIONAL and ring_seq == detector.ring.seq and sender in detector.timeouts


def _put_in_force(core: Core, timeout_s: float) -> None:
    detector = core.detector
    assert timeout_s <= detector.agreement.promised_s, "grants would be counted for longer than they are promised"
    core.log("notice", f"the ring's failure timeout is now {timeout_s:g} s instead of {detector.timing.timeout_s:g} s")
    detector.use_timing(timeout_s, len(core.membership.memb), len(detector.voting.votes()))
    detector.lease.count_for(detector.timing.lease_s)


def _lease_s(core: Core, timeout_s: float) -> float:
    return Timing(timeout_s, len(core.membership.memb)).lease_s
