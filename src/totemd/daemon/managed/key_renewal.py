"""Renews the nodes' own keys and erases the old ones (protocol/, chapter "Replicated configuration").

No node erases a key until all have stored the new ones, so an interruption at any step shuts out no participant.
"""

import os
from collections.abc import Awaitable, Callable, Collection, Sequence
from enum import StrEnum
from functools import partial
from typing import Final

import trio

from totemd.daemon.managed.own_identity import OwnIdentity
from totemd.daemon.managed.proposals import Proposer
from totemd.errors import Code, MachineError, OperatorError
from totemd.host.shortage.failures import SHORTAGES
from totemd.ids import NodeId
from totemd.managed.change import Change
from totemd.managed.identity import new_identity
from totemd.managed.key_renewal import (
    RENEWAL_TITLE,
    check_former_hosts,
    check_no_witness,
    names,
    participants,
    with_public_keys,
)
from totemd.node import Node
from totemd.node.effects import WriteConfiguration
from totemd.node.replication import OVERLAP_TOKEN_TIMEOUTS
from totemd.services.changes.api import Outcome
from totemd.services.questions.service import Answers, Question
from totemd.services.questions.topics import TIMEOUT_MAX_S

STEP_TIMEOUT_S: Final = 20.0
POLL_S: Final = 0.05

_OVERTAKEN: Final = "the cluster has changed meanwhile"


class Step(StrEnum):
    """The topics of the questions to the participants, in order. Each question carries a configuration version."""

    PREPARE = "keys_prepare"
    CONFIRM = "keys_confirm"
    ERASE = "keys_erase"


class KeyRenewal:
    """Leads a renewal (`renew`), and takes this node's steps in any member's."""

    def __init__(
        self,
        node: Node,
        identity: OwnIdentity,
        proposer: Proposer,
        pump: Callable[[], None],
        *,
        is_writing: Callable[[], bool],
        end_invitations: Callable[[], Awaitable[None]],
    ) -> None:
        assert node.changes is not None
        self._node = node
        self._changes = node.changes
        self._identity = identity
        self._proposer = proposer
        self._pump = pump
        self._is_writing = is_writing
        self._end_invitations = end_invitations
        self._prepared_at: int | None = None
        """The version on which the latest renewal builds that has got a key from this node."""
        self._changed = trio.Event()

    def configuration_changed(self) -> None:
        """Switch to the key that the nodelist now has for this node."""
        self._identity.follow(self._node.configuration.local.public_key)
        self._changed.set()

    async def run(self) -> None:
        """Answer the members' questions, until cancelled."""
        async with trio.open_nursery() as nursery:
            for step in Step:
                self._node.questions.serve(step.value, lambda question: nursery.start_soon(self._answer, question))
            while True:
                self._changed = trio.Event()
                try:
                    # The file records which of its keys is in use by putting that one first.
                    await self._identity.store()
                except Exception as error:
                    _raise_if_unexpected(error)
                    self._node.log("warning", "CONFIG", f"cannot record which key this node uses: {error}")
                await self._changed.wait()

    # The leader

    async def renew(self, without: Sequence[str], who: str, forget_removed: bool = False) -> Outcome:
        """Renew the keys of all members, and shut out the absent nodes `without`."""
        if obstacle := self._changes.obstacle():
            return Outcome(False, why=obstacle, quorate=False)
        nodes = self._participants(without)
        if not forget_removed:
            check_former_hosts(self._node.configuration, self._changes.history())
        # Last, so that nobody removes the witness only to meet another refusal.
        check_no_witness(self._node.configuration)
        version = self._changes.current().version
        # Nobody keeps the private halves of these, which stay only for the absent nodes.
        public_keys = {node.nodeid: new_identity(os.urandom).public_key for node in self._node.configuration.nodes}
        try:
            public_keys |= await self._ask(Step.PREPARE, nodes, version)
        except OperatorError as error:
            raise OperatorError(f"no node's key was replaced, but tickets may have been revoked: {error}") from None

        def compose(base: Change) -> str:
            if base.version != version or self._participants(without) != nodes:
                raise OperatorError(f"no node's key was replaced, because {_OVERTAKEN}; repeat this command")
            return with_public_keys(base.text, public_keys)

        what = RENEWAL_TITLE
        if without:
            what += f", without {', '.join(without)}"
        outcome = await self._proposer.propose("rotate-key", compose, who=who, what=what, renewed_keys=public_keys)
        if outcome.accepted:
            try:
                await self._ask(Step.CONFIRM, nodes, outcome.version)
                await self._ask(Step.ERASE, nodes, outcome.version)
            except OperatorError as error:
                raise OperatorError(
                    f"the new keys are in use, but not all nodes have erased the old ones ({error}); "
                    "repeat this command when those nodes work again"
                ) from None
        return outcome

    def _participants(self, without: Sequence[str]) -> set[NodeId]:
        return participants(self._node.configuration, self._node.quorum.membership.members, without)

    async def _ask(self, step: Step, nodes: Collection[NodeId], version: int) -> dict[NodeId, bytes]:
        """Have all `nodes` take a step, and return their answers. Raise OperatorError if any has not."""
        configuration = self._node.configuration
        overlap_s = OVERLAP_TOKEN_TIMEOUTS * configuration.totem.token_timeout_s
        timeout_s = min(STEP_TIMEOUT_S + overlap_s, TIMEOUT_MAX_S)
        send, receive = trio.open_memory_channel[Answers](1)
        self._node.set_time(trio.current_time())
        self._node.questions.ask(step.value, version.to_bytes(8, "little"), nodes, timeout_s, send.send_nowait)
        self._pump()
        answers = (await receive.receive()).values()
        failures = [f"{names(configuration, [answer.nodeid])}: {answer.text}" for answer in answers if answer.failure]
        if failures:
            raise OperatorError("; ".join(failures))
        return {answer.nodeid: answer.data for answer in answers}

    # A participant

    async def _answer(self, question: Question) -> None:
        try:
            respond = partial(question.reply, await self._take_step(question))
        except Exception as error:
            _raise_if_unexpected(error)
            respond = partial(question.refuse, Code.FAILED_OPERATION, str(error))
        self._node.set_time(trio.current_time())
        respond()
        self._pump()

    async def _take_step(self, question: Question) -> bytes:
        if self._identity.current is None or self._node.encrypted_envelope is None:
            raise OperatorError("it has no key of its own")
        version = int.from_bytes(question.data, "little")
        await self._wait_until_stored(version, question)
        if question.topic == Step.PREPARE:
            return await self._prepare(version)
        if question.topic == Step.ERASE:
            await self._erase(version)
            await self._wait_until_stored(version, question)
        return b""

    async def _wait_until_stored(self, version: int, question: Question) -> None:
        """Wait until `version` and its keys are on disk, and no change is pending."""
        while question.is_open and self._changes.current().version <= version:
            is_stored = self._changes.stored_version == version and not self._is_writing()
            needs_old_key = question.topic != Step.PREPARE and self._node.envelope.keys.accepts_several()
            if is_stored and not needs_old_key:
                return
            await trio.sleep(POLL_S)
        raise OperatorError(_OVERTAKEN)

    async def _prepare(self, version: int) -> bytes:
        witness = self._node.witness
        if witness is not None and not witness.has_recorded_voters:
            raise OperatorError("it needs its key to tell the witness of its removal; try again in a minute")
        self._prepared_at = version
        public_key = await self._identity.add_key()
        await self._end_invitations()
        return public_key

    async def _erase(self, version: int) -> None:
        if self._prepared_at == version:
            raise OperatorError("another renewal has begun")
        self._node.set_time(trio.current_time())
        key_file = self._node.envelope.keys.erase_retired()
        self._node.emit(WriteConfiguration(self._changes.active().text, key_file))
        self._pump()
        await self._identity.erase_spare_keys()


def _raise_if_unexpected(error: Exception) -> None:
    if not (isinstance(error, OperatorError | MachineError) or SHORTAGES.explain(error)):
        raise error
