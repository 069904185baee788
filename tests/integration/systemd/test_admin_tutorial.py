"""The commands of the present and the previous tutorials for administrators, run as printed on booted hosts."""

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

# Lines of the previous release's tutorial that a safety fix has made untrue. The changelog has the new behaviour.
OUTDATED = (
    "Its units stay stopped. To run them by hand, on one node: systemctl start nginx.service",
    "Units that are enabled will start at boot again, on every node.",
)


class Reader:
    """Types a tutorial's commands, and does what its prose asks for."""

    def __init__(self, cluster, matches):
        self.cluster = cluster
        self.matches = matches
        self.outputs = {}
        self.served_by = []
        self.failed = None

    def follow(self, step):
        cluster = self.cluster
        if off := re.search(r"power off (\w+)", step.prose):
            assert cluster.observer.wait_for_owner() == off[1]
            self.fail(off[1])
        if on := re.search(r"power (\w+) on", step.prose):
            cluster.node(on[1]).start()

        if step.command == "totemctl cluster join":
            cluster.shell(step.host, step.command, self.outputs["totemctl cluster invite"], timeout_s=90)
        elif step.command.startswith("apt install nginx"):
            # Not earlier: a host with several addresses would need `cluster create --address`.
            cluster.add_subnet()
        else:
            self.type(step)

    def type(self, step):
        output = "".join(self.cluster.type([step], self.matches, timeout_s=90))
        self.outputs[step.command] = output
        if step.command.startswith("curl"):
            self.served_by += re.findall(r"hello from (\w+)", output)
        if step.command == "totemctl why":
            assert self.failed in output

    def fail(self, name):
        self.failed = name
        faults.power_off(self.cluster, self.cluster.node(name))


@pytest.mark.parametrize(
    "tutorials",
    [pytest.param("present", marks=pytest.mark.debian13), pytest.param("previous", marks=pytest.mark.gate)],
    indirect=True,
)
def test_the_tutorial_builds_a_cluster_and_moves_nginx_without_an_overlap(tutorials):
    if not (shutil.which("nginx") and shutil.which("curl")):
        refuse("needs the packages nginx and curl")
    # A later release prints every line that an earlier one has shown, and may add lines between them.
    matches = Step.is_within if tutorials == ROOT / "docs" else Step.abridges
    printed = steps(tutorials / "tutorial-admin.md")
    for step in printed:
        step.shown[:] = [line for line in step.shown if line not in OUTDATED]
    with ExitStack() as stack:
        cluster = WebServers(stack)
        for host in cluster.nodes:
            host.add_fuse()
        reader = Reader(cluster, matches)
        for step in printed:
            reader.follow(step)

        assert all(name in reader.outputs["totemctl cluster nodes"] for name in NAMES)
        assert "totemctl why" in reader.outputs
        assert reader.served_by == ["hake", "ling", "ling"]
        assert not cluster.observer.outcome(since=0).overlap
        for name in NAMES:
            assert cluster.node(name).property("nginx", "ActiveState") == "inactive"
            assert "192.0.2.10" not in cluster.shell(name, "ip address")
        # The cluster no longer controls the unit.
        [advice] = re.findall(r"by hand, on one node: (.*)", reader.outputs["totemctl service remove web"])
        cluster.wait(
            "nginx can be started by hand",
            lambda: "hello" in cluster.shell("tope", f"{advice}; curl -s http://127.0.0.1/", check=False),
        )
        # With only one service, nothing else would show that its removal has crashed a runner.
        for name in NAMES:
            assert "Traceback" not in cluster.node(name).journal()
