"""Waits for the members' reports on their hosts."""

import time
from typing import Final

from totemd.client.blocking import BlockingClient
from totemd.client.records import HostReport

POLL_MIN_S: Final = 0.005
POLL_MAX_S: Final = 0.1


def current_hosts(client: BlockingClient, timeout_s: float) -> tuple[HostReport, ...]:
    """Return the reports as soon as all are current, or as they are after `timeout_s`. An older daemon has none."""
    if "hosts" not in client.welcome.features:
        return ()
    deadline, pause_s = time.monotonic() + timeout_s, POLL_MIN_S
    while True:
        reports = client.hosts()
        if all(each.host and each.silent_s is None for each in reports) or time.monotonic() >= deadline:
            return reports
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, POLL_MAX_S)
