"""The rolling reboot of docs/shutdown.md, typed on three booted hosts that run the tutorial's nginx."""

import shutil
from contextlib import ExitStack
from dataclasses import replace

import pytest

from totemd_lab import faults
from totemd_lab.booted import NAMES, ROOT
from totemd_lab.console import steps
from totemd_lab.failover.clusters import WebServers
from totemd_lab.requirements import refuse

pytestmark = [pytest.mark.root, pytest.mark.systemd]


def without_apt(commands):
    return [step for step in commands if not step.command.startswith("apt ")]


def patch_and_reboot(cluster, name):
    def is_healthy():
        return cluster.shell(name, "totemctl health", check=False).startswith("OK")

    for step in without_apt(steps(ROOT / "docs/shutdown.md", "Patch and reboot each host in turn")):
        if step.command == "reboot":
            owner = cluster.observer.wait_for_owner()
            assert owner != name
            with faults.stopped(cluster.node(name)):
                assert cluster.shell(owner, "curl -s http://192.0.2.10/") == f"hello from {owner}\n"
        elif step.command == "totemctl health":
            cluster.wait(f"{name} finds the cluster healthy", is_healthy)
        else:
            cluster.type([replace(step, host=name, command=step.command.replace("hake", name))])


def test_another_host_serves_during_each_reboot():
    if not (shutil.which("nginx") and shutil.which("curl")):
        refuse("needs the packages nginx and curl")
    tutorial = ROOT / "docs/tutorial-admin.md"
    set_up = steps(tutorial, "4. Prepare nginx") + steps(tutorial, "5. Add the service")
    with ExitStack() as stack:
        cluster = WebServers(stack)
        for host in cluster.nodes:
            host.add_fuse()
        cluster.create_cluster(NAMES, failure_timeout_s=3)
        cluster.add_subnet()
        cluster.shell("hake", "totemctl files wait")
        cluster.type(without_apt(set_up))
        for name in NAMES:
            patch_and_reboot(cluster, name)
        assert not cluster.observer.outcome(since=0).overlap
