"""Finds out why a receiver's QEMU has rejected a stream.

It says so only in its output, and exits. That output must be the journal, because the process may become the guest.
"""

import re
import subprocess
import time
from typing import Final

from totemd.ha.runner.guests.qemu import receiver_unit

WAIT_S: Final = 1.5
"""How long the journal may take to show the messages."""
_POLL_S: Final = 0.1
_LINES_MAX: Final = 50
_FROM_QEMU: Final = re.compile(r"(?:qemu|kvm)\S*: (?!warning: |terminating on signal)(.+)")


def heading(ident: str) -> str:
    """Return the line that a keeper logs before the stream begins."""
    return f"receiving the memory of the move {ident}"


def in_log(text: str, ident: str) -> str:
    """Return QEMU's first messages about this move. The later ones only say that it has failed."""
    lines = text.partition(f"{heading(ident)}\n")[2].splitlines()
    messages = [found[1] for found in map(_FROM_QEMU.fullmatch, lines) if found]
    return "; ".join(messages[:2])


def read(guest: str, ident: str) -> str:
    """Return what this host's receiver has complained about, or "". Raises OSError."""
    command = ["journalctl", "--quiet", "--output=cat", f"--lines={_LINES_MAX}"]
    command.append(f"_SYSTEMD_UNIT={receiver_unit.name_of(guest)}")
    deadline = time.monotonic() + WAIT_S
    while time.monotonic() < deadline:
        time.sleep(_POLL_S)
        try:
            done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=WAIT_S, check=False)
        except subprocess.TimeoutExpired:
            break
        if complaint := in_log(done.stdout.decode(errors="replace"), ident):
            return complaint
    return ""
