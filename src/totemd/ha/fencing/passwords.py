"""Keeps a device's password out of the arguments of its agent's tool, which every local user can read."""

import os
import re
import shlex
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

_IPMI_AGENT: Final = re.compile(r"/usr/sbin/fence_(ipmilan(plus)?|idrac|ilo[345]|imm)")
"""The packaged fence_ipmilan. Another agent might need the password itself."""
_IPMITOOL: Final = "/usr/bin/ipmitool"
_WRAPPER: Final = str(Path(__file__).with_name("ipmitool.sh"))


def _can_hide(program: str, values: Mapping[str, str]) -> bool:
    has_password = any(map(values.get, _PASSWORDS))
    # sudo clears the environment, and a script's password replaces the given one.
    is_direct = values.keys().isdisjoint(("sudo", "use_sudo", *_SCRIPTS))
    # Another tool may be a script that runs ssh or a container. For a missing one, the agent has a clear message.
    has_tool = values.get("ipmitool_path", _IPMITOOL) == _IPMITOOL and os.access(_IPMITOOL, os.X_OK)
    # The agent does not quote the path.
    has_wrapper = os.access(_WRAPPER, os.X_OK) and shlex.quote(_WRAPPER) == _WRAPPER
    return bool(_IPMI_AGENT.fullmatch(program)) and has_password and is_direct and has_tool and has_wrapper


def input_and_environment(program: str, values: Mapping[str, str]) -> tuple[dict[str, str], dict[str, str]]:
    """Return the parameters and the environment for a call of the agent."""
    parameters = dict(values)
    if not _can_hide(program, values):
        return parameters, {}
    parameters["ipmitool_path"] = _WRAPPER
    environment = {"TOTEMD_IPMITOOL": _IPMITOOL}
    for name in values:
        if name in _PASSWORDS:
            # This is how the agent reads a value.
            password = re.sub(r'^"(.*)"$', r"\1", parameters.pop(name).rstrip())
            # The board gets UTF-8, whatever our locale is.
            environment["IPMI_PASSWORD"] = os.fsdecode(password.encode())
    return parameters, environment


def exposed(program: str, values: Mapping[str, str], metadata: Metadata) -> list[str]:
    """Return the parameters whose secrets the agent is known to show in the process list."""
    is_vmware = Path(program).name == "fence_vmware"
    runs_tool = is_vmware or any(map(metadata.has_parameter, ("ipmitool_path", "snmp_version")))
    if not runs_tool:
        return []
    hidden = _PASSWORDS if _can_hide(program, values) else ()
    return [name for name in CREDENTIALS if values.get(name) and name not in hidden]
