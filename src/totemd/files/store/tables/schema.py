"""The tables of a replica's database. Any change to them, or to the meaning of a fact, needs a new format number."""

import sqlite3
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Any, Final

from totemd.files.core.entry import Entry, checked_entry
from totemd.record import record
from totemd.releases import Release

FORMAT: Final = 4
"""The fact `format`. Every format keeps that fact, so that an older release can refuse the database."""

FORMAT_SINCE: Final = Release(0, 7)
"""A database gets FORMAT once the cluster version is committed at this release."""

SECRET_COLUMN: Final = "secret INTEGER NOT NULL DEFAULT 0"

_METADATA: Final = (
    "kind INTEGER NOT NULL, version INTEGER NOT NULL, mtime_ns INTEGER NOT NULL, mode INTEGER NOT NULL,"
    " owner TEXT NOT NULL, grp TEXT NOT NULL"
)

TABLES: Final = {
    "facts": "(name TEXT PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID",
    # The replicated state.
    "contents": "(digest BLOB PRIMARY KEY, data BLOB NOT NULL)",
    "entries": f"""(ident INTEGER PRIMARY KEY, parent INTEGER NOT NULL, name TEXT NOT NULL, {_METADATA},
        content BLOB NOT NULL, {SECRET_COLUMN})""",
    "items": "(name TEXT PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID",
    "change_times": "(ident INTEGER PRIMARY KEY, version INTEGER NOT NULL, ctime_ns INTEGER NOT NULL)",
    # The way back to the committed state. An entry that did not exist has only its ident.
    "overlay_entries": f"""(ident INTEGER PRIMARY KEY, parent INTEGER, name TEXT, kind INTEGER, version INTEGER,
        mtime_ns INTEGER, mode INTEGER, owner TEXT, grp TEXT, content BLOB, {SECRET_COLUMN})""",
    "overlay_items": "(name TEXT PRIMARY KEY, value BLOB) WITHOUT ROWID",
    # Older versions of files.
    "old": f"""(number INTEGER PRIMARY KEY, path TEXT NOT NULL, {_METADATA},
        until_ns INTEGER NOT NULL, bytes INTEGER NOT NULL, content BLOB NOT NULL, {SECRET_COLUMN})""",
    "authors": "(version INTEGER PRIMARY KEY, author TEXT NOT NULL)",
    "moved": "(version INTEGER PRIMARY KEY)",
    "secret_paths": "(path TEXT PRIMARY KEY, version INTEGER NOT NULL)",
    "age_marks": """(version INTEGER PRIMARY KEY, last_old INTEGER NOT NULL, last_history INTEGER NOT NULL,
        age_s REAL NOT NULL)""",
    # The undo log.
    "history": f"""(number INTEGER PRIMARY KEY, until_ns INTEGER NOT NULL, until_version INTEGER NOT NULL,
        ident INTEGER NOT NULL, parent INTEGER NOT NULL, name TEXT NOT NULL, {_METADATA},
        content BLOB NOT NULL, {SECRET_COLUMN})""",
    "history_gaps": """(reason TEXT NOT NULL, since_ns INTEGER NOT NULL, until_ns INTEGER NOT NULL,
        version INTEGER NOT NULL)""",
    "history_cuts": "(directory INTEGER PRIMARY KEY, version INTEGER NOT NULL)",
    "clock_doubts": """(after INTEGER PRIMARY KEY, upto INTEGER NOT NULL, shift_s INTEGER NOT NULL,
        doubt_ns INTEGER NOT NULL)""",
}

INDEXES: Final = {
    "entries_by_content": "entries (content)",
    "old_by_path": "old (path, until_ns)",
    "old_by_content": "old (content)",
}


@record
class Layout:
    """The SQL with which to read and write the metadata of an entry, in any table that has it."""

    group: str
    secret: str
    columns: str
    """The columns to write."""
    values: Callable[[Entry], tuple[object, ...]]
    """Returns an entry's values for `columns`."""

    @property
    def rights(self) -> str:
        """Selects mode, owner, group and the attribute "secret"."""
        return f"mode, owner, {self.group}, {self.secret}"

    @property
    def metadata(self) -> str:
        """Selects kind, version and modification time, and then `rights`."""
        return f"kind, version, mtime_ns, {self.rights}"


LAYOUT: Final = Layout(
    "grp",
    "secret",
    "kind, version, mtime_ns, mode, owner, grp, secret",
    attrgetter("kind", "version", "mtime_ns", "mode", "owner", "group", "secret"),
)


class Connection(sqlite3.Connection):
    """A connection to a replica's database."""

    layout = LAYOUT

    def fact(self, name: str) -> bytes | None:
        """Return a value of the table `facts`."""
        row = self.execute("SELECT value FROM facts WHERE name = ?", (name,)).fetchone()
        return None if row is None else bytes(row[0])

    def number(self, name: str) -> int:
        """Return a fact that is a number; 0 if it is missing."""
        return int(self.fact(name) or b"0")

    def set_fact(self, name: str, value: bytes | int) -> None:
        """Store a fact."""
        data = value if isinstance(value, bytes) else str(value).encode()
        self.execute("INSERT OR REPLACE INTO facts VALUES (?, ?)", (name, data))

    def add_gap(self, reason: str, until_ns: int, version: int) -> None:
        """Mark the undo log as incomplete from its last record until `until_ns`, when the files had `version`."""
        last_record = "SELECT until_ns FROM history ORDER BY number DESC LIMIT 1"
        last_gap = "SELECT until_ns FROM history_gaps ORDER BY version DESC LIMIT 1"
        since_ns = f"max(coalesce(({last_record}), 0), coalesce(({last_gap}), 0))"
        self.execute(f"INSERT INTO history_gaps VALUES (?, {since_ns}, ?, ?)", (reason, until_ns, version))

    def entries_in(self, table: str) -> str:
        """Return the query for a table's entries. The content is last, and None if it is missing."""
        columns = f"ident, parent, name, {self.layout.metadata}, data"
        return f"SELECT {columns} FROM {table} LEFT JOIN contents ON content = digest"

    def entry_columns(self) -> str:
        """Return the columns to which an entry is written."""
        return f"ident, parent, name, {self.layout.columns}, content"


def entry_in(row: Sequence[Any]) -> Entry:
    """Build an entry from a row of `Connection.entries_in`. Raise BadPacket if it is invalid."""
    *fields, secret, data = row
    fields.append(data)
    return checked_entry(fields, bool(secret))
