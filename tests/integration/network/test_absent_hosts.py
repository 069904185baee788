"""The explanation of an absence follows what the node's host does, whatever was guessed when the node left."""

import json
import time

import pytest

from totemd.cli import ctl
from totemd_lab import faults
from totemd_lab.configuration import RingSettings
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.forked]

REVISED_S = 20.0
STEADY_S = 12
"""Longer than the three probes on which a verdict rests."""


class Observer:
    """Asks node 1 about node 3."""

    def __init__(self, make_lab, capsys, transport):
        self.lab = make_lab("TTT", RingSettings(transport, totem={"silence": "1000"}))
        self.victim = self.lab.node(3)
        self._capsys = capsys
        self.lab.start()
        self.lab.wait_formed()
        # The members learn which hosts answer probes.
        time.sleep(2.0)

    def _ask(self, command):
        ctl.main(["--socket", str(self.lab.node(1).socket), command, "--json"])
        return json.loads(self._capsys.readouterr().out)

    def code(self):
        return self._ask("why")["code"]

    def expect(self, code):
        assert wait_until(lambda: self.code() == code, REVISED_S, 0.5), self._ask("status")["paths"]
        assert [each["code"] for each in self._ask("health")["checks"] if each["id"] == "members"] == [code]

    def expect_steadily(self, code):
        self.expect(code)
        for _ in range(STEADY_S):
            time.sleep(1.0)
            assert self.code() == code, self._ask("status")["paths"]

    def revised(self):
        return [each["code"] for each in self._ask("history")["revisions"] if each["nodeid"] == 3]


@pytest.mark.parametrize("transport", ["udp", "udpu", "knet"])
def test_a_daemon_that_dies_without_notice_has_crashed_while_its_host_answers(make_lab, capsys, transport):
    seen = Observer(make_lab, capsys, transport)
    faults.kill_without_notice(seen.victim)
    seen.expect_steadily("crash")
    with faults.silenced(seen.lab, [seen.victim]):
        seen.expect("silence")
    seen.expect("crash")


def test_the_history_revises_a_power_cut_that_was_none(make_lab, capsys):
    seen = Observer(make_lab, capsys, "udp")
    with faults.silenced(seen.lab, [seen.victim]):
        faults.kill_without_notice(seen.victim)
        seen.expect("silence")
        assert seen.revised() == []
    seen.expect("crash")
    assert seen.revised() == ["crash"]
    seen.victim.start()
    seen.lab.wait_formed()
    assert wait_until(lambda: seen.revised() == ["back.crash"], REVISED_S, 0.5)


def test_a_host_that_sends_no_icmp_is_not_taken_for_down(make_lab, capsys):
    seen = Observer(make_lab, capsys, "udp")
    with faults.Filter([seen.victim.place], output="meta l4proto icmp counter drop"):
        faults.kill_without_notice(seen.victim)
        seen.expect("daemon_silent")
        with faults.silenced(seen.lab, [seen.victim]):
            seen.expect("silence")


def test_a_host_that_goes_down_after_a_crash_notice_is_not_said_to_be_up(make_lab, capsys):
    seen = Observer(make_lab, capsys, "udp")
    seen.victim.kill()
    seen.expect("crash")
    with faults.silenced(seen.lab, [seen.victim]):
        seen.expect("crash.host_down")
    seen.expect("crash")
