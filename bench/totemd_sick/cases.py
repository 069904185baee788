"""The three kinds of case. Each plays a fault on a new ring and checks what the clients saw."""

import signal
import time
from abc import ABC, abstractmethod
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from totemd_lab.clients import connect
from totemd_lab.faults import port_rejected, silenced
from totemd_lab.judges.quorum import Trace, overlap_s
from totemd_lab.places import SLOWNESS, LabError
from totemd_sick.cluster import RecordedRing, Setup, running_cluster
from totemd_sick.sickness import Sickness
from totemd_sick.traces import timely_share

SPLITS: Final = ("firewall", "restart", "restart-both", "pause")

GRACE_S: Final = 15.0
"""Time from the start of a fault until messages must be timely again."""
TIMELY_SHARE_MIN: Final = 0.95
FLUSH_S: Final = 1.0
"""Time for the clients to flush their recordings."""


@dataclass(frozen=True)
class Limits:
    """The requirements that depend on how promptly daemons and clients are scheduled."""

    deadline_s: float = 1.0
    """Deadline for a message to reach all healthy nodes."""
    overlap_s: float = 0.0
    return_margin_s: float = 30.0
    """A healed node must be back within the duration of its fault plus this. Quarantine waits that double from 5 s
    cannot exceed that duration by more than 10 s; the rest is for probation and ring formation."""


@dataclass
class Result:
    """The figures of one case, and the requirements that it missed."""

    figures: dict[str, float | None] = field(default_factory=dict)
    missed: list[str] = field(default_factory=list)

    def require(self, name: str, value: float | None, met: bool) -> None:
        """Record a figure that has a requirement."""
        self.figures[name] = None if value is None else round(value, 3)
        if not met:
            self.missed.append(name)

    def require_zero(self, name: str, count: int) -> None:
        self.require(name, count, count == 0)


@dataclass(frozen=True)
class Case(ABC):
    """A ring configuration and its faulty node."""

    setup: Setup
    victim: int

    @property
    @abstractmethod
    def fault(self) -> str:
        """A description of the fault."""

    @abstractmethod
    def _play(self, cluster: RecordedRing, limits: Limits, result: Result) -> None:
        """Apply the fault and record the figures of this kind of case."""

    def run(self, directory: Path, limits: Limits) -> Result:
        """Play the case. Logs and recordings stay in `directory`. Raises LabError if the case cannot be set up."""
        result = Result()
        with running_cluster(directory, self.setup) as cluster:
            began = time.monotonic()
            self._play(cluster, limits, result)
            traces = cluster.traces()
            overlap = overlap_s(traces, time.monotonic())
            result.require("overlap_s", overlap, overlap <= limits.overlap_s)
            result.require_zero("daemons_ended", self.setup.nodes - len(cluster.running()))
            for node in cluster.totemds:
                if not node.running():
                    result.figures[f"exit_status_{node.nodeid}"] = node.wait_end(1.0)
            result.figures["rings"] = len({ring for trace in traces.values() for ring in trace.rings_since(began)})
        return result


def _heal(cluster: RecordedRing, timeout_s: float, result: Result) -> dict[int, Trace]:
    """Require that the ring recovers by itself; return the complete traces."""
    back_s = cluster.wait_working(timeout_s)
    result.require("back_s", back_s, back_s is not None)
    time.sleep(FLUSH_S)
    return cluster.traces()


@dataclass(frozen=True)
class SickNode(Case):
    """One node is sick for `seconds`, then healed. The others must not be harmed at any time."""

    sickness: Sickness
    seconds: float = 30.0

    @property
    def fault(self) -> str:
        return self.sickness.description

    def _play(self, cluster: RecordedRing, limits: Limits, result: Result) -> None:
        began = time.monotonic()
        with self.sickness.applied(cluster, self.victim):
            time.sleep(self.seconds)
            healed = time.monotonic()
        healthy = _heal(cluster, self.seconds + limits.return_margin_s, result)
        del healthy[self.victim]
        result.require_zero("quorum_losses", sum(trace.quorum_losses(began) for trace in healthy.values()))
        rings = {ring for trace in healthy.values() for ring in trace.rings_since(began)}
        result.require_zero("exclusions", sum(not ring.members.issuperset(healthy) for ring in rings))
        window = healed - self.seconds + GRACE_S, healed - limits.deadline_s
        share = timely_share(healthy, *window, limits.deadline_s, self.setup.rate_per_s)
        result.require("timely_share", share, share >= TIMELY_SHARE_MIN)


@dataclass(frozen=True)
class Outage(Case):
    """The victim, or the whole switch, is silent for less than the token timeout. Nothing may change."""

    whole_switch: bool
    seconds: float = 20.0

    @property
    def fault(self) -> str:
        return f"{'switch' if self.whole_switch else 'node'} silent for {self.seconds:g} s, token {self.setup.token_ms}"

    def _play(self, cluster: RecordedRing, limits: Limits, result: Result) -> None:
        began = time.monotonic()
        with silenced(cluster, cluster.nodes if self.whole_switch else [cluster.node(self.victim)]):
            time.sleep(self.seconds)
        traces = _heal(cluster, self.seconds + limits.return_margin_s, result).values()
        result.require_zero("quorum_losses", sum(trace.quorum_losses(began) for trace in traces))
        result.require_zero("membership_changes", max(len(trace.rings_since(began)) for trace in traces))


@dataclass(frozen=True)
class Split(Case):
    """Of three nodes, the victim still counts on a vote that the other two want to use without it.

    firewall      the victim rejects the ring's port inbound and drops it outbound
    restart       the victim's only partner is killed and restarts on the other side of a partition
    restart-both  the victim is cut off, and both other nodes restart cleanly
    pause         the victim's only partner announces a pause, then reaches the other side of a partition instead
    """

    variant: str
    pause_s: int = 30

    @property
    def fault(self) -> str:
        pause = f" {self.pause_s} s" if self.variant == "pause" else ""
        return f"{self.variant}{pause}, silence {self.setup.silence_ms}"

    def _play(self, cluster: RecordedRing, limits: Limits, result: Result) -> None:
        victim = cluster.node(self.victim)
        partner, third = others = [node for node in cluster.totemds if node is not victim]
        # A slow start would outlast the victim's claim, and so hide an overlap.
        for node in {"restart": [partner], "restart-both": others}.get(self.variant, []):
            node.prepare_start()
        if self.variant in ("restart", "pause"):
            cluster.partition([victim, partner], [third])
            if not cluster.wait_quorum({victim.nodeid, partner.nodeid}, 20.0):
                raise LabError(f"the first partition did not settle:\n{cluster.describe()}")
        if self.variant == "pause":
            with connect(partner) as client:
                client.pause(self.pause_s)
        began = time.monotonic()
        if self.variant == "firewall":
            cluster.hold(port_rejected(victim, cluster.settings.port))
        else:
            cluster.partition([victim], others)
        if self.variant == "restart":
            partner.kill()
            partner.start()
        elif self.variant == "restart-both":
            for node in others:
                node.signal(signal.SIGTERM)
            for node in others:
                node.wait_end(20.0)
                node.start()
        timeout_s = (self.pause_s + limits.return_margin_s) / SLOWNESS
        settled = cluster.wait_quorum({node.nodeid for node in others}, timeout_s)
        result.require("settled_s", time.monotonic() - began if settled else None, settled)
        time.sleep(FLUSH_S)
