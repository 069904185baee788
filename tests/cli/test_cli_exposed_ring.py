"""The store and the runner refuse an unencrypted ring, and the commands tell why."""

import subprocess
import sys
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from fake_daemon import STATUS, FakeDaemon
from lonely_files import LonelyFiles, sealed_by
from totemd import __version__
from totemd.cli.ctl import main
from totemd.diagnosis.store_startup import store_absence
from totemd.files import exposed_ring
from totemd.ha.runner import process

pytestmark = pytest.mark.realtime

UNITS = Path(__file__).parents[2] / "packaging/systemd"


def status(*, is_exposed):
    return {**STATUS, "version": __version__, "configuration": {**sealed_by(None), "is_exposed": is_exposed}}


@pytest.fixture
def daemon(tmp_path, monkeypatch):
    with FakeDaemon(tmp_path / "daemon.sock") as daemon:
        daemon.version = __version__
        daemon.on("status", status(is_exposed=True))
        monkeypatch.setenv("TOTEMD_SOCKET", str(daemon.path))
        yield daemon


def test_the_store_exits_and_leaves_the_cause(daemon, tmp_path, capsys):
    command = [sys.executable, "-m", "totemd.cli.files_daemon", "serve", "--state-dir", tmp_path / "state"]
    done = subprocess.run(
        [*command, "--run-dir", tmp_path / "run"], capture_output=True, text=True, timeout=30, check=False
    )
    assert (done.returncode, "Traceback" in done.stderr) == (exposed_ring.EXIT_STATUS, False)
    socket = str(tmp_path / "run/files.sock")
    assert main(["files", "ls", "--socket", socket]) == 1
    absence = store_absence(socket, OSError())
    for text in (done.stderr, capsys.readouterr().err, f"{absence.sentence} {absence.remedy}"):
        assert exposed_ring.CAUSE in text
        assert "`secauth: off`" in text
    assert exposed_ring.FAULT in (tmp_path / "run/start_error").read_text().splitlines()


def test_systemd_neither_restarts_the_store_nor_deletes_the_cause():
    lines = (UNITS / "totemd-files.service").read_text().splitlines()
    (prevented,) = [line.partition("=")[2].split() for line in lines if line.startswith("RestartPreventExitStatus=")]
    assert str(exposed_ring.EXIT_STATUS) in prevented
    assert f"grep -qsx {exposed_ring.FAULT} " in (UNITS / "totemd-tidy@.service").read_text()


def test_the_runner_waits_for_consent(daemon, monkeypatch):
    logged = []

    def consent(text):
        logged.append(text)
        daemon.on("status", status(is_exposed=False))

    monkeypatch.setattr(process, "_log", consent)
    monkeypatch.setattr(process, "CONNECT_RETRY_S", 0)
    trio.run(process._wait_for_nodeid, SimpleNamespace(set=lambda: None))
    assert [exposed_ring.CAUSE in text for text in logged] == [True]


@pytest.mark.parametrize("was_encrypted", [True, False])
def test_a_reload_ends_a_running_store_only_if_it_ends_the_encryption(tmp_path, was_encrypted):
    with LonelyFiles(tmp_path, sealed=was_encrypted) as lonely:
        lonely.daemon.on("status", status(is_exposed=True))
        store = lonely.store
        with pytest.raises(exposed_ring.ExposedRing) if was_encrypted else nullcontext():
            trio.from_thread.run(store._load_nodes, store._daemon, trio_token=lonely._token)
        assert store.sealed == was_encrypted
