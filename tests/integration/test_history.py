"""Real daemons record a crash, a wrong key and the node's return, and `totemctl why` reports them."""

import json
from dataclasses import replace
from pathlib import Path

import pytest
from test_sealed_loopback import settings, write_key

from totemd.cli import ctl
from totemd_lab.loopback import LoopbackMaker, LoopbackNode
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]


def test_a_node_that_crashes_and_comes_back_with_another_key(
    make_loopback: LoopbackMaker, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    common = settings(tmp_path / "key")
    lab = make_loopback(3, common)
    first, _, third = lab.nodes

    def why(node: LoopbackNode = first) -> tuple[str, str]:
        """The cause and the sentence."""
        assert ctl.main(["--socket", str(node.socket), "why", "--json"]) == 0
        told = json.loads(capsys.readouterr().out)
        return told["cause"], told["sentence"]

    lab.start()
    lab.wait_formed()
    third.kill()
    assert wait_until(lambda: why()[0] == "crash", 10), why()
    write_key(tmp_path / "other")
    lab.configure(third, replace(lab.settings, totem={**common.totem, "keyfile": str(tmp_path / "other")}))
    lab.start([third])
    assert wait_until(lambda: why()[0] == "key", 15), why()
    assert wait_until(lambda: "node 3 uses a different key than node" in why(third)[1], 10), why(third)
    third.stop()
    lab.configure(third, lab.settings)
    lab.start([third])
    lab.wait_formed()
    # On a busy host, "overload" may be reported first.
    assert wait_until(lambda: why()[0] in ("back", "overload"), 10), why()
