"""Reads the counters of block devices. All of them are in the kernel's memory, so no hung disk blocks this."""

import errno
import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.ha.core.local.stalls import Device, DrbdCounters
from totemd.ha.storage.drbd import resource
from totemd.ha.storage.drbd.core import Connection
from totemd.host.paths import find_paths, path_exists

BLOCK: Final = Path("/sys/class/block")
QUEUES: Final = Path("/sys/kernel/debug/block")

_IN_FLIGHT: Final = 8
_READ_MS: Final = 3
_WRITE_MS: Final = 7
_DURATIONS: Final = (_READ_MS, _WRITE_MS, 14, 16)
"""The columns of `stat` that grow at a completion. Linux 6.1 counts a stacked device's requests at their start."""
_REQUEST: Final = re.compile(rb"\.op=(READ|WRITE|FLUSH|DISCARD)")
_REMOVED: Final = (errno.ENOENT, errno.ENODEV, errno.EINVAL, errno.ENXIO)


def read(names: Iterable[str], is_suspect: Callable[[str], bool]) -> dict[str, Device]:
    """Sample these devices and all below them. A suspect's queues are searched too. Raises OSError."""
    devices: dict[str, Device] = {}
    unread = list(names)
    while unread:
        name = unread.pop()
        if name in devices:
            continue
        try:
            devices[name] = _device(name, is_suspect(name))
        except OSError as error:
            if error.errno not in _REMOVED:
                raise
        else:
            unread += devices[name].below
    return devices


def _device(name: str, is_suspect: bool) -> Device:
    path = BLOCK / name
    stat = [int(word) for word in (path / "stat").read_bytes().split()]
    progress = sum(stat[column] for column in _DURATIONS if column < len(stat))
    if _is_set(path / "dm/suspended"):
        # It holds requests back without counting them.
        return Device(has_requests=True, progress=progress)
    if path_exists(path / "partition"):
        disk = path.resolve().parent
        if not _keeps_statistics(disk):
            return _without_statistics(disk, stat, progress, (disk.name,))
        return Device(stat[_IN_FLIGHT] > 0, progress, below=(disk.name,))
    below = tuple(sorted(lower.name for lower in (path / "slaves").iterdir()))
    if name.startswith("drbd") and (device := _mirrored(name.removeprefix("drbd"), stat, below)):
        return device
    if not _keeps_statistics(path):
        return _without_statistics(path, stat, progress, below)
    # Only at the lowest level: further up, a write may be waiting for its turn in a busy scheduler.
    if stat[_IN_FLIGHT] and not below and _has_writes_in_flight(path):
        progress -= stat[_READ_MS]
    has_requests = stat[_IN_FLIGHT] > 0 or (is_suspect and _has_uncounted_requests(name))
    return Device(has_requests, progress, below)


def _keeps_statistics(device: Path) -> bool:
    with suppress(FileNotFoundError):
        return (device / "queue/iostats").read_bytes().strip() != b"0"
    return True


def _without_statistics(disk: Path, stat: list[int], progress: int, below: tuple[str, ...]) -> Device:
    """Older kernels count whatever the flag says. But of a device with a queue, they count no completions."""
    has_requests = stat[_IN_FLIGHT] > 0 and not path_exists(disk / "mq")
    return Device(has_requests, progress, below, is_counted=False)


def _has_writes_in_flight(device: Path) -> bool:
    _reads, writes = (device / "inflight").read_bytes().split()
    return int(writes) > 0


def _is_set(flag: Path) -> bool:
    with suppress(FileNotFoundError):
        return flag.read_bytes().strip() == b"1"
    return False


def _has_uncounted_requests(name: str) -> bool:
    """`stat` omits flushes, and requests that the driver does not accept, as while iSCSI reconnects."""
    # debugfs may be absent, or locked down.
    with suppress(OSError):
        for pattern in ("requeue_list", "hctx*/dispatch", "hctx*/busy"):
            if any(_REQUEST.search(queue.read_bytes()) for queue in find_paths(QUEUES / name, pattern)):
                return True
    return False


def _mirrored(minor: str, stat: list[int], below: tuple[str, ...]) -> Device | None:
    device = resource.counted_device(minor)
    if device is None:
        return None
    volume, counts = device
    mirror = DrbdCounters(
        is_primary=volume.is_primary,
        is_frozen=volume.frozen,
        is_in_sync=volume.are_both_up_to_date,
        is_exchanging=volume.is_connected and volume.connection != Connection.CONNECTED,
        local=counts["lo"],
        pending=counts["pe"],
        application=counts["ap"],
        sent=counts["ns"],
        write_ms=stat[_WRITE_MS],
    )
    progress = counts["dw"] + counts["dr"] + counts["al"] + mirror.write_ms
    return Device(mirror.waits_for_disk, progress, below, mirror)
