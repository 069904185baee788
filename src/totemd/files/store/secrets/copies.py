"""Recognises the copy of a secret. To the store, a copy is a read and then a write of the same content."""

from hashlib import sha256
from typing import Final

from totemd.files.core.entry import Entry
from totemd.files.core.secrecy import is_secret
from totemd.files.core.tree import TreeQueries
from totemd.record import record

REMEMBERED_MAX: Final = 4096
_START_BYTES: Final = 16


@record
class _Original:
    ident: int
    owner: str


class Copies:
    """The secrets that this store has last handed out."""

    def __init__(self) -> None:
        self._originals: dict[tuple[int, bytes], _Original] = {}
        self._hints: dict[int, int] = {}
        """How many originals have each hint. With it, hardly any other content has to be hashed."""

    def served(self, data: bytes, ident: int = 0, owner: str = "root") -> None:
        """Remember that a client has got a secret. An older version has no `ident`."""
        if not data:
            return
        hint = _hint(data)
        key = hint, sha256(data).digest()
        if self._originals.pop(key, None) is None:
            self._hints[hint] = self._hints.get(hint, 0) + 1
        self._originals[key] = _Original(ident, owner)
        if len(self._originals) > REMEMBERED_MAX:
            hint, digest = next(iter(self._originals))
            del self._originals[hint, digest]
            self._hints[hint] -= 1
            if not self._hints[hint]:
                del self._hints[hint]

    def may_be_copy(self, data: bytes) -> bool:
        """Return False if `data` certainly is no copy. This is quick."""
        return _hint(data) in self._hints

    def is_copy(self, tree: TreeQueries, entry: Entry) -> bool:
        """Return whether `entry` has the content of a secret that was read here."""
        if not self.may_be_copy(entry.data):
            return False
        original = self._originals.get((_hint(entry.data), sha256(entry.data).digest()))
        # Other users could test guesses by watching the attribute.
        if original is None or entry.owner not in ("root", original.owner):
            return False
        source = tree.get(original.ident)
        return source is None or is_secret(tree, source)


def _hint(data: bytes) -> int:
    return hash((len(data), data[:_START_BYTES]))
