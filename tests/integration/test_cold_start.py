"""Cold start: as nodes start one by one in any order, nothing that waits for quorum runs before quorum exists.

TOTEMD_COLD_START_GAP_S lengthens the gaps between starts, which default to seconds. TOTEMD_COLD_START_ORDER fixes the
order ("3,1,5,2,4").
"""

import os
import random
import re
import sys
import time
from pathlib import Path

import pytest

from totemd_lab import native
from totemd_lab.cluster import Cluster, Node
from totemd_lab.configuration import RingSettings
from totemd_lab.loopback import LoopbackMaker
from totemd_lab.namespaces import LabMaker
from totemd_lab.places import Process
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime]

NODES = 5
QUORUM = 3
GAP_S = float(os.environ.get("TOTEMD_COLD_START_GAP_S", "1.0"))
"""The longest gap between two nodes' starts."""
PATIENCE_S = 40.0
UNIT = Path(__file__).parents[2] / "packaging" / "systemd" / "totemd-quorum.service"
SETTINGS = RingSettings(transport="udpu", token_ms=1000, token_coefficient_ms=0)
NOTE = "date +%s.%N"
"""The guest's workload, which records its start time."""


class Guest:
    """A process gated by the wait command of totemd-quorum.service."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self._began = node.directory / "guest"
        command = waiting_command()
        assert command[0] == "totemctl"
        control = [sys.executable, "-m", "totemd.cli.ctl", "--socket", str(node.socket), *command[1:]]
        guest = ["sh", "-c", f"{NOTE} >{self._began}"]
        self.process = Process(node.place, [*control, "--", *guest], node.directory / "guest.log")

    def began(self) -> float | None:
        """Return the wall-clock start time, or None if the guest has not started."""
        try:
            return float(self._began.read_text())
        except FileNotFoundError, ValueError:
            return None

    def close(self) -> None:
        self.process.close()


def waiting_command() -> list[str]:
    """Return the wait command of totemd-quorum.service."""
    (command,) = re.findall(r"^ExecStart=(.*)$", UNIT.read_text(), re.MULTILINE)
    return str(command).split()


def quorate(node: Node) -> bool:
    status = native.status(node.socket) if node.running() else None
    return status is not None and bool(status["quorate"])


def random_order(lab: Cluster) -> list[Node]:
    given = os.environ.get("TOTEMD_COLD_START_ORDER")
    if given:
        return [lab.node(int(number)) for number in given.split(",")]
    return random.sample(lab.nodes, len(lab.nodes))


def play(lab: Cluster, *, late: Node | None = None) -> None:
    """Run a cold start. All guests wait from the beginning, except that of `late`, which starts with its node."""
    order = random_order(lab)
    gaps = [random.uniform(0, GAP_S) for _ in order]
    print(f"order {[node.nodeid for node in order]}, gaps {[round(gap, 2) for gap in gaps]} s")
    guests = {node.nodeid: Guest(node) for node in lab.nodes if node is not late}
    try:
        for count, (node, gap_s) in enumerate(zip(order, gaps, strict=True), 1):
            if count == QUORUM:
                # So far no node has had quorum and no guest has started.
                assert not any(quorate(one) for one in lab.nodes)
                assert [guest.began() for guest in guests.values()] == [None] * len(guests)
                third_started = time.time()
            node.start()
            if node is late:
                guests[node.nodeid] = Guest(node)
            time.sleep(gap_s)
        lab.wait_formed(timeout_s=PATIENCE_S)
        assert wait_until(lambda: all(guest.began() is not None for guest in guests.values()), PATIENCE_S)
        for guest in guests.values():
            began = guest.began()
            assert began is not None
            assert began > third_started
            assert guest.process.wait(PATIENCE_S) == 0
    finally:
        for guest in guests.values():
            guest.close()


def test_guests_start_after_quorum_and_never_before(make_loopback: LoopbackMaker) -> None:
    """Management rule R10."""
    lab = make_loopback(5, SETTINGS)
    play(lab, late=random.choice(lab.nodes))


@pytest.mark.root
def test_the_same_with_multicast_and_networks_of_their_own(make_lab: LabMaker) -> None:
    play(make_lab("TTTTT", RingSettings(token_ms=1000, token_coefficient_ms=0)))


def test_a_flapping_node_does_not_let_guests_start(make_loopback: LoopbackMaker) -> None:
    lab = make_loopback(5, SETTINGS)
    steady, fickle, third, *_ = random_order(lab)
    guest = Guest(steady)
    try:
        steady.start()
        # Never three votes at one time, though three nodes were seen in all.
        fickle.start()
        assert wait_until(lambda: len(view.members) == 2 if (view := steady.view()) else False, PATIENCE_S)
        fickle.kill()
        assert wait_until(lambda: len(view.members) == 1 if (view := steady.view()) else False, PATIENCE_S)
        third.start()
        lab.wait_formed([node for node in lab.nodes if node in (steady, third)], PATIENCE_S)
        assert guest.began() is None
        assert guest.process.running()
        fickle.start()
        assert wait_until(lambda: guest.began() is not None, PATIENCE_S)
    finally:
        guest.close()
