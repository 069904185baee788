"""Finds this host's file store, and measures the state for `totemctl health` and `totemctl why`."""

import os
from argparse import Namespace

from totemd.cli.service_units import FILES_UNIT, REPLACING_FILE, is_masked
from totemd.client.blocking import BlockingClient
from totemd.client.errors import Refused
from totemd.client.files import TOTEMD_FILES
from totemd.client.protocol import TOTEMD, socket_path
from totemd.client.records import HistoryEvent
from totemd.diagnosis.health.measure import TIMEOUT_S, measure
from totemd.diagnosis.health.model import Measured


def store_socket(daemon_socket: str | None) -> str | None:
    """Return the socket of the store that should run beside the daemon, or None if no store is set up."""
    if named := os.environ.get(TOTEMD_FILES.variable):
        return named
    if os.path.realpath(socket_path(daemon_socket)) != os.path.realpath(TOTEMD.socket):
        # The default store belongs to the default daemon.
        return None
    link = REPLACING_FILE.with_name("multi-user.target.wants") / FILES_UNIT
    # Masking a unit leaves this link in place.
    enabled = os.path.lexists(link) and not is_masked(FILES_UNIT)
    return TOTEMD_FILES.socket if enabled or os.path.lexists(TOTEMD_FILES.socket) else None


def measured(client: BlockingClient, arguments: Namespace, events_max: int, timeout_s: float = TIMEOUT_S) -> Measured:
    """Query the daemon, and probe the ring and the store."""
    try:
        events: tuple[HistoryEvent, ...] = client.history(limit=events_max)
    except Refused:
        # An older daemon does not support the history request.
        events = ()
    return measure(
        client.status(),
        client.nodes(),
        events,
        daemon_socket=arguments.socket,
        store_socket=store_socket(arguments.socket),
        probe=True,
        timeout_s=timeout_s,
    )
