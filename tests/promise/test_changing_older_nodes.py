"""`totemctl cluster node set` in a cluster that still has a node of an earlier release."""

import pytest

from totemd_lab.loopback import LoopbackCluster, settled
from totemd_lab.released import PRESENT, Installed

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]


def test_nodes_change_only_after_all_are_upgraded(
    second_release: Installed, tmp_path_factory: pytest.TempPathFactory
) -> None:
    with LoopbackCluster(tmp_path_factory.mktemp("n"), second_release.python) as lab:
        hake, ling = nodes = lab.form("hake", "ling")
        words = ("node", "set", "ling", "--address", "127.0.0.12", "--name", "pike")
        hake.python = ling.python = PRESENT.python
        for node, refusal in (
            (hake, "the running daemon is too old"),
            (ling, "an older release of totemd runs on ling"),
        ):
            assert refusal in hake.run(*words, status=1)
            node.stop()
            node.start()
            settled(nodes)
        assert hake.ask(*words)["changed"]
        # The daemon is still started with --node ling.
        ling.stop()
        ling.start()
        settled(nodes)
