"""The table of all requests that clients can send on totemd's own socket (protocol/, chapter "Native socket")."""

from typing import Final

from totemd.ipc.native.arguments import BadRequest, shown, suggestion
from totemd.ipc.native.cfg_requests import CFG_REQUESTS
from totemd.ipc.native.cluster_requests import CLUSTER_REQUESTS
from totemd.ipc.native.cmap_requests import CMAP_REQUESTS
from totemd.ipc.native.config_requests import CONFIG_REQUESTS
from totemd.ipc.native.group_requests import GROUP_REQUESTS
from totemd.ipc.native.history_requests import HISTORY_REQUESTS
from totemd.ipc.native.management.stops import STOP_REQUESTS
from totemd.ipc.native.management.tasks import TASK_REQUESTS
from totemd.ipc.native.member_requests import MEMBER_REQUESTS
from totemd.ipc.native.node_requests import NODE_REQUESTS
from totemd.ipc.native.presence_requests import PRESENCE_REQUESTS
from totemd.ipc.native.quorum_requests import QUORUM_REQUESTS
from totemd.ipc.native.table import Request
from totemd.ipc.native.token_requests import TOKEN_REQUESTS

REQUESTS: Final = {
    request.name: request
    for request in (
        *NODE_REQUESTS,
        *QUORUM_REQUESTS,
        *GROUP_REQUESTS,
        *CMAP_REQUESTS,
        *CFG_REQUESTS,
        *STOP_REQUESTS,
        *TASK_REQUESTS,
        *CLUSTER_REQUESTS,
        *CONFIG_REQUESTS,
        *HISTORY_REQUESTS,
        *TOKEN_REQUESTS,
        *PRESENCE_REQUESTS,
        *MEMBER_REQUESTS,
    )
}


def find_request(name: object) -> Request:
    """Look up a request by name. Raise BadRequest, suggesting the closest name, if it is unknown."""
    request = REQUESTS.get(name) if type(name) is str else None
    if request is None:
        if name is None:
            raise BadRequest('the request has no "do" key: set it to a request name, for example "ping"')
        raise BadRequest(f"unknown request {shown(name)}{suggestion(name, REQUESTS)}")
    return request
