"""Generates simulation schedules that test highly available services.

A schedule either injects one fault at a time and checks the failover time, or injects many faults at once.
"""

from dataclasses import replace
from random import Random
from typing import Final

from simulator.schedules.schedule import Action, NetworkPath, Schedule
from totemd.ha.core.lifecycle.failback import FAILBACK_S
from totemd.ha.core.model.signals import SIGNAL_AFTER_S
from totemd.ha.core.node.daemon_restart import RESTART_GRACE_S
from totemd.ha.core.node.runner import CRASHES_MAX
from totemd.ha.core.placing.turns import PATIENCE_S, RETURN_S
from totemd.ha.core.power.fencing import PAUSE_S
from totemd.ids import NodeId
from totemd.ownership.rules import SETTLE_S, Terms

TERMS: Final = (Terms(), Terms(0.5, 0.5), Terms(0.5, 3.0), Terms(0.5, 0.5, 2), Terms(2.0, 2.0, 3))
TOTEM: Final = (("token", "3000"), ("silence", "1000"), ("token_coefficient", "0"), ("seqno_unchanged_const", "2"))
BEGIN_S: Final = 8.0
"""The time by which the cluster has formed and its services run."""
DETECTION_S: Final = 2.4
"""The time that a simulated failover may take in addition to the mandatory wait before a takeover.

The total is then 8 s with the default service timeouts, and 4 s with the shortest.
"""
HANDOVER_S: Final = 1.2
"""The time allowed for moving a simulated service to another node, including stopping and starting it."""
LAG_MAX_S: Final = 0.3 * PATIENCE_S
"""A claim can take two reads and a write."""
POWEROFF_S: Final = 15.0
"""The time allowed for a host's shutdown, apart from stopping services."""


class ServiceRun:
    """Extends the simulation schedule `base` with highly available services, administrator commands and faults."""

    def __init__(self, base: Schedule) -> None:
        self._base = base
        self._random = Random(f"services {base.seed}")
        self._nodes = range(1, base.nodes + 1)
        self._owner = self._random.choice(self._nodes)
        """The preferred node of the simulated services, on which they are expected to run."""
        self._others = [nodeid for nodeid in self._nodes if nodeid != self._owner]
        self._actions = list(base.actions)
        self._now = 2.0

    def _add(self, verb: str, nodeid: NodeId, *arguments: float | str, after_s: float = 0.0) -> None:
        words = tuple(word if isinstance(word, str) else f"{word:g}" for word in arguments)
        self._actions.append(Action(round(self._now + after_s, 4), verb, nodeid, words))

    def _schedule(self, calm_s: float) -> Schedule:
        actions = sorted(self._actions, key=lambda action: action.at_s)
        return replace(self._base, actions=tuple(actions), calm_s=round(calm_s, 6))

    def _define(self, number: int, prefer: NodeId, after_s: float = 0.0) -> Terms:
        terms, failback = self._random.choice(TERMS), self._random.randint(0, 1)
        times = terms.grace_s, terms.stop_s, terms.watchdog_s
        self._add("service_add", 0, number, *times, prefer, failback, after_s=after_s)
        return terms

    def _fault(self, verb: str, nodeid: NodeId, seconds: float) -> None:
        """Schedule a fault that lasts for `seconds` on one node. `verb` is its type, such as "crash" or "split"."""
        if verb == "split":
            self._add(verb, 0, f"{nodeid}|{','.join(str(other) for other in self._nodes if other != nodeid)}")
            self._add("heal", 0, after_s=seconds)
        elif verb in ("off", "crash", "leave"):
            self._add(verb, nodeid, *([] if verb == "leave" else [0]))
            self._add("start", nodeid, after_s=seconds)
        elif verb == "announce":
            self._add(verb, nodeid, int(seconds) + 1, int(seconds))
        else:
            self._add(verb, nodeid, seconds, *([0] if verb == "respawn" else []))

    def timed(self) -> Schedule:
        """Return a simulation schedule that checks a service's availability and failover time.

        First, other nodes or totemd-files fail, and the service must keep running. Then the service is forced off its
        node, and another node must take over before a deadline.
        """
        random = self._random
        terms, without_store = self._define(0, self._owner), random.random() < 0.2 and not self._base.has_witness
        if without_store:
            self._define(1, self._owner)
        self._now = BEGIN_S
        if random.random() < 0.3:
            self._restart_daemon(random.uniform(0.5, 20.0))
        for _ in range(random.randint(1, 2)):
            verb = random.choice(("off", "leave", "down", "pause", "announce", "runner_kill", "respawn", "freeze"))
            seconds = random.uniform(0.5, 5.0)
            self._add("service_steady", 0, seconds + 5.9)
            self._fault(verb, random.choice(self._nodes if verb in ("respawn", "freeze") else self._others), seconds)
            self._now += seconds + 6.0
        within_s = self._fail_without_store() if without_store else self._replace_owner(terms)
        return replace(self._schedule(self._now + within_s + 0.2), locks=1)

    def runner_crashes(self) -> Schedule:
        """Return a schedule in which two crashes of a runner stop nothing. More, or a cut, move the services."""
        random = self._random
        terms = random.choice((Terms(), Terms(2.0, 2.0, 3), Terms(12.0, 1.0, 2)))
        for number in range(2):
            self._add("service_add", 0, number, terms.grace_s, terms.stop_s, terms.watchdog_s, self._owner, 1)
        self._now = BEGIN_S
        deadline_s = terms.grace_s + terms.stop_s
        for _ in range(CRASHES_MAX - 1):
            self._add("service_steady", 0, deadline_s + 1.9)
            self._fault("runner_kill", self._owner, random.uniform(0.1, deadline_s - HANDOVER_S))
            self._now += deadline_s + 2.0
        within_s = terms.takeover_s + 2 * DETECTION_S + self._base.has_witness
        if random.random() < 0.3:
            # The new runner finds its services intact, but cannot renew their deadline.
            self._fault("runner_kill", self._owner, random.uniform(0.1, deadline_s))
            self._fault("down", self._owner, within_s + 0.1)
            self._add("service_leaves", self._owner, within_s)
            return replace(self._schedule(self._now + within_s + 0.2), locks=1)
        life_s = random.choice((0.3, 0.5, 1.0, 3.0))
        stay_s = FAILBACK_S + 5.0
        for count in range(int((within_s + deadline_s) / life_s)):
            self._add("runner_kill", self._owner, 0.1, after_s=count * life_s)
        self._now += within_s + deadline_s
        self._add("service_leaves", self._owner, 0.1)
        self._add("service_steady", 0, stay_s, after_s=0.1)
        return replace(self._schedule(self._now + stay_s + 0.2), locks=1)

    def switchovers(self) -> Schedule:
        """Return a schedule in which a followed check passes on one node at a time, and the address must keep up."""
        random, primary = self._random, self._owner
        self._define(0, primary)
        self._add("service_follow", 0, 0, after_s=2.0)
        self._now = BEGIN_S
        for _ in range(random.randint(3, 8)):
            former, primary = primary, random.choice([nodeid for nodeid in self._nodes if nodeid != primary])
            seconds = HANDOVER_S + random.uniform(0.1, 3.0)
            for nodeid in self._nodes:
                self._add("check_fail", nodeid, 0 if nodeid == primary else seconds + 0.1)
            self._add("service_leaves", former, HANDOVER_S)
            self._now += seconds
        return replace(self._schedule(self._now + 0.2), locks=1)

    def late_nodes(self) -> Schedule:
        """Return a schedule in which services must spread evenly, although most runners or boots are late."""
        random = self._random
        within_s = 15.0
        count = random.randint(len(self._nodes), 3 * len(self._nodes))
        event = random.choice(("off", "drain", "power cut"))
        for nodeid in random.sample(self._nodes, len(self._nodes) - 1):
            self._add("runner_lag", nodeid, random.uniform(0.5, LAG_MAX_S))
        for number in range(count):
            self._add("service_add", 0, number, 3.0, 2.0, 0, 0, 0, after_s=2.0)
        self._now = BEGIN_S
        self._add("service_spread", 0, within_s)
        self._now += within_s + 0.1
        within_s += Terms().takeover_s
        if event == "drain":
            self._add("service_policy", 0, 0, self._owner)
        elif event == "off":
            self._fault("off", self._owner, within_s + 0.1)
        else:
            for nodeid in self._others:
                self._fault("off", nodeid, random.uniform(1.0, 2.0))
            self._fault("off", self._owner, RETURN_S)
        self._add("service_spread", 0, within_s)
        return replace(self._schedule(self._now + within_s + 0.2), locks=1)

    def poweroffs(self) -> Schedule:
        """Return a schedule in which some or all hosts shut down at random offsets, while stops are slow."""
        random = self._random
        for number in range(random.randint(1, 2)):
            self._define(number, random.choice(self._nodes))
        self._now = BEGIN_S
        stop_s, spread_s = random.choice((0.05, 8.0, 8.0)), random.choice((0.0, 1.0, 4.0, 12.0))
        within_s = spread_s + stop_s + POWEROFF_S
        self._add("service_clean", 0, within_s)
        for nodeid in self._nodes:
            self._add("unit_slow", nodeid, stop_s)
        for nodeid in random.sample(self._nodes, random.choice((len(self._nodes), random.choice(self._nodes)))):
            offset_s = random.uniform(0, spread_s)
            self._add("host_poweroff", nodeid, within_s - offset_s, after_s=offset_s)
        if self._base.has_witness and random.random() < 0.7:
            offset_s = random.uniform(0, spread_s)
            self._add("witness_stop", 0, within_s - offset_s, 0, after_s=offset_s)
        return replace(self._schedule(self._now + within_s + 1.0), locks=1)

    def _add_devices(self, timeout_s: float) -> Terms:
        need = Random(f"need for fencing {self._base.seed}").choice(("unit_disk", "unit_guest", "service_fencing"))
        for nodeid in self._nodes:
            self._add("fence_device", nodeid, timeout_s)
            if need != "service_fencing":
                self._add(need, nodeid)
        terms = self._random.choice([one for one in TERMS if not one.watchdog_s])
        for number in range(self._random.randint(1, 2)):
            self._add("service_add", 0, number, terms.grace_s, terms.stop_s, 0, self._owner, 0, after_s=3.0)
            if need == "service_fencing":
                self._add(need, 0, number, after_s=5.0)
        self._now = BEGIN_S + 2.0
        return terms

    def timed_fencing(self) -> Schedule:
        """Return a schedule in which a hung owner must be fenced in time, even if one node's agents fail."""
        random, owner = self._random, self._owner
        within_s = self._add_devices(4.0).takeover_s + 2 * DETECTION_S + HANDOVER_S
        ways: tuple[str, ...] = ("off", "down", "drain")
        if len(self._others) > 1 and random.random() < 0.5:
            within_s += SETTLE_S + PAUSE_S + len(self._others)
            self._add("agent_fail", random.choice(self._others), within_s)
        elif random.random() < 0.5:
            self._add("fence_second", owner, within_s)
            # A node that has failed against a member pauses for long, so that needs a third node.
            within_s += SETTLE_S + PAUSE_S + len(self._others) + DETECTION_S
            ways = ways if len(self._others) > 1 else ("off", "down")
        self._add("unit_jam", owner, within_s)
        if (how := random.choice(ways)) == "drain":
            self._add("service_policy", 0, 0, owner)
        else:
            self._fault(how, owner, within_s + 0.1)
        self._add("service_leaves", owner, within_s)
        return replace(self._schedule(self._now + within_s + 4.0), locks=1)

    def costly_service(self) -> Schedule:
        """Return a schedule in which a service can neither start nor stop anywhere, and may cost only one host."""
        random = self._random
        seconds = 40.0
        watchdog_s = random.choice((0, 2, 3))
        self._add("service_add", 0, 0, random.choice((2.0, 8.0)), 1.0, watchdog_s, self._owner, 0, after_s=1.0)
        if not watchdog_s:
            for nodeid in self._nodes:
                self._add("fence_device", nodeid, 4.0)
        self._now = BEGIN_S
        self._add("service_costs", 0, seconds)
        if random.random() < 0.5:
            self._fault("respawn", self._owner, random.uniform(1.0, 12.0))
        for nodeid in self._nodes:
            self._add("unit_jam", nodeid, seconds)
            self._add("unit_fail", nodeid, seconds)
        return replace(self._schedule(self._now + seconds + 1.0), locks=1)

    def unfenced_disk(self) -> Schedule:
        """Return a schedule in which a disk without fencing moves on request, but never away from a hung owner."""
        random = self._random
        terms = random.choice([terms for terms in TERMS if not terms.watchdog_s])
        for nodeid in self._nodes:
            self._add("unit_disk", nodeid)
        self._add("service_add", 0, 0, terms.grace_s, terms.stop_s, 0, self._owner, 0, after_s=1.0)
        self._now = BEGIN_S
        target = random.choice(self._others)
        self._add("service_start", 0, 0, target)
        self._add("service_leaves", self._owner, HANDOVER_S)
        self._now += HANDOVER_S + 0.1
        seconds = terms.takeover_s + 2 * DETECTION_S
        self._add("unit_jam", target, seconds)
        self._fault(random.choice(("split", "down", "crash", "runner_kill")), target, seconds)
        return replace(self._schedule(self._now + seconds + 1.0), locks=1)

    def foreign_starts(self) -> Schedule:
        """Return a schedule in which another supervisor starts a copy, which at first cannot be seen or stopped."""
        random = self._random
        terms = random.choice([terms for terms in TERMS if not terms.watchdog_s])
        self._add("service_add", 0, 0, terms.grace_s, terms.stop_s, 0, self._owner, 0)
        self._now = BEGIN_S
        failover_s = terms.takeover_s + 2 * DETECTION_S
        fault = random.choice(("unit_blind", "unit_blind", "unit_jam"))
        standby = random.choice(self._others)
        if random.random() < 0.5:
            self._add("service_start", 0, 0, standby)
            self._add("unit_revives", standby)
            self._now += 2 * HANDOVER_S
            self._add(fault, standby, 2 * failover_s + BEGIN_S)
            self._now += 0.1
            self._fault("off", standby, failover_s)
            self._now += failover_s + BEGIN_S
        else:
            self._add(fault, standby, failover_s + HANDOVER_S)
            self._add("unit_foreign", standby, 0, after_s=0.1)
            self._now += HANDOVER_S
        match random.choice(("off", "runner_leave", "unit_fail", "drain", "restart")):
            case "drain":
                self._add("service_steady", 0, failover_s - 1.0)
                self._add("service_policy", 0, 0, self._owner)
            case "restart":
                self._add("unit_crash", self._owner, 0)
                if fault == "unit_blind":
                    self._add("service_leaves", standby, HANDOVER_S)
            case verb:
                self._fault(verb, self._owner, random.uniform(1.0, failover_s))
        return replace(self._schedule(self._now + failover_s + 1.0), locks=1)

    def changing_definitions(self) -> Schedule:
        """Return a schedule in which two services are edited or deleted during their starts and slow or stuck stops."""
        random = self._random
        calm_s = self._base.calm_s
        for number in range(2):
            self._define(number, self._owner)
        self._now = BEGIN_S
        while self._now < calm_s - 2 * BEGIN_S:
            stop_s = random.choice((0.05, 1.0, 3.0))
            is_stuck = random.random() < 0.4
            for nodeid in self._nodes:
                self._add("unit_slow", nodeid, stop_s)
                self._add("unit_stuck", nodeid, HANDOVER_S * is_stuck)
            for number in random.sample(range(2), random.randint(1, 2)):
                self._begin_stop(number)
                # The start follows the stop within a handover.
                during_s = random.choice((random.uniform(0.1, 0.2 + stop_s), stop_s + random.uniform(0, HANDOVER_S)))
                self._edit(number, after_s=during_s)
            self._now += stop_s + random.uniform(2.0, 6.0)
        return self._schedule(calm_s)

    def _begin_stop(self, number: int) -> None:
        match self._random.choice(("move", "restart", "stop", "crash")):
            case "move":
                self._add("service_start", 0, number, self._random.choice(self._nodes))
            case "restart":
                self._add("service_restart", 0, number)
            case "stop":
                self._add("service_stop", 0, number)
                self._add("service_start", 0, number, 0, after_s=HANDOVER_S)
            case _:
                for nodeid in self._nodes:
                    self._add("unit_crash", nodeid, number)

    def _edit(self, number: int, *, after_s: float) -> None:
        random = self._random
        match random.choice(("replace", "replace", "delete", "delete", "follow", "freeze")):
            case "replace":
                self._define(number, random.choice(self._nodes), after_s=after_s)
            case "delete":
                self._add("service_delete", 0, number, after_s=after_s)
                self._define(number, random.choice(self._nodes), after_s=after_s + random.uniform(0.6, 4.0))
            case "follow":
                self._add("service_follow", 0, number, after_s=after_s)
            case _:
                self._add("service_freeze", 0, number, after_s=after_s)
                self._add("service_start", 0, number, 0, after_s=after_s + random.uniform(0.6, 4.0))

    def _blind_nodes(self, calm_s: float) -> None:
        random = Random(f"blind nodes {self._base.seed}")
        self._now = 0.0
        for _ in range(random.choice((0, 0, 4))):
            at_s = random.uniform(2.0, calm_s - BEGIN_S)
            self._add("unit_blind", random.choice(self._nodes), random.uniform(0.2, 6.0), after_s=at_s)

    def fencing_races(self) -> Schedule:
        """Return a schedule in which owners recover, and agents and their callers fail, just as the fencing begins."""
        random, calm_s = self._random, 60.0
        wait_s = self._add_devices(random.choice((2.0, 10.0))).takeover_s
        while self._now < calm_s - 20.0:
            for nodeid in self._nodes:
                if verb := random.choice(("", "agent_slow", "agent_slow", "agent_fail", "agent_late")):
                    self._add(verb, nodeid, 12.0)
                if nodeid == self._owner or random.random() < 0.3:
                    self._add("unit_jam", nodeid, wait_s + random.uniform(0.5, random.choice((3.0, 12.0))))
            if verb := random.choice(("", "", "split", "split", "off", "crash", "respawn")):
                self._fault(verb, self._owner, wait_s + random.uniform(0.0, 4.0))
            elif random.random() < 0.7:
                # The owner learns of the move, but not of the intent to fence it.
                self._add("respawn", self._owner, wait_s + 10.0, 0, after_s=random.uniform(0.5, wait_s + 0.5))
            self._owner = random.choice(self._nodes)
            for number in range(2):
                self._add("service_start", 0, number, self._owner)
            self._now += wait_s + random.uniform(0.5, 3.0)
            if verb := random.choice(("", "", "runner_kill", "runner_hang", "split", "freeze", "pause")):
                self._fault(verb, random.choice(self._nodes), random.uniform(0.2, 10.0))
            elif random.random() < 0.5:
                self._command(0, self._owner, 3.0)
            self._now += random.uniform(4.0, 12.0)
        return self._schedule(calm_s)

    def _follow_checks(self, count: int, calm_s: float) -> None:
        random = Random(f"followed checks {self._base.seed}")
        if random.random() < 0.3:
            self._now = 0.0
            self._add("service_follow", 0, random.randrange(count), after_s=random.uniform(3.0, 2 * BEGIN_S))
            for _ in range(random.randint(5, 30)):
                nodeid, seconds = random.choice(self._nodes), random.choice((0.5, 6.0)) * random.random()
                self._add("check_fail", nodeid, seconds, after_s=random.uniform(3.0, calm_s - BEGIN_S))

    def _restart_daemon(self, seconds: float) -> None:
        self._add("service_steady", 0, seconds + 11.9)
        self._add("runner_expect", self._owner)
        self._now += 1.0
        self._fault("leave", self._owner, seconds)
        self._now += seconds + 11.0

    def _fail_without_store(self) -> float:
        within_s = SIGNAL_AFTER_S + 3 * HANDOVER_S
        self._fault("respawn", self._owner, within_s + 0.1)
        for after_s in (0.1, 1.0):
            self._add("unit_crash", self._owner, 0, after_s=after_s)
        self._add("service_moves", self._owner, 0, within_s)
        return within_s

    def _replace_owner(self, terms: Terms) -> float:
        random, owner = self._random, self._owner
        # With a watchdog, a runner that stays away resets its host, which then takes the service back.
        failures = ("off", "off", "down", "down", "crash", "off" if terms.watchdog_s else "runner_kill")
        how = random.choice((*failures, "runner_leave", "unit_fail", "move", "drain", "erase"))
        within_s = HANDOVER_S * (1 + (how == "unit_fail"))
        if how in (*failures, "erase"):
            # OWN-9: without a record, the longest terms so far apply.
            was_extended = how == "erase" and any(action.verb == "runner_expect" for action in self._actions)
            awaited = replace(terms, grace_s=RESTART_GRACE_S) if was_extended else terms
            within_s = awaited.takeover_s + DETECTION_S + self._base.has_witness
            self._add("unit_slow", owner, random.choice((0.05, 10.0)))
        if how in ("drain", "erase"):
            self._add("service_policy", 0, 0, owner)
        elif how == "move":
            self._add("service_start", 0, 0, random.choice(self._others))
        else:
            self._fault(how, owner, within_s + 0.1)
        if how == "erase":
            self._add("service_erase", 0, 0)
            self._fault("runner_hang", owner, random.uniform(0.0, terms.grace_s))
        self._add("service_leaves", owner, within_s)
        return within_s

    def mixed(self, *, node_faults: bool) -> Schedule:
        """Return a simulation schedule with random bursts of administrator commands and service failures.

        If `node_faults` is true, also add node failures such as crashes and network splits.
        """
        random, calm_s = self._random, self._base.calm_s
        count = random.randint(1, 2)
        self._add("service_guards", 0)
        if random.random() < 0.1:
            self._add("unit_escapes", self._owner)
        for number in range(count):
            if random.random() < 0.3:
                self._add("unit_runs", self._owner, number, 1)
            self._define(number, self._owner)
        verbs = ["runner_kill", "runner_hang", "runner_leave", "unit_fail", "unit_jam", "unit_slow", "unit_pause"]
        verbs += ["split", "split", "split", "off", "crash", "leave", "pause", "respawn", "freeze"] * node_faults
        self._now = random.uniform(2.0, BEGIN_S)
        while self._now < calm_s - BEGIN_S:
            nodeid = random.choice((self._owner, random.choice(self._nodes)))
            for _ in range(random.randint(1, 5)):
                seconds = min(random.choice((0.5, 4.0, 14.0)) * random.uniform(0.3, 1.0), calm_s - self._now - 1.0)
                if random.random() < 0.35:
                    self._command(random.randrange(count), nodeid, seconds)
                else:
                    self._fault(random.choice(verbs), nodeid, seconds)
                self._now += random.choice((0.01, 0.3, 1.5)) * random.random()
            self._now += random.uniform(1.0, 8.0 if node_faults else 25.0)
        self._follow_checks(count, calm_s)
        self._blind_nodes(calm_s)
        return self._schedule(calm_s)

    def _command(self, number: int, nodeid: NodeId, seconds: float) -> None:
        commands = ("move", "move", "replace", "stop", "remove", "drain", "maintenance", "takeover")
        match self._random.choice((*commands, "restart", "freeze", "expect")):
            case "restart":
                self._add("service_restart", 0, number)
            case "freeze":
                self._add("service_freeze", 0, number)
                self._add("service_start", 0, number, 0, after_s=seconds)
            case "expect":
                self._add("runner_expect", nodeid)
            case "move":
                self._owner = self._random.choice(self._nodes)
                self._add("service_start", 0, number, self._owner)
            case "replace":
                self._define(number, self._owner)
            case "stop":
                self._add("service_stop", 0, number)
                self._add("service_start", 0, number, 0, after_s=seconds)
            case "remove":
                self._add("service_stop", 0, number)
                self._add("service_remove", 0, number, after_s=seconds / 2)
                self._define(number, self._owner, after_s=seconds)
            case "takeover":
                self._add("service_takeover", 0, number)
            case command:
                self._add("service_policy", 0, *((0, nodeid) if command == "drain" else (1, 0)))
                self._add("service_policy", 0, 0, 0, after_s=seconds)


def service_run(seed: int, nodes: tuple[int, int]) -> Schedule:
    """Generate a simulation schedule that tests highly available services.

    The seed selects the variant. A third of all schedules check the failover time, and a quarter use a two-node cluster
    with a witness.
    """
    random, is_timed = Random(f"service cluster {seed}"), seed % 3 == 0
    count, quorum = max(3, random.randint(*nodes)), {}
    totem = dict(TOTEM)
    if seed % 4 == 3:
        count, quorum = 2, {"witness": "1"}
        totem |= {"cluster_id": f"{1:032x}", "config_version": "1", "crypto_cipher": "none"}
    elif not is_timed and seed % 8 == 2:
        totem |= {"token": "1000", "silence": "0"}
    elif not is_timed and seed % 16 == 6:
        count, quorum = 2, {"two_node": "1"}
    starts = [Action(0.0, "start", nodeid) for nodeid in range(1, count + 1)]
    drifts = [Action(0.0, "drift", start.node, (random.choice(("0.996", "1.004")),)) for start in starts]
    path, sections = NetworkPath(delay_s=0.001), (tuple(totem.items()), tuple(quorum.items()))
    run = ServiceRun(Schedule(seed, count, (1,) * count, path, *sections, (*drifts, *starts), 40.0))
    if seed % 17 == 16 and "two_node" not in quorum and totem["silence"] != "0":
        return run.runner_crashes()
    if seed % 11 == 10:
        return run.poweroffs()
    if seed % 15 == 12:
        return run.switchovers()
    if seed % 7 == 5:
        return run.timed_fencing() if is_timed else run.fencing_races()
    if is_timed and seed % 13 == 7:
        return run.costly_service()
    if is_timed and seed % 13 == 11:
        return run.unfenced_disk()
    if seed % 9 == 8:
        return run.foreign_starts()
    if is_timed and seed % 5 == 1 and not quorum:
        return run.late_nodes()
    if not is_timed and seed % 5 == 4:
        return run.changing_definitions()
    return run.timed() if is_timed else run.mixed(node_faults=True)
