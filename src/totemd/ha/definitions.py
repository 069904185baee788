"""Reads the definitions of guests and agents from the shared files. Root runs them, so only root may write them."""

import os
import time
from collections.abc import Callable
from contextlib import suppress
from hashlib import sha256
from pathlib import PurePosixPath
from typing import Final

from totemd.client._files import Files, files_at
from totemd.client.errors import Refused, TotemdClientError
from totemd.client.files import FileEntry, author
from totemd.errors import OperatorError, printable
from totemd.files.reserved import APPROVALS, GUESTS, SECRET_LABEL, TOKEN_AUTHOR
from totemd.files.trust import private_directory
from totemd.written import decode_text

BYTES_MAX: Final = 65536
STORE_WAIT_S: Final = 10.0
"""How long a start waits for a store that is restarting."""

_ANSWER_S: Final = 2.0
_RETRY_S: Final = 0.2

Check = Callable[[Files, FileEntry], None]


class StoreUnavailable(OperatorError):
    """The shared files cannot be read now, which says nothing about the definition."""


class Unsafe(OperatorError):
    """A configuration could lose data or harm the host, so one node that has it makes `service add` refuse."""


def require_service(kind: str, name: str) -> None:
    """Raise OperatorError unless the unit has a guard. Without one, every node could start it."""
    if not os.environ.get("TOTEMD_SERVICE"):
        raise OperatorError(
            f"only the cluster starts this unit: totemctl service add {name} --unit ha-{kind}@{name}.service"
        )


def _digest(data: bytes) -> bytes:
    # The digest would let a token test guesses of a password.
    return SECRET_LABEL + sha256(data).hexdigest().encode()


def approval(path: str, data: bytes) -> list[dict[str, object]]:
    """Return the steps of a transaction that tell all nodes that root wants `data` at `path`."""
    return [
        {"do": "directory", "path": GUESTS, "may_exist": True, "mode": 0o755},
        *private_directory(APPROVALS),
        *private_directory(APPROVALS + os.path.dirname(path)),
        {"do": "put", "path": APPROVALS + path, "data": _digest(data), "mode": 0o600},
    ]


def _is_approved(files: Files, path: str, data: bytes) -> bool:
    try:
        return read_from(files, APPROVALS + path).encode() == _digest(data)
    except Refused as error:
        if error.code != "not_found":
            raise
        return False


def check_author(files: Files, entry: FileEntry) -> None:
    """Raise Unsafe if an API token may have written the entry, before the stores refused that.

    A node that has caught up does not know the author, so one that does stores an approval.
    """
    who, data = "", entry.data or b""
    # The history needs the local disk, whose faults must not prevent a start.
    with suppress(TotemdClientError):
        who = files.call(author(entry.path, entry.version))
    if who and not who.startswith(TOKEN_AUTHOR):
        # The next audit or test of the device tries again.
        with suppress(TotemdClientError, OperatorError):
            if not _is_approved(files, entry.path, data):
                files.change(approval(entry.path, data), if_versions={entry.path: entry.version}, timeout_s=_ANSWER_S)
    elif who or not _is_approved(files, entry.path, data):
        raise Unsafe(
            f"{entry.path} runs as root, but {'an API token has' if who else 'this node did not see who has'} written "
            f"it: check the definition, then run: totemctl files chmod {entry.mode:o} {entry.path}"
        )


def read(path: str, *, wait_s: float = STORE_WAIT_S, is_secret: bool = False, check: Check | None = None) -> str:
    """Return the text of a definition, or raise OperatorError. This needs the local store, but not the mount."""
    deadline = time.monotonic() + wait_s
    with files_at(None, "definition", _ANSWER_S) as files:
        while True:
            try:
                return read_from(files, path, is_secret=is_secret, check=check)
            except TotemdClientError as error:
                if isinstance(error, Refused) and error.code == "not_found":
                    advice = f"totemctl files mkdir -p {os.path.dirname(path)} && totemctl files put {path} FILE"
                    raise OperatorError(f"{path} is not in the shared files; to create it, run: {advice}") from None
                if time.monotonic() >= deadline:
                    raise StoreUnavailable(f"cannot read {path}: {error}") from None
            time.sleep(_RETRY_S)


def read_from(files: Files, path: str, *, is_secret: bool = False, check: Check | None = None) -> str:
    """Like `read`, but try once, and pass on the client's errors."""
    is_hidden = False
    for place, kind in (*((str(one), "directory") for one in reversed(PurePosixPath(path).parents)), (path, "file")):
        entry = files.stat(place)
        if entry.kind == kind == "file":
            # The rights must be those of the version that is used.
            entry = files.get(place)
        if entry.kind != kind or entry.path != place:
            raise OperatorError(f"{place} in the shared files must be a {kind}, not a {entry.kind}")
        if entry.owner != "root" or entry.mode & 0o022:
            raise OperatorError(
                f"{path} runs as root, but other users can change {place} (owner {printable(entry.owner)}, mode "
                f"{entry.mode:o}): check the definition, then run: "
                f"totemctl files chmod --owner root {entry.mode & ~0o022:o} {place}"
            )
        is_hidden |= not entry.mode & 0o055
    if check:
        check(files, entry)
    if is_secret and not is_hidden:
        raise OperatorError(f"{path} holds a secret that other users can read; run: totemctl files chmod 600 {path}")
    if is_secret and not entry.secret:
        raise OperatorError(
            f"{path} holds a secret that admin API tokens can read; run: totemctl files put --secret {path} FILE"
        )
    data = entry.data or b""
    if len(data) > BYTES_MAX:
        raise OperatorError(f"{path} has {len(data)} bytes; the limit is {BYTES_MAX}")
    return decode_text(data, path)
