"""Runs the simulated administrator's commands, and the configuration changes that daemons propose by themselves.

A command is a generator that is resumed at regular intervals. It finds its next step from the cluster's state, so it
continues on another node when a fault interrupts it, like a person who types it again.
"""

from collections.abc import Callable, Collection, Generator
from dataclasses import replace
from functools import partial
from random import Random
from typing import Final

from simulator.cluster import Cluster
from simulator.incarnation import Incarnation
from totemd.errors import OperatorError, ServiceError
from totemd.ids import NodeId
from totemd.ipc.native.access import FILES
from totemd.managed.boxes import seal_boxes
from totemd.managed.change import ROLLBACK_AFTER_DEFAULT_S, Change, Kind, box_context
from totemd.managed.completion import CompletionPlanner
from totemd.managed.departure import NO_STORES, Stores
from totemd.seal.keys import new_key
from totemd.services.changes.api import Outcome
from totemd.services.changes.service import ReplicatedConfiguration

PATIENCE_S: Final = 40.0
"""How long the administrator keeps trying an ordinary command."""
RETRY_S: Final = 0.25

type Command = Generator[None, None, object]
type Compose = Callable[[Incarnation], str | None]
"""Returns the next text to propose on a node, or None if nothing is left to do. OperatorError ends the command."""


class NotYet(Exception):
    """Raised by a `Compose` whose next step has to wait."""


def changes_of(life: Incarnation) -> ReplicatedConfiguration:
    """Return the daemon's replicated configuration."""
    assert life.node.changes is not None
    return life.node.changes


def stores_of(life: Incarnation) -> Stores:
    """Return what the daemon knows about the replicas of the shared files."""
    if life.store is None:
        return NO_STORES
    running = frozenset(member.nodeid for member in life.node.cpg.members(FILES))
    return Stores(running, life.store.replica.replica_set(), life.store.alive and life.nodeid in running)


class Terminal:
    """The administrator's running commands, and the means that they share."""

    def __init__(self, world: Cluster) -> None:
        self.world = world
        self.random = Random(f"{world.schedule.seed} administrator")
        self._commands: list[tuple[float, Command]] = []
        self._planners: dict[int, CompletionPlanner] = {}

    @property
    def is_idle(self) -> bool:
        """Whether no command is running."""
        return not self._commands

    def run(self, command: Command, patience_s: float = PATIENCE_S) -> None:
        """Start a command, which is abandoned after `patience_s`."""
        self._commands.append((self.world.now + patience_s, command))

    def interrupt(self) -> None:
        """Abandon all commands."""
        commands, self._commands = self._commands, []
        for _, command in commands:
            command.close()

    def step(self) -> None:
        """Resume every command, and let the daemons complete joins and removals."""
        for entry in list(self._commands):
            until, command = entry
            if self.world.now > until or next(command, StopIteration) is StopIteration:
                command.close()
                self._commands.remove(entry)
        for life in self.world.living:
            if self.answers(life):
                self._complete(life)

    def wait(self, seconds: float) -> Command:
        """Let time pass."""
        until = self.world.now + seconds
        while self.world.now < until:
            yield
        return None

    def answers(self, life: Incarnation) -> bool:
        """Return whether the daemon would handle a request now."""
        node = life.node
        return life.alive and life.host.busy_until <= self.world.now and not (node.stopping or node.synchronizing)

    def deciding(self, nodes: Collection[NodeId]) -> Incarnation | None:
        """Return a daemon on one of `nodes` that can change the configuration, if there is one."""
        lives = [life for life in self.world.living if life.nodeid in nodes and self.answers(life)]
        lives = [life for life in lives if not changes_of(life).obstacle()]
        return self.random.choice(lives) if lives else None

    def change(
        self, nodes: Collection[NodeId], kind: Kind, compose: Compose, *, locks_out: NodeId = 0, successor: bytes = b""
    ) -> Generator[None, None, bool]:
        """Propose changes on any of `nodes` until `compose` has none left. Return False if one is refused."""
        while True:
            life = self.deciding(nodes)
            if life is not None:
                try:
                    text = compose(life)
                except NotYet:
                    yield
                    continue
                except OperatorError:
                    return False
                if text is None:
                    return True
                outcomes = self._propose(life, kind, text, locks_out, successor)
                while life.alive and not outcomes:
                    yield
                if any(outcome.reasons and not outcome.accepted for outcome in outcomes):
                    return False
            yield from self.wait(RETRY_S)

    def _propose(self, life: Incarnation, kind: Kind, text: str, locks_out: NodeId, successor: bytes) -> list[Outcome]:
        assert life.replicated is not None
        outcomes: list[Outcome] = []
        prepare = partial(self._prepare, life, kind, locks_out, successor)
        try:
            life.replicated.propose(text, ROLLBACK_AFTER_DEFAULT_S, prepare, outcomes.append)
        except ServiceError as error:
            outcomes.append(Outcome(False, why=str(error)))
        return outcomes

    def _prepare(self, life: Incarnation, kind: Kind, locks_out: NodeId, successor: bytes, change: Change) -> Change:
        """Give the change its kind and, to lock a node out, a new cluster key for all others."""
        change = replace(change, kind=kind, proposer=life.nodeid)
        envelope, configuration = life.node.encrypted_envelope, life.node.configuration
        if not locks_out or envelope is None or configuration.cluster_id is None:
            return change
        keys = envelope.seal.keys.for_newcomer().sending_with(new_key(self.random.randbytes))
        recipients = {node.nodeid: node.public_key or b"" for node in configuration.nodes} | {locks_out: successor}
        recipients = {nodeid: key for nodeid, key in recipients.items() if key}
        context = box_context(configuration.cluster_id, change)
        boxes = seal_boxes(life.host.identity, recipients, keys.to_bytes(), context, self.random.randbytes)
        return replace(change, boxes=boxes)

    def _complete(self, life: Incarnation) -> None:
        assert life.replicated is not None
        node, changes, now = life.node, changes_of(life), self.world.now
        planner = self._planners.setdefault(life.number, CompletionPlanner(life.nodeid))
        planner.update(node.configuration, node.quorum.membership.members, not changes.obstacle(), now, stores_of(life))
        due = None if life.replicated.unanswered else planner.decide(now)
        if due is not None:
            try:
                text = due.edit(changes.current().text, changes.current().version + 1)
            except OperatorError:
                return
            self._propose(life, due.kind, text, 0 if due.kind == "count" else due.nodeid, b"")
