"""What the doctor makes of the answers of firewalld and ufw. test_host_firewalls.py types its advice."""

import pytest

from totemd.diagnosis.doctor import firewalls
from totemd.diagnosis.finding import found
from totemd.diagnosis.health.service_checks import unreachable_ports
from totemd.firewall.advice import Ports, firewalld_command

RANGES = [Ports("udp", 5404, 5429), Ports("tcp", 5406, 5406)]
ZONES = "internal\n  interfaces: eth1 eth2\npublic (default)\n  interfaces: eth0\nwork\n  sources: 10.1.0.0/24\n"
UFW = "Status: active\n\nTo   Action   From\n--   ------   ----\n"
ALLOWED = "5404:5429/udp   ALLOW   Anywhere\n5406/tcp   ALLOW   Anywhere\n"
DENIED = "Anywhere   DENY   10.0.0.0/8\n"


def commands(monkeypatch, answers, interface="eth0", peer="10.0.0.2"):
    monkeypatch.setattr(firewalls, "_ask", lambda *words: answers.get(words[-1]))
    return {manager.name: manager.command for manager in firewalls.managers(RANGES, interface, [peer], igmp=False)}


@pytest.mark.parametrize(
    ("interface", "peer", "zone"),
    [("eth2", "10.0.0.2", "--zone=internal "), ("eth2", "10.1.0.2", "--zone=work "), ("eth3", "fd00::2", "")],
)
def test_firewalld_opens_the_zone_of_the_peers(monkeypatch, interface, peer, zone):
    options = f"{zone}--add-port=5404-5429/udp --add-port=5406/tcp"
    assert commands(monkeypatch, {"--get-active-zones": ZONES}, interface, peer) == {
        "firewalld": f"firewall-cmd {options} && firewall-cmd --permanent {options}"
    }


@pytest.mark.parametrize(
    ("answers", "is_open"),
    [
        ({"--get-active-zones": "", "--list-all": "  ports: 5406/tcp 5404-5429/udp\n"}, True),
        ({"--get-active-zones": "", "--list-all": "  ports: 5406/tcp\n"}, False),
        ({"--get-active-zones": "", "--list-all": "  target: ACCEPT\n"}, True),
        ({"status": UFW}, False),
        ({"status": UFW + ALLOWED + DENIED}, True),
        ({"status": UFW + DENIED + ALLOWED}, False),
    ],
)
def test_advice_ends_when_the_rules_are_there(monkeypatch, answers, is_open):
    (command,) = commands(monkeypatch, answers).values()
    assert bool(command) != is_open


def test_inactive_firewalls_get_no_advice(monkeypatch):
    assert commands(monkeypatch, {"status": "Status: inactive\n"}) == {}


def test_advice_for_a_service_opens_all_its_ports():
    ports = unreachable_ports("connections to 10.0.0.9 fail on TCP port 80, 443 (timed out)")
    remedy = found("services.unreachable", (2,), service="web", owner=1, text="", warning="w", ports=ports).remedy
    assert "`firewall-cmd --add-port=80/tcp --add-port=443/tcp && " in remedy
    assert "443/tcp`)" in remedy.partition("`ufw ")[2]


def test_firewalld_gets_ports_and_protocols_in_separate_calls():
    assert firewalld_command(RANGES[1:], "work", igmp=True).split(" && ") == [
        "firewall-cmd --zone=work --add-port=5406/tcp",
        "firewall-cmd --permanent --zone=work --add-port=5406/tcp",
        "firewall-cmd --zone=work --add-protocol=igmp",
        "firewall-cmd --permanent --zone=work --add-protocol=igmp",
    ]
