"""Decides the next step that turns the surviving nodes into a working cluster (`totemctl cluster recover`).

Each step follows from the present state alone, so a recovery can be interrupted and repeated. Every listed node outside
the ring counts as lost, and so does a witness that does not answer.
"""

from collections.abc import Collection, Mapping
from enum import Enum
from typing import Final

from totemd.ids import NodeId
from totemd.record import record

STORE_STOPPED: Final = "stopped"
"""The value of `Replicas.reason` if this node should have a store, but it does not run."""

_LOSS_REASONS: Final = ("no_majority", "damaged", "no_witness_vote", "stale")
_USELESS_WITNESS: Final = ("unreachable", "unknown")


class Action(Enum):
    """The kinds of step, in the order in which a recovery takes them."""

    WAIT = "wait"
    """The cluster is changing by itself: look again."""
    OUTWAIT_LEASES = "outwait_leases"
    """Let the locks and services of the lost nodes expire, in case these nodes are only cut off."""
    TAKE_WITNESS_VOTE = "take_witness_vote"
    FORCE_QUORUM = "force_quorum"
    ACCEPT_LOSS = "accept_loss"
    """Make the files writable, without the writes that the present replicas lack."""
    START_EMPTY = "start_empty"
    """Create a new file system, because no survivor has a replica."""
    RAISE_TOKENS = "raise_tokens"
    """Lift the fencing tokens, because disks that were rolled back together show no sign of it."""
    REMOVE_NODE = "remove_node"
    REMOVE_WITNESS = "remove_witness"
    DROP_QUORUM_OPTIONS = "drop_quorum_options"
    """Delete `expected_votes` and the quorum device, whose votes the survivors cannot do without."""
    END_FORCED_QUORUM = "end_forced_quorum"
    FORGET_REPLICA = "forget_replica"
    DONE = "done"


class Obstacle(Enum):
    """Why a recovery must not go on."""

    ANSWERING = "answering"
    OUTCAST = "outcast"
    NO_VOTE = "no_vote"
    UNMANAGED = "unmanaged"
    STORE_STOPPED = "store_stopped"
    STORE_UNUSABLE = "store_unusable"


@record
class Step:
    """What to do next. `number` is the votes to expect, or the node that the action concerns."""

    action: Action
    number: int = 0


@record
class Refusal:
    """An obstacle, and the nodes that cause it."""

    obstacle: Obstacle
    nodes: tuple[NodeId, ...] = ()


@record
class Replicas:
    """The state of the shared files on this node."""

    reason: str
    """Why writes are blocked, as in the store's status; empty if they are not."""
    missing: tuple[NodeId, ...] = ()
    """The nodes of the voting replicas that are not present. A replaced node is a member, but its replica is gone."""
    running: tuple[NodeId, ...] = ()
    """The nodes on which a store runs."""


@record
class Situation:
    """What one node knows about its cluster."""

    me: NodeId
    votes: Mapping[NodeId, int]
    """The votes of each listed node."""
    members: tuple[NodeId, ...]
    quorate: bool
    present_votes: int
    configured_votes: int
    """The expected votes without an override, including those of a witness or quorum device."""
    forced_votes: int = 0
    answering: tuple[NodeId, ...] = ()
    """The nodes outside the ring whose daemons are known to run."""
    witness: str = ""
    """The state of the witness, as in the node's status; empty if there is none."""
    replicas: Replicas | None = None
    """None if this node does not keep the shared files."""
    syncing: bool = False
    managed: bool = True
    has_device: bool = False
    is_outcast: bool = False
    """Whether this node knows that it was removed or replaced, or that it is a clone."""

    @property
    def lost(self) -> tuple[NodeId, ...]:
        """The nodes that a recovery removes."""
        return tuple(nodeid for nodeid in sorted(self.votes) if nodeid not in self.members)

    @property
    def loses_witness(self) -> bool:
        """Whether a recovery removes the witness: it is lost, or no second voter is left for it to stand in for."""
        voters = sum(1 for nodeid in self.members if self.votes.get(nodeid))
        return bool(self.witness) and (voters < 2 or self.witness in _USELESS_WITNESS)

    @property
    def starts_empty(self) -> bool:
        """Whether the running stores are empty, and wait for those of the lost nodes."""
        return self.replicas is not None and self.replicas.reason == "no_store" and bool(self.lost)

    @property
    def loses_writes(self) -> bool:
        """Whether acknowledged writes may exist on none of the present replicas."""
        if self.replicas is None:
            return False
        cut_off = self.replicas.reason == "no_quorum" and bool(self.replicas.missing)
        return cut_off or self.replicas.reason in _LOSS_REASONS


def next_step(situation: Situation, done: Collection[Action] = ()) -> Step | Refusal:
    """Return the next step of a recovery, or why there must be none.

    `done` holds the actions that this run has performed. A new run starts with none.
    """
    if situation.syncing:
        return Step(Action.WAIT)
    if refusal := _refusal(situation):
        return refusal
    lost, replicas = situation.lost, situation.replicas
    overrides = not situation.quorate or situation.loses_writes or situation.witness == "stale"
    if lost and (overrides or situation.starts_empty) and Action.OUTWAIT_LEASES not in done:
        return Step(Action.OUTWAIT_LEASES)
    if step := _quorum_step(situation):
        return step
    if situation.starts_empty:
        return Step(Action.START_EMPTY)
    if replicas is not None and replicas.reason:
        return Step(Action.ACCEPT_LOSS if replicas.reason in _LOSS_REASONS else Action.WAIT)
    # At once, because services and locks keep the tokens that they get from now on.
    if replicas is not None and Action.RAISE_TOKENS not in done:
        return Step(Action.RAISE_TOKENS)
    if step := _configuration_step(situation):
        return step
    if replicas is None:
        return Step(Action.DONE)
    if gone := [nodeid for nodeid in replicas.missing if nodeid not in situation.votes]:
        return Step(Action.FORGET_REPLICA, gone[0])
    return Step(Action.DONE)


def _refusal(situation: Situation) -> Refusal | None:
    if situation.is_outcast:
        return Refusal(Obstacle.OUTCAST)
    if answering := tuple(nodeid for nodeid in situation.lost if nodeid in situation.answering):
        return Refusal(Obstacle.ANSWERING, answering)
    if situation.lost and not situation.managed:
        return Refusal(Obstacle.UNMANAGED, situation.lost)
    if not situation.votes.get(situation.me):
        return Refusal(Obstacle.NO_VOTE, tuple(one for one in situation.members if situation.votes.get(one)))
    replicas = situation.replicas
    if replicas is None:
        return None
    if replicas.reason == STORE_STOPPED:
        return Refusal(Obstacle.STORE_STOPPED, (situation.me,))
    if replicas.reason in ("other_store", "upgrade"):
        return Refusal(Obstacle.STORE_UNUSABLE)
    # A survivor's replica may have the newest writes, which must not be given up just because its store is down.
    needed = situation.members if replicas.reason == "no_store" else replicas.missing if situation.loses_writes else ()
    stopped = tuple(one for one in needed if one in situation.members and one not in replicas.running)
    return Refusal(Obstacle.STORE_STOPPED, stopped) if stopped else None


def _quorum_step(situation: Situation) -> Step | None:
    """Return the step towards a ring that can change the configuration, or None if this ring can."""
    lost_votes = sum(situation.votes[nodeid] for nodeid in situation.lost)
    if lost_votes and situation.witness == "stale":
        # Unlike forced votes, this is refused while the other node is in contact with the witness.
        return Step(Action.TAKE_WITNESS_VOTE)
    # A quorum device's vote does not count for changes.
    relies_on_device = situation.has_device and 2 * lost_votes >= sum(situation.votes.values())
    if situation.quorate and not relies_on_device:
        return None
    if situation.witness in ("connecting", "ready", "holding"):
        return Step(Action.WAIT)
    lacks_votes = lost_votes > 0 or 2 * situation.present_votes <= situation.configured_votes
    if lacks_votes and situation.forced_votes != situation.present_votes:
        return Step(Action.FORCE_QUORUM, situation.present_votes)
    return None if situation.quorate else Step(Action.WAIT)


def _configuration_step(situation: Situation) -> Step | None:
    """Return the step towards a configuration that lists only the survivors, or None if it does."""
    if situation.lost:
        return Step(Action.REMOVE_NODE, situation.lost[0])
    if situation.loses_witness:
        return Step(Action.REMOVE_WITNESS)
    if situation.witness == "connecting":
        return Step(Action.WAIT)
    if not situation.forced_votes:
        return None
    if 2 * situation.present_votes <= situation.configured_votes:
        return Step(Action.DROP_QUORUM_OPTIONS)
    return Step(Action.END_FORCED_QUORUM, situation.configured_votes)
