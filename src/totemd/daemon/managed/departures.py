"""The daemon's side of `totemctl cluster leave` and `remove`. `managed.departure` chooses the steps."""

from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import Final, Literal

import trio

from totemd.daemon.managed.proposals import Proposer
from totemd.daemon.managed.replicas import POLL_S, KnownReplicas
from totemd.daemon.managed.slow_requests import note_effect
from totemd.errors import OperatorError, ServiceError
from totemd.ids import NodeId
from totemd.managed.change import Change
from totemd.managed.completion import AlreadyCompleted
from totemd.managed.departure import Action, Passing, Step, loss_obstacle, next_step, read_only_advice
from totemd.managed.node_status import is_leaving
from totemd.managed.removal import Removal, plan_leaving, plan_removal, removal_advice
from totemd.naming import node_name
from totemd.node import Node
from totemd.services.changes.api import Outcome
from totemd.services.changes.service import ReplicatedConfiguration

KILL_TIMEOUT_S: Final = 15.0
"""How long a forced removal waits for the killed node to drop out of the ring and the nodelist."""

WITNESS_TIMEOUT_S: Final = 5.0
"""How long a departure waits for the witness to record it. The remaining node keeps trying afterwards."""

RETRIES_MAX: Final = 3
"""How often a step is tried again that no member objected to, as when another node's departure ends the ring."""

Kind = Literal["leave", "remove"]


class Departures:
    """Takes nodes out of the cluster, so that the votes, the file replicas and the witness change together.

    The callbacks `check_quorum` and `check_accepted` must raise an error if there is no quorum, or if the cluster did
    not accept a change.
    """

    def __init__(
        self,
        node: Node,
        changes: ReplicatedConfiguration,
        proposer: Proposer,
        replicas: KnownReplicas,
        pump: Callable[[], None],
        *,
        name_of: Callable[[NodeId], str],
        check_quorum: Callable[[], Awaitable[None]],
        check_accepted: Callable[[Outcome], None],
    ) -> None:
        self._node = node
        self._changes = changes
        self._proposer = proposer
        self._replicas = replicas
        self._pump = pump
        self._name_of = name_of
        self._check_quorum = check_quorum
        self._check_accepted = check_accepted

    async def leave(self, who: str) -> dict[str, object]:
        """Prepare this node's departure, and return the reply. The caller must then stop the daemon."""
        await self._check_quorum()
        plan = plan_leaving(self._node.configuration)
        outcome = await self._release("leave", plan, who)
        return self._reply(plan, outcome, await self._witness_advice())

    async def remove(self, wanted: str, force: bool, who: str) -> dict[str, object]:
        """Remove the node with the name or id `wanted`, and return the reply."""
        await self._check_quorum()
        plan = plan_removal(self._node.configuration, self._members(), self._node.nodeid, wanted, force=force)
        await self._release("remove", plan, who)
        outcome = await self._unlist(plan, who)
        if reason := await self._wait(plan.nodeid):
            files = f"The replica of {plan.name} may still count: {reason}"
        else:
            files = read_only_advice(self._node.configuration, self._replicas.stores())
        return self._reply(plan, outcome, files, await self._witness_advice())

    def check_replaceable(self, nodeid: NodeId) -> None:
        """Raise OperatorError if the shared files may need the replica on the absent node's present disk."""
        stores = self._replicas.stores()
        reason = loss_obstacle(self._node.configuration, self._members(), stores, nodeid, is_forced=self._is_forced)
        # The stores compare their replicas after every failure. A join checks again, when they have finished.
        if reason and not isinstance(reason, Passing):
            raise OperatorError(f"{self._name_of(nodeid)} cannot be replaced now: {reason}")

    @property
    def _is_forced(self) -> bool:
        return self._node.votequorum is not None and self._node.votequorum.forced.reported is not None

    def _members(self) -> Collection[NodeId]:
        return self._node.quorum.membership.members

    def _next(self, nodeid: NodeId) -> Step:
        stores = self._replicas.stores()
        return next_step(self._node.configuration, self._members(), stores, nodeid, is_forced=self._is_forced)

    async def _wait(self, nodeid: NodeId) -> str:
        """Wait for a while until the next step is due. Return why it is not, or ""."""
        return await self._replicas.wait(lambda *_: self._next(nodeid).reason)

    async def _release(self, kind: Kind, plan: Removal, who: str) -> Outcome:
        """Take the steps up to the unlisting, after which neither quorum nor the files depend on the node."""
        outcome, retries = self._unchanged(), 0
        while self._node.configuration.node(plan.nodeid) is not None:
            if reason := await self._wait(plan.nodeid):
                raise self._refusal(kind, plan, reason)
            step = self._next(plan.nodeid)
            if step.action not in (Action.LOWER_VOTES, Action.MARK):
                break
            if kind == "leave":
                # The other voting nodes may have left meanwhile.
                plan_leaving(self._node.configuration)
            try:
                what = _description(kind, plan, step)
                outcome = await self._proposer.propose(kind, partial(self._compose, step), who=who, what=what)
            except AlreadyCompleted:
                await trio.lowlevel.checkpoint()
                continue
            if outcome.accepted or outcome.reasons or retries == RETRIES_MAX:
                self._check_accepted(outcome)
            else:
                retries += 1
                await self._check_quorum()
        return outcome if outcome.accepted else self._unchanged()

    def _compose(self, step: Step, base: Change) -> str:
        if self._next(step.nodeid) != step:
            raise AlreadyCompleted("another change has overtaken this step")
        return step.edit(base.text, base.version + 1)

    def _unchanged(self) -> Outcome:
        return Outcome(True, self._changes.current().version)

    def _refusal(self, kind: Kind, plan: Removal, reason: str) -> OperatorError:
        configuration = self._node.configuration
        node = configuration.node(plan.nodeid)
        verb = "leave" if kind == "leave" else "be removed"
        state = "has given up its votes, but " if node is not None and is_leaving(configuration, node) else ""
        return OperatorError(f"{plan.name} {state}cannot {verb} yet: {reason}. Then repeat this command")

    async def _unlist(self, plan: Removal, who: str) -> Outcome:
        """Remove the node from the nodelist, which stops its daemon if it runs."""
        node, label = self._node, node_name(plan.nodeid, plan.name)
        try:
            outcome = await self._proposer.propose(
                "remove",
                lambda base: plan.edit(base.text, base.version + 1),
                who=who,
                what=f"{label} is removed",
                new_key_without=plan.nodeid,
            )
            self._check_accepted(outcome)
        except (OperatorError, ServiceError) as error:
            if node.configuration.node(plan.nodeid) is None:
                # The node stopped after it was marked as leaving, and the acting member was faster.
                return self._unchanged()
            if not plan.is_member:
                raise
            text = (
                f"could not remove {label} from the cluster while it was running: {error}; "
                "stopping its daemon now, after which the removal will continue"
            )
            node.log("warning", "JOIN", text)
        else:
            return outcome
        node.set_time(trio.current_time())
        node.cfg.kill_node(plan.nodeid, "the node is being removed from the cluster")
        note_effect()
        self._pump()
        # The acting member completes the removal as soon as the node is gone.
        if not await _until(lambda: node.configuration.node(plan.nodeid) is None, KILL_TIMEOUT_S):
            raise OperatorError(
                f"{plan.name} did not stop when asked, and is still a member with no votes; "
                "power off its host to complete the removal"
            )
        return self._unchanged()

    async def _witness_advice(self) -> str:
        """Wait until the witness's record matches the voting nodes. Return a note if it does not."""
        witness = self._node.witness
        if witness is None or await _until(lambda: witness.has_recorded_voters, WITNESS_TIMEOUT_S):
            return ""
        if self._node.configuration.quorum.witness is None:
            return "The witness has not confirmed that it is no longer used; on its host, run: totemctl witness forget"
        return "The witness has not recorded the removal yet; see: totemctl cluster witness status"

    def _reply(self, plan: Removal, outcome: Outcome, *notes: str) -> dict[str, object]:
        configuration = self._node.configuration
        unable = [
            f"{self._name_of(nodeid)} cannot store this version of the configuration "
            f"and cannot vote on changes until it does: {reason}"
            for nodeid, reason in sorted(outcome.reasons.items())
        ]
        return {
            "nodeid": plan.nodeid,
            "name": plan.name,
            "version": outcome.version,
            "sealed": configuration.seal is not None,
            "advice": ". ".join(filter(None, (*unable, *notes, removal_advice(configuration, plan.nodeid)))),
        }


def _description(kind: Kind, plan: Removal, step: Step) -> str:
    """Return the step's line in the configuration history."""
    label = node_name(plan.nodeid, plan.name)
    if step.action is Action.LOWER_VOTES:
        return f"{label} has {step.votes} vote{'' if step.votes == 1 else 's'} left"
    return f"{label} leaves" if kind == "leave" else f"{label} is to be removed"


async def _until(condition: Callable[[], bool], timeout_s: float) -> bool:
    with trio.move_on_after(timeout_s):
        while not condition():
            await trio.sleep(POLL_S)
    return condition()
