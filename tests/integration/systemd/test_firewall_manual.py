"""The commands of docs/firewall.md, run as printed on booted hosts. A client on the switch judges the ports."""

import json
import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

import pytest

from totemd_lab import faults
from totemd_lab.booted import NAMES, NETWORK, ROOT, BootedCluster
from totemd_lab.console import blocks
from totemd_lab.places import Namespace, run
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.systemd]

PAGE = ROOT / "docs/firewall.md"
RULESET = "/totemd-firewall/ruleset.nft"
HOSTS = (*NAMES, "dab")
WEB, SSH, OTHER = 80, 2222, 8080
ALL = {WEB, SSH, OTHER}

UNITS = {
    "network-pre.target": Path("/lib/systemd/system/network-pre.target").read_text(),
    "nftables.service": Path("/lib/systemd/system/nftables.service").read_text(),
    "ports.socket": "[Socket]\nAccept=yes\nTriggerLimitBurst=0\n" + "".join(f"ListenStream={port}\n" for port in ALL),
    "ports@.service": "[Service]\nExecStart=true\n",
    "sockets.target.d/ports.conf": "[Unit]\nWants=ports.socket\n",
    # Stands for ifupdown or networkd, and notes the tables that exist before it starts.
    "interfaces.service": "[Unit]\nDefaultDependencies=no\nAfter=network-pre.target\n"
    "[Service]\nType=oneshot\nExecStart=nft list tables\nStandardOutput=file:/run/tables\n",
    "sysinit.target.d/network.conf": "[Unit]\nWants=interfaces.service nftables.service\n",
}

# Prints the open ports of each address. A connection that is still pending after the time counts as dropped.
SCAN = """
import json, select, socket, sys, time
addresses, ports = json.load(sys.stdin)
sockets = {(address, port): socket.socket() for address in addresses for port in ports}
for target, one in sockets.items():
    one.setblocking(False)
    one.connect_ex(target)
time.sleep(0.1)
is_open = lambda one: select.select((), [one], (), 0)[1] and not one.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
print(json.dumps([[port for port in ports if is_open(sockets[address, port])] for address in addresses]))
"""


class Firewalls(BootedCluster):
    """Three nodes, a fourth host that may join, and a client."""

    def __init__(self, stack, nodes=NAMES):
        super().__init__(HOSTS, UNITS)
        stack.enter_context(self)
        self.client = stack.enter_context(closing(Namespace(mounts=())))
        self.bridge.attach(self.client, f"{NETWORK.format(99)}/24")
        for name in HOSTS:
            self.shell(name, f"mkdir -p /run/sshd; echo 'Port {SSH}' >/etc/ssh/sshd_config; ssh-keygen -A")
        self.create_cluster(nodes, failure_timeout_s=3)
        self.shell("hake", "totemctl files wait --no-mount")

    def has_open(self, ports, names=NAMES):
        addresses = [self.node(name).address for name in names]
        found = run(self.client, [sys.executable, "-Sc", SCAN], text_in=json.dumps([addresses, list(ALL)])).stdout
        return all(set(each) == ports for each in json.loads(found))

    def wait_open(self, ports, names=NAMES):
        self.wait(f"only {ports} are open on {names}", lambda: self.has_open(ports, names))

    def wait_reported(self, name, text):
        self.wait(text, lambda: re.search(f"{name} .*({text})", self.shell("ling", "totemctl firewall status")))
        health = self.shell("ling", "totemctl health --timeout 10", check=False)
        assert re.search(f"WARNING +firewall_rules .*{NAMES.index(name) + 1}.*({text})", health), health

    def has_no_trace(self, name):
        traces = "nft list tables; ls -d /var/lib/totemd-firewall /etc/systemd/system/*/totemd-firewall* 2>/dev/null"
        timer = self.node(name).property("totemd-firewall.timer", "ActiveState")
        return "totemd" not in self.shell(name, traces, check=False) and timer == "inactive"


@pytest.fixture
def site():
    with ExitStack() as stack:
        yield Firewalls(stack)


def test_the_manual_with_a_ruleset_that_drops_everything(site):
    turn_on, drop_all, undo = blocks(PAGE)
    site.type(turn_on[:-1])
    assert site.has_open(ALL)
    assert all(map(site.has_no_trace, NAMES))
    site.type(turn_on[-1:])
    assert site.has_open({WEB, SSH})

    ring = site.node("hake").status()["ring"]
    site.type(drop_all[:-1])
    began = time.monotonic()
    with ThreadPoolExecutor() as threads:
        typing = threads.submit(site.type, drop_all[-1:])
        assert wait_until(lambda: site.has_open({SSH}), 20, 0.01)
        print(f"seen from outside {time.monotonic() - began:.2f} s after the command began")
        typing.result()

    # Longer than the failure timeout.
    while time.monotonic() < began + 15:
        for name in NAMES:
            site.shell(name, f"ip neighbour flush all; totemctl files put /{name} /etc/hostname")
    assert (site.node("hake").status()["ring"], site.node("hake").status()["quorate"]) == (ring, True)
    assert "firewall" not in site.shell("hake", "totemctl why", check=False)
    # The timer finds nothing to do, so it starts no Python.
    assert time.time() - int(site.shell("tope", "stat -c %Y /run/totemd-firewall/begun")) > 6

    site.shell("dab", "totemctl cluster join", site.shell("tope", "totemctl cluster invite"))
    site.wait_open({SSH}, ["dab"])
    address = NETWORK.format(4)
    site.wait("the nodelist is followed", lambda: address in site.shell("hake", "nft list table inet totemd"))
    site.shell("hake", "totemctl cluster config set totem.join_port 5600")
    site.wait("the port is followed", lambda: "dport 5600" in site.shell("ling", "nft list table inet totemd"))
    site.shell("dab", "totemctl cluster leave")
    assert site.has_open(ALL, ["dab"])
    site.shell("dab", "systemctl restart totemd-files && totemctl firewall apply")
    assert site.has_no_trace("dab")

    site.wait("dab is forgotten", lambda: address not in site.shell("tope", "nft list table inet totemd"), 80)
    for damage in ("systemctl restart nftables", "nft flush chain inet totemd totemd_input"):
        before = site.shell("tope", "nft -s list table inet totemd")
        site.shell("tope", damage)
        site.wait("repair", lambda b=before: b == site.shell("tope", "nft -s list table inet totemd", check=False), 10)

    for name in NAMES:
        faults.power_off(site, site.node(name))
    site.node("hake").start()
    site.node("hake").wait_active("totemd.service")
    assert site.shell("hake", "cat /run/tables") == "table inet filter\ntable inet totemd\n"
    site.shell("hake", "systemctl start totemd-firewall.service")
    assert not site.node("hake").status()["quorate"]
    assert site.has_open({SSH}, ["hake"])
    assert "totemctl firewall unload" in site.shell("hake", "totemctl firewall disable", check=False)
    site.shell("hake", "totemctl firewall unload")
    assert site.has_open(ALL, ["hake"])
    for name in NAMES[1:]:
        site.node(name).start()
    site.wait_reported("hake", "removed with totemctl firewall unload")
    site.shell("hake", "totemctl firewall apply")
    assert site.has_open({SSH})

    listing, restore, disable = undo
    version = site.node(restore.host).json("files", "old", RULESET)["versions"][0]["version"]
    site.type([listing, replace(restore, command=re.sub(r"\d+", str(version), restore.command))])
    site.wait_open({WEB, SSH})
    site.type([disable])
    assert site.has_open(ALL)
    site.wait("nothing is left", lambda: all(map(site.has_no_trace, HOSTS)))
    assert site.shell("hake", "nft list tables") == "table inet filter\n"


def test_faults_change_nothing_and_are_reported(site):
    site.type(blocks(PAGE)[0])
    empty = "table inet totemd {}\n"
    refusal = site.shell("hake", "totemctl firewall set -; echo status $?", f"flush ruleset\n{empty}")
    assert refusal.startswith("status 1\ntotemctl: nothing was changed")

    site.shell("hake", f"totemctl files put {RULESET} -", "table inet totemd {\nnonsense\n}")
    site.wait_reported("tope", "line 2: syntax error.*last good ruleset stays")
    site.shell("tope", "nft flush ruleset")
    site.wait_open({WEB, SSH})

    site.shell("hake", f"totemctl files chmod 666 {RULESET} && totemctl files put {RULESET} -", empty)
    site.wait_reported("tope", "users other than root can change")
    assert site.has_open({WEB, SSH})
    site.shell("hake", "totemctl firewall set web.nft")

    token = json.loads(site.shell("hake", "totemctl token create robot --role admin --json"))["token"]
    put = f"from totemd.admin.session import Session; Session(token='{token}').store.put('{RULESET}', b'')"
    python = site.shell("hake", "cat /lab/bin/totemctl").replace('-m totemd.cli.ctl "$@"', f'-c "{put}"')
    assert "only root on a node" in site.shell("hake", "sh", python, check=False)

    site.shell("tope", "systemctl stop totemd-firewall.path totemd-firewall.timer; mv /usr/sbin/nft /root")
    assert "not in force on tope" in site.shell("hake", "totemctl firewall set --timeout 5 -", empty, check=False)
    site.wait_reported("tope", "(behind|not followed)")
    site.shell("tope", "systemctl restart totemd-firewall.path totemd-files")
    site.wait_reported("tope", "nft is not installed")
    site.shell("tope", "mv /root/nft /usr/sbin; totemctl firewall apply")
    assert site.has_open(ALL)
    assert "failed" not in site.shell("hake", "totemctl firewall status")

    site.shell("hake", "totemctl firewall set web.nft")
    site.shell("tope", "sh /lab/source/packaging/deb/totemd/prerm remove", check=False)
    assert site.has_no_trace("tope")


def test_a_witness_joins_and_votes_through_a_ruleset_that_drops_everything():
    with ExitStack() as stack:
        site = Firewalls(stack, NAMES[:2])
        site.type(blocks(PAGE)[1][:1])
        site.shell("hake", "totemctl firewall set nothing.nft && totemctl firewall enable")
        assert site.has_open({SSH}, NAMES[:2])
        site.add_witness("tope", via="hake")
        site.wait_for_witness("ling")
        faults.power_off(site, site.node("hake"))
        site.wait("ling writes alone", lambda: not site.node("ling").run("totemctl", "files", "mkdir", "/alone")[0])
        site.shell("ling", "totemctl firewall disable")
        assert site.has_open(ALL, ["ling"])
