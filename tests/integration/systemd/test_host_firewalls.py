"""A cluster on hosts with Debian's firewalld and ufw, whose ports are opened only by typing the printed advice."""

import re

import pytest

from totemd_lab.booted import NETWORK, BootedCluster

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(600)]

TOOLS = {"hake": "firewall-cmd", "ling": "ufw"}
FLOATING = NETWORK.format(50)
UNITS = {"page.service": "[Service]\nExecStart=/usr/bin/python3 -m http.server --directory /srv 8080\n"}
# These hosts do not read /lib/systemd/system.
START_FIREWALLD = """\
cp /lib/systemd/system/firewalld.service /lib/systemd/system/dbus.s* /etc/systemd/system
systemctl daemon-reload && systemctl start dbus firewalld && firewall-cmd --get-default-zone"""


def follow(cluster, name, advice):
    """Type the command that `advice` has for this host's firewall."""
    command = re.search(rf"(?:`|run: )({TOOLS[name]} [^`\n]+)", advice)
    assert command, advice
    cluster.shell(name, command[1])


def doctor(cluster, name):
    report = cluster.shell(name, "totemctl doctor --seconds 1", check=False)
    line = re.search(r"(?m)^\w+ +firewall .*(\n +->.*)?", report)
    assert line, report
    return line[0]


def health(cluster):
    return cluster.shell("hake", "totemctl health", check=False)


def is_served(cluster, client):
    return "200 OK" in cluster.shell(client, f"curl -sI --connect-timeout 2 http://{FLOATING}:8080/", check=False)


def test_the_printed_advice_opens_firewalld_and_ufw():
    with BootedCluster(list(TOOLS), UNITS) as cluster:
        for node in cluster.nodes:
            node.add_fuse()
        cluster.node("hake").install("firewalls", "(?!ufw)")
        cluster.node("ling").install("firewalls", "ufw|iptables|libip|libnetfilter|libnf")
        cluster.shell("hake", START_FIREWALLD)
        # A rule that comes after this one would have no effect.
        cluster.shell("ling", f"ufw logging off && ufw deny from {NETWORK.format(0)}/24 && ufw --force enable")
        cluster.shell("hake", f"totemctl cluster create sea --address {NETWORK.format(1)} && systemctl start totemd")
        ticket = cluster.shell("hake", "totemctl cluster invite")

        follow(cluster, "hake", cluster.shell("ling", "totemctl cluster join", ticket, check=False))
        refusal = cluster.shell("ling", "totemctl cluster join", ticket, check=False)
        for name in TOOLS:
            follow(cluster, name, refusal)
        assert "unicast" not in cluster.shell("ling", "totemctl cluster join && totemctl files wait", ticket)
        assert doctor(cluster, "hake").startswith("ok")
        follow(cluster, "ling", doctor(cluster, "ling"))
        assert doctor(cluster, "ling").startswith("ok")

        cluster.shell("hake", f"totemctl service add page --unit page.service --address {FLOATING}/24 --prefer hake")
        assert not is_served(cluster, "ling")
        cluster.wait("health notices the closed port", lambda: "8080/tcp" in health(cluster), 60)
        advice = health(cluster)
        for name in TOOLS:
            follow(cluster, name, advice)
        assert is_served(cluster, "ling")
        cluster.shell("hake", "firewall-cmd --reload")
        cluster.shell("ling", "ufw reload")
        assert is_served(cluster, "ling")
        cluster.wait_for_runner("ling", list(TOOLS))
        cluster.shell("hake", "totemctl service move page ling")
        cluster.wait("ufw admits the client", lambda: is_served(cluster, "hake"))

        # This zone is not the default one, and has none of the rules.
        cluster.shell("hake", "firewall-cmd --zone=work --change-interface=eth0")
        cluster.wait("the ring splits", lambda: len(cluster.node("hake").status()["members"]) == 1)
        follow(cluster, "hake", doctor(cluster, "hake"))
        cluster.wait_for_member("ling", list(TOOLS))
        assert doctor(cluster, "hake").startswith("ok")
