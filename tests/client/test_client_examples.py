"""An example program that can run against a scripted daemon."""

import http.client
import signal
import subprocess
import sys
from pathlib import Path

from fake_daemon import FakeDaemon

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
