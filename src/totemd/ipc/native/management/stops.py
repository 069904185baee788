"""Tells a client that is about to stop a node whether quorum survives that, together with all other stops under way.

The intent is an entry of this node's member record. So all intents have one order. A client's intent ends with its
connection, so a daemon that carries out a stop has one of its own.
"""

from collections.abc import Callable, Collection
from contextlib import suppress
from itertools import count
from typing import Final, TypedDict

from totemd.errors import Code, ServiceError
from totemd.ha.core.marks import Mark, marks_in
from totemd.ids import NodeId
from totemd.ipc.native.arguments import BOOLEAN, NODE_ID, Argument, Arguments
from totemd.ipc.native.client import Client
from totemd.ipc.native.cluster_requests import deferred_answer
from totemd.ipc.native.services import Services
from totemd.ipc.native.table import LATER, Request
from totemd.services.votequorum.service import VoteQuorum
from totemd.totem.api import RingMembership

_INTENT: Final = -11
"""The key in `Client.subscriptions` of the client's `StopIntent`."""
_PREFIX: Final = "totemd.stop-"


class Verdict(TypedDict):
    """The effect of a stop, and the other members whose votes were not counted."""

    loses_quorum: bool
    stopping: list[NodeId]
    paused: list[NodeId]


class StopIntent:
    """One entry: the id of the node to stop in four bytes, and 1 once the stop may go ahead."""

    def __init__(self, services: Services, target: NodeId) -> None:
        self.target = target
        self._services = services
        self._name = ""
        self._is_granted = False

    def _put(self, agreed: Callable[[], None]) -> None:
        if entries := self._services.entries:
            names = (f"{_PREFIX}{number}" for number in count())
            name = self._name or next(name for name in names if name not in entries.records.client_entries)
            self._name = name
            try:
                entries.put(self, name, self.target.to_bytes(4) + bytes([self._is_granted]), agreed)
            except ServiceError:
                self._name = name if name in entries.records.client_entries else ""
                raise

    def check(self, done: Callable[[Verdict | ServiceError], None], *, force: bool) -> None:
        """Publish the intent. Once it is agreed, grant or withdraw it, and call `done`."""
        services, target = self._services, self.target
        entries, votes = services.entries, services.votequorum
        if entries is None or votes is None:
            return done(Verdict(loses_quorum=False, stopping=[], paused=[]))
        if votes.electorate.synchronizing:
            raise ServiceError(Code.TRY_AGAIN, "cannot count the votes while the ring is synchronizing; try again")

        def agreed() -> None:
            if self._name not in entries.records.client_entries:
                return done(ServiceError(Code.NOT_EXIST, "the intent to stop the node has been withdrawn"))
            records = entries.records.members
            members, others = set(records), records.keys() - {target}
            intents = [it for one in records.values() for name, it in one.entries.items() if name.startswith(_PREFIX)]
            # A later intent that is yet to be refused must not fail the second check of an earlier one.
            if target.to_bytes(4) + b"\1" in intents:
                intents = [it for it in intents if it[4:5] == b"\1"]
            stopping = others & {int.from_bytes(it[:4]) for it in intents}
            stopping |= {nodeid for nodeid in others if marks_in(records[nodeid].entries) & Mark.GOING}
            paused = others.intersection(services.presence.stepping_out() if services.presence else ())
            has_quorum = bool(others) and _suffice(services, votes, members)
            loses = has_quorum and not _suffice(services, votes, others - stopping - paused)
            if loses and not force:
                self.disconnect()
            else:
                self.grant()
            return done(Verdict(loses_quorum=loses, stopping=sorted(stopping), paused=sorted(paused)))

        return self._put(agreed)

    def grant(self) -> None:
        """Publish that the stop goes ahead. A full record must not prevent a forced stop."""
        self._is_granted = True
        with suppress(ServiceError):
            self._put(lambda: None)

    def grant_until_gone(self) -> None:
        """Publish a stop that cannot be taken back, until its node has left."""
        self.grant()
        if self._name:
            self._services.node.subscribe_membership(self)

    def push(self, event: object) -> None:
        if isinstance(event, RingMembership) and self.target not in event.members:
            self._services.node.unsubscribe_membership(self)
            self.disconnect()

    def disconnect(self) -> None:
        """Withdraw the intent."""
        self._name, self._is_granted = "", False
        if self._services.entries:
            self._services.entries.forget(self)


def _suffice(services: Services, votes: VoteQuorum, nodes: Collection[NodeId]) -> bool:
    witness = services.witness.status() if services.witness else None
    if witness and witness["state"] == "ready":
        return any(voter.votes for voter in votes.electorate.present() if voter.nodeid in nodes)
    return bool(nodes) and votes.would_be_quorate(nodes)


def _intend(services: Services, client: Client, ident: int, given: Arguments) -> object:
    intent = client.subscriptions.get(_INTENT)
    if not isinstance(intent, StopIntent) or intent.target != given["nodeid"]:
        if intent:
            intent.disconnect()
        intent = client.subscriptions[_INTENT] = StopIntent(services, given["nodeid"])
    intent.check(deferred_answer(client, ident), force=given["force"])
    return LATER


STOP_REQUESTS = (
    Request("stop_intent", (Argument("nodeid", NODE_ID), Argument("force", BOOLEAN, False, False)), _intend),
)
