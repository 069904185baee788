"""The ports that pass follow both the running configuration and the one on disk."""

from itertools import count

from hypothesis import given
from hypothesis import strategies as st

from totemd.documents import decode, encode
from totemd.files.core.state import State
from totemd.files.core.tree import Rights
from totemd.firewall import node, shared
from totemd.firewall.traffic import matches
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.paths import DEFINITIONS, ROOT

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


def test_of_all_changes_to_a_service_only_a_new_migration_network_updates_the_firewall(tmp_path):
    state = State()
    versions = count(10)
    for path in (shared.ROOT, ROOT, DEFINITIONS):
        state.tree.make_directory(path, next(versions), 0, Rights(0o755))
    state.tree.put(shared.ENABLED, b"", next(versions), 0, Rights(0o644), if_version=None)
    flag = shared.ChangeFlag(state, tmp_path)
    for network, is_flagged in (("", False), ("1/99", False), ("fd00::/64", True), ("fd00::/64", False), ("", True)):
        (tmp_path / shared.FLAG).unlink(missing_ok=True)
        data = encode(Definition(Resources(), migration_network=network))
        state.tree.put(f"{DEFINITIONS}/vm", data, next(versions), 0, Rights(0o644), if_version=None)
        flag.update()
        assert (tmp_path / shared.FLAG).exists() == is_flagged
