"""Requests that administer a managed cluster: join tickets, removing a node, leaving, and adding or removing links.

The daemon carries them out through `ClusterPort`.
"""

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
"""A callback that completes a client's request. It is called once, with the reply's value or the error."""


class ClusterPort(Protocol):
    """The interface through which the daemon carries out cluster administration requests: invite, remove, leave and
    links.

    `who` identifies the caller in the configuration history. A method rejects a request by raising ServiceError or
    passing one to `done`.
    """

    def invite(self, ttl_s: int, node_name: str | None, votes: int, done: Done) -> None:
        """Create a ticket for a node with at most `votes` votes. Reply: {ticket, id, expires, contacts}."""

    def tickets(self, done: Done) -> None:
        """List the tickets that this node has issued, and who used them. Reply: {tickets}."""

    def revoke(self, ticket: str, done: Done) -> None:
        """Revoke the ticket with this id, or all open tickets. Reply: {tickets}."""

    def remove(self, node: str, force: bool, who: str, done: Done) -> None:
        """Remove another node from the cluster. Reply: {nodeid, name, version}."""

    def leave(self, who: str, done: Done) -> None:
        """Remove this node from the cluster and stop it. Reply: {nodeid, name, version}."""

    def add_link(self, addresses: Mapping[str, str], force: bool, who: str, done: Done) -> None:
        """Add a network, given each node's address by name or id. Reply: {number, version, problems}."""

    def remove_link(self, number: int, force: bool, who: str, done: Done) -> None:
        """Remove a network from all nodes. Reply: {number, version}."""


def not_managed(then: str) -> ServiceError:
    """Return the error for a request that needs a managed cluster. `then` is appended to the advice."""
    # `totemctl --json cluster ...` prints this text, and the compatibility tests compare it with the released versions.
    return ServiceError(
        Code.NOT_SUPPORTED,
        "this cluster's configuration is kept by hand: it has no totem.cluster_id (totemctl cluster create makes a "
        f"cluster that has). Edit corosync.conf on all nodes{then}",
    )


def who_asks(session: "Session") -> str:
    """Return the client's uid and node as text, to record in the configuration history who requested a change."""
    return f"uid {session.credentials.uid} on node {session.services.node.nodeid}"


class Answer:
    """A `Done` callback that replies to the request `ident` and can report that the client has disconnected."""

    def __init__(self, session: "Session", ident: int) -> None:
        self._session = session
        self._ident = ident

    def __call__(self, result: Mapping[str, object] | ServiceError) -> None:
        if isinstance(result, ServiceError):
            self._session.refuse_later(self._ident, result.code, str(result))
        else:
            self._session.answer_later(self._ident, result)

    def when_gone(self, end: Callable[[], None]) -> None:
        """Call `end` if the client disconnects before the reply."""
        self._session.when_gone(self._ident, end)


def answer_by(session: "Session", ident: int) -> Answer:
    """Defer the reply to the request `ident`, and return the callback that sends it."""
    session.begin_later(ident)
    return Answer(session, ident)


def _cluster(session: "Session") -> ClusterPort:
    """Return the daemon's handler for cluster administration. Raise ServiceError (NOT_SUPPORTED) if the cluster is not
    managed."""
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
            Argument("addresses", Kind("a map from node names or ids to IP addresses", _by_node)),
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
