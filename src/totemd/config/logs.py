"""Reading and validation of the sections `logging` and `system` of corosync.conf."""

from collections.abc import Mapping

from totemd.config.directives import SCHEMA
from totemd.config.document import Document, Table, Value
from totemd.config.model import CmapEntry, LogDestinations, LoggingSettings, SystemSettings
from totemd.config.schema import typed
from totemd.errors import ConfigError

NICE_BEST = -20
"""The nice(2) value with the highest scheduling priority."""
NICE_WORST = 19
"""The nice(2) value with the lowest scheduling priority."""


def names_log_file(key: str) -> bool:
    """Return whether the cmap key `key` holds the path of a log file."""
    return key.startswith("logging.") and key.endswith(".logfile")


def read_logging(document: Document) -> LoggingSettings:
    """Read the log destinations and levels. Raise ConfigError if they are invalid."""
    logging = document.table("logging")
    default = _destinations(logging, LogDestinations(to_stderr=True, to_syslog=True, to_logfile=False, logfile=None))
    if default.to_logfile and not default.logfile:
        document.warn(
            logging.warning(
                "logfile",
                "to_logfile is enabled but logfile is missing, so no log file is written; set logfile to a path",
            )
        )
    subsystems, places = [], []
    for path, table in document.tables.items():
        if path.startswith("logging.logger_subsys."):
            name = path.rsplit(".", 1)[1].upper()
            subsystems.append((name, *_levels(table, logging)))
            its_own = _destinations(table, default)
            if its_own != default:
                places.append((name, its_own))
            if table.text("syslog_facility") not in (None, logging.text("syslog_facility") or "daemon"):
                text = "ignored: all subsystems use the syslog_facility of section logging; remove this setting"
                document.warn(table.warning("syslog_facility", text))
    level, logfile_level = _levels(logging, logging)
    return LoggingSettings(
        to_stderr=default.to_stderr,
        to_syslog=default.to_syslog,
        to_logfile=default.to_logfile and default.logfile is not None,
        logfile=default.logfile,
        level=level,
        logfile_level=logfile_level,
        syslog_facility=logging.text("syslog_facility") or "daemon",
        timestamp=logging.text("timestamp") != "off",
        subsystems=tuple(subsystems),
        places=tuple(places),
        debug=logging.text("debug") in ("on", "trace"),
    )


def logging_of(entries: Mapping[str, CmapEntry]) -> LoggingSettings:
    """Build logging settings from the cmap's logging.* keys.

    Raise ConfigError, naming the key, for a value that would be invalid in the file.
    """
    document = Document("", "")
    for key, entry in entries.items():
        section, _, name = key.rpartition(".")
        general = "logging.logger_subsys" if section.startswith("logging.logger_subsys.") else section
        directive = SCHEMA.find(general, name)
        try:
            value = entry if directive is None else typed(directive, str(entry.value))
        except ValueError as error:
            raise ConfigError(str(error), key=key) from None
        table = document.tables.setdefault(section, Table("", section))
        table.values[name] = Value(value, 0)
    return read_logging(document)


def _destinations(table: Table, defaults: LogDestinations) -> LogDestinations:
    """Return where a logging section sends its output: stderr, syslog or a file. Unset options are taken from
    `defaults`.
    """
    return LogDestinations(
        to_stderr=table.flag("to_stderr", defaults.to_stderr),
        to_syslog=table.flag("to_syslog", defaults.to_syslog),
        to_logfile=table.flag("to_logfile", defaults.to_logfile),
        logfile=table.text("logfile") or defaults.logfile,
    )


def _levels(table: Table, general: Table) -> tuple[str, str]:
    """Return (level for syslog and stderr, level for the log file) as set in the logging section `table`.

    The section `general` supplies the defaults.
    """
    if (table.text("debug") or general.text("debug")) in ("on", "trace"):
        return "debug", "debug"
    syslog, logfile = (
        table.text(key) or general.text(key) or "info" for key in ("syslog_priority", "logfile_priority")
    )
    return syslog, logfile


def read_system(document: Document) -> SystemSettings:
    """Read the settings of section system that totemd uses. Raise ConfigError if they are invalid."""
    system = document.table("system")
    state_dir = system.text("state_dir")
    if state_dir is not None and not state_dir.startswith("/"):
        raise system.error("state_dir", f'found "{state_dir}", but the state directory must be an absolute path')
    return SystemSettings(
        state_dir=state_dir,
        qb_ipc=system.flag("qb_ipc", True),
        qb_ipc_type=system.text("qb_ipc_type") or "native",
        sched_rr=system.flag("sched_rr", True),
        nice=_nice(document, system),
        busy_poll_us=system.number("busy_poll_us") or 0,
    )


def _nice(document: Document, system: Table) -> int | None:
    """Return the nice value that system.priority sets, clamped to the valid range; None if unset."""
    # An out-of-range number is not an error, because it works with corosync, where the kernel clamps it.
    text = system.text("priority")
    if text is None:
        return None
    named = {"max": NICE_BEST, "min": NICE_WORST}.get(text)
    if named is not None:
        return named
    allowed = f'found "{text}"; allowed are max, min, or a nice value from -20 to 19'
    try:
        value = int(text)
    except ValueError:
        raise system.error("priority", allowed) from None
    nice = min(max(value, NICE_BEST), NICE_WORST)
    if nice != value:
        document.warn(system.warning("priority", f"{allowed}; {nice} is used"))
    return nice
