"""Partial partitions: one node is excluded and reports why, the others keep working, and it rejoins."""

import time
from contextlib import ExitStack

import pytest

from totemd.node.reporting.cpu_report import OVERLOAD
from totemd.node.reporting.link_report import DEAF, UNHEARD
from totemd_lab import faults
from totemd_lab.clients import connect
from totemd_lab.configuration import RingSettings
from totemd_lab.namespaces import LabMaker, NamespaceNode

pytestmark = [pytest.mark.root, pytest.mark.forked]

SETTINGS = RingSettings(token_ms=600, token_coefficient_ms=0)
WAIT_S = 10.0
STAYS_S = 4.0
"""Long enough for an unstable ring to form and break several times."""


def warnings(node: NamespaceNode) -> set[tuple[str, tuple[int, ...]]]:
    """Return the warnings, except the one that a busy test machine rightly causes."""
    with connect(node) as client:
        found = client.status().warnings
    return {(warning.kind, tuple(warning.nodes)) for warning in found if warning.kind != OVERLOAD}


@pytest.mark.parametrize(
    ("nodes", "deaf", "said", "unknown"),
    [
        (3, {1: 3, 3: 1}, {(DEAF, (3, 1)), (UNHEARD, (3, 1))}, {1: (DEAF, (3, 1)), 3: (UNHEARD, (3, 1))}),
        (5, {3: 2}, {(DEAF, (3, 2))}, {}),
    ],
    ids=["neither hears the other", "one way"],
)
def test_one_node_stays_out_while_a_link_is_cut(
    make_lab: LabMaker, nodes: int, deaf: dict[int, int], said: set[tuple], unknown: dict[int, tuple]
) -> None:
    lab = make_lab("T" * nodes, SETTINGS)
    lab.start()
    everybody = lab.wait_formed().members
    others = [node for node in lab.nodes if node.nodeid != 3]
    with ExitStack() as cuts:
        for nodeid, unheard in deaf.items():
            cuts.enter_context(faults.deaf_to(lab.node(nodeid), lab.node(unheard).address))
        ring = lab.wait_formed(others)
        assert ring.quorate, lab.describe()
        time.sleep(STAYS_S)
        assert [node.view() for node in others] == [ring] * len(others), lab.describe()
        # If a link is cut both ways, each end knows only that its own incoming direction has failed.
        expected = [{one for one in said if one != unknown.get(node.nodeid)} for node in lab.nodes]
        assert [warnings(node) for node in lab.nodes] == expected
        left_out = lab.node(3).view()
        assert left_out is not None
        assert (left_out.members, left_out.quorate) == ((3,), False)
        lab.node(3).wait_logged("node 3 does not hear node")
    assert lab.wait_formed(timeout_s=WAIT_S).members == everybody
    assert [warnings(node) for node in lab.nodes] == [set()] * nodes
