"""A unit hands its work to a real tmux server, while another one sets up a route on a busy host."""

import re
import shutil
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
    "route.service": f"{ONESHOT}ExecStart=sh -c 'sleep 1; ip route replace 198.18.0.0/24 dev eth0'\n",
    # Launches programs, forks jobs as cron does, and starts units.
    "busy.service": "[Service]\nExecStart=sh -c 'for n in $$(seq 300); do sleep 30 & (sleep 31; true) & "
    "systemd-run --quiet sleep 32; sleep 0.5; done'\n",
}


def test_work_in_tmux_gets_a_warning_and_is_left_alone_while_a_route_gets_none():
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
            return set(re.findall(r"outside-work:(\w+)\.service", status))

        def workers(host):
            return site.shell(host, "pgrep --exact --full 'sleep 700[12]'", check=False).split()

        for name in ("route", "window", "typed"):
            site.shell("hake", f"totemctl service add {name} --unit {name}.service --allow hake,ling --prefer hake")
        site.wait("both have the warning", lambda: warned() >= {"window", "typed"}, 30)
        assert warned() == {"window", "typed"}

        before = workers("hake")
        assert len(before) == 2
        site.shell("hake", "totemctl service stop window")
        site.shell("hake", "totemctl service move typed ling")
        site.wait("the second copy runs", lambda: workers("ling"))
        assert workers("hake") == before
        assert warned() == {"window", "typed"}

        def is_unhealthy():
            return "typed.service" in site.shell("tope", "totemctl health", check=False)

        site.wait("health shows the warning", is_unhealthy, 30)
        site.shell("hake", "totemctl service acknowledge typed outside-work:typed.service")
        site.wait("health accepts it", lambda: not is_unhealthy(), 30)
        site.shell("hake", f"kill {' '.join(before)}")
        site.wait("the warning has ended with the process", lambda: "window" not in warned(), 30)
