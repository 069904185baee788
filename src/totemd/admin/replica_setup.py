"""Setup of this node's replica of the shared files, which the totemd-files service maintains."""

import fcntl
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.admin.files.secret_files import confidential_paths, named
from totemd.admin.service_units import (
    FILES_UNIT,
    OWN_UNIT,
    daemon_unit,
    has_systemd,
    is_enabled,
    is_installed,
    is_masked,
    stop_runner,
    systemctl,
)
from totemd.admin.session import Session
from totemd.client import Files
from totemd.client._files import files_at, opened
from totemd.client.errors import CannotConnect, TotemdClientError
from totemd.files.reserved import FENCE_DEVICES, FENCE_SECRETS
from totemd.host import container
from totemd.host.configuration import DEFAULT_FILE
from totemd.host.mounts import each_mount
from totemd.host.paths import find_paths, path_exists, path_is_symlink
from totemd.host.state import DEFAULT_STATE_DIR
from totemd.host.web.settings import KEY as WEB_KEY

STATE: Final = "/var/lib/totemd-files"

START: Final = "totemd-files serve"
"""The shell command that starts totemd-files, suggested to the user if no systemd service starts it."""

# Short, because these commands can do their work without the reply.
REPLY_TIMEOUT_S: Final = 2.0
"""How long `totemctl cluster` commands wait for a reply from the totemd-files service."""

COUNTED_TIMEOUT_S: Final = 30.0
POLL_S: Final = 0.1


def start_hint(config: str | Path) -> str:
    """Return the shell command for starting totemd-files by hand, or "" if systemd or the image starts it."""
    if container.in_image():
        return ""
    # A configuration at another path belongs to a daemon that the service does not know about.
    is_served = str(config) == DEFAULT_FILE and has_systemd() and is_installed(FILES_UNIT)
    return "" if is_served else START


def begin(
    config: str | Path, state: Path = Path(STATE), node_state: Path = Path(DEFAULT_STATE_DIR), *, resumed: bool = False
) -> str:
    """Enable totemd-files on a node that has just created or joined a cluster, if systemd manages that service.

    A database left over from another cluster is moved aside first. Return an error message, or "". An error does not
    make `cluster create` or `cluster join` fail.
    """
    if start_hint(config):
        return ""
    if container.in_image():
        state = container.STORE.state_dir(node_state)
        if _is_in_use(state):
            # A join that is resumed in a second container finds the replica of the running node.
            if resumed:
                return ""
            return f"a store runs on a previous cluster's shared files: stop it, and move {state}/files.sqlite* aside"
    else:
        # A service runner would mistake the new cluster's files for a later state of the old ones.
        stop_runner()
        systemctl("stop", FILES_UNIT)
    try:
        put_aside(state)
    except OSError as error:
        return f"cannot move a previous cluster's shared files aside: {state}: {error.strerror}"
    return switch_on(config, state)


def switch_on(config: str | Path, state: Path = Path(STATE)) -> str:
    """Enable totemd-files.service, unless the administrator has turned it off. Return an error message or ""."""
    if start_hint(config) or container.in_image():
        return ""
    # If the service was set up before and is disabled now, the administrator has turned it off.
    if not _was_set_up(state) and not is_masked(FILES_UNIT):
        done = systemctl("enable", FILES_UNIT)
        if done.returncode:
            return (
                f"this node has no replica of the shared files: systemctl enable {FILES_UNIT} failed: "
                f"{done.stderr.strip()}"
            )
        # If this fails, the service creates the directory. systemd sets its owner in either case.
        with suppress(OSError):
            state.mkdir(mode=0o700)
    if daemon_unit() != OWN_UNIT and is_enabled(FILES_UNIT):
        # Starting corosync.service does not pull in the files service.
        systemctl("start", "--no-block", FILES_UNIT)
    return ""


def is_switched_on() -> bool:
    """Return whether systemd or the image's entry point is to run a store on this node."""
    if container.has_entry_point():
        return container.is_expected(container.STORE)
    return has_systemd() and is_enabled(FILES_UNIT)


def _is_in_use(state: Path) -> bool:
    try:
        with (state / "files.sqlite").open("rb") as database:
            fcntl.lockf(database, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def _was_set_up(state: Path) -> bool:
    """Return whether the state directory has held a replica, or is the empty one that `switch_on` creates.

    A mount point or a link may be there before the first start, and outlasts a purge.
    """
    try:
        names = [path.name for path in state.iterdir()]
        if names:
            return any(name.startswith(("files.sqlite", "separated-")) for name in names)
        return not path_is_symlink(state) and all(mount.path != str(state.resolve()) for mount in each_mount())
    except OSError:
        return path_exists(state)


def put_aside(state: Path) -> None:
    """Move the SQLite database of the shared files, with its auxiliary files, into a new subdirectory of `state`."""
    found = sorted(find_paths(state, "files.sqlite*"))
    if found:
        aside = state / time.strftime("separated-%Y%m%d-%H%M%S")
        aside.mkdir(mode=0o700)
        for path in found:
            path.rename(aside / path.name)


def connect_store() -> Files:
    """Connect to this node's totemd-files process with a short timeout. Raise TotemdClientError on failure."""
    return opened(files_at(None, "totemctl", REPLY_TIMEOUT_S))


def wait_until_counted(config: str | Path, timeout_s: float = COUNTED_TIMEOUT_S) -> bool:
    """Wait until the replica of a node that has just got its vote counts. Return False if it is still catching up.

    Until then, the files cannot do without another node as quorum can. Without a store there is nothing to wait for.
    """
    if start_hint(config) or not is_switched_on():
        return True
    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        with suppress(TotemdClientError), connect_store() as store:
            status = store.status()
            if status["reason"] not in ("", "apart", "comparing", "no_quorum"):
                return True
            counts = any(copy["nodeid"] == status["nodeid"] and copy["here"] for copy in status["copies"])
            if counts and status["writable"]:
                return True
        time.sleep(POLL_S)
    return False


def device_removal(nodeid: int) -> list[dict[str, object]]:
    """Return the steps that delete a node's fence device."""
    return [{"do": "remove", "path": f"{top}/{nodeid}"} for top in (FENCE_DEVICES, FENCE_SECRETS)]


def forget_device(session: Session, nodeid: int) -> None:
    """Delete a removed node's fence device. An API token may not, and a node that has left cannot."""
    with suppress(TotemdClientError, TypeError, ValueError):
        store = session.connect_store(REPLY_TIMEOUT_S)
        store.stat(f"{FENCE_DEVICES}/{nodeid}")
        try:
            store.change(device_removal(nodeid))
        except TotemdClientError:
            session.warn(f"The node's fence device remains. On another node, run `totemctl fence remove {nodeid}`.")


def secrets(session: Session) -> tuple[str, ...] | None:
    """Return the paths of the secret shared files and those in /private, or None if totemd-files cannot list them."""
    try:
        return tuple(confidential_paths(session.connect_store(REPLY_TIMEOUT_S)))
    except CannotConnect:
        return None if is_switched_on() else ()
    except TotemdClientError, TypeError, ValueError:
        # A sick store must not keep anyone from shutting out a disk.
        return None


def warn_about_own_secrets(session: Session, paths: Sequence[str] | None, disk: str) -> None:
    """Say what is left to do about totemd's own secrets among the files `paths`, which `disk` still has."""
    if paths is None:
        session.warn(
            f"totemd-files cannot list the secrets that {disk} may still hold. Unless you destroy that copy, change "
            "those in /private and in secret files. If remote access was ever enabled, also run "
            "`totemctl web enable --new-authority`"
        )
        return
    if any(path.startswith(f"{FENCE_SECRETS}/") for path in paths):
        session.warn(f"{disk} has the passwords of the fence devices. Unless you destroy that copy, change them")
    if WEB_KEY in paths:
        # Only the clients can stop trusting the old key. Replacing it unasked would just cut them off.
        session.warn(
            f"{disk} has the key of the web UI's certificate authority. Unless you destroy that copy, run "
            "`totemctl web enable --new-authority` on a member, and replace the authority in each browser and client"
        )


def warn_about_secrets(session: Session, disk: str) -> None:
    """Say what is left to do about all the secrets that `disk` still has. No new key protects them."""
    paths = secrets(session)
    warn_about_own_secrets(session, paths, disk)
    if others := [path for path in paths or () if path != WEB_KEY and not path.startswith(f"{FENCE_SECRETS}/")]:
        session.warn(
            f"{disk} may still hold the secrets in these shared files: {named(others)}. "
            "Unless you destroy that copy, change them"
        )


def warn_about_replacement(session: Session) -> None:
    """Say what the administrator must do about the shared files when replacing a node."""
    warn_about_secrets(session, "the replaced node's disk")
    with suppress(TotemdClientError):
        if session.connect_store(REPLY_TIMEOUT_S).status()["reason"] == "no_majority":
            session.warn(
                "The shared files are read-only because too few replicas are left. "
                "Writes need a majority of the existing replicas, so adding a new one will not help. "
                "To continue without the absent replicas, and lose any writes stored only there: "
                "totemctl cluster recover"
            )
