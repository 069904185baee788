"""`totemctl cluster join`: the files it writes, what a failed attempt leaves, and what it refuses."""

import json
import signal
from dataclasses import replace
from math import inf
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock

import pytest

from fake_daemon import STATUS, FakeDaemon
from totemd.admin.inviter import JoinFailed
from totemd.cli import ctl
from totemd.cli.cluster import join as cluster_join
from totemd.cli.cluster.files import NodeFiles
from totemd.client.errors import Refused
from totemd.managed.join.joiner import Finish, Joiner, Send, Store
from totemd.managed.join.messages import Report, Reservation
from totemd.presentation.terminal.command import CommandError
from totemd.seal.keys import KeyRing
from worlds.joining_world import World, identity, loaded, new_text

pytestmark = pytest.mark.realtime


def files_in(directory: Path, keyfile: str | None = None) -> NodeFiles:
    return NodeFiles(directory / "corosync.conf", directory / "state", keyfile)


def configuration(totem: str = "", more: str = "") -> Any:
    return loaded(new_text().replace("totem {", f"totem {{\n{totem}", 1) + more)


@pytest.mark.parametrize(
    ("totem", "more", "told"),
    [
        ("  keyfile: /root/.ssh/authorized_keys", "", "with --keyfile /root/.ssh/authorized_keys"),
        ("", "system {\n  state_dir: /etc/cron.d\n}\n", "with --state-dir /etc/cron.d"),
        ("", "logging {\n  to_logfile: yes\n  logfile: /etc/cron.d/x\n}\n", "its log in /etc/cron.d/x"),
        ("", "logging {\n  to_logfile: yes\n  logfile: /var/log/../../etc/x\n}\n", "its log in"),
    ],
)
def test_a_received_configuration_cannot_choose_paths_to_write(
    tmp_path: Path, totem: str, more: str, told: str
) -> None:
    with pytest.raises(CommandError, match="nothing was written") as caught:
        files_in(tmp_path).check_paths(configuration(totem, more), state_dir_given=False)
    assert told in str(caught.value)


def test_the_operator_may_allow_custom_paths(tmp_path: Path) -> None:
    logging = "logging {\n  to_logfile: yes\n  logfile: /var/log/a/b\n}\n"
    given = configuration("  keyfile: /srv/key", "system {\n  state_dir: /srv/s\n}\n" + logging)
    files_in(tmp_path, str(tmp_path / "key")).check_paths(given, state_dir_given=True)


def test_received_keys_are_reserialized_before_writing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The received bytes must not be written verbatim: any 32 bytes or more parse as a key."""
    raw = b"* * * * * root touch /tmp/owned #" + b"x" * 95
    world = World()
    files = files_in(tmp_path, str(tmp_path / "key"))
    monkeypatch.setattr(files, "check_text", lambda text, node: configuration())
    arguments: Any = SimpleNamespace(state_dir=str(tmp_path / "state"))
    attempt = cluster_join._Attempt(arguments, world.issue(), identity(2), "n2", files)
    attempt._store(Store(Reservation(1, world.record(), raw, 300)))
    assert raw not in (tmp_path / "key").read_bytes()
    assert KeyRing.parse((tmp_path / "key").read_bytes()).sending == KeyRing.parse(raw).sending


def test_a_join_resumes_only_for_the_same_cluster(tmp_path: Path) -> None:
    key = str(tmp_path / "key")
    files = files_in(tmp_path, key)
    assert not files.has_begun("sea")
    files.begin_joining(identity(2), "sea")
    assert files.has_begun("sea")
    assert not files.has_begun("lake")
    # A different key file, which has not been checked for existing content.
    other = files_in(tmp_path, str(tmp_path / "other"))
    assert other.has_begun("sea")
    other.key.write_bytes(b"mine")
    assert not other.has_begun("sea")


class _FailingAttempt:
    def __init__(self, files: NodeFiles, *, reported: bool) -> None:
        self.files = files
        self.reported = reported

    def run(self) -> None:
        raise JoinFailed("cannot reach the member")


@pytest.mark.parametrize("reported", [False, True])
def test_identity_is_kept_if_the_node_may_already_be_listed(tmp_path: Path, reported: bool) -> None:
    files = files_in(tmp_path)
    files.begin_joining(identity(2), "sea")
    attempt: Any = _FailingAttempt(files, reported=reported)
    with pytest.raises(JoinFailed), cluster_join._undone_unless_listed(attempt, begun=False):
        cluster_join._join_in_time(attempt, 0.0)
    assert files.identity.exists() == reported


def test_node_may_be_listed_once_it_has_reported_success(tmp_path: Path) -> None:
    world = World()
    ticket = world.issue()
    arguments: Any = SimpleNamespace()
    attempt = cluster_join._Attempt(arguments, ticket, identity(2), "n2", files_in(tmp_path))
    connection: Any = SimpleNamespace(sendall=lambda data: None)
    joiner = Joiner(ticket, identity(2), name="n2", address="192.0.2.2", votes=1, nodeid=None)
    for message, reported in ((Report(("problem",)), False), (Report(()), True)):
        attempt._perform(connection, joiner, Send(message), "192.0.2.2", [])
        assert attempt.reported == reported


@pytest.mark.parametrize(
    ("words", "told"),
    [(("--address", "ling.example"), "is not an IP address"), (("--votes", "3000000000"), "at most 1 vote,")],
)
def test_invalid_join_options_are_usage_errors(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], words: tuple[str, ...], told: str
) -> None:
    where = ["--config", f"{tmp_path}/c", "--state-dir", f"{tmp_path}/s", "--keyfile", f"{tmp_path}/k"]
    text = World().issue().to_text()
    assert ctl.main(["--socket", f"{tmp_path}/socket", "cluster", "join", text, *words, *where]) == 64
    assert told in capsys.readouterr().err
    assert not (tmp_path / "s").exists()


def test_a_running_daemon_of_another_cluster_fails_the_join(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    ticket = World().issue()
    files_in(tmp_path, str(tmp_path / "k")).begin_joining(identity(2), ticket.cluster)
    monkeypatch.setattr(cluster_join, "_running_node", lambda arguments: (2, "lake"))
    where = ["--config", f"{tmp_path}/corosync.conf", "--state-dir", f"{tmp_path}/state", "--keyfile", f"{tmp_path}/k"]
    assert ctl.main(["--socket", f"{tmp_path}/socket", "cluster", "join", ticket.to_text(), *where]) == 1
    assert 'runs a daemon of cluster "lake"' in capsys.readouterr().err


def interrupt(*_):
    raise KeyboardInterrupt


@pytest.mark.parametrize(
    ("number", "reported", "told"),
    [
        (signal.SIGINT, False, "this host was not added to the cluster"),
        (signal.SIGTERM, False, "this host was not added to the cluster"),
        (signal.SIGHUP, True, "To resume, run totemctl cluster join with the same ticket (without --replace)"),
    ],
)
def test_an_interrupted_join_reports_its_remaining_state(tmp_path, monkeypatch, capsys, number, reported, told):
    def run(attempt):
        attempt.reported = reported
        signal.raise_signal(number)

    monkeypatch.setattr(cluster_join._Attempt, "run", run)
    where = ["--config", f"{tmp_path}/corosync.conf", "--state-dir", f"{tmp_path}/state", "--keyfile", f"{tmp_path}/k"]
    ticket = World().issue().to_text()
    assert ctl.main(["--socket", f"{tmp_path}/socket", "cluster", "join", ticket, *where]) == 128 + number
    said = capsys.readouterr().err
    assert "totemctl: interrupted; " in said
    assert told in said
    # A leftover identity would make this host look like a node, and block `create` or another join.
    assert (tmp_path / "state" / "identity").exists() == reported
    assert ctl.main(["--json", "cluster", "join", ticket, "--socket", f"{tmp_path}/socket", *where]) == 128 + number
    error = json.loads(capsys.readouterr().err)
    assert error["code"] == 128 + number
    assert told in error["error"]


def test_a_join_killed_early_leaves_no_node(tmp_path, capsys):
    """Simulates a join that had no chance to clean up, as after a power failure."""
    files = files_in(tmp_path, str(tmp_path / "k"))
    where = ["--config", f"{tmp_path}/corosync.conf", "--state-dir", f"{tmp_path}/state", "--keyfile", f"{tmp_path}/k"]
    files.begin_joining(identity(2), "lake")
    ticket = replace(World().issue(), contacts=(("127.0.0.1", 1),), expires=1_000_000)
    assert ctl.main(["--socket", f"{tmp_path}/socket", "cluster", "join", ticket.to_text(), *where]) == 1
    assert "this ticket has expired" in capsys.readouterr().err
    files.begin_joining(identity(2), "sea")
    assert ctl.main(["cluster", "create", "sea", "--address", "127.9.8.1", "--transport", "udpu", *where]) == 0
    # A resumed join must not overwrite the created cluster.
    assert not files.has_begun("sea")


def test_join_warns_that_a_running_daemon_still_becomes_a_member(tmp_path, monkeypatch, capsys):
    ticket = World().issue()
    files_in(tmp_path, str(tmp_path / "k")).begin_joining(identity(2), ticket.cluster)
    monkeypatch.setattr(cluster_join, "_running_node", lambda arguments: (2, ticket.cluster))
    monkeypatch.setattr(cluster_join, "_wait_until_counted", interrupt)
    where = ["--config", f"{tmp_path}/corosync.conf", "--state-dir", f"{tmp_path}/state", "--keyfile", f"{tmp_path}/k"]
    assert ctl.main(["--socket", f"{tmp_path}/socket", "cluster", "join", ticket.to_text(), *where]) == 130
    assert "will finish joining the cluster. To undo, run totemctl cluster leave" in capsys.readouterr().err


def test_a_join_is_unfinished_until_the_host_has_its_guards(tmp_path, monkeypatch, capsys):
    ticket = World().issue()
    files = files_in(tmp_path, str(tmp_path / "k"))
    files.begin_joining(identity(2), ticket.cluster)
    session = MagicMock()
    session.__enter__.return_value = session
    unguarded_on = session.services.view.return_value.unguarded_on
    monkeypatch.setattr(cluster_join, "_running_node", lambda arguments: (2, ticket.cluster))
    monkeypatch.setattr(cluster_join, "_wait_until_counted", lambda *_: None)
    monkeypatch.setattr(cluster_join, "expects_runner", lambda socket: True)
    monkeypatch.setattr(cluster_join.replica_setup, "is_switched_on", lambda: True)
    monkeypatch.setattr(cluster_join, "local_session", lambda arguments: session)
    monkeypatch.setattr(cluster_join, "GUARDS_MIN_S", 0)
    where = ["--config", f"{tmp_path}/corosync.conf", "--state-dir", f"{tmp_path}/state", "--keyfile", f"{tmp_path}/k"]
    words = ["--socket", f"{tmp_path}/socket", "cluster", "join", ticket.to_text(), *where]

    unguarded_on.return_value = ["db", "web"]
    assert ctl.main([*words, "--timeout", "0.01"]) == 1
    assert "totemd-services has not guarded db, web" in capsys.readouterr().err
    assert files.has_begun(ticket.cluster)

    # A replica that has yet to catch up shows no service.
    session.store.barrier.side_effect = [Refused("no_quorum", "catching up"), None, None]
    unguarded_on.side_effect = [["db"], []]
    assert ctl.main(words) == 0
    unguarded_on.assert_called_with(2)
    assert not files.has_begun(ticket.cluster)

    # Files that await a recovery never pass a barrier.
    files.begin_joining(identity(2), ticket.cluster)
    session.store.status.return_value = {"reason": "damaged"}
    session.store.barrier.side_effect = Refused("no_quorum", "read-only")
    unguarded_on.side_effect = [[]]
    assert ctl.main([*words, "--timeout", "0.01"]) == 0


def test_join_stops_waiting_once_the_cluster_has_dropped_the_node(tmp_path, monkeypatch, capsys):
    ticket = World().issue()
    files_in(tmp_path, str(tmp_path / "k")).begin_joining(identity(2), ticket.cluster)
    monkeypatch.setattr(cluster_join, "_running_node", lambda arguments: (2, ticket.cluster))
    where = ["--config", f"{tmp_path}/corosync.conf", "--state-dir", f"{tmp_path}/state", "--keyfile", f"{tmp_path}/k"]
    refusal = {"nodeid": 1, "reason": "unlisted", "text": "node 2 is not in the nodelist", "remedy": "let it join"}
    with FakeDaemon(tmp_path / "socket") as daemon:
        daemon.on("status", {**STATUS, "refused_by": [refusal]})
        assert ctl.main(["--socket", str(daemon.path), "cluster", "join", ticket.to_text(), *where]) == 1
    assert "dropped this host's reservation" in capsys.readouterr().err


def test_join_on_a_member_explains_what_a_ticket_is_for(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(cluster_join, "_running_node", lambda arguments: (2, "sea"))
    where = ["--config", f"{tmp_path}/corosync.conf", "--state-dir", f"{tmp_path}/state", "--keyfile", f"{tmp_path}/k"]
    assert ctl.main(["--socket", f"{tmp_path}/socket", "cluster", "join", World().issue().to_text(), *where]) == 1
    said = capsys.readouterr().err
    assert 'this host is already a node of cluster "sea"' in said
    assert "To join again, run totemctl cluster leave" in said
    assert "then totemctl cluster join --replace" in said


def test_an_expired_ticket_is_reported_at_once(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """The issuing member no longer listens, so the join would otherwise retry for two minutes."""
    ticket = replace(World().issue(), contacts=(("127.0.0.1", 1),), expires=1_000_000)
    where = ["--config", f"{tmp_path}/corosync.conf", "--state-dir", f"{tmp_path}/state", "--keyfile", f"{tmp_path}/k"]
    assert ctl.main(["--socket", f"{tmp_path}/socket", "cluster", "join", ticket.to_text(), *where]) == 1
    said = capsys.readouterr().err
    assert "this ticket has expired: it was valid until 1970-01-12" in said
    assert "trying again" not in said
    assert not (tmp_path / "state" / "identity").exists()


def test_a_retry_is_reported_once_with_its_cause(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    arguments: Any = SimpleNamespace(json=False)
    attempt = cluster_join._Attempt(arguments, World().issue(), identity(2), "n2", files_in(tmp_path))
    outcomes: list[JoinFailed | Finish] = [JoinFailed("no way", again=True) for _ in range(3)]
    outcomes += [JoinFailed("nearly", again=True), Finish(2, 300)]

    def run() -> Finish:
        outcome = outcomes.pop(0)
        if isinstance(outcome, JoinFailed):
            raise outcome
        return outcome

    monkeypatch.setattr(attempt, "run", run)
    monkeypatch.setattr(cluster_join, "RETRY_S", 0.001)
    assert cluster_join._join_in_time(attempt, inf) == Finish(2, 300)
    said = capsys.readouterr().err
    assert said.count("no way\ntrying again") == said.count("nearly\ntrying again") == 1


def test_a_failed_join_with_replace_restores_the_files(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """The machine may be a member whose daemon is stopped."""
    (tmp_path / "corosync.conf").write_text("totem {\n version: 2\n cluster_name: lake\n transport: udpu\n}\n")
    (tmp_path / "k").write_text("key")
    (tmp_path / "state" / "changes").mkdir(parents=True)
    files_in(tmp_path).begin_joining(identity(1), "lake")
    before = {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}
    ticket = replace(World().issue(), contacts=(("127.0.0.1", 1),), expires=1_000_000)
    where = ["--config", f"{tmp_path}/corosync.conf", "--state-dir", f"{tmp_path}/state", "--keyfile", f"{tmp_path}/k"]
    words = ["--socket", f"{tmp_path}/socket", "cluster", "join", ticket.to_text(), *where, "--replace"]
    assert ctl.main(words) == 1
    assert f"moving the previous cluster's files to {tmp_path}/state/separated-" in capsys.readouterr().err
    assert {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()} == before
    assert {path.name for path in (tmp_path / "state").iterdir()} == {"changes", "identity", "joining"}


@pytest.mark.parametrize("is_resumed", [False, True])
def test_only_a_resumed_join_accepts_a_running_store(tmp_path, monkeypatch, capsys, is_resumed):
    monkeypatch.setenv("TOTEMD_IMAGE", "1")
    monkeypatch.setattr(cluster_join.container.Program, "volume", tmp_path / "files")
    monkeypatch.setattr(cluster_join.replica_setup, "_is_in_use", lambda state: True)
    monkeypatch.setattr(cluster_join._Attempt, "run", lambda attempt: Finish(2, 300))
    ticket = World().issue()
    if is_resumed:
        files_in(tmp_path, str(tmp_path / "k")).begin_joining(identity(2), ticket.cluster)
    where = ["--config", f"{tmp_path}/corosync.conf", "--state-dir", f"{tmp_path}/state", "--keyfile", f"{tmp_path}/k"]
    assert ctl.main(["--socket", f"{tmp_path}/socket", "cluster", "join", ticket.to_text(), "--no-start", *where]) == 0
    assert ("a store runs on a previous cluster's" in "".join(capsys.readouterr())) != is_resumed
