"""totemd-only rings: eight nodes that start simultaneously, and 32 nodes on one host."""

import time

import pytest

from totemd_lab.configuration import RingSettings
from totemd_lab.namespaces import LabMaker, NamespaceCluster, NamespaceNode
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.first, pytest.mark.forked]

COLD_STARTS = 5

CROWDED = RingSettings(token_ms=3000, token_coefficient_ms=0)
"""With the default coefficient, 32 nodes would detect a crash after 22.5 s. They share two CPUs here."""


def test_cold_starts_of_eight(make_lab: LabMaker) -> None:
    """Start all nodes simultaneously, several times."""
    lab = make_lab("T" * 8)
    times_s = []
    for _ in range(COLD_STARTS):
        started = lab.start()
        assert lab.wait_formed(timeout_s=20).quorate
        times_s.append(time.monotonic() - started)
        for node in lab.nodes:
            node.kill()
    print("formed after", *(f"{seconds:.1f}" for seconds in times_s), "s")


def test_thirty_two_nodes(make_lab: LabMaker) -> None:
    """17 of 32 are quorate, 16 are not, and restarts make the ring whole."""
    lab = make_lab("T" * 32, CROWDED)
    started = lab.start()
    assert lab.wait_formed(timeout_s=90).quorate
    say("32 formed and quorate", started)

    started = kill(lab.nodes[17:])
    assert lab.wait_formed(timeout_s=90).quorate
    say("15 killed, 17 quorate", started)

    started = kill(lab.nodes[16:17])
    wait_not_quorate(lab)
    assert not lab.wait_formed(timeout_s=60).quorate
    say("one more killed, 16 not quorate", started)

    started = lab.start(lab.nodes[16:])
    assert lab.wait_formed(timeout_s=90).quorate
    say("16 restarted, 32 quorate", started)


def kill(nodes: list[NamespaceNode]) -> float:
    """Kill the nodes simultaneously, and return the time."""
    started = time.monotonic()
    for node in nodes:
        node.kill()
    return started


def wait_not_quorate(lab: NamespaceCluster) -> None:
    """Wait until no node calls itself quorate."""

    def nobody() -> bool:
        views = [node.view() for node in lab.running()]
        return all(view is not None and not view.quorate for view in views)

    assert wait_until(nobody, 60), lab.describe()


def say(what: str, started: float) -> None:
    """Report the time elapsed since `started`."""
    print(f"{what}: {time.monotonic() - started:.1f} s")
