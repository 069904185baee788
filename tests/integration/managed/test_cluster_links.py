"""A managed cluster on two networks: create it, join nodes, then remove and re-add a link at runtime."""

import json

import pytest

from totemd_lab.loopback import LoopbackCluster, LoopbackNode, settled, ticket
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]


def further(host: LoopbackNode) -> str:
    """Return the host's address on the second network."""
    return host.address.replace("127.0.0.", "127.0.9.")


def all_up(host: LoopbackNode, networks: int, nodes: int) -> bool:
    found = host.ask("link")["links"]
    assert len(found) == networks, found
    return all(len(network["nodes"]) == nodes and all(node["up"] for node in network["nodes"]) for network in found)


def test_links_are_added_and_removed_while_the_cluster_runs(lab: LoopbackCluster) -> None:
    hake, ling, tope = [lab.add(name, number) for number, name in enumerate(("hake", "ling", "tope"), 1)]
    lab.create(hake, "--link", further(hake), token_ms=3000)
    # If the joiner's address is ambiguous, the join asks for it and leaves nothing behind.
    refused = ling.join(ticket(hake), status=1)
    assert "the cluster has 2 links" in refused
    assert f"link 1: hake {further(hake)}" in refused
    assert not ling.config.exists()
    for host in (ling, tope):
        host.join(ticket(hake), "--link", further(host))
    members = [hake, ling, tope]
    settled(members)
    for host in members:
        wait_for(host.run("link"), lambda host=host: all_up(host, 2, 3), 10)

    assert f"1, {further(hake)}: reaches 2 of 2 other members" in hake.run("status")
    assert "link 0 cannot be removed" in hake.run("link", "remove", "0", status=1)
    assert hake.ask("link", "remove", "1")["number"] == 1
    settled(members)
    assert all_up(tope, 1, 3)
    assert "is the only link" in hake.run("link", "remove", "0", status=1)

    # With an address that the host lacks, each failing pair is reported and nothing changes.
    words = [f"{host.name}={further(host)}" for host in members]
    before = hake.config.read_text()
    assert "missing: tope=ADDRESS" in ling.run("link", "add", *words[:2], status=1)
    told = json.loads(ling.run("link", "add", *words[:2], "tope=198.51.100.3", "--json", status=1).splitlines()[0])
    assert "loopback address" in told["error"]
    assert hake.config.read_text() == before
    assert ling.ask("link", "add", *words) == {
        "number": 1,
        "version": ling.status()["configuration"]["version"],
        "problems": [],
        "changed": True,
    }
    settled(members)
    for host in members:
        wait_for(host.run("link"), lambda host=host: all_up(host, 2, 3), 10)

    # A link to an offline node cannot be tested.
    tope.stop()
    wait_for(hake.log_tail(), lambda: hake.is_settled(2) or len(hake.status()["members"]) == 2, 15)
    third = [f"{host.name}={host.address.replace('127.0.0.', '127.0.8.')}" for host in members]
    assert "tope is not currently a member" in hake.run("link", "add", *third, status=1)
    hake.run_node("remove", "tope")
    settled([hake, ling])
    assert hake.ask("link", "add", *third[:2])["number"] == 2
    settled([hake, ling])
    wait_for(ling.run("link"), lambda: all_up(ling, 3, 2), 10)
