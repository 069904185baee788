"""A host's use of CPU, memory and disks, as the web UI shows it."""

from collections.abc import Callable, Iterator
from typing import Final

from jinja2 import Environment

from totemd.client.records import HostFacts
from totemd.diagnosis.names import counted
from totemd.record import record

HIGH_PERCENT: Final = 90

_file_size: Final[Callable[..., str]] = Environment().filters["filesizeformat"]


@record
class Gauge:
    """The use of one resource. `kind` is "CPU", "Memory" or "Disk"."""

    kind: str
    percent: float
    detail: str

    @property
    def is_high(self) -> bool:
        """Whether the figure is highlighted."""
        return self.percent >= HIGH_PERCENT


def gauges(host: HostFacts | None) -> Iterator[Gauge]:
    """Yield a gauge for each figure that the host has reported."""
    if host is None:
        return
    yield Gauge("CPU", host.cpu_percent, f"of {counted(host.cpus, 'CPU')}")
    sizes = [("Memory", host.memory_bytes, host.memory_available_bytes, "")]
    sizes += [("Disk", disk.total_bytes, disk.free_bytes, f" for {disk.path}") for disk in host.disks]
    for kind, total, free, place in sizes:
        if total and free is not None:
            detail = f"{_file_size(free, binary=True)} of {_file_size(total, binary=True)} free{place}"
            yield Gauge(kind, 100 * (1 - free / total), detail)
