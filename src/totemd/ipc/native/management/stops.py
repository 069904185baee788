"""Tells a client that is about to stop a node whether quorum survives that, together with all other stops under way.

The intent is an entry of this node's member record. So all intents have one order. A client's intent ends with its
connection, so a daemon that carries out a stop has one of its own.
"""

from collections.abc import Callable
from contextlib import suppress
from itertools import count
from typing import Final, TypedDict

from totemd.errors import Code, ServiceError
from totemd.ids import NodeId
from totemd.ipc.native.arguments import BOOLEAN, NODE_ID, Argument, Arguments
from totemd.ipc.native.client import Client
from totemd.ipc.native.cluster_requests import deferred_answer
from totemd.ipc.native.services import Services
from totemd.ipc.native.table import LATER, Request
from totemd.managed.witness import can_count_on_vote
from totemd.ownership.marks import Mark, marks_in
from totemd.services.questions.service import Answers, Questions
from totemd.totem.api import RingMembership

_INTENT: Final = -11
"""The key in `Client.subscriptions` of the client's `StopIntent`."""
_PREFIX: Final = "totemd.stop-"
_WITNESS_VOTE: Final = "witness_vote"
_ANSWER_S: Final = 10.0


class Verdict(TypedDict):
    """The effect of a stop, and the other members whose votes were not counted."""

    loses_quorum: bool
    stopping: list[NodeId]
    paused: list[NodeId]
    without_witness: list[NodeId]
    """The remaining voter, if it cannot count on the witness."""
    only_removals: bool
    """Whether each voter in `stopping` is being removed, which will lower the quorum."""


class StopIntent:
    """One entry: the id of the node to stop in four bytes, 1 once the stop may go ahead, and 1 for a removal."""

    def __init__(self, services: Services, target: NodeId) -> None:
        self.target = target
        self.is_forced = False
        self.is_removal = False
        self._services = services
        self._name = ""
        self._is_granted = False

    def _put(self, agreed: Callable[[], None]) -> None:
        if entries := self._services.entries:
            names = (f"{_PREFIX}{number}" for number in count())
            name = self._name or next(name for name in names if name not in entries.records.client_entries)
            self._name = name
            try:
                entries.put(self, name, self.target.to_bytes(4) + bytes([self._is_granted, self.is_removal]), agreed)
            except ServiceError:
                self._name = name if name in entries.records.client_entries else ""
                raise

    def check(self, done: Callable[[Verdict | ServiceError], None], *, force: bool) -> None:
        """Publish the intent. Once it is agreed, grant or withdraw it, and call `done`."""
        services, target = self._services, self.target
        self.is_forced = force
        entries, votes = services.entries, services.votequorum
        if entries is None or votes is None:
            return done(Verdict(loses_quorum=False, stopping=[], paused=[], without_witness=[], only_removals=True))
        if votes.electorate.synchronizing:
            raise ServiceError(Code.TRY_AGAIN, "cannot count the votes while the ring is synchronizing; try again")
        removing: set[NodeId] = set()

        def count_votes(has_witness: dict[NodeId, bool], earlier: set[NodeId]) -> None:
            records = entries.records.members
            members, others = set(records), records.keys() - {target}
            intents = [it for one in records.values() for name, it in one.entries.items() if name.startswith(_PREFIX)]
            removing.update(int.from_bytes(it[:4]) for it in intents if it[5:6] == b"\1")
            # A later intent that is yet to be refused must not fail the second check of an earlier one.
            if has_witness or target.to_bytes(4) + b"\1" in (it[:5] for it in intents):
                intents = [it for it in intents if it[4:5] == b"\1"]
            stopping = others & ({int.from_bytes(it[:4]) for it in intents} | earlier)
            stopping |= {nodeid for nodeid in others if marks_in(records[nodeid].entries) & Mark.GOING}
            paused = others.intersection(services.presence.stepping_out() if services.presence else ())
            staying = others - stopping - paused
            voting = {one.nodeid for one in votes.electorate.present() if one.votes}
            voters = list(voting & staying)
            asked = voters if len(voters) == 1 and services.witness and services.witness.status() else []

            def decide(loses: bool) -> None:
                if self._name not in entries.records.client_entries:
                    return done(ServiceError(Code.NOT_EXIST, "the intent to stop the node has been withdrawn"))
                if loses and not force:
                    self.disconnect()
                else:
                    self.grant()
                verdict = Verdict(
                    loses_quorum=loses,
                    stopping=sorted(stopping),
                    paused=sorted(paused),
                    without_witness=asked if loses else [],
                    only_removals=stopping & voting <= removing,
                )
                return done(verdict)

            has_quorum = votes.would_be_quorate(members) or _has_witness(services)
            is_short = bool(others) and has_quorum and not (staying and votes.would_be_quorate(staying))
            if is_short and asked and not has_witness:
                # The survivor may announce its own stop before it answers, so count again.
                _ask_survivor(services, asked[0], lambda has_vote: count_votes({asked[0]: has_vote}, stopping))
            else:
                decide(is_short and not any(map(has_witness.get, asked)))

        return self._put(lambda: count_votes({}, set()))

    def carry_out(self, stop: Callable[[], None], refuse: Callable[[ServiceError], None], *, force: bool) -> None:
        """Call `stop` if quorum survives that, or with `force`. Otherwise, or if it raises, withdraw and `refuse`."""

        def checked(verdict: Verdict | ServiceError | None) -> None:
            if isinstance(verdict, ServiceError):
                failed(verdict)
            elif verdict and verdict["loses_quorum"]:
                failed(ServiceError(Code.BUSY, "the cluster would lose quorum without it"))
            else:
                try:
                    stop()
                except ServiceError as error:
                    failed(error)

        def failed(error: ServiceError) -> None:
            self.disconnect()
            refuse(error)

        if force:
            self.grant()
            checked(None)
        else:
            try:
                self.check(checked, force=False)
            except ServiceError as error:
                failed(error)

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


def _has_witness(services: Services) -> bool:
    seen = services.witness.status() if services.witness else None
    if seen is None:
        return False
    return can_count_on_vote(str(seen["state"]), is_holder=seen["holder"] == services.node.nodeid, is_own=True)


def _ask_survivor(services: Services, voter: NodeId, done: Callable[[bool], None]) -> None:
    """Tell `done` whether `voter` can count on the witness. Without an answer, it cannot."""

    def answered(answers: Answers) -> None:
        done(answers[voter].data[:1] == b"\1")

    assert services.questions is not None, "a node with a witness has every service"
    try:
        services.questions.ask(_WITNESS_VOTE, b"", [voter], _ANSWER_S, answered)
    except ServiceError:
        done(False)


def serve(services: Services, questions: Questions) -> None:
    """Tell the members that ask whether this node can count on the witness."""
    questions.serve(_WITNESS_VOTE, lambda asked: asked.reply(bytes([_has_witness(services)])))


def spares_quorum(client: Client, target: NodeId) -> bool:
    """Return whether the client wants `target` stopped only if quorum survives that."""
    intent = client.subscriptions.get(_INTENT)
    return isinstance(intent, StopIntent) and intent.target == target and not intent.is_forced


def _intend(services: Services, client: Client, ident: int, given: Arguments) -> object:
    intent = client.subscriptions.get(_INTENT)
    if not isinstance(intent, StopIntent) or intent.target != given["nodeid"]:
        if intent:
            intent.disconnect()
        intent = client.subscriptions[_INTENT] = StopIntent(services, given["nodeid"])
    intent.is_removal = given["removal"]
    intent.check(deferred_answer(client, ident), force=given["force"])
    return LATER


STOP_REQUESTS = (
    Request(
        "stop_intent",
        (
            Argument("nodeid", NODE_ID),
            Argument("force", BOOLEAN, False, False),
            Argument("removal", BOOLEAN, False, False),
        ),
        _intend,
    ),
)
