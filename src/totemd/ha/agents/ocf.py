"""The commands of ha-ocf@NAME.service, which runs the OCF resource agent that /agents/NAME.ocf describes.

/run/ha-ocf/NAME exists from before the agent's start until its stop has succeeded. It holds all that the stop needs,
because the definition may have changed by then, and the store may be down.
"""

import fcntl
import json
import os
import re
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Final, NamedTuple

from totemd.durations import parse_duration
from totemd.errors import OperatorError, printable
from totemd.files.reserved import AGENTS
from totemd.ha import definitions, programs
from totemd.ha.agents import parameters
from totemd.ha.host_files import update
from totemd.host.service_manager import notify_service_manager

OCF_ROOT: Final = Path("/usr/lib/ocf")
RUN: Final = Path("/run/ha-ocf")
TIMES_S: Final = {"start-timeout": 20.0, "stop-timeout": 20.0, "monitor-timeout": 20.0, "monitor-interval": 10.0}
"""The times that a definition may set, and their defaults if the agent advises none."""
TIME_MAX_S: Final = 3600.0
METADATA_S: Final = 20.0

_CHECK_LEVEL: Final = "OCF_CHECK_LEVEL"
_STOPPED: Final = 7
_WORKING: Final = (0, 190)
_ACTIVE: Final = (*_WORKING, 8, 9, 191)
_UNUSABLE: Final = {
    2: "invalid parameter",
    3: "not implemented",
    4: "no permission",
    5: "not installed",
    6: "misconfigured",
}
_STATUSES: Final = {**_UNUSABLE, 7: "not running", 8: "promoted", 9: "failed while promoted", 191: "promoted"}
_WORK_UNPROMOTED: Final = ("heartbeat:db2", "heartbeat:mysql", "heartbeat:pgsql", "heartbeat:SAPInstance")
"""The meta-data does not tell these from agents whose start yields only a replica."""
_SECRET: Final = re.compile(r"passw|passphrase|secret|token|credential|(pass|pwd|key)$", re.IGNORECASE)


class Resource(NamedTuple):
    name: str
    agent: str
    values: dict[str, str]
    times_s: dict[str, float]

    @property
    def program(self) -> Path:
        return OCF_ROOT.joinpath("resource.d", *self.agent.split(":"))

    @property
    def secrets(self) -> list[str]:
        return [value for name, value in self.values.items() if value and _SECRET.search(name)]

    def call(self, action: str, interval_s: float = 0) -> programs.Outcome:
        """Run an action. Agents take a monitor without an interval for a probe."""
        timeout_s = self.times_s.get(f"{action}-timeout", METADATA_S)
        meta = {"name": action, "timeout": round(timeout_s * 1000), "interval": round(interval_s * 1000)}
        environment = {
            # SERVICE_RESULT marks a stop command, which the kill at a deadline spares.
            **{key: value for key, value in os.environ.items() if key.startswith(("TOTEMD_", "SERVICE_RESULT"))},
            **{f"OCF_RESKEY_{key}": value for key, value in self.values.items()},
            **{f"OCF_RESKEY_CRM_meta_{key}": str(value) for key, value in meta.items()},
            "OCF_ROOT": str(OCF_ROOT),
            "OCF_RA_VERSION_MAJOR": "1",
            "OCF_RA_VERSION_MINOR": "1",
            "OCF_RESOURCE_INSTANCE": self.name,
            "OCF_RESOURCE_PROVIDER": self.program.parent.name,
            "OCF_RESOURCE_TYPE": self.program.name,
            "HA_debug": "0",
            "HOME": os.path.expanduser("~root"),
        }
        if _CHECK_LEVEL in self.values:
            level = self.values[_CHECK_LEVEL] if interval_s else "0"
            environment[_CHECK_LEVEL] = environment[f"OCF_RESKEY_{_CHECK_LEVEL}"] = level
        try:
            return programs.run([str(self.program), action], timeout_s, environment)
        except programs.Late as error:
            return programs.Outcome(-signal.SIGKILL, error.output, f"{error}\n")

    def conclude(self, action: str, done: programs.Outcome) -> None:
        """Log an action's output, and raise OperatorError if it has failed."""
        output = done.output + done.errors
        # The last lines of a failed unit's log are published.
        for secret in sorted(self.secrets, key=len, reverse=True):
            output = output.replace(secret, "***")
        sys.stderr.write(output)
        if done.status:
            meaning = _STATUSES.get(done.status, "killed" if done.status < 0 else "error")
            raise OperatorError(f"the {action} of {self.name} failed with status {done.status} ({meaning})")


def path_of(name: str) -> str:
    return f"{AGENTS}/{name}.ocf"


@lru_cache(64)
def _metadata(agent: str, _changed_at: int) -> parameters.Metadata:
    return parameters.Metadata(agent, Resource("meta-data", agent, {}, {}).call("meta-data").output)


def parse(name: str, text: str) -> Resource:
    """Check a definition against its agent's meta-data. Raises OperatorError."""
    path = path_of(name)
    agent, values = parameters.parse(path, text)
    if not (match := re.fullmatch(r"(?:ocf::?)?(\w[\w.-]*:\w[\w.-]*)", agent)):
        raise OperatorError(f"{path}: the first line must be PROVIDER:TYPE, such as heartbeat:IPaddr2")
    resource = Resource(name, agent := match[1], values, {})
    if not os.path.isfile(resource.program):
        raise OperatorError(
            f"{path}: {resource.program} is not installed; most agents are in the package resource-agents"
        )
    metadata = _metadata(agent, resource.program.stat().st_ctime_ns)
    if "promote" in metadata.actions and agent not in _WORK_UNPROMOTED:
        raise OperatorError(f"{path}: {agent} needs a promoted role, which ha-ocf@ does not support")
    for key, default_s in TIMES_S.items():
        action, _, attribute = key.partition("-")
        advised_s = min(parse_duration(metadata.actions.get(action, {}).get(attribute, "")) or 0, TIME_MAX_S)
        resource.times_s[key] = (parse_duration(values.pop(key)) or 0) if key in values else advised_s or default_s
        if not 0 < resource.times_s[key] <= TIME_MAX_S:
            raise OperatorError(f"{path}: {key} must be a time of up to 1h, such as 30s")
    metadata.check(path, {key: value for key, value in values.items() if key != _CHECK_LEVEL})
    return resource


def read(name: str, wait_s: float = 0) -> Resource:
    """Return a checked definition from the shared files. Raises OperatorError."""
    _check_name(name)
    resource = parse(name, definitions.read(path_of(name), wait_s=wait_s, check=definitions.check_author))
    if resource.secrets:
        definitions.read(path_of(name), wait_s=wait_s, is_secret=True)
    return resource


def _check_name(name: str) -> None:
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,99}", name):
        raise OperatorError(
            f"'{printable(name)}' cannot name a resource: use up to 100 letters, digits, '.', '-' and '_'"
        )


def _recorded(name: str) -> Resource | None:
    with suppress(FileNotFoundError):
        return Resource(*json.loads((RUN / name).read_bytes()))
    return None


@contextmanager
def _locked(name: str, flags: int = 0) -> Iterator[None]:
    """Agents expect one action at a time."""
    _check_name(name)
    RUN.mkdir(0o700, exist_ok=True)
    with (RUN / f".{name}.lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX | flags)
        yield


def remains(name: str) -> str:
    """Describe a resource whose stop has yet to succeed, or return ""."""
    advice = f"if its stop fails, see `journalctl -t ha-ocf`, or end it by hand and run: rm {RUN / name}"
    return f"the resource {name} is still active; {advice}" if (RUN / name).is_file() else ""


def probe(name: str, adopts: bool) -> bool:
    """Return whether the agent reports a resource that we have not started. If `adopts`, it then `remains`.

    Without `adopts`, raise Unsafe if the agent cannot tell, or must not be asked.
    """
    try:
        with _locked(name, fcntl.LOCK_NB):
            if remains(name):
                return False
            resource = read(name)
            status = resource.call("monitor").status
            if adopts and status in _ACTIVE:
                update(RUN / name, json.dumps(resource))
    except definitions.StoreUnavailable:
        raise
    except (BlockingIOError, OperatorError) as error:
        if isinstance(error, definitions.Unsafe) and not adopts:
            raise
        return False
    # Many agents are unusable on a standby, which lacks the service's disk.
    if not adopts and status not in (*_ACTIVE, _STOPPED, *_UNUSABLE):
        raise definitions.Unsafe(
            f"{name} may be active, because its monitor fails with status {status}: stop it by hand"
        )
    return status in _ACTIVE


def run(name: str) -> None:
    """Start and monitor a resource, and stop it at SIGTERM.

    After a failure, the stop is left to the runner, which first stops the units that use the resource.
    """
    definitions.require_service("ocf", name)
    signals = SimpleQueue[int]()
    signal.signal(signal.SIGTERM, lambda number, _: signals.put(number))
    with _locked(name):
        resource = read(name, definitions.STORE_WAIT_S)
        if _recorded(name) != resource:
            _stop(name)
        # With such a fault the stop would fail too, and each node in turn would be fenced.
        if (found := resource.call("monitor")).status in _UNUSABLE:
            resource.conclude("probe", found)
        if signals.empty():
            update(RUN / name, json.dumps(resource))
            (RUN / f".{name}.service").write_text(os.environ["TOTEMD_SERVICE"])
            if found.status not in (*_WORKING, _STOPPED):
                resource.conclude("stop", resource.call("stop"))
            if found.status not in _WORKING:
                resource.conclude("start", resource.call("start"))
            _monitor(resource, signals)
        _stop(name)


def _monitor(resource: Resource, signals: SimpleQueue[int]) -> None:
    interval_s = resource.times_s["monitor-interval"]
    while signals.empty():
        if (found := resource.call("monitor", interval_s)).status not in _WORKING:
            resource.conclude("monitor", found)
        notify_service_manager("READY=1", f"STATUS={'degraded' if found.status else 'running'}")
        with suppress(Empty):
            signals.put(signals.get(timeout=interval_s))


def wait_for_users(name: str) -> None:
    """Let the service's later resources stop first. A kill ends all units at once, and systemd orders only jobs."""
    with suppress(FileNotFoundError):
        own = RUN / f".{name}.service"
        for other in RUN.glob(".*.service"):
            is_later = other.stat().st_mtime_ns > own.stat().st_mtime_ns and other.read_text() == own.read_text()
            if is_later and (user := _recorded(other.stem[1:])):
                deadline = time.monotonic() + user.times_s["stop-timeout"]
                while remains(user.name) and time.monotonic() < deadline:
                    time.sleep(0.05)


def stop(name: str) -> None:
    """Stop a resource, if it may be active."""
    with _locked(name):
        _stop(name)


def _stop(name: str) -> None:
    if resource := _recorded(name):
        resource.conclude("stop", resource.call("stop"))
        (RUN / name).unlink(missing_ok=True)
