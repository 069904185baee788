"""Command-line behaviour of `totemctl cluster`: views, expected votes, waiting for quorum, names, separating."""

import json
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from fake_daemon import SILENCE, STATUS, FakeConnection, FakeDaemon, FakeRefusal, Frame
from totemd.cli import ctl
from totemd.cli import daemon as totemd
from totemd.cli.cluster import status as cluster_status
from totemd.client.blocking import ANSWER_TIMEOUT_S
from totemd.client.records import decode_status
from totemd.presentation.terminal.command_line import Parser

pytestmark = pytest.mark.realtime

Run = Callable[..., int]
CONFIGURATION: Frame = {
    "file": "/etc/corosync/corosync.conf",
    "version": 7,
    "cluster_id": "00112233445566778899aabbccddeeff",
    "transport": "udp",
    "address": "239.192.6.148",
    "port": 5405,
    "sealed": "aes256",
    "joining": [4],
    "after_restart": [],
    "all_at_once": [],
    "is_exposed": False,
    "removed": [{"nodeid": 5, "name": "pike", "version": 6}],
}
MANAGED: Frame = {**STATUS, "configuration": CONFIGURATION, "forced": None}
ALONE: Frame = {
    **MANAGED,
    "quorate": False,
    "votes": {"expected": 3, "highest": 3, "total": 1, "quorum": 2},
    "members": STATUS["members"][:1],
    "flags": [],
}


@pytest.fixture
def daemon(tmp_path: Path) -> Iterator[FakeDaemon]:
    with FakeDaemon(tmp_path / "socket") as daemon:
        daemon.on("status", MANAGED)
        yield daemon


@pytest.fixture
def run(daemon: FakeDaemon) -> Run:
    return lambda *words: ctl.main(["--socket", str(daemon.path), "cluster", *words])


def test_status(run: Run, capsys: pytest.CaptureFixture[str]) -> None:
    assert run("status") == 0
    assert capsys.readouterr().out == (
        "Cluster:        lab (id 00112233445566778899aabbccddeeff)\n"
        "Configuration:  version 7, /etc/corosync/corosync.conf\n"
        "Transport:      udp, 239.192.6.148 port 5405\n"
        "Encryption:     aes256\n"
        "This node:      n1, 192.0.2.1\n"
        "Quorum:         yes: 3 of 3 votes present, 2 needed\n"
        "Ring:           1.9, 3 of 4 nodes\n"
        "                4 s ago: n3 joined\n"
        "Members:        n1, 1 vote, 192.0.2.1 (this node)\n"
        "                n2, 1 vote, 192.0.2.2\n"
        "                n3, 1 vote, 192.0.2.3\n"
        "Versions:       totemd 0.1.0: n1\n"
        "                unknown (corosync): n2, n3\n"
        "Absent:         n4 never seen\n"
        "Health:         WARNING: members failed; see totemctl health\n"
        "                n4 has not been seen since the daemon here started\n"
    )


def test_status_reports_problems(run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    open_ring = {**CONFIGURATION, "cluster_id": None, "sealed": None}
    forced = {"votes": 1, "configured": 3, "seconds_left": 540.2}
    daemon.on("status", {**ALONE, "configuration": open_ring, "forced": forced, "flags": ["WaitForAll"]})
    assert run("status") == 2
    out = capsys.readouterr().out
    assert "Cluster:        lab (not managed: configured by hand)\n" in out
    assert "Encryption:     none: anyone on the network can read and forge packets\n" in out
    assert "Quorum:         NO: 1 of 3 votes present, 2 needed\n" in out
    assert "expected votes forced to 1 instead of 3, for at most 540 s more\n" in out
    assert "options: WaitForAll\n" in out


def test_status_names_the_nodes_that_reject_this_one_and_why(
    run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]
) -> None:
    refusal = {"reason": "removed", "text": "was removed in version 8", "remedy": "join as a new node"}
    daemon.on("status", {**ALONE, "refused_by": [{"nodeid": 2, **refusal}, {"nodeid": 3, **refusal}]})
    assert run("status") == 2
    assert (
        "Refused:        by n2, n3: this node was removed in version 8\n                to do: join as a new node\n"
    ) in capsys.readouterr().out
    assert run("status", "--json") == 2
    assert json.loads(capsys.readouterr().out)["refused_by"][0] == {"nodeid": 2, **refusal}


WARNING = {
    "kind": "nodelist",
    "nodes": [4],
    "text": "node 4 is not in the nodelist of node 2",
    "mentions": [[0, 6, 4], [33, 39, 2]],
}


def test_status_names_what_is_wrong_though_the_ring_works(run, daemon, capsys):
    daemon.on("status", {**MANAGED, "warnings": [WARNING]})
    assert run("status") == 0
    assert "Warning:        n4 is not in the nodelist of n2\n" in capsys.readouterr().out
    assert run("status", "--json") == 0
    assert json.loads(capsys.readouterr().out)["warnings"] == [{**WARNING, "problem": "", "remedy": ""}]


def test_status_reports_configuration_changes(run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    pending = {
        "version": 9,
        "kind": "edit",
        "who": "uid 0 on node 1",
        "what": "longer token",
        "withdrawn": False,
        "prepared": [1],
        "waiting": [2, 3],
        "refused": [],
    }
    version = {
        "version": 7,
        "kind": "edit",
        "who": "x",
        "when": 1,
        "what": "",
        "text": "",
        "digest": "00" * 16,
        "committed_version": 8,
        "confirmed": False,
        "file": "/c",
        "edited": True,
        "problem": "",
        "pending": pending,
    }
    daemon.on("config_show", {**version, "pending": {**pending, "what": "a\x1b[2J", "who": "b\nc"}})
    assert run("status") == 0
    assert r"waiting for n2, n3: a\x1b[2J (b\nc)" in capsys.readouterr().out
    daemon.on("config_show", version)
    assert run("status") == 0
    assert (
        "Configuration:  version 7, /etc/corosync/corosync.conf\n"
        "                version 9 is being decided, waiting for n2, n3: longer token (uid 0 on n1)\n"
        "                the ring had no quorum after the change to configuration version 8, "
        "so this node rolled back to version 7\n"
        "                any manual edits of /c are not applied: see totemctl cluster config diff\n"
    ) in capsys.readouterr().out
    assert run("status", "--json") == 0
    found = json.loads(capsys.readouterr().out)["replication"]
    assert found["pending"]["waiting"] == [2, 3]
    assert found["edited"] is True


def test_status_json(run: Run, capsys: pytest.CaptureFixture[str]) -> None:
    assert run("status", "--json") == 0
    found = json.loads(capsys.readouterr().out)
    assert found["configuration"] == CONFIGURATION
    assert found["forced"] is None
    assert found["quorate"] is True


def test_status_of_a_daemon_that_does_not_run(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert ctl.main(["--socket", str(tmp_path / "none"), "cluster", "status"]) == 1
    assert capsys.readouterr().err.count("\n") == 1


def test_compatible_status_matches_pvecm() -> None:
    """Labels of the first block fill 17 columns and a blank, the others 18."""
    text = cluster_status.compat_text(decode_status(MANAGED), "Sat Feb  3 04:05:06 2024")
    assert text == (
        "Cluster information\n"
        "-------------------\n"
        "Name:             lab\n"
        "Config Version:   7\n"
        "Transport:        udp\n"
        "Secure auth:      on\n"
        "\n"
        "Quorum information\n"
        "------------------\n"
        "Date:             Sat Feb  3 04:05:06 2024\n"
        "Quorum provider:  corosync_votequorum\n"
        "Nodes:            3\n"
        "Node ID:          0x00000001\n"
        "Ring ID:          1.9\n"
        "Quorate:          Yes\n"
        "\n"
        "Votequorum information\n"
        "----------------------\n"
        "Expected votes:   3\n"
        "Highest expected: 3\n"
        "Total votes:      3\n"
        "Quorum:           2  \n"
        "Flags:            Quorate \n"
        "\n"
        "Membership information\n"
        "----------------------\n"
        "    Nodeid      Votes Name\n"
        "0x00000001          1 192.0.2.1 (local)\n"
        "0x00000002          1 192.0.2.2\n"
        "0x00000003          1 192.0.2.3\n"
    )


def test_nodes(run: Run, capsys: pytest.CaptureFixture[str]) -> None:
    assert run("nodes") == 0
    assert "n4" not in capsys.readouterr().out
    assert run("nodes", "--all") == 0
    assert capsys.readouterr().out.splitlines()[4:] == [
        "         4          1    joining 192.0.2.4       n4",
        "         5          0    removed -               pike (in version 6)",
    ]
    assert run("nodes", "--all", "--json") == 0
    found = json.loads(capsys.readouterr().out)
    assert [(node["name"], node["state"]) for node in found["nodes"]][2:] == [("n3", "member"), ("n4", "joining")]
    assert found["removed"] == CONFIGURATION["removed"]


def test_nodes_shows_versions(run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    nodes = [
        {"nodeid": 1, "name": "n1", "local": True, "state": "member", "version": "0.2.0"},
        {"nodeid": 2, "name": "n2", "local": False, "state": "member", "version": "0.3.1"},
        {"nodeid": 3, "name": "n3", "local": False, "state": "dead"},
    ]
    daemon.on("nodes", {"nodes": [{**node, "address": "192.0.2.1", "votes": 1} for node in nodes]})
    daemon.on("status", {**STATUS, "version": "0.2.0", "configuration": CONFIGURATION})
    expected = [
        "    Nodeid      Votes      State Version         Name",
        "         1          1     member 0.2.0           n1 (local)",
        "         2          1     member 0.3.1           n2",
        "         3          1     absent unknown         n3",
        "         5          0    removed -               pike (in version 6)",
    ]
    assert run("nodes", "--versions") == 0
    assert capsys.readouterr().out.splitlines() == expected[:3]
    assert run("nodes", "--versions", "--all") == 0
    assert capsys.readouterr().out.splitlines() == expected


# --- expected votes


def test_expected_without_yes_is_a_dry_run(run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    daemon.on("status", ALONE)
    assert run("expected", "1") == 0
    out = capsys.readouterr().out
    assert "1 vote present. With the configured expected votes (3), quorum needs 2." in out
    assert "With expected votes set to 1, it needs 1." in out
    assert "RISK" in out
    assert "  n4, 1 vote, 192.0.2.4\n" in out
    assert "10 minutes" in out
    assert "Nothing was changed." in out
    assert "force_expected" not in [name for name, _ in daemon.seen]


def test_expected_with_a_yes(run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    daemon.on("status", ALONE)
    daemon.on("force_expected", {})
    assert run("expected", "1", "--yes", "--for", "90") == 0
    assert ("force_expected", {"votes": 1, "seconds": 90, "yes": True}) in daemon.seen
    assert "Done: expected votes are set to 1 on all current members for up to 90 s." in capsys.readouterr().out
    assert run("expected", "2", "--json") == 0
    found = json.loads(capsys.readouterr().out)
    assert found["done"] is False
    assert found["risk"] is True
    assert [node["name"] for node in found["absent"]] == ["n4"]


def test_suggested_command_keeps_the_requested_duration(run, daemon, capsys):
    assert run("expected", "4", "--for", "1h") == 0
    out = capsys.readouterr().out
    assert "The override ends after 1 hour," in out
    assert "totemctl cluster expected 4 --for 3600 --yes" in out
    # The daemon would treat this duration as zero.
    assert run("expected", "4", "--for", "0.5") == 64


def test_raising_expected_votes_also_needs_yes(run, daemon, capsys):
    daemon.on("force_expected", {})
    assert run("expected", "4") == 0
    assert "Nothing was changed. To proceed: totemctl cluster expected 4 --yes" in capsys.readouterr().out
    assert "force_expected" not in [name for name, _ in daemon.seen]
    assert run("expected", "4", "--yes") == 0
    assert ("force_expected", {"votes": 4, "seconds": 600, "yes": True}) in daemon.seen


def test_expected_votes_that_would_cost_quorum_are_refused(run, daemon, capsys):
    assert run("expected", "9") == 1
    assert "to 9: quorum would need 5 votes and would be lost, with only 3 votes present" in capsys.readouterr().err
    assert "force_expected" not in [name for name, _ in daemon.seen]


def test_expected_below_the_votes_present_is_refused(run: Run, capsys: pytest.CaptureFixture[str]) -> None:
    assert run("expected", "2", "--yes") == 1
    assert "3 votes present: fewer cannot be expected" in capsys.readouterr().err


def test_expected_is_compared_with_what_is_configured(
    run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]
) -> None:
    """A second override must not mistake the first for the configured value."""
    forced = {"votes": 1, "configured": 3, "seconds_left": 9.0}
    daemon.on("status", {**ALONE, "votes": {**ALONE["votes"], "expected": 1}, "forced": forced})
    assert run("expected", "2") == 0
    assert "configured expected votes (3)" in capsys.readouterr().out


# --- waiting for quorum


def track(daemon: FakeDaemon) -> None:
    daemon.handlers["track"] = lambda connection, ident, arguments: {"membership": None, "quorum": None}


def test_wait_quorum_returns_at_once_if_quorate(run: Run, daemon: FakeDaemon) -> None:
    track(daemon)
    assert run("wait-quorum") == 0


def test_wait_quorum_times_out(run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    track(daemon)
    daemon.on("status", ALONE)
    assert run("wait-quorum", "--timeout", "0.1") == 2
    error = capsys.readouterr().err
    assert "waiting for quorum: 1 of 3 votes are present, 2 are needed" in error
    assert "no quorum within 0.1 s" in error


def test_wait_quorum_reacts_to_quorum_events(run: Run, daemon: FakeDaemon) -> None:
    """The command does not rely on polling alone, and ignores a quorum verdict during synchronization."""
    ring = {"rep": 1, "seq": 13, "id": "1.d"}
    verdict = {"quorate": True, "ring": ring, "expected_votes": 3, "total_votes": 3, "quorum": 2, "nodes": []}
    answers = [ALONE, {**MANAGED, "syncing": True}, MANAGED]

    def status(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        if len(answers) > 1:
            for event in ("quorum",):
                threading.Timer(0.05, connection.event, (daemon_track[0], event, verdict)).start()
            return answers.pop(0)
        return answers[0]

    daemon_track = [0]

    def tracked(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        daemon_track[0] = ident
        return {"membership": None, "quorum": None}

    daemon.handlers.update(status=status, track=tracked)
    # Polling alone would time out after 20 s.
    assert run("wait-quorum", "--timeout", "20") == 0
    assert answers == [MANAGED]


def test_wait_quorum_waits_for_a_late_daemon_then_execs_the_command(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "totemd.cli.ctl", "--socket", str(tmp_path / "socket"), "cluster", "wait-quorum"]
    script = f"open({str(tmp_path / 'ran')!r}, 'w').close(); import sys; sys.exit(7)"
    waiting = subprocess.Popen(
        [*command, "--", sys.executable, "-c", script, "--json"], stderr=subprocess.PIPE, text=True
    )
    try:
        assert waiting.stderr is not None
        assert "waiting for the daemon" in waiting.stderr.readline()
        assert not (tmp_path / "ran").exists()
        with FakeDaemon(tmp_path / "socket") as daemon:
            track(daemon)
            assert waiting.wait(20) == 7
        assert (tmp_path / "ran").exists()
    finally:
        waiting.kill()
        waiting.wait()
        assert waiting.stderr is not None
        waiting.stderr.close()


def test_the_command_gets_default_signal_dispositions(daemon: FakeDaemon) -> None:
    track(daemon)
    words = ["--socket", str(daemon.path), "cluster", "wait-quorum", "--", "grep", "SigIgn", "/proc/self/status"]
    done = subprocess.run(
        [sys.executable, "-m", "totemd.cli.ctl", *words], capture_output=True, text=True, check=True, timeout=60
    )
    ignored = int(done.stdout.split()[1], 16)
    assert not ignored & (1 << (signal.SIGPIPE - 1) | 1 << (signal.SIGXFSZ - 1))


def test_wait_quorum_json(run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    track(daemon)
    assert run("--json", "wait-quorum") == 0
    assert json.loads(capsys.readouterr().out) == {"quorate": True}
    daemon.on("status", ALONE)
    assert run("--json", "wait-quorum", "--timeout", "0.1", "--", "true") == 2
    assert json.loads(capsys.readouterr().out) == {"quorate": False}


@pytest.mark.slow
def test_wait_quorum_times_out_on_a_hung_daemon(run: Run, daemon: FakeDaemon) -> None:
    daemon.handlers["track"] = lambda connection, ident, arguments: SILENCE
    begun = time.monotonic()
    assert run("wait-quorum", "--timeout", "1") == 2
    assert time.monotonic() - begun < ANSWER_TIMEOUT_S


def test_wait_quorum_does_not_wait_for_permission(
    run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]
) -> None:
    daemon.on("track", FakeRefusal("access", "uid 7 may not"))
    assert run("wait-quorum", "--timeout", "20") == 1
    assert "uid 7 may not" in capsys.readouterr().err


def test_wait_quorum_for_a_command_that_is_not_there(
    run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]
) -> None:
    track(daemon)
    assert run("wait-quorum", "--", "/nonexistent/command") == 1
    assert "cannot run '/nonexistent/command'" in capsys.readouterr().err
    assert signal.getsignal(signal.SIGPIPE) == signal.SIG_IGN


def test_wait_quorum_for_a_command_that_is_empty(run: Run, capsys: pytest.CaptureFixture[str]) -> None:
    """The command fails before it waits: this daemon has no `track` handler."""
    assert run("wait-quorum", "--", "") == 64
    assert "the command to run is empty" in capsys.readouterr().err


# --- names


@pytest.mark.parametrize(
    ("name", "ipv4", "ipv6"),
    [
        ("test", "239.192.6.148", "ff15::68e"),
        ("testcluster", "239.192.123.175", "ff15::7b34"),
        ("prod-central", "239.192.211.42", None),
        ("cloud", "239.192.12.166", None),
        ("sea", "239.192.2.249", None),
        ("cluster1", "239.192.104.2", None),
        ("cluster2", "239.192.104.3", None),
        ("totem", "239.192.13.204", None),
        ("a", "239.192.0.97", None),
        ("A" * 15, "239.192.127.63", None),
    ],
)
def test_multicast_addresses_of_names(
    name: str, ipv4: str, ipv6: str | None, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    assert ctl.main(["cluster", "mcast-addr", name, "--config", str(tmp_path / "none")]) == 0
    first, second = capsys.readouterr().out.splitlines()
    assert first == ipv4
    assert ipv6 in (None, second)


def test_names_that_collide(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    configuration = tmp_path / "corosync.conf"
    configuration.write_text("totem {\n cluster_name: ba\n}\n")
    where = ("--config", str(configuration))
    assert ctl.main(["cluster", "mcast-addr", "ac", *where]) == 1
    assert "'ac' and 'ba' have the same multicast address" in capsys.readouterr().err
    assert ctl.main(["cluster", "mcast-addr", "sea", "cloud", *where, "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["collisions"] == []
    assert ctl.main(["cluster", "mcast-addr", "ba", *where]) == 0


# --- separating


@pytest.fixture
def node(tmp_path: Path) -> tuple[str, ...]:
    """A node's files, and the options that name them."""
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc" / "corosync.conf").write_text(
        f"totem {{\n cluster_name: sea\n keyfile: {tmp_path}/etc/authkey\n}}\n"
    )
    (tmp_path / "etc" / "authkey").write_bytes(b"secret" * 10)
    (tmp_path / "state" / "changes").mkdir(parents=True)
    (tmp_path / "state" / "changes" / "committed").write_bytes(b"1")
    (tmp_path / "state" / "ringid_1").write_bytes(b"2")
    files = ("--config", f"{tmp_path}/etc/corosync.conf", "--state-dir", f"{tmp_path}/state")
    return ("--socket", f"{tmp_path}/socket", "cluster", "separate", *files)


def files_below(path: Path) -> set[str]:
    return {str(found.relative_to(path)) for found in path.rglob("*") if found.is_file()}


def test_separate_needs_confirmation(node: tuple[str, ...], tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    before = files_below(tmp_path)
    assert ctl.main([*node]) == 0
    out = capsys.readouterr().out
    assert "To leave sea" in out
    # Without these options, the suggested command would separate a different node.
    assert f"Nothing was changed. To proceed: totemctl cluster {' '.join(node[3:])} --yes" in out
    assert files_below(tmp_path) == before


def test_separate_moves_all_cluster_files_aside(
    node: tuple[str, ...], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert ctl.main([*node, "--i-know", "--json"]) == 0
    found = json.loads(capsys.readouterr().out)
    assert found["done"] is True
    aside = Path(found["aside"])
    assert files_below(aside) == {"corosync.conf", "authkey", "changes/committed", "ringid_1"}
    assert aside.stat().st_mode & 0o777 == 0o700
    assert files_below(tmp_path) == {str((aside / name).relative_to(tmp_path)) for name in files_below(aside)}
    assert ctl.main([*node, "--yes"]) == 1
    assert "nothing to move aside" in capsys.readouterr().err


def test_separate_finds_the_key_that_the_daemon_was_given(node, tmp_path, capsys):
    conf, own = tmp_path / "etc" / "corosync.conf", tmp_path / "own key"
    conf.write_text(conf.read_text().replace("totem {", "totem {\n crypto_cipher: aes256"))
    (tmp_path / "etc" / "authkey").rename(own)
    assert ctl.main([*node]) == 0
    assert f"There is no key file {tmp_path}/etc/authkey. If the daemon is started with" in capsys.readouterr().out
    assert ctl.main([*node, "--keyfile", str(own)]) == 0
    out = capsys.readouterr().out
    assert "There is no key" not in out
    assert f"--keyfile '{own}' --yes" in out
    assert ctl.main([*node, "--keyfile", str(own), "--yes"]) == 0
    assert not own.exists()
    assert list(tmp_path.glob("state/separated-*/own key"))


def test_separate_refuses_while_the_daemon_runs(
    node: tuple[str, ...], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    before = files_below(tmp_path)
    with FakeDaemon(tmp_path / "socket"):
        assert ctl.main([*node, "--i-know"]) == 1
    assert "stop it first" in capsys.readouterr().err
    assert files_below(tmp_path) == before


# --- the command group


def test_status_does_not_import_the_cluster_commands() -> None:
    """Monitoring calls `totemctl status` often."""
    program = (
        "import sys; from totemd.cli import ctl\n"
        "ctl.main(['--socket', '/nonexistent', 'status'])\n"
        "print(sorted(name for name in sys.modules if name.startswith('totemd.cli.cluster')))"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout == "[]\n"


def test_every_command_has_a_function() -> None:
    """Targets are strings that are imported only on use."""
    from importlib import import_module

    for words, parser in walk(ctl.build_parser()):
        target = parser.get_default("target")
        if target is not None:
            module, _, function = target.partition(":")
            assert callable(getattr(import_module(f"totemd.{module}"), function)), words


def walk(parser: Parser, words: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Parser]]:
    yield words, parser
    for action in parser._actions:
        if isinstance(action.choices, dict):
            for name, child in action.choices.items():
                yield from walk(child, (*words, name))


@pytest.mark.parametrize(("transport", "told"), [("udp", 1), ("udpu", 0)])
def test_create_on_an_ipv6_only_host(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], transport: str, told: int
) -> None:
    files = ["--config", f"{tmp_path}/c", "--state-dir", f"{tmp_path}/s"]
    words = ["create", "sea", "--address", "::1", "--transport", transport, "--dry-run", *files]
    assert ctl.main(["cluster", *words]) == 0
    shown = capsys.readouterr().out
    assert shown.count("    ip_version: ipv6\n") == told
    assert "ring0_addr: ::1\n" in shown


STOCK = """\
# Please read the corosync.conf.5 manual page
totem {
	version: 2
	cluster_name: debian
	crypto_cipher: none
	crypto_hash: none
}
quorum {
	provider: corosync_votequorum
}
nodelist {
	node {
		name: node1
		nodeid: 1
		ring0_addr: 127.0.0.1
	}
}
"""
"""An abridged version of Debian's default corosync.conf."""


def test_create_replaces_a_file_that_came_with_a_package(tmp_path, capsys):
    conf = tmp_path / "corosync.conf"
    files = ["--config", str(conf), "--state-dir", f"{tmp_path}/s", "--keyfile", f"{tmp_path}/k"]
    words = ["cluster", "create", "sea", "--address", "127.9.8.1", "--transport", "udpu", *files]
    for own in ("transport: udpu", "interface {\n\t\tmcastport: 5405\n\t}"):
        conf.write_text(STOCK.replace("version: 2", f"version: 2\n\t{own}"))
        assert ctl.main(words) == 1
        assert "this host is already a node" in capsys.readouterr().err
    conf.write_text(STOCK)
    assert ctl.main(words) == 0
    assert "cluster_name: sea" in conf.read_text()
    assert (tmp_path / "corosync.conf.package").read_text() == STOCK
    conf.write_text(STOCK)
    assert ctl.main(words) == 1
    assert "found a key" in capsys.readouterr().err


def test_a_failed_create_leaves_no_node_state(tmp_path, capsys):
    (tmp_path / "full").write_text("no directory")
    words = [
        "cluster",
        "create",
        "sea",
        "--address",
        "127.9.8.1",
        "--transport",
        "udpu",
        "--state-dir",
        f"{tmp_path}/s",
    ]
    conf, key = ["--config", f"{tmp_path}/c"], ["--keyfile", f"{tmp_path}/k"]
    assert ctl.main([*words, *conf, "--keyfile", f"{tmp_path}/full/k"]) == 1
    assert ctl.main([*words, *key, "--config", f"{tmp_path}/full/c"]) == 1
    assert capsys.readouterr().err.count(f"cannot create {tmp_path}/full: ") == 2
    assert ctl.main([*words, *conf, *key]) == 0


@pytest.mark.parametrize("text", [None, STOCK])
def test_daemon_without_a_cluster_explains_how_to_create_one(tmp_path, capsys, text):
    if text is not None:
        (tmp_path / "corosync.conf").write_text(text)
    files = ["-c", f"{tmp_path}/corosync.conf", "--state-dir", f"{tmp_path}/state"]
    assert totemd.main(["-t", *files]) == 1
    # The unit restarts the daemon after exit status 1, but not after 64.
    assert totemd.main(files) == (1 if text is None else 64)
    assert (
        "To set up a cluster, run totemctl cluster create NAME on the first host and totemctl cluster join"
        in capsys.readouterr().err
    )
