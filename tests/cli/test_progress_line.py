"""The progress of a command that waits."""

import os
from contextlib import redirect_stderr, redirect_stdout

from totemd.presentation.terminal.progress_line import PROMPT_LINES, progress_line


def test_a_terminal_keeps_only_the_other_output(monkeypatch):
    monkeypatch.setenv("TERM", "xterm")
    master, slave = os.openpty()
    with open(master, "rb") as screen, open(slave, "w") as terminal:
        with redirect_stdout(terminal), redirect_stderr(terminal), progress_line() as show:
            show("first")
            show("long\n" * 50)
            print("result")
            show("last")
        print("prompt", file=terminal, flush=True)
        lines = [screen.readline().decode().split("\r\x1b[K") for _ in range(2)]
    assert [versions[-1] for versions in lines] == ["result\r\n", "prompt\r\n"]
    assert max(map(len, lines[0])) == 79


def test_a_log_gets_few_lines(capsys):
    with progress_line() as show:
        for left in range(100):
            show(f"{left} left")
    assert capsys.readouterr().err.count("\n") == PROMPT_LINES
