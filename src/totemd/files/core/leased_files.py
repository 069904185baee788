"""Files that vanish with a lock. Each is bound to one acquisition of the lock, by its fencing token."""

from collections.abc import Mapping, Sequence
from typing import Final

import msgpack

from totemd.errors import BadPacket
from totemd.files.core.errors import FileError
from totemd.files.core.operation_bytes import unpack

LEASED: Final = "leased/"
"""The prefix of the key under which a binding is stored. The file's ident follows."""

FILES_PER_LEASE_MAX: Final = 1000
LEASED_FILES_MAX: Final = 100_000


def encode_token(token: int) -> bytes | None:
    """Return the stored form of a binding; None for token 0, which means no binding."""
    return msgpack.packb(token) if token else None


def token_from(data: bytes | None) -> int:
    """Decode a stored binding. Raise BadPacket if it is malformed."""
    token = 0 if data is None else unpack(data)
    if type(token) is not int or token < 0:
        raise BadPacket("files item", text="the lease of a file is malformed")
    return token


class LeasedFiles:
    """The replicated table of leased files."""

    def __init__(self, tokens: Mapping[int, int] | None = None) -> None:
        self.tokens: dict[int, int] = {}
        """The token that each leased file is bound to, by ident."""
        self._files: dict[int, set[int]] = {}
        for ident, token in (tokens or {}).items():
            self.bind(ident, token)

    def bound_to(self, token: int) -> Sequence[int]:
        """Return the idents of the files that vanish with this token, oldest first."""
        return sorted(self._files.get(token, ()))

    def check_room(self, bindings: Mapping[int, int], token: int) -> None:
        """Raise FileError if adding `bindings` would exceed a limit, for `token` or in total."""
        bound = len(self._files.get(token, ()))
        # This runs for each step of a change, so count exactly only near a limit.
        if bound + len(bindings) <= FILES_PER_LEASE_MAX and len(self.tokens) + len(bindings) <= LEASED_FILES_MAX:
            return
        added = sum(new == token != self.tokens.get(ident) for ident, new in bindings.items())
        if bound + added > FILES_PER_LEASE_MAX:
            raise FileError("full", f"a lease can have at most {FILES_PER_LEASE_MAX} files: use several leases")
        if len(self.tokens) + sum(ident not in self.tokens for ident in bindings) > LEASED_FILES_MAX:
            raise FileError("full", f"the cluster has too many leased files: the limit is {LEASED_FILES_MAX}")

    def bind(self, ident: int, token: int) -> None:
        """Bind a file to `token`, or unbind it if that is 0."""
        before = self.tokens.pop(ident, 0)
        if before:
            self._files[before].remove(ident)
            if not self._files[before]:
                del self._files[before]
        if token:
            self.tokens[ident] = token
            self._files.setdefault(token, set()).add(ident)
