"""Collects a health report (replica version, disk state) from totemd-files on every node; see [FIL-20].

One such collection is called a survey. It runs only when a health check asks for one, so an idle cluster sends nothing.
It never affects replication.
"""

from collections.abc import Callable, Collection
from dataclasses import asdict, astuple
from math import inf
from typing import Final

import msgpack

from totemd.errors import BadPacket
from totemd.files.core.messages import Member
from totemd.files.core.mount_terms import MOUNT_PATH_MAX as MOUNT_PATH_MAX
from totemd.files.core.mount_terms import MOUNT_PROBE_S as MOUNT_PROBE_S
from totemd.files.core.operation_bytes import unpack
from totemd.measures import ConnectionUsage, LockUser, reuse_s
from totemd.measures import Flood as Flood
from totemd.measures import Mount as Mount
from totemd.record import record, replace

REUSE_S: Final = 1.0
"""Seconds for which nodes reuse the file replicas' health reports instead of requesting new ones.

This limits the network traffic that a user can cause by running health checks.
"""

ERROR_CHARS_MAX: Final = 200
LOCK_USERS_MAX: Final = 5

MOUNT_SILENCE_S: Final = 6.0
MOUNTS_MAX: Final = 8
MOUNT_STATES: Final = ("answers", "failed", "stopped")


class Mounts:
    """The local mounts, as their supervisors have described them since this store started."""

    def __init__(self) -> None:
        self._known: dict[str, tuple[Mount, float]] = {}

    def heard(self, mount: Mount, now: float) -> None:
        # There is one unit, whose mount point may have been changed.
        self._known = {
            path: entry
            for path, entry in self._known.items()
            if path != mount.path and not (mount.is_unit and entry[0].is_unit)
        }
        if mount.is_unit or mount.state != "stopped":
            self._known[mount.path] = mount, now
        if len(self._known) > MOUNTS_MAX:
            del self._known[next(iter(self._known))]

    def current(self, now: float) -> tuple[Mount, ...]:
        return tuple(
            replace(mount, state="silent") if mount.state == "answers" and now > at + MOUNT_SILENCE_S else mount
            for _, (mount, at) in sorted(self._known.items())
        )


@record
class Report:
    """A node's health report on its replica of the shared files: saved version, disk errors, latency and free space."""

    stored: int
    """The latest version of the replicated file system that this replica has saved to disk."""
    behind: bool
    disk_error: str
    disk_write_us: int
    disk_free_bytes: int
    disk_fault: str = ""
    """Why the next write or start would fail: "read_only", "no_inodes", "unwritable", "missing" or "io_error"."""
    directory: str = ""
    """The replica's directory, if there is such a fault or a disk error."""
    slow_writes_us: int = 0
    """The time that this node's writes take, if they keep being slow."""
    mounts: tuple[Mount, ...] = ()
    connections: ConnectionUsage | None = None
    """The use of the limit on clients that is closest to being reached."""
    flood: Flood | None = None
    lock_users: tuple[LockUser, ...] = ()


def encode_report(report: Report, *, asks: bool) -> bytes:
    """Encode a replica's health report. With `asks`, the message also asks all other nodes to send theirs."""
    error = report.disk_error[-ERROR_CHARS_MAX:]
    fields = [asks, report.stored, report.behind, error, report.disk_write_us, report.disk_free_bytes]
    mounts = [[one.path, one.state, one.is_unit, one.error] for one in report.mounts]
    fields += [report.disk_fault, report.directory, report.slow_writes_us, mounts]
    fields.append(report.connections and astuple(report.connections))
    fields.append(report.flood and astuple(report.flood))
    fields.append([astuple(each) for each in report.lock_users])
    return bytes(msgpack.packb(fields, unicode_errors="replace"))


def decode_report(data: bytes) -> tuple[Report, bool]:
    """Decode a replica's health report. Return (report, whether the sender asks all other nodes for theirs).

    Raise BadPacket if `data` is malformed.
    """
    match unpack(data):
        case [bool(asks), int(stored), bool(behind), str(error), int(write_us), int(free), *more] if (
            min(stored, write_us, free) >= 0 and len(error) <= ERROR_CHARS_MAX
        ):
            heavy = _decode_flood(more[5:]), _decode_lock_users(more[6:])
            return Report(int(stored), behind, error, int(write_us), int(free), *_decode_more(more), *heavy), asks
    raise _malformed()


def _decode_more(fields: list[object]) -> tuple[str, str, int, tuple[Mount, ...], ConnectionUsage | None]:
    """Decode the fields from `disk_fault` to `connections`. Ignore those that a later release has added."""
    match fields:
        case [str(fault), str(directory), int(slow_us), list(mounts), *more] if len(mounts) <= MOUNTS_MAX:
            return fault, directory, max(0, slow_us), tuple(map(_decode_mount, mounts)), _decode_connections(more)
    raise _malformed()


def _decode_connections(fields: list[object]) -> ConnectionUsage | None:
    match fields:
        case [[int(count), int(limit), int(pid), str(program), int(held), str(users), *_], *_]:
            return ConnectionUsage(int(count), int(limit), int(pid), program, int(held), users)
    return None


def _decode_flood(fields: list[object]) -> Flood | None:
    match fields:
        case [[int(pid), str(program), int(waiting_bytes), *_], *_]:
            return Flood(int(pid), program[:ERROR_CHARS_MAX], int(waiting_bytes))
    return None


def _decode_lock_users(fields: list[object]) -> tuple[LockUser, ...]:
    match fields:
        case [list(users) | tuple(users), *_]:
            return tuple(map(_decode_lock_user, users[:LOCK_USERS_MAX]))
    return ()


def _decode_lock_user(fields: object) -> LockUser:
    match fields:
        case [str(user), int(held), int(limit), int(held_here), str(programs), *_]:
            return LockUser(user[:ERROR_CHARS_MAX], int(held), int(limit), int(held_here), programs[:ERROR_CHARS_MAX])
    raise _malformed()


def _decode_mount(fields: object) -> Mount:
    match fields:
        case [str(path), str(state), bool(is_unit), str(error), *_]:
            return Mount(path, state, is_unit, error[:ERROR_CHARS_MAX])
    raise _malformed()


def _malformed() -> BadPacket:
    return BadPacket("files report", text="a replica of the shared files sent a malformed health report")


class Survey:
    """Collects health reports from totemd-files on all nodes, and tracks how long each missing report is overdue."""

    def __init__(self, me: Member, measure: Callable[[], Report], send: Callable[[bytes, bool], None]) -> None:
        """Set up the collection of replica health reports for `me`, the local totemd-files process.

        `measure()` returns the local report. `send(data, safe)` multicasts to the cpg group `totemd.survey`.
        """
        self._me = me
        self._measure = measure
        self._send = send
        self._reports: dict[Member, Report | None] = {}
        self._owed_since: dict[Member, float] = {}
        self._started_at = -inf
        self._sent_at: float | None = None
        """When this node multicast its health report, or None once the ring has delivered it.

        At most one report is in flight at a time.
        """

    def set_members(self, members: Collection[Member]) -> None:
        """Start collecting replica health reports afresh, because the set of totemd-files processes has changed."""
        # New members of the cpg group `totemd.survey` have not seen the last request for reports.
        self._reports = dict.fromkeys(sorted(members))
        self._owed_since.clear()
        self._started_at, self._sent_at = -inf, None

    def start(self, now: float, *, routine: bool = False) -> None:
        """Ask totemd-files on all nodes for a health report, unless some node has asked recently."""
        if now >= self._started_at + reuse_s(REUSE_S, len(self._reports), routine=routine):
            self._report(now, asks=True)

    def received(self, sender: Member, data: bytes, now: float) -> None:
        """Record a replica's health report, and send this node's report if the sender asks for it.

        Raise BadPacket if `data` is malformed.
        """
        report, asks = decode_report(data)
        if sender not in self._reports:
            return
        self._reports[sender] = report
        if asks:
            self._started_at = now
            self._owed_since = dict.fromkeys(self._reports, now) | self._owed_since
        self._owed_since.pop(sender, None)
        if sender == self._me:
            self._sent_at = None
        elif asks:
            self._report(now, asks=False)

    def _report(self, now: float, *, asks: bool) -> None:
        # A report that is in flight answers every question that is delivered before it.
        if self._sent_at is None and self._me in self._reports:
            self._sent_at = now
            # Safe delivery proves that every daemon has the question, so a missing answer points to the store.
            self._send(encode_report(self._measure(), asks=asks), asks)

    def results(self, now: float) -> dict[str, object]:
        """Build the reply to a client that has asked for the health of all file replicas.

        It contains each replica's latest report, and says how long any outstanding report has been awaited.
        """
        return {
            "undelivered_s": None if self._sent_at is None else now - self._sent_at,
            "stores": [self._result(member, report, now) for member, report in self._reports.items()],
        }

    def _result(self, member: Member, report: Report | None, now: float) -> dict[str, object]:
        silent_s = now - self._owed_since.get(member, now)
        if report is None:
            return {"nodeid": member[0], "silent_s": silent_s}
        return {
            "nodeid": member[0],
            "silent_s": silent_s if member in self._owed_since else None,
            "stored": report.stored,
            "behind": report.behind,
            "disk_error": report.disk_error,
            "disk_write_s": report.disk_write_us / 1e6,
            "disk_free_bytes": report.disk_free_bytes,
            "disk_fault": report.disk_fault,
            "directory": report.directory,
            "slow_writes_s": report.slow_writes_us / 1e6,
            "mounts": [asdict(mount) for mount in report.mounts],
            "connections": report.connections and asdict(report.connections),
            "flood": report.flood and asdict(report.flood),
            "lock_users": [asdict(each) for each in report.lock_users],
        }
