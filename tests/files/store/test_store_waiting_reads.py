"""What clients of a real store see while a write cannot commit, and what their waiting reads cost."""

import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

import psutil
import pytest

from totemd.client import CannotConnect, open_files
from totemd.ipc.native.frames import encode_frame
from totemd.testing import Cluster
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime]


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3, failure_timeout_s=5) as cluster:
        yield cluster


@contextmanager
def alone(cluster):
    """Freeze the stores of all nodes but the first."""
    with ExitStack() as stack:
        for node in cluster.nodes[1:]:
            node.store.pause()
            stack.callback(node.store.resume)
        yield


def test_a_watch_from_the_status_version_gets_a_write_that_was_in_flight(cluster):
    path = cluster.nodes[0].files_socket
    with open_files(path) as files, open_files(path) as writer, ThreadPoolExecutor() as pool:
        before = files.put("/a", b"old")
        with alone(cluster):
            written = pool.submit(writer.put, "/a", b"newer")
            wait_for("the write is applied", lambda: files.status()["applied"] > before, 10)
            status = files.status()
            assert (status["version"], status["bytes"], files.get("/a").data) == (before, 3, b"old")
        version = written.result()
        with files.watch("/a", since=status["version"]) as changes:
            assert changes.next_change(10).version == version


def test_a_store_that_restarts_shows_a_write_whose_commit_it_had_not_recorded(cluster):
    node = cluster.nodes[1]
    (commit_point,) = cluster.directory.rglob(f"{node.name}/**/files.sqlite-committed")
    with open_files(node.files_socket) as files:
        for _ in range(3):
            recorded = commit_point.read_bytes()
            version = files.put("/a", b"new")
            node.store.kill()
            commit_point.write_bytes(recorded)
            node.store.start()
            assert retried(lambda: files.get("/a")).version == version
            cluster.wait()


def retried(read):
    for _ in range(30_000):
        with suppress(CannotConnect):
            return read()
        time.sleep(0.001)
    pytest.fail("the store did not start")


def test_waiting_reads_hold_little_memory_when_their_client_reads_nothing_or_leaves(cluster):
    node = cluster.nodes[0]
    store, hello = psutil.Process(node.store.pid), encode_frame({"hello": {"protocol": 1}})
    arguments = {"path": "/big", "consistent": True, "timeout_s": 3600}
    requests = b"".join(encode_frame({"id": number, "do": "files_get", "with": arguments}) for number in range(1, 63))

    def send():
        client = socket.socket(socket.AF_UNIX)
        client.connect(str(node.files_socket))
        for data in (hello, requests + encode_frame({"id": 99, "do": "files_status"})):
            client.sendall(data)
            assert client.recv(10_000)
        return client

    with open_files(node.files_socket) as files, ExitStack() as stack:
        files.put("/big", bytes(2**20))
        before = store.memory_info().rss
        with alone(cluster):
            for _ in range(400):
                send().close()
            for _ in range(4):
                stack.enter_context(send())
        assert files.stat("/big", consistent=True).size
        time.sleep(0.3)
        assert store.memory_info().rss - before < 35 * 2**20
