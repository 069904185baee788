"""A simulated witness: the real decision rules behind a network that loses, delays, reorders and repeats requests."""

from collections.abc import Callable, Mapping
from functools import partial
from math import inf
from random import Random
from typing import Final

from simulator.history import QuorumChanged
from simulator.simulation import Daemon, Simulation, running
from totemd.ids import NodeId
from totemd.managed.change import Change
from totemd.managed.witness import HOLDER_ACTIVE_S, decide
from totemd.managed.witness_daemons import Daemons
from totemd.services.changes.ledger import COMMITTED_FILE
from totemd.wire.witness import IDENT_SIZE, Reply, Request, WitnessRecord

LATENCIES_S: Final = (0.001, 0.02, 0.1, 0.2)
"""The possible one-way delays between the nodes and the witness. Each run draws one."""
WATCH_S: Final = 0.05
RELEASE_S: Final = 15.0
"""The deadline for a node to give the witness's vote back, in seconds after the cluster has recovered."""


class SimulatedWitness:
    """A simulated witness (the tie-breaker of a two-node cluster), with its stored state and its network faults.

    The witness protocol's invariants are checked after every request.
    """

    def __init__(self, sim: Simulation, lives: Mapping[NodeId, Daemon]) -> None:
        self._sim = sim
        self._lives = lives
        self._random = Random(f"{sim.schedule.seed} witness")
        self.latency_s = self._random.choice(LATENCIES_S)
        self.records: dict[bytes, WitnessRecord] = {}
        self._enrolments = 0
        self._heard_at: dict[bytes, float] = {}
        self._daemons: dict[bytes, Daemons] = {}
        self._connected: set[Daemon] = set()
        self._down_until = 0.0
        self._cut_until: dict[tuple[NodeId, bool], float] = {}
        """The time until which a node's traffic with the witness is dropped, by (node id, direction).

        The direction is True for replies and False for requests.
        """
        self._lags: dict[NodeId, tuple[float, float]] = {}
        self.enrol([nodeid for nodeid, votes in enumerate(sim.schedule.votes, 1) if votes])

    def enrol(self, nodes: list[NodeId]) -> int:
        """Register the first two of `nodes` as a new cluster at the simulated witness, and return the numeric witness
        id.
        """
        self._enrolments += 1
        keys = tuple(self._sim.hosts[nodeid].identity.public_key for nodeid in nodes[:2])
        self.records[self._enrolments.to_bytes(IDENT_SIZE)] = WitnessRecord(keys)
        return self._enrolments

    # Faults

    def stop(self, seconds: float, loses_disk: float) -> None:
        """Refuse connections for `seconds`. Replies in flight are lost, and with `loses_disk` so are all records."""
        self._down_until = self._sim.now + seconds
        self._daemons.clear()
        if loses_disk:
            self.records.clear()

    def cut(self, nodeid: NodeId, seconds: float, replies: float) -> None:
        """For `seconds`, drop a node's requests to the witness. If `replies` is nonzero, drop the replies instead."""
        self._cut_until[nodeid, bool(replies)] = self._sim.now + seconds

    def lag(self, nodeid: NodeId, seconds: float, delay_s: float) -> None:
        """For `seconds`, deliver each of a node's requests and replies twice, up to `delay_s` late."""
        self._lags[nodeid] = self._sim.now + seconds, delay_s

    # Messages

    def ask(self, life: Daemon, request: Request) -> None:
        """Send `request` from the simulated daemon `life` to the witness."""
        for at in self._arrivals(life, reply=False):
            self._sim.at(at, self._serve, life, request.encode())

    def _lasts(self, until: float) -> bool:
        return self._sim.now < until and not self._sim.is_calm

    def _arrivals(self, life: Daemon, *, reply: bool) -> list[float]:
        if not life.host.link_up or self._lasts(self._cut_until.get((life.nodeid, reply), 0.0)):
            return []
        at, (until, delay_s) = self._sim.now + self.latency_s, self._lags.get(life.nodeid, (0.0, 0.0))
        return [at + delay_s * self._random.random() ** 2 for _ in range(2)] if self._lasts(until) else [at]

    def _serve(self, life: Daemon, data: bytes) -> None:
        sim, request, sender = self._sim, Request.decode(data), life.host.identity.public_key
        answer = b""
        if not self._lasts(self._down_until):
            before = self.records.get(request.witness)
            active = before is not None and sim.now - self._heard_at.get(before.holder, -inf) < HOLDER_ACTIVE_S
            decide_on = partial(decide, sender=sender, request=request, holder_is_active=active, time_ns=sim.wall_ns)
            daemons = self._daemons.setdefault(request.witness, Daemons(before, min(self._down_until, sim.now)))
            reply = daemons.answer(before, sender, request, life, sim.now, decide_on)
            if reply.record is not None and not reply.result.refuses_sender:
                self._heard_at[sender] = sim.now
            if life not in self._connected:
                self._watch(life)
            if before is not None and reply.record is not None:
                self.records[request.witness] = reply.record
                self._check_holder()
                if before.holder and not reply.record.holder:
                    self._check_release(life.nodeid, request)
            answer = reply.encode()
        for at in self._arrivals(life, reply=True):
            sim.at(at, self._deliver, life, answer)

    def _watch(self, life: Daemon) -> None:
        """Close a daemon's connection once it has ended. A host that is off or cut off cannot tell the witness."""
        # A request that is served after its daemon's end comes with the end of the connection.
        is_late = life not in self._connected
        if life.alive:
            self._connected.add(life)
            self._sim.at(self._sim.now + WATCH_S, self._watch, life)
            return
        self._connected.discard(life)
        if is_late or (life.host.is_on and self._arrivals(life, reply=False)):
            for daemons in self._daemons.values():
                daemons.disconnected(life)

    def _deliver(self, life: Daemon, data: bytes) -> None:
        sim, host = self._sim, life.host
        if life.alive and host.busy_until > sim.now:
            sim.at(host.free_at(sim.now), self._deliver, life, data)
        elif not data or self._lasts(self._down_until):
            life.call(lambda: life.node.witness_failed("connection refused", host.clock(sim.now)))
        else:
            life.call(lambda: life.node.witness_answered(Reply.decode(data), host.clock(sim.now)))
            self._check_holder()

    # Checks

    def _check_holder(self) -> None:
        for life in running(self._lives):
            assert life.node.witness is not None
            exchange = life.node.witness.exchange
            record = self.records.get(exchange.witness)
            if exchange.holds and record is not None and record.holder != life.host.identity.public_key:
                text = f"node {life.nodeid} counts the witness's vote, but is not the vote's recorded holder"
                self._sim.violated("one holder", "WIT-1", text)

    def _check_release(self, holder: NodeId, request: Request) -> None:
        for nodeid, host in self._sim.hosts.items():
            if host.identity.public_key in request.nodes:
                version = Change.decode(host.changes[COMMITTED_FILE]).version
                changes = self._lives[nodeid].node.changes
                reverted = changes is not None and changes.active() != changes.current()
                if version < request.config_version and not reverted:
                    text = (
                        f"node {holder} gave the witness's vote back too early: "
                        f"node {nodeid} could now take the vote and run with outdated configuration version {version}"
                    )
                    self._sim.violated("release after catching up", "WIT-8", text)

    def expect_survivor(self, seconds: float) -> None:
        """Check after `seconds` that exactly one of the two nodes continues alone, and that it never lost quorum."""
        self._sim.at(self._sim.now + seconds, self._check_survivor, len(self._sim.history))

    def _check_survivor(self, first_event: int) -> None:
        events = [event for event in self._sim.history[first_event:] if isinstance(event, QuorumChanged)]
        alone = {event.node for event in events if event.quorate and len(event.members) == 1}
        interrupted = alone & {event.node for event in events if not event.quorate}
        if len(alone) != 1 or interrupted:
            text = (
                f"expected exactly one node to continue alone without losing quorum, but nodes {sorted(alone)} "
                f"continued, and nodes {sorted(interrupted)} lost quorum meanwhile"
            )
            self._sim.violated("one node continues", "WIT-2", text)

    def check_released(self, settled: Callable[[], bool]) -> None:
        """Check that the witness's tie-breaking vote becomes available to both nodes again after the last fault.

        The simulation runs for up to RELEASE_S seconds. By then, `settled()` must also report that the cluster is
        stable and idle.
        """
        sim = self._sim
        if not sim.run_until(sim.now + RELEASE_S, lambda: not self._not_ready() and settled()):
            sim.violated("the vote is released", "WIT-2", f"after recovery: {'; '.join(self._not_ready())}")

    def _not_ready(self) -> list[str]:
        found = []
        for life in running(self._lives):
            node = life.node
            status = None if node.witness is None else node.witness.status()
            both = len(node.configuration.voter_keys.keys() & set(node.ring.members)) == 2
            known = status is not None and bytes.fromhex(str(status["id"])) in self.records
            if status is not None and both and known and status["state"] not in ("ready", "observer"):
                found.append(f"node {life.nodeid} reports that {status['message']}")
        return found
