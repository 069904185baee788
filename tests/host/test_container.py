"""The decisions behind the container image. tests/image runs the image itself."""

import json
import os
import re
import runpy
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from totemd.admin import replica_setup
from totemd.cli import daemon, files_daemon
from totemd.daemon import whole_node
from totemd.daemon.whole_node import WEB_FLAG, Supervisor
from totemd.diagnosis.finding import found
from totemd.host import container
from totemd.host.container import STORE, WEB, Program
from totemd.host.container_advice import suited
from totemd.host.mounts import Mount
from totemd.host.web.settings import FLAG
from totemd.web import paths

SOURCE = Path(container.__file__).parents[1]


@pytest.fixture(autouse=True)
def image(monkeypatch, tmp_path):
    monkeypatch.setenv("TOTEMD_IMAGE", "1")
    monkeypatch.setattr(Program, "volume", property(lambda program: tmp_path / f"totemd-{program.name}"))
    monkeypatch.setattr(Program, "run_dir", property(lambda program: tmp_path))


def test_no_advice_on_the_programs_of_the_image_needs_systemd():
    unit = r"(?:totemd(?:-files|-web|-alerts)?|\{daemon\}|\{daemon_unit\(\)\})(?![\w@.-])"
    command = re.compile(rf"(?:systemctl [a-z]+(?: --[\w=]+)?|journalctl -u)(?: {unit})+")
    commands = {each for file in SOURCE.rglob("*.py") for each in command.findall(file.read_text())}
    assert len(commands) > 15
    replaced = {suited(re.sub(r"\{.*?\}", "totemd", each)) for each in commands}
    assert [each for each in replaced if not each.startswith("docker ")] == []
    assert [each for each in replaced if each.endswith(("CONTAINER totemd-files", "CONTAINER totemd"))] == []


def test_advice_on_a_host_or_on_other_units_stays(monkeypatch):
    for text in ("systemctl restart totemd-files-mount", "journalctl -u totemd-services", "systemctl stop nginx"):
        assert suited(text) == text
    finding = found("files_store", error="no socket")
    assert finding.advice(None).command == "docker restart CONTAINER"
    monkeypatch.delenv("TOTEMD_IMAGE")
    assert finding.advice(None).command == "systemctl restart totemd-files"


def test_the_entry_point_knows_the_names_that_the_programs_use():
    assert (WEB_FLAG, WEB.socket_name, WEB.socket_variable) == (FLAG, paths.SOCKET_NAME, paths.SOCKET_VARIABLE)


def test_the_whole_node_is_refused_on_a_host(monkeypatch, capsys):
    monkeypatch.delenv("TOTEMD_IMAGE")
    with pytest.raises(SystemExit, match="64"):
        daemon.main(["--whole-node"])
    assert "only in the container image" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("root", "existing", "expected", "is_provided_for"),
    [
        (f"/var/lib/docker/volumes/{'a' * 64}/_data", [], "node/files", False),
        (f"/containers/x/volumes/{'a' * 64}", [], "node/files", False),
        ("/var/lib/docker/volumes/sea-files/_data", [], "totemd-files", True),
        ("/srv/sea/files", ["node/files"], "node/files", True),
        (f"/volumes/{'a' * 64}/_data", ["totemd-files"], "totemd-files", True),
        ("/srv/sea/files", ["node/files", "totemd-files"], "totemd-files", True),
    ],
)
def test_a_replica_stays_where_it_is_and_a_new_one_avoids_anonymous_volumes(
    monkeypatch, tmp_path, root, existing, expected, is_provided_for
):
    monkeypatch.setattr(container, "each_mount", lambda: [Mount(2, 1, "8:1", root, str(STORE.volume), "", "", "", "")])
    for directory in existing:
        (tmp_path / directory).mkdir(parents=True)
        (tmp_path / directory / "files.sqlite").touch()
    assert STORE.state_dir(tmp_path / "node") == tmp_path / expected
    assert STORE.is_provided_for(tmp_path / "node") is is_provided_for


@pytest.mark.parametrize("entry", ["lost+found", ".snapshot"])
def test_a_new_disk_does_not_hide_the_replica(tmp_path, entry):
    (STORE.volume / entry).mkdir(parents=True)
    (tmp_path / "node/files/files.sqlite").mkdir(parents=True)
    assert STORE.state_dir(tmp_path / "node") == tmp_path / "node/files"


def test_a_store_that_runs_without_the_entry_point_finds_the_replica(monkeypatch, tmp_path):
    monkeypatch.setattr(container, "DEFAULT_STATE_DIR", str(tmp_path / "node"))
    (tmp_path / "node/files/files.sqlite").mkdir(parents=True)
    assert files_daemon._parser().parse_args(["serve"]).state_dir == tmp_path / "node/files"
    monkeypatch.delenv("TOTEMD_IMAGE")
    assert files_daemon._parser().parse_args(["serve"]).state_dir == Path("/var/lib/totemd-files")


@pytest.mark.parametrize(("user", "is_handed_over"), [(0, True), (15405, True), (54321, False)])
def test_only_root_and_the_user_of_the_node_hand_a_command_over(monkeypatch, tmp_path, user, is_handed_over):
    monkeypatch.delenv(WEB.socket_variable, raising=False)
    monkeypatch.setattr(container, "has_entry_point", lambda: True)
    monkeypatch.setattr(container, "_entry_point_user", lambda: 15405)
    monkeypatch.setattr(os, "geteuid", lambda: user)
    assert container.hand_over(WEB, tmp_path) is is_handed_over
    assert WEB.request.exists() is is_handed_over


def test_the_request_of_another_user_counts_as_none(monkeypatch):
    WEB.request.write_text('["web", "serve"]')
    assert container.read_request(WEB) == ["web", "serve"]
    if os.geteuid() == 0:
        os.chown(WEB.request, 54321, 0)
    else:
        monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    assert container.read_request(WEB) is None


def test_a_link_or_a_pipe_is_no_request(tmp_path):
    (tmp_path / "other").write_text('["web", "serve"]')
    WEB.request.symlink_to(tmp_path / "other")
    assert container.read_request(WEB) is None
    WEB.request.unlink()
    os.mkfifo(WEB.request)
    assert container.read_request(WEB) is None


@pytest.fixture
def signals(monkeypatch):
    """The signals that the entry point sends. Its programs are not real, and each has the pid 7."""
    sent = []
    monkeypatch.setattr(whole_node, "POLL_S", 0.0)
    monkeypatch.setattr(whole_node, "RESTART_S", 0.0)
    monkeypatch.setattr(os, "posix_spawn", lambda *arguments, **options: 7)
    monkeypatch.setattr(os, "kill", lambda pid, number: sent.append((pid, number)))
    monkeypatch.setattr(signal, "setitimer", lambda which, seconds: None)
    return sent


def test_a_store_that_has_ended_fails_the_health_check_although_it_answers_again(monkeypatch, tmp_path, signals):
    monkeypatch.setenv("TOTEMD_SOCKET", str(tmp_path / "totemd.sock"))
    monkeypatch.setattr(sys, "argv", ["totemd-health"])
    check = runpy.run_path(str(Path(__file__).parents[2] / "packaging/image/health_check.py"))["main"]
    asked = []
    check.__globals__["ask"] = asked.append
    supervisor = Supervisor(2, tmp_path / "node", tmp_path / "totemd.sock", is_managed=True)

    def health():
        for _ in range(2):
            supervisor._follow(supervisor._wanted())
        supervisor._publish(supervisor._wanted())
        return check()

    assert health() == 0
    assert asked == [str(tmp_path / "totemd.sock"), str(STORE.socket)]
    supervisor.reaped(7, -signal.SIGKILL)
    assert health() == 1
    assert supervisor._children[0].pid == 7
    later = whole_node.time.monotonic() + whole_node.UNHEALTHY_S
    with monkeypatch.context() as patch:
        patch.setattr(whole_node.time, "monotonic", lambda: later)
        assert health() == 0


def test_the_daemon_stops_after_the_store(tmp_path, signals):
    supervisor = Supervisor(2, tmp_path / "node", tmp_path / "totemd.sock", is_managed=True)
    supervisor._follow(supervisor._wanted())
    supervisor.stop()
    supervisor.reaped(7, 0)
    supervisor._run()
    assert signals == [(7, signal.SIGTERM), (2, signal.SIGTERM)]


@pytest.mark.parametrize("content", [b"", b"\xff", b"[1]", b'{"a": 1}', b"[" * 60000, b" " * 70000], ids=len)
def test_a_damaged_request_counts_as_none(content):
    STORE.request.write_bytes(content)
    assert container.read_request(STORE) is None


def test_a_later_start_does_not_found_a_new_file_system():
    STORE.request.write_text(json.dumps(["serve", "--init", "--state-dir", "/data"]))
    container.forget_init_request()
    assert container.read_request(STORE) == ["serve", "--state-dir", "/data"]


def test_the_node_does_not_start_while_a_command_sets_it_up(tmp_path):
    config = tmp_path / "corosync.conf"
    with container.setting_up(config):
        assert container.is_being_set_up(config)
    assert not container.is_being_set_up(config)


def test_a_new_cluster_puts_an_old_replica_aside_but_not_a_running_one(tmp_path):
    STORE.volume.mkdir()
    database = STORE.volume / "files.sqlite"
    probe = (
        "import sys; from pathlib import Path; from totemd.admin import replica_setup as setup;"
        "setup.container.Program.volume = Path(sys.argv[1]); "
        "print(setup.begin('/etc/corosync/corosync.conf', **dict.fromkeys(sys.argv[2:], True)), end='')"
    )
    with closing(sqlite3.connect(database, isolation_level=None)) as connection:
        connection.executescript("PRAGMA locking_mode = EXCLUSIVE; CREATE TABLE t (a)")
        # A process does not see its own locks.
        command = [sys.executable, "-c", probe, STORE.volume]
        assert subprocess.check_output([*command, "resumed"], text=True) == ""
        assert "stop it" in subprocess.check_output(command, text=True)
        assert database.exists()
    assert replica_setup.begin("/etc/corosync/corosync.conf", node_state=tmp_path / "node") == ""
    assert [path.parent.name[:10] for path in STORE.volume.rglob("files.sqlite")] == ["separated-"]
