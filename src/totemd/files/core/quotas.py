"""The quotas of directories ([FIL-45]).

They are the lines of an ordinary file, so backups have them.
"""

import re
from collections.abc import Mapping
from typing import Final

from totemd.files.core.entry import FILE, ROOT, Names, split
from totemd.files.core.errors import FileError
from totemd.files.core.totals import Amount, is_root_only
from totemd.files.core.tree import TreeQueries
from totemd.files.reserved import QUOTAS, ROOMS

QUOTAS_MAX: Final = 1000

_LINE: Final = re.compile(rb"([0-9]{1,19}) ([0-9]{1,19}) (/.*)")
_OWN_TOPS: Final = frozenset(split(room.path) for room in ROOMS)


def obstacle(names: Names) -> str:
    """Return why this directory cannot have a quota, or ""."""
    if any(top[: len(names)] == names[: len(top)] for top in _OWN_TOPS):
        return "it holds the cluster's own records; `totemctl files limits` limits all files"
    if any("\n" in name for name in names):
        return "its name has a line break"
    return ""


def parse(data: bytes) -> dict[Names, Amount]:
    """Return the quotas in the file's content, in which 0 means no limit. Ignore invalid lines."""
    quotas: dict[Names, Amount] = {}
    for line in data.split(b"\n", QUOTAS_MAX)[:QUOTAS_MAX]:
        fields = _LINE.fullmatch(line)
        if fields is None:
            continue
        try:
            names = split(fields[3].decode())
        except UnicodeDecodeError, FileError:
            continue
        if not obstacle(names):
            quotas[names] = Amount(int(fields[1]), int(fields[2]))
    return quotas


def is_intact(data: bytes) -> bool:
    """Return whether the content has quotas, and no line that `parse` ignores or that a later one overrides."""
    lines = [line for line in data.split(b"\n") if line]
    return 0 < len(parse(data)) == len(lines)


def content_of(quotas: Mapping[Names, Amount]) -> bytes:
    """Return the content of the file for these quotas."""
    lines = [f"{quota.bytes} {quota.entries} /{'/'.join(names)}\n" for names, quota in sorted(quotas.items())]
    return "".join(lines).encode()


class Quotas:
    """The quotas in a tree. The file is parsed only when it has changed."""

    def __init__(self) -> None:
        self._data = b""
        self._quotas: dict[Names, Amount] = {}
        self._is_intact = False

    def of(self, tree: TreeQueries) -> Mapping[Names, Amount]:
        """Return the quotas by directory. A file that another user than root can write has none."""
        entry = tree.get(tree.child(ROOT, QUOTAS[1:]))
        data = b""
        if entry is not None and entry.kind == FILE and is_root_only(entry):
            data = entry.data
        if data != self._data:
            self._quotas = parse(data)
            self._is_intact = is_intact(data)
        self._data = data
        return self._quotas

    def is_damaged(self, tree: TreeQueries) -> bool:
        """Return whether the file exists, but is ignored in whole or in part."""
        self.of(tree)
        return not self._is_intact and tree.get(tree.child(ROOT, QUOTAS[1:])) is not None
