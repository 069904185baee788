"""The files that make a machine a node, for the commands that write them: `create` and `join`."""

import os
import shutil
import socket
import time
from argparse import Namespace
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final

from totemd.cli.command import CommandError
from totemd.cli.service_units import daemon_unit, has_unit
from totemd.config.document import Document
from totemd.config.encoding import decode
from totemd.config.model import Configuration
from totemd.config.sealing import DEFAULT_KEYFILE
from totemd.config.transport import is_pattern
from totemd.daemon.managed.configuration_files import CHANGES_DIRECTORY, COMMITTED, FILE_SIZE_MAX, WRITTEN
from totemd.daemon.managed.node_files import JOINING_FILE, PUBLIC, SECRET, remove, store_identity, write_file
from totemd.daemon.managed.path_allowlist import LOG_DIRECTORY, is_below_log_directory, log_files
from totemd.errors import ConfigError, MachineError
from totemd.host.state import read_file
from totemd.managed.identity import IDENTITY_FILE, Identity
from totemd.seal.keys import KeyRing, new_key

KEPT_SUFFIX: Final = ".package"
"""Behind the name of a configuration that came with a package."""

_MARK_SIZE_MAX: Final = 64 * 1024


def describes_no_cluster(file: Path) -> bool:
    """Whether the configuration is one that came with a package, as Debian's corosync has it: a pattern, with which no
    node could find another."""
    try:
        text = decode(read_file(file, FILE_SIZE_MAX) or b"", str(file))
        document = Document(text, str(file))
    except (ConfigError, MachineError):
        return False
    return bool(text.strip()) and is_pattern(document)


def default_node_name() -> str:
    """The host's name without its domain."""
    return socket.gethostname().partition(".")[0]


def given_addresses(arguments: Namespace) -> list[str]:
    """What the options --address and --link name: this machine's addresses on the first network, the second ..."""
    return [*([] if arguments.address is None else [arguments.address]), *arguments.link]


class NodeFiles:
    """Where this node's files are."""

    def __init__(self, config: Path, state_dir: Path, keyfile: str | None) -> None:
        """`keyfile` None: where the configuration says."""
        self.config = config
        self.state_dir = state_dir
        self.keyfile_setting = keyfile
        self.key = Path(keyfile or DEFAULT_KEYFILE)
        self.identity = state_dir / IDENTITY_FILE
        self.joining = state_dir / JOINING_FILE
        self.aside = state_dir / time.strftime("separated-%Y%m%d-%H%M%S")
        """Where what is there of an earlier cluster can be put."""
        self._moved: list[Path] = []
        """What was put there, by where it was."""
        self._joins = False
        """Whether the identity that is there may be of the join that was begun here."""

    @staticmethod
    def of(arguments: Namespace) -> "NodeFiles":
        """Those that the options --config, --state-dir and --keyfile name."""
        from totemd.cli.daemon import DEFAULT_STATE_DIR

        return NodeFiles(
            Path(arguments.config).absolute(),
            Path(arguments.state_dir or DEFAULT_STATE_DIR).absolute(),
            None if arguments.keyfile is None else str(Path(arguments.keyfile).absolute()),
        )

    def leftovers(self) -> list[str]:
        """What is there of an earlier cluster, as sentences."""
        pieces = self._pieces()
        if self.joining.exists() and [file for _, file in pieces] == [self.identity]:
            # Of a join that was killed before the cluster gave it anything.
            pieces = []
        found = [f"there is {what}: {file}" for what, file in pieces]
        found += [f"there are replicated changes: {path}" for path in self._histories()]
        return found

    def check_unused(self, command: str) -> None:
        """CommandError, with all that speaks against it at once, if this machine is a node already."""
        found = self.leftovers()
        if found:
            raise CommandError(
                f"this machine is a node already, so {command} would destroy something: {'; '.join(found)}. To take it "
                "out of its cluster: totemctl cluster leave; to put the files aside: totemctl cluster separate"
            )

    def put_aside(self) -> None:
        """Move what is there of an earlier cluster into a directory of its own. MachineError."""
        try:
            state = sorted(self.state_dir.iterdir()) if self.state_dir.is_dir() else []
            self.aside.mkdir(parents=True, mode=0o700)
            # The configuration last: with it this machine is a node, and as long as it is there this can be repeated.
            for path in (*state, self.key, self.config):
                if path.exists() and not path.name.startswith("separated-"):
                    shutil.move(path, self.aside / path.name)
                    self._moved.append(path)
        except OSError as error:
            raise MachineError(
                f"cannot put everything into {self.aside}: {error.strerror or error}; what is there already is out of "
                "the way, run the command again for the rest"
            ) from error

    def check_text(self, text: str, node: str) -> Configuration:
        """The configuration as the daemon will read it. ConfigError."""
        from totemd.cli.machine_configuration import resolve
        from totemd.config import load
        from totemd.host.addresses import machine_addresses

        return load(
            text,
            file=str(self.config),
            resolve=resolve,
            local_addresses=machine_addresses(),
            hostname=socket.gethostname(),
            local_override=node,
        )

    def write_new_cluster(self, text: str, identity: Identity) -> None:
        """Write all files of a new cluster, the configuration last: with it the node is one. MachineError, and then
        none of them is left."""
        try:
            # Else a join that was killed before could go on, and write all of it anew.
            remove(self.joining)
            store_identity(self.state_dir, identity)
            write_file(self.key, KeyRing(new_key(os.urandom)).to_bytes(), SECRET)
            self._write_configuration(text)
        except BaseException:
            # Also if it was Ctrl-C. With any of them this machine would pass for a node.
            for _, file in self._pieces():
                # Whatever else has come there meanwhile, a directory say, is none of them.
                with suppress(OSError):
                    file.unlink()
            raise

    def check_paths(self, configuration: Configuration, *, state_dir_given: bool) -> None:
        """CommandError if a configuration that a cluster gave has this machine write where nobody here said that it
        may: what a ticket leads to is not yet trusted with root's rights."""
        found = []
        if configuration.seal is not None and self.keyfile_setting is None:
            keyfile = configuration.seal.keyfile
            if keyfile != DEFAULT_KEYFILE:
                found.append(f"its key in {keyfile}: if that is right, say --keyfile {keyfile}")
        state_dir = configuration.system.state_dir
        if state_dir is not None and Path(state_dir) != self.state_dir and not state_dir_given:
            found.append(f"its state in {state_dir}: if that is right, say --state-dir {state_dir}")
        found += [
            f"its log in {path}: only files under {LOG_DIRECTORY} can be given by a cluster that is joined"
            for path in log_files(configuration)
            if not is_below_log_directory(path)
        ]
        if found:
            raise CommandError(
                "nothing is written, for the cluster's configuration would have this machine keep "
                + "; and ".join(found)
            )

    def write_joined(self, record: bytes, text: str, keys: bytes) -> None:
        """Write what the cluster has given, the configuration last. MachineError."""
        if keys:
            write_file(self.key, keys, SECRET)
        for path in self._histories():
            # Of an earlier try.
            remove(path)
        write_file(self.state_dir / CHANGES_DIRECTORY / COMMITTED, record, SECRET)
        write_file(self.state_dir / WRITTEN, sha256(text.encode()).digest(), SECRET)
        self._write_configuration(text)

    def _write_configuration(self, text: str) -> None:
        """With it the node is one. A file that came with a package is kept beside it. MachineError."""
        if describes_no_cluster(self.config):
            kept = self.config.with_name(self.config.name + KEPT_SUFFIX)
            if not kept.exists():
                write_file(kept, read_file(self.config, FILE_SIZE_MAX) or b"", PUBLIC)
        write_file(self.config, text.encode(), PUBLIC)

    def has_begun(self, cluster: str) -> bool:
        """Whether a join of that cluster, into these files, is under way. MachineError."""
        mark = read_file(self.joining, _MARK_SIZE_MAX) or b""
        mine = self._mark(cluster)
        # With a key file that no try has looked at it goes on if there is nothing to lose.
        return mark == mine or (not self.key.exists() and mark.split(b"\n")[:2] == mine.split(b"\n")[:2])

    def begin_joining(self, identity: Identity, cluster: str) -> None:
        """Mark that a join is under way, and store who joins: a later try is the same node. MachineError."""
        self._joins = True
        write_file(self.joining, self._mark(cluster), SECRET)
        store_identity(self.state_dir, identity)

    def end_joining(self) -> None:
        """This node is a member: its files are no longer to be written anew. MachineError."""
        remove(self.joining)

    def forget_joining(self) -> None:
        """Nothing came of the join, and nothing of the cluster was written: all is as before it. MachineError."""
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
            raise MachineError(f"cannot put back what is in {self.aside}: {error.strerror or error}") from error

    def start_hint(self) -> str:
        """What to type to start the daemon."""
        from totemd.cli.daemon import DEFAULT_STATE_DIR
        from totemd.cli.machine_configuration import DEFAULT_FILE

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

    def _mark(self, cluster: str) -> bytes:
        # Files that no try of the same join has looked at are not written anew.
        return f"{cluster}\n{self.config}\n{self.key}\n".encode()

    def _pieces(self) -> list[tuple[str, Path]]:
        """What is there of the files that make this machine a node."""
        pieces = [("a configuration", self.config), ("a key", self.key), ("an identity", self.identity)]
        return [
            (what, file)
            for what, file in pieces
            if file.exists() and not (file == self.config and describes_no_cluster(file))
        ]

    def _histories(self) -> list[Path]:
        """What the service of replicated configuration keeps."""
        return [path for path in (self.state_dir / CHANGES_DIRECTORY,) if path.exists()]
