"""A unit hands its work to a real tmux server, while another one sets up a route on a busy host."""

import re
import shutil
import time
from contextlib import ExitStack

import pytest

from totemd_lab.booted import WORK_TREE
from totemd_lab.failover.debian import DebianServers
from totemd_lab.requirements import refuse

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(300)]

ONESHOT = "[Service]\nType=oneshot\nRemainAfterExit=yes\n"
UNITS = {
    "tmux.service": "[Service]\nType=forking\nExecStart=tmux new-session -d -s main sh\n",
    "window.service": f"{ONESHOT}ExecStart=tmux new-window -d -t main: 'sleep 7001'\n",
    "typed.service": f"{ONESHOT}ExecStart=tmux send-keys -t main:0 'sleep 7002 &' Enter\n",
    "waits.service": "[Service]\nExecStart=systemd-run --wait sleep 7003\n",
    "route.service": f"{ONESHOT}ExecStart=sh -c 'sleep 1; ip route replace 198.18.0.0/24 dev eth0'\n",
    # Launches programs, forks jobs as cron does, and starts units.
    "busy.service": "[Service]\nExecStart=sh -c 'for n in $$(seq 300); do sleep 30 & (sleep 31; true) & "
    "systemd-run --quiet sleep 32; sleep 0.5; done'\n",
}


def test_work_in_tmux_needs_fencing_and_gets_no_second_copy_while_a_route_needs_none():
    if not shutil.which("tmux"):
        refuse("needs the package tmux")
    with ExitStack() as stack:
        site = DebianServers(stack, WORK_TREE, ["networkd"] * 3)
        site.install_units(UNITS)
        for host in ("hake", "ling"):
            site.shell(host, "systemctl start tmux busy")
        site.shell("hake", "totemctl files wait")

        def warned():
            status = site.shell("tope", "totemctl service status --json", check=False)
            return set(re.findall(r"unfenced:(\w+)\.service", status))

        def workers(host):
            return site.shell(host, "pgrep --exact --full '(/.*/)?sleep 700[123]'", check=False).split()

        for name in ("waits", "route", "window", "typed"):
            site.shell("hake", f"totemctl service add {name} --unit {name}.service --allow hake,ling --prefer hake")
        site.wait("they have the warning", lambda: warned() >= {"waits", "window", "typed"}, 30)
        assert warned() == {"waits", "window", "typed"}

        before = workers("hake")
        assert len(before) == 3
        assert "typed.service has work outside" in " ".join(site.shell("tope", "totemctl health", check=False).split())
        for name in ("waits", "window", "typed"):
            site.shell("hake", f"totemctl service move {name} ling --no-wait")

        def held_back():
            return site.shell("tope", "totemctl service status", check=False).count("has outlasted its stop")

        site.wait("the moves wait", lambda: held_back() >= 3, 30)
        time.sleep(3)
        assert (workers("hake"), workers("ling")) == (before, [])

        site.shell("hake", "totemctl service acknowledge typed unfenced:typed.service/outside-work")
        site.wait("the accepted copy runs", lambda: len(workers("ling")) == 1, 30)
        assert workers("hake") == before
        site.shell("hake", f"kill {' '.join(before)}")
        site.wait("the other moves end with the processes", lambda: len(workers("ling")) == 3, 30)
