"""Publishes which services this node can run."""

from math import inf
from typing import Final

from totemd import __version__
from totemd.documents import encode_tersely
from totemd.ha.core.model.conditions import Condition, Effect, first
from totemd.ha.core.model.paths import NODES, amendment_path
from totemd.ha.core.model.reports import Amendment, Caveat, DeviceReport, Fitness, ManagedUnit, NodeReport
from totemd.ha.core.model.signals import SIGNAL_AFTER_S
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.ports import Host
from totemd.limits import FEW_SERVICES_MAX
from totemd.ownership.rules import RETRY_S, Contender
from totemd.record import replace

REPORT_BYTES_MAX: Final = 1000 * 1024
ENTRY_BYTES_MAX: Final = 2560
"""The most that each service adds to the size from which a report is shortened."""
HEADING_BYTES: Final = 32 * 1024
AMENDMENT_BYTES_MAX: Final = 16 * 1024
GATHER_S: Final = 1.0
"""Among many services, first entries wait this long after the last write, because more of them often follow."""
AMENDMENTS_MIN: Final = 16
"""A report is rewritten after this many amendments or up to twice as many, so that the nodes take turns."""
INVALID_REPORT_S: Final = 10.0
"""The delay before a report is rewritten that reads back as invalid, as in a directory with unsafe permissions."""
REFUSALS: Final = 3
RULED_OUT_MIN: Final = 2
"""The shortest entry still proves the uplink of an address of each IP version."""


def _first_conditions(conditions: tuple[Condition, ...], count: int) -> tuple[Condition, ...]:
    """Keep the gravest, and what makes the service leave, because its owner goes by the stored reports (OWN-40)."""
    kept = conditions[: max(count, 1)]
    leaving = first(conditions, Effect.LEAVES)
    if leaving is None or leaving in kept:
        return kept
    return *kept, leaving


def _shortened(fitness: Fitness, bytes_max: int) -> Fitness:
    """Cut the lists and texts of one entry until it fits."""
    short, count = fitness, 64
    seen = fitness.observation
    exposure = fitness.exposure
    while count and len(encode_tersely(short).rstrip()) + len(",") > bytes_max:
        count //= 2
        length = 32 * (count + 1) if count else 8
        units = fitness.units[:count]
        if omitted := len(fitness.units) - len(units):
            units += (ManagedUnit("...", f"{omitted} more"),)
        short = replace(
            fitness,
            problem=fitness.problem[:length],
            last_failure=fitness.last_failure[:length],
            warnings=tuple(Caveat(one.id, one.text[:length]) for one in fitness.warnings[:count]),
            conditions=tuple(
                replace(one, evidence=one.evidence[:length], remedy=one.remedy[:length])
                for one in _first_conditions(fitness.conditions, count)
            ),
            units=units,
            observation=replace(seen, evidence=seen.evidence[: length // 4]),
            exposure=replace(
                exposure,
                listeners=exposure.listeners[:count],
                mirrors=exposure.mirrors[:count],
                ruled_out=exposure.ruled_out[: max(count, RULED_OUT_MIN)],
            ),
        )
    return short


class Reporter:
    """Keeps this node's report in the shared files up to date, with one write at a time."""

    def __init__(self, me: Contender, host: Host, memory_mib: int = 0, *, is_virtual: bool = False) -> None:
        self._memory_mib = memory_mib
        self._is_virtual = is_virtual
        self._me = me
        self._host = host
        self._path = f"{NODES}/{me.nodeid}"
        self._entries: dict[str, Fitness] = {}
        self._short_entries: dict[str, Fitness] = {}
        self._entry_bytes = 0
        """The size to which those were cut."""
        self._changed: set[str] = set()
        """The services whose entry has changed since the last write began."""
        self._edition = 0
        self._amendments: int | None = None
        """The number of amendments in `_stored`; None unless it is what this process has last written."""
        self._may_amend = False
        self._stored: NodeReport | None = None
        self._heading = False, ""
        self._devices: tuple[DeviceReport, ...] = ()
        self._is_due, self._is_invalid = True, False
        self._write_at = self._read_at = self._written_at = self._failed_at = -inf
        self._is_writing = False
        self._unrecorded_since: float | None = None
        self._failures = 0
        """The writes in a row that have failed."""
        self._strays: set[str] = set()
        """The services that are stray here, or that the stored report may show as stray."""
        self.signals: dict[str, bool] = {}
        """By service, the values of `Fitness.stray` that cannot be recorded."""

    @property
    def is_refused(self) -> bool:
        """Whether the report keeps failing although the files can be read: each retry has waited for a read."""
        return self._failures >= REFUSALS

    def update(self, name: str, fitness: Fitness | None) -> None:
        """Set or, with None, remove the entry of service `name`."""
        if fitness == self._entries.get(name):
            return
        can_wait = self._may_amend and name not in self._entries and not (fitness and fitness.stray)
        self._is_due |= not can_wait
        self._changed.add(name)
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
        self._may_amend = len(snapshot.definitions) > FEW_SERVICES_MAX
        found = snapshot.reports.get(self._me.nodeid)
        self._read_at, self._is_invalid = read_at, self._path in snapshot.invalid
        if read_at >= self._written_at and found is not self._stored:
            # What is read during a write may or may not include it. Another read follows.
            if self._is_writing:
                return
            if found != self._stored:
                self._is_due = True
                self._amendments = None
            self._stored = found

    def step(self, now: float, overlap: str, *, leaving: bool) -> None:
        """Write the report if it has changed, and update `signals`."""
        if self._heading != (leaving, overlap):
            self._heading, self._is_due = (leaving, overlap), True
        if self._changed and now >= self._written_at + GATHER_S:
            self._is_due = True
        if self._is_due and not self._is_writing and now >= self._write_at and self._read_at >= self._failed_at:
            self._is_due = False
            self._write(now)
        self.signals = {}
        if self._unrecorded_since is not None and now >= self._unrecorded_since + SIGNAL_AFTER_S:
            for name in sorted(self._strays & self._entries.keys()):
                self.signals[name] = self._entries[name].stray

    def _bare_report(self) -> NodeReport:
        return NodeReport(
            self._me.instance,
            *self._heading,
            devices=self._devices,
            version=__version__,
            memory_mib=self._memory_mib,
            edition=self._edition if self._may_amend else 0,
            is_virtual=self._is_virtual,
        )

    def _compose(self) -> tuple[NodeReport, bytes]:
        report = replace(self._bare_report(), services=tuple(self._entries.values()))
        count = max(len(self._entries), FEW_SERVICES_MAX)
        entry_bytes = min(ENTRY_BYTES_MAX, (REPORT_BYTES_MAX - HEADING_BYTES) // count)
        if len(data := encode_tersely(report)) <= count * entry_bytes:
            return report, data
        if entry_bytes != self._entry_bytes:
            self._entry_bytes = entry_bytes
            self._short_entries = {}
        for name in self._entries.keys() - self._short_entries.keys():
            self._short_entries[name] = _shortened(self._entries[name], entry_bytes)
        report = replace(report, services=tuple(self._short_entries[name] for name in self._entries))
        return report, encode_tersely(report)

    def _amend(self, names: list[str], now: float) -> bool:
        """Write only the entries of these services. Return False if the whole report must be written."""
        stored = self._stored
        number = self._amendments
        if stored is None or number is None or not (self._may_amend and stored.edition):
            return False
        has_room = number < AMENDMENTS_MIN + self._me.nodeid % AMENDMENTS_MIN
        if not has_room or replace(stored, services=()) != self._bare_report():
            return False
        services = tuple(self._entries[name] for name in names if name in self._entries)
        removed = tuple(name for name in names if name not in self._entries)
        amendment = Amendment(stored.instance, stored.edition, services, removed)
        data = encode_tersely(amendment)
        if len(data) > AMENDMENT_BYTES_MAX:
            return False
        entries = {fitness.name: fitness for fitness in stored.services}
        amendment.apply_to(entries)
        report = replace(stored, services=tuple(entries.values()))
        self._submit(amendment_path(self._me.nodeid, number), data, report, number + 1, now)
        return True

    def _write(self, now: float) -> None:
        names = sorted(self._changed)
        self._changed = set()
        if self._amend(names, now):
            return
        self._edition += 1
        report, data = self._compose()
        if report == self._stored:
            self._unrecorded_since = None
            self._failures = 0
        else:
            self._submit(self._path, data, report, 0, now)

    def _submit(self, path: str, data: bytes, report: NodeReport, amendments: int, now: float) -> None:
        """Write a file after which the stored report is `report`, with this many amendments."""
        pause_s = INVALID_REPORT_S if self._is_invalid else 0.0

        def done(version: int, now: float) -> None:
            self._is_writing = False
            if version:
                self._failures = 0
                self._amendments = amendments
                self._stored, self._unrecorded_since = report, None
                self._written_at, self._write_at = now, now + pause_s
                self._strays = {one.name for one in (*report.services, *self._entries.values()) if one.stray}
            else:
                self._failures += 1
                self._is_due, self._failed_at, self._write_at = True, now, now + RETRY_S

        self._is_writing = True
        self._amendments = None
        if self._unrecorded_since is None:
            self._unrecorded_since = now
        self._host.write(path, data, None, done)
