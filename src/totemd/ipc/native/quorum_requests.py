"""Handlers for the client requests that change quorum settings at run time.

The requests are `expected`, `force_expected`, `votes` and `cancel_wait_for_all`.
"""

from totemd.errors import Code, ServiceError
from totemd.ipc.native.arguments import BOOLEAN, NODE_ID, U32_MAX, Argument, Arguments, integer
from totemd.ipc.native.client import Client
from totemd.ipc.native.services import Services
from totemd.ipc.native.table import Request
from totemd.services.votequorum.forced import FORCED_S_MAX
from totemd.services.votequorum.service import VoteQuorum


def _provider(services: Services) -> VoteQuorum:
    """Return the votequorum service. Raise ServiceError (NOT_SUPPORTED) if no quorum provider is configured."""
    provider = services.votequorum
    if provider is None:
        raise ServiceError(
            Code.NOT_SUPPORTED,
            "no quorum provider is configured: set quorum.provider to corosync_votequorum in corosync.conf",
        )
    return provider


def _expected(services: Services, client: Client, ident: int, given: Arguments) -> object:
    _provider(services).set_expected(given["votes"])
    return {}


def _force_expected(services: Services, client: Client, ident: int, given: Arguments) -> object:
    _provider(services).force_expected(given["votes"], given["seconds"], yes=given["yes"])
    return {}


def _votes(services: Services, client: Client, ident: int, given: Arguments) -> object:
    _provider(services).set_votes(given["nodeid"], given["votes"])
    return {}


def _cancel_wait_for_all(services: Services, client: Client, ident: int, given: Arguments) -> object:
    _provider(services).cancel_wait_for_all()
    return {}


QUORUM_REQUESTS = (
    Request("expected", (Argument("votes", integer(1, U32_MAX)),), _expected, administrative=True),
    Request(
        "force_expected",
        (
            Argument("votes", integer(1, U32_MAX)),
            Argument("seconds", integer(1, FORCED_S_MAX)),
            Argument("yes", BOOLEAN, False, False),
        ),
        _force_expected,
        administrative=True,
    ),
    Request(
        "votes", (Argument("nodeid", NODE_ID), Argument("votes", integer(0, U32_MAX))), _votes, administrative=True
    ),
    Request("cancel_wait_for_all", (), _cancel_wait_for_all, administrative=True),
)
