"""Shared files and locks on two real nodes with a real witness."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from threading import Event

import pytest

from totemd.client import open_files
from totemd.client.errors import Refused, TotemdClientError
from totemd_lab.loopback import Witness, managed_cluster, retry_until, wait_for_state

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]

LEASE_S = 4.0


class Site:
    """Two nodes with their stores, which the methods select by the index 0 or 1, and a witness."""

    def __init__(self, nodes, replicas, witness):
        self.nodes, self.stores, self.witness = nodes, replicas, witness

    def files(self, index):
        return open_files(self.stores[index].socket)

    def wait_ready(self):
        retry_until("the files are covered", lambda: all(store.status()["witness"] == "ready" for store in self.stores))
        wait_for_state("ready", *(node.socket for node in self.nodes))

    def power_off(self, index):
        # The daemon is frozen first, so that the other node has to detect the failure by its timeout.
        self.nodes[index].pause()
        self.stores[index].kill()

    def boot(self, index):
        self.nodes[index].kill()
        self.nodes[index].start()
        self.stores[index].start()

    def write(self, index, path):
        with self.files(index) as files:
            retry_until(f"{path} is written", lambda: files.put(path, b"x") is not None)

    def paths(self, index):
        with self.files(index) as files:
            return {entry.path for entry in files.list("/")}

    @contextmanager
    def writer(self, index, acknowledged):
        """Keep writing new files, and add the paths of the acknowledged ones to `acknowledged`."""
        stop = Event()

        def run():
            while not stop.wait(0.02):
                path = f"/{index}-{time.monotonic_ns()}"
                with suppress(TotemdClientError), self.files(index) as files:
                    files.put(path, b"x")
                    acknowledged.add(path)

        with ThreadPoolExecutor(1) as pool:
            done = pool.submit(run)
            try:
                yield
            finally:
                stop.set()
            done.result()


@pytest.fixture
def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("pair")
    with managed_cluster(directory, 2, token_ms=1000) as cluster, Witness(directory) as witness:
        found = Site(cluster.nodes, cluster.start_stores(), witness)
        witness.enrol(*(node.socket for node in cluster.nodes))
        found.wait_ready()
        yield found


@pytest.mark.gate
def test_writes_and_a_lock_survive_the_loss_of_each_machine(site):
    acknowledged = set()
    with site.writer(0, acknowledged), site.writer(1, acknowledged):
        with site.files(0) as files, files.lock("service", lease_s=LEASE_S) as lock:
            site.power_off(1)
            site.write(0, "/after-power-loss")
            site.witness.kill()
            time.sleep(LEASE_S)
            site.write(0, "/alone-without-witness")
            site.witness.start()
            site.boot(1)
            site.wait_ready()
            lock.check()
        site.stores[0].stop()
        site.write(1, "/without-store")
        site.nodes[0].stop()
        site.write(1, "/without-daemon")
        site.boot(0)
        site.wait_ready()
        site.witness.kill()
        site.write(0, "/without-witness")
    assert len(acknowledged) > 10
    assert acknowledged <= site.paths(0) & site.paths(1)
    # With the witness and the other replica gone, only an operator can resume writes.
    site.stores[1].stop()
    retry_until("writes are blocked", lambda: not site.stores[0].is_writable())
    site.nodes[0].ctl("files", "forget", "--lost", "--yes", "--socket", str(site.stores[0].socket))
    site.write(0, "/overridden")


def test_a_stale_node_takes_writes_only_after_a_takeover(site):
    site.stores[1].stop()
    site.nodes[1].stop()
    site.write(0, "/lost")
    with site.files(0) as files, files.lock("service") as old:
        old_token = old.token
    site.power_off(0)
    site.boot(1)
    wait_for_state("stale", site.nodes[1].socket)
    retry_until("the store runs", lambda: site.stores[1].status()["reason"] == "no_quorum")
    with site.files(1) as files:
        with pytest.raises(Refused):
            files.put("/refused", b"x")
        # The witness refuses until the holder has been silent for some seconds.
        takeover = "cluster", "witness", "takeover", "--yes"
        retry_until("the takeover", lambda: site.nodes[1].ctl(*takeover, check=None).returncode == 0)
        site.write(1, "/kept")
        with files.lock("service") as new:
            assert new.token > old_token
    shown = site.nodes[1].ctl("files", "status", "--socket", str(site.stores[1].socket)).stdout
    assert "Witness:  the witness lets this node write" in shown
    site.boot(0)
    site.wait_ready()
    assert site.paths(0) == site.paths(1) == {"/kept", "/private"}
    assert len(list(site.stores[0].state.glob("aside/*/lost"))) == 1
