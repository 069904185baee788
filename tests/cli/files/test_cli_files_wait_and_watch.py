"""`totemctl files wait` and `totemctl files watch --exec` on a real store."""

import json
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from fake_daemon import SILENCE, FakeDaemon
from lonely_files import LonelyFiles
from markers import examples
from mount_process import mounted
from totemd.cli.ctl import main
from totemd.cli.files import wait, watch
from totemd.client import open_files
from totemd.client.files import SOCKET_VARIABLE, FileChange
from totemd_lab.requirements import require_mounts
from totemd_lab.waiting import wait_until

pytestmark = pytest.mark.realtime


@pytest.fixture
def store(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with LonelyFiles(tmp_path / "store") as store:
        monkeypatch.setenv(SOCKET_VARIABLE, str(store.socket))
        yield store


def put(*paths):
    with open_files() as files:
        return [files.put(path, b"") for path in paths][-1]


def waited(capsys, *words):
    """The exit status and the last line of standard error."""
    status = main(["files", "wait", *map(str, words)])
    return status, capsys.readouterr().err.strip().rpartition("\n")[2]


def test_wait_needs_a_store_and_quorum(store, capsys):
    version = put("/a")
    assert main(["--json", "files", "wait", "--no-mount"]) == 0
    assert json.loads(capsys.readouterr().out)["version"] >= version
    store.set_quorate(False)
    assert wait_until(lambda: store.store.replica.reason == "no_quorum", 10)
    status, text = waited(capsys, "--no-mount", "--timeout", "0")
    assert (status, text) == (2, "totemctl: the shared files are not ready after 0 s: the cluster has no quorum")
    store.set_quorate(True)
    store.stop()
    starting = threading.Timer(0.3, store.start)
    starting.start()
    assert waited(capsys, "--no-mount", "--timeout", "60")[0] == 0
    starting.join()


def test_wait_gives_no_advice_while_the_host_may_be_booting(tmp_path, capsys, monkeypatch):
    command = ["files", "wait", "--socket", str(tmp_path / "absent"), "--timeout", "60"]
    clock = SimpleNamespace(now=0)
    clock.monotonic = lambda: clock.now
    clock.sleep = lambda _: setattr(clock, "now", clock.now + 10)
    monkeypatch.setattr(wait, "time", clock)
    assert main(command) == 2
    early, later, failure = capsys.readouterr().err.splitlines()
    assert early == "totemctl: waiting for the shared files"
    assert "Start totemd-files" in later
    assert "Start totemd-files" in failure


def test_wait_does_not_trust_a_status_that_the_cluster_does_not_confirm(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(wait, "ANSWER_MIN_S", 0.1)
    with FakeDaemon(tmp_path / "files.sock") as cut_off:
        cut_off.on("files_status", {"writable": True})
        cut_off.on("files_barrier", SILENCE)
        assert waited(capsys, "--socket", cut_off.path, "--no-mount", "--timeout", "0")[0] == 2


@pytest.mark.root
@pytest.mark.gate
def test_wait_needs_a_mount_that_answers(store, tmp_path, capsys):
    require_mounts()
    place = tmp_path / "mount"
    assert "not mounted at" in waited(capsys, "--mount", place, "--timeout", "0")[1]
    with mounted(store.socket, place) as process:
        assert waited(capsys, "--mount", "mount", "--timeout", "60")[0] == 0
        server = int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text())
        os.kill(server, signal.SIGSTOP)
        try:
            assert wait_until(lambda: all_stopped(server), 10)
            status, text = waited(capsys, "--mount", place, "--timeout", "0")
        finally:
            os.kill(server, signal.SIGCONT)
        assert (status, text.endswith("does not work: no answer")) == (2, True)


def all_stopped(pid):
    return all("State:\tT" in task.read_text() for task in Path(f"/proc/{pid}/task").glob("*/status"))


@contextmanager
def watching(*words):
    """Yields a function that returns the next run's report."""
    command = [sys.executable, "-m", "totemd.cli.ctl", "--json", "files", "watch", *words]
    with subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True) as process:
        try:
            yield lambda: json.loads(process.stdout.readline())
        finally:
            os.killpg(process.pid, signal.SIGKILL)


def test_a_burst_is_one_run_and_paths_are_never_code(store, capfd):
    since = put("/before")
    names = ["/$(touch pwned)", "/`touch pwned`", "/a;touch pwned", "/'\"", "/*", "/-n", "/{}", "/ü ber"]
    version = put(*names)
    script = 'printf "%s\\0" "$TOTEMD_FILES_VERSION" "$@" >seen; echo noise; exit 3'
    assert main(["--json", "files", "watch", "--since", str(since), "--count", "1", "--exec", script]) == 1
    assert json.loads(capfd.readouterr().out) == {"version": version, "paths": sorted(names), "exit_status": 3}
    assert Path("seen").read_bytes().decode().split("\0")[:-1] == [str(version), *sorted(names)]
    assert not Path("pwned").exists()


HELD = "touch running; timeout 60 sh -c 'until rm go 2>/dev/null; do sleep 0.01; done'; rm running; exit 1"
"""A command that blocks until the test creates the file `go`, then fails."""


@pytest.mark.timeout(120)
def test_no_change_is_missed_during_a_run_or_a_restart_of_the_store(store):
    def finish_run(meanwhile=lambda: None):
        assert wait_until(Path("running").exists, 30)
        meanwhile()
        Path("go").touch()
        return next_run()

    def restart():
        store.stop()
        store.start()

    with watching("--initial", "--debounce", "0.05", "--exec", HELD) as next_run:
        assert finish_run(lambda: put("/a", "/b"))["paths"] == ["/"]
        assert finish_run(restart)["paths"] == ["/a", "/b"]
        # That run could not read the files.
        assert {"/a", "/b"} <= set(finish_run()["paths"])
        restart()
        version = put("/c")
        assert any(finish_run()["version"] >= version for _ in range(3))


def test_continuous_changes_do_not_postpone_the_command_for_ever(store, monkeypatch):
    monkeypatch.setattr(watch, "DELAY_FACTOR", 0)
    monkeypatch.setattr(watch, "DELAY_MIN_S", 0.2)
    since = put("/a")
    put("/a")
    began = time.monotonic()
    assert main(["files", "watch", "--since", str(since), "--count", "1", "--debounce", "60", "--exec", "true"]) == 0
    assert time.monotonic() - began < 30


@settings(max_examples=examples(30))
@given(st.lists(st.tuples(st.sampled_from("aü€"), st.integers(1, 20_000)), max_size=12))
def test_the_arguments_are_bounded_and_cover_every_change(names):
    changed = watch._Changed("/web")
    paths = {f"/web/{name * times}" for name, times in names}
    for path in paths:
        changed.add(FileChange(1, "put", path))
    assert changed.paths in (paths, {"/web"})
    assert sum(len(path.encode()) for path in changed.paths) <= watch.ARGUMENT_BYTES_MAX


@pytest.mark.parametrize("words", [["--initial"], ["--debounce", "1"], ["--exec", " "], ["--exec=x", "--debounce=-1"]])
def test_wrong_usage_of_watch(words):
    assert main(["files", "watch", *words]) == 64


@pytest.mark.parametrize(("path", "warns"), [("/now/conf", True), ("/now", True), ("/web/conf", False), ("/", False)])
def test_watch_warns_of_a_link_in_its_path(store, capsys, path, warns):
    with open_files() as files:
        files.make_directory("/web")
        files.change([{"do": "link", "path": "/now", "to": "web"}])
    assert main(["files", "watch", path, "--initial", "--count", "1", "--debounce", "0.01", "--exec", "true"]) == 0
    assert ("/now is a symbolic link" in capsys.readouterr().err) == warns


def test_wait_says_that_the_other_replicas_do_not_answer(tmp_path, capsys):
    refusal = {"code": "open", "message": "no answer in time", "change": "00ff-7"}
    with FakeDaemon(tmp_path / "files.sock") as cut_off:
        cut_off.on("files_status", {"writable": True})
        cut_off.handlers["files_barrier"] = lambda connection, ident, _: (
            connection.send({"id": ident, "error": refusal}) or SILENCE
        )
        status, text = waited(capsys, "--socket", cut_off.path, "--no-mount", "--timeout", "0")
    reason = "the other replicas do not answer, so this node cannot confirm that its shared files are up to date"
    assert (status, text.rpartition(": ")[2]) == (2, reason)


def test_a_filtered_watch_marks_the_end_of_each_transaction(store, request, capsys):
    files = open_files(store.socket)
    request.addfinalizer(files.close)
    since = files.change([{"do": "directory", "path": "/marked"}])
    with files.watch("/marked") as live:
        for paths in (["/marked/a", "/beside", "/marked/b", "/beside"], ["/beside"], ["/marked/c"]):
            files.change([{"do": "put", "path": path, "data": b""} for path in paths])
        assert [live.next_change(30).ends_transaction for _ in range(3)] == [False, True, True]
    words = ["files", "watch", "/marked", "--since", str(since), "--count", "3"]
    assert main([*words, "--transactions"]) == 0
    assert [line.split()[1] for line in capsys.readouterr().out.splitlines()] == ["put", "put", "end", "put", "end"]
    assert main(["--json", *words]) == 0
    assert [json.loads(line)["ends_transaction"] for line in capsys.readouterr().out.splitlines()] == [
        False,
        True,
        True,
    ]


def test_an_overflow_ends_the_transaction(store, monkeypatch):
    monkeypatch.setattr("totemd.files.store.outbox.EVENTS_BYTES_MAX", 500)
    with open_files(store.socket) as files, files.watch("/flood") as live:
        files.change([{"do": "put", "path": "/flood", "data": b""}] * 10)
        change = live.next_change(30)
    assert (change.what, change.ends_transaction) == ("all", True)
