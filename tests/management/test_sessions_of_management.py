"""When a hook reports that a VM was cloned or restored, its node starts a new session without disruption."""

from pathlib import Path

import pytest

from totemd_lab.loopback import managed_cluster

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]


def test_a_hook_begins_a_new_session_and_the_cluster_goes_on(tmp_path: Path) -> None:
    with managed_cluster(tmp_path, 3, token_ms=2000) as cluster:
        first, second, _ = cluster.nodes
        admitted = "node 1 (hake) is admitted"
        second.wait_logged(admitted, times=1)
        first.ctl("node", "renew-session")
        second.wait_logged(admitted, times=2)
        cluster.wait_quorate()
        with (
            first.client() as sender,
            second.client() as receiver,
            receiver.join("chat") as group,
            sender.join("chat") as speaker,
        ):
            speaker.multicast(b"still here")
            heard = iter(lambda: group.next_event(20), None)
            assert any(getattr(event, "data", None) == b"still here" for event in heard)
