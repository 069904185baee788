"""Decides when a reconnect is harmless, and tracks blocks that differ (DRBD-6, DRBD-10). No IO, and no clock.

At a reconnect, DRBD copies all marked blocks from the disk that was written last, even if that is the damaged one.
"""

import re
from collections.abc import Iterable
from enum import StrEnum
from typing import Final

from totemd.ha.storage.drbd.core import Connection, Disk, Generation, Look, NotCurrent, Record, obstacle
from totemd.record import record, replace

CONFIRM_S: Final = 15.0
"""How long marks must last that no verify explains. A resize, or a peer's failing disk, sets some for a moment."""

_FAILING_CONNECTIONS: Final = ("WFReportParams", "NetworkFailure", "ProtocolError", "BrokenPipe", "Timeout")
"""The states from which DRBD disconnects by itself."""
_SOCKET_ERROR: Final = re.compile(r"(bind before \w+|listen|accept|sock_create_kern) failed, err")
"""The errors after which it does so while it waits for its peer."""


def has_given_up(kernel_log: str, name: str, *, before: bool) -> bool:
    """Return whether DRBD itself made the last disconnect. If the log no longer tells, the answer `before` stands."""
    answer = before
    follows_error = False
    for line in re.findall(rf"drbd {re.escape(name)}: (.*)", kernel_log):
        if _SOCKET_ERROR.match(line):
            follows_error = True
        elif change := re.search(r"conn\( (?P<old>\w+) -> (?P<new>\w+) \)", line):
            if change["new"] == Connection.DISCONNECTING:
                answer = follows_error or change["old"] in _FAILING_CONNECTIONS
            follows_error = False
    return answer


def has_failed_verify(kernel_log: str, minors: Iterable[str]) -> bool:
    """Return whether a verify has found a difference on one of these devices since its last resync."""
    latest = dict(re.findall(r" drbd(\d+): (Online verify found|Out of sync:|Began resync)", kernel_log))
    return any(minor in latest and latest[minor] != "Began resync" for minor in minors)


def has_refused_resync(kernel_log: str, minors: Iterable[str]) -> bool:
    """Return whether the last handshake would have overwritten one of these devices, had it not been Primary."""
    latest = dict(re.findall(r" drbd(\d+): (I shall become SyncTarget|uuid_compare)", kernel_log))
    return any(minor in latest and latest[minor] != "uuid_compare" for minor in minors)


def is_fencing(kernel_log: str, name: str) -> bool:
    """Return whether DRBD has called `fence-peer`, and no call has returned since."""
    endings = re.findall(rf"drbd {re.escape(name)}: helper command: \S+ fence-peer (.*)", kernel_log)
    return bool(endings) and "exit code" not in endings[-1]


class Fate(StrEnum):
    UNDECIDED = "undecided"
    """Both versions of the blocks exist."""
    OVERWRITTEN = "overwritten"
    """A resync began before anybody had chosen."""
    CHOSEN = "chosen"
    """An administrator has said which disk to keep."""


@record
class Differences:
    """The latest finding that a resource's disks differ. It is kept in the shared files."""

    fate: Fate
    generations: tuple[Generation, ...]
    """Each volume's UUIDs while the blocks differed."""
    since: float
    """The Unix time of the finding. It only tells findings apart."""


def is_undecided(known: Differences | None) -> bool:
    return known is not None and known.fate is Fate.UNDECIDED


def _new_finding(look: Look) -> Differences:
    return Differences(Fate.UNDECIDED, tuple(volume.generation for volume in look.volumes), look.time)


def _was_resynchronized(known: Differences, look: Look) -> bool:
    pairs = zip(look.volumes, known.generations, strict=False)
    return any(volume.has_disk and volume.generation.base != earlier.base for volume, earlier in pairs)


def track(known: Differences | None, look: Look, *, failed_verify: bool, differing_s: float) -> Differences | None:
    """Return the finding after a look that was taken later than `known` was read.

    `differing_s` is for how long every look has had `Look.differs`.
    """
    if known and known.fate is Fate.UNDECIDED:
        if not look.is_connected or not _was_resynchronized(known, look):
            return known
        if not look.differs:
            return replace(known, fate=Fate.OVERWRITTEN)
        # Another verify has followed. One host records that, so that the two cannot take turns.
        return _new_finding(look) if look.is_primary else known
    if look.differs and (failed_verify or differing_s >= CONFIRM_S):
        return _new_finding(look)
    # The link can break between a verify and the next look.
    has_marks = any(volume.out_of_sync and volume.disk != Disk.INCONSISTENT for volume in look.volumes)
    is_news = known is None or _was_resynchronized(known, look)
    if failed_verify and has_marks and is_news and not look.is_connected:
        return _new_finding(look)
    return known


def choose(known: Differences | None, stored: Record | None, look: Look) -> Differences | None:
    """Return the finding that keeps this host's disk, or None if there is nothing to choose. Raises NotCurrent."""
    if not all(volume.is_primary for volume in look.volumes):
        raise NotCurrent("the service does not run here; start it, and bring it here with `totemctl service move`")
    if reason := obstacle(stored, look):
        raise NotCurrent(reason)
    if look.differs:
        known = _new_finding(look)
    if known is None or known.fate is Fate.CHOSEN:
        return None
    return replace(known, fate=Fate.CHOSEN)
