"""Measurements on a healthy cluster: false alarms, and the CPU time that the checks cost the daemon."""

import json
import signal
import statistics
import time
from collections import Counter
from pathlib import Path
from typing import Any, Final

from totemd.client import blocking
from totemd_incidents.plan import Run
from totemd_incidents.stage import TOTEMCTL, Stage, require, staged
from totemd_lab import proc
from totemd_lab.places import LabError

CLUSTER: Final = Run(0, "managed", size=3, observer=1, silence_ms=5000)

PHASE_S: Final = 30
"""The period of totemd-metrics.timer, so that each phase with checks contains one export."""
COST_PERCENT_MAX: Final = 3.0


def _start_monitored(stage: Stage, interval_s: float) -> Path:
    """Start the cluster, with health samples and the alert service on each node. Return the file of alerts."""
    stage.start()
    stage.observe(list(stage.nodes), traffic=False, interval_s=interval_s)
    alerts, handlers = stage.directory / "alerts", stage.directory / "alerts.d"
    alerts.touch()
    handlers.mkdir(0o755)
    (handlers / "record").write_text('#!/bin/sh\ncat >>"$(dirname "$0")/../alerts"\n')
    (handlers / "record").chmod(0o755)
    for nodeid, node in stage.nodes.items():
        options = ["--here", f"--directory={handlers}", f"--state-dir={node.directory}"]
        stage.spawn(nodeid, "alerts", *TOTEMCTL, "alerts", "follow", *options)
    return alerts


def _require_services(stage: Stage) -> None:
    for nodeid, services in stage.services.items():
        for name, process in services.items():
            if not process.running():
                raise LabError(f"{name} on node {nodeid} has exited:\n{process.output.read_text()[-2000:]}")


def idle(minutes: float, interval_s: float, keep: Path | None) -> dict[str, Any]:
    """Watch an idle cluster. It passes if every verdict is OK and no alert is sent."""
    with staged(CLUSTER, keep) as stage:
        alerts = _start_monitored(stage, interval_s)
        began = time.monotonic()
        time.sleep(60 * minutes)
        _require_services(stage)
        samples = [each for nodeid in stage.nodes for each in stage.records(nodeid) if each["began"] > began]
        sent = alerts.read_text()
        # The absence of alerts proves nothing unless a real outage raises one.
        stage.nodes[3].kill()
        require(lambda: alerts.read_text() != sent, "a crash raises an alert")
    not_ok = Counter(each["summary"] for each in samples if each["verdict"] != "ok")
    return {
        "minutes": minutes,
        "samples": len(samples),
        "not_ok": dict(not_ok),
        "alerts": [json.loads(line)["sentence"] for line in sent.splitlines()],
        "passed": bool(samples) and not not_ok and not sent,
    }


def cost(pairs: int, rate_per_s: int, interval_s: float, keep: Path | None) -> dict[str, Any]:
    """Compare the daemons' CPU time per message in alternating phases with and without monitoring.

    Monitoring is the alert service, the metrics export and `totemctl health`, on every node. Measurements that the
    daemon always takes are part of both phases.
    """
    used_us: dict[bool, list[float]] = {False: [], True: []}
    with staged(CLUSTER, keep) as stage:
        _start_monitored(stage, interval_s)
        group = stage.cleanup.enter_context(blocking.connect(stage.nodes[1].socket)).join("cost")
        group.next_event(20.0)
        _send(group, 5 * rate_per_s, rate_per_s)
        for pair in range(pairs):
            # Alternating the order cancels drift in the host's speed.
            for monitored in (True, False) if pair % 2 else (False, True):
                used_us[monitored].append(_phase_us(stage, group, rate_per_s, monitored=monitored))
        _require_services(stage)
    percents = [100 * (on / off - 1) for off, on in zip(used_us[False], used_us[True], strict=True)]
    return {
        "messages_per_s": rate_per_s,
        "health_interval_s": interval_s,
        "us_per_message_without": [round(each, 1) for each in used_us[False]],
        "us_per_message_with": [round(each, 1) for each in used_us[True]],
        "cost_percent": round(statistics.mean(percents), 2),
        "standard_error_percent": round(statistics.stdev(percents) / pairs**0.5, 2) if pairs > 1 else None,
        "passed": statistics.mean(percents) <= COST_PERCENT_MAX,
    }


def _phase_us(stage: Stage, group: blocking.BlockingGroup, rate_per_s: int, *, monitored: bool) -> float:
    """Send messages for one phase, and return the CPU time per message and daemon."""
    before_ns = _cpu_ns(stage)
    for nodeid, node in stage.nodes.items():
        for name in ("alerts", "observer"):
            stage.services[nodeid][name].signal(signal.SIGCONT if monitored else signal.SIGSTOP)
        if monitored:
            stage.spawn(nodeid, "metrics", *TOTEMCTL, "stats", "--textfile", str(node.directory / "totemd.prom"))
    count = PHASE_S * rate_per_s
    _send(group, count, rate_per_s)
    if monitored and any(services.pop("metrics").wait(20.0) for services in stage.services.values()):
        raise LabError("the metrics export failed")
    return (_cpu_ns(stage) - before_ns) / 1000 / count / len(stage.nodes)


def _send(group: blocking.BlockingGroup, count: int, rate_per_s: int) -> None:
    began = time.monotonic()
    for number in range(count):
        time.sleep(max(0.0, began + number / rate_per_s - time.monotonic()))
        group.multicast(bytes(100))
        if group.next_event(20.0) is None:
            raise LabError("a message was not delivered")


def _cpu_ns(stage: Stage) -> int:
    return sum(proc.cpu_ns(node.pid) for node in stage.nodes.values())
