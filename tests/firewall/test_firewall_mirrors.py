"""What the review says about DRBD's connection. nft compiles the rulesets in throw-away namespaces."""

import pytest

from totemd.firewall.review import Review
from totemd.firewall.ruleset import TABLE, compile_ruleset
from totemd.firewall.traffic import Traffic
from totemd.ha.core.model.reports import Listener, Mirror
from totemd_lab.requirements import require

pytestmark = pytest.mark.root

TRACKED = "ct state established accept"


@pytest.mark.parametrize(
    ("network", "incoming", "outgoing", "effect"),
    [
        ("203.0.113.", TRACKED, "accept", "cuts off"),
        ("2001:db8::", "drop", "drop", "cuts off"),
        ("203.0.113.", f"{TRACKED}; tcp dport 7788 accept", "accept", ""),
        ("203.0.113.", f"{TRACKED}; tcp dport 7788 accept", TRACKED, "cuts off"),
        ("203.0.113.", "tcp dport 7788 accept", "accept", "cuts off"),
        ("203.0.113.", f"{TRACKED}; ip saddr 192.0.2.0/24 tcp dport 7788 accept", "accept", "cuts off"),
        ("203.0.113.", 'iifname "eth1" accept', "accept", "may cut off"),
    ],
)
def test_a_closed_port_is_reported_with_rules_that_open_it(request, network, incoming, outgoing, effect):
    require(request.node)
    mirror = Mirror("r0", "ling", (Listener(f"{network}1", 7788), Listener(f"{network}2", 7788)))

    def review(first_rules):
        chains = ""
        for hook, rules in (("input", incoming), ("output", outgoing)):
            chains += f"chain {hook} {{ type filter hook {hook} priority 0; policy drop\n{first_rules}\n{rules}\n}}\n"
        compiled = compile_ruleset(f"table {TABLE} {{\n{chains}}}".encode(), Traffic())
        return [text for text in Review(compiled, Traffic(), ()).warnings((), [mirror, mirror]) if "DRBD" in text]

    warnings = review("")
    assert len(warnings) == bool(effect)
    for text in warnings:
        assert f"{effect} the mirroring of DRBD resource r0 (TCP 7788)" in text
        assert review(text.split("`")[1]) == []
