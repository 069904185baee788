"""The definition of a QEMU guest: optional settings, and then QEMU's command line."""

import hashlib
import json
import re
from typing import Final

from totemd.errors import OperatorError
from totemd.ha.runner.guests import definition
from totemd.record import record

KIND: Final = "qemu"
SHUTDOWN_TIMEOUT_S: Final = 60
SHUTDOWN_TIMEOUT_MAX_S: Final = 600
"""Below the unit's TimeoutStopSec=."""

_RESERVED: Final = {
    **dict.fromkeys(("daemonize", "pidfile"), "systemd supervises QEMU"),
    **dict.fromkeys(("incoming", "loadvm"), "the guest would resume from the same state at every start"),
    **dict.fromkeys(("S", "preconfig"), "the guest would never start"),
    "no-shutdown": "QEMU must exit when the guest powers off",
}


@record
class Settings:
    """A parsed definition. Without a `state_directory`, a move does not keep the guest's memory."""

    command: tuple[str, ...]
    state_directory: str = ""
    shutdown_timeout_s: int = SHUTDOWN_TIMEOUT_S

    @property
    def digest(self) -> str:
        """Identifies the settings that must stay the same from a save to its resume."""
        return hashlib.sha256(json.dumps([self.state_directory, *self.command]).encode()).hexdigest()


def read(name: str, *, wait_s: float = definition.STORE_WAIT_S) -> Settings:
    """Return a guest's definition from the shared files. Raises OperatorError."""
    return parse(name, definition.read(KIND, name, wait_s=wait_s))


def parse(name: str, text: str) -> Settings:
    """Parse a definition. Raises OperatorError."""

    def invalid(problem: str) -> OperatorError:
        return OperatorError(f"{definition.path_of(KIND, name)}: {problem}")

    words = definition.words(KIND, name, text)
    directory, timeout_s = "", SHUTDOWN_TIMEOUT_S
    while words and re.match(r"\w+=", words[0]):
        key, _, value = words.pop(0).partition("=")
        if key == "StateDirectory":
            if not value.startswith("/"):
                raise invalid(f"StateDirectory must be an absolute path, not {value!r}")
            directory = value
        elif key == "ShutdownTimeout":
            if not (re.fullmatch(r"[0-9]{1,3}", value) and 1 <= int(value) <= SHUTDOWN_TIMEOUT_MAX_S):
                raise invalid(f"ShutdownTimeout must be 1 to {SHUTDOWN_TIMEOUT_MAX_S} seconds, not {value!r}")
            timeout_s = int(value)
        else:
            raise invalid(f"unknown setting {key!r}; the settings are StateDirectory and ShutdownTimeout")
    if not words or not re.fullmatch(r"(/.*/)?(qemu[\w.-]*|kvm)", words[0]):
        found = repr(words[0]) if words else "nothing"
        raise invalid(f"expected QEMU's program, such as qemu-system-x86_64, but found {found}")
    for word in words[1:]:
        if word.startswith("-") and (reason := _RESERVED.get(word.lstrip("-"))):
            raise invalid(f"remove the option {word}: {reason}")
        if word.startswith(("StateDirectory=", "ShutdownTimeout=")):
            raise invalid(f"move {word.partition('=')[0]} before {words[0]}")
    return Settings(tuple(words), directory, timeout_s)
