"""The commands of each release's tutorial-services.md, run as printed on three booted hosts with Debian's nginx."""

import re
import shutil
from contextlib import ExitStack

import pytest

from totemd_lab import faults
from totemd_lab.booted import NAMES, ROOT
from totemd_lab.console import Step, steps
from totemd_lab.failover.clusters import WebServers
from totemd_lab.requirements import refuse

pytestmark = [pytest.mark.root, pytest.mark.systemd]


def test_the_tutorial_moves_nginx_between_hosts_without_an_overlap(tutorials):
    if not (shutil.which("nginx") and shutil.which("curl")):
        refuse("needs the packages nginx and curl")
    # A later release prints every line that an earlier one has shown, and may add lines between them.
    matches = Step.is_within if tutorials == ROOT / "docs" else Step.abridges
    pages = []
    with ExitStack() as stack:
        cluster = WebServers(stack)
        for host in cluster.nodes:
            host.add_fuse()
        cluster.create_cluster(NAMES, failure_timeout_s=3)
        cluster.add_subnet()
        cluster.shell("hake", "totemctl files wait")
        for step in steps(tutorials / "tutorial-services.md"):
            if off := re.search(r"power off (\w+)", step.prose):
                assert cluster.observer.wait_for_owner() == off[1]
                faults.power_off(cluster, cluster.node(off[1]))
            if on := re.search(r"power (\w+) on", step.prose):
                cluster.node(on[1]).start()
            if not step.command.startswith("apt "):
                pages += re.findall(r"hello from (\w+)", "".join(cluster.type([step], matches)))
        assert pages == ["hake", "ling", "ling"]
        assert not cluster.observer.outcome(since=0).overlap
        for name in NAMES:
            assert cluster.node(name).property("nginx", "ActiveState") == "inactive"
            assert "192.0.2.10" not in cluster.shell(name, "ip address")
        # The cluster no longer controls the unit.
        cluster.wait(
            "nginx can be started by hand",
            lambda: "hello" in cluster.shell("tope", "systemctl start nginx; curl -s http://127.0.0.1/", check=False),
        )
