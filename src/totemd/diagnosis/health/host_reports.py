"""Waits for the members' reports on their hosts."""

import time
from typing import Final

from totemd.client.blocking import BlockingClient
from totemd.client.errors import Refused
from totemd.client.records import HostReport

POLL_MIN_S: Final = 0.005
POLL_MAX_S: Final = 0.1


def current_hosts(client: BlockingClient, timeout_s: float, *, routine: bool = False) -> tuple[HostReport, ...]:
    """Return the reports as soon as all are current, or as they are after `timeout_s`. An older daemon has none."""
    if "hosts" not in client.welcome.features:
        return ()
    deadline, pause_s = time.monotonic() + timeout_s, POLL_MIN_S
    while True:
        reports = _reports(client, routine=routine)
        if all(each.host and each.silent_s is None for each in reports) or time.monotonic() >= deadline:
            return reports
        # Waiting for a slow member must not make the others report again.
        routine = True
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, POLL_MAX_S)


def _reports(client: BlockingClient, *, routine: bool) -> tuple[HostReport, ...]:
    try:
        return client.hosts(routine=routine)
    except Refused as refusal:
        if refusal.code != "bad_request":
            raise
        # A daemon of release 0.4 does not know the argument.
        return client.hosts()
