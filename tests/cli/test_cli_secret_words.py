"""Secrets are prompted for without echo, and do not remain visible in the process list."""

import os
import pty
import subprocess
import sys
from pathlib import Path

import pytest

from totemd.redaction import without_secrets
from worlds.joining_world import World

pytestmark = pytest.mark.realtime

JOIN = "from totemd.presentation.terminal.secret_words import read_secret\nimport sys, time\n"


def started(code: str, *words: str, **more: int) -> subprocess.Popen[str]:
    command = [sys.executable, "-c", JOIN + code, *words]
    pipe = subprocess.PIPE
    streams = {"stdin": pipe, "stdout": pipe, "stderr": pipe, **more}
    return subprocess.Popen(command, text=True, start_new_session=True, **streams)  # type: ignore[call-overload,no-any-return] # of its many forms


def test_a_secret_argument_is_masked_in_the_process_list() -> None:
    ticket = World().issue().to_text()
    code = "print(read_secret(sys.argv[2], 'Ticket', 99) == sys.argv[2], flush=True); time.sleep(60)"
    with started(code, "join", ticket, "--timeout") as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "True\n"
        shown = Path(f"/proc/{process.pid}/cmdline").read_bytes().split(b"\0")
        process.kill()
    assert shown[-4:] == [b"join", b"*" * len(ticket), b"--timeout", b""]


def test_standard_input_is_read_if_it_is_no_terminal() -> None:
    for given in ("None", "'-'"):
        with started(f"print(read_secret({given}, 'Ticket', 99))") as process:
            assert process.communicate("totemd1-AAAA\n", timeout=30)[0].split() == ["totemd1-AAAA"]


def test_a_pipe_is_read_only_as_far_as_the_secret() -> None:
    """The command at the other end may wait for this one, and keep the pipe open."""
    ticket = World().issue()
    code = (
        "from totemd.managed.join.ticket import parse_ticket as p\nprint(p(read_secret('-', 'Ticket', 4096, p)).ident)"
    )
    with started(code) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        print("Leave this running.", ticket.to_text(), sep="\n", file=process.stdin, flush=True)
        assert process.wait(30) == 0
        assert process.stdout.read().strip() == ticket.ident


@pytest.mark.slow
@pytest.mark.parametrize("words", [("join",), ("adopt", "-")])
def test_binary_input_is_rejected(tmp_path: Path, words: tuple[str, ...]) -> None:
    """Simulates redirecting stdin from the wrong file."""
    files = ["--config", str(tmp_path / "c"), "--state-dir", str(tmp_path / "s")]
    command = [sys.executable, "-m", "totemd.cli.ctl", "cluster", *words, *files]
    strict = {**os.environ, "PYTHONIOENCODING": "utf-8:strict"}
    done = subprocess.run(command, input=b"\xff\xfe", capture_output=True, env=strict, check=False)
    assert (done.returncode, done.stderr[:18]) == (1, b"totemctl: invalid ")


def test_a_terminal_prompts_without_echo() -> None:
    ours, theirs = pty.openpty()
    with started("print(read_secret(None, 'Ticket', 99))", stdin=theirs, stderr=theirs) as process:
        os.close(theirs)
        seen = b""
        while b"input is hidden): " not in seen:
            seen += os.read(ours, 1000)
        os.write(ours, b"totemd1-AAAA\n")
        assert process.stdout is not None
        assert process.stdout.read() == "totemd1-AAAA\n"
        rest = os.read(ours, 1000)
    os.close(ours)
    assert b"AAAA" not in seen + rest


def test_keys_passwords_and_tickets_are_redacted() -> None:
    ticket = World().issue().to_text()
    text = f"""totem {{
 key: one two
 keyfile: /etc/corosync/authkey
}}
 "totem.key": "one \\" two",
 "keys": ["totem.token"], "unknown key": 3
level=info password=one two
join {ticket} now
-----BEGIN PRIVATE KEY-----
one
-----END PRIVATE KEY-----"""
    shown = """totem {
 key: ***
 keyfile: /etc/corosync/authkey
}
 "totem.key": "***",
 "keys": ["totem.token"], "unknown key": 3
level=info password=***
join totemd1-*** now
-----BEGIN PRIVATE KEY-----***-----END PRIVATE KEY-----"""
    assert without_secrets(text) == shown
