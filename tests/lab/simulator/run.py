"""Execution of one simulation from a random seed, followed by checks of the protocol's guarantees on its history."""

from collections import Counter
from dataclasses import field
from typing import Final

from simulator.administrator.world import AdministeredWorld
from simulator.checkers import check_all
from simulator.device import configured_votes
from simulator.drbd.world import DrbdWorld
from simulator.health import GRACE_TIMEOUTS
from simulator.history import LATE_SHARE_MAX, History, Limits, Started, Violation
from simulator.impairments import IMPAIRMENT_ACTIONS
from simulator.scarcity.allowances import scarce_delivery_s, slow_port_periods
from simulator.schedules.faults import Faults
from simulator.schedules.generate import generate
from simulator.schedules.schedule import DRBD_VERBS, LONG_RUN_S, Schedule
from simulator.schedules.timeouts import has_short_quarantine, timeouts_of
from simulator.trace import Trace
from simulator.world import World
from totemd.record import record

SETTLE_TOKENS: Final = 30
"""The time that a cluster gets to recover after the last fault, in multiples of the simulation's longest token timeout.

By then all running nodes must be in one synchronized ring, and every message must be delivered.
"""

# Such a cluster may have to resolve undecided configuration changes, and commit a rollback as a new version.
SETTLE_CHANGES_S: Final = 60.0
"""Extra seconds that a simulated cluster gets to recover from faults if totemd replicates its corosync.conf."""

# This covers the longest quarantine, and the link test that the node must pass before it rejoins.
SETTLE_QUARANTINE_S: Final = 330.0
"""Extra time that a simulated cluster gets to recover if a node may have been kept out of the ring for bad links."""
SETTLE_SHORT_QUARANTINE_S: Final = 20.0

LATE_SHARE_BESIDE_FLAPPING: Final = 1 / 3
"""A short quarantine readmits a flapping node, which then stalls the ring again ([QUAR-9])."""

SETTLE_PER_NODE_S: Final = 0.5
"""Extra recovery time per node after the last fault, because the nodes may be declared failed one after another."""


@record
class Outcome:
    """The result of one simulation: its schedule, its history, the violations found, and statistics."""

    seed: int
    schedule: Schedule
    history: History
    violations: list[Violation]
    trace_digest: str
    """The SHA-256 digest of the simulation's trace; empty if it was not traced."""
    steps: int
    """The number of event loop iterations of all nodes."""
    packets: int
    virtual_s: float
    settled_s: float | None
    """How long after the end of all faults the cluster was in one ring and idle; None if that never happened."""
    figures: dict[str, float] = field(default_factory=dict)
    """What the schedule's measurements have found, by name."""


def run_seed(
    seed: int,
    *,
    nodes: tuple[int, int],
    faults: Faults,
    schedule: Schedule | None = None,
    trace: Trace | None = None,
) -> Outcome:
    """Run one simulation and check its history for violations.

    The faults and workload are generated from `seed`, unless `schedule` gives them. Raise ConfigError if the schedule's
    configuration is invalid. Nothing else is raised: errors of the nodes, including exceptions, are reported as
    violations.
    """
    if schedule is None:
        schedule = generate(seed, nodes, faults)
    world: World | DrbdWorld
    if any(action.verb in DRBD_VERBS for action in schedule.actions):
        world = DrbdWorld(schedule, trace)
        world.play()
        violations = world.violations
    else:
        bound_s = settle_bound_s(schedule)
        world = (AdministeredWorld if schedule.founders else World)(schedule, trace)
        world.play(bound_s)
        violations = [*world.violations, *_check_final_state(world), *check_all(world.history, limits_of(world))]
    return Outcome(
        seed=schedule.seed,
        schedule=schedule,
        history=world.history,
        violations=violations,
        trace_digest=trace.digest if trace is not None else "",
        steps=world.steps,
        packets=world.packets,
        virtual_s=world.now,
        settled_s=world.settled_s,
        figures=world.figures,
    )


def limits_of(world: World) -> Limits:
    """Return what the checkers need to judge a finished simulation.

    This includes the deadlines that the cluster had to meet, each node's votes, and when faults were injected.
    """
    schedule = world.schedule
    timeouts = timeouts_of(schedule)
    detects = timeouts.failure_s > 0
    lies = any(action.verb == "accuse" for action in schedule.actions)
    delays = any(action.verb == "delay" for action in schedule.actions)
    flaps = any(action.verb == "flap" for action in schedule.actions)
    return Limits(
        quorum_gives_up=quorum_gives_up(schedule),
        votes=constant_votes(schedule),
        majority_decides=not schedule.quorum,
        settle_s=settle_bound_s(schedule),
        apart=world.apart,
        native=frozenset(event.node for event in world.history if isinstance(event, Started)),
        leases=detects and not configured_votes(schedule),
        exemptions=world.health.exemptions,
        # A ring in which the grants cannot be collected ends at the latest when the token and consensus timeouts do.
        quorum_wait_s=timeouts.lease_s + schedule.longest_pause_s + timeouts.stalled_s,
        health=tuple(world.health.changes) if detects and not lies else (),
        delivery_s=(timeouts.slow_delivery_s if delays else timeouts.failure_s)
        + _sending_s(schedule)
        + scarce_delivery_s(schedule),
        late_share=LATE_SHARE_BESIDE_FLAPPING if flaps and has_short_quarantine(schedule) else LATE_SHARE_MAX,
        refusals=tuple(world.health.refusals),
        impaired=(*world.impairments.periods, *slow_port_periods(schedule)),
        oversize_drops=tuple(world.impairments.oversize_drops),
        new_disks=world.new_disks if isinstance(world, AdministeredWorld) else frozenset(),
        grace_s=GRACE_TIMEOUTS * timeouts.failure_s,
    )


def _check_final_state(world: World) -> list[Violation]:
    """Check the final state of a simulation, and return the violations found.

    The cluster must have recovered and stayed stable, its expected votes must be right, and no daemon may have exited
    unexpectedly.
    """
    found = []
    if world.settled_s is None:
        text = (
            f"the cluster has not recovered {world.now - world.schedule.calm_s:.1f} s after the last fault: "
            f"{world.unfinished()}"
        )
        found.append(Violation("settles", "MEM-25", text, world.now))
    elif world.instability is not None:
        text = f"the cluster recovered after {world.settled_s:.1f} s, but did not stay stable: {world.instability}"
        found.append(Violation("settles", "MEM-25", text, world.now))
    else:
        found += _check_expected_votes(world)
    ended = world.unexpected_exit()
    if ended is not None:
        text = f"node {ended.node} (incarnation {ended.life}) exited unexpectedly: {ended.reason}"
        found.append(Violation("stays alive", "MEM-25", text, ended.time))
    return found


def _check_expected_votes(world: World) -> list[Violation]:
    """Return a violation if a node's expected votes are still wrong after a temporary override has ended."""
    # Nothing is checked if options, or actions other than `force`, may have changed the votes.
    schedule = world.schedule
    verbs = {action.verb for action in schedule.actions}
    if "force" not in verbs or verbs & {"expect", "vote"} or schedule.quorum or world.apart:
        return []
    for life in world.living:
        assert life.node.votequorum is not None
        # This includes replicated vote changes. A simulated configuration never sets expected votes explicitly.
        total = sum(life.node.configuration.votes.values())
        expected = life.node.votequorum.get_info().expected_votes
        if expected != total:
            text = f"node {life.nodeid} still expects {expected} votes after the override ended; {total} are configured"
            return [Violation("force ends", "VQ-16", text, world.now)]
    return []


def settle_bound_s(schedule: Schedule) -> float:
    """Return the number of seconds after the last fault within which the cluster must be in one ring and idle."""
    token_s = timeouts_of(schedule).token_s
    long_run = schedule.calm_s >= LONG_RUN_S or any(action.verb in IMPAIRMENT_ACTIONS for action in schedule.actions)
    long_run = long_run or schedule.has_scarcity
    # A probation grows with the failure timeout, which these runs raise far above the token timeout.
    long_run = long_run or any(action.verb == "silence" for action in schedule.actions)
    quarantine_s = SETTLE_SHORT_QUARANTINE_S if has_short_quarantine(schedule) else SETTLE_QUARANTINE_S
    forced_s = max((float(action.arguments[1]) for action in schedule.actions if action.verb == "force"), default=0.0)
    return (
        SETTLE_TOKENS * token_s
        + SETTLE_PER_NODE_S * schedule.nodes
        + _sending_s(schedule)
        + forced_s
        + (quarantine_s if long_run else 0.0)
        + (SETTLE_CHANGES_S if schedule.managed else 0.0)
    )


def _sending_s(schedule: Schedule) -> float:
    """Return the time that flow control needs for the messages of the busiest sender, all of which may be queued."""
    sent_bytes: Counter[int] = Counter()
    for action in schedule.actions:
        if action.verb == "send":
            sent_bytes[action.node] += int(float(action.arguments[0]) * float(action.arguments[1]))
    totem = dict(schedule.totem)
    visit_bytes = int(totem.get("max_messages", 17)) * int(totem.get("netmtu", 1500))
    return max(sent_bytes.values(), default=0) // visit_bytes * schedule.nodes * schedule.path.delay_s


def constant_votes(schedule: Schedule) -> tuple[int, ...]:
    """Return each node's number of quorum votes, or () if votes or expected votes can change in this simulation."""
    verbs = {action.verb for action in schedule.actions}
    changed = verbs & {"expect", "force", "vote", "revote", "unlist", "list", "renumber", "device"}
    return () if changed or configured_votes(schedule) or schedule.has_witness else schedule.votes


def quorum_gives_up(schedule: Schedule) -> str:
    """Return the options and actions in the simulation `schedule` that make split brain possible despite quorum.

    The result is a comma-separated list such as "two_node, allow_downscale", or "" if there are none.
    """
    # - `two_node` makes one vote enough, so both halves of a partition are quorate.
    # - `last_man_standing` and `allow_downscale` lower the expected votes of the remaining nodes, which the departed
    #   nodes do not learn.
    # - Votes and expected votes that were changed at run time are known only where they were set, and are lost at a
    #   restart.
    # - While votes change, a half that wins a tie by the old votes may be partitioned from a majority by the new ones.
    options = [key for key, value in schedule.quorum if value == "1"]
    given_up: list[str] = [key for key in ("two_node", "last_man_standing", "allow_downscale") if key in options]
    total = sum(schedule.votes)
    if any(action.verb == "expect" and float(action.arguments[0]) != total for action in schedule.actions):
        given_up.append("an operator changed expected_votes at run time")
    if any(action.verb == "force" and float(action.arguments[2]) for action in schedule.actions):
        given_up.append("an operator forced a value for expected_votes")
    if any(action.verb == "vote" for action in schedule.actions):
        given_up.append("an operator changed a node's votes at run time")
    if "auto_tie_breaker" in options and any(action.verb in ("revote", "unlist") for action in schedule.actions):
        given_up.append("votes changed with auto_tie_breaker")
    return ", ".join(given_up)
