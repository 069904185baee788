"""Services survive restarted runners and a lost host, and can be added, while a user keeps the shared files full."""

import threading
from contextlib import contextmanager
from itertools import count

import pytest
from test_service_hundreds import APP, copies

from totemd.client import Refused, open_files
from totemd.client.files import DEFAULT_SOCKET
from totemd.documents import encode
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.ha.core.placing.eligibility import CANNOT_REPORT
from totemd_lab.booted import NAMES, BootedCluster

pytestmark = [pytest.mark.root, pytest.mark.systemd]

COUNT = 100
USER = "nobody", "nogroup"
LOST, *SURVIVORS = NAMES


class Hog:
    """An ordinary user who takes each byte and each entry that becomes free."""

    def __init__(self, files):
        self._files = files
        self._numbers = count()
        self._log_bytes = 0
        self.stop = threading.Event()
        self.is_full = threading.Event()
        """Set each time that neither a byte nor an entry could be had."""

    def _put(self, name, size):
        try:
            self._files.change([{"do": "put", "path": f"/app/{name}", "data": bytes(size)}], caller=USER)
        except Refused as error:
            if error.code != "full":
                raise
            return False
        return True

    def _grab(self):
        status = self._files.status()
        free_bytes = status["limits"]["total_bytes"] - status["bytes"]
        wanted = self._log_bytes + max(1, free_bytes)
        has_grown = self._put("log", wanted)
        if has_grown:
            self._log_bytes = wanted
        if not self._put(next(self._numbers), 0) and not has_grown:
            self.is_full.set()
            self.stop.wait(0.02)

    def run(self):
        while not self.stop.is_set():
            try:
                self._grab()
            except Refused:
                # The ring is changing.
                self.stop.wait(0.1)

    def expect_full(self):
        self.is_full.clear()
        assert self.is_full.wait(30)


@contextmanager
def kept_full(cluster):
    with open_files(cluster.node(SURVIVORS[0]).path(DEFAULT_SOCKET)) as files:
        files.change([{"do": "directory", "path": "/app", "owner": USER[0]}])
        status = files.status()
        files.set_limits(total_bytes=status["bytes"] + 50_000, entries=status["entries"] + 100)
        hog = Hog(files)
        thread = threading.Thread(target=hog.run)
        thread.start()
        try:
            hog.expect_full()
            yield hog
        finally:
            hog.stop.set()
            thread.join()


def define(cluster):
    cluster.shell(LOST, "totemctl service add first --unit app@first.service")
    steps = []
    for number in range(1, COUNT):
        definition = Definition(Resources((f"app@{number}.service",)), prefer=(1,), revision=1)
        steps.append({"do": "put", "path": f"{DEFINITIONS}/s{number}", "data": encode(definition)})
    with open_files(cluster.node(LOST).path(DEFAULT_SOCKET)) as files:
        files.change(steps)


def test_a_user_who_fills_the_files_prevents_no_failover():
    with BootedCluster(NAMES, {"app@.service": APP}) as cluster:

        def wait_for(total, names, what):
            cluster.wait(what, lambda: sum(copies(cluster, name) for name in names) == total, 100)

        cluster.create_cluster(NAMES, failure_timeout_s=5)
        define(cluster)
        wait_for(COUNT, NAMES, "all run")
        with kept_full(cluster) as hog:
            for name in NAMES:
                cluster.shell(name, "systemctl restart totemd-services", timeout_s=120)
            wait_for(COUNT, NAMES, "all run after the runners' restart")
            hog.expect_full()
            assert copies(cluster, LOST) > 0
            cluster.node(LOST).kill()
            wait_for(COUNT, SURVIVORS, "all run after the loss of a host")
            hog.expect_full()
            add = "totemctl service add last --unit app@last.service --acknowledge no-guard:1"
            cluster.shell(SURVIVORS[1], add, timeout_s=120)
            wait_for(COUNT + 1, SURVIVORS, "the new service runs")
            hog.expect_full()


def test_a_runner_whose_report_is_refused_says_so_in_its_journal_and_in_health():
    refused, other = SURVIVORS
    with BootedCluster(NAMES, {"app@.service": APP}) as cluster:

        def is_in_journal():
            return "cannot write this node's report" in cluster.shell(refused, "journalctl -u totemd-services")

        def is_in_health():
            return CANNOT_REPORT in cluster.shell(other, "totemctl health --json || true")

        cluster.create_cluster(NAMES, failure_timeout_s=5)
        cluster.shell(LOST, f"totemctl service add first --unit app@first.service --prefer {LOST}")
        assert not is_in_journal()
        cluster.shell(LOST, "totemctl files limits --file 10")
        cluster.shell(refused, "systemctl restart totemd-services", timeout_s=120)
        cluster.wait("the journal says so", is_in_journal, 30)
        cluster.wait("health says so", is_in_health, 30)
        cluster.shell(LOST, "totemctl files limits --file 1M")
        cluster.wait("the report is written", lambda: not is_in_health(), 30)
