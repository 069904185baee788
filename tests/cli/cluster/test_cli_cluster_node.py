"""`totemctl node set` on a host whose daemon is not running."""

import pytest

from totemd.cli import ctl
from totemd.daemon.managed.configuration_files import adopted
from totemd.daemon.managed.node_files import store_identity, write_file
from totemd.daemon.managed.provisional_files import load_provisional
from totemd.managed.editing.nodelist import add_node
from worlds.joining_world import CLUSTER_ID, cluster, identity, listed

pytestmark = pytest.mark.realtime


@pytest.fixture
def run(tmp_path):
    """Run the command on node n1, whose host has neither the node's name nor its address."""
    store_identity(tmp_path, identity(1))
    change = adopted(add_node(cluster(), listed(2)), 1, CLUSTER_ID)
    write_file(tmp_path / "changes" / "committed", change.encode(), 0o600)
    config = tmp_path / "corosync.conf"
    config.write_text(f"system {{\nstate_dir: {tmp_path}\n}}\n")
    command = ["--socket", str(tmp_path / "none.sock"), "node", "set", "--config", str(config)]
    return lambda words: ctl.main([*command, *words.split()])


@pytest.mark.parametrize(
    ("words", "status", "error"),
    [
        ("n2", 64, "nothing to change"),
        ("n2 --name x --link 1", 64, "only to --address"),
        ("n2 --votes 2 --without-quorum", 64, "needs quorum"),
        ("n2 --address 192.0.2.9", 1, "add --without-quorum"),
        ("n7 --address 192.0.2.9 --without-quorum", 1, "not a node of this cluster"),
        ("n1 --address 192.0.2.9 --without-quorum", 1, "does not have the address 192.0.2.9"),
    ],
)
def test_mistakes_change_nothing(run, tmp_path, capsys, words, status, error):
    assert run(words) == status
    assert error in capsys.readouterr().err
    assert load_provisional(tmp_path) == []


def test_a_provisional_address_can_be_corrected_and_taken_back(run, tmp_path):
    for address, stored in (("192.0.2.8", ["192.0.2.8"]), ("192.0.2.9", ["192.0.2.9"]), ("192.0.2.2", [])):
        assert run(f"n2 --address {address} --without-quorum") == 0
        assert [each.new for each in load_provisional(tmp_path)] == stored
