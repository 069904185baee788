"""Reads /guests/NAME.KIND, the definition of the guest that the unit ha-KIND@NAME.service runs as root."""

import os
import re
import shlex
import time
from typing import Final

from totemd.client._files import Files, files_at
from totemd.client.errors import Refused, TotemdClientError
from totemd.errors import OperatorError, printable
from totemd.ha.core.model import GUESTS

BYTES_MAX: Final = 65536
STORE_WAIT_S: Final = 10.0
"""How long a start waits for a store that is restarting."""

_ANSWER_S: Final = 2.0
_RETRY_S: Final = 0.2
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,59}")


class StoreUnavailable(OperatorError):
    """The shared files cannot be read now, which says nothing about the definition."""


def path_of(kind: str, name: str) -> str:
    """Return the path of a guest's definition in the shared files."""
    return f"{GUESTS}/{name}.{kind}"


def check_name(name: str) -> None:
    """Raise OperatorError unless `name` can name a guest."""
    if not _NAME.fullmatch(name):
        raise OperatorError(f"'{printable(name)}' cannot name a guest: use up to 60 letters, digits, '-' and '_'")


def require_service(kind: str, name: str) -> None:
    """Raise OperatorError unless the unit has a guard. Without one, every node could start the guest."""
    if not os.environ.get("TOTEMD_SERVICE"):
        raise OperatorError(
            f"only the cluster starts this guest: totemctl service add {name} --unit ha-{kind}@{name}.service"
        )


def read(kind: str, name: str, *, wait_s: float = STORE_WAIT_S) -> str:
    """Return the text of a definition, or raise OperatorError. This needs the local store, but not the mount."""
    check_name(name)
    path, deadline = path_of(kind, name), time.monotonic() + wait_s
    with files_at(None, "guest", _ANSWER_S) as files:
        while True:
            try:
                return _read(files, path)
            except TotemdClientError as error:
                if isinstance(error, Refused) and error.code == "not_found":
                    advice = f"totemctl files mkdir -p {GUESTS} && totemctl files put {path} FILE"
                    raise OperatorError(f"{path} is not in the shared files; to create it, run: {advice}") from None
                if time.monotonic() >= deadline:
                    raise StoreUnavailable(f"cannot read {path}: {error}") from None
            time.sleep(_RETRY_S)


def _read(files: Files, path: str) -> str:
    for place, kind in (("/", "directory"), (GUESTS, "directory"), (path, "file")):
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
    data = entry.data or b""
    if len(data) > BYTES_MAX:
        raise OperatorError(f"{path} has {len(data)} bytes; the limit is {BYTES_MAX}")
    try:
        if b"\0" not in data:
            return data.decode()
    except UnicodeDecodeError:
        pass
    raise OperatorError(f"{path} is not UTF-8 text")


def lines(kind: str, name: str, text: str) -> list[tuple[int, list[str]]]:
    """Return the number and the words of each line that is no comment. Quotes work as in a shell; nothing expands."""
    found = []
    for number, line in enumerate(text.split("\n"), 1):
        if line.strip() and not line.lstrip().startswith("#"):
            try:
                found.append((number, shlex.split(line)))
            except ValueError:
                raise OperatorError(
                    f"{path_of(kind, name)}, line {number}: a quote is not closed, or the line ends with a backslash"
                ) from None
    return found


def words(kind: str, name: str, text: str) -> list[str]:
    """Return the words of all lines."""
    return [word for _, line in lines(kind, name, text) for word in line]
