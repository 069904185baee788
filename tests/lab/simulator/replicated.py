"""Simulated validation and storage of the cluster's replicated configuration, and simulated clients that change it.

Configuration texts are checked in the background. The disk writes one file at a time, in order, and may be slow. In a
crash, the file being written may or may not survive, and queued writes are lost.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import lru_cache
from hashlib import sha256
from typing import Final

from simulator.config_files import ConfigFiles
from simulator.history import ChangeAnswered, VersionInForce
from simulator.host import Host
from simulator.simulation import Daemon, Simulation
from simulator.witness.configuration import with_witness
from totemd.config.model import Configuration
from totemd.errors import BadPacket, ConfigError, OperatorError
from totemd.ids import NodeId
from totemd.managed.boxes import open_box
from totemd.managed.change import IDENT_SIZE, Change, box_context
from totemd.managed.editing.nodelist import remove_node, set_votes
from totemd.managed.text import digest
from totemd.node.effects import CheckConfiguration, StoreChange, WriteConfiguration
from totemd.services.changes.api import Outcome, OutcomeDone
from totemd.services.changes.ledger import COMMITTED_FILE, WriteOrder
from totemd.services.changes.listed import lists_node

CHECK_S: Final = 0.002
CHANGE_S: Final = 30.0
"""The time that a fault-free simulated cluster gets to accept a configuration change."""
CHANGE_AGAIN_S: Final = 1.0

FIRST_VERSION: Final = 1

ConfigurationEffect = CheckConfiguration | StoreChange | WriteConfiguration
CONFIGURATION_EFFECTS: Final = (CheckConfiguration, StoreChange, WriteConfiguration)


def stored_on(host: Host, first_text: str) -> dict[str, bytes]:
    """Return a simulated host's saved copies of the cluster's corosync.conf, as {file name: content}.

    If the host has no committed corosync.conf yet, first save `first_text` as the initial version.
    """
    if COMMITTED_FILE not in host.changes:
        first = Change(digest(first_text), "create", FIRST_VERSION, FIRST_VERSION, first_text)
        host.changes[COMMITTED_FILE] = first.encode()
    return dict(host.changes)


class Replicated:
    """The simulated storage of one daemon's replicated configuration, and the clients that propose changes to it."""

    def __init__(self, life: Daemon, files: ConfigFiles, at_start: Configuration) -> None:
        self._at_start = at_start
        self.life = life
        self._files = files
        self._disk: deque[StoreChange] = deque()
        self._order = WriteOrder()
        self._proposal_count = 0
        self.unanswered: set[bytes] = set()
        """The ids of the proposed configuration changes whose clients still wait for a reply."""
        self.last_answer: Outcome | None = None
        self._recorded_ident = b""

    # Effects

    def notice(self) -> None:
        """If the daemon has switched to another version of corosync.conf, record that for the simulation's checkers."""
        changes = self.life.node.changes
        assert changes is not None
        active, current = changes.active(), changes.current()
        if active.ident != self._recorded_ident and not self.life.node.stopping:
            # A stopping node's client receives no more messages, so the change's position among them is unknown.
            self._recorded_ident = active.ident
            life = self.life
            committed = (current.version, current.ident, current.base_version)
            life.note(VersionInForce(life.sim.now, life.nodeid, life.number, active.version, active.ident, *committed))

    def open_box(self, change: Change) -> bytes | None:
        """Decrypt the new cluster keys that come with a change. Raise BadPacket if that fails."""
        # A node opens the box of an accepted change while it is being constructed.
        configuration = self.life.node.configuration if hasattr(self.life, "node") else self._at_start
        sender = configuration.node(change.proposer)
        if sender is None or sender.public_key is None or configuration.cluster_id is None:
            raise BadPacket("bad box", text=f"the public key of node {change.proposer} is unknown")
        context = box_context(configuration.cluster_id, change)
        return open_box(self.life.host.identity, sender.public_key, change.boxes[self.life.nodeid], context)

    def perform(self, effect: ConfigurationEffect) -> None:
        """Simulate the node's request (`effect`) to validate or store a corosync.conf, with a random delay."""
        sim, host = self.life.sim, self.life.host
        if isinstance(effect, CheckConfiguration):
            sim.at(sim.now + CHECK_S * (1 + host.random.random()), self._checked, effect)
        elif isinstance(effect, StoreChange):
            self._disk.append(effect)
            if len(self._disk) == 1:
                sim.at(sim.now + host.draw_write_latency_s(), self._stored, effect)
        elif effect.key_ring:
            host.key_file = effect.key_ring

    def _checked(self, effect: CheckConfiguration) -> None:
        life, sim = self.life, self.life.sim
        if life.host.busy_until > sim.now:
            sim.at(life.host.free_at(sim.now), self._checked, effect)
            return
        result: Configuration | str
        if sim.now < life.host.rejects_config_until:
            result = "simulated fault: this host rejects every new configuration"
        else:
            try:
                result = self._files.load_on(life.host, effect.text)
            except ConfigError as error:
                result = str(error)
        life.call(lambda: life.node.configuration_checked(effect.ident, result, life.host.clock(sim.now)))

    def _stored(self, effect: StoreChange) -> None:
        life, sim = self.life, self.life.sim
        if not life.alive:
            return
        if life.host.busy_until > sim.now:
            sim.at(life.host.free_at(sim.now), self._stored, effect)
            return
        self._disk.popleft()
        full = "no space left" if sim.now < life.host.full_until or life.host.disk_refuses else ""
        error = full or self._order.objection(effect.name)
        self._order.written(effect.name, stored=not error)
        if not error:
            life.host.changes[effect.name] = effect.data
        if self._disk:
            sim.at(sim.now + life.host.draw_write_latency_s(), self._stored, self._disk[0])
        life.call(lambda: life.node.change_stored(effect.ident, error or None, life.host.clock(sim.now)))

    def crashed(self, *, survives: bool) -> None:
        """Drop the queued disk writes after a crash. The write in progress reaches the disk only if `survives` is
        true.
        """
        host = self.life.host
        if survives and self._disk and self.life.sim.now >= host.full_until:
            name = self._disk[0].name
            if not self._order.objection(name):
                host.changes[name] = self._disk[0].data
        self._disk.clear()

    # Clients

    def edit(self, token_ms: int, rollback_after_s: int, key: str = "token") -> None:
        """Propose a configuration change that sets totem.token, or the timeout `key`, to `token_ms` on all nodes."""
        changes = self.life.node.changes
        assert changes is not None
        lines = [line for line in changes.current().text.split("\n") if not line.startswith(f" {key}: ")]
        at = next(number for number, line in enumerate(lines) if line.startswith(" cluster_name"))
        lines.insert(at, f" {key}: {token_ms}")
        self.propose("\n".join(lines), rollback_after_s)

    def revote(self, nodeid: NodeId, votes: int) -> None:
        """Propose a configuration change that sets the votes of node `nodeid` to `votes`."""
        changes = self.life.node.changes
        assert changes is not None
        try:
            self.propose(set_votes(changes.current().text, nodeid, votes), 2)
        except OperatorError:
            return

    def unlist(self, nodeid: NodeId) -> None:
        """Propose to remove a node from the cluster, whether it runs or not."""
        changes = self.life.node.changes
        assert changes is not None
        base = changes.current()
        try:
            self.propose(remove_node(base.text, nodeid, base.version + 1), 2)
        except OperatorError:
            return

    def set_witness(self, number: int) -> None:
        """Propose a corosync.conf change that adds a witness (an external tie-breaker) with the id `number`.

        If `number` is 0, the change removes the witness and gives every node one vote.
        """
        node = self.life.node
        assert node.changes is not None
        text = with_witness(node.changes.current().text, number)
        self.propose(text if number else text.replace("quorum_votes: 0", "quorum_votes: 1"), 2)

    def propose(
        self,
        text: str,
        rollback_after_s: int,
        prepare: Callable[[Change], Change] = lambda change: change,
        done: OutcomeDone = lambda outcome: None,
    ) -> None:
        """Propose `text` as the next version. `prepare` may amend the change, and `done` gets the outcome."""
        life = self.life
        changes = life.node.changes
        assert changes is not None
        self._proposal_count += 1
        ident = sha256(f"change {life.number} {self._proposal_count}".encode()).digest()[:IDENT_SIZE]
        base = changes.current().version
        change = prepare(Change(ident, "edit", base, 0, text, rollback_after_s=rollback_after_s))
        self.unanswered.add(ident)
        life.call(lambda: changes.propose(change, lambda outcome: self._answered(ident, outcome, done)))

    def _answered(self, ident: bytes, outcome: Outcome, done: OutcomeDone) -> None:
        life = self.life
        time = life.sim.now
        self.unanswered.discard(ident)
        self.last_answer = outcome
        word = "accepted" if outcome.accepted else "undecided" if outcome.undecided else "refused"
        life.note(ChangeAnswered(time, life.nodeid, life.number, ident, outcome.version, word))
        done(outcome)


def try_change(sim: Simulation, replicas: Sequence[Replicated], settled: Callable[[], bool]) -> None:
    """Check that the cluster accepts a new configuration change after recovering from all faults.

    Also check that every change proposed earlier has received a reply.
    """
    replicated = replicas[0]
    changes = replicated.life.node.changes
    if changes is None or changes.obstacle():
        # Without quorum, clients legitimately wait for a while.
        return
    for other in replicas:
        if other.unanswered:
            _report_stuck_change(
                sim, f"a client of node {other.life.nodeid} never got a reply to its configuration change"
            )
    end = sim.now + CHANGE_S
    while True:
        replicated.edit(sim.schedule.token_ms + 1, 30)
        sim.run_until(end, lambda: not replicated.unanswered)
        answer = replicated.last_answer
        if answer is not None and answer.accepted and not replicated.unanswered:
            break
        if sim.now >= end:
            why = "" if answer is None else f": {answer.why} {dict(answer.reasons)}"
            _report_stuck_change(sim, f"the cluster has recovered, but accepts no configuration change{why}")
            break
        # A node whose disk was full may not have stored the version in force yet.
        sim.run_until(sim.now + CHANGE_AGAIN_S)
    sim.run_until(sim.now + CHANGE_S, settled)


def _report_stuck_change(sim: Simulation, text: str) -> None:
    sim.violated("changes go on", "CHG-26", text)


def taken_out(lives: Sequence[Daemon]) -> list[Daemon]:
    """Return the running daemons whose nodes have been removed from the latest committed configuration."""
    committed = [life.node.changes.current() for life in lives if life.node.changes is not None]
    if not committed:
        return []
    latest = max(committed, key=lambda change: change.version)
    return [life for life in lives if not _is_listed(latest.text, life.nodeid)]


_is_listed: Final = lru_cache(maxsize=256)(lists_node)


def has_settled(life: Daemon, others: Sequence[Daemon]) -> bool:
    """Return whether the simulated daemon `life` has finished replicating corosync.conf.

    The daemon must have committed the same version as the daemons in `others`. A quorate daemon must also have no
    configuration change in progress.
    """
    changes = life.node.changes
    if changes is None:
        return True
    if any(other.node.changes is None or other.node.changes.current() != changes.current() for other in others):
        return False
    quorate = life.node.votequorum is not None and life.node.votequorum.electorate.quorate
    return changes.settled or not quorate
