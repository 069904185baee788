"""Handlers for the client requests that query this node's status and statistics, or subscribe to membership changes."""

from totemd.errors import Code, ServiceError
from totemd.ipc.native.arguments import BOOLEAN, IDENT, Argument, Arguments
from totemd.ipc.native.client import Client
from totemd.ipc.native.events import membership_map
from totemd.ipc.native.services import Services
from totemd.ipc.native.subscriptions import GroupSubscription
from totemd.ipc.native.table import Request
from totemd.ipc.native.track import TrackSubscription, quorum_now


def _ping(services: Services, client: Client, ident: int, given: Arguments) -> object:
    return {"time": services.node.now}


def _status(services: Services, client: Client, ident: int, given: Arguments) -> object:
    return services.node.status()


def _nodes(services: Services, client: Client, ident: int, given: Arguments) -> object:
    return {"nodes": services.node.nodes()}


def _stats(services: Services, client: Client, ident: int, given: Arguments) -> object:
    return services.node.stats()


def _metrics(services: Services, client: Client, ident: int, given: Arguments) -> object:
    return {"metrics": services.node.metrics()}


def _flight_record(services: Services, client: Client, ident: int, given: Arguments) -> object:
    return {"seconds": services.node.flight_record()}


def _link_matrix(services: Services, client: Client, ident: int, given: Arguments) -> object:
    return {"links": services.node.link_matrix()}


def _hosts(services: Services, client: Client, ident: int, given: Arguments) -> object:
    return {"hosts": services.node.hosts(routine=given["routine"])}


def _renew_session(services: Services, client: Client, ident: int, given: Arguments) -> object:
    services.renew_session()
    return {}


def _track(services: Services, client: Client, ident: int, given: Arguments) -> object:
    client.check_subscription(ident)
    subscription = TrackSubscription(services, client, ident)
    subscription.start()
    client.subscriptions[ident] = subscription
    if given["keepalive"] and services.keepalives is not None:
        services.keepalives.subscribe(subscription)
    if not given["current"]:
        return {"membership": None, "quorum": None}
    membership = services.node.current_membership()
    return {
        "membership": None if membership is None else membership_map(membership),
        "quorum": quorum_now(services),
    }


def _untrack(services: Services, client: Client, ident: int, given: Arguments) -> object:
    subscription = client.subscriptions.get(given["id"])
    if subscription is None:
        raise ServiceError(Code.NOT_EXIST, f"this connection has no subscription with the id {given['id']}")
    if isinstance(subscription, GroupSubscription):
        raise ServiceError(
            Code.INVALID_PARAM,
            f"cannot untrack subscription {given['id']}: it was created by cpg_join, so end it with cpg_leave",
        )
    subscription.disconnect()
    del client.subscriptions[given["id"]]
    return {}


NODE_REQUESTS = (
    Request("ping", (), _ping, for_readers=True),
    Request("status", (), _status, for_readers=True),
    Request("nodes", (), _nodes, for_readers=True),
    Request("stats", (), _stats, for_readers=True),
    Request("metrics", (), _metrics, for_readers=True),
    Request("flight_record", (), _flight_record, for_readers=True),
    Request("link_matrix", (), _link_matrix, for_readers=True),
    Request("hosts", (Argument("routine", BOOLEAN, required=False, default=False),), _hosts, for_readers=True),
    Request("renew_session", (), _renew_session, administrative=True),
    Request(
        "track",
        (Argument("current", BOOLEAN, False, True), Argument("keepalive", BOOLEAN, False, False)),
        _track,
        for_readers=True,
    ),
    Request("untrack", (Argument("id", IDENT),), _untrack, for_readers=True),
)
