"""Checks beyond the history's properties.

Logs have no tracebacks, memory and file descriptors do not leak, and daemons exit only when and how they are told to.
"""

import signal
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from statistics import median, median_high

from totemd_chaos.ring import ChaosRing
from totemd_lab.judges.recordings import DaemonRun, Sample
from totemd_lab.namespaces import NamespaceNode

MEBIBYTE = 1024 * 1024

WARM_UP_S = 20.0
"""The time after startup in which a daemon loads code, fills its windows and allocates its buffers."""

FOLLOWED_S = 40.0
"""Memory growth is checked only for daemons that ran this long after the warm-up."""

RSS_GROWTH_MAX_BYTES = 12 * MEBIBYTE
"""Allowed growth between the medians of the first and last quarters of the observed period."""

RSS_MAX_BYTES = 256 * MEBIBYTE

DESCRIPTORS_GROWTH_MAX = 8
"""Allowed growth over the first quarter's median: guest clients and status queries come and go."""


@dataclass(frozen=True)
class Complaint:
    """A failed check."""

    property: str
    text: str


@dataclass(frozen=True)
class Usage:
    """The resource usage of one long-lived daemon."""

    node: int
    seconds: float
    rss_first_bytes: int
    rss_last_bytes: int
    rss_max_bytes: int
    descriptors_first: int
    descriptors_max: int
    cpu_share: float
    rss_by_minute_bytes: tuple[int, ...]
    """Resident memory at the end of each minute of uptime."""


def usage_of(run: DaemonRun) -> Usage | None:
    """Return a daemon's resource usage, or None if it did not run long enough."""
    samples = [sample for sample in run.samples if sample.time >= run.started + WARM_UP_S]
    if len(samples) < 4 or samples[-1].time - samples[0].time < FOLLOWED_S:
        return None
    quarter = max(1, len(samples) // 4)
    first, last = samples[:quarter], samples[-quarter:]
    seconds = samples[-1].time - samples[0].time
    return Usage(
        run.node,
        round(run.samples[-1].time - run.started, 1),
        _rss(first),
        _rss(last),
        max(sample.rss_bytes for sample in run.samples),
        int(median(sample.descriptors for sample in first)),
        max(sample.descriptors for sample in samples),
        round((samples[-1].cpu_s - samples[0].cpu_s) / seconds, 3),
        tuple(_rss(minute) for minute in _minutes(run)),
    )


def _minutes(run: DaemonRun) -> Iterator[list[Sample]]:
    """The samples from the last ten seconds of each minute of uptime."""
    for minute in range(1, int((run.samples[-1].time - run.started) / 60) + 1):
        end = run.started + 60 * minute
        if found := [sample for sample in run.samples if end - 10 <= sample.time <= end]:
            yield found


def _rss(samples: list[Sample]) -> int:
    return int(median(sample.rss_bytes for sample in samples))


def resource_faults(runs: Iterable[DaemonRun]) -> Iterator[Complaint]:
    """Check the totemd daemons for memory and file descriptor leaks."""
    daemons = [run for run in runs if run.kind == "T"]
    # On a busy machine, a daemon may still lack its clients after the warm-up. The others show what they cost.
    counts = [usage.descriptors_first for run in daemons if (usage := usage_of(run))]
    usual_descriptors = median_high(counts or [0])
    for run in daemons:
        highest = max((sample.rss_bytes for sample in run.samples), default=0)
        if highest > RSS_MAX_BYTES:
            yield Complaint("memory", f"node {run.node} occupied {highest / MEBIBYTE:.0f} MiB")
        usage = usage_of(run)
        if usage is None:
            continue
        growth = usage.rss_last_bytes - usage.rss_first_bytes
        if growth > RSS_GROWTH_MAX_BYTES:
            text = f"node {run.node} grew by {growth / MEBIBYTE:.1f} MiB in {usage.seconds:.0f} s"
            yield Complaint("memory", text)
        expected = max(usage.descriptors_first, usual_descriptors)
        if usage.descriptors_max - expected > DESCRIPTORS_GROWTH_MAX:
            text = f"node {run.node} had {usage.descriptors_max} descriptors open instead of {expected}"
            yield Complaint("descriptors", text)


def exit_faults(runs: Iterable[DaemonRun]) -> Iterator[Complaint]:
    """Check how the totemd daemons exited."""
    for run in runs:
        if run.kind != "T" or run.ended is None:
            continue
        killed = signal.SIGKILL in run.asked and run.status == -signal.SIGKILL
        stopped = signal.SIGTERM in run.asked and (run.status == 0 or (run.status == -signal.SIGTERM and not run.began))
        if not killed and not stopped:
            asked = ", ".join(signal.Signals(number).name for number in run.asked) or "nothing"
            yield Complaint("exit status", f"node {run.node} (pid {run.pid}) ended with {run.status} after {asked}")


def own_ends(runs: Iterable[DaemonRun]) -> int:
    """Count unrequested exits of corosync daemons, which are not totemd failures."""
    return sum(run.kind == "C" and run.ended is not None and not run.asked for run in runs)


def log_faults(ring: ChaosRing) -> Iterator[Complaint]:
    """Report tracebacks in totemd's logs, and any errors from the recorders."""
    for node in ring.lab.of_kind("T"):
        yield from _tracebacks(node)
    for node in ring.lab.nodes:
        complaints = node.directory / "recorder.log"
        if complaints.exists() and (text := complaints.read_text()):
            yield Complaint("recorder", f"the recorder of node {node.nodeid}: {text[-1500:]}")


def _tracebacks(node: NamespaceNode) -> Iterator[Complaint]:
    text = node.log_text(whole=True)
    for word in ("Traceback", "AssertionError", "Exception ignored", "ResourceWarning"):
        if (place := text.find(word)) >= 0:
            yield Complaint("traceback", f"node {node.nodeid} logged: {text[place : place + 3000]}")
            return
