"""When a daemon is killed, its crash notifier sends the leave message and the others continue at once."""

import os
import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from totemd_lab.clients import connect
from totemd_lab.configuration import RingSettings
from totemd_lab.namespaces import LabMaker, NamespaceCluster, TotemdNode
from totemd_lab.upstream import again_when_a_real_node_aborts
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]

SLOW_MS = 60_000
"""A token timeout so long that a test fails if a node waits for it."""

SOON_S = 10.0


def check_crash(lab: NamespaceCluster, victim: int, ask: Callable[[], int] = lambda: 0, answer: int = 0) -> None:
    """Kill and restart the node, checking that a ring forms quickly each time.

    While the node is down, `ask` must return `answer`.
    """
    lab.node(victim).kill()
    others = lab.running()
    lab.wait_formed(others, SOON_S)
    # Unicasts go out in the nodelist's order. A later recipient may hear of the crash from the first one instead.
    for node in others if lab.settings.transport == "udp" else others[:1]:
        if isinstance(node, TotemdNode):
            node.wait_logged(f"crashed: {victim}")
    assert ask() == answer
    lab.start([lab.node(victim)])
    lab.wait_formed(timeout_s=SOON_S)


@pytest.mark.root
def test_as_process_1_of_a_container(make_lab: LabMaker, monkeypatch: pytest.MonkeyPatch) -> None:
    """All processes die with PID 1, so PID 1 is the crash notifier and the daemon is its child."""
    lab = make_lab("TTT", RingSettings(token_ms=SLOW_MS, token_coefficient_ms=0))
    contained = lab.node(2)
    inside = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child", *contained._argv()]
    monkeypatch.setattr(contained, "_argv", lambda: inside)
    lab.start()
    lab.wait_formed()

    os.kill(child_of(child_of(contained.pid)), signal.SIGKILL)
    assert contained.wait_end(SOON_S) == 128 + signal.SIGKILL
    lab.wait_formed([lab.node(1), lab.node(3)], SOON_S)
    lab.node(1).wait_logged("; crashed: 2")
    lab.start([contained])
    lab.wait_formed(timeout_s=SOON_S)
    os.kill(child_of(contained.pid), signal.SIGTERM)
    assert contained.wait_end(SOON_S) == 0
    lab.wait_formed([lab.node(1), lab.node(3)], SOON_S)
    lab.node(1).wait_logged("; left with a goodbye: 2")


@pytest.mark.root
def test_a_clean_stop_is_not_a_crash_and_leaves_no_process(make_lab: LabMaker) -> None:
    lab = make_lab("TTT", RingSettings(token_ms=SLOW_MS, token_coefficient_ms=0))
    lab.start()
    lab.wait_formed()
    first, second, third = lab.nodes
    assert isinstance(second, TotemdNode)
    keepers = [child_of(node.pid) for node in lab.nodes]
    assert third.stop() == 0
    lab.wait_formed(timeout_s=SOON_S)
    second.ctl("node", "shutdown")
    assert second.wait_end(SOON_S) == 0
    lab.wait_formed(timeout_s=SOON_S)
    first.wait_logged("; left with a goodbye: 2")
    first.wait_logged("; left with a goodbye: 3")
    first.kill()
    assert wait_until(lambda: not any(Path(f"/proc/{pid}").exists() for pid in keepers), SOON_S)
    assert "crashed" not in first.log_text()
    assert "ended without leaving" not in second.log_text() + third.log_text()


@pytest.mark.root
def test_a_crash_does_not_lower_expected_votes(make_lab: LabMaker) -> None:
    """With allow_downscale, a clean leave lowers the expected votes, but a crash does not."""
    lab = make_lab("TTT", RingSettings(token_ms=SLOW_MS, token_coefficient_ms=0, quorum={"allow_downscale": "1"}))
    lab.start()
    lab.wait_formed()

    def expected() -> int:
        with connect(lab.node(1)) as client:
            return client.status().votes.expected

    check_crash(lab, 3, expected, 3)
    assert lab.node(3).stop() == 0
    lab.wait_formed(timeout_s=SOON_S)
    assert expected() == 2


def child_of(pid: int) -> int:
    """Return the only child of a process. A daemon's child is its crash notifier."""
    return int(Path(f"/proc/{pid}/task/{pid}/children").read_text())


IPV6 = "fd00:78::{}"
"""The address pattern of the IPv6 ring."""


@pytest.mark.root
@pytest.mark.parametrize("transport", ["udp", "udpu"])
@pytest.mark.parametrize("sealed", [False, True], ids=["open", "sealed"])
def test_last_will_over_ipv6(make_lab: LabMaker, tmp_path: Path, transport: str, sealed: bool) -> None:
    totem = {"ip_version": "ipv6"}
    if sealed:
        key = tmp_path / "key"
        key.write_bytes(os.urandom(128))
        totem |= {"secauth": "on", "keyfile": str(key)}
    group = "ff15::78" if transport == "udp" else None
    lab = make_lab("TTT", RingSettings(transport, 5405, group, IPV6, 64, SLOW_MS, 0, totem))
    lab.start()
    lab.wait_formed()
    check_crash(lab, 1)


@pytest.mark.root
@pytest.mark.parametrize("transport", ["udp", "udpu"])
@pytest.mark.parametrize(
    "kinds", ["TTT", *(pytest.param(kinds, marks=pytest.mark.corosync) for kinds in ("TCT", "CTC"))]
)
@again_when_a_real_node_aborts
def test_survivors_form_a_new_ring_at_once(make_lab: LabMaker, kinds: str, transport: str) -> None:
    lab = make_lab(kinds, RingSettings(transport, token_ms=SLOW_MS, token_coefficient_ms=0))
    lab.start()
    lab.wait_formed()
    for node in lab.of_kind("T"):
        check_crash(lab, node.nodeid)
