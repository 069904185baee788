"""Heavy users of one node, as the health checks of another node see them, on real daemons."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from totemd.client import CutOff, blocking, open_files
from totemd.limits import READING_CLIENT_BACKLOG_BYTES_MAX
from totemd.testing import Cluster
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime]

MESSAGE = bytes(1_000_000)
NOBODY = 65534


@pytest.fixture
def cluster():
    with Cluster(2, failure_timeout_s=10.0) as cluster:
        yield cluster


def failures(node, check):
    command = [sys.executable, "-m", "totemd.cli.ctl", "health", "--json"]
    output = subprocess.run(command, env=os.environ | node.environment, capture_output=True, check=False).stdout
    return [each for each in json.loads(output)["checks"] if each["id"] == check and each["result"] == "failed"]


def gauge(node, series):
    command = [sys.executable, "-m", "totemd.cli.ctl", "stats", "--prometheus"]
    output = subprocess.run(command, env=os.environ | node.environment, capture_output=True, text=True, check=True)
    (line,) = (line for line in output.stdout.splitlines() if line.startswith(series))
    return float(line.split()[-1])


def expect(node, check, codes):
    assert wait_until(lambda: [each["code"] for each in failures(node, check)] == codes, 40, 1), failures(node, check)
    return failures(node, check)


def peak_bytes(process):
    return 1024 * int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())[1])


def send(group, count):
    for _ in range(count):
        group.multicast(MESSAGE)
        while getattr(group.next_event(30), "data", None) is None:
            pass


def test_a_slow_reader_is_named_and_bounded_although_the_sender_is_elsewhere(cluster):
    near, far = cluster.nodes
    before_bytes = peak_bytes(near.daemon)
    with blocking.connect(near.socket, name="indexer") as reader, blocking.connect(far.socket) as sender:
        reading, sending = reader.join("events"), sender.join("events")
        send(sending, 60)
        (finding,) = expect(far, "slow_clients", ["slow_clients.behind"])
        assert f"indexer (pid {os.getpid()}, uid {os.geteuid()})" in finding["evidence"]
        assert gauge(far, 'totemd_slow_client_backlog_bytes{node_id="1"') > 10 * len(MESSAGE)
        while reading.next_event(1) is not None:
            pass
        expect(far, "slow_clients", [])

        def read_slowly():
            for _ in range(60):
                send(sending, 10)
                reading.next_event(30)

        with pytest.raises(CutOff):
            read_slowly()
        send(sending, 50)
    assert peak_bytes(near.daemon) - before_bytes < 1.25 * READING_CLIENT_BACKLOG_BYTES_MAX
    expect(far, "slow_clients", ["slow_clients.cut_off"])


@pytest.mark.root
def test_a_user_who_leaks_locks_is_named(cluster):
    near, far = cluster.nodes
    cluster.directory.chmod(0o711)
    os.seteuid(NOBODY)
    try:
        with open_files(near.files_socket) as files:
            files.status()
            os.seteuid(0)
            locks = [files.lock(f"nobody/{number}", lease_s=600, renew=False) for number in range(1000)]
            for lock in locks:
                lock.acquire()
            (finding,) = expect(far, "locks", ["locks.full"])
            assert "nobody" in finding["evidence"]
            assert f"(pid {os.getpid()})" in finding["evidence"]
            assert gauge(far, 'totemd_locks_heaviest_user{node_id="1"') == 1000
            for lock in locks[:400]:
                lock.release()
            expect(far, "locks", [])
    finally:
        os.seteuid(0)
