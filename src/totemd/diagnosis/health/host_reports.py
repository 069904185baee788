"""Waits for the members' reports on their hosts."""

import time
from typing import Final

from totemd.client.blocking import BlockingClient
from totemd.client.records import HostReport

POLL_MIN_S: Final = 0.005
POLL_MAX_S: Final = 0.1


def current_hosts(client: BlockingClient, timeout_s: float, *, routine: bool = False) -> tuple[HostReport, ...]:
    """Return the reports as soon as all are current, or as they are after `timeout_s`."""
    deadline, pause_s = time.monotonic() + timeout_s, POLL_MIN_S
    while True:
        reports = client.hosts(routine=routine)
        if all(each.host and each.silent_s is None for each in reports) or time.monotonic() >= deadline:
            return reports
        # Waiting for a slow member must not make the others report again.
        routine = True
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, POLL_MAX_S)
