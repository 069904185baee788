"""`why` names the member that holds the ring back, and its advice ends the delay."""

import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest

from totemd.client import TotemdClientError
from totemd.client.blocking import connect
from totemd_lab import native
from totemd_lab.scarcity import Capacity, slow_port
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.root, pytest.mark.long]


@contextmanager
def stream(node):
    """Offer 200 kB/s, for two minutes at most."""
    ended = threading.Event()

    def send():
        end = time.monotonic() + 120
        with connect(node.socket) as client:
            group = client.join("stream")
            while not ended.wait(0.1) and time.monotonic() < end:
                with suppress(TotemdClientError):
                    group.multicast(bytes(20_000))

    with ThreadPoolExecutor() as pool:
        sending = pool.submit(send)
        try:
            yield
        finally:
            ended.set()
        sending.result()


def test_why_names_the_member_behind_a_slow_port_and_takes_it_out(make_lab):
    lab = make_lab("TTTTT", managed=True)
    lab.start()
    lab.wait_formed()
    sender, bystander, *_, slow = lab.nodes

    def statuses():
        return [native.status(node.socket) for node in lab.nodes]

    def is_measured(status):
        return sum(bool(member["hearing"] and member["hearing"]["latency_ms"]) for member in status["members"]) == 4

    def is_warned(status):
        return any(warning["kind"] == "slow member" for warning in status["warnings"])

    wait_for("round trips", lambda: all(map(is_measured, statuses())), poll_s=1)
    with slow_port(lab, slow, Capacity(0.5, 1024)), stream(sender):
        wait_for("the warning", lambda: all(map(is_warned, statuses())), poll_s=1)
        for node in (sender, bystander, slow):
            why = node.json("why")
            assert (why["cause"], why["nodes"]) == ("slow_member", [slow.nodeid])
        slow.ctl(*re.search(r"`totemctl (.*?)`", why["remedy"])[1].split())
        lab.wait_formed(lab.nodes[:-1], quorate=True)
        assert sender.json("why")["cause"] == "left"
