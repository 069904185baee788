"""Reading and writing of a node's uuid and key pair, and of other files made when it creates or joins a cluster."""

import shutil
from pathlib import Path
from typing import Final

from totemd.errors import MachineError, OperatorError
from totemd.host.paths import path_exists, path_is_dir, path_is_symlink
from totemd.host.state import read_file, replace_file, sync_directory
from totemd.managed.identity import FILE_SIZE_MAX, IDENTITY_FILE, Identity

PUBLIC: Final = 0o644
SECRET: Final = 0o600

JOINING_FILE: Final = "joining"
"""The name of a marker file that exists in the state directory while this node is joining a cluster.

It allows a repeated join to overwrite the files left by an unfinished one.
"""


def write_file(file: Path, data: bytes, mode: int) -> None:
    """Write `file` atomically and durably, creating its directory if needed. Raises MachineError."""
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise MachineError(f"cannot create {file.parent}: {error.strerror}") from error
    replace_file(file, data, mode)


def remove(path: Path) -> None:
    """Durably remove a file or directory tree, if it exists. Raises MachineError."""
    try:
        if path_is_dir(path) and not path_is_symlink(path):
            shutil.rmtree(path)
        elif path_exists(path):
            path.unlink()
        else:
            return
        sync_directory(path.parent)
    except OSError as error:
        raise MachineError(f"cannot remove {path}: {error.strerror}") from error


def load_identity(state_dir: Path) -> Identity | None:
    """Read the node's uuid and key pair from the state directory, or return None if it has none.

    Raises MachineError if the file is unreadable, or OperatorError if it is invalid.
    """
    file = state_dir / IDENTITY_FILE
    data = read_file(file, FILE_SIZE_MAX)
    if data is None:
        return None
    try:
        return Identity.parse(data)
    except OperatorError as error:
        raise OperatorError(f"{file}: {error}") from None


def store_identity(state_dir: Path, identity: Identity) -> None:
    """Write the node's uuid and key pair to a state file that only its owner can read. Raises MachineError."""
    write_file(state_dir / IDENTITY_FILE, identity.to_bytes(), SECRET)
