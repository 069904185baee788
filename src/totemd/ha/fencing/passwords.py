"""Keeps a device's password out of the arguments of its agent's tool, which every local user can read."""

import os
import re
import shlex
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from totemd.ha.agents.parameters import Metadata

_PASSWORDS: Final = ("password", "passwd")
_SCRIPTS: Final = ("password_script", "passwd_script")
CREDENTIALS: Final = (
    *_PASSWORDS,
    *_SCRIPTS,
    "hexadecimal_kg",
    "community",
    "snmp_priv_passwd",
    "snmp_priv_passwd_script",
)
"""The standard parameters that give an agent a secret."""

_IPMI_AGENT: Final = re.compile(r"fence_(ipmilan(plus)?|idrac|ilo[345]|imm)")
"""The names of fence_ipmilan. Another agent might need the password itself."""
_IPMITOOL: Final = "/usr/bin/ipmitool"
_WRAPPER: Final = str(Path(__file__).with_name("ipmitool.sh"))


def _can_hide(agent: str, values: Mapping[str, str]) -> bool:
    has_password = any(map(values.get, _PASSWORDS))
    # sudo clears the environment, and a script's password replaces the given one.
    is_direct = values.keys().isdisjoint(("sudo", "use_sudo", *_SCRIPTS))
    # The agent does not quote the path.
    has_wrapper = os.access(_WRAPPER, os.X_OK) and shlex.quote(_WRAPPER) == _WRAPPER
    return bool(_IPMI_AGENT.fullmatch(agent)) and has_password and is_direct and has_wrapper


def input_and_environment(agent: str, values: Mapping[str, str]) -> tuple[dict[str, str], dict[str, str]]:
    """Return the parameters and the environment for a call of the agent."""
    parameters = dict(values)
    # The agent has a clear message for a missing tool.
    tool = shutil.which(values.get("ipmitool_path", _IPMITOOL))
    if not tool or not _can_hide(agent, values):
        return parameters, {}
    parameters["ipmitool_path"] = _WRAPPER
    environment = {"TOTEMD_IPMITOOL": tool}
    for name in values:
        if name in _PASSWORDS:
            # This is how the agent reads a value.
            environment["IPMI_PASSWORD"] = re.sub(r'^"(.*)"$', r"\1", parameters.pop(name).rstrip())
    return parameters, environment


def exposed(agent: str, values: Mapping[str, str], metadata: Metadata) -> list[str]:
    """Return the parameters whose secrets the agent is known to show in the process list."""
    runs_tool = agent == "fence_vmware" or any(map(metadata.has_parameter, ("ipmitool_path", "snmp_version")))
    if not runs_tool:
        return []
    hidden = _PASSWORDS if _can_hide(agent, values) else ()
    return [name for name in CREDENTIALS if values.get(name) and name not in hidden]
