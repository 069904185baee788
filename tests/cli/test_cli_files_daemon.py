"""`totemd-files` as a command."""

import pytest

from totemd.cli import files_daemon

pytestmark = pytest.mark.realtime


@pytest.mark.parametrize("words", [[], ["moun"], ["serve", "--nonsense"]])
def test_usage_error_exits_with_64(words, monkeypatch, capsys):
    monkeypatch.setattr("sys.argv", ["totemd-files", *words])
    assert files_daemon.main() == 64
    assert "see totemd-files --help" in capsys.readouterr().err
