"""This node's copy of the cluster's files, which the service totemd-files keeps."""

import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.cli.command_line import DEFAULT_FILE
from totemd.cli.files_daemon import STATE
from totemd.cli.service_units import (
    FILES_UNIT,
    OWN_UNIT,
    daemon_unit,
    has_systemd,
    is_enabled,
    is_installed,
    is_masked,
    systemctl,
)
from totemd.client import Files, open_files
from totemd.client.errors import TotemdClientError
from totemd.errors import printable
from totemd.files.core.entry import PRIVATE

START: Final = "totemd-files serve"
"""What to type where no service does it."""

PATIENCE_S: Final = 2.0
"""For the store's answer: what is asked for here is done without it as well."""

NAMED_MAX: Final = 20


def start_hint(config: str | Path) -> str:
    """What to type to have a copy beside the daemon with this configuration; empty if the service keeps it."""
    # One elsewhere is of a daemon that the service does not know.
    is_served = str(config) == DEFAULT_FILE and has_systemd() and is_installed(FILES_UNIT)
    return "" if is_served else START


def begin(config: str | Path, state: Path = Path(STATE)) -> str:
    """This machine is a new node: put aside what it has of an earlier cluster's files, and have the service keep a
    copy. What went wrong; the node is one all the same."""
    if start_hint(config):
        return ""
    systemctl("stop", FILES_UNIT)
    try:
        put_aside(state)
    except OSError as error:
        return f"the files of an earlier cluster are in the way, and cannot be put aside: {state}: {error.strerror}"
    return switch_on(config, state)


def switch_on(config: str | Path, state: Path = Path(STATE)) -> str:
    """Have the service start with the daemon, unless somebody has switched it off: then it has been here before, and is
    not enabled. What went wrong."""
    if start_hint(config):
        return ""
    if not state.exists() and not is_masked(FILES_UNIT):
        done = systemctl("enable", FILES_UNIT)
        if done.returncode:
            return (
                f"there is no copy of the cluster's files: systemctl enable {FILES_UNIT} failed: {done.stderr.strip()}"
            )
        # Else the service makes it, to whose user systemd gives it in any case.
        with suppress(OSError):
            state.mkdir(mode=0o700)
    if daemon_unit() != OWN_UNIT and is_enabled(FILES_UNIT):
        # That unit's start does not bring it along.
        systemctl("start", "--no-block", FILES_UNIT)
    return ""


def put_aside(state: Path) -> None:
    """Move a database, with what SQLite has beside it, into a directory of its own."""
    found = sorted(state.glob("files.sqlite*"))
    if found:
        aside = state / time.strftime("separated-%Y%m%d-%H%M%S")
        aside.mkdir(mode=0o700)
        for path in found:
            path.rename(aside / path.name)


def connect_store() -> Files:
    """The store on this machine, for questions that it can answer at once. TotemdClientError."""
    return open_files(name="totemctl", timeout_s=PATIENCE_S)


def secrets() -> list[str]:
    """The files that are root's alone, as far as the store here tells."""
    try:
        with connect_store() as store:
            return [entry.path for entry in store.list(f"/{PRIVATE}", whole=True) if entry.kind == "file"]
    except (TotemdClientError, TypeError, ValueError):
        # Whatever it answers: the removal is done.
        return []


def about_secrets(found: list[str]) -> str:
    """What to do about them when a node has gone that had a copy; empty if there are none."""
    if not found:
        return ""
    more = len(found) - NAMED_MAX
    listed = "".join(f"\n  {printable(path)}" for path in found[:NAMED_MAX]) + (
        f"\n  and {more} more" if more > 0 else ""
    )
    return f"\nIt may have seen these secrets in the cluster's files: replace them.{listed}"
