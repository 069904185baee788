"""A machine that is switched off or cut off is gone after a second or two, whatever the token timeout; a daemon that
only stands still is not."""

import os
import signal
import time
from pathlib import Path

import pytest

from totemd_lab.configuration import RingSettings
from totemd_lab.ring import LabMaker

pytestmark = pytest.mark.root

SLOW_MS = 60_000
"""The token timeout. Who waits for it is noticed."""

SOON_S = 10.0
LEARNT_S = 2.0
"""After this a ring's members know whose machines answer: one that has just refused many joins is asked again."""


@pytest.mark.parametrize("transport", ["udp", "udpu"])
@pytest.mark.parametrize("sealed", [False, True], ids=["open", "sealed"])
def test_a_machine_that_is_off_is_gone(make_lab: LabMaker, tmp_path: Path, transport: str, sealed: bool) -> None:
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
    assert "no longer answers: 2" in lab.node(1).log_text()


def test_by_ipv6(make_lab: LabMaker) -> None:
    totem = {"silence": "1000", "ip_version": "ipv6"}
    lab = make_lab("TTT", RingSettings("udp", 5405, "ff15::78", "fd00:78::{}", 64, SLOW_MS, 0, totem))
    lab.start()
    lab.wait_formed()
    time.sleep(LEARNT_S)
    lab.plug(lab.node(3), up=False)
    lab.node(3).kill()
    lab.wait_formed([lab.node(1), lab.node(2)], SOON_S)


def test_who_is_cut_off_has_no_quorum_and_comes_back(make_lab: LabMaker) -> None:
    lab = make_lab("TTT", RingSettings(token_ms=SLOW_MS, token_coefficient_ms=0, totem={"silence": "1000"}))
    lab.start()
    lab.wait_formed()
    time.sleep(LEARNT_S)
    lab.plug(lab.node(1), up=False)
    lab.wait_formed([lab.node(2), lab.node(3)], SOON_S)
    assert "no quorum: too few other nodes are heard" in lab.node(1).log_text()
    lab.plug(lab.node(1), up=True)
    lab.wait_formed(timeout_s=SOON_S)


def test_a_daemon_that_stands_still_is_waited_for(make_lab: LabMaker) -> None:
    lab = make_lab("TTT", RingSettings(token_ms=SLOW_MS, token_coefficient_ms=0, totem={"silence": "1000"}))
    lab.start()
    lab.wait_formed()
    time.sleep(LEARNT_S)
    os.kill(lab.node(2).pid, signal.SIGSTOP)
    time.sleep(5)
    os.kill(lab.node(2).pid, signal.SIGCONT)
    time.sleep(1)
    lab.wait_formed(timeout_s=SOON_S)
    for node in lab.nodes:
        assert node.log_text().count(" formed: members 1, 2, 3") == 1
        assert "no longer answers" not in node.log_text()
