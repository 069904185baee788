"""The node's key file, which the daemon rewrites when the cluster rotates its encryption key.

The file's path comes from the replicated configuration, unless totemd --keyfile overrides it. Another node could
therefore set the path to any file on this host. To protect unrelated files, a file is overwritten in only two cases:

- The daemon has used or written the file before.
- The file contains one of the cluster's keys.

A changed path takes effect at the daemon's next start. Until then, both the old and the new file are kept up to date.
"""

import os
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final

from totemd.config.document import Document
from totemd.config.model import SealSettings
from totemd.config.sealing import read_seal
from totemd.errors import ConfigError, MachineError, OperatorError
from totemd.host.state import read_file, replace_file
from totemd.seal.keys import FILE_SIZE_MAX, KeyRing

WRITTEN: Final = "keys_written"
"""The name of the state file that holds the SHA-256 of the key file as this node last wrote or used it."""


class KeyFile:
    """The key file of one node. `path` is None for an unencrypted ring."""

    def __init__(self, path: Path | None, state_dir: Path) -> None:
        self.path = path
        self.warning = ""
        """The reason why the cluster's keys could not be copied to a newly configured key file, or ""."""
        self._digest_file = state_dir / WRITTEN
        self._known_digests: set[bytes] = set()
        """The SHA-256 digests of the encryption key files that this node has written or used.

        A key rotation may overwrite a file with one of these digests. The check protects unrelated files in case
        totem.keyfile points at one.
        """
        self._next_path = path
        """The key file path in the active configuration, which the daemon will use after its next start."""
        self._path_overridden = False

    def open(self, text: str) -> None:
        """At startup, load the saved hash of the cluster's key file. Raise MachineError if the hash is unreadable.

        A key rotation checks the file's content against this hash, to avoid overwriting an unrelated file.

        Also record whether --keyfile overrides the path that is set in the corosync.conf `text`.
        """
        # A daemon started with its own key file ignores the path in the configuration.
        self._path_overridden = _configured_path(text) != self.path
        noted = read_file(self._digest_file, FILE_SIZE_MAX)
        if noted is not None:
            self._known_digests.add(noted)

    def finish(self, key_ring: bytes) -> None:
        """Update the key file at startup, in case the daemon crashed while the cluster was rotating its encryption key.

        `key_ring` is the serialized set of keys that the cluster agreed on. Call this before the key file is read.
        Raises MachineError.
        """
        found = self._read(self.path)
        if self.path is None or (found is not None and _sending_key_id(found) == _sending_key_id(key_ring)):
            return
        self._check_ours(self.path, found, key_ring)
        self.write(key_ring if found is None else _with_new_sending_key(found, key_ring))

    def use(self) -> None:
        """Save the SHA-256 of the current encryption key file, so that the daemon can recognize the file later.

        Key rotation checks this hash before it overwrites the file. That protects an unrelated file if totem.keyfile is
        wrong. Raise MachineError if the key file cannot be read.
        """
        found = self._read(self.path)
        if found is None:
            return
        try:
            self._note_written(found)
        except MachineError:
            # A full disk must not prevent startup. The digest is stored with the next keys.
            self._known_digests.add(sha256(found).digest())

    def write(self, key_ring: bytes) -> None:
        """Write `key_ring` to the key file. Raise MachineError on failure, or if the existing file does not hold this
        cluster's keys."""
        if self.path is None:
            return
        found = self._read(self.path)
        if found != key_ring:
            self._check_ours(self.path, found, key_ring)
            replace_file(Path(os.path.realpath(self.path)), key_ring)
        self._note_written(key_ring)
        self._write_next(key_ring)

    def follow(self, text: str) -> None:
        """Copy the cluster's keys to the new path if the corosync.conf `text` changes totem.keyfile.

        The daemon switches to that path at its next start. Raise MachineError if the keys cannot be copied.
        """
        self._next_path = self.path if self._path_overridden else _configured_path(text)
        key_ring = self._read(self.path)
        if key_ring is not None:
            self._write_next(key_ring)

    def objection(self, seal: SealSettings | None) -> str:
        """Check the key file named in a proposed corosync.conf. Return an error message, or "" if it is usable.

        `seal` holds the proposed encryption settings.
        """
        path = None if seal is None else Path(seal.keyfile)
        if path is None or path == self.path:
            return ""
        remedy = f"copy the cluster's key file to {path} on every node, and try again"
        if self.path is not None:
            remedy = f"copy {self.path} to {path} on every node, and try again"
        try:
            found = self._read(path)
            if found is None:
                return f"there is no key file {path}; {remedy}"
            if self.path is not None and _sending_key_id(found) != _sending_key_id(self._read(self.path) or b""):
                return f"{path} does not contain this cluster's key; {remedy}"
            KeyRing.parse(found)
        except (MachineError, OperatorError) as error:
            return f"{path} is not a valid key file ({error}); {remedy}"
        return ""

    def _write_next(self, key_ring: bytes) -> None:
        self.warning = ""
        if self._next_path is None or self._next_path == self.path:
            return
        found = self._read(self._next_path)
        if found == key_ring:
            return
        try:
            self._check_ours(self._next_path, found, key_ring)
        except MachineError as error:
            # Only warn: this file is not needed until the next start.
            self.warning = str(error)
            return
        replace_file(Path(os.path.realpath(self._next_path)), key_ring)

    def _check_ours(self, path: Path, found: bytes | None, key_ring: bytes) -> None:
        if found is None or sha256(found).digest() in self._known_digests or _key_ids(found) & _key_ids(key_ring):
            return
        raise MachineError(
            f"the configured key file {path} does not contain this cluster's keys and was not overwritten: move it "
            "away and restart this node's daemon"
        )

    def _note_written(self, key_ring: bytes) -> None:
        noted = sha256(key_ring).digest()
        if noted not in self._known_digests:
            replace_file(self._digest_file, noted)
            self._known_digests.add(noted)

    def _read(self, path: Path | None) -> bytes | None:
        return None if path is None else read_file(path, FILE_SIZE_MAX)


def _with_new_sending_key(found: bytes, key_ring: bytes) -> bytes:
    """Merge the cluster's new key for outgoing packets into this node's key file, and return the new content.

    `found` is the content of the local key file, whose previous sending key stays valid for incoming packets.
    `key_ring` is the key file received from the cluster. If the two cannot be merged, the received file is used as it
    is.
    """
    # The older keys in `key_ring` are ignored, because a node keeps only the old keys that it has used itself.
    with suppress(OperatorError):
        return KeyRing.parse(found).sending_with(KeyRing.parse(key_ring).sending).to_bytes()
    return key_ring


def _configured_path(text: str) -> Path | None:
    with suppress(ConfigError):
        seal = read_seal(Document(text, "configuration"))
        return None if seal is None else Path(seal.keyfile)
    return None


def _key_ids(data: bytes) -> set[bytes]:
    with suppress(OperatorError):
        return {key.ident for key in KeyRing.parse(data).all()}
    return set()


def _sending_key_id(data: bytes) -> bytes | None:
    with suppress(OperatorError):
        return KeyRing.parse(data).sending.ident
    return None
