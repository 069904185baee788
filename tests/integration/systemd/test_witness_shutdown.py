"""Two booted nodes with a witness stop a slow service cleanly, whichever of the three hosts power off."""

import json

import pytest

from totemd_lab.booted import NAMES, BootedCluster, others
from totemd_lab.booted.image import Image
from totemd_lab.requirements import require

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.long]

*NODES, WITNESS = NAMES
# The stop takes longer than the grace period.
UNIT = """\
[Service]
ExecStart=sh -c 'echo %H started >>/lab/shared/log; exec sleep 1000'
ExecStop=sh -c 'echo %H stopping >>/lab/shared/log; sleep 12; echo %H stopped >>/lab/shared/log'
"""


@pytest.fixture(scope="module")
def log(tmp_path_factory):
    return tmp_path_factory.mktemp("shared") / "log"


@pytest.fixture(scope="module")
def hosts(request, log):
    require(request.node)
    with BootedCluster(NAMES, {"db.service": UNIT}, image=Image(shared=log.parent)) as cluster:
        cluster.create_cluster(NODES, failure_timeout_s=2)
        cluster.add_witness(WITNESS, via=NODES[0])
        cluster.shell(NODES[0], "totemctl service add db --unit db.service --grace 6")
        yield cluster


def is_running(cluster, node):
    text = cluster.shell(node, "totemctl service status --json 2>/dev/null", check=False)
    return [one["state"] for one in json.loads(text or "{}").get("services", ())] == ["running"]


def start_all(cluster):
    cluster.cold_start()
    for node in NODES:
        cluster.shell(node, "totemctl files wait --no-mount --timeout 50")
        cluster.node(node).wait_active("totemd-services")
        cluster.wait_for_witness(node)
    cluster.wait("the service runs", lambda: is_running(cluster, NODES[0]))


@pytest.fixture
def roles(hosts, log):
    """The hosts by role, with the service running and an empty log."""
    start_all(hosts)
    (owner,) = (node for node in NODES if hosts.node(node).run("systemctl", "is-active", "db")[0] == 0)
    log.write_text("")
    return {"owner": owner, "standby": others(owner, NODES)[0]}


def journals(cluster):
    return "\n".join(cluster.node(node).last_journal[-8000:] for node in NODES)


@pytest.mark.parametrize("witness", ["stays", "is cut first", "goes between"])
@pytest.mark.parametrize(("first", "second"), [("standby", "owner"), ("owner", "standby")])
def test_both_nodes(hosts, roles, log, first, second, witness):
    delays_s = {roles[first]: 0, roles[second]: 4}
    if witness == "is cut first":
        hosts.node(WITNESS).kill()
    elif witness == "goes between":
        delays_s[WITNESS] = 2
    hosts.poweroff(delays_s)
    assert log.read_text() == "{owner} stopping\n{owner} stopped\n".format_map(roles), journals(hosts)
    log.write_text("")
    start_all(hosts)
    assert log.read_text() in [f"{node} started\n" for node in NODES]


@pytest.mark.parametrize(
    ("going", "staying", "expected"),
    [("standby", "owner", ""), ("owner", "standby", "{owner} stopping\n{owner} stopped\n{standby} started\n")],
    ids=["standby", "owner"],
)
def test_one_node(hosts, roles, log, going, staying, expected):
    hosts.poweroff({roles[going]: 0})
    hosts.wait("the service runs on the other node", lambda: is_running(hosts, roles[staying]))
    status = hosts.node(roles[staying]).status()
    assert (status["quorate"], status["witness"]["state"]) == (True, "holding")
    start_all(hosts)
    assert log.read_text() == expected.format_map(roles), journals(hosts)
