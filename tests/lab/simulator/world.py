"""The execution of a schedule on a simulated cluster, and the checks of the cluster's final state."""

from random import Random
from typing import Final

from simulator import reported_timeout
from simulator.cluster import WORKLOAD, Cluster
from simulator.device import POLL_S
from simulator.history import (
    Calm,
    End,
    Ended,
    LinksStay,
    Measured,
    Stopping,
    Watched,
)
from simulator.host import LOOK_AGAIN_S, Host
from simulator.impairments import IMPAIRMENT_ACTIONS
from simulator.incarnation import TAKEN_OUT, Incarnation
from simulator.links import USED_S
from simulator.lock_holders import expect_failover, expect_spared
from simulator.process import GROUP
from simulator.replicated import taken_out, try_change
from simulator.scarcity.judges import Comeback, Transfer
from simulator.schedules.schedule import LINK_VERBS, SERVICE_VERBS, Action, Schedule, Stop
from simulator.services.cluster import ServiceCluster
from simulator.trace import NETWORK, Trace
from simulator.verbs import (
    FILE_ACTIONS,
    HOST_ACTIONS,
    LIFE_ACTIONS,
    LINK_ACTIONS,
    NETWORK_ACTIONS,
    WITNESS_ACTIONS,
    interface_up,
    leave,
    links_seen,
    unplug,
)
from simulator.wills import kill_each
from totemd.errors import ServiceError
from totemd.ids import NodeId
from totemd.limits import MESSAGE_SIZE_MAX, REASSEMBLY_SIZE_MAX
from totemd.node.held_effects import HELD_EFFECTS_MAX
from totemd.node.shutdown import LEAVE_TIMEOUT_S
from totemd.totem.ordering.congestion import PACKET_BYTES
from totemd.totem.ordering.traffic import payload_limit

STEPS_MAX: Final = 5_000_000
"""The number of event loop iterations after which a simulation is considered to be in a livelock."""


LINGER_S: Final = 0.3
"""How long the simulation continues after the cluster has recovered, to check that it stays in one idle ring."""

# The rings are then watched for the same time again, to check that they no longer change.
LINGER_APART_S: Final = 4.0
"""Seconds that the membership gets to stabilize when some nodes must stay apart, as with mismatched nodelists."""

HISTORY_S: Final = 10.0
"""The time that the nodes get at the end of a simulation to bring their logs of cluster events into agreement."""


# This allows for two attempts to form a new ring.
NOTICED_TOKENS: Final = 4.0
"""How many token timeouts the membership may take to adapt after traffic between two nodes is blocked."""

STOP_TOKENS: Final = 0.5
"""After some nodes shut down cleanly, the others must form a new ring within this many token timeouts."""


class World(Cluster):
    """A simulated cluster that executes one schedule of faults and workload."""

    def __init__(self, schedule: Schedule, trace: Trace | None = None) -> None:
        super().__init__(schedule, trace)
        self.settled_s: float | None = None
        """How long after the end of all faults the cluster was in one ring and idle; None if that never happened."""
        self.instability: str | None = None
        """What went wrong, if the cluster recovered from all faults and then became unsettled again. Otherwise None."""
        self.peaks: dict[str, int] = {}
        self.figures: dict[str, float] = {}
        """What the schedule's measurements have found, by name."""
        self._judges: list[Transfer | Comeback] = []
        self._random = Random(f"{schedule.seed} farewells").random
        self.services: ServiceCluster | None = None
        if self.file_checker is not None and any(action.verb == "service_add" for action in schedule.actions):
            self.services = ServiceCluster(self, self.lives, self.file_checker, self._act)
        for action in schedule.actions:
            self.at(action.at_s, self._act, action)
        self.at(schedule.calm_s, self._end_faults)

    def play(self, settle_s: float) -> None:
        """Run the whole simulation: execute the scheduled faults and workload, then check the results.

        After the last fault, the cluster has up to `settle_s` seconds to form one ring and become idle.
        """
        self.run_until(
            max([self.schedule.calm_s, *(action.at_s for action in self.schedule.actions)]) + 2 * LOOK_AGAIN_S
        )
        calm_s = self._finish_work(settle_s)
        settled = self.run_until(calm_s + settle_s, self.settled)
        self.health.close()
        if settled:
            self.settled_s = self.now - calm_s
            if self.services is not None:
                self.services.finish()
                self.figures |= self.services.guests.counts
                self.run_until(self.now + LINGER_S)
                self.run_until(self.now + settle_s, self.settled)
            if self.witness_server is not None and not self.apart:
                self.witness_server.check_released(self.settled)
            self.run_until(self.now + LINGER_S)
            if self.apart:
                self._check_rings_stable()
            if not self._stays_settled():
                self.instability = self.unfinished()
            elif not self.apart:
                self._check_group()
                self._check_timeout(settle_s)
                if self.schedule.history:
                    self._check_histories()
                if self.file_checker is not None:
                    self.file_checker.check()
                    self.file_checker.check_writable(self.settled)
                if self.arbiter is None and "witness" not in dict(self.schedule.quorum):
                    self._check_votes()
                if self.schedule.managed and self.schedule.stops and self.living:
                    # In a schedule without stops, nothing may follow the calm.
                    try_change(self, [life.replicated for life in self.living if life.replicated], self.settled)
                if self.links is not None:
                    self.run_until(self.now + USED_S + LINGER_S)
                    self.links.check_used(lossless=True)
                if any(action.verb == "will" for action in self.schedule.actions):
                    kill_each(self)
                    if not self.schedule.stops:
                        self.run_until(self.now + LINGER_S)
                for stop in self.schedule.stops:
                    self._stop_together(stop, settle_s)

    def _finish_work(self, settle_s: float) -> float:
        """Complete what must go on after the last fault, and return the time from which the cluster has to settle."""
        return self.schedule.calm_s

    def _stays_settled(self) -> bool:
        """Return whether the cluster is idle, or soon is in the same ring. A service's timer may just have fired."""
        rings = [life.node.ring.ring for life in self.living]
        return (
            self.whole()
            and self.run_until(self.now + LINGER_S, self.settled)
            and rings == [life.node.ring.ring for life in self.living]
        )

    def _check_rings_stable(self) -> None:
        """Run the simulation a little longer, and report a violation if the membership keeps changing.

        The membership must settle even if the nodes cannot all form one ring, for example because their nodelists
        differ.
        """
        self.run_until(self.now + LINGER_APART_S)
        rings = {life.nodeid: (life.node.ring.ring, set(life.node.ring.members)) for life in self.living}
        self.run_until(self.now + LINGER_APART_S)
        moved = {nodeid for nodeid, (ring, _) in rings.items() if self.lives[nodeid].node.ring.ring != ring}
        # A rejected node may rejoin late, but must then stay.
        if any(not rings[nodeid][1] < set(self.lives[nodeid].node.ring.members) for nodeid in moved - self.apart):
            text = (
                f"the membership did not settle: nodes {sorted(moved)} installed a new ring "
                f"more than {LINGER_APART_S:g} s after the last fault"
            )
            self.violated("a ring that works stays", "LST-4", text)

    def _check_timeout(self, settle_s: float) -> None:
        reported_timeout.check_agreed(self)
        for action in self.schedule.actions:
            if action.verb == "outage":
                reported_timeout.check_by_outages(self, action.node)
                if not self.run_until(self.now + settle_s, self.settled):
                    self.instability = self.unfinished()

    def _check_group(self) -> None:
        """Check that every node has the correct member list for the workload's cpg group when the simulation ends."""
        expected = {(life.nodeid, life.number) for life in self.living if life.process.joined}
        for life in self.living:
            known = {(member.nodeid, member.pid) for member in life.node.cpg.members(GROUP)}
            if known != expected:
                text = f"node {life.nodeid} lists the group members {sorted(known)}, expected {sorted(expected)}"
                self.violated("only who is there", "CPG-10", text)

    def _check_histories(self) -> None:
        """Check that all nodes have identical copies of the cluster's event history at the end of the simulation."""
        if not self.run_until(self.now + HISTORY_S, lambda: len(set(self._histories().values())) < 2):
            known = "; ".join(
                f"node {nodeid} has node {node}'s events up to number {last}"
                for nodeid, logs in self._histories().items()
                for node, last, _ in logs
            )
            text = f"the nodes' copies of the cluster's event history differ: {known}"
            self.violated("same events", "HIS-4", text)

    def _histories(self) -> dict[NodeId, tuple[tuple[NodeId, int, bytes], ...]]:
        """Return each running node's copy of the cluster's event history, by node id.

        A copy holds one tuple (node id, last event number, encoded log) for each node that has recorded events.
        """
        found = {}
        for life in self.living:
            assert life.node.reporter is not None
            logs = life.node.reporter.history.logs
            found[life.nodeid] = tuple(
                (node, log.last, log.to_bytes()) for node, log in sorted(logs.items()) if log.last
            )
        return found

    def _check_votes(self) -> None:
        """Check that all running nodes agree on the total votes and on quorum at the end of the simulation."""
        # The caller skips this check where nodes may rightly disagree: each counts a quorum device's votes on its own.
        # A vote that has just become valid reaches the other members with its node's next heartbeat.
        if not self.run_until(self.now + LINGER_S, lambda: len(self._counts()) < 2):
            text = "; ".join(
                f"node {nodeid} counts {total} votes and needs {quorum} (quorate: {yes})"
                for (total, quorum, yes), nodeid in self._counts().items()
            )
            self.violated("all count alike", "VQ-19", f"the members disagree on votes or quorum: {text}")

    def _counts(self) -> dict[tuple[int, int, bool], NodeId]:
        """Return one running node for each combination of total votes, quorum and verdict."""
        by_result: dict[tuple[int, int, bool], NodeId] = {}
        for life in self.living:
            if life.node.votequorum is not None:
                info = life.node.votequorum.get_info()
                quorate = life.node.votequorum.quorate
                by_result.setdefault((info.total_votes, info.quorum, quorate), life.nodeid)
        return by_result

    # Schedule actions

    def _act(self, action: Action) -> None:
        if self.is_calm and action.verb not in WORKLOAD:
            return
        if (
            action.verb in LIFE_ACTIONS
            and action.verb not in ("crash", "will")
            and self.hosts[action.node].busy_until > self.now
        ):
            # Clients wait while the daemon is busy or stalled.
            self.at(self.hosts[action.node].free_at(self.now), self._act, action)
            return
        self._carry_out(action)

    def _carry_out(self, action: Action) -> None:
        if self.trace is not None:
            self.trace.line(self.now, NETWORK, f"= {action}")
        if action.verb not in SERVICE_VERBS:
            self._perform(action, self.lives.get(action.node))
        if self.services is not None:
            self.services.perform(action)
        if action.verb not in WORKLOAD:
            self.health.fault(action)

    def _perform(self, action: Action, life: Incarnation | None) -> None:
        if action.verb == "start":
            if life is None or not life.alive:
                self.start_daemon(self.hosts[action.node])
        elif action.verb == "outage":
            # It follows when the cluster has settled.
            return
        elif action.verb == "stay":
            self._note_lasting_cuts(float(action.arguments[0]))
        elif action.verb in ("failover", "spared"):
            if self.file_checker is not None:
                expect = expect_failover if action.verb == "failover" else expect_spared
                expect(self, self.file_checker, float(action.arguments[0]))
        elif action.verb == "write":
            if self.file_checker is not None:
                self.file_checker.expect_write(action.node, float(action.arguments[0]))
        elif action.verb == "watch":
            self.note(Watched(self.now, self.now + float(action.arguments[0])))
        elif action.verb == "measure":
            self._judges.append(Transfer(self, self.figures))
        elif action.verb == "steady":
            self._judges.append(Comeback(self, self.figures, float(action.arguments[0])))
        elif action.verb == "relieve":
            self._relieve(float(action.arguments[0]))
        elif action.verb in NETWORK_ACTIONS:
            for network in self.networks:
                NETWORK_ACTIONS[action.verb](network, *action.arguments)
            if self.links is not None:
                self.links.changed()
        elif action.verb in WITNESS_ACTIONS:
            nodes = [action.node] if action.node else []
            WITNESS_ACTIONS[action.verb](self.witness_server, *nodes, *map(float, action.arguments))
        elif action.verb in LINK_VERBS:
            self._act_on_link(action)
        elif action.verb in IMPAIRMENT_ACTIONS or action.verb == "cure":
            self.impairments.apply(action.verb, action.node, self.now, *map(float, action.arguments))
        elif action.verb in HOST_ACTIONS:
            HOST_ACTIONS[action.verb](self, self.hosts[action.node], *map(float, action.arguments))
        elif action.verb in FILE_ACTIONS:
            FILE_ACTIONS[action.verb](self, self.hosts[action.node], *action.arguments)
        elif action.verb == "attack":
            if self.seals is not None:
                self.seals.attack(action.node, action.arguments[0], int(float(action.arguments[1])))
        elif action.verb == "ghost":
            self._crash_in_phase(self.hosts[action.node], *action.arguments)
        elif life is not None and life.alive:
            try:
                LIFE_ACTIONS[action.verb](self, life, *map(float, action.arguments))
            except ServiceError:
                # The node rejected the request, which any client must expect.
                return

    def _act_on_link(self, action: Action) -> None:
        assert self.links is not None
        number, *arguments = action.arguments
        if action.verb == "unplug":
            unplug(self, self.hosts[action.node], int(number), float(*arguments))
        else:
            LINK_ACTIONS[action.verb](self.links.networks[int(number)], *arguments)
            self.links.changed()

    def _crash_in_phase(self, host: Host, phase: str, effects: str) -> None:
        life = self.lives.get(host.nodeid)
        if life is None or not life.alive:
            self.start_daemon(host)
        if host.nodeid in self.lives:
            self.lives[host.nodeid].dies_in = phase, int(float(effects))

    def _note_lasting_cuts(self, seconds: float) -> None:
        """Record that the network paths that are now blocked will stay blocked for `seconds`.

        A checker later verifies that the membership adapted to these faults in time.
        """
        nodes = tuple(life.nodeid for life in self.living if not life.leaving)
        cuts = tuple(sorted(pair for pair in self.network.blocked if set(pair) <= set(nodes)))
        within_s = NOTICED_TOKENS * self.living[0].node.configuration.totem.token_timeout_s if nodes else 0.0
        self.note(LinksStay(self.now, nodes, cuts, self.now + seconds, within_s))

    def _relieve(self, within_s: float) -> None:
        """End partitions and loss, and start all daemons. Ports and quotas stay as they are."""
        for action in (Action(self.now, "heal"), Action(self.now, "loss", 0, ("0",))):
            self._perform(action, None)
        for nodeid in self.hosts:
            self._perform(Action(self.now, "start", nodeid), self.lives.get(nodeid))
        for judge in self._judges:
            if isinstance(judge, Comeback):
                judge.relieved(within_s)

    def _end_faults(self) -> None:
        for judge in self._judges:
            judge.close()
        self.is_calm = True
        for nodeid in list(self.impairments.nodes):
            self.impairments.apply("cure", nodeid, self.now)
        self.health.calm()
        for network in self.networks:
            network.calm()
        if self.links is not None:
            self.links.calm()
        for nodeid, host in self.hosts.items():
            host.calm(self.now)
            interface_up(self, host)
            links_seen(self, host)
            life = self.lives.get(nodeid)
            if life is not None:
                life.dies_in = None
                life.call(lambda: None)
        self._note_calm()

    def _note_calm(self) -> None:
        # A node that is already stopping, for example after a disk failure, still leaves.
        stay = (nodeid for nodeid, life in sorted(self.lives.items()) if life.alive and not life.node.stopping)
        self.note(Calm(self.now, tuple(stay)))

    def _stop_removed_nodes(self) -> None:
        """Stop the daemons that still run although their nodes have been removed from the cluster's configuration."""
        # These daemons have not learned of their removal, and would try to rejoin forever.
        for life in taken_out(self.living):
            self.lives[life.nodeid].end(End.LEAVE, f"switched off: it {TAKEN_OUT}")

    def _stop_together(self, stop: Stop, settle_s: float) -> None:
        """Shut down several daemons cleanly at about the same time, and wait for the others to form a ring."""
        stopping = [self.lives[nodeid] for nodeid in stop.nodes if nodeid in self.lives and self.lives[nodeid].alive]
        if not stopping or len(stopping) == len(self.living):
            return
        for network in self.networks:
            network.quicken()
        for life in self.living:
            life.host.disk_has_spikes = False
            if life.process.joined:
                life.process.send(stop.messages, 30, safe=False)
        self._lost_leaves = {(life.nodeid, to) for life in stopping for to in self.hosts if self._random() < stop.lost}
        self.note(Calm(self.now, tuple(life.nodeid for life in self.living)))
        configuration = stopping[0].node.configuration
        takes_s = stop.spread_s + (LEAVE_TIMEOUT_S if configuration.quorum.allow_downscale else 0.0)
        # A new ring waits for the quorum device.
        takes_s += 2 * POLL_S if self.arbiter is not None else 0.0
        bound_s = takes_s + STOP_TOKENS * configuration.totem.token_timeout_s
        self.note(Stopping(self.now, tuple(life.nodeid for life in stopping), bound_s))
        for number, life in enumerate(stopping):
            self.at(self.now + stop.spread_s * number / len(stopping), self._tell_to_stop, life)
        self.run_until(self.now + bound_s)
        self.run_until(self.now + settle_s, self.whole)

    def _tell_to_stop(self, life: Incarnation) -> None:
        if life.host.busy_until > self.now:
            self.at(life.host.busy_until, self._tell_to_stop, life)
        else:
            leave(self, life)

    # Checks

    def _inspect(self) -> bool:
        self._check_bounds()
        self.health.sample()
        if self.is_calm:
            self._stop_removed_nodes()
        if self.steps > STEPS_MAX:
            self.violated("bounded work", "GRP-19", f"livelock: over {STEPS_MAX} loop iterations in {self.now:.1f} s")
        return self.steps <= STEPS_MAX

    def _check_bounds(self) -> None:
        """Sample the sizes of each daemon's queues and buffers, to detect unbounded growth.

        A size above its limit is logged as an event, which a checker later reports as a violation. A size that has
        doubled since it was last logged is also logged, for information only.
        """
        for life in self.lives.values():
            if not life.alive:
                continue
            core = life.node.ring.core
            # Congestion control cuts packets that take several frames.
            piece_bytes = payload_limit(0) if core.payload_size > PACKET_BYTES else core.payload_size
            unfinished_max = 2 * len(self.hosts) * REASSEMBLY_SIZE_MAX
            for name, value, bound in (
                ("window", len(core.ordering.window), 16384),
                ("recovery window", len(core.ordering.recovery_window), 16384),
                ("recovery queue", len(core.membership.recovery.queue), 16384),
                # A partly sent message is queued again when the ring changes.
                ("queue", len(core.ordering.queue), core.queue_max + MESSAGE_SIZE_MAX // piece_bytes + 64),
                ("transitional queue", len(core.ordering.transitional_queue), core.queue_max),
                ("miss counts", len(core.ordering.miss_counts), 16384),
                ("consensus sets", len(core.membership.proc) + len(core.membership.failed), 2 * len(self.hosts)),
                ("newcomers", len(core.membership.newcomers), len(self.hosts)),
                ("loopback", len(core.loopback), 256),
                ("unfinished messages", life.node.groups.reassembly.unfinished_bytes, unfinished_max),
                ("held effects", life.held_effects, HELD_EFFECTS_MAX),
            ):
                if value > bound or value >= 2 * self.peaks.get(name, 8):
                    self.peaks[name] = value
                    self.note(Measured(self.now, life.nodeid, life.number, name, value, bound))

    def unexpected_exit(self) -> Ended | None:
        """Return the first event in which a daemon exited of its own accord, or None.

        Exits caused by a simulated host fault do not count.
        """
        return next(
            (
                event
                for event in self.history
                if isinstance(event, Ended) and event.how is End.EXIT and not _host_failed(event.reason)
            ),
            None,
        )


def _host_failed(reason: str) -> bool:
    return "cannot be stored" in reason or "this host rejects every new configuration" in reason
