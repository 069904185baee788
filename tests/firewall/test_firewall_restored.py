"""A restored ruleset admits the administrator's ssh connection, and nothing else that it did not admit before."""

import socket
from ipaddress import ip_address

import pytest

from totemd.admin.disasters import ssh_access
from totemd.admin.disasters.ssh_access import Login, amended, missing_rules
from totemd.firewall.ruleset import compile_ruleset
from totemd.firewall.traffic import traffic_of

pytestmark = pytest.mark.root

TRAFFIC = traffic_of([{}], (22,))
RESTRICTED = b"""table inet totemd {
    chain early { type filter hook input priority -5; ip saddr != 192.0.2.0/24 tcp dport 22 drop; }
    chain input { type filter hook input priority 0; policy drop; ip saddr 192.0.2.0/24 accept; tcp dport 22 drop; }
}"""
CLOSED = b"table inet totemd { chain input { type filter hook input priority 0; policy drop; }; }"


def login(client):
    return Login(ip_address(client), ip_address("2001:db8::1" if ":" in client else "203.0.113.1"), 22)


KNOWN, MOVED, MOVED_6, STRANGER = map(login, ("192.0.2.7", "198.51.100.7", "2001:db8::7", "198.51.100.8"))


@pytest.mark.parametrize(
    ("ruleset", "present", "is_same_site", "is_changed", "admits_strangers"),
    [
        (CLOSED, [MOVED], False, False, True),
        (CLOSED, [], False, False, True),
        (RESTRICTED, [KNOWN], False, False, False),
        (RESTRICTED, [], True, False, False),
        (RESTRICTED, [KNOWN, MOVED, MOVED_6], True, True, False),
        (RESTRICTED, [], False, True, True),
    ],
)
def test_the_administrator_stays_admitted(ruleset, present, is_same_site, is_changed, admits_strangers):
    compiled = compile_ruleset(ruleset, TRAFFIC)
    rules = missing_rules(compiled, present, is_same_site=is_same_site)
    assert bool(rules) == is_changed
    restored = compile_ruleset(amended(ruleset, compiled, rules), TRAFFIC)
    assert missing_rules(restored, [KNOWN, *present], is_same_site=True) == []
    assert bool(missing_rules(restored, [STRANGER], is_same_site=True)) != admits_strangers


@pytest.mark.parametrize("listening", ["127.0.0.1", "::ffff:127.0.0.1"])
def test_the_logins_are_read_from_the_kernel(listening):
    family = socket.AF_INET6 if ":" in listening else socket.AF_INET
    with socket.create_server((listening, 0), family=family, dualstack_ipv6=":" in listening) as server:
        port = server.getsockname()[1]
        with socket.create_connection(("127.0.0.1", port), source_address=("127.0.0.9", 0)), server.accept()[0]:
            assert ssh_access.logins([port]) == [Login(ip_address("127.0.0.9"), ip_address("127.0.0.1"), port)]
