"""Reads /guests/NAME.KIND, the definition of the guest that the unit ha-KIND@NAME.service runs as root."""

import re
from typing import Final

from totemd.errors import OperatorError, printable
from totemd.ha import definitions
from totemd.ha.core.model.paths import GUESTS
from totemd.ha.definitions import STORE_WAIT_S as STORE_WAIT_S
from totemd.ha.definitions import StoreUnavailable as StoreUnavailable
from totemd.ha.definitions import require_service as require_service
from totemd.written import shell_words

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,59}")


def path_of(kind: str, name: str) -> str:
    """Return the path of a guest's definition in the shared files."""
    return f"{GUESTS}/{name}.{kind}"


def check_name(name: str) -> None:
    """Raise OperatorError unless `name` can name a guest."""
    if not _NAME.fullmatch(name):
        raise OperatorError(f"'{printable(name)}' cannot name a guest: use up to 60 letters, digits, '-' and '_'")


def read(kind: str, name: str, *, wait_s: float = STORE_WAIT_S) -> str:
    """Return the text of a definition, or raise OperatorError. This needs the local store, but not the mount."""
    check_name(name)
    return definitions.read(path_of(kind, name), wait_s=wait_s)


def lines(kind: str, name: str, text: str) -> list[tuple[int, list[str]]]:
    """Return the number and the words of each line. A backslash continues a command, but not an option."""
    found: list[tuple[int, list[str]]] = []
    for (number, first), *others in shell_words(text, path_of(kind, name)):
        found.append((number, [first]))
        for place, word in others:
            begun_at, begun = found[-1]
            if place > begun_at and begun[0].startswith("-"):
                found.append((place, [word]))
            else:
                begun.append(word)
    return found


def words(kind: str, name: str, text: str) -> list[str]:
    """Return the words of all lines."""
    return [word for _, line in lines(kind, name, text) for word in line]
