"""Handles the native client protocol's requests for process groups.

These are cpg_join, cpg_leave, cpg_multicast, cpg_members and cpg_groups.
"""

from collections.abc import Sequence

from totemd.errors import Code, ServiceError
from totemd.ipc.native.access import FILES, Level
from totemd.ipc.native.arguments import BOOLEAN, BYTES, U32_MAX, Argument, Arguments, choice, integer
from totemd.ipc.native.client import Client
from totemd.ipc.native.events import member_map
from totemd.ipc.native.frames import Frame
from totemd.ipc.native.services import Services
from totemd.ipc.native.subscriptions import GroupSubscription
from totemd.ipc.native.table import Request
from totemd.limits import CPG_DATA_MAX
from totemd.services.base import Listener
from totemd.services.cpg import EndpointState

_GROUP = Argument("group", BYTES)


def _join(services: Services, client: Client, ident: int, given: Arguments) -> object:
    group: bytes = given["group"]
    services.access.check_group(client.credentials, group, client.level)
    pid = client.credentials.pid if given["pid"] is None else given["pid"]
    cpg = services.cpg
    present = client.groups.get(group)
    if present is not None and cpg.state(present) is not EndpointState.LEAVE_STARTED:
        raise ServiceError(Code.EXIST, "this connection has already joined the process group")
    endpoint = GroupSubscription(services, client, ident, group, pid)
    client.check_subscription(ident)
    cpg.join(endpoint, group, pid, needs_confirmation=given["needs_confirmation"])
    client.subscriptions[ident] = endpoint
    if group == FILES:
        client.allow_large_backlog()
    if client.level is not Level.READER:
        # A read-only client sees the group's membership but cannot send.
        client.groups[group] = endpoint
    return {}


def _leave(services: Services, client: Client, ident: int, given: Arguments) -> object:
    services.cpg.leave(_endpoint(services, client, given["group"]), while_joining=True)
    return {}


def _multicast(services: Services, client: Client, ident: int, given: Arguments) -> object:
    endpoint = _endpoint(services, client, given["group"])
    if given["only"] is None:
        services.cpg.multicast(endpoint, given["data"], safe=given["guarantee"] == "safe")
    else:
        services.cpg.whisper(endpoint, given["only"], given["data"])
    return {}


def multicast_fast_path(services: Services, client: Client, frame: Frame) -> bool:
    """Handle a typical cpg_multicast request directly, bypassing the slower generic argument checks.

    Return True if it was handled. Otherwise nothing has changed, and the caller must dispatch it like any request.
    """
    given = frame.get("with")
    if type(given) is not dict or len(frame) != 3:
        return False
    data = given.get("data")
    group = given.get("group")
    if type(data) is not bytes or type(group) is not bytes:
        return False
    endpoint = client.groups.get(group)
    if endpoint is None:
        return False
    guarantee = given.get("guarantee", "agreed")
    if guarantee in ("agreed", "safe") and len(given) == 2 + ("guarantee" in given):
        services.cpg.multicast(endpoint, data, safe=guarantee == "safe")
        return True
    only = given.get("only")
    if guarantee == "agreed" and type(only) is int and 0 < only <= U32_MAX and given.get("quiet") is True:
        if len(given) != 4 + ("guarantee" in given):
            return False
        services.cpg.whisper(endpoint, only, data)
        return True
    return False


def is_quiet(frame: Frame) -> bool:
    """Return whether a request is a multicast with the "quiet" flag, which asks for no reply on success."""
    # If the send queue is full, such a request waits in the daemon instead of being rejected.
    given = frame.get("with")
    return type(given) is dict and given.get("quiet") is True and frame.get("do") == "cpg_multicast"


def multicast_batch(services: Services, client: Client, frames: Sequence[Frame]) -> int:
    """Pass several of a client's cpg multicasts to the ring at once, and return how many were queued.

    `frames` are the client's waiting requests, in order. The batch ends before the first request that cannot be
    batched. The caller must handle that request separately, including any error reply.
    """
    # A batch has only valid requests that go to the same group, use agreed order and ask for no reply. The batch also
    # ends when the send queue is full.
    group = frames[0]["with"].get("group")
    endpoint = client.groups.get(group) if type(group) is bytes else None
    if endpoint is None:
        return 0
    found = []
    for frame in frames:
        given = frame.get("with")
        if type(given) is not dict or not _can_batch(frame, given) or given.get("group") != group:
            break
        found.append(given["data"])
    return services.cpg.multicast_all(endpoint, found) if found else 0


def _can_batch(frame: Frame, given: Frame) -> bool:
    """Return whether the request `frame`, with the arguments `given`, can be queued as part of a batch.

    Only a valid cpg_multicast with AGREED delivery and the "quiet" flag (no reply on success) can be batched.
    """
    ident, data = frame.get("id"), given.get("data")
    return (
        len(frame) == 3
        and len(given) == 3 + ("guarantee" in given)
        and given.get("quiet") is True
        and given.get("guarantee", "agreed") == "agreed"
        and frame.get("do") == "cpg_multicast"
        and type(ident) is int
        and 0 <= ident <= U32_MAX
        and type(data) is bytes
        and len(data) <= CPG_DATA_MAX
    )


def _members(services: Services, client: Client, ident: int, given: Arguments) -> object:
    return {"members": [member_map(member) for member in services.cpg.members(given["group"])]}


def _groups(services: Services, client: Client, ident: int, given: Arguments) -> object:
    return {
        "groups": [
            {"group": group.group, "members": [member_map(member) for member in group.members]}
            for group in services.cpg.groups()
        ]
    }


def _endpoint(services: Services, client: Client, group: bytes) -> Listener:
    endpoint = client.groups.get(group)
    if endpoint is None:
        services.access.check_group(client.credentials, group, client.level)
        raise ServiceError(Code.NOT_EXIST, "this connection is not in the group; join it with cpg_join")
    return endpoint


GROUP_REQUESTS = (
    Request(
        "cpg_join",
        (
            _GROUP,
            Argument("pid", integer(0, U32_MAX), required=False),
            Argument("needs_confirmation", BOOLEAN, False, True),
        ),
        _join,
        for_readers=True,
    ),
    Request("cpg_leave", (_GROUP,), _leave, for_applications=True),
    Request(
        "cpg_multicast",
        (
            _GROUP,
            Argument("data", BYTES),
            Argument("guarantee", choice("agreed", "safe"), False, "agreed"),
            Argument("quiet", BOOLEAN, False, False),
            Argument("only", integer(1, U32_MAX), required=False),
        ),
        _multicast,
        for_applications=True,
    ),
    Request("cpg_members", (_GROUP,), _members, for_applications=True),
    Request("cpg_groups", (), _groups, for_applications=True),
)
