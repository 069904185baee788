"""A managed node's key file, which gets a new key ring when the cluster changes its key.

The cluster's configuration names the file (unless this node has one of its own: totemd --keyfile), and so could name
any file of this machine. Only this cluster's key ring is ever overwritten: what this node seals with, what it wrote, or
what has a key in common with the new ring. A new name is obeyed at the daemon's next start; until then both files are
kept.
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
"""In the state directory: SHA-256 of the key ring that was last written or used."""


class KeyFile:
    """`path` None: the ring is open."""

    def __init__(self, path: Path | None, state_dir: Path) -> None:
        self.path = path
        self.warning = ""
        """Why another file that the configuration names has not got the key ring, if it has not."""
        self._note = state_dir / WRITTEN
        self._known: set[bytes] = set()
        """SHA-256 of contents that are this cluster's."""
        self._next = path
        """What the configuration in force names."""
        self._own_name = False

    def open(self, text: str) -> None:
        """A start with the configuration `text`. MachineError."""
        # A daemon that has a key file of its own does not look for the configuration's.
        self._own_name = _named(text) != self.path
        noted = read_file(self._note, FILE_SIZE_MAX)
        if noted is not None:
            self._known.add(noted)

    def finish(self, key_ring: bytes) -> None:
        """Write what a crash has kept from being written, before the file is read. MachineError."""
        found = self._read(self.path)
        if self.path is None or (found is not None and _sending(found) == _sending(key_ring)):
            return
        self._check_ours(self.path, found, key_ring)
        self.write(key_ring if found is None else _succeeded(found, key_ring))

    def use(self) -> None:
        """What the file has now is what this node seals with. MachineError."""
        found = self._read(self.path)
        if found is None:
            return
        try:
            self._note_written(found)
        except MachineError:
            # A full disk keeps no node from starting; the note is written with the next keys.
            self._known.add(sha256(found).digest())

    def write(self, key_ring: bytes) -> None:
        """Have the file say this. MachineError, also if something else is there."""
        if self.path is None:
            return
        found = self._read(self.path)
        if found != key_ring:
            self._check_ours(self.path, found, key_ring)
            replace_file(Path(os.path.realpath(self.path)), key_ring)
        self._note_written(key_ring)
        self._write_next(key_ring)

    def follow(self, text: str) -> None:
        """The configuration `text` is in force: if it names another file, that has the key ring, too, by the next
        start. MachineError."""
        self._next = self.path if self._own_name else _named(text)
        key_ring = self._read(self.path)
        if key_ring is not None:
            self._write_next(key_ring)

    def objection(self, seal: SealSettings | None) -> str:
        """Why a configuration that is proposed cannot have its key file here; "" if it can."""
        path = None if seal is None else Path(seal.keyfile)
        if path is None or path == self.path:
            return ""
        remedy = "put the cluster's key file there on every node, and try again"
        if self.path is not None:
            remedy = f"copy {self.path} there on every node, and try again"
        try:
            found = self._read(path)
            if found is None:
                return f"there is no key file {path}; {remedy}"
            if self.path is not None and _sending(found) != _sending(self._read(self.path) or b""):
                return f"{path} has not got this cluster's key; {remedy}"
            KeyRing.parse(found)
        except (MachineError, OperatorError) as error:
            return f"{path} has no key ring ({error}); {remedy}"
        return ""

    def _write_next(self, key_ring: bytes) -> None:
        self.warning = ""
        if self._next is None or self._next == self.path:
            return
        found = self._read(self._next)
        if found == key_ring:
            return
        try:
            self._check_ours(self._next, found, key_ring)
        except MachineError as error:
            # It matters at the next start alone.
            self.warning = str(error)
            return
        replace_file(Path(os.path.realpath(self._next)), key_ring)

    def _check_ours(self, path: Path, found: bytes | None, key_ring: bytes) -> None:
        if found is None or sha256(found).digest() in self._known or _idents(found) & _idents(key_ring):
            return
        raise MachineError(
            f"{path}, which the configuration names as key file, has something else than this cluster's keys, and is "
            "not overwritten: move it away and start this node's daemon again"
        )

    def _note_written(self, key_ring: bytes) -> None:
        noted = sha256(key_ring).digest()
        if noted not in self._known:
            replace_file(self._note, noted)
            self._known.add(noted)

    def _read(self, path: Path | None) -> bytes | None:
        return None if path is None else read_file(path, FILE_SIZE_MAX)


def _succeeded(found: bytes, key_ring: bytes) -> bytes:
    """`found` with the sending key of `key_ring`: of former keys a node has those that it has used itself."""
    with suppress(OperatorError):
        return KeyRing.parse(found).sending_with(KeyRing.parse(key_ring).sending).to_bytes()
    return key_ring


def _named(text: str) -> Path | None:
    with suppress(ConfigError):
        seal = read_seal(Document(text, "configuration"))
        return None if seal is None else Path(seal.keyfile)
    return None


def _idents(data: bytes) -> set[bytes]:
    with suppress(OperatorError):
        return {key.ident for key in KeyRing.parse(data).all()}
    return set()


def _sending(data: bytes) -> bytes | None:
    with suppress(OperatorError):
        return KeyRing.parse(data).sending.ident
    return None
