"""Proposes corosync.conf changes to the cluster, and retries if a concurrent change is committed first."""

import os
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final

import trio

from totemd.daemon.managed.slow_requests import CLIENT, note_effect
from totemd.errors import BadPacket, OperatorError
from totemd.host.shortage.threads import in_thread
from totemd.ids import NodeId
from totemd.managed.boxes import seal_boxes
from totemd.managed.change import ROLLBACK_AFTER_DEFAULT_S, Change, Kind, box_context, clipped
from totemd.managed.identity import Identity
from totemd.node import Node
from totemd.seal.keys import new_key
from totemd.services.changes.api import Outcome
from totemd.services.changes.proposals import CLIENT_DISCONNECTED
from totemd.services.changes.service import ReplicatedConfiguration

ATTEMPTS_MAX: Final = 8
# Multiplied by the number of attempts so far.
PAUSE_S: Final = 0.25
"""The base delay before retrying a configuration change that conflicted with a concurrent one."""

Compose = Callable[[Change], str]
"""The type of a callback that takes the committed configuration version and returns the new text to propose.

It raises OperatorError if the edit is not possible.
"""


class Proposer:
    """Proposes corosync.conf changes to the cluster, and waits until each is committed or rejected."""

    def __init__(
        self, node: Node, changes: ReplicatedConfiguration, pump: Callable[[], None], identity: Identity | None
    ) -> None:
        self._node = node
        self._changes = changes
        self._pump = pump
        self._identity = identity

    def use_identity(self, identity: Identity) -> None:
        """Seal new cluster keys with this key."""
        self._identity = identity

    async def propose(
        self,
        kind: Kind,
        compose: Compose,
        *,
        who: str,
        what: str | Callable[[], str],
        new_key_without: NodeId | None = None,
        successor_key: bytes | None = None,
        renewed_keys: Mapping[NodeId, bytes] | None = None,
        rollback_after_s: int = ROLLBACK_AFTER_DEFAULT_S,
    ) -> Outcome:
        """Propose a change to corosync.conf and return the outcome. Retry if another change is committed first.

        The callback `compose` gets the committed configuration and returns the new text. It may raise OperatorError.
        `what` is the description for the configuration history, or a function that returns the description once
        `compose` has run.

        To lock a node out, pass its id as `new_key_without`: all other nodes then get a new cluster key. If a new host
        replaces that node, pass the host's public key as `successor_key`, so that it gets the new key too.
        If the text gives all nodes new public keys, pass them as `renewed_keys`: only they get the new cluster key.
        """
        for attempt in range(1, ATTEMPTS_MAX + 1):
            client = CLIENT.get()
            if client is not None and client.gone:
                return Outcome(False, why=CLIENT_DISCONNECTED)
            base = self._changes.current()
            text = compose(base)
            change = Change(
                ident=os.urandom(16),
                kind=kind,
                base_version=base.version,
                version=0,
                text=text,
                who=clipped(who, 256),
                when=int(time.time()),
                what=clipped(what if isinstance(what, str) else what()),
                rollback_after_s=rollback_after_s,
                proposer=self._node.nodeid,
            )
            if renewed_keys is not None:
                change = await self._with_new_key(change, renewed_keys, includes_current=False)
            elif new_key_without is not None:
                recipients = self._recipients(new_key_without, successor_key)
                change = await self._with_new_key(change, recipients, includes_current=True)
            outcome = await self._propose_and_wait(change)
            superseded = self._changes.current().version != base.version
            if outcome.accepted or outcome.undecided or not outcome.quorate or not superseded:
                return outcome
            await trio.sleep(attempt * PAUSE_S)
        return outcome

    async def _propose_and_wait(self, change: Change) -> Outcome:
        decided = trio.Event()
        outcomes: list[Outcome] = []

        def done(outcome: Outcome) -> None:
            outcomes.append(outcome)
            decided.set()

        self._node.set_time(trio.current_time())
        self._changes.propose(change, done)
        self._pump()
        client = CLIENT.get()
        if client is not None:
            # A change that the other nodes have already received is still decided, and this task handles the outcome.
            client.when_gone = lambda: self._changes.drop(change.ident)
        await decided.wait()
        if outcomes[0].accepted or outcomes[0].undecided:
            note_effect()
        return outcomes[0]

    def _recipients(self, without: NodeId, successor_key: bytes | None) -> dict[NodeId, bytes]:
        recipients = {
            node.nodeid: node.public_key
            for node in self._node.configuration.nodes
            if node.public_key is not None and node.nodeid != without
        }
        if successor_key is not None:
            recipients[without] = successor_key
        return recipients

    async def _with_new_key(
        self, change: Change, recipients: Mapping[NodeId, bytes], *, includes_current: bool
    ) -> Change:
        envelope, configuration = self._node.encrypted_envelope, self._node.configuration
        if envelope is None or configuration.cluster_id is None:
            return change
        if self._identity is None:
            raise OperatorError("this node has no identity (key pair), so it cannot distribute a new cluster key")
        # Leave out former keys: every listed node has the current key, but not all have had the earlier ones.
        keys = envelope.seal.keys.for_newcomer().sending_with(new_key(os.urandom))
        if not includes_current:
            # The change stays on disk after the current key has been erased.
            keys = keys.for_newcomer()
        context = box_context(configuration.cluster_id, change)
        # Encrypt in a thread: half a millisecond per node is too long for the token to wait.
        try:
            boxes = await in_thread(seal_boxes, self._identity, recipients, keys.to_bytes(), context, os.urandom)
        except BadPacket as error:
            raise OperatorError(
                f"cannot send a new key to a node whose public_key in the nodelist is invalid: {error}"
            ) from None
        return replace(change, boxes=boxes)


def explained(outcome: Outcome, names: Callable[[NodeId], str]) -> str:
    """Return a message that explains why a proposed configuration change was not committed."""
    reasons = [f"{names(nodeid)}: {reason}" for nodeid, reason in sorted(outcome.reasons.items())]
    return (
        "; ".join([*([outcome.why] if outcome.why else []), *reasons])
        or "the cluster did not accept the configuration change"
    )
