"""The definition of a QEMU guest: optional settings, and then QEMU's command line."""

import hashlib
import json
import os
import re
import shutil
from collections.abc import Iterable
from typing import Final

from totemd.documents import encode
from totemd.durations import Duration, InvalidDuration
from totemd.errors import OperatorError
from totemd.ha.runner.guests import definition
from totemd.ha.runner.guests.qemu import accelerator
from totemd.ha.runner.guests.qemu.hardware import Cpu, has_open_cpu, written_machine
from totemd.ha.runner.guests.qemu.media import Change
from totemd.record import record, replace

KIND: Final = "qemu"
SHUTDOWN_TIMEOUT_S: Final = 60
SHUTDOWN_TIMEOUT_MAX_S: Final = 600
"""Below the unit's TimeoutStopSec=."""
STATE_TIMEOUT_S: Final = 600

_RESERVED: Final = {
    **dict.fromkeys(("daemonize", "pidfile"), "systemd supervises QEMU"),
    **dict.fromkeys(("incoming", "loadvm"), "the guest would resume from the same state at every start"),
    **dict.fromkeys(("S", "preconfig"), "the guest would never start"),
    "no-shutdown": "QEMU must exit when the guest powers off",
}


@record
class Hardware:
    """What a running guest has, and its definition does not say."""

    machine: str = ""
    qemu_version: tuple[int, ...] = ()
    """That of the QEMU which has chosen the machine type and the CPU."""
    cpu: Cpu = Cpu()
    media: tuple[Change, ...] = ()
    is_complete: bool = False
    """Whether the machine type and the CPU have been read from a QEMU that ran the guest."""


@record
class Settings:
    """A parsed definition. Without a `state_directory`, a move does not keep the guest's memory."""

    command: tuple[str, ...]
    state_directory: str = ""
    shutdown_timeout_s: int = SHUTDOWN_TIMEOUT_S
    state_timeout_s: int = STATE_TIMEOUT_S
    """How long a state stays usable if a disk does not show whether it has been written."""
    hardware: Hardware = Hardware()
    """Empty until the guest has booted. `blueprint.resolved` puts it into the command."""
    accelerator: str = ""
    """Likewise. It is no part of the `identity`, because each order and each state names it."""

    @property
    def digest(self) -> str:
        """Identifies the definition, apart from its timeouts."""
        return hashlib.sha256(json.dumps([self.state_directory, *self.command]).encode()).hexdigest()

    @property
    def identity(self) -> str:
        """Identifies what must stay the same from a save to its resume."""
        return hashlib.sha256(self.digest.encode() + encode(self.hardware).rstrip()).hexdigest()

    @property
    def has_aliases(self) -> bool:
        """Whether the definition may mean another machine to another version of QEMU."""
        return written_machine(self.command) != self.hardware.machine or has_open_cpu(self.command)

    def is_as_defined(self, qemu_version: tuple[int, ...]) -> bool:
        """Return whether this version of QEMU would build the guest's machine from the definition alone."""
        return not self.hardware.media and (qemu_version == self.hardware.qemu_version or not self.has_aliases)

    def digest_for(self, qemu_version: tuple[int, ...]) -> str:
        """Return what a node without these settings compares with the definition's digest, to see if that will do."""
        return self.digest if self.is_as_defined(qemu_version) else self.identity

    def continued_with(self, used: str) -> Settings:
        """Return the settings for memory that has run with this accelerator. Release 0.6 names none."""
        return replace(self, accelerator=used or self.accelerator)

    def names(self, text: str) -> bool:
        """Return whether a path, an address or an option occurs in the command."""
        pattern = re.compile(rf"{re.escape(text)}(?![\w./-])")
        return any(pattern.search(word.replace(",,", ",")) for word in self.command)

    def check_host(self, absent: tuple[str, ...] = ()) -> None:
        """Raise OperatorError if this host lacks QEMU, KVM, or a StateDirectory that is not below one of `absent`."""
        if not shutil.which(self.command[0]):
            raise OperatorError(f"{self.command[0]} is not installed on this node")
        accelerator.check_host(self.accelerator)
        if (path := self.state_directory) and not (f"{path}/".startswith(absent) or os.path.isdir(path)):
            raise OperatorError(f"the StateDirectory {path} does not exist on this node")


def omission(name: str, images: Iterable[str]) -> str:
    """Say which of the files that a guest writes to its definition lacks, or return "". Raises OperatorError."""
    wanted, path = read(name, wait_s=0), definition.path_of(KIND, name)
    lacking = ", ".join(image for image in images if image.startswith("/") and not wanted.names(image))
    return lacking and f"{name} now writes to {lacking}: name that image in {path}, with its format"


def read(name: str, *, wait_s: float = definition.STORE_WAIT_S) -> Settings:
    """Return a guest's definition from the shared files. Raises OperatorError."""
    return parse(name, definition.read(KIND, name, wait_s=wait_s))


def parse(name: str, text: str) -> Settings:
    """Parse a definition. Raises OperatorError."""

    def invalid(problem: str) -> OperatorError:
        return OperatorError(f"{definition.path_of(KIND, name)}: {problem}")

    def seconds(key: str, value: str, most_s: int) -> int:
        try:
            return int(Duration(most_s, 1, whole=True)(value))
        except InvalidDuration:
            raise invalid(f"{key} must be 1 to {most_s} seconds, such as 90 or 2m, not {value!r}") from None

    words = definition.words(KIND, name, text)
    directory, timeout_s, state_s = "", SHUTDOWN_TIMEOUT_S, STATE_TIMEOUT_S
    while words and re.match(r"\w+=", words[0]):
        key, _, value = words.pop(0).partition("=")
        if key == "StateDirectory":
            if not value.startswith("/"):
                raise invalid(f"StateDirectory must be an absolute path, not {value!r}")
            directory = value
        elif key == "ShutdownTimeout":
            timeout_s = seconds(key, value, SHUTDOWN_TIMEOUT_MAX_S)
        elif key == "StateTimeout":
            state_s = seconds(key, value, 999_999_999)
        else:
            raise invalid(f"unknown setting {key!r}; the settings are StateDirectory, StateTimeout and ShutdownTimeout")
    if not words or not re.fullmatch(r"(/.*/)?(qemu[\w.-]*|kvm)", words[0]):
        found = repr(words[0]) if words else "nothing"
        raise invalid(f"expected QEMU's program, such as qemu-system-x86_64, but found {found}")
    for word in words[1:]:
        if word.startswith("-") and (reason := _RESERVED.get(word.lstrip("-"))):
            raise invalid(f"remove the option {word}: {reason}")
        if word.startswith(("StateDirectory=", "StateTimeout=", "ShutdownTimeout=")):
            raise invalid(f"move {word.partition('=')[0]} before {words[0]}")
    return Settings(tuple(words), directory, timeout_s, state_s)
