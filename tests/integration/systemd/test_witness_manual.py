"""The commands of docs/witness.md, run as printed on three booted hosts. bench/witness.py has all faults and times."""

from contextlib import ExitStack

import pytest

from totemd_lab.console import blocks
from totemd_lab.witnessed.cases import CASES, boot_stale_node, run_case, violations
from totemd_lab.witnessed.hosts import NODES, PAGE, WitnessedPair

pytestmark = [pytest.mark.root, pytest.mark.systemd]


def test_the_manual_from_adding_a_witness_to_removing_it():
    [add] = blocks(PAGE, "Add a witness")
    [remove] = blocks(PAGE, "Remove or replace the witness")
    [take_over] = blocks(PAGE.with_name("change-node.md"), "A stale survivor")
    with ExitStack() as stack:
        site = WitnessedPair(stack, failure_timeout_s=2)
        assert "ready" in site.type(add)[-1]
        site.start_load()
        assert run_case(site, CASES["cut-hake-ling"]).kept_locks
        assert not list(violations(site))
        assert site.witness_peak_mib() < 40

        boot_stale_node(site, "ling")
        site.type(take_over)
        site.wait_for_client("ling", "write")
        site.node("hake").start()
        site.wait_for_client("hake", "write")

        site.type(remove)
        for node in NODES:
            site.wait_for_client(node, "write")
        assert "has no witness" in site.shell("hake", "totemctl cluster witness status", check=False)
