"""`totemctl files watch`: print changes to the shared files, or run a command when the files change."""

import os
import subprocess
import sys
import time
from argparse import Namespace
from itertools import islice
from typing import Final

from totemd.cli.files.command import reading
from totemd.client import Files
from totemd.client._files import Watch
from totemd.client.errors import CannotConnect, ConnectionLost, Refused
from totemd.client.files import FileChange
from totemd.errors import printable
from totemd.files.core.entry import split
from totemd.presentation.terminal.command import print_json
from totemd.presentation.terminal.command_line import EXIT_ERROR, WrongUsage

DEBOUNCE_S: Final = 0.5

DELAY_FACTOR: Final = 10
# The actual time is DELAY_FACTOR times --debounce, if that is longer.
DELAY_MIN_S: Final = 1.0
"""Seconds after which `totemctl files watch --exec` runs its command even though files are still changing.

Normally it waits for a pause in the changes (--debounce). A long --debounce extends this limit.
"""

# Linux guarantees only 128 KiB for the arguments and the environment together.
ARGUMENT_BYTES_MAX: Final = 64 * 1024
"""The maximum total size of the paths that `totemctl files watch` passes as arguments to its --exec command."""

RETRY_S: Final = 0.2


def watch(arguments: Namespace) -> int:
    """Run `totemctl files watch`."""
    if arguments.exec is None and (arguments.initial or arguments.debounce is not None):
        raise WrongUsage("--initial and --debounce need --exec")
    if arguments.exec is not None and not arguments.exec.strip():
        raise WrongUsage("--exec needs a command to run, but its value is empty")
    with reading(arguments) as files, files.watch(arguments.path, since=arguments.since) as changes:
        _warn_of_link(files, arguments.path)
        if arguments.exec is not None:
            return _run_after_changes(arguments, files, changes)
        for change in islice(changes, arguments.count):
            if arguments.json:
                print_json(change)
            else:
                to = f" -> {printable(change.to)}" if change.to else ""
                print(f"{change.version} {change.what:9} {printable(change.path)}{to}", flush=True)
                if arguments.transactions and change.ends_transaction:
                    print(f"{change.version} end", flush=True)
    return 0


def _warn_of_link(files: Files, path: str) -> None:
    """Warn if the watched path leads through a symbolic link, because changes to its target are not reported."""
    names = split(path)
    for depth in range(1, len(names) + 1):
        above = "/" + "/".join(names[:depth])
        try:
            kind = files.stat(above).kind
        except Refused, CannotConnect, ConnectionLost:
            return
        if kind == "link":
            print(
                f"totemctl: warning: {printable(above)} is a symbolic link, so changes to its target are not reported; "
                "watch a directory that holds both the link and its target",
                file=sys.stderr,
                flush=True,
            )
            return


class _Changed:
    """The changed paths that `totemctl files watch` will pass as arguments to the next run of its --exec command.

    If they do not fit on a command line, only the watched directory is passed.
    """

    def __init__(self, watched: str) -> None:
        self.paths: set[str] = set()
        self._watched = watched
        self._bytes = 0
        self.is_whole = True
        """Whether the latest change has ended its transaction."""

    def add(self, change: FileChange) -> None:
        self.is_whole = change.ends_transaction
        for path in {change.path, change.to or change.path} - self.paths:
            self.paths.add(path)
            # Count the argument's NUL terminator and its argv pointer too.
            self._bytes += len(path.encode()) + 9
        if self._bytes > ARGUMENT_BYTES_MAX:
            self.paths = {self._watched}


def _run_after_changes(arguments: Namespace, files: Files, changes: Watch) -> int:
    """Run the --exec command after each burst of file changes. Changes made while it runs trigger another run."""
    debounce_s = DEBOUNCE_S if arguments.debounce is None else arguments.debounce
    changed = _Changed(arguments.path)
    if arguments.initial:
        changed.paths.add(arguments.path)
    runs = 0
    while True:
        if not changed.paths:
            changed.add(next(iter(changes)))
        _collect(changes, changed, debounce_s)
        version = _readable_version(files)
        if version is None:
            time.sleep(RETRY_S)
            continue
        status = _run(arguments, sorted(changed.paths), version)
        if files.has_ended() or _readable_version(files) is None:
            # The store was restarted or has fallen behind, so the command may not have been able to read the change.
            continue
        changed = _Changed(arguments.path)
        runs += 1
        if runs == arguments.count:
            return EXIT_ERROR if status else 0


def _collect(changes: Watch, changed: _Changed, debounce_s: float) -> None:
    """Gather a burst of file changes into `changed`, and return once none has arrived for `debounce_s` seconds.

    If changes keep coming, return anyway after DELAY_FACTOR times `debounce_s`, or DELAY_MIN_S if that is longer.
    """
    deadline = time.monotonic() + max(DELAY_MIN_S, DELAY_FACTOR * debounce_s)
    while (left_s := deadline - time.monotonic()) > 0 and (change := changes.next_change(min(debounce_s, left_s))):
        changed.add(change)
    while not changed.is_whole and (change := changes.next_change(DELAY_MIN_S)):
        changed.add(change)


def _readable_version(files: Files) -> int | None:
    """Return the version number of this node's replica of the shared files. The number grows with each change.

    Return None if the replica is empty, is still catching up, or cannot be reached.
    """
    try:
        status = files.status()
    except CannotConnect, ConnectionLost:
        return None
    return None if status["behind"] or not status["version"] else int(status["version"])


def _run(arguments: Namespace, paths: list[str], version: int) -> int:
    """Run the --exec shell command, wait for it, and return its exit status.

    The changed `paths` are passed as arguments, and are never made part of the shell script.
    """
    status = subprocess.run(
        ["/bin/sh", "-c", arguments.exec, "sh", *(path.encode() for path in paths)],
        stdin=subprocess.DEVNULL,
        # With --json, standard output is reserved for the JSON.
        stdout=2 if arguments.json else None,
        env={**os.environ, "TOTEMD_FILES_VERSION": str(version)},
        check=False,
    ).returncode
    if status < 0:
        status = 128 - status
    if arguments.json:
        print_json({"version": version, "paths": paths, "exit_status": status})
    elif status:
        text = f"the --exec command failed with exit status {status}; it runs again after the next change"
        print(f"totemctl: {text}", file=sys.stderr, flush=True)
    return status
