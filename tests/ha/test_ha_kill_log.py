"""A kill is logged, but does not wait for the journal."""

import socket
import subprocess
import sys

import pytest

pytestmark = pytest.mark.realtime


def test_a_stalled_journal_holds_up_no_kill():
    code = "from totemd.ha.runner.kill_log import log_kill\nfor _ in range(5000): log_kill('a\\nb' * 50)"
    journal, stderr = socket.socketpair()
    with journal, stderr:
        subprocess.run([sys.executable, "-c", code], stderr=stderr, timeout=60, check=True)
        lines = journal.recv(2**22, socket.MSG_DONTWAIT).splitlines()
    assert 0 < len(lines) < 5000
    assert all(line.startswith(b"killing a") for line in lines)
