"""Soak test: does the resident memory of real daemons stay flat under churn?

    python bench/soak.py [--seconds 3600] [--ring knet] [--json FILE]        # root

Five daemons run in network namespaces, each with a client that sends two messages a second (16 bytes to 300 kB). One
disturbance follows another, drawn from the seed: a clean restart, a kill, a cut, a sick node (loss, delay, flapping,
MTU black hole, stolen address), or a burst of clients that connect, subscribe, send and disconnect. Only nodes 4 and 5
are restarted, so nodes 1 to 3 run from beginning to end. The script does not wait for a quarantined node to return.

VmRSS is sampled after each disturbance. The slope is a least-squares fit over the second half of the run, for the
daemons that were never restarted. The exit status is 1 if a slope exceeds --slope-max, a daemon ends by itself, or the
ring is not whole again after the last disturbance. Bounded buffers (history, flight recorder) fill during the first
part of a run, so a short run shows growth that is no leak.
"""

import json
import os
import random
import secrets
import statistics
import sys
import tempfile
import time
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final

from bench_script import parser_for
from totemd.client.errors import TotemdClientError
from totemd_lab import faults
from totemd_lab.clients import connect
from totemd_lab.namespaces import NamespaceNode
from totemd_sick import sickness
from totemd_sick.cluster import RINGS, RecordedRing, Setup, running_cluster

NODES: Final = 5
RESTARTED: Final = (4, 5)
DISTURBANCES: Final = ("restart", "kill", "cut", "sick", "clients")
CLIENTS_PER_BURST: Final = 20
MEGABYTE: Final = 1e6

RECOVERY_MAX_S: Final = 360.0
"""The longest quarantine and a probation."""


@dataclass
class Report:
    """The measurements of a run."""

    seed: str
    disturbances: dict[str, int] = field(default_factory=lambda: dict.fromkeys(DISTURBANCES, 0))
    minutes: list[float] = field(default_factory=list)
    """The time of each sample."""
    rss_mb: dict[int, list[float]] = field(default_factory=dict)
    slope_mb_per_minute: dict[int, float] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)


def disturb(cluster: RecordedRing, kind: str, source: random.Random) -> None:
    """Apply one disturbance and heal it."""
    node = cluster.node(source.choice(RESTARTED) if kind in ("restart", "kill") else source.randint(1, NODES))
    if kind in ("restart", "kill"):
        if kind == "restart":
            node.stop()
        node.kill()
        time.sleep(source.uniform(0.0, 2.0))
        node.start()
    elif kind == "cut":
        with faults.silenced(cluster, [node]):
            time.sleep(source.uniform(0.2, 4.0))
    elif kind == "sick":
        with sickness.draw(source.choice(sickness.KINDS), source.random(), source).applied(cluster, node.nodeid):
            time.sleep(source.uniform(2.0, 8.0))
    else:
        visit(node)


def visit(node: NamespaceNode) -> None:
    """Connect short-lived clients. Half of them disconnect without leaving their group."""
    # The daemon may be starting, or between two rings.
    with suppress(TotemdClientError):
        for number in range(CLIENTS_PER_BURST):
            with connect(node) as client:
                client.track()
                client.status()
                group = client.join(f"visit-{secrets.token_hex(4)}", timeout_s=2.0)
                group.multicast(bytes(1000), timeout_s=2.0)
                if number % 2:
                    group.close()


def churn(cluster: RecordedRing, report: Report, seconds: float, pause_s: float) -> None:
    """Disturb the cluster and sample its memory until the time is over or a daemon has ended."""
    source, began, printed = random.Random(report.seed), time.monotonic(), -1
    while time.monotonic() < began + seconds:
        kind = source.choice(DISTURBANCES)
        disturb(cluster, kind, source)
        report.disturbances[kind] += 1
        time.sleep(pause_s)
        if ended := [node.nodeid for node in cluster.nodes if not node.running()]:
            report.failures.append(f"daemons {ended} ended by themselves:\n{cluster.describe()}")
            return
        minutes = (time.monotonic() - began) / 60
        report.minutes.append(round(minutes, 3))
        for node in cluster.nodes:
            report.rss_mb.setdefault(node.nodeid, []).append(node.rss_bytes() / MEGABYTE)
        if int(minutes) > printed:
            printed = int(minutes)
            print(f"{printed:6}", *(f"{samples[-1]:7.2f}" for samples in report.rss_mb.values()), flush=True)
    if cluster.wait_working(RECOVERY_MAX_S) is None:
        report.failures.append(f"the ring did not recover:\n{cluster.describe()}")


def fit_slopes(report: Report, slope_max: float) -> None:
    """Add the slopes of the second half to the report, and a failure for each that is too steep."""
    half = sum(minutes < report.minutes[-1] / 2 for minutes in report.minutes)
    if len(report.minutes) - half < 2:
        report.failures.append("too few samples for a slope: increase --seconds")
        return
    for nodeid, samples in report.rss_mb.items():
        if nodeid not in RESTARTED:
            slope = statistics.linear_regression(report.minutes[half:], samples[half:]).slope
            report.slope_mb_per_minute[nodeid] = round(slope, 4)
            print(f"node {nodeid}: {samples[0]:.1f} to {samples[-1]:.1f} MB, {slope:+.3f} MB/min in the second half")
            if slope > slope_max:
                report.failures.append(f"node {nodeid} grows by more than {slope_max} MB/min")


def main() -> int:
    parser = parser_for(__doc__)
    parser.add_argument("--seconds", type=float, default=3600.0, help="duration of the churn (default: 3600)")
    parser.add_argument("--ring", choices=RINGS, default="knet", help="default: knet")
    parser.add_argument("--pause", type=float, default=4.0, help="seconds between disturbances (default: 4)")
    parser.add_argument("--slope-max", type=float, default=0.05, help="allowed growth in MB/min (default: 0.05)")
    parser.add_argument("--seed", default=secrets.token_hex(4), help="default: a new one, which is printed")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write all samples and the result to this file")
    options = parser.parse_args()
    if options.seconds <= 0 or options.pause < 0:
        parser.error("--seconds must be positive, and --pause must not be negative")
    if os.geteuid() != 0:
        parser.error("network namespaces need root")
    report = Report(options.seed)
    print(f"seed {options.seed}; resident memory in MB\nminute", *(f" node {n + 1}" for n in range(NODES)), flush=True)
    with (
        tempfile.TemporaryDirectory(prefix="totemd-soak-") as directory,
        running_cluster(Path(directory), Setup(options.ring, NODES, rate_per_s=2.0, heavy=True)) as cluster,
    ):
        churn(cluster, report, options.seconds, options.pause)
    fit_slopes(report, options.slope_max)
    print("disturbances:", ", ".join(f"{count} {kind}" for kind, count in report.disturbances.items()))
    for failure in report.failures:
        print(f"FAILED: {failure}")
    if options.json:
        options.json.write_text(json.dumps(asdict(report)) + "\n")
    return 1 if report.failures else 0


if __name__ == "__main__":
    sys.exit(main())
