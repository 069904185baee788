"""Where a managed cluster's configuration may have this machine write.

Every node has the same text, and whoever changes it on one machine has root's files written on all of them. So log
files are below /var/log, and the state directory stays. What the configuration said when this machine's part in the
cluster began is its own administrator's word, and goes on to hold.
"""

from dataclasses import replace
from os.path import realpath
from pathlib import Path
from typing import Final

from totemd.config.logs import names_log_file
from totemd.config.model import Configuration, LoggingSettings
from totemd.host.state import read_file, replace_file

LOG_DIRECTORY: Final = Path("/var/log")

NOTED: Final = "log_files"
"""In the state directory: log files elsewhere that are the administrator's choice, one on a line."""

_SIZE_MAX: Final = 1024 * 1024


def is_below_log_directory(path: str) -> bool:
    """Whether a file is where logs are, also behind all links."""
    return ".." not in Path(path).parts and Path(realpath(path)).is_relative_to(realpath(LOG_DIRECTORY))


def log_files(configuration: Configuration) -> list[str]:
    """What the configuration has log lines written to."""
    entries = configuration.entries
    if not any(key.endswith(".to_logfile") and entry.value in ("yes", "on") for key, entry in entries.items()):
        return []
    return [str(entry.value) for key, entry in entries.items() if names_log_file(key)]


class Places:
    """One managed node's; MachineError where its state directory cannot be read or written."""

    def __init__(self, state_dir: Path) -> None:
        self._file = state_dir / NOTED
        noted = read_file(self._file, _SIZE_MAX)
        self._noted: list[str] | None = None if noted is None else noted.decode("utf-8", "replace").split("\n")
        """None: this machine's part in the cluster begins."""
        self._state_dir: str | None = None

    def open(self, configuration: Configuration) -> None:
        """A start with this configuration."""
        self._state_dir = configuration.system.state_dir
        if self._noted is None:
            self._noted = [path for path in log_files(configuration) if not is_below_log_directory(path)]
            replace_file(self._file, "\n".join(self._noted).encode())

    def objections(self, configuration: Configuration) -> list[str]:
        """What a configuration that is proposed may not have this machine do."""
        found = [
            f"logging.logfile: {path} is not below {LOG_DIRECTORY}, where all that a cluster has its nodes log must be"
            for path in log_files(configuration)
            if not self._may_log_to(path)
        ]
        if configuration.system.state_dir not in (self._state_dir, str(self._file.parent)):
            found.append("system.state_dir: this node's identity is in its state directory, which cannot change")
        return found

    def permitted(self, settings: LoggingSettings) -> LoggingSettings:
        """The settings, without log files that are at no permitted place."""
        places = tuple(
            (name, replace(place, to_logfile=place.to_logfile and self._may_log_to(place.logfile or "")))
            for name, place in settings.places
        )
        to_logfile = settings.to_logfile and self._may_log_to(settings.logfile or "")
        return replace(settings, to_logfile=to_logfile, places=places)

    def _may_log_to(self, path: str) -> bool:
        return self._noted is None or path in self._noted or is_below_log_directory(path)
