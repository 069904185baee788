"""Run the installed totemd's service runner with in-memory units, until it is killed.

    python service_runner.py NODEID NAME DAEMON_SOCKET STORE_SOCKET JOURNAL

PYTHONPATH must name the tests/lab of the same version, because the runner's interface to its host is not stable.
Each start appends "NAME start SERVICE TOKEN" to JOURNAL, and each stop "NAME stop SERVICE".
"""

import sys
from pathlib import Path
from types import SimpleNamespace

from anyio.from_thread import start_blocking_portal

from service_site import FakeHost

NODEID, NAME, DAEMON, STORE, JOURNAL = sys.argv[1:]


def recording(method, *words):
    def call(*arguments, **options):
        with Path(JOURNAL).open("a") as journal:
            print(NAME, *words, *arguments, file=journal)
        method(*arguments, **options)

    return call


class RecordingHost(FakeHost):
    def workload(self, name, *settings):
        made = super().workload(name, *settings)
        made.start, made.stop = recording(made.start, "start", name), recording(made.stop, "stop", name)
        return made


with start_blocking_portal() as portal:
    node = SimpleNamespace(nodeid=int(NODEID), name=NAME, socket=Path(DAEMON))
    host = RecordingHost(portal, node, SimpleNamespace(socket=Path(STORE)))
    host.boot()
    host.task.result()
