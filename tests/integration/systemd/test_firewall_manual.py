"""The commands of docs/firewall.md, run as printed on booted hosts. A client on the switch judges the ports."""

import json
import re
import shutil
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

import pytest

from totemd_lab import faults
from totemd_lab.booted import HOST_PYTHON, NAMES, NETWORK, ROOT, BootedCluster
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

    def __init__(self, stack, nodes=NAMES, hosts=HOSTS):
        super().__init__(hosts, UNITS)
        stack.enter_context(self)
        self.client = stack.enter_context(closing(Namespace(mounts=())))
        self.bridge.attach(self.client, f"{NETWORK.format(99)}/24")
        for name in hosts:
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
        assert re.search(f"WARNING +firewall_rules .*{name}.*({text})", health), health

    def has_no_trace(self, name):
        traces = "nft list tables; ls -d /var/lib/totemd-firewall /etc/systemd/system/*/totemd-firewall* 2>/dev/null"
        traces += "; ls /run/systemd/system/nftables.service.d 2>/dev/null"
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
    for damage in (
        "systemctl restart nftables",
        "nft flush ruleset; nft -f /etc/nftables.conf",
        "nft flush chain inet totemd totemd_input",
    ):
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
    assert "only root on a node" in site.shell("hake", f'{HOST_PYTHON} -c "{put}"', check=False)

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
    assert site.has_open({WEB, SSH})
    site.shell("tope", "rm /usr/local/sbin/totem* && make -C /lab/source purge")
    assert site.has_open({WEB, SSH})
    site.shell("tope", "sh /var/lib/totemd.purge")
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


# Opens connections until a file exists, and prints how many it tried and how many succeeded.
KNOCK = """
import os, socket, sys
tried = passed = 0
while tried < 100_000 and not os.path.exists(sys.argv[3]):
    with socket.socket() as one:
        one.settimeout(0.001)
        tried, passed = tried + 1, passed + (one.connect_ex((sys.argv[1], int(sys.argv[2]))) == 0)
print(tried, passed)
"""

OVERRIDE = """[Service]
ExecStart=
ExecStart=/etc/nftables.conf
ExecReload=
ExecReload=sh -ec 'nft flush ruleset; sleep 0.1; cat /etc/nftables.conf | /usr/sbin/nft -f -; nft add table own'
"""


def test_no_connection_passes_while_nftables_service_reloads(tmp_path):
    with ExitStack() as stack:
        site, done = Firewalls(stack, NAMES[:1], NAMES[:1]), tmp_path / "done"
        site.type(blocks(PAGE)[0][:-1])
        site.shell("hake", "totemctl firewall enable --timeout 60")
        knock = [sys.executable, "-Sc", KNOCK, site.node("hake").address, str(OTHER), str(done)]
        knocking = stack.enter_context(ThreadPoolExecutor()).submit(run, site.client, knock, timeout_s=200)
        stack.callback(done.touch)
        for verb in ("reload", "restart", "stop", "start", *["reload"] * 10):
            tables = site.shell("hake", f"systemctl {verb} nftables && sleep 0.1 && nft list tables")
            assert ("inet filter" in tables) == (verb != "stop")
        edit = "cd /etc/systemd/system; mkdir nftables.service.d; cat >nftables.service.d/override.conf"
        site.shell("hake", f"{edit}; chmod +x /etc/nftables.conf; systemctl daemon-reload", OVERRIDE)
        for verb in ("reload", "restart") * 3:
            tables = site.shell("hake", f"systemctl {verb} nftables && nft list tables")
            assert ("inet filter" in tables, "ip own" in tables) == (True, verb == "reload")
        done.touch()
        tried, passed = map(int, knocking.result().stdout.split())
        assert (tried > 100, passed) == (True, 0)
        site.shell("hake", "totemctl firewall disable --timeout 60")
        site.wait("nothing is left", lambda: site.has_no_trace("hake"))
        assert site.shell("hake", "systemctl restart nftables && nft list tables") == "table inet filter\n"


def test_nftables_service_works_with_a_forbidden_noexec_or_missing_wrapper():
    with ExitStack() as stack:
        site, state = Firewalls(stack, NAMES[:1], NAMES[:1]), "/var/lib/totemd-firewall"
        site.type(blocks(PAGE)[0][:-1])
        site.shell("hake", f"mkdir {state} && mount -t tmpfs -o noexec none {state}")
        ban = "/etc/systemd/system/run-.service.d"
        site.shell(
            "hake", f"mkdir {ban}; cat >{ban}/a.conf; systemctl daemon-reload", "[Service]\nExecStartPre=false\n"
        )
        assert "totemctl firewall apply" in site.shell("hake", "totemctl firewall enable --timeout 60")
        site.shell("hake", "systemctl reload nftables && totemctl firewall apply")
        assert site.has_open({WEB, SSH}, ["hake"])
        site.shell("hake", f"rm -r {ban} && systemctl daemon-reload && totemctl firewall apply")
        site.shell("hake", "systemctl mask --now totemd-firewall.timer totemd-firewall.service", check=False)
        assert "totemd" in site.shell("hake", "systemctl reload nftables && nft list tables")
        tables = site.shell("hake", f"umount {state} && systemctl restart nftables && nft list tables")
        assert tables == "table inet filter\n"


def test_an_import_leaves_ssh_open_and_its_advice_works():
    with ExitStack() as stack:
        site = Firewalls(stack, NAMES[:1], NAMES[:1])
        ruleset = (ROOT / "examples/firewall/restricted-ssh.nft").read_text().replace("dport 22", f"dport {SSH}")
        site.shell("hake", "totemctl firewall set - && totemctl files backup other.tar", ruleset)
        site.type(blocks(PAGE)[0][:-1])
        assert "wrapper" not in site.shell("hake", "totemctl firewall enable --timeout 60")
        said = site.shell("hake", "totemctl files import --replace other.tar && totemctl firewall apply")
        assert site.has_open({WEB, SSH}, ["hake"])
        site.shell("hake", " && ".join(re.findall("`(.*?)`", said)))
        assert site.has_open(set(), ["hake"])


def test_a_restore_at_another_site_shuts_nobody_out_and_its_advice_works():
    with ExitStack() as stack:
        site, old = Firewalls(stack, NAMES[:1], NAMES), "10.79.0.10"
        site.shell("hake", "ip address add 10.79.0.1/24 dev eth0 && totemctl web enable")
        site.shell("hake", f"totemctl service add shop --address {old}/24 --check tcp://{old}:{WEB} --allow hake")
        site.shell("hake", f"totemctl service add later --address {NETWORK.format(101)}/24 --after shop")
        ruleset = (ROOT / "examples/firewall/restricted-ssh.nft").read_text().replace("dport 22", f"dport {SSH}")
        said = site.shell("hake", "totemctl firewall set - && totemctl firewall enable --timeout 60", ruleset)
        assert said.count("cuts off the web UI") == said.count("cuts off the service shop") == 2
        token = json.loads(site.shell("hake", "totemctl token create robot --role admin --json"))["token"]

        def get(host, path):
            site.shell(host, "totemctl files get /totemd-web/authority.crt >/lab/out/ca")
            return f"curl -fsS -m 30 -H 'Authorization: Bearer {token}' https://{site.node(host).address}:5480/api/v1/{path}"

        site.shell("hake", f"{get('hake', 'backup')} --cacert /lab/out/ca -o /lab/out/backup")
        for name in NAMES[1:]:
            shutil.copy(site.node("hake").out / "backup", site.node(name).out)
        faults.power_off(site, site.node("hake"))

        restore = "totemctl cluster restore /lab/out/backup {}; [ $? = 3 ]"
        said += (output := site.shell("ling", restore.format("--with-tokens --without-firewall"), timeout_s=120))
        (remedy,) = re.findall("`(totemctl service .*?)`", output)
        site.shell("ling", remedy.replace("ADDRESS", NETWORK.format(100)).replace("PREFIX", "24"))
        site.wait("both services run", lambda: site.shell("ling", "totemctl service list").count("running") == 2)
        assert site.has_open(ALL, ["ling"])
        run(site.client, ["sh", "-c", f"{get('ling', 'whoami')} --noproxy '*' --cacert {site.node('ling').out}/ca"])
        faults.power_off(site, site.node("ling"))

        output = site.shell("tope", restore.format("--node-name hake"), timeout_s=120)
        print(said, output)
        assert "The firewall cuts off the web UI" in output
        assert f"these rules were added: tcp dport {SSH} accept" in output
        assert site.has_open({SSH}, ["tope"])
