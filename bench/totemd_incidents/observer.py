"""Runs on a node: samples `totemctl health`, and optionally sends test messages and writes test files.

    observer.py OUTPUT INTERVAL_S [message] [write]

Appends one JSON object per line to OUTPUT: `what` (health, message or write), and the monotonic times `began` and
`ended`. Health samples add `verdict` and `summary`. A test operation is recorded when it begins, with `ended` null, and
again when it has succeeded. The sockets are taken from the environment.
"""

import io
import json
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import redirect_stdout
from typing import Final

from totemd.cli import ctl
from totemd.client import blocking, open_files
from totemd.client.errors import TotemdClientError
from totemd.client.records import Delivered

PAYLOAD_BYTES: Final = 4000
"""Large enough to need full-size packets."""
PAUSE_S: Final = 0.5
RETRY_S: Final = 0.2


def _record(what: str, began: float, ended: float | None, **facts: object) -> None:
    with open(sys.argv[1], "a") as output:
        output.write(json.dumps({"what": what, "began": began, "ended": ended, **facts}) + "\n")


def _messages() -> Iterator[None]:
    with blocking.connect(name="test sender") as client:
        group = client.join(f"test-{os.getpid()}")
        while True:
            group.multicast(os.urandom(PAYLOAD_BYTES))
            while not isinstance(group.next_event(60.0), Delivered):
                pass
            yield


def _writes() -> Iterator[None]:
    with open_files(name="test writer") as files:
        while True:
            files.put(f"/test-{os.getpid()}", os.urandom(PAYLOAD_BYTES))
            yield


def _repeat(what: str, operations: Callable[[], Iterator[None]]) -> None:
    _record(what, began := time.monotonic(), None)
    while True:
        try:
            for _ in operations():
                _record(what, began, time.monotonic())
                time.sleep(PAUSE_S)
                _record(what, began := time.monotonic(), None)
        except TotemdClientError:
            time.sleep(RETRY_S)


def _abort(failure: threading.ExceptHookArgs) -> None:
    # A dead thread would look like an outage of the cluster.
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def main() -> None:
    threading.excepthook = _abort
    for what in sys.argv[3:]:
        operations = {"message": _messages, "write": _writes}[what]
        threading.Thread(target=_repeat, args=(what, operations), daemon=True).start()
    while True:
        began = time.monotonic()
        with redirect_stdout(io.StringIO()) as printed:
            ctl.main(["health", "--json"])
        health = json.loads(printed.getvalue())
        _record("health", began, time.monotonic(), verdict=health["verdict"], summary=health["summary"])
        time.sleep(float(sys.argv[2]))


if __name__ == "__main__":
    main()
