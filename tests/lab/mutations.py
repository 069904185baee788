"""Faults planted in production code, to prove that the simulator and its checkers find them.

A mutation rewrites a piece of one function's source; where that piece is no longer found, the mutation has to follow
the code. Each mutation has a schedule file that exposes it; `tests/sim/find_schedules.py` finds new ones.
"""

import inspect
import re
import sys
import textwrap
from collections.abc import Callable
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

import totemd.files.core.extensions
import totemd.files.core.leases
import totemd.files.core.notes
import totemd.files.core.reads.committed
import totemd.files.core.reads.waiting
import totemd.files.core.replica
import totemd.files.core.round
import totemd.files.core.state
import totemd.files.core.state_transfer
import totemd.files.core.witness
import totemd.files.core.writes.commits
import totemd.groups.layer
import totemd.groups.packing
import totemd.groups.reassembly
import totemd.knet.choice
import totemd.knet.link
import totemd.knet.peer
import totemd.managed.departure
import totemd.managed.witness
import totemd.node.host
import totemd.node.nodelist.in_force
import totemd.node.presence
import totemd.node.voting
import totemd.node.witness.exchange
import totemd.node.witness.replica
import totemd.node.witness.service
import totemd.services.changes.attempts
import totemd.services.changes.majorities
import totemd.services.changes.service
import totemd.services.changes.witness
import totemd.services.cpg.service
import totemd.services.votequorum.arithmetic
import totemd.services.votequorum.electorate
import totemd.services.votequorum.rules
import totemd.services.votequorum.service
import totemd.services.votequorum.ties
import totemd.sync.engine
import totemd.totem.detector.blame
import totemd.totem.detector.grants
import totemd.totem.detector.heartbeats
import totemd.totem.detector.lease
import totemd.totem.detector.quarantine
import totemd.totem.detector.state
import totemd.totem.detector.verdicts
import totemd.totem.membership.commit
import totemd.totem.membership.farewell
import totemd.totem.membership.gather
import totemd.totem.membership.install
import totemd.totem.membership.last_will
import totemd.totem.membership.merging
import totemd.totem.membership.recovery
import totemd.totem.membership.state
import totemd.totem.membership.stored_number
import totemd.totem.ordering.delivery
import totemd.totem.ordering.fast_messages
import totemd.totem.ordering.hold
import totemd.totem.ordering.token
import totemd.totem.ring
from simulator.schedules.faults import PRESETS, Faults
from totemd.ha.core.guests import handover
from totemd.ha.core.guests.arrival import Arrival
from totemd.ha.core.lifecycle import blame, promises, publishing
from totemd.ha.core.lifecycle.context import Context
from totemd.ha.core.lifecycle.leaving import Leaving
from totemd.ha.core.lifecycle.operation import Operation
from totemd.ha.core.lifecycle.service import Service
from totemd.ha.core.lifecycle.waits import StopWait
from totemd.ha.core.node.daemon_restart import DaemonRestart
from totemd.ha.core.node.runner import Runner
from totemd.ha.core.node.shutdown import Shutdown as RunnerShutdown
from totemd.ha.core.placing.risks import reasons_of, required_proof
from totemd.ha.core.placing.suspension import kept_by_owner
from totemd.ha.core.power.fencing import Fencer
from totemd.ha.core.power.switching import joint_answer
from totemd.node.contenders import Contenders
from totemd.ownership.rules import Ownership, Terms
from totemd.totem.ordering import flow, gaps, old_ring
from totemd.totem.ordering.state import Ordering
from totemd.totem.sequencing import fallback, pacing, progress, sequencer, submitting, terms

if TYPE_CHECKING:
    from collections.abc import Iterator

totem, groups, services = totemd.totem, totemd.groups, totemd.services
Membership = totem.membership.state.Membership
Ring = totem.ring.Ring
Lease = totem.detector.lease.Lease
Exchange = totemd.node.witness.exchange.Exchange
WitnessService = totemd.node.witness.service.WitnessService

SCHEDULES = Path(__file__).parents[1] / "sim"


@dataclass(frozen=True)
class Mutation:
    """A fault, and the properties of which at least one must detect it.

    `seeds`, `faults`, `nodes` and `detector` only guide the search for a new schedule.
    """

    name: str
    function: Any
    """A module's function, or a class's method or property."""
    old: str
    new: str
    finds: tuple[str, ...]
    seeds: int = 100
    faults: Faults = PRESETS["all"]
    nodes: tuple[int, int] = (2, 5)
    environment: Callable[[pytest.MonkeyPatch], None] | None = None
    """A patch that lets the fault take effect, but is not a fault itself."""
    schedule: str = ""
    """A purpose-written schedule in tests/sim, for a fault that generated schedules seldom expose."""
    detector: bool = True
    """False: play with `silence 0`, for a fault that the failure detector works around."""

    @property
    def path(self) -> Path:
        """The schedule file that exposes the fault. A generated one is named after the fault."""
        words = re.findall(r"\w+", self.name.lower().replace("'", ""))
        stem = "-".join(word for word in words if word not in ("a", "an", "the", "is", "are"))
        return SCHEDULES / (self.schedule or f"planted/generated/{stem}.txt")

    @property
    def package(self) -> str:
        """The package that the fault is planted in."""
        parts = str(_code_of(self.function).__module__).split(".")
        return parts[2] if parts[1] == "services" else "ring" if parts[1] == "totem" else parts[1]


def _code_of(function: Any) -> Any:
    return function.fget if isinstance(function, property) else function


def rewritten(function: Any, old: str, new: str) -> Any:
    """The function with `old` in its source, which must be there once, replaced by `new`."""
    source = textwrap.dedent(inspect.getsource(function))
    if source.count(old) != 1:
        raise LookupError(f"{function.__qualname__} has {old!r} {source.count(old)} times")
    names: dict[str, Any] = {}
    exec(compile(source.replace(old, new), f"<mutated {function.__qualname__}>", "exec"), function.__globals__, names)
    return names[function.__name__]


def plant(mutation: Mutation, patch: pytest.MonkeyPatch) -> None:
    """Patch the mutated function in wherever the original is bound to its name."""
    original = _code_of(mutation.function)
    # A getter's source includes its decorator, so it comes back as a property.
    mutated = rewritten(original, mutation.old, mutation.new)
    owner, _, name = original.__qualname__.rpartition(".")
    if owner:
        patch.setattr(original.__globals__[owner], name, mutated)
        return
    for path, module in list(sys.modules.items()):
        if path.startswith(("totemd.", "simulator.")) and getattr(module, name, None) is original:
            patch.setattr(module, name, mutated)


@contextmanager
def planted(mutation: Mutation, *, fault: bool = True) -> Iterator[None]:
    """Apply the mutation, or only its environment if `fault` is false."""
    with pytest.MonkeyPatch.context() as patch:
        if mutation.environment is not None:
            mutation.environment(patch)
        if fault:
            plant(mutation, patch)
        yield


def _small_window(patch: pytest.MonkeyPatch) -> None:
    """Shrink the window of live messages so that senders reach its limit."""
    patch.setattr(totem.ordering.token, "SEQUENCE_WINDOW", 96)
    patch.setattr(sys.modules["totemd.totem.ordering.window"], "SEQUENCE_WINDOW", 96)


def _no_ordering_invariants(patch: pytest.MonkeyPatch) -> None:
    """Keep a node's own assertions from ending it before a checker has seen the fault."""
    patch.setattr(Ordering, "check", lambda ordering, operational: None)


def _no_second_sending(patch: pytest.MonkeyPatch) -> None:
    """Resume a half-sent message instead of restarting it, as corosync does. This alone hurts only joiners."""
    patch.setattr(Ring, "restart_unfinished", lambda ring, preface: None)


def _not_held(patch: pytest.MonkeyPatch) -> None:
    """Stop the groups layer from deferring messages during synchronization, so only cpg holds them back."""
    host = totemd.node.host.ServiceHost
    mutated = rewritten(host.multicast, "after_sync=not self._registry.sync.collecting", "after_sync=False")
    patch.setattr(host, "multicast", mutated)


def _no_verdicts(patch: pytest.MonkeyPatch) -> None:
    """Disable the detector's evictions, or an isolated node would drop quorum by installing its own ring."""
    patch.setattr(totem.detector.verdicts, "judge", lambda core, peers, late: inf)


def _lease_alone(patch: pytest.MonkeyPatch) -> None:
    """Like `_no_verdicts`, but a majority also forms a ring without waiting for its grants to expire.

    Only the lease then prevents an overlap.
    """
    _no_verdicts(patch)
    patch.setattr(totem.detector.grants, "waits_until", lambda core, candidates: -inf)


def _token_defers_the_timer(patch: pytest.MonkeyPatch) -> None:
    """A token that has waited during a stall resets the detector's overdue timer, which would check the lease too."""
    detector = totem.detector.state.Detector
    patch.setattr(detector, "note_progress", rewritten(detector.note_progress, " and now < self.deadline", ""))


CHANGE_OF_SIDES = "regressions/overlap-after-crash-and-change-of-sides.txt"

HARD = Faults(
    loss_max=0.15, late_max=0.2, counts=(6, 14), partitions=4, crashes=4, pauses=2, losses=3, ghosts=2, chokes=2
)
"""Faults under which nearly every ring ends with missing messages, and recoveries are interrupted."""

PARTED_FILES = replace(PRESETS["partitions"], files=True)
"""Replicas leave and return during writes, with no other faults."""

LOCKS = PRESETS["locks"]
TWO_HOLDERS = ("a lock is one's at a time",)
NO_FAILOVER = ("a lock fails over",)

LOST = ("self-delivery", "all delivered", "settles", "no gaps", "virtual synchrony")
"""The properties that detect message loss."""

STUCK = ("one ring", "settles", "all delivered")
"""The properties that detect a ring that does not form or makes no progress."""


def _ownership(name: str, function: Any, old: str, new: str, case: str, finds: str = "one owner") -> Mutation:
    return Mutation(name, function, old, new, (finds,), schedule=f"planted/service-{case}.txt")


def _sequencer(name: str, function: Any, old: str, new: str, case: str, finds: tuple[str, ...]) -> Mutation:
    return Mutation(name, function, old, new, finds, schedule=f"planted/sequencer-{case}.txt")


_machines = partial(Mutation, faults=PRESETS["machines"], nodes=(3, 5))
_lease = partial(Mutation, finds=("no overlap",))
_files = partial(Mutation, faults=PRESETS["files"], nodes=(3, 5))
_parted_files = partial(Mutation, faults=PARTED_FILES, nodes=(3, 5))
_witnessed_files = partial(Mutation, faults=replace(PRESETS["witness"], files=True))
_locks = partial(Mutation, faults=LOCKS, nodes=(3, 3))
_witness = partial(Mutation, faults=PRESETS["witness"])
_knet = partial(Mutation, faults=PRESETS["links"])

MUTATIONS = (
    # The ring: ordering
    Mutation(
        "a hole is skipped: delivery before aru",
        totem.ordering.delivery.deliver,
        "message = items.get(ordering.high_delivered + 1)\n",
        "message = items.get(ordering.high_delivered + 1)\n"
        "        if message is None and ordering.high > ordering.high_delivered + 1:\n"
        "            ordering.high_delivered += 1\n"
        "            continue\n",
        ("no gaps", "self-delivery", "virtual synchrony"),
        environment=_no_ordering_invariants,
        schedule="planted/lost-message.txt",
    ),
    Mutation(
        "SAFE is treated as AGREED",
        totem.ordering.delivery.deliver,
        "message.guarantee == GUARANTEE_SAFE and",
        "False and",
        ("safe delivery",),
    ),
    Mutation(
        "safe after one rotation instead of two",
        totem.ordering.delivery.note_received_by_all,
        "min(ordering.last_aru, token_aru)",
        "token_aru & 0x7FFFFFFF",
        ("safe delivery", *LOST),
        seeds=300,
        faults=HARD,
    ),
    Mutation(
        "messages are released before all members have them",
        totem.ordering.delivery.note_received_by_all,
        "min(stable, ordering.high_delivered)",
        "ordering.high_delivered",
        LOST,
    ),
    Mutation(
        "the token's aru is never lowered",
        totem.ordering.token.update_token_aru,
        "if precedes(core.ordering.aru, aru) or aru_addr",
        "if aru_addr",
        ("safe delivery", *LOST),
        seeds=300,
        faults=PRESETS["partitions"],
        nodes=(3, 5),
        detector=False,
    ),
    Mutation(
        "no guard against the window's overflow",
        totem.ordering.token.handle_token,
        "if not precedes(window.released + SEQUENCE_WINDOW - reserve, seq):",
        "if True:",
        ("self-delivery", "all delivered", "settles"),
        # With a window so short some other schedules get stuck, too.
        seeds=200,
        environment=_small_window,
    ),
    Mutation(
        "a duplicate token is accepted",
        totem.ordering.token.handle_token,
        "if precedes_or_equals(token.token_seq, ordering.my_token_seq):",
        "if False:",
        ("agreed order", "integrity", *LOST),
    ),
    Mutation(
        "sent messages are not counted by the token",
        totem.ordering.token.handle_token,
        "core.me, target, seq, ",
        "core.me, target, token.seq, ",
        ("agreed order", "no gaps", *LOST),
    ),
    Mutation(
        "a token without retransmit requests gets none added",
        totem.ordering.token.handle_token,
        " or ordering.aru < seq:",
        ":",
        LOST,
    ),
    Mutation(
        "the message fast path ignores a gap",
        totem.ordering.fast_messages.take_in_order,
        "number != seq + 1",
        "number <= seq",
        ("no exception escapes", *LOST),
        schedule="planted/lost-message.txt",
    ),
    Mutation(
        "the successor is the next but one",
        Membership.successor,
        "members.index(self.me) + 1",
        "members.index(self.me) + 2",
        STUCK,
    ),
    # The ring: the sequencer
    _sequencer(
        "a sequencer goes on after it has appointed another (SEQ-2)",
        terms._begin_term,
        "    submitting.take_back(core)\n",
        "    submitting.take_back(core)\n"
        "    sequencer = sequencer and (core.me if appointment.sender == core.me else sequencer)\n",
        "hand-overs",
        ("agreed order", *LOST),
    ),
    _sequencer(
        "an idle token gives the right to send (SEQ-3)",
        terms.token_arrived,
        "state.token_is_idle = bool(marks & MARK_IDLE)",
        "state.token_is_idle = False",
        "fall-backs",
        ("agreed order", *LOST),
    ),
    _sequencer(
        "the representative appoints itself despite a gap (SEQ-4)",
        terms._may_begin_term,
        "and ordering.aru == seq",
        "",
        "fall-backs",
        LOST,
    ),
    _sequencer(
        "pending submissions end with their term (SEQ-8)",
        terms._begin_term,
        "submitting.take_back(core)",
        "state.submission_retry.stop()",
        "hand-overs",
        LOST,
    ),
    _sequencer(
        "a submission may skip an index (SEQ-9)",
        sequencer.accept_arrived,
        "submission.index == expected and",
        "submission.index >= expected and",
        "hand-overs",
        ("integrity", *LOST),
    ),
    _sequencer(
        "stamps are not checked (SEQ-10)",
        sequencer.accept_arrived,
        " and submission.stamp > term.last_stamp",
        "",
        "overtaken",
        ("agreed order",),
    ),
    _sequencer(
        "every refusal changes the stamps (SEQ-11)",
        submitting.handle_refusal,
        "if first.submission.stamp > refusal.stamp:",
        "if False:",
        "late-copy",
        ("agreed order",),
    ),
    _sequencer(
        "a SAFE message waits for no acknowledgement (SEQ-12)",
        progress.collect,
        "state.arus.get(nodeid, 0)",
        "stable",
        "cut-off",
        ("safe delivery",),
    ),
    _sequencer(
        "pending submissions are not recovered (SEQ-17)",
        totem.membership.recovery.enter_recovery,
        "in core.sequencing.term.pending",
        "in ()",
        "cut-off",
        LOST,
    ),
    _sequencer(
        "pending submissions are resent in the next ring (SEQ-17)",
        totem.membership.recovery.enter_recovery,
        "    recovery.resent.clear()\n",
        "    recovery.resent.clear()\n"
        "    core.ordering.put_back([each.outgoing for each in core.sequencing.term.pending])\n"
        "    core.sequencing.term.pending.clear()\n"
        "    core.sequencing.term.pending_bytes = 0\n",
        "cut-off",
        ("one configuration", "agreed order"),
    ),
    _sequencer(
        "recovered fragments do not count as sent (SEQ-17)",
        totem.membership.install.install_ring,
        "in core.sequencing.term.pending",
        "in ()",
        "fragments",
        LOST,
    ),
    _sequencer(
        "pending submissions are delivered by sender (SEQ-18)",
        old_ring.deliver_in_transitional_configuration,
        "(submission.stamp,",
        "((submission.sender, submission.index),",
        "cut-off",
        ("agreed order",),
    ),
    _sequencer(
        "a submission before the gap is delivered twice (SEQ-18)",
        old_ring.deliver_in_transitional_configuration,
        "unplaced.pop(ident, None)",
        "pass",
        "cut-off",
        ("integrity",),
    ),
    _sequencer(
        "an aborted recovery forgets the recovered messages (SEQ-19)",
        old_ring.abort_recovery,
        "_, pending = take_over_recovered(core)",
        "pending = []",
        "aborted-recovery",
        ("agreed order",),
    ),
    # The ring: membership
    Mutation(
        "the ring number is forgotten by a restart",
        Membership.__init__,
        "RingId(me, stored_ring_seq + 1)",
        "RingId(me, 1)",
        ("ring ids grow", "one membership"),
    ),
    Mutation(
        "the ring number is not persisted",
        totem.membership.commit.enter_commit,
        "stored_number.claim(core, token.ring.seq)",
        "pass",
        ("ring ids grow",),
    ),
    Mutation(
        "a lone node does not wait for its disk",
        totem.membership.stored_number.claim,
        "if core.emit(PersistRingSeq(stored.requested)):",
        "if core.emit(PersistRingSeq(stored.requested)) and False:",
        ("ring ids grow", "one membership"),
        seeds=300,
        faults=PRESETS["crashes"],
    ),
    Mutation(
        "a new ring reuses the last ring number",
        totem.membership.commit.propose,
        "membership.token_ring_seq + RING_SEQ_STEP",
        "max(membership.ring.seq, 1)",
        ("ring ids grow", *STUCK),
    ),
    Mutation(
        "a stale join is accepted",
        totem.membership.gather._is_stale,
        "if membership.state not in (State.COMMIT, State.RECOVERY):",
        "if True:",
        STUCK,
        detector=False,
    ),
    Mutation(
        "failed nodes are proposed as members",
        totem.membership.commit.propose,
        "for nodeid in membership.proc if nodeid not in membership.failed",
        "for nodeid in membership.proc",
        STUCK,
    ),
    Mutation(
        "packets of another ring start no merge",
        totem.membership.merging.handle_other_ring,
        "if membership.state not in (State.OPERATIONAL, State.GATHER) or sender in membership.barred:",
        "if True:",
        STUCK,
    ),
    Mutation(
        "a merge detect of another ring is ignored",
        totem.membership.merging.handle_merge_detect,
        'handle_other_ring(core, sender, packet.ring, "merge detect", installed=True)',
        "pass",
        STUCK,
        schedule="planted/idle-rings.txt",
    ),
    Mutation(
        "a leave from a member of the proposed ring is ignored",
        totem.membership.gather._is_stale,
        "return join.ring_seq < min(membership.ring.seq, membership.join_ring_seqs.get(sender, membership.ring.seq))",
        "return True",
        ("leaves at once",),
    ),
    Mutation(
        "a lost leave message is not repeated",
        totem.membership.farewell.Farewell._send_or_end,
        "self._attempts == TIMES",
        "self._attempts == 1",
        ("leaves at once",),
    ),
    Mutation(
        "both ends of a broken link are excluded",
        totem.detector.blame.culprits,
        "found.append(worse_end(cut, ring, votes, paths))",
        "found.extend(cut)\n        ring.remove(cut[0])",
        ("rest under a cut", "settles"),
        faults=PRESETS["cuts"],
        nodes=(5, 5),
    ),
    Mutation(
        "a will of an old ring counts",
        totem.membership.last_will.counts,
        "will.ring_seq < newest",
        "False",
        ("last wills",),
        faults=PRESETS["wills"],
    ),
    # The ring: failure detection
    _machines(
        "a stalled daemon is treated as a dead host",
        totem.detector.verdicts._down_at,
        "if hinted or evidence.gets_long_timeout(core, nodeid):",
        "if False:",
        ("healthy nodes stay",),
    ),
    _machines(
        "an announced pause is not waited for",
        totem.detector.grants.expect_pause,
        "detector.pauses[nodeid] = core.now + seconds",
        "detector.pauses[nodeid] = core.now",
        ("healthy nodes stay",),
    ),
    _machines(
        "a dead host is treated as a stalled daemon",
        totem.detector.verdicts._down_at,
        "if hinted or evidence.gets_long_timeout(core, nodeid):",
        "if True:",
        ("gone in time",),
    ),
    Mutation(
        "the failure detector is off until the first ring",
        totem.detector.state.Detector.__init__,
        "self.enabled = timeout_s > 0",
        "self.enabled = False",
        ("healthy majority",),
        schedule="planted/cut-off-during-cold-start.txt",
    ),
    Mutation(
        "a disputed gather waits for the consensus timeout",
        totem.detector.verdicts._settle_dispute,
        "if accuser in membership.memb or accuser not in peers:",
        "if True:",
        ("healthy majority",),
        schedule="planted/disputed-gather.txt",
    ),
    # The ring: the quorum lease
    _lease(
        "the holder counts expired grants",
        Lease.granted,
        " if until > now}",
        "}",
        schedule="planted/cut-off.txt",
        environment=_no_verdicts,
    ),
    _lease(
        "the holder does not allow for clock drift",
        Lease._hold,
        " * (1 - DRIFT)",
        "",
        schedule="planted/slow-clock.txt",
    ),
    _lease(
        "the holder counts a heartbeat's grant from its receipt",
        totem.detector.heartbeats._take_own_report,
        "heartbeat.ring.seq, sent_at,",
        "heartbeat.ring.seq, core.now,",
        schedule="planted/late-grants.txt",
    ),
    _lease(
        "the holder counts the token's grants from its receipt",
        Lease.token_arrived,
        "self.lap_begun_at = self._passed_at",
        "self.lap_begun_at = now",
        schedule="planted/late-grants.txt",
    ),
    _lease(
        "the holder counts a node that it has given up",
        totem.detector.grants.report,
        "lease.renounce(nodeid)",
        "pass",
        schedule="planted/gives-up-the-majority.txt",
    ),
    _lease(
        "the holder counts withheld votes",
        Lease.granted,
        " - self.withheld",
        "",
        schedule=CHANGE_OF_SIDES,
    ),
    _lease(
        "a lease that lapses while a ring forms is not forfeited",
        Lease.forfeit,
        "self.forfeited = True",
        "pass",
        schedule="planted/returns-from-an-old-ring.txt",
        environment=_lease_alone,
    ),
    _lease(
        "the lease is not checked after a stall",
        Ring.check_lease,
        "if now >= core.detector.lease_deadline:",
        "if False:",
        schedule="planted/wakes-with-a-token.txt",
        environment=_token_defers_the_timer,
    ),
    _lease(
        "the grantor grants while it owes its vote outside the ring",
        Lease.grant,
        " or self._withholds(now)",
        "",
        schedule=CHANGE_OF_SIDES,
    ),
    _lease(
        "the grantor does not mark its vote as withheld",
        totem.membership.commit._fill_in_lease,
        "own |= LEASE_WITHHELD",
        "pass",
        schedule=CHANGE_OF_SIDES,
    ),
    _lease(
        "the grantor releases outsiders without a majority of other grants",
        totem.detector.grants.report,
        " and detector.is_majority(granted)",
        "",
        schedule=CHANGE_OF_SIDES,
    ),
    _lease(
        "grants are forgotten at a restart",
        Lease.restarted,
        "self._promise(nodeid, until, ring_seq)",
        "pass",
        schedule=CHANGE_OF_SIDES,
    ),
    _lease(
        "the stored bound is ignored at a restart",
        totemd.node.voting.NodeVoting.start,
        "max(self._stored_s, context.configuration.totem.silence_s)",
        "context.configuration.totem.silence_s",
        schedule="planted/restart-during-pause.txt",
        environment=_no_verdicts,
    ),
    _lease(
        "a pause is granted before its bound is stored",
        totem.detector.grants.length_s,
        "detector.stored_bound_s - detector.timing.timeout_s",
        "inf",
        schedule="planted/pause-not-stored.txt",
        environment=_no_verdicts,
    ),
    _lease(
        "a stale release counts",
        Lease.release,
        "ring_seq < self._given[holder][1]",
        "False",
        schedule="planted/deaf-and-excluded.txt",
    ),
    _lease(
        "the token's rest is overstated",
        totem.ordering.hold.release,
        "(core.now - ordering.parked_at)",
        "2 * (core.now - ordering.parked_at)",
        schedule="planted/representative-dies.txt",
    ),
    _lease(
        "an ICMP refusal releases a grant",
        Ring.machine_answered,
        "self._core.detector.hosts.answered(nodeid, has_daemon=has_daemon)",
        "self._core.detector.hosts.answered(nodeid, has_daemon=has_daemon)\n"
        "    if not has_daemon:\n        grants.release(self._core, nodeid, self.ring.seq)",
        schedule="regressions/overlap-behind-rejecting-firewall.txt",
    ),
    # The ring: quarantine
    Mutation(
        "a node that fails repeatedly never has to wait",
        totem.detector.quarantine.Quarantine.strike,
        "case.strikes += 1",
        "return",
        ("healthy majority",),
        schedule="planted/flapping-passes-probation.txt",
    ),
    Mutation(
        "the higher id is blamed, whatever the evidence",
        totem.detector.blame.worse_end,
        "others = ring.difference(cut)",
        "return max(cut)",
        ("healthy majority",),
        schedule="planted/lowest-id-is-sick.txt",
    ),
    Mutation(
        "no probe has the full size",
        totem.detector.heartbeats._send_probes,
        "max(0, core.full_probe_size - HEADER_SIZE - wire.PROBE_SIZE)",
        "0",
        ("healthy majority",),
        schedule="regressions/mtu-black-hole-repeats-recovery.txt",
    ),
    # The ring: recovery
    Mutation(
        "old messages are not sent again",
        totem.membership.recovery._plan,
        "membership.recovery.queue.append(message)",
        "pass",
        ("virtual synchrony", *LOST),
        schedule="planted/lost-last-message.txt",
    ),
    Mutation(
        "the commit token hides missing old messages",
        totem.membership.commit._fill_in,
        "CommitEntry(entry.ring, entry.aru, entry.high_delivered, 0)",
        "entry",
        ("virtual synchrony", *LOST),
        schedule="planted/lost-last-message.txt",
    ),
    Mutation(
        "the recovery window is not cleared between attempts",
        totem.ordering.state.Ordering.begin_recovery,
        "self.recovery_window = Window()",
        "pass",
        ("no exception escapes", "virtual synchrony", "one configuration", "agreed order", *LOST, *STUCK),
        seeds=300,
        faults=HARD,
    ),
    Mutation(
        "all messages of the old ring count as safe",
        totem.membership.recovery._plan,
        "entries[nodeid].high_delivered",
        "ordering.old_high",
        ("safe delivery",),
        seeds=200,
    ),
    Mutation(
        "each member places the transitional configuration by what it has delivered itself",
        totem.membership.recovery._plan,
        "entries[nodeid].high_delivered",
        "ordering.high_delivered",
        ("change comes first",),
        seeds=300,
    ),
    Mutation(
        "recovered messages are discarded",
        old_ring.take_over_recovered,
        "if ordering.window.add(inner.seq, inner):",
        "if False:",
        ("virtual synchrony", *LOST),
        schedule="planted/lost-last-message.txt",
    ),
    Mutation(
        "old messages of all senders are delivered after a gap",
        old_ring.deliver_in_transitional_configuration,
        "message.system_from in core.membership.recovery.deliver_from",
        "True",
        ("no gaps", "views follow", "same views"),
        seeds=300,
    ),
    Mutation(
        "a node from another ring is a transitional member",
        totem.membership.recovery._plan,
        "if nodeid in entries and entries[nodeid].ring == membership.old_ring",
        "if nodeid in entries",
        ("transitional members",),
    ),
    Mutation(
        "SAFE messages do not wait for the transitional membership",
        old_ring._deliver_up_to,
        "message.guarantee == GUARANTEE_SAFE and",
        "False and",
        ("safe delivery",),
        schedule="planted/sequencer-cut-off.txt",
    ),
    Mutation(
        "a failed attempt counts as the previous ring",
        totem.membership.commit.enter_commit,
        "if not membership.saved:",
        "if True:",
        ("transitional members", "virtual synchrony", *LOST),
    ),
    Mutation(
        "the ring is installed before the old messages have been exchanged",
        totem.membership.recovery.count_rotations,
        "if recovery.rotation_counter < 2:",
        "if recovery.retrans_flg_count < 1:",
        ("virtual synchrony", *LOST),
        faults=HARD,
    ),
    # Groups
    Mutation(
        "reassembly buffers are not switched",
        groups.reassembly.Reassembly.switch,
        "self._transitional if transitional else self._regular",
        "self._regular",
        LOST,
        seeds=300,
        faults=PRESETS["pauses"],
        environment=_no_second_sending,
    ),
    Mutation(
        "clients' messages are taken during synchronization",
        services.cpg.service.Cpg._multicast,
        "if self._host.sync_in_progress:",
        "if False:",
        ("synchronized service", *LOST),
        environment=_not_held,
    ),
    Mutation(
        "the transitional queue is not switched to",
        totem.membership.install.install_ring,
        "core.ordering.await_synchronization()",
        "pass",
        ("synchronized service", *STUCK),
    ),
    Mutation(
        "a half-sent message is not sent again as a whole",
        totem.ordering.state.Ordering.restart_unfinished,
        "if self.started:",
        "if False:",
        LOST,
        seeds=300,
    ),
    Mutation(
        "middle fragments are cut at the wrong offset",
        groups.packing.Packer._cut,
        "encode_part(following, number, rest[begin:end])",
        "encode_part(following, number, rest[: end - begin])",
        ("integrity",),
    ),
    # Synchronization
    Mutation(
        "a barrier is counted twice",
        totemd.sync.engine.SyncEngine._all_received,
        "if len(self._received) < len(self._members):",
        "if len(self._received) * 2 < len(self._members):",
        ("same views", "synchronized service", "views follow", *STUCK),
    ),
    Mutation(
        "a barrier is sent without the service's state",
        totemd.sync.engine.SyncEngine._process,
        "done = service.sync_process()",
        "done = True",
        ("reasons", "same views"),
    ),
    # cpg
    Mutation(
        "the downlist is dropped: processes of lost nodes stay",
        services.cpg.service.Cpg.sync_activate,
        "self._remove_lost_nodes(self._lost)",
        "pass",
        ("reasons",),
    ),
    Mutation(
        "nodes lost in an aborted synchronization are forgotten",
        services.cpg.service.Cpg.membership_changed,
        "self._lost |=",
        "self._lost =",
        ("reasons", "same views"),
        seeds=300,
        detector=False,
    ),
    Mutation(
        "departing members are not announced",
        services.cpg.service.Cpg._announce_departures,
        "if not self._lost and not self._departing:",
        "if True:",
        ("change comes first",),
        schedule="planted/sequencer-cut-off.txt",
    ),
    Mutation(
        "join lists are ignored",
        services.cpg.service.Cpg.sync_activate,
        "self._add_announced(self._round)",
        "pass",
        ("same views", "views follow"),
    ),
    Mutation(
        "a program that dies while the ring synchronizes is forgotten",
        services.cpg.service.Cpg._begin_leave,
        "self._unsent_leaves[process.key] = process",
        "pass",
        ("only who is there", "same views"),
        schedule="planted/programs-die-during-sync.txt",
    ),
    Mutation(
        "a batch reuses the header of another message size",
        services.cpg.service.Cpg.multicast_all,
        "len(piece)",
        "vars(self).setdefault('first_size', len(piece))",
        LOST,
        faults=PRESETS["programs"],
    ),
    # votequorum
    Mutation(
        "votes are counted twice",
        services.votequorum.arithmetic.tally,
        "votes, nodes = voters.votes",
        "votes, nodes = 2 * voters.votes",
        ("one quorate",),
    ),
    Mutation(
        "half of the votes are enough",
        services.votequorum.arithmetic.calculate_quorum,
        "max((expected + 2) // 2, (count.votes + 2) // 2)",
        "max((expected + 1) // 2, (count.votes + 1) // 2)",
        ("one quorate",),
        seeds=200,
    ),
    Mutation(
        "dead nodes vote",
        services.votequorum.rules._counting_only,
        "if voter.nodeid in nodes or",
        "if voter.nodeid or",
        ("one quorate",),
    ),
    Mutation(
        "the quorum falls with the votes that are present",
        services.votequorum.arithmetic.calculate_quorum,
        "max((expected + 2) // 2, (count.votes + 2) // 2)",
        "(count.votes + 2) // 2",
        ("one quorate",),
    ),
    Mutation(
        "a bare majority is not enough",
        services.votequorum.arithmetic.are_we_quorate,
        "majority = electorate.quorum <= count.votes",
        "majority = electorate.quorum < count.votes",
        ("verdict by votes",),
    ),
    Mutation(
        "wait_for_all never ends",
        services.votequorum.arithmetic.are_we_quorate,
        "and count.votes != electorate.own.expected_votes",
        "and True",
        ("verdict by votes",),
    ),
    Mutation(
        "a vote change applies only on the requesting node",
        services.votequorum.service.VoteQuorum._reconfigure_delivered,
        "self._adopt(apply_reconfigure(self._electorate, change))",
        "self._adopt(apply_reconfigure(self._electorate, change) if sender == self._host.nodeid else self._electorate)",
        ("all count alike",),
        seeds=400,
    ),
    Mutation(
        "both halves have the tie breaker",
        services.votequorum.ties.Rule.is_met,
        "self.breaker in present",
        "True",
        ("one quorate",),
        seeds=400,
    ),
    Mutation(
        "a quorum device's votes are dropped before all nodes agree",
        services.votequorum.rules.apply_settings,
        "if not electorate.agreed:",
        "if False:",
        ("one quorate",),
        seeds=400,
        faults=PRESETS["device"],
        nodes=(3, 5),
    ),
    Mutation(
        "quorum is not reported after synchronization",
        services.votequorum.service.VoteQuorum.sync_activate,
        "self._publish()",
        "pass",
        ("verdict in ring",),
    ),
    # The node: nodelists that differ
    Mutation(
        "every node uses its own nodelist",
        totemd.node.nodelist.in_force.Nodelists._choose,
        "nodes = nodes_to_follow(me, stated)",
        "nodes = self._own.nodes",
        ("one ring", "settles"),
        faults=PRESETS["nodelists"],
        nodes=(3, 5),
        seeds=400,
    ),
    # changes
    Mutation(
        "a change commits without a majority",
        services.changes.majorities.can_decide_without_others,
        "2 * present > sum(votes.values())",
        "present > 0",
        ("one history", "answers hold", "settles"),
        seeds=600,
        faults=PRESETS["managed"],
        nodes=(3, 5),
    ),
    Mutation(
        "a change counts as prepared after a write error",
        services.changes.attempts.Attempts._accepted,
        "if error is None:",
        "if True:",
        ("one history", "answers hold", "settles"),
        seeds=600,
        faults=PRESETS["managed"],
        nodes=(3, 5),
    ),
    Mutation(
        "changes after version 3 are ignored",
        services.changes.service.ReplicatedConfiguration._may_follow,
        "return in_turn and change.version == self._synchronization.highest + 1",
        "return in_turn and change.version == self._synchronization.highest + 1 < 4",
        ("changes go on",),
        faults=PRESETS["managed"],
    ),
    # The shared files
    _witnessed_files(
        "a replica writes alone before the witness has voted",
        totemd.files.core.witness.WitnessVote.replied,
        "reply.granted != 0 and ",
        "",
        ("what was answered stays",),
    ),
    _witnessed_files(
        "a replica uses the witness's vote before its own disk has the write",
        totemd.files.core.writes.commits.Commits.count,
        "{self._copy: own_stored}",
        "{self._copy: self._state.version}",
        ("what was answered stays",),
    ),
    _witnessed_files(
        "a replica gives the witness's vote back before the other has saved its writes",
        totemd.files.core.witness.WitnessVote._assess,
        "peer.stored if peer.synced else 0",
        "committed",
        ("what was answered stays",),
    ),
    _witnessed_files(
        "a replica waits for a stuck disk despite the witness",
        totemd.files.core.witness.WitnessVote._assess,
        "now + PEER_STUCK_S",
        "inf",
        ("the survivor takes writes",),
    ),
    _witnessed_files(
        "writes are rejected while the witness's vote is claimed",
        totemd.files.core.replica.Replica.witness_replied,
        " + VOTE_WAIT_S",
        "",
        ("the survivor takes writes",),
    ),
    _files(
        "readers see a change as soon as it is applied",
        totemd.files.core.reads.committed.CommittedView.applied,
        "in changes.previous:",
        "in ():",
        ("reads are committed",),
    ),
    _files(
        "a restarted store shows all that its disk has",
        totemd.files.core.reads.committed.CommittedView.restore,
        "self.commit(committed,",
        "self.commit(self._state.version,",
        ("reads are committed",),
    ),
    Mutation(
        "changes that a state transfer has undone are announced",
        totemd.files.core.reads.committed.CommittedView.applied,
        "changes.is_transfer or ",
        "",
        ("reads are committed",),
        faults=PARTED_FILES,
        schedule="planted/write-while-cut-off.txt",
    ),
    _files(
        "a plain read does not wait for a write that has returned",
        totemd.files.core.reads.waiting.Reads.add_plain,
        "version <= self._overdue",
        "True",
        ("reads are current",),
    ),
    _parted_files(
        "a consistent read asks no other replica",
        totemd.files.core.reads.waiting.Reads._confirmed,
        "has_vote or 2 *",
        "True or 2 *",
        ("reads are current",),
    ),
    _files(
        "a leased file outlives its lock",
        totemd.files.core.state.State._end_lock,
        "self.leased.bound_to(lock.token)",
        "()",
        ("leased files vanish",),
    ),
    _files(
        "a write is acknowledged when one replica has stored it",
        totemd.files.core.writes.commits.Commits.count,
        "enough = len(replicas) // 2",
        "enough = 0",
        ("what was answered stays",),
    ),
    _files(
        "an epoch is promised twice",
        totemd.files.core.replica.Replica._decide,
        "self.store, self._promised = decision.store, decision.epoch",
        "self.store = decision.store",
        ("no exception escapes", "one order of files", "what was answered stays"),
    ),
    _parted_files(
        "the oldest replica wins",
        totemd.files.core.round.decide,
        "newest = max(",
        "newest = min(",
        ("what was answered stays",),
    ),
    _parted_files(
        "operations during a state transfer are lost",
        totemd.files.core.state_transfer.Receiver.finish,
        "tuple(self._buffered)",
        "()",
        ("files are the same everywhere", "one order of files"),
    ),
    _files(
        "a stalled replica counts as up to date",
        totemd.files.core.replica.Replica._resume_replication,
        "peer.synced = member in decision.synced",
        "peer.synced = True",
        ("no exception escapes", "files are the same everywhere", "settles"),
    ),
    _locks(
        "a lease ends before its time",
        totemd.files.core.leases.Leases.restart,
        "_wait_s(lock.lease_ms)",
        "lock.lease_ms / 10000",
        TWO_HOLDERS,
    ),
    _locks(
        "a store extends no locks",
        totemd.files.core.extensions.Extensions.extend,
        "not self._is_confirmed or",
        "True or",
        ("a holder survives stalls",),
    ),
    _locks(
        "other stores count a lease while the holder's store is present",
        totemd.files.core.leases.Leases._may_extend,
        "return True",
        "return False",
        TWO_HOLDERS,
    ),
    _locks(
        "an extension does not restart the store's own countdown",
        totemd.files.core.extensions.Extensions.extend,
        "self._leases.restart(name, lock, now)",
        "pass",
        TWO_HOLDERS,
    ),
    Mutation(
        "a recovery skips no versions",
        totemd.files.core.replica.Replica._skip_lost_versions,
        "beyond_lost(known, wall_ns, last_write_ns)",
        "known",
        TWO_HOLDERS,
        faults=PRESETS["admin"],
        schedule="planted/recovery-from-an-older-state.txt",
        seeds=5,
    ),
    Mutation(
        "an absent node is removed while the files need its replica",
        totemd.managed.departure.loss_obstacle,
        "if is_forced or",
        "if True or",
        ("the files are writable",),
        faults=PRESETS["admin"],
        schedule="planted/removal-of-a-needed-replica.txt",
    ),
    Mutation(
        "a lock is extended after its node was cut off",
        totemd.files.core.extensions.Extensions.may_extend,
        " and hold.term == self.term",
        "",
        TWO_HOLDERS,
        faults=LOCKS,
        schedule="planted/holder-returns.txt",
        seeds=5,
    ),
    Mutation(
        "a lock is extended in a ring without a lease",
        totemd.node.presence.Presence.grants_changed,
        "self._ring.core.detector.lease.members",
        "self._ring.members",
        TWO_HOLDERS,
        faults=LOCKS,
        schedule="planted/holder-without-a-lease.txt",
        seeds=5,
    ),
    _locks(
        "a frozen store stays present",
        totemd.node.presence.Presence._expired,
        "evict()",
        "pass",
        NO_FAILOVER,
    ),
    _locks(
        "a resynchronization restarts the leases",
        totemd.files.core.leases.Leases.round_ended,
        "self._round, self._due,",
        "self._countdowns = {}\n    self._round, self._due,",
        NO_FAILOVER,
    ),
    _locks(
        "a restarted store is not told the countdowns",
        totemd.files.core.leases.Leases._share,
        "if rows:",
        "if False:",
        NO_FAILOVER,
    ),
    _parted_files(
        "new members do not get the status values",
        totemd.files.core.notes.Notes.view,
        "if joined:",
        "if False:",
        ("notes are everywhere",),
    ),
    # the witness
    _witness(
        "the witness votes for a stale node",
        totemd.managed.witness._check,
        "and not overrides",
        "and False",
        ("one holder", "one history"),
    ),
    _witness(
        "the witness accepts delayed requests",
        totemd.managed.witness._check,
        "request.number != record.number",
        "False",
        ("one holder",),
    ),
    _witness(
        "the witness's vote counts after its release was sent",
        Exchange.begin,
        "self.holds = False",
        "pass",
        ("one holder",),
    ),
    _witness(
        "an outdated reply from the witness is accepted",
        Exchange.answered,
        " or reply.serial != self.pending.serial",
        "",
        ("one holder",),
    ),
    _witness(
        "the witness's vote counts without a claim",
        Exchange.answered,
        "(self.holds or won) and self.is_recorded_holder and not is_superseded",
        "self.is_recorded_holder",
        ("one holder",),
    ),
    _witness(
        "the witness's vote counts while the holder's own vote is withheld",
        services.votequorum.service.VoteQuorum._would_be_quorate,
        "if me in members:",
        "if me in members or electorate.witness_holder == me:",
        ("no overlap", "one quorate"),
    ),
    _witness(
        "the witness's vote is claimed only when the lease has expired",
        WitnessService._claim_at,
        " - lead_s",
        "",
        ("one node continues",),
    ),
    _witness(
        "a new ring does not wait for the witness's vote",
        WitnessService.seek_vote,
        "else self._lease_ends_at",
        "else -inf",
        ("one node continues",),
    ),
    _witness(
        "the witness's vote is released before the configuration is stored",
        WitnessService._shared_version,
        " and state.stored_version == own",
        "",
        ("release after catching up",),
    ),
    _witness(
        "the witness's vote is released before the files are stored",
        WitnessService._may_release,
        " and self._replica.permits_release",
        "",
        ("what was answered stays", "one order of files"),
    ),
    _witness(
        "the witness's vote is never released",
        WitnessService._may_release,
        "return votes_count",
        "return False",
        ("the vote is released",),
    ),
    _witness(
        "the witness's vote counts while its removal is undecided",
        services.changes.witness.suspends_witness,
        "return not _has_witness(accepted.change.text)",
        "return False",
        ("no overlap", "one quorate", "one history"),
    ),
    # highly available services
    _ownership(
        "an unacknowledged write counts (OWN-1)",
        Ownership._submit,
        "if not version:",
        "if not (version := version or self.version):",
        "evicted",
    ),
    _ownership(
        "all owners get the same fencing token (OWN-1)",
        Ownership._submit,
        "written.token or version",
        "1",
        "slow-stop",
        "fencing tokens rise",
    ),
    _ownership(
        "any lease term extends a deadline (OWN-2)",
        Ownership._confirms,
        "term == self._lease.term",
        "self._lease.quorate",
        "evicted",
    ),
    _ownership("a lease term outlasts its connection (OWN-2)", Contenders.poll, ".{serial}", "", "evicted"),
    _ownership("a lease term outlasts a loss of quorum (OWN-2)", Contenders.poll, ".{presence.lapses}", "", "lapse"),
    _ownership(
        "a lease term ends with each ring (OWN-2)",
        Contenders.poll,
        "{serial}",
        "{serial}{context.members}",
        "bystander",
        "bystanders stop no service",
    ),
    _ownership(
        "a hung runner has no deadline (OWN-3)",
        Service._pass_deadline,
        "self.ownership.has_deadline",
        "False",
        "hang",
    ),
    _ownership(
        "a slow service is killed late (OWN-3)",
        Ownership._set_deadlines,
        "terms.stop_s",
        "2 * terms.stop_s",
        "slow-stop",
    ),
    _ownership(
        "the watchdog is fed after a failed stop (OWN-4)",
        blame.needs_reset,
        "and overdue",
        "and False",
        "jam-alone",
    ),
    _ownership(
        "a new runner opens the watchdog at once (OWN-4)",
        Runner._feed_watchdog,
        "not self._owns_watchdog or ",
        "",
        "jam",
    ),
    _ownership(
        "a new runner lifts its predecessor's deadline (OWN-52)",
        Service._pass_deadline,
        "self.ownership.token or self.stopped",
        "True",
        "crash-cut",
    ),
    _ownership(
        "a new runner stops what is intact (OWN-52)",
        Service._attend_to_record,
        "inherit(context,",
        "context.begin_stop(UNASSIGNED); inherit(context,",
        "crash",
        "bystanders stop no service",
    ),
    _ownership(
        "a runner that keeps crashing keeps its services (OWN-52)",
        Leaving.flight,
        "not has_better_node",
        "True",
        "crash-loop",
        "a service fails over",
    ),
    _ownership(
        "a takeover does not wait for the stop (OWN-5)", Terms.takeover_s, "max(self.stop_s,", "max(0,", "slow-stop"
    ),
    _ownership("a takeover waits for one watchdog timeout (OWN-5)", Terms.takeover_s, "2 * self", "self", "jam-hang"),
    _ownership(
        "an owner that has returned stays absent (OWN-5)",
        Ownership._adopt,
        "now, None",
        "now, self._absent_at",
        "returns",
    ),
    _ownership(
        "a service is released before it has stopped (OWN-6)",
        Operation.step,
        "context.begin_stop(stop)\n    elif",
        "context.begin_stop(stop); context.ownership.release('', context.timer.now)\n    elif",
        "blocked",
    ),
    _ownership(
        "a guest is taken over during its copy (OWN-5)",
        Ownership.may_claim,
        "if self.record.has_ended(",
        "if self.record.migration.target == self._me.nodeid or self.record.has_ended(",
        "guest-stopped",
        "one guest",
    ),
    _ownership(
        "a host reboots with the only memory (MIG-6)",
        Arrival.review,
        "has_receiver and not has_waited",
        "False",
        "guest-reboot",
        "a guest keeps its memory",
    ),
    _ownership(
        "a source continues beside a named receiver (MIG-8)",
        handover.source_may_continue,
        "return is_revoked",
        "return True",
        "guest-unanswered",
        "memory meets its disk",
    ),
    _ownership(
        "a receiver outlives its invitation (MIG-10)",
        handover.receiver_ends,
        "return True",
        "return False",
        "guest-stopped",
        "no receiver is left",
    ),
    _ownership("a blocked service is taken over (OWN-6)", Terms.allows_takeover, "FOLLOWING)", "MANUAL)", "blocked"),
    _ownership("a new runner lifts a block (OWN-6)", Context.is_blocked, "was_blocked and", "False and", "blocked"),
    _ownership(
        "shorter terms wait for their acknowledgement (OWN-7)",
        Ownership.hold,
        "self._promises.setdefault(",
        "(",
        "thaw",
    ),
    _ownership(
        "longer terms apply before their acknowledgement (OWN-7)",
        Ownership.hold,
        "self._promises.setdefault(",
        "self._promises.__setitem__(",
        "evicted",
    ),
    _ownership(
        "an owner ignores that quorum can overlap (OWN-8)",
        promises.terms,
        "situation.lease.overlap",
        "False",
        "manual",
        "a service fails over",
    ),
    _ownership(
        "a deleted owner record is claimed at once (OWN-9)",
        Ownership.may_claim,
        " or now < self._distrust_until",
        "",
        "erased",
    ),
    _ownership(
        "an owner without a store gives up a running service (OWN-10)",
        Leaving.end_idle_tenure,
        "is_idle and ",
        "",
        "storeless",
    ),
    _ownership(
        "an owner without a store keeps a dead service (OWN-10)",
        publishing.signal,
        "if ended else",
        "if False else",
        "storeless",
        "a service fails over",
    ),
    _ownership(
        "a reservation can be taken over (OWN-11)",
        totemd.ownership.rules.reservation,
        "mode=MANUAL",
        "mode=AUTOMATIC",
        "adopter-late",
    ),
    _ownership(
        "a first start does not wait for a slow runner (OWN-12)",
        Context.is_stopped_elsewhere,
        "self.is_examined and ",
        "",
        "slow-runner",
    ),
    _ownership(
        "a start does not wait for a stray copy (OWN-12)",
        Context.is_stopped_elsewhere,
        " and not self.placement.sightings.strays",
        "",
        "slow-runner",
    ),
    _ownership(
        "a node that cannot tell counts as having no copy (OWN-33)",
        Context.is_stopped_elsewhere,
        " and not is_in_doubt",
        "",
        "unseen-copy",
    ),
    _ownership(
        "a first start does not wait for an absent node's guard (OWN-45)",
        Context.is_stopped_elsewhere,
        " or lacks_guards",
        "",
        "absent-node",
        "guards come first",
    ),
    _ownership(
        "a stop that is stuck is awaited for good (OWN-39)",
        StopWait.step,
        "context.copy.kill_at(until)",
        "pass",
        "stuck-stop",
        "every wait ends",
    ),
    _ownership(
        "a going node waits for nobody (OWN-19)",
        RunnerShutdown.finish,
        "self.awaited or ",
        "",
        "poweroff",
        "a shutdown is clean",
    ),
    _ownership(
        "a going node does not wait to be heard (OWN-19)",
        RunnerShutdown._is_heard,
        "is_announced and not self._agreed.silent",
        "True",
        "poweroff",
        "a shutdown is clean",
    ),
    _ownership(
        "a going node trusts a witness that has not voted (OWN-20)",
        RunnerShutdown.finish,
        "bool(agreed.claimants) or ",
        "",
        "poweroff-witness",
        "a shutdown is clean",
    ),
    _ownership(
        "a planned restart keeps the short terms (OWN-13)",
        promises.terms,
        "situation.grace_s",
        "0",
        "daemon-restart",
        "bystanders stop no service",
    ),
    _ownership(
        "the long terms outlast the restart (OWN-13)",
        DaemonRestart.grace_s,
        "now >= self._settled_at",
        "False",
        "daemon-restart",
        "a service fails over",
    ),
    _ownership(
        "a payload that escapes its unit is taken over (OWN-14)",
        reasons_of,
        "if unit.escapes",
        "if False",
        "escapes",
    ),
    _ownership(
        "a disk without fencing is taken over (OWN-14)",
        required_proof,
        "if unaccepted",
        "if False",
        "unfenced",
    ),
    _ownership(
        "a disk is taken over by time (OWN-22)",
        required_proof,
        " and not has_watchdog",
        " and False",
        "fence-failed",
    ),
    _ownership(
        "an owner releases despite an intent to fence (OWN-24)",
        Ownership._may_write,
        " or self.is_locked(now)",
        "",
        "fence-release",
        "only owners are fenced",
    ),
    _ownership(
        "an agent goes on although its target has signalled the release (OWN-24)",
        Fencer._continue,
        "if self._has_recovered(attempt)",
        "if False",
        "fence-no-store",
        "only owners are fenced",
    ),
    _ownership(
        "an intent ends with its failed agent (OWN-25)",
        Fencer._fail,
        "settle(now)",
        "settle(now - SETTLE_S)",
        "fence-late",
        "only owners are fenced",
    ),
    _ownership(
        "a failed agent allows the takeover (OWN-25)", Fencer._call, "power is Power.OFF", "True", "fence-failed"
    ),
    _ownership(
        "a guest is taken over by time (OWN-22)",
        reasons_of,
        "payload is Payload.GUEST",
        "False",
        "fence-second",
    ),
    _ownership("one of two devices confirms (OWN-29)", joint_answer, "len(set(answers)) == 1", "True", "fence-second"),
    _ownership(
        "a reboot ends the blame (OWN-30)", kept_by_owner, " or is_host_lost", "", "costly", "a service costs one host"
    ),
    _ownership(
        "the reset precedes the blame (OWN-30)",
        blame.needs_reset,
        " and is_accounted_for",
        "",
        "costly",
        "a service costs one host",
    ),
    # knet
    _knet(
        "a link that has failed is never used again",
        totemd.knet.link.Link.ponged,
        "if not self.up and self.pongs > self.settings.pong_count:",
        "if not self.up and self.pongs > self.settings.pong_count and not self.counts.downs:",
        ("links are used again",),
    ),
    _knet(
        "the first link is used whether it works or not",
        totemd.knet.choice.choose_links,
        "[link for link in links if link.up]",
        "list(links)[:1]",
        ("links carry the ring", "all links cut"),
        nodes=(2, 3),
    ),
    _knet(
        "a lower path MTU is not detected",
        totemd.knet.link.Link._unanswered,
        "if size <= self.mtu_bytes:",
        "if False:",
        ("links carry the ring", *LOST),
    ),
    _knet(
        "duplicates from redundant links are accepted",
        totemd.knet.peer.Peer.take,
        "return self._window.take(counter)",
        "return True",
        ("only what was sent",),
    ),
)

TESTED_MUTATIONS = (
    Mutation(
        "one member's flag makes a ring capable (SEQ-1)",
        totem.records.MemberRecords.install,
        ".intersection(",
        ".union(",
        ("test_one_member_without_the_flag_keeps_the_ring_plain",),
    ),
    Mutation(
        "a term begins during synchronization (SEQ-4)",
        terms._may_begin_term,
        "and not ordering.waiting_trans_ack",
        "",
        ("test_the_first_term_waits_for_synchronization",),
    ),
    Mutation(
        "a dominant sender is not appointed (SEQ-5)",
        sequencer._pass_on,
        "terms.appoint(core, term.favourite)",
        "pass",
        ("test_a_dominant_sender_is_appointed",),
    ),
    Mutation(
        "the sequencer ignores objections (SEQ-6)",
        terms.token_arrived,
        "marks & MARK_OBJECTIONS or ",
        "",
        ("test_any_member_can_object",),
    ),
    Mutation(
        "a term may last without a sequencer (SEQ-6)",
        terms.is_stuck,
        "return state",
        "return False and state",
        ("test_a_term_without_a_sequencer_ends_the_ring",),
    ),
    Mutation(
        "an idle token does not rest (SEQ-7)",
        terms.token_leaves,
        "expect_rest(core, not objections)",
        "expect_rest(core, False)",
        ("test_the_token_rests_while_a_sequencer_orders",),
    ),
    Mutation(
        "a node that is cut off goes on sending (SEQ-7)",
        fallback.is_token_overdue,
        "return core",
        "return False and core",
        ("test_nobody_sends_while_the_token_is_overdue",),
    ),
    Mutation(
        "any number of submissions may be pending (SEQ-8)",
        submitting.has_room,
        "term.pending[-1].submission.has_backlog",
        "False",
        ("test_pending_submissions_are_limited",),
    ),
    Mutation(
        "pending submissions free their space in the queue (SEQ-8)",
        Ring.send_queue_free,
        " + len(core.sequencing.term.pending)",
        "",
        ("test_returned_submissions_take_no_free_space",),
    ),
    Mutation(
        "a member submits to a term that it has seen end (SEQ-8)",
        submitting.has_room,
        "ordering.own_high > ordering.aru",
        "False",
        ("test_a_submission_does_not_overtake_a_message_sent_with_the_token",),
    ),
    Mutation(
        "a submission for an earlier term is accepted (SEQ-9)",
        sequencer.handle_submission,
        " and submission.term == term.number",
        "",
        ("test_implausible_submissions_are_not_ordered",),
    ),
    Mutation(
        "a refused submission keeps its stamp (SEQ-11)",
        submitting.handle_refusal,
        "if first.submission.stamp > refusal.stamp:",
        "if True:",
        ("test_an_overtaken_submission_gets_a_new_stamp",),
    ),
    Mutation(
        "SAFE messages are not acknowledged (SEQ-12)",
        progress.owes_report,
        "state.safe_high > max(state.acknowledged, ordering.safe_up_to)",
        "False",
        ("test_a_safe_message_needs_no_token",),
    ),
    Mutation(
        "the sequencer has no flow control (SEQ-13)",
        pacing.fits,
        "is_buffer_full(core)",
        "False",
        ("test_a_silent_member_closes_the_window",),
    ),
    Mutation(
        "a gap is not requested at once (SEQ-14)",
        gaps.ask,
        "_request(core, informant, first, min(up_to, first + PACKETS_MAX - 1))",
        "pass",
        ("test_a_gap_is_filled_in_one_round_trip",),
    ),
    Mutation(
        "no tail probe is sent (SEQ-15)",
        progress.probe_tail,
        "_announce(core)",
        "pass",
        ("test_a_probe_reveals_the_loss_of_the_last_message",),
    ),
    Mutation(
        "a lost submission is not repeated (SEQ-16)",
        submitting.retry,
        "_send(core, pending[0])",
        "pass",
        ("test_lost_requests_are_repeated",),
    ),
    Mutation(
        "an absent member returns after an aborted recovery (SEQ-19)",
        old_ring.abort_recovery,
        "return bool(pending)",
        "return False",
        ("test_an_aborted_recovery_keeps_the_absent_sequencer_out",),
    ),
    Mutation(
        "rotations are never wide (SEQ-22)",
        flow.visit_packets,
        "if wide and",
        "if False and",
        ("test_two_long_queues_take_wide_turns_with_the_token",),
    ),
)
"""Faults that only cost time, or need single packets lost. `finds` names a test in test_sequencing_rules.py."""
