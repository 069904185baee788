"""Command-line behaviour of `totemctl cluster config ...`, `rotate-key` and `keygen`."""

import io
import itertools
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
from totemd.admin.configuration import proposals
from totemd.cli import ctl
from totemd.cli.cluster import change as cluster_change
from totemd.cli.cluster import config as cluster_config
from totemd.client.config_records import decode_version
from totemd.presentation.status import change_lines
from totemd.seal.keys import KeyRing

pytestmark = [pytest.mark.slow, pytest.mark.realtime]

Run = Callable[..., int]

TEXT = "totem {\n    version: 2\n    config_version: 7\n    token: 1000\n}\n"
SHOWN: Frame = {
    "version": 7,
    "committed_version": 7,
    "confirmed": True,
    "digest": "00" * 16,
    "kind": "edit",
    "who": "uid 0 on node 1",
    "when": 1_800_000_000,
    "what": "longer timeout",
    "text": TEXT,
    "file": "/etc/corosync/corosync.conf",
    "edited": False,
    "problem": "",
    "pending": None,
}
ACCEPTED: Frame = {"accepted": True, "version": 8, "reasons": [], "why": "", "undecided": False, "quorate": True}
REASONS = [{"nodeid": 2, "name": "n2", "reason": "\x1b[31mno such address"}, {"nodeid": 4, "name": "", "reason": "no"}]
REFUSED: Frame = {**ACCEPTED, "accepted": False, "version": 0, "reasons": REASONS}
PENDING: Frame = {
    "version": 8,
    "kind": "rotate-key",
    "who": "",
    "what": "",
    "withdrawn": False,
    "prepared": [1],
    "waiting": [2, 3],
    "refused": [],
}


@pytest.fixture
def daemon(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeDaemon]:
    monkeypatch.setattr(proposals, "POLL_S", 0.01)
    monkeypatch.setattr(proposals, "CONFIRM_EXTRA_S", 0.1)
    # Edits that are not applied are saved in this directory.
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with FakeDaemon(tmp_path / "socket") as daemon:
        daemon.on("config_show", {**SHOWN, "file": str(tmp_path / "corosync.conf")})
        daemon.on("config_validate", ACCEPTED)
        yield daemon


@pytest.fixture
def run(daemon: FakeDaemon) -> Run:
    return lambda *words: ctl.main(["--socket", str(daemon.path), "cluster", *words])


@pytest.fixture
def file(tmp_path: Path) -> str:
    path = tmp_path / "new.conf"
    path.write_text(TEXT.replace("1000", "2000"))
    return str(path)


def accept(daemon: FakeDaemon, name: str, outcome: Frame = ACCEPTED) -> None:
    """Make the daemon answer the request, then report version 8 as active and confirmed."""

    def answer(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        daemon.on("config_show", {**SHOWN, "version": 8, "committed_version": 8})
        return outcome

    daemon.handlers[name] = answer


def asked(daemon: FakeDaemon, name: str) -> list[Frame]:
    return [arguments for do, arguments in daemon.seen if do == name]


def test_show_prints_the_text_and_nothing_else(run: Run, capsys: pytest.CaptureFixture[str]) -> None:
    assert run("config", "show") == 0
    assert capsys.readouterr() == (TEXT, "")


@pytest.mark.parametrize(
    ("edited", "problem", "line"),
    [
        (False, "was missing and has been rewritten", "/c was missing and has been rewritten"),
        (True, "cannot be read: Permission denied", "/c cannot be read: Permission denied"),
        (True, "was not checked (\x1b[2J)", r"/c was not checked (\x1b[2J)"),
    ],
)
def test_a_missing_or_unreadable_file_is_named_and_not_called_edited(
    run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str], edited: bool, problem: str, line: str
) -> None:
    shown = {**SHOWN, "file": "/c", "edited": edited, "problem": problem}
    hint = [("", "any manual edits of /c are not applied: see totemctl cluster config diff")] if edited else []
    assert list(change_lines(decode_version(shown), quorate=True)) == [("", line), *hint]
    daemon.on("config_show", shown)
    assert run("config", "show") == 0
    assert capsys.readouterr().err == (
        f"totemctl: note: {line} (config diff shows any manual edits)\n" if edited else ""
    )


def test_show_notes_that_the_file_differs(run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    daemon.on("config_show", {**SHOWN, "edited": True, "problem": "says something else"})
    assert run("config", "show") == 0
    assert capsys.readouterr() == (
        TEXT,
        "totemctl: note: /etc/corosync/corosync.conf says something else (config diff shows any manual edits)\n",
    )


def test_show_of_a_version_whose_text_is_gone(run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    daemon.on("config_show", {**SHOWN, "version": 3, "text": None})
    assert run("config", "show", "3") == 1
    assert asked(daemon, "config_show") == [{"version": 3}]
    assert capsys.readouterr().err == "totemctl: the text of configuration version 3 is no longer kept\n"


def test_a_manually_configured_cluster(run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    def refuse(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        raise FakeRefusal("not_supported", "this cluster's configuration is kept by hand")

    daemon.handlers["config_show"] = refuse
    assert run("config", "show") == 1
    assert capsys.readouterr().err.startswith("totemctl: this cluster's configuration is kept by hand")


def test_diff(run: Run, file: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run("config", "diff", file) == 1
    shown = capsys.readouterr().out
    assert shown.startswith(f"--- version 7\n+++ {file}\n")
    assert "-    token: 1000\n+    token: 2000\n" in shown
    Path(file).write_text("# \x1b]0;gotcha\x07\n" + TEXT)
    assert run("config", "diff", file) == 0
    shown = capsys.readouterr().out
    assert "\x1b" not in shown
    assert shown.endswith("The two are equivalent.\n")
    assert run("--json", "config", "diff", file) == 0
    assert json.loads(capsys.readouterr().out)["different"] is False
    Path(file).write_text(TEXT)
    assert run("config", "diff", file) == 0
    assert capsys.readouterr().out == f"{file} is identical to configuration version 7.\n"


def test_misspelt_keys_are_reported_before_any_change(run, daemon, file, capsys):
    accept(daemon, "config_propose")
    Path(file).write_text(TEXT.replace("token: 1000", "tokn: 2000"))
    warning = f"{file}:4: totem.tokn: unknown key, ignored; did you mean token?"
    assert run("config", "validate", file) == 0
    assert capsys.readouterr().err == f"totemctl: warning: {warning}\n"
    assert run("--json", "config", "apply", file, "--dry-run") == 0
    assert json.loads(capsys.readouterr().out)["warnings"] == [warning]
    assert run("--json", "config", "apply", file) == 0
    assert json.loads(capsys.readouterr().out)["warnings"] == [warning]


def test_existing_warnings_are_not_repeated(run, daemon, file, capsys):
    text = TEXT.replace("token: 1000", "tokn: 2000")
    daemon.on("config_show", {**SHOWN, "text": text})
    Path(file).write_text(text.replace("2000", "3000"))
    assert run("config", "validate", file) == 0
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(
    ("data", "words"),
    [
        ("# Süd\n{}".encode("latin-1"), r':1: "# S\xfcd" is not UTF-8, which a replicated configuration requires'),
        ("{}".encode("utf-16"), "is not UTF-8"),
        (b"\xef\xbb\xbf{}", "every node that is present accepts it"),
    ],
)
def test_files_with_other_encodings_or_line_endings(run, file, capsys, data, words):
    encoding = "utf-16-le" if data[:1] == b"\xff" else "latin-1"
    Path(file).write_bytes(data.replace("{}".encode(encoding), TEXT.encode(encoding)))
    run("config", "validate", file)
    assert words in "".join(capsys.readouterr())


def test_validate_shows_the_verdict_of_each_node(
    run: Run, daemon: FakeDaemon, file: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run("config", "validate", file) == 0
    assert "every node that is present accepts it" in capsys.readouterr().out
    daemon.on("config_validate", REFUSED)
    assert run("config", "validate", file) == 1
    told = capsys.readouterr().err
    assert told == f"totemctl: {file} would be refused:\n  n2: \\x1b[31mno such address\n  node 4: no\n"
    assert run("--json", "config", "validate", file) == 1
    assert json.loads(capsys.readouterr().out)["reasons"][0]["name"] == "n2"


def test_a_config_error_is_reported_locally_with_its_line(
    run: Run, daemon: FakeDaemon, file: str, capsys: pytest.CaptureFixture[str]
) -> None:
    Path(file).write_text("totem {\n    version\n}\n")
    for words in (("validate", file), ("apply", file), ("apply", file, "--dry-run")):
        assert run("config", *words) == 1
        assert capsys.readouterr().err.startswith(f"totemctl: {file}:2: totem: ")
    assert asked(daemon, "config_validate") == asked(daemon, "config_propose") == []


@pytest.mark.parametrize(
    ("content", "error"),
    [
        (None, "cannot read "),
        (b"\n", "new.conf is empty"),
        (b"\n\xfe", r':2: "\xfe" is not UTF-8'),
        (b"#" * (1024 * 1024 + 1), "more than 1048576"),
    ],
)
def test_non_text_files_are_rejected(
    run: Run, file: str, capsys: pytest.CaptureFixture[str], content: bytes | None, error: str
) -> None:
    if content is None:
        Path(file).unlink()
    else:
        Path(file).write_bytes(content)
    assert run("config", "apply", file) == 1
    assert error in capsys.readouterr().err


def test_apply(run: Run, daemon: FakeDaemon, file: str, capsys: pytest.CaptureFixture[str]) -> None:
    accept(daemon, "config_propose", {**ACCEPTED, "after_restart": ["totem.netmtu"]})
    assert run("config", "apply", file, "-m", "why not", "--rollback-after", "5") == 0
    assert asked(daemon, "config_propose") == [
        {"text": Path(file).read_text(), "base_version": 7, "what": "why not", "rollback_after_s": 5}
    ]
    told = capsys.readouterr().out
    assert told.startswith(
        "Configuration version 8 is active on all members.\n"
        "Confirmed: the cluster has quorum with the new configuration.\n"
    )
    assert "These settings need a daemon restart: totem.netmtu." in told


def test_nodes_that_have_not_stored_a_change_are_named(
    run: Run, daemon: FakeDaemon, file: str, capsys: pytest.CaptureFixture[str]
) -> None:
    full = [{"nodeid": 3, "name": "tope", "reason": "No space left on device"}]
    accept(daemon, "config_propose", {**ACCEPTED, "reasons": full})
    assert run("config", "apply", file) == 0
    told = "tope cannot store this version of the configuration: No space left on device. "
    told += "Until that is fixed, the node cannot vote on configuration changes.\n"
    assert told in capsys.readouterr().out


def test_apply_as_json(run: Run, daemon: FakeDaemon, file: str, capsys: pytest.CaptureFixture[str]) -> None:
    accept(daemon, "config_propose")
    assert run("--json", "config", "apply", file) == 0
    assert json.loads(capsys.readouterr().out) == {
        "accepted": True,
        "changed": True,
        "version": 8,
        "confirmed": True,
        "after_restart": [],
        "not_stored": [],
        "warnings": [],
    }
    daemon.on("config_show", SHOWN)
    daemon.on("config_propose", REFUSED)
    assert run("--json", "config", "apply", file) == 1
    assert json.loads(capsys.readouterr().out)["accepted"] is False


def test_apply_of_this_nodes_file_is_the_default(run: Run, daemon: FakeDaemon, tmp_path: Path) -> None:
    (tmp_path / "corosync.conf").write_text(TEXT.replace("1000", "3000"))
    accept(daemon, "config_propose")
    assert run("config", "apply") == 0
    assert "token: 3000" in asked(daemon, "config_propose")[0]["text"]


def test_an_unchanged_configuration_is_not_proposed(
    run: Run, daemon: FakeDaemon, file: str, capsys: pytest.CaptureFixture[str]
) -> None:
    Path(file).write_text("# other words\n" + TEXT)
    assert run("config", "apply", file) == 0
    assert capsys.readouterr().out == f"{file} is equivalent to version 7: there is nothing to do.\n"
    assert asked(daemon, "config_propose") == []


def test_a_file_based_on_an_older_version_needs_force(
    run: Run, daemon: FakeDaemon, file: str, capsys: pytest.CaptureFixture[str]
) -> None:
    Path(file).write_text(TEXT.replace("config_version: 7", "config_version: 6").replace("1000", "2000"))
    assert run("config", "apply", file) == 1
    assert "it would undo later changes" in capsys.readouterr().err
    accept(daemon, "config_propose")
    assert run("config", "apply", file, "--force") == 0


def test_a_manually_raised_version_is_accepted(run: Run, daemon: FakeDaemon, file: str) -> None:
    Path(file).write_text(TEXT.replace("config_version: 7", "config_version: 8").replace("1000", "2000"))
    accept(daemon, "config_propose")
    assert run("config", "apply", file) == 0
    assert asked(daemon, "config_propose")[0]["base_version"] == 7


def test_dry_run_shows_the_difference_and_proposes_nothing(
    run: Run, daemon: FakeDaemon, file: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run("config", "apply", file, "--dry-run") == 0
    assert "+    token: 2000\n" in capsys.readouterr().out
    daemon.on("config_validate", REFUSED)
    assert run("config", "apply", file, "--dry-run") == 1
    assert asked(daemon, "config_propose") == []


@pytest.mark.parametrize(
    ("outcome", "status", "text"),
    [
        (REFUSED, 1, "totemctl: refused; nothing was changed:\n  n2: "),
        ({**REFUSED, "quorate": False, "reasons": [], "why": "there is no quorum"}, 2, "changed: there is no quorum\n"),
        (
            {**REFUSED, "undecided": True, "reasons": [], "why": "nobody knows yet"},
            1,
            "the outcome of the configuration change is not known yet (see",
        ),
    ],
    ids=["refused", "no quorum", "undecided"],
)
def test_a_failed_change_is_reported(
    run: Run,
    daemon: FakeDaemon,
    file: str,
    capsys: pytest.CaptureFixture[str],
    outcome: Frame,
    status: int,
    text: str,
) -> None:
    daemon.on("config_propose", outcome)
    assert run("config", "apply", file) == status
    assert text in capsys.readouterr().err


def test_a_version_that_loses_quorum_is_reported(
    run: Run, daemon: FakeDaemon, file: str, capsys: pytest.CaptureFixture[str]
) -> None:
    def gone_back(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        daemon.on("config_show", {**SHOWN, "committed_version": 8, "confirmed": False})
        return ACCEPTED

    daemon.handlers["config_propose"] = gone_back
    assert run("config", "apply", file) == 2
    assert "has not reached quorum with the new configuration yet" in capsys.readouterr().err


@pytest.mark.parametrize(("outcome", "status"), [("rolled-back", 2), ("reverted", 2), ("committed", 0)])
def test_an_automatic_rollback_is_not_taken_for_a_confirmation(
    run: Run, daemon: FakeDaemon, file: str, outcome: str, status: int
) -> None:
    def superseded(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        daemon.on("config_show", {**SHOWN, "version": 9, "committed_version": 9, "kind": "rollback"})
        return ACCEPTED

    entry = {**SHOWN, "version": 8, "base_version": 7, "outcome": outcome, "reasons": [], "has_text": True}
    daemon.on("config_history", {"entries": [entry]})
    daemon.handlers["config_propose"] = superseded
    assert run("config", "apply", file) == status


def test_daemon_exit_is_reported_in_one_line(
    run: Run, daemon: FakeDaemon, file: str, capsys: pytest.CaptureFixture[str]
) -> None:
    def end(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        connection.close("the daemon stops")
        return SILENCE

    daemon.handlers["config_propose"] = end
    assert run("config", "apply", file) == 1
    told = capsys.readouterr().err
    assert told.startswith("totemctl: ")
    assert told.count("\n") == 1


def test_progress_of_each_node_is_shown(run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    def rotate(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        for prepared in ([1], [1, 3]):
            waiting = [nodeid for nodeid in (1, 2, 3) if nodeid not in prepared]
            daemon.on("config_show", {**SHOWN, "pending": {**PENDING, "prepared": prepared, "waiting": waiting}})
            time.sleep(0.15)
        daemon.on("config_show", {**SHOWN, "version": 8, "committed_version": 8})
        return ACCEPTED

    # The command polls the progress on the same connection, so reply to the change asynchronously.
    def later(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        def answer() -> None:
            connection.send({"id": ident, "ok": rotate(connection, ident, arguments)})

        threading.Thread(target=answer).start()
        return SILENCE

    daemon.handlers["config_rotate_key"] = later
    assert run("rotate-key", "--cluster-key-only") == 0
    assert capsys.readouterr().out == (
        "Version 8, prepared by n1, waiting for n2, n3.\n"
        "Version 8, prepared by n1, n3, waiting for n2.\n"
        "Configuration version 8 is active on all members.\n"
        "Confirmed: the cluster has quorum with the new configuration.\n"
        "Only the cluster's key is new. Old disks and snapshots of the nodes are not shut out.\n"
    )


@pytest.mark.parametrize("options", [(), ("--node-keys",), ("--without", "n3"), ("--forget-removed",)])
def test_only_a_plain_rotation_settles_for_the_cluster_key(
    run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str], options: tuple[str, ...]
) -> None:
    daemon.on("config_renew_keys", FakeRefusal("failed_operation", "there is a witness"))
    daemon.on("config_rotate_key", ACCEPTED)
    daemon.on("config_show", {**SHOWN, "version": 8, "committed_version": 8})
    assert run("rotate-key", *options) == (1 if options else 0)
    told = capsys.readouterr()
    assert "there is a witness" in told.err
    assert told.out.endswith("are not shut out.\n") == (not options)


def test_rollback(run: Run, daemon: FakeDaemon) -> None:
    accept(daemon, "config_rollback")
    assert run("config", "rollback") == 0
    assert run("config", "rollback", "5") == 0
    assert asked(daemon, "config_rollback") == [{"version": None}, {"version": 5}]


def test_history(
    run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TZ", "UTC")
    time.tzset()
    first = {
        "version": 7,
        "base_version": 6,
        "kind": "edit",
        "who": "uid 0 on node 1",
        "when": 1_800_000_000,
        "what": "longer timeout",
        "outcome": "committed",
        "reasons": [],
        "has_text": True,
    }
    second = {**first, "version": 8, "outcome": "rejected", "reasons": REASONS, "what": "bad\x07", "who": ""}
    third = {
        **first,
        "version": 9,
        "outcome": "aborted",
        "why": "not prepared within 10 s: node 3",
        "what": "x",
        "who": "",
    }
    daemon.on("config_history", {"entries": [first, second, third]})
    assert run("config", "history") == 0
    assert capsys.readouterr().out == (
        "Version  When                 Kind        Outcome      What\n"
        "*     7  2027-01-15 08:00:00  edit        committed    longer timeout (uid 0 on n1)\n"
        "      8  2027-01-15 08:00:00  edit        rejected     bad\\x07\n"
        "         n2: \\x1b[31mno such address\n"
        "         node 4: no\n"
        "      9  2027-01-15 08:00:00  edit        aborted      x\n"
        "         not prepared within 10 s: node 3\n"
        "* current\n"
    )
    assert run("config", "history", "--limit", "2") == 0
    assert "longer timeout" not in capsys.readouterr().out
    assert run("--json", "config", "history") == 0
    assert [entry["version"] for entry in json.loads(capsys.readouterr().out)["entries"]] == [7, 8, 9]


def editor(expression: str) -> str:
    """Return an editor command that replaces the file's text `t` with `expression`."""
    program = f"import sys; p = sys.argv[1]; t = open(p).read(); open(p, 'w').write({expression})"
    return f'{sys.executable} -c "{program}"'


def test_edit_applies_what_was_written(
    run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr("tempfile.tempdir", None)
    monkeypatch.setenv("VISUAL", editor("t.replace('1000', '1234')"))
    accept(daemon, "config_propose")
    assert run("config", "edit", "--yes", "-m", "by hand") == 0
    assert "+    token: 1234\n" in capsys.readouterr().out
    (proposed,) = asked(daemon, "config_propose")
    assert (proposed["text"], proposed["base_version"]) == (TEXT.replace("1000", "1234"), 7)
    assert not list(tmp_path.glob("totemctl-*")), "no copy is left"


def test_misspelt_keys_are_reported_before_an_edit_is_applied(run, daemon, capsys, monkeypatch):
    monkeypatch.setenv("VISUAL", editor("t.replace('token', 'tokn')"))
    # Nobody answers the question.
    monkeypatch.setattr("sys.stdin", io.StringIO())
    assert run("config", "edit") == 1
    assert "totem.tokn: unknown key, ignored; did you mean token?" in capsys.readouterr().err
    assert asked(daemon, "config_propose") == []


@pytest.mark.parametrize(
    ("program", "says"),
    [
        (editor("t + '}'"), "unexpected }"),
        ("false", "exited with status 1"),
        ("/no/such/editor", "cannot run the editor"),
        ("'", "cannot run the editor"),
    ],
)
def test_an_invalid_edit_is_kept_but_not_applied(
    run: Run,
    daemon: FakeDaemon,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    program: str,
    says: str,
) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr("tempfile.tempdir", None)
    monkeypatch.delenv("VISUAL", raising=False)
    monkeypatch.setenv("EDITOR", program)
    assert run("config", "edit", "--yes") == 1
    told = capsys.readouterr().err
    assert says in told
    assert asked(daemon, "config_propose") == []
    kept = list(tmp_path.glob("totemctl-*/corosync.conf"))
    assert [str(path) in told for path in kept] == [True] * ("sys.argv" in program)


def test_a_refused_edit_is_kept(
    run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr("tempfile.tempdir", None)
    monkeypatch.setenv("VISUAL", editor("t.replace('1000', '1234')"))
    daemon.on("config_propose", REFUSED)
    assert run("config", "edit", "--yes") == 1
    (kept,) = tmp_path.glob("totemctl-*/corosync.conf")
    assert f"your edits are saved in {kept}" in capsys.readouterr().err
    assert "1234" in kept.read_text()


def test_edit_without_a_change(run: Run, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("VISUAL", "true")
    assert run("config", "edit") == 0
    assert capsys.readouterr().out == "You made no edits, so the configuration is unchanged.\n"


def test_renew_session_reports_success(daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    daemon.on("renew_session", {})
    assert ctl.main(["--socket", str(daemon.path), "--json", "node", "renew-session"]) == 0
    assert json.loads(capsys.readouterr().out) == {"renewed": True, "changed": True}


def test_keygen(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "key"
    assert ctl.main(["cluster", "keygen", str(file)]) == 0
    data = file.read_bytes()
    assert len(data) == cluster_config.KEY_SIZE
    assert file.stat().st_mode & 0o777 == 0o600
    assert KeyRing.parse(data).sending.secret == data
    assert ctl.main(["cluster", "keygen", str(file)]) == 1
    assert "already exists and was not overwritten" in capsys.readouterr().err
    assert file.read_bytes() == data
    assert ctl.main(["cluster", "keygen", str(tmp_path / "none" / "key")]) == 1
    assert ctl.main(["--json", "cluster", "keygen", str(tmp_path / "other")]) == 0
    assert (tmp_path / "other").read_bytes() != data


@pytest.mark.parametrize("words", [("config",), ("config", "show", "-1"), ("config", "apply", "a", "b"), ("keygen",)])
def test_wrong_usage(run: Run, words: tuple[str, ...]) -> None:
    assert run(*words) == 64


def edited_here(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr("tempfile.tempdir", None)
    monkeypatch.setenv("VISUAL", editor("t.replace('1000', '1234')"))


class Terminal(io.StringIO):
    """A fake terminal with scripted input. Empty input means Ctrl-D."""

    def isatty(self) -> bool:
        return True


def test_an_unanswered_prompt_means_no(
    run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    edited_here(monkeypatch, tmp_path)
    monkeypatch.setattr("sys.stdin", Terminal(""))
    assert run("config", "edit") == 1
    (kept,) = tmp_path.glob("totemctl-*/corosync.conf")
    told = capsys.readouterr().err
    assert f"your edits are saved in {kept}" in told
    assert "totemctl: the configuration was not changed; " in told
    assert asked(daemon, "config_propose") == []


def test_the_temporary_copy_is_named_however_the_edit_ends(
    run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def end(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        connection.close("the daemon stops")
        return SILENCE

    edited_here(monkeypatch, tmp_path)
    daemon.handlers["config_propose"] = end
    assert run("config", "edit", "--yes") == 1
    (kept,) = tmp_path.glob("totemctl-*/corosync.conf")
    assert f"your edits are saved in {kept}" in capsys.readouterr().err

    def interrupted(*_: object) -> int:
        raise KeyboardInterrupt

    monkeypatch.setattr(cluster_change, "run_change", interrupted)
    assert run("config", "edit", "--yes") == 130
    told = capsys.readouterr().err
    assert [str(path) in told for path in tmp_path.glob("totemctl-*/corosync.conf")].count(True) == 1


def test_edit_with_json_prints_one_object(
    run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    edited_here(monkeypatch, tmp_path)
    accept(daemon, "config_propose")
    assert run("--json", "config", "edit", "--yes") == 0
    out, err = capsys.readouterr()
    assert json.loads(out)["accepted"] is True
    assert "+    token: 1234" in err


def test_no_usable_temporary_directory(
    run: Run, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def mkdtemp(prefix: str) -> str:
        raise FileNotFoundError(2, "No usable temporary directory found")

    monkeypatch.setattr("tempfile.mkdtemp", mkdtemp)
    assert run("config", "edit") == 1
    assert capsys.readouterr().err == "totemctl: No usable temporary directory found\n"


def process(daemon: FakeDaemon, *words: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-m", "totemd.cli.ctl", "--socket", str(daemon.path), *words],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )


@pytest.mark.parametrize("words", [("config", "rollback"), ("rotate-key",)])
def test_ctrl_c_reports_that_the_change_continues(daemon: FakeDaemon, words: tuple[str, ...]) -> None:
    pending = {**SHOWN, "pending": PENDING}
    daemon.on("config_show", pending)
    for name in ("config_rollback", "config_renew_keys"):
        daemon.handlers[name] = lambda connection, ident, arguments: SILENCE
    with process(daemon, "cluster", *words) as ctl_process:
        assert ctl_process.stdout is not None
        assert ctl_process.stderr is not None
        assert ctl_process.stdout.readline().startswith("Version 8, prepared by")
        ctl_process.send_signal(signal.SIGINT)
        assert ctl_process.wait(20) == 130
        told = ctl_process.stderr.read()
        assert "already deciding on version 8" in told
        assert told.count("\n") == 1


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("nodelist {\n node {\n  nodeid: 1\n }\n}\n", "no change is pending"),
        ("nodelist {\n node {\n  name: pike\n  leaving: yes\n }\n}\n", "pike will be removed from the cluster as soon"),
    ],
)
@pytest.mark.parametrize("words", [("node", "remove", "pike"), ("cluster", "leave")])
def test_ctrl_c_during_node_removal(daemon: FakeDaemon, words: tuple[str, ...], text: str, told: str) -> None:
    asked = threading.Event()

    def silent(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        asked.set()
        return SILENCE

    daemon.handlers["cluster_remove"] = daemon.handlers["cluster_leave"] = silent
    daemon.on("config_show", {**SHOWN, "text": text})
    with process(daemon, *words) as ctl_process:
        assert ctl_process.stderr is not None
        assert asked.wait(20)
        ctl_process.send_signal(signal.SIGINT)
        assert ctl_process.wait(20) == 130
        assert told in ctl_process.stderr.read()


@pytest.mark.parametrize(
    "words", [("node", "remove", "pike"), ("cluster", "leave"), ("cluster", "link", "remove", "1")]
)
def test_a_change_that_outlasts_the_command_timeout(daemon, capsys, words):
    for name in ("cluster_remove", "cluster_leave", "cluster_remove_link"):
        daemon.on(name, SILENCE)
    daemon.on("config_show", {**SHOWN, "pending": PENDING})
    # The timeout applies to the change. However short it is, a responsive daemon is not reported as hung.
    for time_s in ("0.2", "0"):
        assert ctl.main(["--socket", str(daemon.path), *words, "--timeout", time_s]) == 1
        told = capsys.readouterr().err
        assert f"within {time_s} s; the nodes are already deciding on version 8" in told


def test_broken_pipe_during_progress_causes_no_traceback(daemon: FakeDaemon) -> None:
    calls = itertools.count()

    def show(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        return {**SHOWN, "pending": {**PENDING, "version": next(calls)}}

    daemon.handlers["config_show"] = show
    daemon.handlers["config_renew_keys"] = lambda connection, ident, arguments: SILENCE
    with process(daemon, "cluster", "rotate-key") as ctl_process:
        assert ctl_process.stdout is not None
        assert ctl_process.stderr is not None
        ctl_process.stdout.readline()
        ctl_process.stdout.close()
        assert ctl_process.wait(20) == 141
        assert ctl_process.stderr.read() == ""


def test_history_limit_and_pruned_texts_in_json(
    run: Run, daemon: FakeDaemon, file: str, capsys: pytest.CaptureFixture[str]
) -> None:
    entry = {
        "version": 7,
        "base_version": 6,
        "kind": "edit",
        "who": "",
        "when": 0,
        "what": "",
        "outcome": "committed",
        "reasons": [],
        "has_text": True,
    }
    daemon.on("config_history", {"entries": [entry, {**entry, "version": 8}]})
    assert run("--json", "config", "history", "--limit", "1") == 0
    assert [found["version"] for found in json.loads(capsys.readouterr().out)["entries"]] == [8]
    daemon.on("config_validate", {**REFUSED, "quorate": False, "reasons": [], "why": "there is no quorum"})
    assert run("config", "validate", file) == 2
    capsys.readouterr()
    daemon.on("config_show", {**SHOWN, "version": 3, "text": None})
    assert run("--json", "config", "show", "3") == 1
    assert json.loads(capsys.readouterr().out) == {
        "error": "the text of configuration version 3 is no longer kept",
        "code": 1,
    }


@pytest.mark.parametrize("call", ["write", "fsync"])
def test_failed_keygen_leaves_no_partial_key(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    def fail(*_: object) -> int:
        if call == "write":
            return 7
        raise OSError(5, "Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr(f"os.{call}", fail)
        assert ctl.main(["cluster", "keygen", str(tmp_path / "key")]) == 1
    assert "cannot write" in capsys.readouterr().err
    assert not (tmp_path / "key").exists()


@pytest.mark.parametrize("code", [1, 7, 8, 0x0D, 0x1B, 0x7F, 0x9B, 0x202E])
def test_control_characters_do_not_reach_a_terminal(
    run: Run, daemon: FakeDaemon, file: str, capsys: pytest.CaptureFixture[str], code: int
) -> None:
    control = chr(code)
    text = f"#\tä{control}[2J\n{TEXT}"
    daemon.on("config_show", {**SHOWN, "text": text, "edited": True, "problem": f"has a{control}b"})
    assert run("config", "show") == 0
    assert capsys.readouterr().out == text
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys.stdout, "isatty", lambda: True)
        assert run("config", "show") == 0
        for line in ("a{}b: 1", "a{}b {{\n}}", "transport: a{}b", "vsftype: a{}b", "token: 5 #a{}b"):
            Path(file).write_text(TEXT.replace("token: 1000", line.format(control)), encoding="utf-8")
            for words in (["diff"], ["validate"], ["apply", "--dry-run"]):
                run("config", *words, file)
        daemon.on("config_validate", FakeRefusal("invalid_param", f"invalid value a{control}b"))
        run("config", "validate", file)
    out, err = capsys.readouterr()
    assert out.startswith("#\tä\\")
    assert control not in out + err


def test_get_tells_unset_keys_from_unknown_ones(run, capsys):
    assert [run("config", "get", f"totem.{name}") for name in ("token", "join", "tokn")] == [0, 3, 1]
    assert capsys.readouterr() == (
        "1000\n",
        "totemctl: totem.join is not set (default: 50 ms)\ntotemctl: unknown key totem.tokn; did you mean token?\n",
    )


@pytest.mark.parametrize("words", ["set totem.token 1000", "unset totem.join", "set totem.token 2000 --dry-run"])
def test_set_and_unset_propose_nothing_needlessly(run, daemon, capsys, words):
    assert run("--json", "config", *words.split()) == 0
    assert json.loads(capsys.readouterr().out)["changed"] is False
    assert not asked(daemon, "config_propose")


def test_set_does_not_trust_a_value_without_quorum(run, daemon):
    daemon.on("status", {**STATUS, "quorate": False})
    assert run("config", "set", "totem.token", "1000") == 2


@pytest.mark.parametrize("as_error", [False, True])
def test_set_keeps_a_concurrent_change(run, daemon, as_error):
    def overtake(connection, ident, arguments):
        daemon.on("config_show", {**SHOWN, "version": 8, "text": TEXT.replace("1000", "2000")})
        accept(daemon, "config_propose")
        if as_error:
            raise FakeRefusal("invalid_param", "the change is based on version 7")
        return REFUSED

    daemon.handlers["config_propose"] = overtake
    assert run("config", "set", "totem.join", "60") == 0
    first, second = asked(daemon, "config_propose")
    assert (first["base_version"], second["base_version"]) == (7, 8)
    assert "    token: 2000\n    join: 60\n" in second["text"]


@pytest.mark.parametrize(("undecided", "changed"), [(False, False), (True, None)])
def test_set_does_not_repeat_a_failed_change(run, daemon, capsys, undecided, changed):
    daemon.on("config_propose", {**REFUSED, "undecided": undecided})
    assert run("--json", "config", "set", "totem.join", "60") == 1
    assert json.loads(capsys.readouterr().out)["changed"] is changed
    assert len(asked(daemon, "config_propose")) == 1
