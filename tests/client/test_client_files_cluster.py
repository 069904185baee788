"""Shared files on three real nodes: writes replicate, and a service moves between the nodes."""

import json
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from totemd.client import Refused, open_files
from totemd_lab.configuration import RingSettings
from totemd_lab.loopback import LoopbackCluster
from totemd_lab.network.reservations import reserve_port

SERVICE = Path(__file__).parents[2] / "examples" / "one_node_service.py"

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.libraries, pytest.mark.forked]


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    """Three stores and their daemons."""
    with LoopbackCluster(tmp_path_factory.mktemp("f")) as cluster:
        cluster.configure_by_hand(3, RingSettings(token_ms=1000, token_coefficient_ms=0))
        cluster.start()
        yield cluster.start_stores()


def test_acknowledged_writes_are_visible_on_all_nodes(nodes):
    with open_files(nodes[0].socket) as first, open_files(nodes[1].socket) as second:
        for number in range(20):
            first.put("/a", b"%d" % number)
            assert second.get("/a").data == b"%d" % number
        with first.lock("web"):
            assert [lock.nodeid for lock in second.locks()] == [1]
            with pytest.raises(Refused, match="is taken"), second.lock("web"):
                raise AssertionError


def test_all_replicas_are_equal(nodes):
    with open_files(nodes[0].socket) as files:
        copies = files.verify()
    assert [(copy.name, copy.problem) for copy in copies] == [("n1", ""), ("n2", ""), ("n3", "")]
    assert len({copy.digest for copy in copies}) == 1


def start(store):
    return subprocess.Popen([sys.executable, str(SERVICE), str(store.socket)], stdout=subprocess.PIPE, text=True)


def wait_for(service, word):
    assert any(word in line for line in service.stdout), f"{word!r} never came"


def told(port):
    with socket.create_connection(("127.0.0.1", port)) as client, client.makefile() as file:
        return file.read()


def test_a_service_runs_on_one_node_at_a_time(nodes):
    port = reserve_port()
    with open_files(nodes[2].socket) as files:
        files.put("/greeter.json", json.dumps({"port": port, "text": "hello"}).encode())
        with start(nodes[0]) as first:
            wait_for(first, "serving")
            with start(nodes[1]) as second:
                wait_for(second, "waiting")
                while not files.locks()[0].waiting:
                    pass
                files.put("/greeter.json", json.dumps({"port": port, "text": "good day"}).encode())
                wait_for(first, "good day")
                assert told(port) == "good day\n"
                first.kill()
                wait_for(second, "serving")
                assert told(port) == "good day\n"
                second.send_signal(signal.SIGINT)
                assert second.wait() == 0
        assert files.locks() == ()
