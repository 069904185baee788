"""A restored ruleset admits the administrator's ssh connection, and nothing else that it did not admit before."""

import socket
import time
from ipaddress import ip_address

import pytest

from totemd.admin.disasters import restore, ssh_access
from totemd.admin.disasters.backup_file import FORMAT, Manifest, SavedNode, open_backup, write_backup
from totemd.admin.disasters.ssh_access import Login, amended, missing_rules
from totemd.admin.node_files import NodeFiles
from totemd.admin.progress import Progress
from totemd.client import FileEntry
from totemd.files.core.tree import Limits
from totemd.firewall.ruleset import compile_ruleset
from totemd.firewall.shared import ENABLED, RULESET
from totemd.firewall.traffic import traffic_of

pytestmark = pytest.mark.root

TRAFFIC = traffic_of([{}], (22,))
RESTRICTED = b"""table inet totemd {
    chain early { type filter hook input priority -5; ip saddr != 192.0.2.0/24 tcp dport 22 drop; }
    chain input { type filter hook input priority 0; policy drop; ip saddr 192.0.2.0/24 accept; tcp dport 22 drop; }
}"""
CLOSED = b"table inet totemd { chain input { type filter hook input priority 0; policy drop; }; }"
ONE_SERVER = CLOSED.replace(b"drop;", b"drop; ip daddr != 203.0.113.1 tcp dport 22 drop;")
ONE_INTERFACE = CLOSED.replace(b"drop;", b'drop; iifname != "eth9" tcp dport 22 drop;')
FORWARDING = b"table inet totemd { chain routed { type filter hook forward priority 0; tcp dport 22 drop; }; }"


def login(client):
    return Login(ip_address(client), ip_address("2001:db8::1" if ":" in client else "203.0.113.1"), 22)


KNOWN, MOVED, MOVED_6, STRANGER = map(login, ("192.0.2.7", "198.51.100.7", "2001:db8::7", "198.51.100.8"))


@pytest.mark.parametrize(
    ("ruleset", "present", "is_same_site", "is_changed", "admits_strangers"),
    [
        (CLOSED, [MOVED], False, False, True),
        (CLOSED, [], False, False, True),
        (ONE_INTERFACE, [KNOWN, MOVED], True, True, False),
        (FORWARDING, [], False, False, True),
        (ONE_SERVER, [MOVED], True, False, True),
        (ONE_SERVER, [MOVED], False, True, True),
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


def test_a_restore_enables_the_ruleset_that_admits_the_administrator(tmp_path, monkeypatch):
    monkeypatch.setattr(ssh_access, "logins", lambda ports: [MOVED])
    monkeypatch.setattr(restore, "local_traffic", lambda: TRAFFIC)
    configuration = "totem {\n version: 2\n cluster_name: sea\n transport: udpu\n}\n"
    nodes = (SavedNode(1, "hake"),)
    manifest = Manifest("sea", "hake", time.time_ns(), "", configuration, 7, nodes, 5405, "", "", 9, Limits())

    def entry(path, data=None):
        kind = "directory" if data is None else "file"
        return FileEntry(path, kind, 1, len(data or b""), 0o644, "root", "root", 1, 1, None, data)

    entries = [entry("/"), entry(RULESET.rpartition("/")[0]), entry(RULESET, RESTRICTED), entry(ENABLED, b"")]
    with (tmp_path / "backup").open("wb") as out:
        write_backup(out, manifest, entries, FORMAT)
    with open_backup(tmp_path / "backup") as backup:
        operation = restore.Restore(backup, NodeFiles(tmp_path / "corosync.conf", tmp_path, None), Progress(print))
        assert operation.include_firewall().added_rules == (f"ip saddr {MOVED.client} tcp dport 22 accept",)
        written = {"/" + "/".join(item.names): item.read() for item in operation.items}
    assert ENABLED in written
    assert missing_rules(compile_ruleset(written[RULESET], TRAFFIC), [MOVED], is_same_site=False) == []


@pytest.mark.parametrize("listening", ["127.0.0.1", "::ffff:127.0.0.1"])
def test_the_logins_are_read_from_the_kernel(listening):
    family = socket.AF_INET6 if ":" in listening else socket.AF_INET
    with socket.create_server((listening, 0), family=family, dualstack_ipv6=":" in listening) as server:
        port = server.getsockname()[1]
        with socket.create_connection(("127.0.0.1", port), source_address=("127.0.0.9", 0)), server.accept()[0]:
            assert ssh_access.logins([port]) == [Login(ip_address("127.0.0.9"), ip_address("127.0.0.1"), port)]
