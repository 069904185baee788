"""Requests about who belongs to the cluster: tickets, remove, leave. The node's shell carries them out."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final, Protocol, TypeAlias

from totemd.errors import Code, ServiceError
from totemd.ipc.native.arguments import BOOLEAN, Argument, Arguments, Kind, integer, text
from totemd.ipc.native.table import LATER, Request
from totemd.limits import LINKS_MAX, PROCESSOR_COUNT_MAX, TICKET_TTL_MAX_S, VOTES_MAX

if TYPE_CHECKING:
    from totemd.ipc.native.session import Session

NAME_CHARACTERS_MAX: Final = 255

Done: TypeAlias = Callable[[Mapping[str, object] | ServiceError], None]
"""Called once with the reply's value, or with why it was refused."""


class ClusterPort(Protocol):
    """Who carries them out. `who` says for the history who asks. ServiceError, or `done` with one: refused."""

    def invite(self, ttl_s: int, node_name: str | None, votes: int, done: Done) -> None:
        """Make a ticket for a node with so many votes at most: {ticket, id, expires, contacts}."""

    def tickets(self, done: Done) -> None:
        """The tickets that this node gave, and who came with them: {tickets}."""

    def revoke(self, ticket: str, done: Done) -> None:
        """Let nobody come with the ticket of that id any more, or with all that are open: {tickets}."""

    def remove(self, node: str, force: bool, who: str, done: Done) -> None:
        """Take another node out: {nodeid, name, version}."""

    def leave(self, who: str, done: Done) -> None:
        """Take this node out and end it: {nodeid, name, version}."""

    def add_link(self, addresses: Mapping[str, str], force: bool, who: str, done: Done) -> None:
        """Have the nodes, by name or id, use these addresses as well: {number, version, problems}."""

    def remove_link(self, number: int, force: bool, who: str, done: Done) -> None:
        """Have nobody use that network any more: {number, version}."""


def not_managed(then: str) -> ServiceError:
    """What becomes of requests for which a cluster must be managed; `then` ends the advice."""
    return ServiceError(
        Code.NOT_SUPPORTED,
        "this cluster's configuration is kept by hand: it has no totem.cluster_id (totemctl cluster create makes a "
        f"cluster that has). Edit corosync.conf on all nodes{then}",
    )


def who_asks(session: "Session") -> str:
    """The client, for the history."""
    return f"uid {session.credentials.uid} on node {session.services.node.nodeid}"


class Answer:
    """What answers the request `ident` when its work is done; a `Done` that knows whether anybody still waits."""

    def __init__(self, session: "Session", ident: int) -> None:
        self._session = session
        self._ident = ident

    def __call__(self, result: Mapping[str, object] | ServiceError) -> None:
        if isinstance(result, ServiceError):
            self._session.refuse_later(self._ident, result.code, str(result))
        else:
            self._session.answer_later(self._ident, result)

    def when_gone(self, end: Callable[[], None]) -> None:
        """Have `end` called if the client goes before it is answered."""
        self._session.when_gone(self._ident, end)


def answer_by(session: "Session", ident: int) -> Answer:
    """Begin the work of the request `ident`."""
    session.begin_later(ident)
    return Answer(session, ident)


def _cluster(session: "Session") -> ClusterPort:
    """ServiceError NOT_SUPPORTED."""
    if session.services.cluster is None:
        raise not_managed(" instead")
    return session.services.cluster


def _invite(session: "Session", ident: int, given: Arguments) -> object:
    _cluster(session).invite(given["ttl_s"], given["node_name"], given["votes"], answer_by(session, ident))
    return LATER


def _tickets(session: "Session", ident: int, given: Arguments) -> object:
    _cluster(session).tickets(answer_by(session, ident))
    return LATER


def _revoke(session: "Session", ident: int, given: Arguments) -> object:
    _cluster(session).revoke(given["ticket"], answer_by(session, ident))
    return LATER


def _remove(session: "Session", ident: int, given: Arguments) -> object:
    _cluster(session).remove(given["node"], given["force"], who_asks(session), answer_by(session, ident))
    return LATER


def _leave(session: "Session", ident: int, given: Arguments) -> object:
    _cluster(session).leave(who_asks(session), answer_by(session, ident))
    return LATER


def _add_link(session: "Session", ident: int, given: Arguments) -> object:
    port = _cluster(session)
    port.add_link(given["addresses"], given["force"], who_asks(session), answer_by(session, ident))
    return LATER


def _remove_link(session: "Session", ident: int, given: Arguments) -> object:
    _cluster(session).remove_link(given["number"], given["force"], who_asks(session), answer_by(session, ident))
    return LATER


def _by_node(value: object) -> dict[str, str]:
    if type(value) is not dict or not 1 <= len(value) <= PROCESSOR_COUNT_MAX:
        raise ValueError
    word = text(NAME_CHARACTERS_MAX).convert
    return {word(node): word(address) for node, address in value.items()}


CLUSTER_REQUESTS = (
    Request(
        "cluster_invite",
        (
            Argument("ttl_s", integer(1, TICKET_TTL_MAX_S), False, 600),
            Argument("node_name", text(NAME_CHARACTERS_MAX), False, None),
            Argument("votes", integer(0, VOTES_MAX), False, 1),
        ),
        _invite,
        administrative=True,
    ),
    Request("cluster_tickets", (), _tickets, administrative=True),
    Request("cluster_revoke", (Argument("ticket", text(NAME_CHARACTERS_MAX)),), _revoke, administrative=True),
    Request(
        "cluster_remove",
        (Argument("node", text(NAME_CHARACTERS_MAX)), Argument("force", BOOLEAN, False, False)),
        _remove,
        administrative=True,
    ),
    Request("cluster_leave", (), _leave, administrative=True),
    Request(
        "cluster_add_link",
        (
            Argument("addresses", Kind("a map of nodes' names or ids and their IP addresses", _by_node)),
            Argument("force", BOOLEAN, False, False),
        ),
        _add_link,
        administrative=True,
    ),
    Request(
        "cluster_remove_link",
        (Argument("number", integer(0, LINKS_MAX - 1)), Argument("force", BOOLEAN, False, False)),
        _remove_link,
        administrative=True,
    ),
)
