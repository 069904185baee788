"""`totemctl cluster recover` in the simulator: carries out the steps that `managed.recovery` decides."""

from collections.abc import Generator
from contextlib import suppress
from typing import Final

from simulator.administrator.commands import Commands
from simulator.administrator.terminal import RETRY_S, Command, Terminal
from simulator.incarnation import Incarnation
from simulator.schedules.timeouts import timeouts_of
from totemd.errors import OperatorError, ServiceError
from totemd.files.core.errors import FileError
from totemd.ids import NodeId
from totemd.managed.recovery import STORE_STOPPED, Action, Refusal, Replicas, Situation, Step, next_step

FORCED_S: Final = 60
STEP_MAX_S: Final = 20.0


def force_quorum(life: Incarnation, votes: int, seconds: int) -> None:
    """Override the expected votes, unless the daemon refuses."""
    votequorum = life.node.votequorum
    assert votequorum is not None
    with suppress(ServiceError):
        life.call(lambda: votequorum.force_expected(votes, seconds, yes=True))


class Recovery:
    """The command, typed on one of the `survivors` that has a vote."""

    def __init__(self, terminal: Terminal, commands: Commands, survivors: set[NodeId]) -> None:
        self._terminal = terminal
        self._world = terminal.world
        self._commands = commands
        self._survivors = survivors

    def run(self) -> Generator[None, None, bool]:
        """Run the command once. Return False if it is refused or interrupted, or if another survivor drops out."""
        lives = [self._world.lives[nodeid] for nodeid in sorted(self._survivors)]
        life = next(each for each in lives if each.node.configuration.local.quorum_votes)
        done: set[Action] = set()
        while Action.DONE not in done:
            if not self._terminal.answers(life) or set(life.node.context.members) != self._survivors:
                return False
            step = next_step(self._situation(life), done)
            if isinstance(step, Refusal):
                return False
            until = self._world.now + STEP_MAX_S
            for _ in self._perform(life, step):
                if self._world.now > until:
                    return False
                yield
            done.add(step.action)
            yield from self._terminal.wait(RETRY_S)
        return True

    def _situation(self, life: Incarnation) -> Situation:
        node, store = life.node, life.store
        assert node.votequorum is not None
        assert node.witness is not None
        assert store is not None
        votes, witness, forced = node.configuration.votes, node.witness.status(), node.votequorum.forced.now
        replica = store.replica
        missing = tuple(one.nodeid for copy, one in replica.state.copies.items() if copy not in replica.present)
        running = tuple(nodeid for nodeid, _ in replica.members)
        return Situation(
            me=life.nodeid,
            votes=votes,
            members=tuple(sorted(self._survivors)),
            quorate=node.has_quorum,
            present_votes=sum(votes[nodeid] for nodeid in self._survivors),
            configured_votes=sum(votes.values()) if witness is None else 3,
            forced_votes=0 if forced is None else node.votequorum.get_info().expected_votes,
            witness="" if witness is None else str(witness["state"]),
            replicas=Replicas(replica.reason if store.alive else STORE_STOPPED, missing, running),
        )

    def _perform(self, life: Incarnation, step: Step) -> Command:
        store, witness = life.store, life.node.witness
        assert store is not None
        assert witness is not None
        with suppress(FileError, OperatorError):
            match step.action:
                case Action.OUTWAIT_LEASES:
                    yield from self._terminal.wait(min(timeouts_of(self._world.schedule).lease_s, STEP_MAX_S / 2))
                case Action.TAKE_WITNESS_VOTE:
                    outcomes: list[str | None] = []
                    with suppress(ServiceError):
                        life.call(lambda: witness.take_over(outcomes.append))
                        while not outcomes:
                            yield
                case Action.FORCE_QUORUM | Action.END_FORCED_QUORUM:
                    force_quorum(life, step.number, FORCED_S if step.action is Action.FORCE_QUORUM else 1)
                case Action.ACCEPT_LOSS | Action.START_EMPTY:
                    store.force_writable()
                case Action.REMOVE_NODE:
                    yield from self._commands.unlist(step.number, {life.nodeid})
                case Action.REMOVE_WITNESS:
                    yield from self._commands.remove_witness(life.nodeid)
                case Action.RAISE_TOKENS:
                    store.raise_tokens()
        return None
