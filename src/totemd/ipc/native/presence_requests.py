"""Handlers for the requests with which totemd-files and totemd-services check that this node still has quorum."""

from dataclasses import asdict
from functools import partial
from math import inf
from typing import Final

from totemd.errors import Code, ServiceError
from totemd.ipc.native.arguments import BOOLEAN, BYTES, Argument, Arguments, BadRequest, Kind, choice, integer
from totemd.ipc.native.client import Client
from totemd.ipc.native.ports import PresencePort
from totemd.ipc.native.services import Services
from totemd.ipc.native.table import Request
from totemd.wire.replicas import ReplicaSet, unpack_nodes
from totemd.wire.witness import IDENT_SIZE, NUMBER_MAX, StoreReport, StoreState, StoreView

_TIMEOUT: Final = Argument("timeout_ms", integer(1, 3_600_000))
_MARKS: Final = Argument("marks", integer(0, 255), required=False)


class _Watch:
    """A subscription under which the daemon expects regular heartbeats from the local totemd-files process.

    It ends when that process disconnects.
    """

    def __init__(self, presence: PresencePort, pid: int) -> None:
        self._presence = presence
        self._pid = pid

    def disconnect(self) -> None:
        self._presence.unwatch(self._pid)


def _presence(services: Services) -> PresencePort:
    if services.presence is None:
        raise ServiceError(Code.NOT_SUPPORTED, "this daemon does not support monitoring its clients with heartbeats")
    return services.presence


def _watch(services: Services, client: Client, ident: int, given: Arguments) -> object:
    client.check_subscription(ident)
    presence, pid = _presence(services), client.credentials.pid
    if not presence.watch(
        pid,
        given["timeout_ms"] / 1000,
        lambda: client.close("the client is presumed hung because it missed its heartbeat deadline"),
    ):
        raise ServiceError(Code.EXIST, f"liveness monitoring (presence_watch) is already active for process {pid}")
    client.subscriptions[ident] = _Watch(presence, pid)
    return {}


def _confirm(services: Services, client: Client, ident: int, given: Arguments) -> object:
    term, nodes = _presence(services).confirm(client.credentials.pid, given["timeout_ms"] / 1000)
    paused = [[nodeid, left_s] for nodeid, left_s in _presence(services).paused().items()]
    return {"term": term, "nodes": list(nodes), "paused": paused}


def _lease(services: Services, client: Client, ident: int, given: Arguments) -> object:
    left_s = inf if services.quorum_left_s is None else services.quorum_left_s()
    return {"left_s": min(left_s, given["timeout_ms"] / 1000) if services.quorum.get_quorate() else 0.0}


def _poll(services: Services, client: Client, ident: int, given: Arguments) -> object:
    group = given["prefix"] + given["instance"]
    endpoint = client.groups.get(group)
    if endpoint is None:
        raise ServiceError(
            Code.NOT_EXIST,
            "cannot poll the leader election: this client is not a candidate. "
            f"To become one, join the process group {group.decode(errors='replace')!r}",
        )
    if services.contenders is None:
        raise ServiceError(Code.NOT_SUPPORTED, "this daemon does not support leader elections")
    evict = partial(client.close, "the client is presumed hung because it stopped polling its leader election")
    return services.contenders.poll(endpoint, given["prefix"], given["timeout_ms"] / 1000, evict, given["marks"])


def _report(services: Services, client: Client, ident: int, given: Arguments) -> object:
    if len(given["store"]) not in (0, IDENT_SIZE):
        raise BadRequest(f'invalid file system id in argument "store": expected 0 or {IDENT_SIZE} bytes')
    given["state"] = StoreState(given["state"])
    return asdict(StoreView() if services.witness is None else services.witness.report(StoreReport(**given)))


def _report_replicas(services: Services, client: Client, ident: int, given: Arguments) -> object:
    if services.cluster is not None:
        services.cluster.replicas_reported(ReplicaSet(**given), client.credentials.pid)
    return {}


_NODE_IDS: Final = Kind("node ids of 4 bytes each", unpack_nodes)

_REPLICAS: Final = (
    *(Argument(name, _NODE_IDS) for name in ("counted", "ready", "abstaining", "outdated")),
    Argument("is_settled", BOOLEAN),
    Argument("is_blocked", BOOLEAN),
    Argument("is_uninitialized", BOOLEAN),
)

_REPORT: Final = (
    Argument("witness", BYTES),
    Argument("serial", integer(0, NUMBER_MAX)),
    Argument("state", choice(*StoreState)),
    Argument("store", BYTES),
    Argument("floor", integer(0, NUMBER_MAX)),
    Argument("has_locks", BOOLEAN),
)

PRESENCE_REQUESTS = (
    Request("presence_watch", (_TIMEOUT,), _watch, administrative=True),
    Request("presence_confirm", (_TIMEOUT,), _confirm, administrative=True),
    Request("quorum_lease", (_TIMEOUT,), _lease, administrative=True),
    Request(
        "lease_poll",
        (Argument("prefix", BYTES), Argument("instance", BYTES), _TIMEOUT, _MARKS),
        _poll,
        for_applications=True,
    ),
    Request("witness_report", _REPORT, _report, administrative=True),
    Request("replicas_report", _REPLICAS, _report_replicas, administrative=True),
)
