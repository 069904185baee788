"""The commands of docs/haproxy.md, run as printed on three booted hosts with Debian's haproxy, and then its faults."""

import json
import re
import shutil
import statistics
import time
from contextlib import ExitStack, closing

import pytest

from totemd_lab.booted import ROOT, WORK_TREE
from totemd_lab.failover.debian import DebianCluster, others
from totemd_lab.failover.observer import Observer
from totemd_lab.failover.probes import IPV4
from totemd_lab.named_hosts import NAMES
from totemd_lab.places import Namespace, Process, run
from totemd_lab.requirements import refuse

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(900)]

STEP = re.compile(
    r"^(?P<host>\w+)# (?P<command>.*<<'EOF'\n(?s:.*?)\nEOF|.*)\n(?P<output>(?:(?!\w+# |```).*\n)*)", re.MULTILINE
)
# The hosts reach no mirror, and inherit what the real host has installed.
INSTALL = "dpkg --purge haproxy; cd {}; dpkg --install haproxy_* $(ls | grep -E '^lib(lua|opentracing)')"
WEB_SERVERS = """\
daemon off; master_process off; pid {0}/pid; events {{}}
http {{ access_log off; server {{ listen 8080; return 200 "hello\\n"; }} }}
"""
NO_RESTART = "mkdir -p /run/systemd/system/haproxy.service.d; cat >/run/systemd/system/haproxy.service.d/once.conf"
KILLS = 9


class Proxies(DebianCluster):
    """The hosts of the page, its two web servers, and a client that watches the address."""

    def __init__(self, stack, directory):
        super().__init__(stack, WORK_TREE, ["networkd"] * len(NAMES))
        for number, name in enumerate(NAMES, 1):
            self.write(name, "/etc/systemd/network/eth0.network.d/a.conf", f"[Network]\nAddress=192.0.2.{number}/24\n")
            self.shell(name, "systemctl restart systemd-networkd && totemctl files wait")
        servers = stack.enter_context(closing(Namespace(mounts=())))
        self.bridge.attach(servers, "192.0.2.21/24")
        run(servers, ["ip", "address", "add", "192.0.2.22/24", "dev", "eth0"])
        (directory / "nginx.conf").write_text(WEB_SERVERS.format(directory))
        nginx = ["nginx", "-e", "stderr", "-c", str(directory / "nginx.conf")]
        stack.enter_context(closing(Process(servers, nginx, directory / "output")))
        self.observer = Observer(stack, self.bridge, [host.cgroup for host in self.hosts.values()], [IPV4])

    def type(self, steps):
        for step in steps:
            for name in NAMES if step["host"] == "all" else [step["host"]]:
                is_install = step["command"].startswith("apt ")
                output = self.shell(
                    name, INSTALL.format(self.provide(name, "servers")) if is_install else step["command"]
                )
                assert all(line in output for line in step["output"].splitlines()), (step["command"], output)

    def holder(self, other_than=""):
        """Wait until one host holds the address and answers."""
        self.wait("one host holds the address", lambda: len(self.observer.owners() - {other_than}) == 1)
        now = time.monotonic()
        self.wait("the address answers", lambda: self.observer.answered(now))
        (name,) = self.observer.owners() - {other_than}
        return name

    def status(self, on="tope"):
        return json.loads(self.shell(on, "totemctl service status proxy --json", check=False))["services"][0]

    def wait_until_all_pass(self):
        self.wait("all checks pass", lambda: [node["problem"] for node in self.status()["nodes"]] == [""] * len(NAMES))

    def outage_s(self, fault, repair, *, moves=True):
        """Run `fault` on the holder, and return how long the client then gets no answer."""
        self.wait_until_all_pass()
        name, began = self.holder(), time.monotonic()
        self.shell(name, fault)
        self.holder(other_than=name if moves else "")
        outage_s = self.observer.outcome(began).outage_s
        self.shell(name, repair)
        return round(outage_s, 2)


def test_the_address_follows_haproxy_and_never_has_two_holders(tmp_path):
    if not (shutil.which("nginx") and shutil.which("curl")):
        refuse("needs the packages nginx and curl")
    page = (ROOT / "docs/haproxy.md").read_text()
    assert f"<<'EOF'\n{(ROOT / 'examples/haproxy/haproxy.cfg').read_text()}EOF\n" in page
    *steps, removal = STEP.finditer(page)
    with ExitStack() as stack:
        cluster = Proxies(stack, tmp_path)
        cluster.type(steps)
        cluster.observer.start_requests()
        assert cluster.holder() == "ling"

        kill = "systemctl kill --signal KILL haproxy"
        outages = {"crash": cluster.outage_s(kill, "true", moves=False)}
        for name in NAMES:
            cluster.shell(name, f"{NO_RESTART}; systemctl daemon-reload", "[Service]\nRestart=no\n")
        outages["kills"] = [cluster.outage_s(kill, "systemctl start haproxy") for _ in range(KILLS)]
        hang = "systemctl kill --signal STOP haproxy", "systemctl kill --signal CONT haproxy"
        outages["hang"] = cluster.outage_s(*hang)
        cluster.shell("tope", "totemctl service set proxy --check-timeout 0.5")
        outages["hang with a short timeout"] = cluster.outage_s(*hang)
        print(outages)
        # One move may be slow on a busy machine.
        assert statistics.median(outages["kills"]) < 3, outages

        cluster.wait_until_all_pass()
        for command, words in (
            ("set proxy --follow tcp://127.0.0.1:1", "passes on none"),
            # The resolver reads this as the floating address.
            ("set proxy --follow http://192.0.522/", "asks the floating address"),
        ):
            assert words in cluster.shell("tope", f"! totemctl service {command}")
        cluster.shell("ling", "touch /run/chosen")
        cluster.shell("tope", "totemctl service set proxy --check-command 'test -e /run/chosen'")
        assert cluster.holder() == "ling"
        cluster.shell("tope", "totemctl service set proxy --clear check-command")

        for name in NAMES:
            cluster.shell(name, "systemctl stop haproxy")
        cluster.wait("nobody holds the address", lambda: "no node holds" in cluster.status()["reason"])
        cluster.wait("the address is gone", lambda: not cluster.observer.owners())
        cluster.shell("tope", "systemctl start haproxy")
        assert cluster.holder() == "tope"
        for name in others("tope"):
            cluster.shell(name, "systemctl start haproxy")

        cluster.wait_until_all_pass()
        with cluster.cut_off("tope"):
            name = cluster.holder(other_than="tope")
        cluster.wait_for_member("tope")
        cluster.wait_until_all_pass()
        with cluster.powered_off(name):
            cluster.holder(other_than=name)
        cluster.hosts[name].wait_active("totemd")
        cluster.wait_for_member(name)
        cluster.shell(name, "totemctl files wait --timeout 50")
        cluster.wait_until_all_pass()

        cluster.type([removal])
        cluster.wait("the address is gone", lambda: not cluster.observer.owners())
        assert not cluster.observer.outcome(since=0).overlap
