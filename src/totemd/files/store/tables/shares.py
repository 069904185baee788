"""Chooses the older versions that go when they take too much room.

The paths that use the most are cut to an equal share, so a busy file displaces only its own past. If no share frees
enough, busy paths are not the cause. They then keep a generous share, and the oldest versions go, whatever their path.

What files left behind when they were moved has one share in all. A program that saves by renaming temporary files would
otherwise get a new share each time.
"""

import sqlite3
from bisect import bisect_left
from typing import Final

from totemd.files.core.entry import FILE
from totemd.files.store.unwritten import OLD_COST_BYTES

SHARES_MAX: Final = 8192
"""The smallest share is the room divided by this. A path's share always includes its newest version."""

GENEROUS_SHARES: Final = 32

_COST: Final = f"bytes + {OLD_COST_BYTES}"
_IS_MOVED: Final = f"(kind = {FILE} AND version IN (SELECT version FROM moved))"


def used_bytes(connection: sqlite3.Connection) -> int:
    """Return the room that the older versions take."""
    return int(connection.execute(f"SELECT total({_COST}) FROM old").fetchone()[0])


def shrink(connection: sqlite3.Connection, room_bytes: int) -> tuple[int, int]:
    """Delete older versions until they fit into `room_bytes`. Return (the room then taken, the number deleted)."""
    changes_before = connection.total_changes
    used = used_bytes(connection)
    if used > room_bytes:
        _cut_to_shares(connection, used - room_bytes, range(room_bytes // SHARES_MAX, room_bytes + 1))
        _keep_newest(connection, room_bytes, "1")
        used = used_bytes(connection)
    deleted = connection.total_changes - changes_before
    connection.execute("DELETE FROM moved WHERE version NOT IN (SELECT version FROM old)")
    return used, deleted


def _cut_to_shares(connection: sqlite3.Connection, excess_bytes: int, shares: range) -> None:
    # Beside max(), SQLite takes a bare column from the row that has the maximum.
    users = connection.execute(
        f"SELECT path, sum({_COST}) AS used, {_COST}, max(number) FROM old WHERE NOT {_IS_MOVED}"
        " GROUP BY path HAVING used > ? AND count(*) > 1"
        f" UNION ALL SELECT NULL, total({_COST}), 0, 0 FROM old WHERE {_IS_MOVED}",
        (shares[0],),
    ).fetchall()

    def is_too_large(share: int) -> bool:
        return bool(sum(max(0, used - max(share, newest)) for _, used, newest, _ in users) < excess_bytes)

    sufficient = bisect_left(shares, True, key=is_too_large)
    share = shares[sufficient - 1] if sufficient else shares[-1] // GENEROUS_SHARES
    for path, used, newest, _ in users:
        if path is None:
            _keep_newest(connection, share, _IS_MOVED)
        elif used > share:
            _keep_newest(connection, max(share, newest), f"path = :path AND NOT {_IS_MOVED}", path)


def _keep_newest(connection: sqlite3.Connection, size_bytes: int, condition: str, path: str = "") -> None:
    sums = f"SELECT number, sum({_COST}) OVER (ORDER BY number DESC) AS used FROM old WHERE {condition}"
    connection.execute(
        f"DELETE FROM old WHERE {condition} AND number <= (SELECT max(number) FROM ({sums}) WHERE used > :size)",
        {"size": size_bytes, "path": path},
    )
