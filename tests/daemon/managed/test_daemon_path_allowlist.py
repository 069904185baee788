"""The path allowlist: which files a managed cluster's configuration may make a host write."""

from pathlib import Path

import pytest

from totemd.config import Configuration, load
from totemd.daemon.managed import path_allowlist as places
from totemd.daemon.managed.path_allowlist import PathAllowlist, is_below_log_directory

pytestmark = pytest.mark.realtime

TEXT = """\
totem {
    version: 2
    cluster_name: sea
    cluster_id: 000102030405060708090a0b0c0d0e0f
    transport: udpu
}
nodelist {
    node {
        nodeid: 1
        name: hake
        ring0_addr: 192.0.2.1
    }
}
"""


def logging_to(path: object, more: str = "", *, used: str = "yes") -> Configuration:
    text = f"{TEXT}logging {{\n to_logfile: {used}\n logfile: {path}\n}}\n{more}"
    return load(text, file="f", resolve=lambda name, version: [], local_addresses=["192.0.2.1"])


@pytest.fixture
def state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the state directory. The log directory is its sibling "log"."""
    for name in ("state", "log", "elsewhere"):
        (tmp_path / name).mkdir()
    monkeypatch.setattr(places, "LOG_DIRECTORY", tmp_path / "log")
    return tmp_path / "state"


def test_paths_below_the_log_directory_are_recognized(state: Path) -> None:
    logs = state.parent / "log"
    (logs / "link").symlink_to(state.parent / "elsewhere")
    (logs / "other.log").symlink_to("/etc/passwd")
    assert is_below_log_directory(f"{logs}/a")
    assert is_below_log_directory(f"{logs}/a/b.log")
    for path in (f"{logs}/../state/x", f"{logs}/link/x", f"{logs}/other.log", "/etc/cron.d/x", "x.log", f"{logs}x/a"):
        assert not is_below_log_directory(path), path


def test_a_new_log_file_elsewhere_is_refused_and_not_written(state: Path) -> None:
    here, elsewhere = logging_to(state.parent / "log" / "a"), logging_to("/etc/cron.d/x")
    for begins in (True, False):
        found = PathAllowlist(state)
        found.open(here)
        assert found.objections(here) == []
        (objection,) = found.objections(elsewhere)
        assert "logging.logfile: /etc/cron.d/x is not below" in objection, begins
        assert found.permitted(here.logging) == here.logging
        assert not found.permitted(elsewhere.logging).to_logfile
    # A restart does not allow a path just because it was in the active configuration.
    assert not PathAllowlist(state).permitted(elsewhere.logging).to_logfile


def test_a_subsystem_log_file_elsewhere_is_rejected_too(state: Path) -> None:
    found = PathAllowlist(state)
    found.open(logging_to(state.parent / "log" / "a"))
    more = "logging {\n logger_subsys {\n  subsys: TOTEM\n  logfile: /etc/cron.d/y\n }\n}\n"
    (objection,) = found.objections(logging_to(state.parent / "log" / "a", more))
    assert "/etc/cron.d/y" in objection


def test_an_existing_log_path_stays_allowed(state: Path) -> None:
    """A cluster created from an existing file, or by an earlier totemd, keeps its log path."""
    chosen = logging_to("/srv/logs/totemd.log")
    assert PathAllowlist(state).permitted(chosen.logging) == chosen.logging
    PathAllowlist(state).open(chosen)
    later = PathAllowlist(state)
    later.open(logging_to("/srv/logs/another"))
    assert later.permitted(chosen.logging) == chosen.logging
    assert later.objections(chosen) == []
    assert len(later.objections(logging_to("/srv/logs/another"))) == 1


def test_an_unused_log_path_is_not_allowlisted(state: Path) -> None:
    unused = logging_to("/etc/cron.d/x", used="no")
    found = PathAllowlist(state)
    found.open(unused)
    assert found.objections(unused) == []
    assert len(found.objections(logging_to("/etc/cron.d/x"))) == 1


def test_the_state_directory_cannot_be_changed(state: Path) -> None:
    found = PathAllowlist(state)
    found.open(logging_to("/a", used="no"))
    (objection,) = found.objections(logging_to("/a", "system {\n state_dir: /etc/x\n}\n", used="no"))
    assert objection.startswith("system.state_dir: ")
    assert found.objections(logging_to("/a", f"system {{\n state_dir: {state}\n}}\n", used="no")) == []
