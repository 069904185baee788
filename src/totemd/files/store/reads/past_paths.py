"""Selects from the undo log and the current tree what is needed to rebuild one path as it was at an earlier time.

The log has no index by entry, which would make every write dearer. SQLite filters it in a few passes instead.
"""

import json
import sqlite3
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from totemd.files.core.entry import DIRECTORY, ROOT, Entry

LISTED: Final = "(SELECT value FROM json_each(?))"
"""An SQL list of any length. Its parameter comes from `listed`."""


def listed(values: Iterable[int | str]) -> str:
    """Return the parameter for LISTED."""
    return json.dumps(list(values), ensure_ascii=False)


def concerned(
    connection: sqlite3.Connection, after: int, names: Sequence[str], tree: Collection[Entry], last_ident: int
) -> set[int]:
    """Return the entries that may have been above, at or below the path `names` since the record number `after`.

    Those with an ident above `last_ident` were created later, and matter only if they still exist.
    """
    children: dict[int, list[Entry]] = defaultdict(list)
    for entry in tree:
        children[entry.parent].append(entry)
    log = "FROM history WHERE number > ?"
    on_the_way = connection.execute(
        f"SELECT DISTINCT ident, kind, parent, name {log} AND name IN {LISTED}", (after, listed(names))
    ).fetchall()
    idents = {ROOT}
    level = {ROOT: DIRECTORY}
    for wanted in names:
        now = {entry.ident: entry.kind for above in level for entry in children[above] if entry.name == wanted}
        earlier = {ident: kind for ident, kind, parent, name in on_the_way if parent in level and name == wanted}
        level = now | earlier
        idents.update(level)
    visited: set[int] = set()
    while directories := {ident for ident, kind in level.items() if kind == DIRECTORY} - visited:
        visited |= directories
        level = {entry.ident: entry.kind for above in directories for entry in children[above]}
        query = f"SELECT DISTINCT ident, kind {log} AND parent IN {LISTED} AND ident <= ?"
        level.update(connection.execute(query, (after, listed(directories), last_ident)))
        idents.update(level)
    return idents
