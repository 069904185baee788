"""The clients that run on each node: `clients.py write|quorum|job`.

Each prints one JSON array per observation. Its first item is the monotonic time, which all booted hosts share.
A client runs until its host is powered off.
"""

import json
import os
import sys
import time
from contextlib import suppress

from totemd.client import TotemdClientError, blocking, open_files

INTERVAL_S = 0.05


def _report(*values: object) -> None:
    print(json.dumps([time.monotonic(), *values]), flush=True)
    time.sleep(INTERVAL_S)


def write() -> None:
    """Create shared files, and report the name of each acknowledged one."""
    with open_files() as files:
        while True:
            name = f"{os.uname().nodename}-{time.monotonic_ns()}"
            files.put(f"/load/{name}", b"written")
            _report(name)


def quorum() -> None:
    """Poll the daemon, and report when each request was sent, whether the node has quorum, and the ring's size."""
    with blocking.connect() as client:
        while True:
            sent = time.monotonic()
            status = client.status()
            _report(sent, status.quorate, len(status.members))


def job() -> None:
    """Report the fencing token of the lock under which this process runs."""
    _report(int(os.environ["TOTEMD_LOCK_TOKEN"]))


if __name__ == "__main__":
    while True:
        with suppress(TotemdClientError):
            {"write": write, "quorum": quorum, "job": job}[sys.argv[1]]()
        time.sleep(INTERVAL_S)
