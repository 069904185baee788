"""totemd and corosync nodes in one ring interpret the quorum section alike, also after reloads."""

import re
from collections.abc import Callable, Collection

import pytest

from totemd_lab import faults
from totemd_lab.configuration import RingSettings, corosync_conf
from totemd_lab.namespaces import LabMaker, NamespaceCluster, NamespaceNode, TotemdNode
from totemd_lab.places import run
from totemd_lab.upstream import again_when_a_real_node_aborts
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.corosync, pytest.mark.forked]


def settings(**quorum: str) -> RingSettings:
    return RingSettings("udp", token_ms=800, token_coefficient_ms=0, quorum=quorum)


def verdict(node: NamespaceNode) -> str:
    """Return the expected votes and the flags, as corosync-quorumtool shows them."""
    text = run(node.place, ["corosync-quorumtool", "-s"], check=False).stdout
    found = re.search(r"^Expected votes: +(\d+)\n.*^Flags: +([^\n]*?) *$", text, re.MULTILINE | re.DOTALL)
    return f"{found[1]} {found[2]}".strip() if found else text


def wait_verdicts(lab: NamespaceCluster, expected: str, matches: Callable[[str, str], bool] = str.__eq__) -> None:
    """Wait until the `verdict` of every running node matches `expected`."""
    seen: list[str] = []

    def agreed() -> bool:
        seen[:] = map(verdict, lab.running())
        return all(matches(text, expected) for text in seen)

    assert wait_until(agreed, 10), f"{seen}, not {expected}:\n{lab.describe()}"


def reload_with_totemctl(node: NamespaceNode, check: int = 0) -> str:
    done = node.ctl("reload", check=check)
    return done.stdout + done.stderr


def list_nodes(
    lab: NamespaceCluster, nodeids: Collection[int], ring: RingSettings, edit: Callable[[str], str] = str
) -> None:
    """Rewrite every node's configuration file to list only `nodeids`."""
    members = [member for member in lab.members if member.nodeid in nodeids]
    for node in lab.nodes:
        text = corosync_conf(members, ring, str(node.state), str(node.directory / "corosync.log"))
        node.conf.write_text(edit(text))


def reload(lab: NamespaceCluster, by: int) -> None:
    """Request a cluster-wide configuration reload on node `by`."""
    assert run(lab.node(by).place, ["corosync-cfgtool", "-R"], check=False).returncode == 0, lab.describe()


def without_two_node(text: str, expected: str) -> bool:
    return text.replace("2Node ", "") == expected


@again_when_a_real_node_aborts
def test_two_node_with_three_nodes_makes_all_wait(make_lab: LabMaker) -> None:
    lab = make_lab("CTT", settings(two_node="1"))
    first = lab.nodes[:2]
    lab.start(first)
    assert not lab.wait_formed(first).quorate
    wait_verdicts(lab, "3 WaitForAll", without_two_node)
    lab.start(lab.nodes[2:])
    assert lab.wait_formed().quorate
    lab.node(3).stop()
    assert lab.wait_formed(first).quorate
    wait_verdicts(lab, "3 Quorate WaitForAll", without_two_node)


@again_when_a_real_node_aborts
def test_the_tie_breaker_node_is_removed(make_lab: LabMaker) -> None:
    ring = settings(auto_tie_breaker="1", auto_tie_breaker_node="1 2", wait_for_all="1")
    lab = make_lab("TCTC", ring)
    lab.start()
    lab.wait_formed()
    wait_verdicts(lab, "4 Quorate WaitForAll AutoTieBreaker")
    lab.node(1).stop()
    lab.wait_formed()
    list_nodes(lab, (2, 3, 4), ring)
    reload(lab, by=2)
    wait_verdicts(lab, "3 Quorate WaitForAll AutoTieBreaker")
    lab.node(3).wait_logged("node 1 is not in the nodelist (2 3 4)")


@pytest.mark.slow
@again_when_a_real_node_aborts
@pytest.mark.parametrize("kinds", ["CTTT", "TTTC", "TCTC"])
def test_the_half_with_the_tie_breaker_wins(make_lab: LabMaker, kinds: str) -> None:
    """A half without corosync decides by the stored rule, which it must have followed in the mixed ring."""
    lab = make_lab(kinds, settings(auto_tie_breaker="1"))
    lab.start()
    assert lab.wait_formed().quorate
    winners, losers = lab.nodes[:2], lab.nodes[2:]
    with faults.partitioned(lab, winners, losers):
        lab.wait_formed(winners, quorate=True)
        assert not lab.wait_formed(losers).quorate
    lab.wait_formed(quorate=True)


@again_when_a_real_node_aborts
def test_a_quorum_device_loses_a_vote(make_lab: LabMaker) -> None:
    def device(votes: int) -> Callable[[str], str]:
        section = f"quorum {{\n    device {{\n        model: net\n        votes: {votes}\n    }}\n"
        return lambda text: text.replace("quorum {\n", section, 1)

    ring = settings()
    lab = make_lab("CT", ring)
    list_nodes(lab, (1, 2), ring, device(2))
    lab.start()
    lab.wait_formed()
    wait_verdicts(lab, "4")
    list_nodes(lab, (1, 2), ring, device(1))
    for node in lab.nodes:
        node.stop()
        lab.start([node])
        lab.wait_formed()
    # Each node has learned the old vote count from the other.
    wait_verdicts(lab, "4")
    reload(lab, by=1)
    wait_verdicts(lab, "3 Quorate")


@again_when_a_real_node_aborts
@pytest.mark.parametrize(
    ("options", "said", "verdict"),
    [
        ({"last_man_standing": "1"}, "quorum.last_man_standing", "3 Quorate LastManStanding"),
        ({"two_node": "1"}, "quorum.two_node", "3 2Node Quorate WaitForAll"),
    ],
)
def test_reload_of_an_unstartable_file_behaves_like_corosync(
    make_lab: LabMaker, options: dict[str, str], said: str, verdict: str
) -> None:
    ring = settings(**options)
    lab = make_lab("CT", ring)
    lab.start()
    lab.wait_formed()
    device = "quorum {\n    device {\n        model: net\n        votes: 1\n    }\n"
    list_nodes(lab, (1, 2), ring, lambda text: text.replace("quorum {\n", device, 1))
    reload(lab, by=1)
    wait_verdicts(lab, verdict)
    assert wait_until(lambda: f"{said}: this option cannot be used together" in lab.node(2).log_text(), 5), (
        lab.describe()
    )


def test_a_running_node_is_not_evicted_by_an_id_change(make_lab: LabMaker) -> None:
    ring = settings()
    lab = make_lab("TT", ring)
    one, two = lab.nodes
    assert isinstance(one, TotemdNode)
    assert isinstance(two, TotemdNode)
    lab.start()
    before = lab.wait_formed()
    list_nodes(lab, (1, 2), ring, lambda text: text.replace("nodeid: 1\n", "nodeid: 9\n"))
    assert "node n1 (10.78.0.1) is 1 and would become 9" in reload_with_totemctl(two, check=1)
    assert "this node is 1 and would become 9" in reload_with_totemctl(one, check=1)
    assert lab.wait_formed() == before
    one.stop()
    lab.wait_formed()
    reload_with_totemctl(two)
    one.nodeid = 9
    lab.start([one])
    assert lab.wait_formed([two, one]).quorate


@again_when_a_real_node_aborts
def test_reload_defers_cluster_wide_keys_and_applies_the_rest(make_lab: LabMaker) -> None:
    ring = settings()
    lab = make_lab("TC", ring)
    ours = lab.node(1)
    assert isinstance(ours, TotemdNode)
    lab.start()
    before = lab.wait_formed()
    list_nodes(
        lab,
        (1, 2),
        ring,
        lambda text: text.replace("transport: udp", "transport: udpu").replace("token: 8", "token: 9"),
    )
    text = reload_with_totemctl(ours)
    assert "all nodes must change them at once: totem.transport" in text
    assert "totem.transport" in ours.ctl("cluster", "status", check=None).stdout

    def token(node: NamespaceNode) -> str:
        return run(node.place, ["corosync-cmapctl", "-g", "runtime.config.totem.token"], check=False).stdout

    assert wait_until(lambda: all(token(node).endswith("= 900\n") for node in lab.nodes), 5), lab.describe()
    assert lab.wait_formed() == before


@again_when_a_real_node_aborts
def test_a_reload_names_nodes_that_rejected_their_file(make_lab: LabMaker) -> None:
    lab = make_lab("TTC", settings())
    one, two, _ = lab.nodes
    assert isinstance(one, TotemdNode)
    lab.start()
    before = lab.wait_formed()
    two.conf.write_text(two.conf.read_text().replace("token: ", "token: about "))
    text = reload_with_totemctl(one, check=1)
    assert "n2 rejected its configuration file and keeps its previous settings: " in text
    assert 'totem.token: expected an integer in range (0..4294967295), but "about ' in text
    assert "No reload result from n3." in text
    assert lab.wait_formed() == before
