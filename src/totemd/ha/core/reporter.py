"""Publishes which services this node can run."""

from math import inf
from typing import Final

from totemd import __version__
from totemd.ha.core.documents import encode
from totemd.ha.core.model import NODES, Caveat, DeviceReport, Fitness, ManagedUnit, NodeReport
from totemd.ha.core.ownership import RETRY_S, Contender
from totemd.ha.core.ports import Host
from totemd.ha.core.signals import SIGNAL_AFTER_S
from totemd.ha.core.snapshot import Snapshot
from totemd.limits import SERVICES_MAX
from totemd.record import replace

REPORT_BYTES_MAX: Final = 256 * 1024
INVALID_REPORT_S: Final = 10.0
"""The delay before a report is rewritten that reads back as invalid, as in a directory with unsafe permissions."""


def _shortened(fitness: Fitness, bytes_max: int) -> Fitness:
    """Cut the lists and texts of one entry until it fits."""
    short, count = fitness, 64
    seen = fitness.observation
    exposure = fitness.exposure
    while count and len(encode(short).rstrip()) + len(", ") > bytes_max:
        count //= 2
        length, units = 32 * (count + 1), fitness.units[:count]
        if omitted := len(fitness.units) - len(units):
            units += (ManagedUnit("...", f"{omitted} more"),)
        short = replace(
            fitness,
            problem=fitness.problem[:length],
            warning=fitness.warning[:length],
            last_failure=fitness.last_failure[:length],
            warnings=tuple(Caveat(one.id, one.text[:length]) for one in fitness.warnings[:count]),
            units=units,
            observation=replace(seen, evidence=seen.evidence[: length // 4], obstacle=seen.obstacle[: length // 4]),
            exposure=replace(exposure, listeners=exposure.listeners[:count], mirrors=exposure.mirrors[:count]),
        )
    return short


class Reporter:
    """Keeps this node's report in the shared files up to date, with one write at a time."""

    def __init__(self, me: Contender, host: Host, memory_mib: int = 0) -> None:
        self._memory_mib = memory_mib
        self._me = me
        self._host = host
        self._path = f"{NODES}/{me.nodeid}"
        self._entries: dict[str, Fitness] = {}
        self._short_entries: dict[str, Fitness] = {}
        self._stored: NodeReport | None = None
        self._heading = False, ""
        self._devices: tuple[DeviceReport, ...] = ()
        self._is_due, self._is_invalid = True, False
        self._write_at = self._read_at = self._written_at = self._failed_at = -inf
        self._is_writing = False
        self._unrecorded_since: float | None = None
        self._strays: set[str] = set()
        """The services that are stray here, or that the stored report may show as stray."""
        self.signals: dict[str, bool] = {}
        """By service, the values of `Fitness.stray` that cannot be recorded."""

    def update(self, name: str, fitness: Fitness | None) -> None:
        """Set or, with None, remove the entry of service `name`."""
        if fitness == self._entries.get(name):
            return
        self._is_due = True
        self._short_entries.pop(name, None)
        if fitness is None:
            del self._entries[name]
            return
        self._entries[name] = fitness
        if fitness.stray:
            self._strays.add(name)

    def update_devices(self, devices: tuple[DeviceReport, ...]) -> None:
        """Set the entries about fence devices."""
        if devices != self._devices:
            self._devices, self._is_due = devices, True

    def observe(self, snapshot: Snapshot, read_at: float) -> None:
        """Take note of the stored report."""
        found = snapshot.reports.get(self._me.nodeid)
        self._read_at, self._is_invalid = read_at, self._path in snapshot.invalid
        if read_at >= self._written_at and found is not self._stored:
            self._is_due = self._is_due or found != self._stored
            self._stored = found

    def step(self, now: float, overlap: str, *, leaving: bool) -> None:
        """Write the report if it has changed, and update `signals`."""
        if self._heading != (leaving, overlap):
            self._heading, self._is_due = (leaving, overlap), True
        if self._is_due and not self._is_writing and now >= self._write_at and self._read_at >= self._failed_at:
            self._is_due = False
            self._write(now)
        self.signals = {}
        if self._unrecorded_since is not None and now >= self._unrecorded_since + SIGNAL_AFTER_S:
            for name in sorted(self._strays & self._entries.keys()):
                self.signals[name] = self._entries[name].stray

    def _compose(self) -> tuple[NodeReport, bytes]:
        report = NodeReport(
            self._me.instance,
            *self._heading,
            tuple(self._entries.values()),
            level=1,
            heeds_fencing=True,
            devices=self._devices,
            version=__version__,
            memory_mib=self._memory_mib,
        )
        if len(data := encode(report)) <= REPORT_BYTES_MAX:
            return report, data
        for name in self._entries.keys() - self._short_entries.keys():
            self._short_entries[name] = _shortened(self._entries[name], REPORT_BYTES_MAX // (SERVICES_MAX + 1))
        report = replace(report, services=tuple(self._short_entries[name] for name in self._entries))
        return report, encode(report)

    def _write(self, now: float) -> None:
        report, data = self._compose()
        if report == self._stored:
            self._unrecorded_since = None
            return
        pause_s = INVALID_REPORT_S if self._is_invalid else 0.0

        def done(version: int, now: float) -> None:
            self._is_writing = False
            if version:
                self._stored, self._unrecorded_since = report, None
                self._written_at, self._write_at = now, now + pause_s
                self._strays = {one.name for one in (*report.services, *self._entries.values()) if one.stray}
            else:
                self._is_due, self._failed_at, self._write_at = True, now, now + RETRY_S

        self._is_writing = True
        if self._unrecorded_since is None:
            self._unrecorded_since = now
        self._host.write(self._path, data, None, done)
