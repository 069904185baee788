"""The count of a program's recent crashes."""

import pytest

from totemd.ha.runner import command
from totemd.host.shortage.crashes import note_start, recent_crashes


@pytest.mark.parametrize(("result", "crashes"), [("success", 0), ("signal", 3), ("oom-kill", 3), ("watchdog", 3)])
def test_only_a_runner_that_failed_has_crashed(tmp_path, monkeypatch, result, crashes):
    monkeypatch.setattr(command, "RUN", tmp_path)
    monkeypatch.setattr(command, "replace_switch", lambda: None)
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr("sys.argv", ["totemd-services", "kill"])
    monkeypatch.setenv("SERVICE_RESULT", result)
    note_start(tmp_path)
    for _ in range(3):
        assert command.main() == 0
        note_start(tmp_path)
    assert recent_crashes(tmp_path) == crashes
