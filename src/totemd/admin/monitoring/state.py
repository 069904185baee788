"""Collects the input for the health checks from the local totemd and totemd-files (the replicated file service)."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from totemd.admin.secrets import masked_event
from totemd.admin.service_units import FILES_UNIT, REPLACING_FILE, is_masked
from totemd.client.blocking import BlockingClient, connect
from totemd.client.errors import CannotConnect, TotemdClientError
from totemd.client.files import TOTEMD_FILES
from totemd.client.protocol import TOTEMD, socket_path
from totemd.client.records import Status
from totemd.diagnosis.finding import Finding, found, unknown
from totemd.diagnosis.health.measure import TIMEOUT_S, measure
from totemd.diagnosis.health.model import Measured
from totemd.diagnosis.health.registry import diagnose, evaluate, without_daemon
from totemd.diagnosis.names import names_of
lazy from totemd.diagnosis.startup import why_not_running

EVENTS: Final = 1000
"""The number of recent history events that are searched for the cause of a problem."""

QUICK_S: Final = 0.25
"""The timeout of each measurement in commands that must stay quick. If it expires, the result is unknown."""


def store_socket(daemon_socket: str | None) -> str | None:
    """Return the socket path of the totemd-files service that belongs to this daemon, or None if none is set up."""
    if named := os.environ.get(TOTEMD_FILES.variable):
        return named
    if os.path.realpath(socket_path(daemon_socket)) != os.path.realpath(TOTEMD.socket):
        # The default store belongs to the default daemon.
        return None
    link = REPLACING_FILE.with_name("multi-user.target.wants") / FILES_UNIT
    # Masking a unit leaves this link in place.
    enabled = os.path.lexists(link) and not is_masked(FILES_UNIT)
    return TOTEMD_FILES.socket if enabled or os.path.lexists(TOTEMD_FILES.socket) else None


def measured(client: BlockingClient, socket: str | None, timeout_s: float = TIMEOUT_S) -> Measured:
    """Collect the input for the health checks, sending a test message and a test write if the user is allowed to."""
    return _measure(client, client.status(), socket, timeout_s, probe=True)


def observed(
    client: BlockingClient, status: Status, socket: str | None, timeout_s: float = TIMEOUT_S, *, routine: bool = False
) -> Measured:
    """Collect the input for the health checks without sending a test message or write. Read-only access suffices."""
    return _measure(client, status, socket, timeout_s, probe=False, routine=routine)


def diagnosed(
    socket: str | None, config: str, state_dir: Path | str | None
) -> tuple[tuple[Finding, ...], Mapping[int, str]]:
    """Return the findings, and the names of the nodes. Without a daemon, there are no names."""
    try:
        with connect(socket, name="totemctl") as client:
            state = measured(client, socket)
        return diagnose(state, evaluate(state)), names_of(state.nodes)
    except CannotConnect as error:
        if isinstance(error.__context__, PermissionError):
            # The daemon may well be running; this user just has no access to it.
            raise
        if isinstance(error.__context__, TimeoutError):
            return (found("hang.local"),), {}
        return (why_not_running(error, config, state_dir),), {}


def quick_results(
    client: BlockingClient, status: Status, socket: str | None, *, routine: bool = False
) -> tuple[Finding, ...]:
    """Run the health checks with short timeouts. If querying the daemon fails, report every result as unknown."""
    try:
        return evaluate(observed(client, status, socket, QUICK_S, routine=routine))
    except TotemdClientError as error:
        return without_daemon(unknown(str(error)))


def _measure(
    client: BlockingClient, status: Status, socket: str | None, timeout_s: float, *, probe: bool, routine: bool = False
) -> Measured:
    events = tuple(map(masked_event, client.history(limit=EVENTS)))
    store = store_socket(socket)
    return measure(
        status,
        client.nodes(),
        events,
        daemon_socket=socket,
        store_socket=store,
        probe=probe,
        timeout_s=timeout_s,
        routine=routine,
    )
