"""The example programs that can run against a scripted daemon or a single store."""

import http.client
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from fake_daemon import FakeDaemon
from lonely_files import LonelyFiles
from lossy_socket import REPLY, LossySocket
from totemd.client import open_files

pytestmark = [pytest.mark.realtime, pytest.mark.libraries]

EXAMPLE = Path(__file__).parents[2] / "examples" / "health_check.py"
RING = {"rep": 1, "seq": 9, "id": "1.9"}


def quorum(quorate: bool) -> dict[str, object]:
    return {"quorate": quorate, "ring": RING, "expected_votes": 3, "total_votes": 2, "quorum": 2, "nodes": []}


def asked(port: int) -> int:
    """Return the HTTP status of GET /."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    connection.request("GET", "/")
    return connection.getresponse().status


def test_load_balancer_example_reports_quorum(tmp_path: Path) -> None:
    with FakeDaemon(tmp_path / "socket") as daemon:
        daemon.on("track", {"membership": None, "quorum": quorum(True)})
        command = [sys.executable, str(EXAMPLE), str(daemon.path), "0"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            try:
                assert process.stdout is not None
                port = int(process.stdout.readline().split()[-1])
                assert process.stdout.readline() == "quorate\n"
                assert asked(port) == 200
                daemon.connections[0].event(1, "quorum", quorum(False))
                assert process.stdout.readline() == "not quorate\n"
                assert asked(port) == 503
                daemon.connections[0].event(1, "quorum", quorum(True))
                assert process.stdout.readline() == "quorate\n"
                daemon.stop()
                assert "closed the connection" in process.stdout.readline()
                assert asked(port) == 503
                process.send_signal(signal.SIGINT)
                assert process.wait(30) == 0
            finally:
                process.kill()


@contextmanager
def running(name, *words):
    command = [sys.executable, str(EXAMPLE.with_name(name)), *map(str, words)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.slow
def test_service_discovery_lists_the_servers_that_are_alive(tmp_path, monkeypatch):
    with LonelyFiles(tmp_path) as store, open_files(store.socket) as files:
        monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(store.socket))
        files.make_directory("/greeters")
        with running("service_discovery.py", "follow") as follower:
            assert follower.stdout.readline() == "servers: {}\n"
            with running("service_discovery.py", "announce", "a", "here") as first:
                assert follower.stdout.readline() == "servers: {'a': 'here'}\n"
                with running("service_discovery.py", "announce", "b", "there") as second:
                    assert follower.stdout.readline() == "servers: {'a': 'here', 'b': 'there'}\n"
                    first.send_signal(signal.SIGINT)
                    assert follower.stdout.readline() == "servers: {'b': 'there'}\n"
                    assert first.wait(30) == 0
                    second.kill()
                    assert follower.stdout.readline() == "servers: {}\n"


def test_the_counter_does_not_deny_or_repeat_an_addition_whose_reply_is_lost(tmp_path):
    with (
        LonelyFiles(tmp_path / "one") as lonely,
        LossySocket(tmp_path / "lossy", lonely.socket, lambda: REPLY) as lossy,
        running("replicated_counter.py", lossy.path) as counter,
        open_files(lonely.socket) as files,
    ):
        assert counter.stdout.readline() == "value: 0\n"
        print("5\nend", file=counter.stdin, flush=True)
        assert sorted(counter.stdout.readline()[:8] for _ in range(2)) == ["end is n", "value: 5"]
        assert (files.get("/counter").data, lossy.lost) == (b"5", 1)
