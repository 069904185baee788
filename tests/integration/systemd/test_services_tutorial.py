"""The commands of docs/tutorial-services.md, run as printed on three booted hosts with Debian's nginx."""

import re
import shutil
from contextlib import ExitStack

import pytest

from totemd_lab.booted import ROOT
from totemd_lab.failover.clusters import WebCluster
from totemd_lab.named_hosts import NAMES
from totemd_lab.requirements import refuse

pytestmark = [pytest.mark.root, pytest.mark.systemd]

STEP = re.compile(
    r"^(?P<host>\w+)# (?P<command>.*<<'EOF'\n(?s:.*?)\nEOF|.*)\n(?P<output>(?:(?!\w+# |```).*\n)*)"
    r"|power off (?P<off>\w+)|power (?P<on>\w+) on",
    re.MULTILINE,
)


def test_the_tutorial_moves_nginx_between_hosts_without_an_overlap():
    if not (shutil.which("nginx") and shutil.which("curl")):
        refuse("needs the packages nginx and curl")
    pages = []
    with ExitStack() as stack:
        cluster = WebCluster(stack)
        for host in cluster.hosts.values():
            host.add_fuse()
        cluster.create_cluster(NAMES, failure_timeout_s=3)
        cluster.add_subnet()
        cluster.shell("hake", "totemctl files wait")
        for step in STEP.finditer((ROOT / "docs/tutorial-services.md").read_text()):
            if step["off"]:
                assert cluster.wait_for_owner() == step["off"]
                cluster.power_off(step["off"])
            elif step["on"]:
                cluster.hosts[step["on"]].power_on()
            elif not step["command"].startswith("apt "):
                for name in NAMES if step["host"] == "all" else [step["host"]]:
                    output = cluster.shell(name, step["command"])
                    assert step["output"] in output, step["command"]
                    pages += re.findall(r"hello from (\w+)", output)
        assert pages == ["hake", "ling", "ling"]
        assert not cluster.observer.outcome(since=0).overlap
        for name in NAMES:
            assert cluster.hosts[name].property("nginx", "ActiveState") == "inactive"
            assert "192.0.2.10" not in cluster.shell(name, "ip address")
        # The cluster no longer controls the unit.
        cluster.wait(
            "nginx can be started by hand",
            lambda: "hello" in cluster.shell("tope", "systemctl start nginx; curl -s http://127.0.0.1/", check=False),
        )
