"""The writer that runs on each host until it is powered off.

It prints JSON arrays that start with the monotonic time, which all booted hosts share: [time, "write", name] for each
acknowledged write, and [time, "token", time of the request, fencing token] for each acquisition of a lock.
"""

import json
import os
import time
from contextlib import suppress

from totemd.client import TotemdClientError, open_files

DIRECTORY = "/load"
INTERVAL_S = 0.2
WRITES_PER_LOCK = 5


def _report(*values: object) -> None:
    print(json.dumps([time.monotonic(), *values]), flush=True)


def write() -> None:
    """Write files and take a lock in turns, until a request fails."""
    with open_files() as files:
        while True:
            for _ in range(WRITES_PER_LOCK):
                name = f"{os.uname().nodename}-{time.monotonic_ns()}"
                files.put(f"{DIRECTORY}/{name}", b"written")
                _report("write", name)
                time.sleep(INTERVAL_S)
            asked = time.monotonic()
            with files.lock("writer", lease_s=5) as lock:
                _report("token", asked, lock.token)


if __name__ == "__main__":
    while True:
        with suppress(TotemdClientError):
            write()
        time.sleep(INTERVAL_S)
