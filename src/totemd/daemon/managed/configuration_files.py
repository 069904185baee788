"""Stores this node's copy of the replicated configuration (protocol/, chapter "Replicated configuration").

    STATE_DIR/changes/               committed and pending configuration changes, and their history
    STATE_DIR/configuration_written  the digest of the last text written to corosync.conf
    corosync.conf                    the committed text, for people and for other programs
    totem.keyfile                    the cluster's encryption keys (key_file.py)

The daemon runs with the committed text in STATE_DIR/changes, whatever corosync.conf says. If a crash interrupts an
update of corosync.conf or the key file, the next start completes it. Everything here blocks on disk IO.
"""

import os
import re
import threading
import time
from contextlib import suppress
from dataclasses import replace
from hashlib import sha256
from itertools import count
from pathlib import Path
from typing import Final

from totemd.config.document import Document
from totemd.config.encoding import decode, legible
from totemd.config.identity import read_public_key
from totemd.config.model import Configuration
from totemd.daemon.managed.key_file import KeyFile
from totemd.daemon.managed.path_allowlist import PathAllowlist
from totemd.errors import BadPacket, ConfigError, MachineError, OperatorError
from totemd.host.shortage.failures import SHORTAGES
from totemd.host.state import read_file, replace_file
from totemd.ids import NodeId
from totemd.managed.boxes import open_box
from totemd.managed.change import Change, box_context, entry_of
from totemd.managed.identity import IDENTITY_FILE, Identity
from totemd.managed.text import digest, with_version
from totemd.record import record
from totemd.services.changes.ledger import (
    COMMITTED_FILE,
    HISTORY_FILE,
    STATE_FILE,
    Ledger,
    WriteOrder,
    encode_entries,
)

CHANGES_DIRECTORY: Final = "changes"

COMMITTED: Final = COMMITTED_FILE
"""The name of the state file that holds the latest committed version of the cluster's configuration."""

WRITTEN: Final = "configuration_written"
"""The name of the file that holds the SHA-256 of the text last written to corosync.conf. If corosync.conf no longer
matches it, the file was edited by hand."""

# The history is the largest of these files, because it includes configuration texts.
RECORD_SIZE_MAX: Final = 16 * 1024 * 1024
"""Maximum size in bytes of one of the replicated configuration's state files."""

FILE_SIZE_MAX: Final = 1024 * 1024
"""Maximum size of corosync.conf in bytes."""

EDITED_SUFFIX: Final = ".edited"
"""Suffix of the backup that is made of a hand-edited corosync.conf before the cluster's configuration overwrites it."""

ADOPTED: Final = "as corosync.conf was"
"""The description shown in the configuration history for the first version, which is imported from corosync.conf."""

_RECORD_NAME: Final = re.compile(r"[a-z0-9_][a-z0-9._-]{0,63}")


@record
class FileState:
    """The result of comparing the local corosync.conf with the cluster's committed configuration.

    `edited` is True if the file was changed by hand or cannot be read. `problem` says what is wrong with the file, or
    is "" if nothing is. Users see it after `path`: "/etc/corosync/corosync.conf differs from version 7 ...".
    """

    path: str
    edited: bool
    problem: str


def committed_change(state_dir: Path) -> Change | None:
    """Read the latest committed configuration version from the state directory, or return None if none is stored.

    If that file is lost, the copy in the record of versions is used ([CHG-2]). Raises MachineError, or OperatorError if
    no copy is intact.
    """
    file = state_dir / CHANGES_DIRECTORY / COMMITTED
    data = read_file(file, RECORD_SIZE_MAX)
    try:
        if data is not None:
            return Change.decode(data)
    except BadPacket as error:
        with suppress(OperatorError):
            if (ledger := stored_ledger(state_dir)) is not None:
                return ledger.active
        raise OperatorError(f"{file} is damaged ({error})") from None
    ledger = stored_ledger(state_dir)
    return None if ledger is None else ledger.active


def stored_ledger(state_dir: Path) -> Ledger | None:
    """Read the record of versions and votes, if any. Raises MachineError, or OperatorError if it is damaged."""
    file = state_dir / CHANGES_DIRECTORY / STATE_FILE
    data = read_file(file, RECORD_SIZE_MAX)
    try:
        return None if data is None else Ledger.decode(data)
    except BadPacket as error:
        raise OperatorError(f"{file} is damaged ({error})") from None


def adopted(text: str, version: int, cluster_id: bytes) -> Change:
    """Build the first version of the replicated configuration from the `text` of an existing corosync.conf.

    Nodes with the same text get the same result. Raises OperatorError if the text cannot be replicated.
    """
    seed = b"totemd adopted" + cluster_id + version.to_bytes(8, "big") + digest(text)
    change = Change(sha256(seed).digest()[:16], "create", version, version, text, what=ADOPTED)
    try:
        change.encode()
    except ValueError as error:
        raise OperatorError(f"corosync.conf cannot be replicated to the other nodes: {error}") from None
    return change


class ConfigurationFiles:
    """The on-disk storage of the replicated configuration on one node: corosync.conf, the key file and state files.

    `committed` is the latest committed configuration version stored on this host.
    """

    def __init__(self, *, file: Path, state_dir: Path, keyfile: Path | None, committed: Change | None) -> None:
        # Resolve symbolic links, so that the target is replaced and not the link.
        self.file = Path(os.path.realpath(file))
        self.keys = KeyFile(keyfile, state_dir)
        self.committed = committed
        self.places = PathAllowlist(state_dir)
        self.warnings: list[str] = []
        """What `open` has repaired, for the log."""
        self._state_dir = state_dir
        self._directory = state_dir / CHANGES_DIRECTORY
        self._written_digest = b""
        self._write_error = ""
        """The error that prevented the update of corosync.conf at startup, or ""."""
        self._order = WriteOrder()
        self._last_stat: tuple[int, ...] | None = None
        self._state = FileState(str(self.file), edited=False, problem="")
        self._lock = threading.RLock()
        """A lock for the threads that check or rewrite corosync.conf, needed because they use the same temporary
        file.
        """

    def open(self, configuration: Configuration) -> dict[str, bytes]:
        """Load the stored versions of the replicated corosync.conf at daemon startup.

        The first start imports the existing corosync.conf as the first version. Later starts complete any writes that a
        crash interrupted.

        Return {file name: content} for the files in STATE_DIR/changes. May raise MachineError or OperatorError.
        """
        try:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise MachineError(f"cannot create {self._directory}: {error.strerror}") from error
        self._written_digest = read_file(self._state_dir / WRITTEN, FILE_SIZE_MAX) or b""
        if self.committed is None:
            self._adopt(configuration)
        else:
            self._recover(self.committed, configuration)
        self.keys.use()
        self.places.open(configuration)
        return self._records()

    def store(self, name: str, data: bytes) -> None:
        """Durably write the file `name` in STATE_DIR/changes, or delete it if `data` is empty. Raises MachineError."""
        if not _RECORD_NAME.fullmatch(name):
            raise MachineError(f"internal error: {name!r} is not an allowed file name in {self._directory}")
        objection = self._order.objection(name)
        if objection:
            raise MachineError(f"cannot write {self._directory / name}: {objection}")
        if name == STATE_FILE:
            # A prepared change may become the next version, which must then be writable too.
            self.check_writable()
        if data:
            self._order.written(name, stored=False)
            replace_file(self._directory / name, data)
            self._order.written(name, stored=True)
        else:
            with suppress(FileNotFoundError):
                (self._directory / name).unlink()
        if name == COMMITTED:
            self.committed = Change.decode(data)

    def write(self, text: str, key_ring: bytes | None) -> str | None:
        """Write the cluster's agreed configuration `text` to corosync.conf, and any new keys to the key file.

        If corosync.conf had been edited by hand, back it up and return the backup's path. Raises MachineError.
        """
        if key_ring is not None:
            self.write_keys(key_ring)
        self.keys.follow(text)
        with self._lock:
            return self._replace(text.encode())

    def _replace(self, wanted: bytes) -> str | None:
        found, text = read_file(self.file, FILE_SIZE_MAX), wanted.decode()
        backup = None
        self._write_error = ""
        if found != wanted:
            if found and sha256(found).digest() != self._written_digest and digest(_text(found)) != digest(text):
                backup = self._backup_path(found)
                replace_file(backup, found, *self._mode_and_owner())
            replace_file(self.file, wanted, *self._mode_and_owner())
        self._note_written(wanted)
        return None if backup is None else str(backup)

    def _backup_path(self, data: bytes) -> Path:
        """Return a path for backing up a hand-edited corosync.conf, chosen so that no earlier backup is lost."""
        plain = self.file.with_name(self.file.name + EDITED_SUFFIX)
        places = (plain if number == 1 else plain.with_name(f"{plain.name}.{number}") for number in count(1))
        return next(place for place in places if _is_safe_to_overwrite(place, data))

    def write_keys(self, key_ring: bytes) -> None:
        """Write the key file. Raises MachineError."""
        self.keys.write(key_ring)

    def check_writable(self) -> None:
        """Raise MachineError if the directory of corosync.conf or of the key file is not writable."""
        for file in (self.file, self.keys.path):
            if file is not None and not os.access(file.parent, os.W_OK):
                raise MachineError(f"cannot write {file}: {file.parent} is not writable for this daemon")

    def objections(self, configuration: Configuration) -> tuple[str, ...]:
        """Return the reasons why this host rejects a proposed configuration, such as a missing key file.

        Raises MachineError.
        """
        objections = (*self.places.objections(configuration), self.keys.objection(configuration.seal))
        return tuple(objection for objection in objections if objection)

    @property
    def last_seen(self) -> FileState:
        """The result of the latest comparison of corosync.conf with the committed configuration."""
        return self._state

    def check_file(self) -> FileState:
        """Check whether corosync.conf matches the committed configuration, rereading it only if it has changed.
        Recreate the file if it is missing.
        """
        with self._lock:
            return self._check_file()

    def _check_file(self) -> FileState:
        committed = self.committed
        assert committed is not None, "opened first"
        try:
            found = os.stat(self.file)
        except FileNotFoundError:
            self.write(committed.text, None)
            return FileState(str(self.file), edited=False, problem="was missing and has been rewritten")
        except OSError as error:
            return FileState(str(self.file), edited=True, problem=f"cannot be read: {error.strerror}")
        seen = (found.st_mtime_ns, found.st_size, found.st_ino, committed.version)
        if seen != self._last_stat:
            self._state = self._compare_with(committed)
            self._last_stat = seen
        return self._state

    def _compare_with(self, committed: Change) -> FileState:
        path = str(self.file)
        try:
            data = read_file(self.file, FILE_SIZE_MAX) or b""
        except MachineError as error:
            if SHORTAGES.explain(error):
                raise
            return FileState(path, edited=True, problem=f"was not checked ({error})")
        if self._write_error:
            return FileState(path, edited=False, problem=f"holds an earlier version: {self._write_error}")
        if sha256(data).digest() == self._written_digest:
            return FileState(path, edited=False, problem="")
        if digest(_text(data)) == digest(committed.text):
            return FileState(path, edited=False, problem=self._restore_version(data, committed.version))
        problem = f"differs from version {committed.version} of the configuration"
        return FileState(path, edited=True, problem=problem)

    def _restore_version(self, data: bytes, version: int) -> str:
        """Undo a manual edit of config_version in the local corosync.conf, by setting it back to `version`.

        Call this only if no other setting was edited. `data` is the file's current content, whose comments are kept.
        Return a message for the log, or "".
        """
        text = _text(data)
        corrected = with_version(text, version)
        if corrected == text or text.encode() != data:
            return ""
        try:
            replace_file(self.file, corrected.encode(), *self._mode_and_owner())
        except MachineError as error:
            return f"has an edited config_version, which could not be reset to the cluster's value {version}: {error}"
        return f"had an edited config_version, which has been reset to the cluster's value {version}"

    def _adopt(self, configuration: Configuration) -> None:
        assert configuration.cluster_id is not None
        data = read_file(self.file, FILE_SIZE_MAX)
        if data is None:
            raise MachineError(f"{self.file} is missing; restore the file, then start the daemon again")
        change = adopted(_text(data), configuration.config_version, configuration.cluster_id)
        self._note_written(data)
        # The local adoption time goes only into the history, because the change must be identical on all nodes.
        entry = replace(entry_of(change, "committed"), when=int(time.time()))
        self.store(HISTORY_FILE, encode_entries([entry]))
        self.store(COMMITTED, change.encode())
        self.keys.open(change.text)

    def _recover(self, committed: Change, configuration: Configuration) -> None:
        """At startup, bring corosync.conf and the key file up to the committed version, in case a write was
        interrupted.

        A hand-edited corosync.conf is left as it is.
        """
        try:
            Change.decode(read_file(self._directory / COMMITTED, RECORD_SIZE_MAX) or b"")
        except BadPacket:
            self.store(COMMITTED, committed.encode())
            self.warnings.append(f"{self._directory / COMMITTED} was lost or damaged, and is restored from its copy")
        self.keys.open(committed.text)
        key_ring = self._keys_of(committed, configuration)
        if key_ring is not None:
            self.keys.finish(key_ring)
        found = read_file(self.file, FILE_SIZE_MAX)
        if not found or sha256(found).digest() == self._written_digest or not _is_edited(found, committed.text):
            self.keys.follow(committed.text)
            try:
                backup = self._replace(committed.text.encode())
                if backup is not None:
                    self.warnings.append(f"{self.file} was damaged, and is rewritten; it is kept as {backup}")
            except MachineError as error:
                # Start anyway: the committed record is authoritative.
                self._write_error = str(error)

    def _keys_of(self, change: Change, configuration: Configuration) -> bytes | None:
        """Decrypt and return the new ring encryption keys that are attached to a cluster-wide configuration change.

        A change that rotates the keys carries one copy per node, encrypted with that node's public key. Returns None if
        this node's copy is missing or unreadable.
        """
        box = change.boxes.get(configuration.local.nodeid)
        data = read_file(self._state_dir / IDENTITY_FILE, FILE_SIZE_MAX)
        if box is None or data is None:
            return None
        assert configuration.cluster_id is not None
        context = box_context(configuration.cluster_id, change)
        for text in (change.text, self._previous_text()):
            # The change may have removed its own proposer, whose public key is then in the previous text.
            sender = _public_key(text, change.proposer)
            if sender is not None:
                with suppress(BadPacket):
                    return open_box(Identity.parse(data), sender, box, context)
        return None

    def _previous_text(self) -> str:
        with suppress(OperatorError):
            if (ledger := stored_ledger(self._state_dir)) is not None and ledger.previous is not None:
                return ledger.previous.text
        return ""

    def _records(self) -> dict[str, bytes]:
        records = {}
        for entry in sorted(self._directory.iterdir()):
            if entry.name.endswith(".new"):
                # This temporary file was left by a crash and never took effect.
                entry.unlink(missing_ok=True)
            elif _RECORD_NAME.fullmatch(entry.name) and (data := read_file(entry, RECORD_SIZE_MAX)) is not None:
                records[entry.name] = data
        return records

    def _note_written(self, data: bytes) -> None:
        noted = sha256(data).digest()
        if noted != self._written_digest:
            replace_file(self._state_dir / WRITTEN, noted)
            self._written_digest = noted

    def _mode_and_owner(self) -> tuple[int, tuple[int, int] | None]:
        """Return the mode and owner of corosync.conf, so that they can be preserved when the file is rewritten."""
        try:
            found = os.stat(self.file)
        except OSError:
            return 0o644, None
        return found.st_mode & 0o777, (found.st_uid, found.st_gid)


def _is_edited(found: bytes, committed: str) -> bool:
    """Return whether corosync.conf differs from the committed text by an edit, and not just by damage."""
    # A power cut can leave zeros in place of the file's end.
    if found == committed.encode() or (found.endswith(b"\0") and committed.encode().startswith(found.rstrip(b"\0"))):
        return False
    try:
        Document(_text(found), "configuration")
    except ConfigError:
        # A syntax error may be a slip in an edit. A cut-off text or control characters are not.
        return not committed.encode().startswith(found) and not re.search(rb"[\x00-\x08]", found)
    return True


def _is_safe_to_overwrite(place: Path, data: bytes) -> bool:
    """Return whether the file at `place` is missing or already contains exactly `data`."""
    try:
        return read_file(place, FILE_SIZE_MAX) in (None, data)
    except MachineError:
        return False


def _public_key(text: str, nodeid: NodeId) -> bytes | None:
    """Return a node's public key from a configuration text."""
    with suppress(ConfigError):
        for table in Document(text, "configuration").nodes:
            if table.number("nodeid") == nodeid:
                return read_public_key(table)
    return None


def _text(data: bytes) -> str:
    """Decode the content of corosync.conf as UTF-8, escaping invalid bytes so that the text can be replicated."""
    return legible(decode(data))
