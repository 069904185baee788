"""Tells a client that is about to stop a node whether quorum survives that, together with all other stops under way.

The intent is an entry of this node's member record. So all intents have one order, and each ends with its connection.
"""

from collections.abc import Collection
from contextlib import suppress
from itertools import count
from typing import Final

from totemd.errors import Code, ServiceError
from totemd.ha.core.marks import Mark, marks_in
from totemd.ids import NodeId
from totemd.ipc.native.arguments import BOOLEAN, NODE_ID, Argument, Arguments
from totemd.ipc.native.client import Client
from totemd.ipc.native.services import Services
from totemd.ipc.native.table import LATER, Request
from totemd.services.client_entries import ClientEntries
from totemd.services.votequorum.service import VoteQuorum

_INTENT: Final = -11
"""The key in `Client.subscriptions` of the client's `_Intent`."""
_PREFIX: Final = "totemd.stop-"


class _Intent:
    """One client's entry: the id of the node to stop in four bytes, and 1 once the stop may go ahead."""

    def __init__(self, entries: ClientEntries, own: NodeId) -> None:
        self._entries = entries
        self._own = own
        names = (f"{_PREFIX}{number}" for number in count())
        self.name = next(name for name in names if name not in entries.records.client_entries)

    def others(self, *, only_granted: bool) -> set[NodeId]:
        """Return the members that other clients are stopping, or that are shutting down by themselves."""
        members = self._entries.records.members
        going = {nodeid for nodeid, member in members.items() if marks_in(member.entries) & Mark.GOING}
        for nodeid, member in members.items():
            for name, value in member.entries.items():
                is_rival = name.startswith(_PREFIX) and (nodeid, name) != (self._own, self.name)
                if is_rival and (value[4:5] == b"\1" or not only_granted):
                    going.add(int.from_bytes(value[:4]))
        return going & members.keys()

    def disconnect(self) -> None:
        self._entries.forget(self)


def announce_own_stop(services: Services, *, is_stopping: bool) -> None:
    """Keep this node among those that stop, since its clients are dismissed before it leaves the ring."""
    value = services.node.nodeid.to_bytes(4) + b"\1" if is_stopping else None
    with suppress(ServiceError):
        if services.entries is not None:
            services.entries.put(services, f"{_PREFIX}self", value, lambda: None)


def _suffice(services: Services, votes: VoteQuorum, nodes: Collection[NodeId]) -> bool:
    witness = services.witness.status() if services.witness else None
    if witness and witness["state"] == "ready":
        return any(voter.votes for voter in votes.electorate.present() if voter.nodeid in nodes)
    return bool(nodes) and votes.would_be_quorate(nodes)


def _intend(services: Services, client: Client, ident: int, given: Arguments) -> object:
    entries, votes, target = services.entries, services.votequorum, given["nodeid"]
    if entries is None or votes is None:
        return {"loses_quorum": False, "stopping": []}
    if votes.electorate.synchronizing:
        raise ServiceError(Code.TRY_AGAIN, "cannot count the votes while the ring is synchronizing; try again")
    earlier = client.subscriptions.get(_INTENT)
    intent = earlier if isinstance(earlier, _Intent) else _Intent(entries, services.node.nodeid)
    value = target.to_bytes(4)
    is_granted = intent is earlier and entries.records.client_entries.get(intent.name) == value + b"\1"

    def agreed() -> None:
        if intent.name not in entries.records.client_entries or client.subscriptions.get(_INTENT) is not intent:
            return client.refuse_later(ident, Code.NOT_EXIST, "the intent to stop the node has been withdrawn")
        # A later intent that is yet to be refused must not fail the second check of an earlier one.
        members, stopping = set(entries.records.members), intent.others(only_granted=is_granted) - {target}
        has_quorum = members != {target} and _suffice(services, votes, members)
        loses = has_quorum and not _suffice(services, votes, members - stopping - {target})
        if loses and not given["force"]:
            client.subscriptions.pop(_INTENT).disconnect()
        else:
            entries.put(intent, intent.name, value + b"\1", lambda: None)
        return client.answer_later(ident, {"loses_quorum": loses, "stopping": sorted(stopping)})

    client.begin_later(ident)
    client.subscriptions[_INTENT] = intent
    entries.put(intent, intent.name, value + bytes([is_granted]), agreed)
    return LATER


STOP_REQUESTS = (
    Request("stop_intent", (Argument("nodeid", NODE_ID), Argument("force", BOOLEAN, False, False)), _intend),
)
