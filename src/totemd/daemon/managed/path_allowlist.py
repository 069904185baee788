"""Limits the paths to which a replicated corosync.conf can make this host write.

All nodes share one configuration, so whoever changes it on one host could make root write files on all of them. Log
files must therefore be below /var/log, and the state directory cannot change. Paths that were configured when this host
first became a member count as its own administrator's choice and stay allowed.
"""

import os
from dataclasses import replace
from os.path import realpath
from pathlib import Path
from typing import Final

from totemd.config.logs import names_log_file
from totemd.config.model import Configuration, LoggingSettings
from totemd.host.state import read_file, replace_file

LOG_DIRECTORY: Final = Path("/var/log")

ALLOWLIST_FILE: Final = "log_files"
"""The file in the state directory that lists the allowed log files outside /var/log, one per line."""

_SIZE_MAX: Final = 1024 * 1024


def is_below_log_directory(path: str) -> bool:
    """Return whether a path is below /var/log after resolving symbolic links."""
    return ".." not in Path(path).parts and Path(realpath(path)).is_relative_to(realpath(LOG_DIRECTORY))


def log_files(configuration: Configuration) -> list[str]:
    """Return the log files that the configuration names, or none if logging to files is off."""
    entries = configuration.entries
    if not any(key.endswith(".to_logfile") and entry.value in ("yes", "on") for key, entry in entries.items()):
        return []
    return [str(entry.value) for key, entry in entries.items() if names_log_file(key)]


class PathAllowlist:
    """Restricts the log file paths and the state directory that the cluster's corosync.conf may set on a host.

    The allowed log paths are saved in a file, to survive restarts. The constructor and `open` raise MachineError if
    they cannot read or write that file.
    """

    def __init__(self, state_dir: Path) -> None:
        self._file = state_dir / ALLOWLIST_FILE
        stored = read_file(self._file, _SIZE_MAX)
        # None until `open` records the list, at the node's first start in the cluster.
        self._allowed: list[str] | None = None if stored is None else os.fsdecode(stored).split("\n")
        """The log file paths outside /var/log that the cluster's configuration may use on this host."""
        self._state_dir: str | None = None

    def open(self, configuration: Configuration) -> None:
        """At daemon startup, determine which paths future versions of corosync.conf may specify.

        - The state directory must remain the one in `configuration`.
        - Log files must be under /var/log, except for those already configured when the node first started in this
          cluster. These exceptions are saved to disk.
        """
        self._state_dir = configuration.system.state_dir
        if self._allowed is None:
            self._allowed = [path for path in log_files(configuration) if not is_below_log_directory(path)]
            replace_file(self._file, os.fsencode("\n".join(self._allowed)))

    def objections(self, configuration: Configuration) -> list[str]:
        """Check the log files and state directory of a proposed configuration. Return one error per forbidden path."""
        found = [
            f"logging.logfile: {path} is not below {LOG_DIRECTORY}, where a managed cluster's log files must be"
            for path in log_files(configuration)
            if not self._may_log_to(path)
        ]
        if configuration.system.state_dir not in (self._state_dir, str(self._file.parent)):
            found.append("system.state_dir: the directory cannot be changed, because it holds this node's identity")
        return found

    def permitted(self, settings: LoggingSettings) -> LoggingSettings:
        """Return a copy of the logging settings in which forbidden log files are turned off.

        A log file must be below /var/log or on this host's allowlist, because other nodes can change corosync.conf.
        """
        places = tuple(
            (name, replace(place, to_logfile=place.to_logfile and self._may_log_to(place.logfile or "")))
            for name, place in settings.places
        )
        to_logfile = settings.to_logfile and self._may_log_to(settings.logfile or "")
        return replace(settings, to_logfile=to_logfile, places=places)

    def _may_log_to(self, path: str) -> bool:
        return self._allowed is None or path in self._allowed or is_below_log_directory(path)
