"""Stores node addresses that were changed on this host only (--without-quorum), until the cluster commits them.

Each is a file `address-NODEID-LINK` in the state directory, with two lines: the configured address and its replacement.
With one file per address, totemctl and the daemon need no lock. Everything here blocks on disk IO, and may raise
MachineError. See also `managed.editing.provisional`.
"""

import re
from pathlib import Path
from typing import Final

from totemd.daemon.managed.node_files import PUBLIC, remove, write_file
from totemd.errors import DamagedFile, MachineError
from totemd.host.paths import find_paths
from totemd.host.state import read_file
from totemd.managed.editing.provisional import ProvisionalAddress

_FILE_SIZE_MAX: Final = 1024
_NAME: Final = re.compile(r"address-([1-9][0-9]*)-([0-9])")
_CONTENT: Final = re.compile(rb"([!-z]+)\n([!-z]+)\n")


def load_provisional(state_dir: Path) -> list[ProvisionalAddress]:
    """Return the node addresses that this host has stored locally, and that are not yet committed to corosync.conf."""
    try:
        files = sorted(find_paths(state_dir, "address-*"))
    except OSError as error:
        raise MachineError(f"cannot read {state_dir}: {error.strerror}") from error
    found = []
    for file in files:
        name = _NAME.fullmatch(file.name)
        if name is None or (data := read_file(file, _FILE_SIZE_MAX)) is None:
            continue
        lines = _CONTENT.fullmatch(data)
        if lines is None:
            raise DamagedFile(f"{file} is damaged: expected a node's old and new address on two lines", str(file))
        found.append(ProvisionalAddress(int(name[1]), int(name[2]), lines[1].decode(), lines[2].decode()))
    return found


def store_provisional(state_dir: Path, address: ProvisionalAddress) -> None:
    """Store a node's uncommitted new address on this host, replacing any earlier one for that node and link."""
    # Root may write the file, and the daemon's user must be able to read it.
    write_file(_path(state_dir, address), f"{address.old}\n{address.new}\n".encode(), PUBLIC)


def delete_provisional(state_dir: Path, address: ProvisionalAddress) -> None:
    """Delete the locally stored, uncommitted address change for the node and link of `address`, if there is one."""
    remove(_path(state_dir, address))


def _path(state_dir: Path, address: ProvisionalAddress) -> Path:
    return state_dir / f"address-{address.nodeid}-{address.link}"
