"""Manages the configuration, key and identity files that make a host a node."""

import os
import shutil
import socket
import time
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final

from totemd.admin.errors import CommandError
from totemd.admin.service_units import daemon_unit, has_unit
from totemd.config.document import Document
from totemd.config.encoding import decode
from totemd.config.model import Configuration
from totemd.config.sealing import DEFAULT_KEYFILE
from totemd.config.transport import is_example_configuration
from totemd.daemon.managed.configuration_files import CHANGES_DIRECTORY, COMMITTED, FILE_SIZE_MAX, WRITTEN
from totemd.daemon.managed.node_files import JOINING_FILE, PUBLIC, SECRET, remove, store_identity, write_file
from totemd.daemon.managed.path_allowlist import LOG_DIRECTORY, is_below_log_directory, log_files
from totemd.errors import ConfigError, MachineError
from totemd.host import container
from totemd.host.paths import path_exists, path_is_dir
from totemd.host.state import DEFAULT_STATE_DIR, read_file
from totemd.managed.identity import IDENTITY_FILE, Identity
from totemd.seal.keys import KeyRing, new_key
lazy from totemd.host.configuration import DEFAULT_FILE, read_configuration

KEPT_SUFFIX: Final = ".package"
"""The file name suffix under which a distribution's sample corosync.conf is kept when totemctl replaces it."""

_MARK_SIZE_MAX: Final = 64 * 1024


def describes_no_cluster(file: Path) -> bool:
    """Return whether the file is a packaged sample configuration, such as Debian's, that cannot form a cluster."""
    try:
        text = decode(read_file(file, FILE_SIZE_MAX) or b"")
        document = Document(text, str(file))
    except ConfigError, MachineError:
        return False
    return bool(text.strip()) and is_example_configuration(document)


def default_node_name() -> str:
    """Return the host name without its domain."""
    return socket.gethostname().partition(".")[0]


class NodeFiles:
    """The files that make this host a cluster node (configuration, key, identity and state), and operations on them."""

    def __init__(self, config: Path, state_dir: Path, keyfile: str | None) -> None:
        """Record the paths of the node's configuration, state directory and key. `keyfile` is None for the default."""
        self.config = config
        self.state_dir = state_dir
        self.keyfile_setting = keyfile
        self.key = Path(keyfile or DEFAULT_KEYFILE)
        self.identity = state_dir / IDENTITY_FILE
        self.joining = state_dir / JOINING_FILE
        self.aside = state_dir / time.strftime("separated-%Y%m%d-%H%M%S")
        """The backup directory for the configuration, key and state of the cluster that this host belonged to
        before.
        """
        # A failed join moves these files back.
        self._moved: list[Path] = []
        """The original paths of a previous cluster's files, which this command has moved to a backup directory."""
        self._joins = False
        """Whether `totemctl cluster join` has started writing files on this host, which need cleanup if it fails."""

    def leftovers(self) -> list[str]:
        """Describe the files left from a previous cluster, one sentence each."""
        existing = self._existing_files()
        if path_exists(self.joining) and [file for _, file in existing] == [self.identity]:
            # The identity is from a join that was killed before it received anything from the cluster.
            existing = []
        found = [f"found {what}: {file}" for what, file in existing]
        found += [f"found a configuration history: {path}" for path in self._history_directories()]
        return found

    def check_unused(self, command: str) -> None:
        """Raise CommandError if this host is already a node, listing the files that `command` would overwrite."""
        found = self.leftovers()
        if found:
            raise CommandError(
                f"this host is already a node of a cluster, and {command} would overwrite its files: "
                f"{'; '.join(found)}. Run totemctl cluster leave to remove it from its cluster, or totemctl cluster "
                "separate to move the files aside"
            )

    def put_aside(self) -> None:
        """Move the files of a previous cluster into a separate directory. Raise MachineError on failure."""
        try:
            state = sorted(self.state_dir.iterdir()) if path_is_dir(self.state_dir) else []
            self.aside.mkdir(parents=True, mode=0o700)
            # Move the configuration last: it marks this host as a node, so an interrupted move can be repeated.
            for path in (*state, self.key, self.config):
                if path_exists(path) and not path.name.startswith("separated-"):
                    shutil.move(path, self.aside / path.name)
                    self._moved.append(path)
        except OSError as error:
            raise MachineError(
                f"cannot move all of this node's cluster files to {self.aside}: {error.strerror or error}; run the "
                "command again to move the rest"
            ) from error

    def check_text(self, text: str, node: str) -> Configuration:
        """Load the corosync.conf `text` as this host's daemon would. Raise ConfigError if it is invalid.

        `node` says which entry of the nodelist is this host.
        """
        return read_configuration(str(self.config), node, text=text)

    def write_new_cluster(self, text: str, identity: Identity) -> None:
        """Write this node's identity, key and corosync.conf for a new cluster.

        On failure, remove those files again and raise MachineError.
        """
        try:
            # Otherwise an earlier, killed join could be resumed and overwrite these files.
            remove(self.joining)
            store_identity(self.state_dir, identity)
            write_file(self.key, KeyRing(new_key(os.urandom)).to_bytes(), SECRET)
            # The configuration comes last, because its presence marks this host as a node.
            self._write_configuration(text)
        except BaseException:
            # Clean up after Ctrl-C too, because any one of these files would make this host look like a node.
            for _, file in self._existing_files():
                # Leave anything else that has appeared at the path, such as a directory.
                with suppress(OSError):
                    file.unlink()
            raise

    def check_paths(self, configuration: Configuration, *, state_dir_given: bool) -> None:
        """Raise CommandError if a corosync.conf received from another node would write files to unexpected places.

        The key file and the state directory must have their default paths, unless the user chose them on the command
        line. `state_dir_given` says whether the user passed --state-dir. Log files must be under the standard log
        directory.
        """
        # These files are written as root, and the sender is not yet trusted to choose where.
        found = []
        if configuration.seal is not None and self.keyfile_setting is None:
            keyfile = configuration.seal.keyfile
            if keyfile != DEFAULT_KEYFILE:
                found.append(
                    f"The received configuration puts the cluster key in {keyfile} instead of {DEFAULT_KEYFILE}; if "
                    f"you trust that setting, repeat the command with --keyfile {keyfile}"
                )
        state_dir = configuration.system.state_dir
        if state_dir is not None and Path(state_dir) != self.state_dir and not state_dir_given:
            found.append(
                f"The received configuration puts this node's state in {state_dir} instead of {self.state_dir}; if "
                f"you trust that setting, repeat the command with --state-dir {state_dir}"
            )
        found += [
            f"The daemon would write its log in {path}, but log files must be under {LOG_DIRECTORY}"
            for path in log_files(configuration)
            if not is_below_log_directory(path)
        ]
        if found:
            raise CommandError(
                "nothing was written, because the cluster's configuration uses unexpected paths. " + ". ".join(found)
            )

    def write_joined(self, record: bytes, text: str, keys: bytes) -> None:
        """Save the keys and configuration that this host received on joining a cluster. May raise MachineError."""
        if keys:
            write_file(self.key, keys, SECRET)
        for path in self._history_directories():
            # These are left from an earlier attempt.
            remove(path)
        write_file(self.state_dir / CHANGES_DIRECTORY / COMMITTED, record, SECRET)
        write_file(self.state_dir / WRITTEN, sha256(text.encode()).digest(), SECRET)
        # The configuration comes last, because its presence marks this host as a node.
        self._write_configuration(text)

    def _write_configuration(self, text: str) -> None:
        """Write corosync.conf. Raise MachineError on failure.

        If the existing file is the sample from a distribution's package, a backup of it is kept.
        """
        if describes_no_cluster(self.config):
            kept = self.config.with_name(self.config.name + KEPT_SUFFIX)
            if not path_exists(kept):
                write_file(kept, read_file(self.config, FILE_SIZE_MAX) or b"", PUBLIC)
        write_file(self.config, text.encode(), PUBLIC)

    def has_begun(self, cluster: str) -> bool:
        """Return whether an interrupted `totemctl cluster join` of `cluster` can be resumed on this host.

        The interrupted command must have used the same file paths. May raise MachineError.
        """
        mark = read_file(self.joining, _MARK_SIZE_MAX) or b""
        mine = self._join_marker_content(cluster)
        # A join may resume with a different key path, as long as no file there would be overwritten.
        return mark == mine or (not path_exists(self.key) and mark.split(b"\n")[:2] == mine.split(b"\n")[:2])

    def begin_joining(self, identity: Identity, cluster: str) -> None:
        """Record on disk that a join is in progress, and save this node's UUID and key pair for reuse by a retry.

        May raise MachineError.
        """
        self._joins = True
        write_file(self.joining, self._join_marker_content(cluster), SECRET)
        store_identity(self.state_dir, identity)

    def end_joining(self) -> None:
        """Remove the marker file that says that `totemctl cluster join` is in progress. May raise MachineError."""
        # With the marker left in place, another join would count as a retry and overwrite this node's files.
        remove(self.joining)

    def forget_joining(self) -> None:
        """Clean up after a `totemctl cluster join` that failed before saving the cluster's keys or configuration.

        Delete this node's new key pair and the file that marks the join as in progress. Restore any files that
        --replace moved to the backup directory. May raise MachineError.
        """
        if not self._joins:
            return
        remove(self.identity)
        remove(self.joining)
        try:
            for path in self._moved:
                shutil.move(self.aside / path.name, path)
            if self._moved:
                self.aside.rmdir()
        except OSError as error:
            raise MachineError(f"cannot restore the files from {self.aside}: {error.strerror or error}") from error

    def start_hint(self) -> str:
        """Return the shell command to suggest to the operator for starting the daemon."""
        if container.has_entry_point():
            return "totemctl status              the container starts the node by itself"
        if container.in_image():
            return "docker run --detach ...      with the same volumes, and the image's own entry point"
        if has_unit():
            return f"systemctl enable --now {daemon_unit()}"
        words = ["totemd"]
        if str(self.config) != DEFAULT_FILE:
            words += ["-c", str(self.config)]
        if str(self.state_dir) != DEFAULT_STATE_DIR:
            words += ["--state-dir", str(self.state_dir)]
        if self.keyfile_setting is not None:
            words += ["--keyfile", self.keyfile_setting]
        return " ".join(words)

    def _join_marker_content(self, cluster: str) -> bytes:
        # Record the paths, so that a retry overwrites only files that an earlier attempt has checked.
        return f"{cluster}\n{self.config}\n{self.key}\n".encode()

    def _existing_files(self) -> list[tuple[str, Path]]:
        """Return the existing files that make this host a node, each with a description."""
        existing = [("a configuration", self.config), ("a key", self.key), ("an identity", self.identity)]
        return [
            (what, file)
            for what, file in existing
            if path_exists(file) and not (file == self.config and describes_no_cluster(file))
        ]

    def _history_directories(self) -> list[Path]:
        """Return the directory of past corosync.conf versions as a one-item list, or [] if it does not exist."""
        return [path for path in (self.state_dir / CHANGES_DIRECTORY,) if path_exists(path)]
