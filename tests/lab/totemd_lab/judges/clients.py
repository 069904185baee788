"""The clients that run on each node: `clients.py write|write-and-lock|quorum|job`.

Each prints one JSON array per observation. Its first item is the monotonic time, which all booted hosts share.
A client runs until its host is powered off.
"""

import json
import os
import sys
import time
from contextlib import suppress

from totemd.client import Files, TotemdClientError, blocking, open_files

COMMAND = "/lab/venv/bin/python3 -P /lab/source/tests/lab/totemd_lab/judges/clients.py"
DIRECTORY = "/load"
INTERVAL_S = 0.05
SLOW_INTERVAL_S = 0.2
WRITES_PER_LOCK = 5


def _report(*values: object, pause_s: float = INTERVAL_S) -> None:
    print(json.dumps([time.monotonic(), *values]), flush=True)
    time.sleep(pause_s)


def _put(files: Files) -> str:
    name = f"{os.uname().nodename}-{time.monotonic_ns()}"
    files.put(f"{DIRECTORY}/{name}", b"written")
    return name


def write() -> None:
    """Create shared files, and report the name of each acknowledged one."""
    with open_files() as files:
        while True:
            _report(_put(files))


def write_and_lock() -> None:
    """Report "write" and the name of each file, and in turns "token", the time of a lock's request and its token."""
    with open_files() as files:
        while True:
            for _ in range(WRITES_PER_LOCK):
                _report("write", _put(files), pause_s=SLOW_INTERVAL_S)
            asked = time.monotonic()
            with files.lock("writer", lease_s=5) as lock:
                _report("token", asked, lock.token, pause_s=0)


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
            {"write": write, "write-and-lock": write_and_lock, "quorum": quorum, "job": job}[sys.argv[1]]()
        time.sleep(SLOW_INTERVAL_S if sys.argv[1] == "write-and-lock" else INTERVAL_S)
