"""Real daemons and stores go on by unicast when the network stops forwarding multicast."""

import os
import signal
import threading
import time
from contextlib import ExitStack, suppress

import pytest

from totemd.client import TotemdClientError, open_files
from totemd_lab import faults, native
from totemd_lab.configuration import RingSettings
from totemd_lab.waiting import wait_until

# 16 daemons and their stores keep more than one CPU busy, and need both for a change of membership.
pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.forked, pytest.mark.alone]

FAILURE_TIMEOUT_S = float(os.environ.get("TOTEMD_FAILURE_TIMEOUT_S", "1"))
"""Raise this on a busy machine, where 16 daemons and 16 stores cannot keep to one second."""
WAIT_S = 90.0
SETTINGS = RingSettings("udp", token_ms=None, totem={"silence": f"{FAILURE_TIMEOUT_S * 1000:.0f}"})


def start_store(node):
    node.start_store()
    # Many interpreters that start at once would starve the daemons.
    assert wait_until(node.store_socket.exists, WAIT_S)


def writes(node):
    with suppress(TotemdClientError), open_files(node.store_socket) as files:
        files.put(f"/ready-{node.nodeid}", b"")
        return True
    return False


def warns(node, kind):
    """Return whether the node has such a warning, or None if it does not answer now."""
    status = native.status(node.socket)
    return None if status is None else any(warning["kind"] == kind for warning in status["warnings"])


def has_multicast(node):
    return warns(node, "multicast") is False


class Writer(threading.Thread):
    """Writes on one node until `finish`, and notes the longest wait for an acknowledgement."""

    def __init__(self, node):
        super().__init__(daemon=True)
        self.node, self.longest_s, self._done = node, 0.0, threading.Event()
        self._asked_at = time.monotonic()
        self.start()

    def run(self):
        while not self._done.is_set():
            with suppress(TotemdClientError), open_files(self.node.store_socket) as files:
                while not self._done.is_set():
                    files.put(f"/load-{self.node.nodeid}", b"x" * 3000)
                    self.longest_s = max(self.longest_s, time.monotonic() - self._asked_at)
                    time.sleep(0.1)
                    self._asked_at = time.monotonic()
            time.sleep(0.05)

    def finish(self):
        self._done.set()
        self.join(WAIT_S)
        return max(self.longest_s, time.monotonic() - self._asked_at)


@pytest.mark.parametrize("count", [3, 16])
def test_a_node_restarts_after_multicast_has_stopped(make_lab, count):
    """Quorum stays, and no write waits longer than three failure timeouts [CUT-32]."""
    lab = make_lab("T" * count, SETTINGS, managed=True)
    lab.start()
    lab.wait_formed(timeout_s=WAIT_S)
    victim, *others = lab.nodes
    with ExitStack() as stack:
        for node in lab.nodes:
            start_store(node)
        assert wait_until(lambda: all(map(writes, lab.nodes)), WAIT_S), lab.describe()
        logged = {node.nodeid: len(node.log.read_text()) for node in others}
        writers = [Writer(others[0]), Writer(others[-1])]
        for writer in writers:
            stack.callback(writer.finish)
        with faults.multicast_lost(*lab.nodes):
            for end in (victim.stop, victim.kill):
                victim.store.signal(signal.SIGTERM)
                end()
                lab.wait_formed(others, WAIT_S)
                victim.start()
                lab.wait_formed(timeout_s=WAIT_S)
                start_store(victim)
                assert wait_until(lambda: writes(victim), WAIT_S), lab.describe()
            assert wait_until(lambda: all(warns(node, "multicast") for node in lab.nodes), WAIT_S), lab.describe()
            ring = lab.wait_formed()
        assert wait_until(lambda: all(map(has_multicast, lab.nodes)), WAIT_S, 1), lab.describe()
        assert lab.wait_formed() == ring
        longest_s = max(writer.finish() for writer in writers)
        print(f"the longest write took {longest_s:.2f} s")
        assert longest_s < 3 * FAILURE_TIMEOUT_S, lab.describe()
        for node in others:
            assert "non-primary" not in node.log.read_text()[logged[node.nodeid] :], lab.describe()


def test_nodes_join_a_cluster_without_multicast(make_lab):
    """[JOIN-20]"""
    lab = make_lab("TTT", SETTINGS)
    lab.hold(faults.multicast_lost(*lab.nodes))
    lab.enrol()
    assert lab.wait_formed().quorate
    assert wait_until(lambda: all(warns(node, "multicast") for node in lab.nodes), WAIT_S), lab.describe()


def test_two_networks_without_multicast_still_back_each_other_up(make_lab):
    """[CUT-36]"""
    settings = RingSettings("udp", token_ms=None, further_networks=("10.78.1.{}",))
    lab = make_lab("TTT", settings, managed=True)
    lab.hold(faults.multicast_lost(*lab.nodes))
    lab.start()
    lab.wait_formed(timeout_s=WAIT_S)

    def all_links_are_up():
        members = [member for node in lab.nodes for member in native.status(node.socket)["members"]]
        return all(link["up"] for member in members for link in member["links"])

    assert wait_until(all_links_are_up, WAIT_S), lab.describe()
    ring = lab.wait_formed()
    lab.plug(lab.node(3), up=False, link=0)
    assert wait_until(lambda: warns(lab.node(1), "link down"), WAIT_S), lab.describe()
    assert wait_until(lambda: all(warns(node, "multicast") for node in lab.nodes), WAIT_S), lab.describe()
    assert lab.wait_formed() == ring
