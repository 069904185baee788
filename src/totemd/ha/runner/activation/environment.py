"""The variables that a service's units and checks get."""

from contextlib import suppress
from typing import Final

from totemd.ha.host_files import ServiceFiles, update
from totemd.host.paths import path_exists

_MOVING: Final = "TOTEMD_MOVING=1\n"


class Environment:
    """The variables of the latest start, and their file in /run."""

    def __init__(self, name: str, files: ServiceFiles) -> None:
        self._name = name
        self._files = files
        self.variables: dict[str, str] = {}
        self.has_new_token = False
        """Whether the latest start has another fencing token than the one before."""

    def set_token(self, token: int) -> None:
        variables = {"TOTEMD_SERVICE": self._name, "TOTEMD_FENCING_TOKEN": str(token)}
        self.has_new_token = variables != self.variables
        self.variables = variables

    def write(self) -> None:
        """Store the variables for the units. Raises OSError."""
        update(self._files.environment, "".join(f"{key}={value}\n" for key, value in self.variables.items()))

    def inherit(self) -> bool:
        """Return whether an earlier runner has left the service running or moving, and take its variables."""
        with suppress(OSError, ValueError):
            text = self._files.environment.read_text()
            if path_exists(self._files.owner) or _MOVING in text:
                self.variables = dict(line.split("=", 1) for line in text.replace(_MOVING, "").split())
                return True
        return False

    def mark_moving(self, *, is_moving: bool) -> None:
        """Tell the stop commands whether the service goes on elsewhere. systemd reads the file again for each."""
        with suppress(OSError):
            text = self._files.environment.read_text().replace(_MOVING, "")
            if is_moving:
                text += _MOVING
            update(self._files.environment, text)
