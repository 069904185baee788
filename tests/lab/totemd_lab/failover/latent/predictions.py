"""What totemd's commands say in JSON. Nothing here comes from totemd's code, and no sentence is read."""

import json
from dataclasses import dataclass
from typing import Any

from totemd_lab.booted import NAMES, BootedNode
from totemd_lab.judges.services import Violation

USAGE_ERROR = 64
SHORT_NOW = "service_failover.overcommitted"
_ABOUT_LOAD = ("latency", "daemon_warnings", "ring_stability")
"""Checks that fail on a busy machine, or after several power cuts."""
_FAILED_JOB = "service_work.job"
"""It outlasts the fault that has interrupted a run, and predicts nothing."""


def ask(host: BootedNode, command: str) -> tuple[int, dict[str, Any]]:
    """Return a command's exit status and its JSON, which is empty if there is none."""
    done = host.ctl(*command.split(), "--json", check=None)
    return done.returncode, json.loads(done.stdout or "{}")


def node_name(nodeid: int | None) -> str:
    return NAMES[nodeid - 1] if nodeid else ""


@dataclass(frozen=True)
class Reading:
    """The output of `service status` and `health`."""

    services: dict[str, Any]
    problems: list[dict[str, Any]]
    """The results of health checks that have failed or are unknown."""

    @classmethod
    def of(cls, host: BootedNode) -> Reading:
        services = ask(host, "service status")[1].get("services", ())
        checks = ask(host, "health")[1]["checks"]
        problems = [one for one in checks if one["result"] in ("failed", "unknown") and one["id"] not in _ABOUT_LOAD]
        problems = [one for one in problems if one.get("code") != _FAILED_JOB]
        return cls({service["name"]: service for service in services}, problems)

    def state(self, service: str) -> str:
        return self.services.get(service, {}).get("state", "unknown")

    def owner(self, service: str) -> str:
        return self.services.get(service, {}).get("node") or ""

    def nodes(self, service: str) -> list[dict[str, Any]]:
        return self.services.get(service, {}).get("nodes", [])

    def ready(self, service: str) -> list[str]:
        return [node["name"] for node in self.nodes(service) if node["ready"]]

    def promises_takeover(self, service: str) -> bool:
        return self.state(service) == "running" and not self.services[service]["no_takeover"]

    def results(self, check: str, service: str) -> set[str]:
        """Return how a check has not passed for a service: "failed", "unknown", both or neither."""
        about = (one for one in self.problems if one["id"] == check)
        return {one["result"] for one in about if _service_of(one) in ("", service)}

    def short_of_memory(self) -> set[str]:
        """Return the nodes whose present services do not fit."""
        return {node_name(nodeid) for one in self.problems if one.get("code") == SHORT_NOW for nodeid in one["nodes"]}

    def outline(self) -> dict[str, object]:
        """Return the predictions without their texts."""
        outline: dict[str, object] = {"health": sorted({one["id"] for one in self.problems})}
        for name in self.services:
            takeover = "takeover" if self.promises_takeover(name) else "no takeover"
            outline[name] = f"{self.state(name)} on {self.owner(name)}, {takeover}, ready: {self.ready(name)}"
        return outline

    def __str__(self) -> str:
        lines = [str(self.outline())]
        for name, service in self.services.items():
            problems = {node["name"]: node["problem"] for node in service["nodes"] if node["problem"]}
            lines.append(f"{name}: {service['reason']}; {service['no_takeover']}; {problems}")
        lines += [f"{one['result']} {one['id']} {one['subject']}: {one['evidence']}" for one in self.problems]
        return "\n    ".join(lines)


def _service_of(result: dict[str, Any]) -> str:
    kind, _, name = result["subject"].partition(":")
    return name if kind == "service" else ""


@dataclass(frozen=True)
class Forecast:
    """What a drain or its dry run expects."""

    destinations: dict[str, str]
    """Of the services that will work on another node."""
    doomed: set[str]
    """The services that will not work afterwards."""
    overcommitted: set[str]
    has_quorum: bool = True
    has_files: bool = True

    @classmethod
    def of(cls, output: dict[str, Any]) -> Forecast:
        forecast = output["forecast"]
        services = forecast["services"]
        return cls(
            {one["name"]: node_name(one["nodeid"]) for one in services if one["outcome"] == "moves"},
            {one["name"] for one in services if one["outcome"] in ("down", "last_resort")},
            {node_name(node["nodeid"]) for node in forecast["memory"]},
            forecast["quorum"]["kept"],
            forecast["files"]["writable"],
        )


def drain(host: BootedNode, node: str, options: str) -> Forecast | None:
    """Run `node drain`. Return None if it is refused."""
    status, output = ask(host, f"node drain {node} {options}")
    return None if status else Forecast.of(output)


def failure(host: BootedNode, node: str) -> Forecast | None:
    """Ask what happens if a node fails. Return None for a release that lacks the option."""
    status, output = ask(host, f"node drain {node} --dry-run --as-failure")
    if status == USAGE_ERROR:
        return None
    if status:
        raise Violation("command failed", f"no forecast for {node}: status {status}: {output}")
    return Forecast.of(output)
