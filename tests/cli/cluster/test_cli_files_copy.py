"""The local replica: setup by `create` and `join`, `remove`'s warning about secrets, doctor's checks."""

import json
from subprocess import CompletedProcess

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fake_daemon import SILENCE, FakeDaemon
from totemd.admin import replica_setup
from totemd.admin.monitoring import doctor
from totemd.admin.service_units import FILES_UNIT, OWN_UNIT, REPLACING_UNIT
from totemd.cli.ctl import main
from totemd.client._decoding import decode
from totemd.client.files import SOCKET_VARIABLE
from totemd.diagnosis.doctor.report import OK, PROBLEM, line_of
from totemd.diagnosis.health.model import StoreStatus
from totemd.presentation.terminal.command_line import DEFAULT_FILE

pytestmark = pytest.mark.realtime


class Machine:
    """A host that runs systemd."""

    def __init__(self, monkeypatch):
        self.unit = OWN_UNIT
        self.enabled = set()
        self.started = set()
        monkeypatch.setattr(replica_setup, "has_systemd", lambda: True)
        monkeypatch.setattr(replica_setup, "is_installed", lambda unit: True)
        monkeypatch.setattr(replica_setup, "daemon_unit", lambda: self.unit)
        monkeypatch.setattr(replica_setup, "is_enabled", self.enabled.__contains__)
        monkeypatch.setattr(replica_setup, "systemctl", self.systemctl)

    def systemctl(self, word, *others):
        change = {
            "enable": self.enabled.add,
            "start": self.started.add,
            "stop": self.started.discard,
        }[word]
        change(others[-1])
        return CompletedProcess([word], 0, "", "")


@pytest.fixture
def machine(monkeypatch):
    return Machine(monkeypatch)


@pytest.fixture
def store(tmp_path, monkeypatch):
    with FakeDaemon(tmp_path / "files.sock") as store:
        monkeypatch.setenv(SOCKET_VARIABLE, str(store.path))
        yield store


def test_files_service_is_enabled_once_and_may_stay_disabled(machine, tmp_path):
    state = tmp_path / "files"
    assert replica_setup.begin(DEFAULT_FILE, state) == ""
    assert machine.enabled == {FILES_UNIT}
    assert machine.started == set(), "it comes with the daemon"
    machine.enabled.clear()
    assert replica_setup.begin(DEFAULT_FILE, state) == ""
    assert replica_setup.switch_on(DEFAULT_FILE, state) == ""
    assert machine.enabled == set()


def test_files_service_is_started_explicitly_when_replacing_corosync(machine, tmp_path):
    machine.unit = REPLACING_UNIT
    replica_setup.begin(DEFAULT_FILE, tmp_path / "files")
    assert machine.started == {FILES_UNIT}


def test_files_of_an_earlier_cluster_are_moved_aside(machine, tmp_path):
    names = ("files.sqlite", "files.sqlite-wal", "files.sqlite-shm")
    for name in names:
        (tmp_path / name).write_text(name)
    machine.started.add(FILES_UNIT)
    replica_setup.begin(DEFAULT_FILE, tmp_path)
    assert machine.started == set(), "it would go on writing"
    (aside,) = tmp_path.iterdir()
    assert {path.name: path.read_text() for path in aside.iterdir()} == {name: name for name in names}


def test_custom_config_path_leaves_the_service_alone(machine, tmp_path):
    (tmp_path / "files.sqlite").touch()
    replica_setup.begin(tmp_path / "corosync.conf", tmp_path)
    assert (tmp_path / "files.sqlite").exists()
    assert machine.enabled == set()
    assert replica_setup.start_hint(tmp_path / "corosync.conf") == "totemd-files serve"
    assert replica_setup.start_hint(DEFAULT_FILE) == ""


def test_failure_to_enable_the_service_is_reported_and_retried(machine, tmp_path, monkeypatch):
    state = tmp_path / "files"
    with monkeypatch.context() as broken:
        broken.setattr(
            replica_setup, "systemctl", lambda *words: CompletedProcess(words, 1, "", "Read-only file system\n")
        )
        assert replica_setup.begin(DEFAULT_FILE, state).endswith("failed: Read-only file system")
    assert replica_setup.begin(DEFAULT_FILE, state) == ""
    assert machine.enabled == {FILES_UNIT}


def test_a_masked_service_is_left_alone(machine, tmp_path, monkeypatch):
    monkeypatch.setattr(replica_setup, "is_masked", lambda unit: True)
    assert replica_setup.begin(DEFAULT_FILE, tmp_path / "files") == ""
    assert machine.enabled == set()


def entry(path, kind="file"):
    names = {"owner": "root", "group": "root"}
    return {"path": path, "kind": kind, **names, **dict.fromkeys(("version", "size", "mode", "mtime_ns", "ident"), 1)}


def listed(entries):
    return {"entries": entries, "version": 1, "more": False}


def removed(tmp_path, *options):
    """Run a removal that the daemon accepts, and return the exit status."""
    with FakeDaemon(tmp_path / "totemd.sock") as daemon:
        daemon.on("cluster_remove", {"nodeid": 4, "name": "pike", "version": 7, "sealed": True, "advice": ""})
        return main(["--socket", str(daemon.path), *options, "node", "remove", "pike"])


def test_a_removal_says_when_it_cannot_name_the_secrets(store, tmp_path, capsys):
    store.on("files_list", {})
    assert removed(tmp_path) == 0
    assert "cannot list the secrets" in capsys.readouterr().err


def test_a_removal_names_the_secrets_that_the_node_has_seen(store, tmp_path, capsys):
    store.on("files_list", listed([entry("/private/tls", "directory"), entry("/private/tls/key\n.pem")]))
    assert removed(tmp_path) == 0
    assert capsys.readouterr().out.endswith("may have seen them:\n  /private/tls/key\\n.pem\n")
    assert removed(tmp_path, "--json") == 0
    assert json.loads(capsys.readouterr().out)["secrets"] == ["/private/tls/key\n.pem"]
    store.on("files_list", listed([entry(f"/private/{number}") for number in range(1000)]))
    assert removed(tmp_path) == 0
    assert capsys.readouterr().out.endswith("\n  and 980 more\n")


@pytest.mark.parametrize("answer", [SILENCE, {}, None, [1], {"entries": [1]}, {"entries": 7}])
def test_node_removal_works_without_a_store(store, tmp_path, monkeypatch, capsys, answer):
    monkeypatch.setattr(replica_setup, "REPLY_TIMEOUT_S", 0.1)
    store.on("files_list", answer)
    assert removed(tmp_path) == 0
    store.stop()
    assert removed(tmp_path) == 0
    assert "secrets" not in capsys.readouterr().out


def status(**changed):
    """Return the status of a store with three healthy replicas."""
    return {
        "writable": True,
        "reason": "",
        "text": "",
        "behind": False,
        "version": 1,
        "committed": 1,
        "copies": [{"nodeid": nodeid, "name": f"n{nodeid}", "here": True} for nodeid in (1, 2, 3)],
        "entries": 10,
        "bytes": 1000,
        "limits": {"file_bytes": 2**20, "total_bytes": 2**27, "entries": 2**18},
        "disk_error": "",
        **changed,
    }


def findings(**changed):
    return [*map(line_of, doctor.check_store(decode(StoreStatus, status(**changed))))]


@given(st.lists(st.booleans(), min_size=1, max_size=9))
def test_doctor_checks_that_one_more_replica_may_fail(here):
    copies = [{"nodeid": nodeid, "name": f"n{nodeid}", "here": there} for nodeid, there in enumerate(here, 1)]
    if 2 * sum(here) <= len(here):
        # Without a majority, the store itself reports why it is read-only.
        return
    *_, finding = findings(copies=copies)
    assert (finding.verdict == OK) == (2 * (sum(here) - 1) > len(here))
    if finding.verdict != OK and not all(here):
        assert all((copy["name"] in finding.remedy) != copy["here"] for copy in copies)


@pytest.mark.parametrize(
    ("changed", "verdict", "said"),
    [
        ({"reason": "no_quorum", "text": "the cluster has no quorum"}, PROBLEM, "the cluster has no quorum"),
        ({"disk_error": "/x: database or disk is full"}, PROBLEM, "database or disk is full"),
        ({"behind": True}, "advice", "catching up"),
        ({"bytes": 2**27 * 9 // 10}, "advice", "bytes of 134217728"),
        ({"entries": 2**18}, "advice", "entries of 262144"),
    ],
)
def test_the_doctor_names_what_is_wrong(changed, verdict, said):
    assert any(finding.verdict == verdict and said in finding.text for finding in findings(**changed))
    assert {finding.verdict for finding in findings(**changed)} <= {verdict, OK}


def test_the_doctor_asks_the_store_if_there_is_one(store, monkeypatch):
    monkeypatch.setattr(replica_setup, "REPLY_TIMEOUT_S", 0.1)
    store.on("files_status", status())
    assert [line_of(finding).verdict for finding in doctor.check_files()] == [OK]
    for answer in ({}, {**status(), "copies": 3}):
        store.on("files_status", answer)
        assert [line_of(finding).verdict for finding in doctor.check_files()] == ["unknown"]
    store.on("files_status", SILENCE)
    assert [line_of(finding).verdict for finding in doctor.check_files()] == [PROBLEM]
    store.stop()
    assert list(doctor.check_files()) == []
