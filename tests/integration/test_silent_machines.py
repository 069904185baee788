"""A host that is powered off or disconnected is evicted in a second or two, whatever the token timeout.

A daemon that is merely stalled is not.
"""

import os
import re
import subprocess
import sys
import time
from pathlib import Path

import pytest

from totemd_lab import faults, native
from totemd_lab.configuration import RingSettings
from totemd_lab.namespaces import LabMaker

pytestmark = [pytest.mark.root, pytest.mark.gate, pytest.mark.long, pytest.mark.forked]

SLOW_MS = 60_000
"""The token timeout: long enough that a test fails if the ring waits for it."""

SOON_S = 10.0
LEARNT_S = 2.0
"""Time for members to learn which hosts answer probes.

A host that has just refused many joins has to be probed again.
"""


@pytest.mark.parametrize("transport", ["udp", "udpu"])
@pytest.mark.parametrize("sealed", [False, True], ids=["open", "sealed"])
def test_a_powered_off_host_is_evicted(make_lab: LabMaker, tmp_path: Path, transport: str, sealed: bool) -> None:
    totem = {"silence": "1000"}
    if sealed:
        key = tmp_path / "key"
        key.write_bytes(os.urandom(128))
        totem |= {"secauth": "on", "keyfile": str(key)}
    lab = make_lab("TTT", RingSettings(transport, token_ms=SLOW_MS, token_coefficient_ms=0, totem=totem))
    lab.start()
    lab.wait_formed()
    time.sleep(LEARNT_S)
    victim = lab.node(2)
    lab.plug(victim, up=False)
    victim.kill()
    lab.wait_formed([lab.node(1), lab.node(3)], SOON_S)
    lab.node(1).wait_logged("no longer answers: 2")


def test_host_failure_is_detected_over_ipv6(make_lab: LabMaker) -> None:
    totem = {"silence": "1000", "ip_version": "ipv6"}
    lab = make_lab("TTT", RingSettings("udp", 5405, "ff15::78", "fd00:78::{}", 64, SLOW_MS, 0, totem))
    lab.start()
    lab.wait_formed()
    time.sleep(LEARNT_S)
    lab.plug(lab.node(3), up=False)
    lab.node(3).kill()
    lab.wait_formed([lab.node(1), lab.node(2)], SOON_S)


def test_an_isolated_node_loses_quorum_and_rejoins(make_lab: LabMaker) -> None:
    lab = make_lab("TTT", RingSettings(token_ms=SLOW_MS, token_coefficient_ms=0, totem={"silence": "1000"}))
    lab.start()
    lab.wait_formed()
    time.sleep(LEARNT_S)
    with faults.unplugged(lab, lab.node(1)):
        lab.wait_formed([lab.node(2), lab.node(3)], SOON_S)
        assert not native.status(lab.node(1).socket)["quorate"]
        lab.node(1).wait_logged("quorum lost: too few members confirmed")
    lab.wait_formed(timeout_s=SOON_S)


def test_a_stalled_daemon_is_waited_for(make_lab: LabMaker) -> None:
    lab = make_lab("TTT", RingSettings(token_ms=SLOW_MS, token_coefficient_ms=0, totem={"silence": "1000"}))
    lab.start()
    lab.wait_formed()
    time.sleep(LEARNT_S)
    with faults.paused(lab.node(2)):
        time.sleep(5)
    time.sleep(1)
    lab.wait_formed(timeout_s=SOON_S)
    for node in lab.nodes:
        node.wait_logged(" formed: members 1, 2, 3", times=1)
        assert "no longer answers" not in node.log_text()


def test_the_documented_pause_hook_with_and_without_stepping_out(make_lab: LabMaker, tmp_path: Path) -> None:
    manual = (Path(__file__).parents[2] / "docs" / "snapshots.md").read_text()
    (hook,) = [text for text in re.findall(r"```sh\n(.*?)```", manual, re.DOTALL) if "thaw" in text]
    lab = make_lab("TTT", RingSettings(token_ms=SLOW_MS, token_coefficient_ms=0, totem={"silence": "1000"}))
    lab.start()
    view, guest = lab.wait_formed(), lab.node(2)
    time.sleep(LEARNT_S)

    def call(word: str, hook: str = hook) -> None:
        given = {"PATH": f"{Path(sys.executable).parent}:{os.defpath}", "TOTEMD_SOCKET": str(guest.socket)}
        done = subprocess.run(["sh", "-c", hook, "hook", word], env=given, capture_output=True, text=True, check=True)
        assert not done.stderr

    call("freeze", hook.replace(" --step-out", ""))
    with faults.paused(guest), faults.unplugged(lab, guest):
        time.sleep(4)
    call("thaw")
    assert lab.wait_formed(timeout_s=SOON_S).members == view.members
    assert not any("no longer answers" in node.log_text() for node in lab.nodes)
    # The ring does not wait for a node that steps out.
    call("freeze")
    with faults.paused(guest), faults.unplugged(lab, guest):
        lab.wait_formed([lab.node(1), lab.node(3)], SOON_S)
    assert lab.wait_formed().members == view.members
    time.sleep(LEARNT_S)
    call("freeze", hook.replace(" --step-out", ""))
    call("thaw")
    # The ring no longer waits for this node.
    lab.plug(guest, up=False)
    guest.kill()
    lab.wait_formed([lab.node(1), lab.node(3)], SOON_S)
