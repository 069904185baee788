"""Simulation schedules that test how cluster-wide locks are renewed and expire.

One node takes a lock. The other nodes then suffer temporary faults, and the holder must keep its lock. Next the holder
fails. Its lock must be freed in time, even while totemd-files keeps restarting on the other nodes.

With totem.silence set to 0, locks cannot be renewed while the ring is stalled.
In such runs, the holder is allowed to lose its lock early.
"""

from random import Random
from typing import Final

from simulator.schedules.schedule import Action, NetworkPath, Schedule
from simulator.schedules.timeouts import CONSENSUS_TOKENS, LEASE_MARGIN_S
from totemd.ids import NodeId

LEASES_S: Final = (1.0, 1.0, 2.0, 4.0)
TOKENS_MS: Final = (400, 1000, 2000)

# This covers the expiry timer's safety margin, a resynchronization of the replicas, and the write that frees the lock.
SLACK_S: Final = 1.0
"""Extra seconds that a simulated cluster gets to free a failed holder's lock after the lock's lease has expired.

This allowance is fixed. A further TURN_S seconds are allowed for each surviving node.
"""

# The nodes try to expire the lock one after another.
TURN_S: Final = 1.0
"""Extra seconds per surviving node that a simulated cluster gets to free the expired lock of a failed holder.

The allowance grows with the cluster because the nodes take turns trying to free the lock.
"""


class LockRun:
    """Generates the fault schedule for one simulation that tests how a cluster-wide lock is renewed and expires."""

    def __init__(self, seed: int, nodes: int) -> None:
        random = self._random = Random(f"locks {seed}")
        self._seed = seed
        self._nodes = range(1, max(3, nodes) + 1)
        self._holder = random.choice(self._nodes)
        self._bystanders = [nodeid for nodeid in self._nodes if nodeid != self._holder]
        self._lease_s = random.choice(LEASES_S)
        self._token_ms = random.choice(TOKENS_MS)
        self._kind = random.choice(("current",) * 5 + ("no lease",))
        self._stalled_s = (1 + CONSENSUS_TOKENS) * self._token_ms / 1000
        self._quorum_lease_s = self._token_ms / 1000 + LEASE_MARGIN_S
        self._actions: list[Action] = []
        self._now = 0.0

    def _add(self, verb: str, nodeid: NodeId, *arguments: float, after_s: float = 0.0) -> None:
        words = tuple(repr(round(float(argument), 6)) for argument in arguments)
        self._actions.append(Action(round(self._now + after_s, 6), verb, nodeid, words))

    def schedule(self) -> Schedule:
        """Generate a schedule in which one node takes a lock, other nodes suffer faults, and then the holder fails."""
        random = self._random
        for nodeid in self._nodes:
            self._add("start", nodeid)
        self._now = begin_s = 2.0 + self._stalled_s
        self._now += 1.0
        for _ in range(random.randint(1, 3)):
            self._disturb(random.choice(self._bystanders))
        failed_s = self._now
        is_killed = self._fail()
        end_s, self._now = self._now, begin_s
        survives_s = failed_s - begin_s if self._kind == "current" else 0.0
        self._add("hold", self._holder, self._lease_s, (failed_s if is_killed else end_s) - begin_s, survives_s)
        for nodeid in self._bystanders:
            self._add("hold", nodeid, self._lease_s, end_s - begin_s - 1.0, 0.0, after_s=1.0)
        totem = [("token", str(self._token_ms)), ("token_coefficient", "0")]
        return Schedule(
            seed=self._seed,
            nodes=len(self._nodes),
            votes=(1,) * len(self._nodes),
            path=NetworkPath(delay_s=random.choice((0.0003, 0.003)), loss=random.choice((0.0, 0.0, 0.002))),
            totem=(*totem, *([("silence", "0")] if self._kind == "no lease" else [])),
            quorum=(),
            actions=tuple(sorted(self._actions, key=lambda action: action.at_s)),
            calm_s=round(end_s, 6),
            locks=1,
        )

    def _disturb(self, nodeid: NodeId) -> None:
        """Schedule a random temporary fault on node `nodeid`, and leave time for recovery.

        The node must not be the holder of the cluster lock under test.
        """
        random = self._random
        seconds = random.uniform(0.5, 2.0) * self._lease_s
        self._add("work", random.choice(self._nodes), random.choice((1, 10)), after_s=random.uniform(0.0, 0.2))
        match random.choice(("off", "cut", "pause", "announce", "freeze", "respawn")):
            case "off":
                seconds += self._quorum_lease_s
                self._add("off", nodeid, 0)
                self._add("start", nodeid, after_s=seconds)
            case "cut":
                seconds = random.uniform(0.3, 1.5) * self._quorum_lease_s
                self._cut(nodeid, seconds)
            case "pause":
                seconds = random.uniform(0.5, 1.2) * self._stalled_s
                self._add("pause", nodeid, seconds)
            case "announce":
                seconds = random.randint(2, 8)
                self._add("announce", nodeid, seconds, seconds - 1)
            case "freeze":
                # Another store that restarts meanwhile begins a round, which waits for the frozen one.
                self._add("freeze", nodeid, seconds + 2)
                other = random.choice([one for one in self._bystanders if one != nodeid])
                self._add("respawn", other, 0.05, 0, after_s=random.uniform(0.0, seconds))
                seconds += 2
            case _:
                self._add("respawn", nodeid, seconds, 0)
        self._now += seconds + self._quorum_lease_s + random.uniform(0.5, 1.5)

    def _cut(self, nodeid: NodeId, seconds: float) -> None:
        others = ",".join(str(other) for other in self._nodes if other != nodeid)
        self._actions.append(Action(round(self._now, 6), "split", 0, (f"{nodeid}|{others}",)))
        self._add("heal", 0, after_s=seconds)

    def _fail(self) -> bool:
        """Schedule a random fault for the lock holder. Return whether the fault kills the client holding the lock."""
        random, holder, lease_s = self._random, self._holder, self._lease_s
        how = random.choice(("killed", "off", "off", "freeze", "cut", "pause", "respawn"))
        if self._kind == "no lease" and random.random() < 0.5:
            # With a longer token timeout, the holder keeps quorum after the others have formed a ring without it.
            how = "cut"
            self._add("reload", holder, 3 * self._token_ms)
            self._now += 0.2
        within_s = lease_s + SLACK_S + TURN_S * (len(self._nodes) - 1)
        if how in ("cut", "pause", "respawn"):
            # The holder may return before or after it is excluded, and may or may not keep the lock.
            seconds = random.uniform(0.0, 0.5) * lease_s
            if how == "cut":
                seconds += 3 * self._stalled_s if self._kind == "no lease" else self._quorum_lease_s
                self._cut(holder, seconds)
            elif how == "pause":
                seconds += self._stalled_s
                self._add("pause", holder, seconds)
            else:
                self._add("respawn", holder, seconds, 0)
            self._now += seconds + within_s
            return False
        if how == "off":
            within_s += self._stalled_s if self._kind == "no lease" else self._quorum_lease_s
            self._add("off", holder, 0)
        elif how == "freeze":
            within_s += max(2.0, lease_s / 2)
            self._add("freeze", holder, within_s + 0.5)
        self._add("failover", 0, within_s)
        if how != "freeze":
            self._keep_restarting(within_s)
        self._now += within_s + 1.0
        return how != "freeze"

    def _keep_restarting(self, seconds: float) -> None:
        """Schedule repeated restarts of totemd-files over the next `seconds`.

        The node that holds the cluster lock under test is spared.
        """
        # The restarts are less than one lock lease apart. If each restarted the lease timer, the lock would never
        # expire.
        random = self._random
        victims = self._bystanders if random.random() < 0.5 else [random.choice(self._bystanders)]
        after_s, turn = random.uniform(0.0, 0.5), 0
        while after_s < seconds:
            self._add("respawn", victims[turn % len(victims)], random.uniform(0.01, 0.1), 0, after_s=after_s)
            after_s, turn = after_s + max(0.5, random.uniform(0.15, 0.3) * self._lease_s), turn + 1
