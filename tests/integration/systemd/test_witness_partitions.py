"""Two booted servers lose each other 20 times. The only one that can run the service keeps it each time (WIT-14)."""

import time

import pytest

from totemd_lab import faults
from totemd_lab.booted import NAMES, BootedCluster, others
from totemd_lab.requirements import require

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.long]

*NODES, WITNESS = NAMES
FAILURE_TIMEOUT_S = 4
"""Long enough for a store with a stuck write to ask for the vote before either daemon does."""
ROUNDS = 5
UNITS = {
    "db.service": "[Service]\nExecStart=sleep infinity\n",
    "writer.service": "[Service]\nExecStart=sh -c 'while :; do date | totemctl files put /load; sleep 0.1; done'\n",
}


@pytest.fixture(scope="module")
def hosts(request):
    require(request.node)
    with BootedCluster(NAMES, UNITS) as cluster:
        cluster.create_cluster(NODES, failure_timeout_s=FAILURE_TIMEOUT_S)
        cluster.add_witness(WITNESS, via=NODES[0])
        cluster.shell(NODES[0], "totemctl service add db --unit db.service")
        yield cluster


def wait_for_pair(hosts):
    hosts.wait("both nodes are in the ring", lambda: [hosts.readmit(*NODES), hosts.readmit(*NODES[::-1])] == [2, 2])
    for node in NODES:
        hosts.wait_for_witness(node)


def holder_after_split(hosts, standby):
    def is_decided():
        status = hosts.node(standby).status()
        return len(status["members"]) == 1 and status["witness"]["holder"]

    hosts.wait("the witness has voted", is_decided)
    return hosts.node(standby).status()["witness"]["holder"]


@pytest.mark.parametrize("writes", [False, True], ids=["idle", "writes"])
@pytest.mark.parametrize("able", NODES)
def test_the_only_able_server_keeps_the_service(hosts, able, writes):
    owner = hosts.node(able)
    (standby,) = others(able, NODES)
    wait_for_pair(hosts)
    hosts.shell(able, f"totemctl service set db --allow {able}")
    owner.wait_active("db")
    invocation = owner.property("db", "InvocationID")
    for node in NODES:
        hosts.shell(node, "systemctl stop writer")
    if writes:
        hosts.shell(standby, "date | totemctl files put /load && systemctl start writer")
    for number in range(ROUNDS):
        # Vary where the cut falls between two polls of the witness.
        time.sleep(1 + number / ROUNDS)
        with faults.link_cut(hosts, owner, hosts.node(standby)):
            assert holder_after_split(hosts, standby) == owner.status()["nodeid"], f"partition {number + 1}"
            if number == 0:
                check_advice(hosts, standby)
        wait_for_pair(hosts)
        assert owner.property("db", "ActiveState") == "active"
        assert owner.property("db", "InvocationID") == invocation


def check_advice(hosts, standby):
    commands = "cluster status", "cluster witness status", "service status", "why", "health"
    text = hosts.shell(standby, "; ".join(f"totemctl {command} 2>&1" for command in commands), check=False)
    assert "the witness sees running" in text, text
    for advice in ("cluster recover", "witness takeover", "accept-data-loss"):
        assert advice not in text, text
