"""`totemctl files wait`: block until the shared files are mounted and this node's replica has caught up."""

import os
import time
from argparse import Namespace
from functools import partial
from math import inf
from pathlib import Path
from typing import Final

from totemd.admin.background import BackgroundCall
from totemd.client import open_files
from totemd.client.errors import CannotConnect, ConnectionLost, Refused, Undecided
from totemd.files.mount.mountpoint import FILES, mounted_source
from totemd.host.paths import path_exists
from totemd.presentation.terminal.command import NoQuorumError, Reminder, print_json

RETRY_S: Final = 0.2

ANSWER_MIN_S: Final = 1.0
"""The minimum time that `totemctl files wait` gives totemd-files or the mount to reply, whatever --timeout is."""

ANSWER_MAX_S: Final = 10.0

STARTUP_S: Final = 15.0
"""How long to wait before printing reasons. They advise starting programs that, after a boot, start by themselves."""


def wait(arguments: Namespace) -> int:
    """Run `totemctl files wait`."""
    deadline = inf if arguments.timeout is None else time.monotonic() + arguments.timeout
    mount = None if arguments.no_mount else Path(arguments.mount).absolute()
    remind = Reminder()
    explain_at = time.monotonic() + STARTUP_S
    while True:
        answer_s = min(ANSWER_MAX_S, max(ANSWER_MIN_S, deadline - time.monotonic()))
        try:
            version = _caught_up(arguments.socket, answer_s)
            if mount is not None:
                _check_mount(mount, answer_s)
            break
        except (CannotConnect, ConnectionLost, Refused, _NotReady) as error:
            reason = error.message if isinstance(error, Refused) else str(error)
        if time.monotonic() >= deadline:
            raise NoQuorumError(f"the shared files are not ready after {arguments.timeout:g} s: {reason}")
        if not arguments.json:
            explanation = f": {reason}" if time.monotonic() >= explain_at else ""
            remind(f"waiting for the shared files{explanation}")
        time.sleep(RETRY_S)
    if arguments.json:
        print_json({"version": version, "mount": None if mount is None else str(mount)})
    return 0


class _NotReady(Exception):
    """The shared files are not ready yet. The message says what is missing."""


def _caught_up(socket: str | None, answer_s: float) -> int:
    """Wait until the local replica has every write that any node acknowledged before this call.

    Return the replica's change counter. Raise _NotReady if the replica is not writable, or if the other replicas do not
    answer within `answer_s` seconds.
    """
    with open_files(socket, name="totemctl", timeout_s=answer_s) as files:
        status = files.status()
        if not status["writable"]:
            raise _NotReady(status["text"] or "this node's replica is catching up")
        # The status alone may predate a network partition.
        try:
            return files.barrier(timeout_s=answer_s)
        except Undecided:
            raise _NotReady(
                "the other replicas do not answer, so this node cannot confirm that its shared files are up to date"
            ) from None


def _check_mount(directory: Path, answer_s: float) -> None:
    if mounted_source(directory) != FILES:
        cause = "" if path_exists(Path("/dev/fuse")) else ": this host has no /dev/fuse"
        raise _NotReady(f"the shared files are not mounted at {directory} (see --mount and --no-mount){cause}")
    # A system call on a stalled mount has no timeout.
    call = BackgroundCall(partial(os.statvfs, directory))
    call.wait(answer_s)
    problem = "no answer"
    if call.is_done:
        try:
            call.result()
            return
        except OSError as error:
            problem = error.strerror or str(error)
    raise _NotReady(f"the mount at {directory} does not work: {problem}")
