"""The ports that pass follow both the running configuration and the one on disk."""

from hypothesis import given
from hypothesis import strategies as st

from totemd.firewall import node
from totemd.firewall.traffic import matches
from totemd.ha.core.documents import decode, encode

PORTS = st.integers(1, 65535)


def test_the_old_and_the_new_ring_port_pass_until_the_daemon_restarts(tmp_path, monkeypatch):
    file = tmp_path / "corosync.conf"
    monkeypatch.setattr(node, "DEFAULT_FILE", str(file))

    @given(PORTS, PORTS, st.booleans())
    def check(old, new, is_input):
        file.write_text(f"totem {{\nversion: 2\ntransport: udpu\ninterface {{\nmcastport: {new}\n}}\n}}\n")
        running = ("totem.transport", "udpu"), ("totem.interface.0.mcastport", str(old))
        saved = decode(node.HostFacts, encode(node.HostFacts(1, running)))
        rules = [each.split() for each in matches(node.local_traffic(saved), is_input=is_input)]
        spans = [[*map(int, words[2].split("-"))] for words in rules if words[:2] == ["udp", "dport"]]
        assert len(spans) == len({old, new})
        for port in (old, new):
            assert any(1 <= low <= port <= high <= 65535 for low, high in spans)

    check()
