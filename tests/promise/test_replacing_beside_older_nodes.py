"""`totemctl cluster invite --replace` and `--uses` in a cluster that was created by an earlier release."""

import pytest

from managed import left
from totemd_lab.loopback import LoopbackCluster, settled, ticket
from totemd_lab.released import PRESENT, Installed
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]


def test_older_members_block_a_replacement(second_release: Installed, tmp_path_factory: pytest.TempPathFactory) -> None:
    with LoopbackCluster(tmp_path_factory.mktemp("r"), second_release.python) as lab:
        hake, ling, tope = lab.form("hake", "ling", "tope")
        tope.stop()
        hake.python = ling.python = lab.python = PRESENT.python
        assert "too old for --uses" in hake.run("invite", "--uses", "2", status=1)
        for node, refusal in ((hake, "too old for --replace"), (ling, "totemd on ling is too old")):
            assert refusal in hake.run("invite", "--replace", "tope", status=1)
            node.stop()
            node.start()
            wait_for(f"{node.name} answers", node.status, 20)
            left([hake, ling])
        wait_for("quorum", lambda: hake.status()["quorate"], 20)
        spare = lab.add("spare", 9)
        spare.name = "tope"
        spare.join(ticket(hake, "--replace", "tope"))

        # The older release understands why it is refused, and can run with the new configuration after a downgrade.
        tope.start()
        wait_for("the old host learns why it is refused", lambda: tope.logged("was replaced by another host"), 20)
        settled([hake, ling, spare])
        ling.stop()
        ling.python = second_release.python
        ling.start()
        settled([hake, ling, spare])
