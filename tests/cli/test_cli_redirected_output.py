"""What is redirected has no colour codes, even if the other stream is a terminal."""

import os
import pty
import subprocess
import sys

import pytest

import manuals

pytestmark = pytest.mark.realtime


@pytest.mark.parametrize("program", ["totemd", "totemctl", "totemd_files", "totemd_services"])
def test_a_usage_error_is_plain_beside_a_terminal(program):
    command = [sys.executable, "-c", f"from totemd.cli.entry import {program}; {program}()", "--no-such-option"]
    ours, theirs = pty.openpty()
    try:
        done = subprocess.run(command, env={"TERM": "xterm"}, stdout=theirs, stderr=subprocess.PIPE, check=False)
    finally:
        os.close(ours)
        os.close(theirs)
    assert done.stderr.startswith(b"usage: ")
    assert b"\x1b" not in done.stderr


def test_no_help_or_man_page_depends_on_the_terminal(monkeypatch):
    # Python then acts as if standard output were a terminal.
    monkeypatch.setenv("PYTHON_COLORS", "1")
    texts = manuals.man_pages()
    for program in manuals.programs().values():
        texts |= {command.parser.prog: command.parser.format_help() for command in program.walk()}
    assert "totemctl service add" in texts
    assert [name for name, text in texts.items() if "\x1b" in name + text] == []
