"""Handlers for the client requests that invite or remove nodes, leave the cluster, and add or remove links.

They work only in a managed cluster, that is, one whose configuration totemd replicates.
"""

from collections.abc import Callable, Mapping
from typing import Final

from totemd.errors import Code, ServiceError
from totemd.ipc.native.arguments import BOOLEAN, Argument, Arguments, Kind, integer, text
from totemd.ipc.native.client import Client
from totemd.ipc.native.management.addressed import addressed
from totemd.ipc.native.ports import ClusterPort, NodeChange
from totemd.ipc.native.ports import Done as Done
from totemd.ipc.native.services import Services
from totemd.ipc.native.table import LATER, Request
from totemd.limits import LINKS_MAX, PROCESSOR_COUNT_MAX, TICKET_TTL_MAX_S, TICKET_USES_MAX, VOTES_MAX
from totemd.services.base import Listener

NAME_CHARACTERS_MAX: Final = 255


def not_managed(then: str) -> ServiceError:
    """Return the error for a request that cannot be served because corosync.conf is maintained by hand.

    The message tells the user to edit the file on all nodes, and ends with the further instructions in `then`.
    """
    return ServiceError(
        Code.NOT_SUPPORTED,
        "this cluster's configuration is kept by hand: it has no totem.cluster_id (totemctl cluster create makes a "
        f"cluster that has). Edit corosync.conf on all nodes{then}",
    )


def describe_caller(services: Services, client: Client) -> str:
    """Describe who made a request, for the configuration history: "uid 0 on node 1" or "token NAME on node 1"."""
    who = f"API token {client.token_name}" if client.token_name else f"uid {client.credentials.uid}"
    return f"{who} on node {services.node.nodeid}"


class Answer:
    """A callback that sends the deferred reply to one client request: either a result or an error."""

    def __init__(self, client: Client, ident: int) -> None:
        self._client = client
        self._ident = ident

    def __call__(self, result: Mapping[str, object] | ServiceError) -> None:
        if isinstance(result, ServiceError):
            self._client.refuse_later(self._ident, result.code, str(result), incomplete=result.is_incomplete)
        else:
            self._client.answer_later(self._ident, result)

    def when_gone(self, end: Callable[[], None]) -> None:
        """Register the callback `end`, to be called if the client disconnects before its request is answered."""
        self._client.when_gone(self._ident, end)


def deferred_answer(client: Client, ident: int) -> Answer:
    """Defer the reply to the client request with the id `ident`. Return a callback that sends the reply."""
    client.begin_later(ident)
    return Answer(client, ident)


def _cluster(services: Services) -> ClusterPort:
    """Return the object that carries out `totemctl cluster` requests in the daemon.

    Raise ServiceError (NOT_SUPPORTED) if corosync.conf is maintained by hand.
    """
    if services.cluster is None:
        raise not_managed(" instead")
    return services.cluster


def _invite(services: Services, caller: Listener, given: Arguments, done: Done) -> None:
    _cluster(services).invite(given["ttl_s"], given["node_name"], given["votes"], done, given["uses"], given["parent"])


def _invite_replacement(services: Services, client: Client, ident: int, given: Arguments) -> object:
    _cluster(services).invite_replacement(
        given["node"], given["ttl_s"], deferred_answer(client, ident), client.token_digest
    )
    return LATER


def _invite_witness(services: Services, caller: Listener, given: Arguments, done: Done) -> None:
    _cluster(services).invite_witness(given["ttl_s"], done, given["parent"])


def _remove_witness(services: Services, client: Client, ident: int, given: Arguments) -> object:
    _cluster(services).remove_witness(describe_caller(services, client), deferred_answer(client, ident))
    return LATER


def _witness_takeover(services: Services, client: Client, ident: int, given: Arguments) -> object:
    if services.witness is None:
        raise ServiceError(Code.FAILED_OPERATION, "this cluster has no witness")
    answer = deferred_answer(client, ident)
    services.witness.take_over(lambda error: answer(ServiceError(Code.FAILED_OPERATION, error) if error else {}))
    return LATER


def _tickets(services: Services, caller: Listener, given: Arguments, done: Done) -> None:
    _cluster(services).tickets(done)


def _revoke(services: Services, caller: Listener, given: Arguments, done: Done) -> None:
    _cluster(services).revoke(given["ticket"], done)


def _remove(services: Services, client: Client, ident: int, given: Arguments) -> object:
    _cluster(services).remove(
        given["node"], given["force"], describe_caller(services, client), deferred_answer(client, ident)
    )
    return LATER


def _leave(services: Services, client: Client, ident: int, given: Arguments) -> object:
    _cluster(services).leave(describe_caller(services, client), deferred_answer(client, ident))
    return LATER


def _set_node(services: Services, client: Client, ident: int, given: Arguments) -> object:
    change = NodeChange(given["node"], given["address"], given["link"], given["name"], given["votes"], given["force"])
    _cluster(services).set_node(change, describe_caller(services, client), deferred_answer(client, ident))
    return LATER


def _add_link(services: Services, client: Client, ident: int, given: Arguments) -> object:
    port = _cluster(services)
    port.add_link(given["addresses"], given["force"], describe_caller(services, client), deferred_answer(client, ident))
    return LATER


def _remove_link(services: Services, client: Client, ident: int, given: Arguments) -> object:
    _cluster(services).remove_link(
        given["number"], given["force"], describe_caller(services, client), deferred_answer(client, ident)
    )
    return LATER


def _by_node(value: object) -> dict[str, str]:
    if type(value) is not dict or not 1 <= len(value) <= PROCESSOR_COUNT_MAX:
        raise ValueError
    word = text(NAME_CHARACTERS_MAX).convert
    return {word(node): word(address) for node, address in value.items()}


CLUSTER_REQUESTS = (
    addressed(
        "cluster_invite",
        (
            Argument("ttl_s", integer(1, TICKET_TTL_MAX_S), False, 600),
            Argument("node_name", text(NAME_CHARACTERS_MAX), False, None),
            Argument("votes", integer(0, VOTES_MAX), False, 1),
            Argument("uses", integer(1, TICKET_USES_MAX), False, 1),
        ),
        _invite,
        has_secret=True,
        administrative=True,
    ),
    Request(
        "cluster_invite_replacement",
        (Argument("node", text(NAME_CHARACTERS_MAX)), Argument("ttl_s", integer(1, TICKET_TTL_MAX_S), False, 600)),
        _invite_replacement,
        administrative=True,
    ),
    addressed(
        "cluster_invite_witness",
        (Argument("ttl_s", integer(1, TICKET_TTL_MAX_S), False, 600),),
        _invite_witness,
        has_secret=True,
        administrative=True,
    ),
    Request("cluster_remove_witness", (), _remove_witness, administrative=True),
    Request("cluster_witness_takeover", (), _witness_takeover, administrative=True),
    addressed("cluster_tickets", (), _tickets, administrative=True),
    addressed("cluster_revoke", (Argument("ticket", text(NAME_CHARACTERS_MAX)),), _revoke, administrative=True),
    Request(
        "cluster_remove",
        (Argument("node", text(NAME_CHARACTERS_MAX)), Argument("force", BOOLEAN, False, False)),
        _remove,
        administrative=True,
    ),
    Request("cluster_leave", (), _leave, administrative=True),
    Request(
        "cluster_set_node",
        (
            Argument("node", text(NAME_CHARACTERS_MAX)),
            Argument("address", text(NAME_CHARACTERS_MAX), False, None),
            Argument("link", integer(0, LINKS_MAX - 1), False, 0),
            Argument("name", text(NAME_CHARACTERS_MAX), False, None),
            Argument("votes", integer(0, VOTES_MAX), False, None),
            Argument("force", BOOLEAN, False, False),
        ),
        _set_node,
        administrative=True,
    ),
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
