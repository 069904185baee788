"""Reads /agents/NAME.ocf, and calls the OCF resource agent that it describes."""

import os
import re
import shutil
import signal
import sys
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

from totemd.client._files import Files
from totemd.client.files import FileEntry
from totemd.durations import parse_duration
from totemd.errors import OperatorError, printable
from totemd.files.reserved import AGENTS
from totemd.ha import definitions, programs
from totemd.ha.agents import masking, parameters
from totemd.ha.agents.traits import TRAITS, Traits
from totemd.ha.agents.verdicts import MEANINGS, UNIMPLEMENTED

OCF_ROOT: Final = Path("/usr/lib/ocf")
TIMES_S: Final = {"start-timeout": 20.0, "stop-timeout": 20.0, "monitor-timeout": 20.0, "monitor-interval": 10.0}
"""The times that a definition may set, and their defaults if the agent advises none."""
TIME_MAX_S: Final = 3600.0
METADATA_S: Final = 20.0
REASON_LENGTH_MAX: Final = 200
VALIDATE: Final = "validate-all"

_CHECK_LEVEL: Final = "OCF_CHECK_LEVEL"
_HOST_LEVEL: Final = "10"
"""Makes validate-all examine the host too, and not just the parameters."""
_UNDECLARED: Final = (_CHECK_LEVEL, "trace_ra", "trace_dir")
"""All agents take these, but their meta-data does not say so."""
_EXIT_REASON: Final = re.compile(r"ocf-exit-reason:(.+)")
_LOGGED_ERROR: Final = re.compile(r"ERROR: (.+)")


class Resource(NamedTuple):
    name: str
    agent: str
    values: dict[str, str]
    times_s: dict[str, float]
    is_secret: bool = False
    """Whether the definition is a secret file."""

    @property
    def program(self) -> Path:
        return OCF_ROOT.joinpath("resource.d", *self.agent.split(":"))

    @property
    def traits(self) -> Traits:
        return TRAITS.get(self.agent, Traits())

    @property
    def secrets(self) -> list[str]:
        return [value for name, value in self.values.items() if value and masking.is_password(name)]

    def call(self, action: str, interval_s: float = 0, *, limit_s: float = TIME_MAX_S) -> programs.Outcome:
        """Run an action. Agents take a monitor without an interval for a probe."""
        timeout_s = min(self.times_s.get(f"{action}-timeout", METADATA_S), limit_s)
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
        if action == VALIDATE:
            environment[_CHECK_LEVEL] = environment[f"OCF_RESKEY_{_CHECK_LEVEL}"] = _HOST_LEVEL
            for key, default in self.traits.valid_defaults:
                environment.setdefault(f"OCF_RESKEY_{key}", default)
            for key, default in self.traits.searched_programs:
                if program := shutil.which(self.values.get(key, default)):
                    environment[f"OCF_RESKEY_{key}"] = program
        elif _CHECK_LEVEL in self.values:
            level = self.values[_CHECK_LEVEL] if interval_s else "0"
            environment[_CHECK_LEVEL] = environment[f"OCF_RESKEY_{_CHECK_LEVEL}"] = level
        try:
            return programs.run([str(self.program), action], timeout_s, environment)
        except programs.Late as error:
            return programs.Outcome(-signal.SIGKILL, error.output, f"{error}\n")

    def validate(self, limit_s: float = TIME_MAX_S) -> programs.Outcome:
        """Run validate-all. The action is optional, and an agent without it passes."""
        if f"{VALIDATE}-timeout" in self.times_s:
            outcome = self.call(VALIDATE, limit_s=limit_s)
            if outcome.status != UNIMPLEMENTED:
                return outcome
        return programs.Outcome(0, "", "")

    def without_validation(self) -> Resource:
        times_s = {key: time_s for key, time_s in self.times_s.items() if key != f"{VALIDATE}-timeout"}
        return self._replace(times_s=times_s)

    def _masked(self, done: programs.Outcome) -> str:
        passwords = self.secrets
        others = {}
        for name, value in self.values.items():
            passwords += masking.embedded_passwords(value)
            # Paths and addresses stay, because they tell whether a standby only lacks the service's earlier parts.
            if self.is_secret and len(value) > masking.SHORT_LENGTH_MAX and not masking.is_location(value):
                others[value] = f"<{name}>"
        stars = dict.fromkeys(passwords, "***")
        output = masking.masked(done.output + done.errors, stars)
        remains = {masking.masked(value, stars): mask for value, mask in others.items() if value not in stars}
        return masking.masked(output, remains, keeps_paths=True)

    def describe_failure(self, action: str, done: programs.Outcome) -> str:
        """Return a sentence with the agent's own reason, which all users may read."""
        meaning = MEANINGS.get(done.status, "killed" if done.status < 0 else "error")
        text = f"the {action} of {self.name} failed with status {done.status} ({meaning})"
        output = self._masked(done)
        # The first reason is the cause; the agents' library adds general ones.
        reasons = _EXIT_REASON.findall(output) or _LOGGED_ERROR.findall(output)
        if done.status < 0:
            reasons = output.splitlines()[-1:]
        if reasons:
            text += f": {printable(reasons[0].strip()[:REASON_LENGTH_MAX])}"
        return text

    def log(self, done: programs.Outcome) -> None:
        # The last lines of a failed unit's log are published.
        sys.stderr.write(self._masked(done))

    def conclude(self, action: str, done: programs.Outcome) -> None:
        """Log an action's output, and raise OperatorError if it has failed."""
        self.log(done)
        if done.status:
            raise OperatorError(self.describe_failure(action, done))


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
    if "promote" in metadata.actions and not resource.traits.works_unpromoted:
        raise OperatorError(f"{path}: {agent} needs a promoted role, which ha-ocf@ does not support")
    for key, default_s in TIMES_S.items():
        action, _, attribute = key.partition("-")
        advised_s = min(parse_duration(metadata.actions.get(action, {}).get(attribute, "")) or 0, TIME_MAX_S)
        resource.times_s[key] = (parse_duration(values.pop(key)) or 0) if key in values else advised_s or default_s
        if not 0 < resource.times_s[key] <= TIME_MAX_S:
            raise OperatorError(f"{path}: {key} must be a time of up to 1h, such as 30s")
    validates = values.pop(VALIDATE, "yes").lower()
    if validates not in ("yes", "no"):
        raise OperatorError(f"{path}: {VALIDATE} must be yes or no")
    if validates == "yes" and VALIDATE in metadata.actions:
        resource.times_s[f"{VALIDATE}-timeout"] = max(resource.times_s["monitor-timeout"], METADATA_S)
    declared = {key: value for key, value in values.items() if key not in _UNDECLARED}
    metadata.check(path, declared)
    for key, value in declared.items():
        values[key] = metadata.spelled(key, value)
    if "trace_ra" in values:
        values["trace_ra"] = values["trace_ra"].lower()
    return resource


def read(name: str, wait_s: float = 0) -> Resource:
    """Return a checked definition from the shared files. Raises OperatorError."""
    resource, _ = read_with_version(name, wait_s)
    return resource


def read_with_version(name: str, wait_s: float) -> tuple[Resource, int]:
    """Like `read`, but also return the file's version. Unlike a digest, that reveals nothing about a password."""
    version = 0
    is_secret = False

    def check(files: Files, entry: FileEntry) -> None:
        nonlocal version, is_secret
        definitions.check_author(files, entry)
        version = entry.version
        is_secret = entry.secret

    check_name(name)
    resource = parse(name, definitions.read(path_of(name), wait_s=wait_s, check=check))
    if resource.secrets:
        definitions.read(path_of(name), wait_s=wait_s, is_secret=True)
    return resource._replace(is_secret=is_secret), version


def check_name(name: str) -> None:
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,99}", name):
        raise OperatorError(
            f"'{printable(name)}' cannot name a resource: use up to 100 letters, digits, '.', '-' and '_'"
        )
