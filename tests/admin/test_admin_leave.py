"""What `cluster leave` does to the guards of a host whose runner is not active."""

from contextlib import nullcontext
from subprocess import CompletedProcess
from unittest.mock import Mock

import pytest

from totemd.admin import service_units
from totemd.admin.nodes import nodelist
from totemd.client.protocol import TOTEMD
from totemd.ha import host_files


@pytest.mark.parametrize(
    ("socket", "stop_status", "guarded"),
    [(TOTEMD.socket, 0, []), (TOTEMD.socket, 1, ["web.service"]), ("other.sock", 0, ["web.service"])],
    ids=["own daemon", "stop refused", "another daemon"],
)
def test_only_a_host_that_has_left_and_stopped_loses_its_guards(tmp_path, monkeypatch, socket, stop_status, guarded):
    def systemctl(*words):
        return CompletedProcess(words, 3 if "is-active" in words else stop_status)

    for name in ("UNITS", "CLAIMS", "LEAVE_REASON"):
        monkeypatch.setattr(host_files, name, tmp_path / name)
    host_files.UNITS.mkdir()
    host_files.update(host_files.guard_path("web.service"), host_files.guard_text("web", "web.service", watched=True))
    monkeypatch.setattr(service_units, "has_systemd", lambda: True)
    monkeypatch.setattr(service_units, "systemctl", systemctl)
    monkeypatch.setattr(nodelist, "evacuated", Mock(return_value=nullcontext()))
    for name in ("spare_quorum_in_removal", "unload_after_leaving", "replica_setup", "decode"):
        monkeypatch.setattr(nodelist, name, Mock())

    nodelist.leave(Mock(socket=socket))
    assert list(host_files.read_guards()) == guarded
