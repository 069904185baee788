"""The commands of docs/haproxy.md, run as printed on three booted hosts with Debian's haproxy, and then its faults."""

import json
import shutil
import statistics
import time
from contextlib import ExitStack, closing

import pytest

from totemd_lab import faults
from totemd_lab.booted import NAMES, ROOT, WORK_TREE, others
from totemd_lab.console import Step, steps
from totemd_lab.failover.debian import DebianServers
from totemd_lab.judges.outages import Observer
from totemd_lab.judges.probes import IPV4
from totemd_lab.places import Namespace, Process, run
from totemd_lab.requirements import refuse

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(900)]

WEB_SERVERS = """\
daemon off; master_process off; pid {0}/pid; events {{}}
http {{ access_log off; server {{ listen 8080; return 200 "hello\\n"; }} }}
"""
NO_RESTART = "mkdir -p /run/systemd/system/haproxy.service.d; cat >/run/systemd/system/haproxy.service.d/once.conf"
KILLS = 9


class Proxies(DebianServers):
    """The hosts of the page, its two web servers, and a client that watches the address."""

    def __init__(self, stack, directory):
        super().__init__(stack, WORK_TREE, ["networkd"] * len(NAMES))
        for number, name in enumerate(NAMES, 1):
            self.node(name).write(
                "/etc/systemd/network/eth0.network.d/a.conf", f"[Network]\nAddress=192.0.2.{number}/24\n"
            )
            self.shell(name, "systemctl restart systemd-networkd && totemctl files wait")
        servers = stack.enter_context(closing(Namespace(mounts=())))
        self.bridge.attach(servers, "192.0.2.21/24")
        run(servers, ["ip", "address", "add", "192.0.2.22/24", "dev", "eth0"])
        (directory / "nginx.conf").write_text(WEB_SERVERS.format(directory))
        nginx = ["nginx", "-e", "stderr", "-c", str(directory / "nginx.conf")]
        stack.enter_context(closing(Process(servers, nginx, directory / "output")))
        self.observer = Observer(stack, self, [IPV4])

    def status(self, on="tope"):
        return json.loads(self.shell(on, "totemctl service status proxy --json", check=False))["services"][0]

    def wait_until_all_pass(self):
        self.wait("all checks pass", lambda: [node["problem"] for node in self.status()["nodes"]] == [""] * len(NAMES))

    def outage_s(self, fault, repair, *, moves=True):
        """Run `fault` on the holder, and return how long the client then gets no answer."""
        self.wait_until_all_pass()
        name, began = self.observer.wait_for_owner(), time.monotonic()
        self.shell(name, fault)
        self.observer.wait_for_owner(other_than=name if moves else "")
        outage_s = self.observer.outcome(began).outage_s
        self.shell(name, repair)
        return round(outage_s, 2)


def test_the_address_follows_haproxy_and_never_has_two_holders(tmp_path):
    if not (shutil.which("nginx") and shutil.which("curl")):
        refuse("needs the packages nginx and curl")
    page = ROOT / "docs/haproxy.md"
    assert f"<<'EOF'\n{(ROOT / 'examples/haproxy/haproxy.cfg').read_text()}EOF\n" in page.read_text()
    install, *setup, removal = steps(page)
    assert install.command.startswith("apt install haproxy")
    with ExitStack() as stack:
        cluster = Proxies(stack, tmp_path)
        for host in cluster.nodes:
            # The hosts reach no mirror, and inherit what the real host has installed.
            host.must("dpkg", "--purge", "haproxy")
            host.install("servers", only="haproxy_|liblua|libopentracing")
        cluster.type(setup, Step.abridges)
        cluster.observer.start_requests()
        assert cluster.observer.wait_for_owner() == "ling"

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
        assert cluster.observer.wait_for_owner() == "ling"
        cluster.shell("tope", "totemctl service set proxy --clear check-command")

        for name in NAMES:
            cluster.shell(name, "systemctl stop haproxy")
        cluster.wait("nobody holds the address", lambda: "no node holds" in cluster.status()["reason"])
        cluster.wait("the address is gone", lambda: not cluster.observer.owners())
        cluster.shell("tope", "systemctl start haproxy")
        assert cluster.observer.wait_for_owner() == "tope"
        for name in others("tope"):
            cluster.shell(name, "systemctl start haproxy")

        cluster.wait_until_all_pass()
        with faults.cut_off(cluster, cluster.node("tope")):
            name = cluster.observer.wait_for_owner(other_than="tope")
        cluster.wait_for_member("tope")
        cluster.wait_until_all_pass()
        with faults.powered_off(cluster, cluster.node(name)):
            cluster.observer.wait_for_owner(other_than=name)
        cluster.node(name).wait_active("totemd")
        cluster.wait_for_member(name)
        cluster.shell(name, "totemctl files wait --timeout 50")
        cluster.wait_until_all_pass()

        cluster.type([removal], Step.abridges)
        cluster.wait("the address is gone", lambda: not cluster.observer.owners())
        assert not cluster.observer.outcome(since=0).overlap
