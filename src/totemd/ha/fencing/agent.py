"""Checks the description of a node's fence devices, and runs their agents. All functions block."""

import re
import shutil
import sys
import time
from collections.abc import Mapping, Sequence
from math import ceil
from pathlib import Path
from threading import Event
from typing import Any, Final

from totemd.client._files import Files, files_at
from totemd.client.errors import TotemdClientError
from totemd.errors import OperatorError, printable
from totemd.files.reserved import FENCE_SECRETS
from totemd.ha import definitions, programs
from totemd.ha.agents import masking
from totemd.ha.agents.parameters import Metadata, parse
from totemd.ha.core.ports import Power
from totemd.ha.core.power.switching import joint_answer, why_no_switch
from totemd.ha.fencing import passwords
from totemd.ha.fencing.deadline import LATE
from totemd.host.clock import clock
from totemd.ids import NodeId
from totemd.written import normalized

ERROR_LENGTH_MAX: Final = 200
SEPARATOR: Final = "---"
"""The line between two devices of a node (OWN-29)."""

_DIRECTORIES: Final = "/usr/local/sbin:/usr/sbin"
_LAUNCHER: Final = (sys.executable, "-I", "-S", str(Path(__file__).with_name("deadline.py")))
_LAUNCHER_S: Final = 5.0
"""How long after the deadline the launcher itself is killed."""
_VERDICTS: Final = {("off", 0): Power.OFF, ("status", 0): Power.ON, ("status", 2): Power.OFF}
"""What an action's exit status confirms. Any other confirms nothing."""
_REFUSED: Final = {
    **dict.fromkeys(("action", "option", "method"), "the cluster always switches the node off"),
    **dict.fromkeys(("help", "version", "missing_as_off"), "the agent could succeed without switching anything"),
    **dict.fromkeys(("verbose", "verbose_level", "debug", "debug_file"), "the agent would log its secrets"),
    **dict.fromkeys(("network_fencing", "baremetalsolution"), "the agent would not report the host's power"),
    "delay": "it could use up the timeout, and two nodes never fence each other anyway",
}
"""The parameters that a device must not have, and why."""
_TIMEOUTS: Final = ("power_timeout", "shell_timeout")
"""How long an agent waits for the power to change, and for the reply to a command."""
_SLEEPER: Final = "fence_alom"
"""This agent sleeps for its whole power_timeout, and only then polls for as long."""
_LOG_PREFIX: Final = re.compile(r"^[\d\s:,-]*(ERROR|WARNING): ")


class Agent:
    """An agent with its parameters. No error message shows their values."""

    def __init__(self, path: str, text: str) -> None:
        """Raises OperatorError."""
        self._path = path
        self.name, self._values = parse(path, text)
        if not re.fullmatch(r"fence_\w{1,60}", self.name):
            raise OperatorError(f"{path}: the first line must name a fence agent, such as fence_ipmilan")
        if reason := why_no_switch(self.name):
            raise OperatorError(f"{reason}. Use a device that switches power, or give the services --watchdog")
        for name, value in self._values.items():
            if (name, value.lower()) == ("method", "onoff"):
                continue
            if reason := _REFUSED.get(name.lower().replace("-", "_"), ""):
                raise OperatorError(f"{path}: remove the line {name}=, because {reason}")
        self._program = shutil.which(self.name, path=_DIRECTORIES) or ""
        if not self._program:
            raise OperatorError(f"{self.name} is not installed in /usr/sbin or /usr/local/sbin")
        self._timeouts: list[str] = []
        """The timeouts that the agent has, and the description leaves open."""
        self.exposed: list[str] = []
        """The parameters whose secrets the agent shows in the process list, as `examine` finds."""

    def is_same_device(self, other: Agent) -> bool:
        return self.name == other.name and self._values == other._values

    def check(self, timeout_s: float) -> None:
        """Raise OperatorError unless the agent switches power and knows the parameters."""
        self.examine(timeout_s).check(self._path, self._values, supplied=("action",))

    def examine(self, timeout_s: float) -> Metadata:
        """Learn which timeouts the agent takes. Raise OperatorError unless it switches power."""
        metadata = Metadata(self.name, programs.run([self._program, "-o", "metadata"], timeout_s).output)
        # Agents that only cut off a disk or a switch port cannot reboot.
        if not metadata.actions.keys() >= {"off", "status", "reboot"}:
            raise OperatorError(f"{self.name} cannot switch a host's power and report its state")
        self._timeouts = [name for name in _TIMEOUTS if metadata.has_parameter(name) and name not in self._values]
        self.exposed = passwords.exposed(self._program, self._values, metadata)
        return metadata

    def call(self, action: str, deadline: float, withdrawn: Event | None = None) -> tuple[Power, str]:
        """Return the state that the agent confirms before `deadline`, or why it confirms none."""
        if withdrawn and withdrawn.is_set():
            return Power.UNKNOWN, "the call was withdrawn"
        kill_at = time.monotonic() + deadline - clock()
        words = [*_LAUNCHER, repr(kill_at), self._program]
        values, environment = passwords.input_and_environment(self._program, self._values)
        parameters = {**values, **self._timeouts_until(deadline), "action": action}
        lines = "".join(f"{name}={value}\n" for name, value in parameters.items())
        timeout_s = max(0, deadline - clock()) + _LAUNCHER_S
        outcome = programs.run(words, timeout_s, environment, text_in=lines, stop=withdrawn)
        if (action, outcome.status) in _VERDICTS:
            return _VERDICTS[action, outcome.status], ""
        if outcome.status == LATE:
            return Power.UNKNOWN, f"{self.name} did not finish in time"
        remark = self._last_remark(outcome.errors or outcome.output)
        return Power.UNKNOWN, f"{self.name} ended with status {outcome.status}{remark}"

    def _timeouts_until(self, deadline: float) -> dict[str, str]:
        """An agent that gives up early reports a failure, although its device goes on to switch the host off."""
        left_s = deadline - clock()
        if self.name == _SLEEPER:
            left_s /= 2
        return dict.fromkeys(self._timeouts, str(max(1, ceil(left_s))))

    def _last_remark(self, output: str) -> str:
        """Return the last line of the agent's output that says something, in parentheses; or ""."""
        for line in reversed(self._redacted(output).splitlines()):
            is_usage_hint = "'-h'" in line
            if line.strip() and not is_usage_hint:
                remark = printable(_LOG_PREFIX.sub("", line).strip())
                return f" ({remark[:ERROR_LENGTH_MAX]})"
        return ""

    def _redacted(self, text: str) -> str:
        masks: dict[str, str] = {}
        for name, value in self._values.items():
            if len(value) > masking.SHORT_LENGTH_MAX or masking.is_password(name) or name in passwords.CREDENTIALS:
                masks |= dict.fromkeys((value, *masking.embedded_passwords(value)), f"<{name}>")
        return masking.masked(text, masks)


def agents_in(path: str, text: str) -> list[Agent]:
    """Return an agent for each device in a description. Raises OperatorError."""
    agents = []
    section = ""
    for number, line in enumerate([*normalized(text).split("\n"), SEPARATOR], 1):
        if line.strip() == SEPARATOR:
            agents.append(Agent(path, section))
            # Errors keep their line numbers.
            section = "\n" * number
        else:
            section += f"{line}\n"
    return agents


def stored_agents(files: Files, nodeid: NodeId, deadline: float) -> list[Agent]:
    """Return the examined agents of a node's devices. Raises OperatorError, and the client's errors."""
    path = f"{FENCE_SECRETS}/{nodeid}"
    agents = agents_in(path, definitions.read_from(files, path, check=definitions.check_author))
    for agent in agents:
        agent.examine(max(0, deadline - clock()))
    return agents


def _call_each(agents: Sequence[Agent], action: str, deadline: float, withdrawn: Event | None) -> tuple[Power, str]:
    """Call the agents in order, because a management board no longer answers once its outlets are off."""
    answers = [Power.UNKNOWN] * len(agents)
    errors = []
    for index, agent in enumerate(agents):
        answers[index], error = agent.call(action, deadline, withdrawn)
        if error:
            errors.append(f"device {index + 1}: {error}" if len(agents) > 1 else error)
        if error and action == "off":
            break
    return joint_answer(action, answers), "; ".join(errors)


def is_needed_for_writes(nodeid: NodeId, status: Mapping[str, Any]) -> bool:
    """Return whether a store's status shows that the files would be read-only without a node (OWN-23)."""
    copies = status["copies"]
    working = {copy["nodeid"] for copy in copies if copy["here"] and not copy["damaged"]}
    needed = len(copies) // 2 + 1
    if len(copies) == 2 and status["witness"] == "ready":
        # Of two replicas, one can continue with the witness.
        needed = 1
    return nodeid in working and len(working) <= needed


def call_stored(nodeid: NodeId, action: str, deadline: float, withdrawn: Event | None = None) -> tuple[Power, str]:
    """Call the agents that the shared files have for a node."""
    try:
        with files_at(None, "fencing") as files:
            if action == "off" and is_needed_for_writes(nodeid, files.status()):
                return Power.UNKNOWN, "the shared files would be read-only without that node"
            agents = stored_agents(files, nodeid, deadline)
        return _call_each(agents, action, deadline, withdrawn)
    except (TotemdClientError, OperatorError, OSError, MemoryError) as error:
        return Power.UNKNOWN, str(error) or "this host is out of memory"
