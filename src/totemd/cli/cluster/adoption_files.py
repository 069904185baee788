"""The files that `totemctl cluster adopt` keeps while it converts a hand-configured ring to a managed cluster.

They are in STATE_DIR/adoption:

- `new/` holds the new corosync.conf, the cluster keys and the node's identity file. They are kept until the daemon uses
  them.
- `agreed` records that all nodes have agreed to convert. Repeating the command then completes the conversion.
- `installed` records that the new files are in place.
- `before/` holds the original corosync.conf and key file, for --undo.
"""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from totemd.config.encoding import decode
from totemd.daemon.managed.configuration_files import CHANGES_DIRECTORY, FILE_SIZE_MAX, WRITTEN
from totemd.daemon.managed.key_file import WRITTEN as KEYS_WRITTEN
from totemd.daemon.managed.node_files import PUBLIC, SECRET, remove, store_identity, write_file
from totemd.daemon.managed.path_allowlist import ALLOWLIST_FILE
from totemd.errors import MachineError
from totemd.host.paths import path_exists
from totemd.host.state import read_file
from totemd.ids import NodeId
from totemd.managed.identity import IDENTITY_FILE, Identity

DIRECTORY: Final = "adoption"

_CONFIGURATION: Final = "corosync.conf"
_KEYS: Final = "authkey"
_PATHS_FILE: Final = "places"
_MANAGED: Final = (CHANGES_DIRECTORY, WRITTEN, KEYS_WRITTEN, ALLOWLIST_FILE, IDENTITY_FILE)
"""The names in the state directory that exist only while totemd manages the cluster's configuration and keys."""


@dataclass(frozen=True)
class AdoptionFiles:
    """One node's files for `totemctl cluster adopt`, which puts a hand-configured cluster under totemd's management.

    They are the new corosync.conf, the new encryption keys, the node's key pair, and a backup of the old corosync.conf
    and key file. All methods may raise MachineError.
    """

    state_dir: Path

    @property
    def _new(self) -> Path:
        return self.state_dir / DIRECTORY / "new"

    @property
    def _before(self) -> Path:
        return self.state_dir / DIRECTORY / "before"

    @property
    def _agreed(self) -> Path:
        return self.state_dir / DIRECTORY / "agreed"

    @property
    def _installed(self) -> Path:
        return self.state_dir / DIRECTORY / "installed"

    @property
    def prepared(self) -> bool:
        """Whether `totemctl cluster adopt` has saved this node's new configuration and keys, ready to be installed."""
        return path_exists(self._new / _PATHS_FILE)

    @property
    def agreed(self) -> bool:
        """Whether this node still has to finish a `totemctl cluster adopt` that all nodes have agreed to.

        To finish, the node must switch to the new corosync.conf and keys that it has already saved.
        """
        return self.prepared and path_exists(self._agreed)

    @property
    def new(self) -> str:
        """The text of the new corosync.conf that `totemctl cluster adopt` has saved for installation on this node."""
        return self._read(self._new / _CONFIGURATION).decode()

    @property
    def before(self) -> str | None:
        """The text of the original corosync.conf, or None if there is no backup."""
        data = read_file(self._before / _CONFIGURATION, FILE_SIZE_MAX)
        return None if data is None else decode(data)

    @property
    def nodeid(self) -> str:
        """This host's node id, as `totemctl cluster adopt` saved it with the backup of the old configuration."""
        return self._read_paths(self._before)[2]

    def prepare(self, config: Path, key: Path, nodeid: NodeId, text: str, key_ring: bytes, identity: Identity) -> None:
        """Save this node's future configuration in a staging directory, and back up the current one.

        `config` and `key` are the paths of corosync.conf and the key file; `text` and `key_ring` are their new
        contents. `identity` is the node's new UUID and key pair. The daemon uses none of these until `install` copies
        them into place.
        """
        remove(self.state_dir / DIRECTORY)
        paths = json.dumps([str(config), str(key), str(nodeid)]).encode()
        # Preserve the file's mode, because it may contain a key and be readable only by its owner.
        write_file(self._before / _CONFIGURATION, read_file(config, FILE_SIZE_MAX) or b"", _mode(config))
        old_key = read_file(key, FILE_SIZE_MAX)
        if old_key is not None:
            write_file(self._before / _KEYS, old_key, SECRET)
        write_file(self._before / _PATHS_FILE, paths, PUBLIC)
        write_file(self._new / _CONFIGURATION, text.encode(), PUBLIC)
        write_file(self._new / _KEYS, key_ring, SECRET)
        store_identity(self._new, identity)
        write_file(self._new / _PATHS_FILE, paths, PUBLIC)

    def forget(self) -> None:
        """Delete the files that `totemctl cluster adopt` staged, and its backup of the old configuration and key."""
        remove(self.state_dir / DIRECTORY)

    def agree(self) -> None:
        """Record on disk that all nodes have agreed to switch to the corosync.conf made by `totemctl cluster adopt`.

        If the command is interrupted after this, running it again completes the switch.
        """
        write_file(self._agreed, b"", PUBLIC)

    def install(self) -> None:
        """Install the files prepared by `totemctl cluster adopt`, for use at the daemon's next start.

        The files hold the new corosync.conf, the encryption keys, and the node's UUID and key pair. A second call does
        nothing.
        """
        if path_exists(self._installed):
            # The daemon may have run since then and received a newer configuration.
            return
        config, key, _ = self._read_paths(self._new)
        for name in _MANAGED:
            remove(self.state_dir / name)
        write_file(self.state_dir / IDENTITY_FILE, self._read(self._new / IDENTITY_FILE), SECRET)
        write_file(key, self._read(self._new / _KEYS), SECRET)
        write_file(config, self._read(self._new / _CONFIGURATION), PUBLIC)
        write_file(self._installed, b"", PUBLIC)

    def finish(self) -> None:
        """Delete the temporary files of a completed `totemctl cluster adopt`, but keep the backup for --undo."""
        remove(self._agreed)
        remove(self._new)
        remove(self._installed)

    def restore(self) -> None:
        """Undo `totemctl cluster adopt` on this node, with effect from the daemon's next start.

        Restore the original corosync.conf and key file, and delete the state files that the command added. The call can
        safely be repeated.
        """
        config, key, _ = self._read_paths(self._before)
        # Otherwise a later adoption would resume this one.
        for path in (self._agreed, self._new, self._installed):
            remove(path)
        for name in _MANAGED:
            remove(self.state_dir / name)
        old_key = read_file(self._before / _KEYS, FILE_SIZE_MAX)
        if old_key is None:
            remove(key)
        else:
            write_file(key, old_key, SECRET)
        write_file(config, self._read(self._before / _CONFIGURATION), _mode(self._before / _CONFIGURATION))

    def _read_paths(self, directory: Path) -> tuple[Path, Path, str]:
        config, key, nodeid = json.loads(self._read(directory / _PATHS_FILE))
        return Path(config), Path(key), nodeid

    def _read(self, file: Path) -> bytes:
        data = read_file(file, FILE_SIZE_MAX)
        if data is None:
            raise MachineError(
                f"{file}, saved by totemctl cluster adopt, is missing; run that command again on all nodes"
            )
        return data


def _mode(file: Path) -> int:
    """Return the file's permission bits, or a world-readable default if the file does not exist."""
    return file.stat().st_mode & 0o777 if path_exists(file) else PUBLIC
