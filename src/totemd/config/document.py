"""corosync.conf after parsing and schema validation: typed values with their line numbers, by section.

Rules that involve several values are checked in `nodes`, `timing` and `quorum`.
"""

import re

from totemd.config.directives import IGNORED_SECTIONS, SCHEMA
from totemd.config.encoding import legible, octets
from totemd.config.model import CmapEntry, CmapType, ConfigWarning
from totemd.config.parser import NAME, Section, Setting, parse, remark
from totemd.config.schema import Directive, Status, typed
from totemd.errors import ConfigError, printable
from totemd.limits import PROCESSOR_COUNT_MAX, REMOVED_NODES_MAX
from totemd.record import record

WARNINGS_MAX = 200
"""Maximum number of warnings kept for one configuration file. A file that is not a corosync.conf at all would
otherwise flood the log.
"""


@record
class Value:
    """The parsed value of one corosync.conf setting, with its line number."""

    entry: CmapEntry
    line: int
    # The parsed value has the invalid bytes escaped.
    octets: bytes | None = None
    """The setting's raw bytes if they are not valid UTF-8, otherwise None."""


class Table:
    """The settings of one section, by key. `path` is the section's cmap path (nodelist.node.0)."""

    def __init__(self, file: str, path: str, line: int = 0) -> None:
        self.file = file
        self.path = path
        self.line = line
        self.values: dict[str, Value] = {}

    def text(self, key: str) -> str | None:
        """Return the string value of `key`, or None if it is absent."""
        value = self.values.get(key)
        return None if value is None else str(value.entry.value)

    def octets(self, key: str) -> bytes:
        """Return the value of the setting `key` as the raw bytes in the file; empty if it is absent."""
        value = self.values.get(key)
        return b"" if value is None else value.octets or octets(str(value.entry.value))

    def number(self, key: str) -> int | None:
        """Return the integer value of `key`, or None if it is absent."""
        value = self.values.get(key)
        return value.entry.value if value is not None and isinstance(value.entry.value, int) else None

    def flag(self, key: str, default: bool = False) -> bool:
        """Return the boolean value of `key`, which may be written as yes/no, on/off, or nonzero/0."""
        value = self.values.get(key)
        return default if value is None else value.entry.value not in ("no", "off", 0)

    def line_of(self, key: str) -> int:
        """Return the line number of `key` or, if it is absent, of the start of its section."""
        return self.values[key].line if key in self.values else self.line

    def error(self, key: str, text: str) -> ConfigError:
        """Build a ConfigError that names the file and line of the setting `key`, for the caller to raise."""
        return ConfigError(text, file=self.file, line=self.line_of(key), key=f"{self.path}.{key}" if key else self.path)

    def warning(self, key: str, text: str) -> ConfigWarning:
        """Build a warning that names the file and line of the setting `key`."""
        return ConfigWarning(self.file, self.line_of(key), f"{self.path}.{key}" if key else self.path, text)


class Document:
    """A parsed corosync.conf. If a section such as `totem` appears twice, the two are merged and the last value of
    each key wins.
    """

    def __init__(self, text: str, file: str, *, running: bool = False) -> None:
        """Parse the corosync.conf `text`. Raise ConfigError for bad syntax, out-of-range values or disallowed options.

        Pass `running=True` for a reload. Errors that matter only at daemon startup are then recorded as warnings.
        """
        self.file = file
        self._running = running
        self.warnings: list[ConfigWarning] = []
        self.nodes: list[Table] = []
        self.removed: list[Table] = []
        self.uidgid: list[Table] = []
        self.tables: dict[str, Table] = {}
        self._nodelist_line = 0
        self._unknown_sections: set[str] = set()
        root = parse(text, file)
        self.is_knet = _transport(root) in (None, "knet")
        """Whether the transport is knet, which is the default."""
        self._read(root)

    def table(self, path: str) -> Table:
        """Return the settings of a section that exists only once, such as totem, or an empty table if it is absent."""
        return self.tables.get(path) or Table(self.file, path)

    @property
    def all_tables(self) -> list[Table]:
        """The parsed sections of corosync.conf whose settings are published in the cmap, as one `Table` per section."""
        return [*self.tables.values(), *self.nodes, *self.removed]

    def warn(self, warning: ConfigWarning) -> None:
        """Record a warning about the file. After WARNINGS_MAX warnings, note once that further ones are omitted."""
        if len(self.warnings) < WARNINGS_MAX:
            self.warnings.append(warning)
        elif len(self.warnings) == WARNINGS_MAX:
            self.warnings.append(ConfigWarning(self.file, 0, warning.key, "further warnings are omitted"))

    def refuse_start(self, error: ConfigError) -> None:
        """Report a mistake in corosync.conf that is fatal when the daemon starts, but tolerated on a reload.

        At startup, raise `error`. On a reload, record it as a warning and accept the rest of the file, as corosync
        does.
        """
        if not self._running:
            raise error
        text = (
            f"{error.text}. The running daemon continues with fallback values, but cannot be restarted with this file"
        )
        self.warn(ConfigWarning(error.file, error.line, error.key, text))

    def _read(self, root: Section) -> None:
        # Traverse depth first in file order, without recursion: only the path length limits the depth.
        pending = [root]
        while pending:
            section = pending.pop()
            self._read_section(section)
            pending.extend(reversed(section.sections))

    def _read_section(self, section: Section) -> None:
        path = section.path
        if path == "nodelist":
            self._begin_nodelist(section)
        if path and not SCHEMA.knows_section(path) and not self._is_ignored(path):
            self._warn_unknown_section(section)
        if not path and not section.settings:
            return
        table = self._table_for(section)
        for setting in section.settings:
            if setting.key in table.values and path != "":
                before = table.values[setting.key].line
                self.warn(
                    ConfigWarning(
                        self.file,
                        setting.line,
                        f"{table.path}.{setting.key}",
                        f"duplicate key, already set at line {before}; the last value is used",
                    )
                )
            entry = self._checked(section, setting, table.path)
            written = legible(setting.value)
            if written != setting.value and entry.value == setting.value:
                text = f'found "{written}", which is not valid UTF-8; save the files of all nodes as UTF-8'
                self.warn(ConfigWarning(self.file, setting.line, f"{table.path}.{setting.key}", text))
                table.values[setting.key] = Value(CmapEntry(entry.type, written), setting.line, octets(setting.value))
            else:
                table.values[setting.key] = Value(entry, setting.line)

    def _begin_nodelist(self, section: Section) -> None:
        if self._nodelist_line:
            # corosync would number the nodes from 0 again, so the second list would overwrite the first.
            raise ConfigError(
                f"found a second nodelist (the first begins at line {self._nodelist_line}); put all nodes in one",
                file=self.file,
                line=section.line,
                key="nodelist",
            )
        self._nodelist_line = section.line
        self.tables["nodelist"] = Table(self.file, "nodelist", section.line)

    def _table_for(self, section: Section) -> Table:
        if section.path == "nodelist.node":
            if len(self.nodes) == PROCESSOR_COUNT_MAX:
                raise self.tables["nodelist"].error(
                    "", f"the nodelist has too many nodes: a ring cannot have more than {PROCESSOR_COUNT_MAX} nodes"
                )
            self.nodes.append(Table(self.file, f"nodelist.node.{len(self.nodes)}", section.line))
            return self.nodes[-1]
        if section.path == "removed.node":
            if len(self.removed) == REMOVED_NODES_MAX:
                raise Table(self.file, "removed", section.line).error(
                    "", f"this section cannot list more than {REMOVED_NODES_MAX} removed nodes"
                )
            self.removed.append(Table(self.file, f"removed.node.{len(self.removed)}", section.line))
            return self.removed[-1]
        if section.path == "uidgid":
            self.uidgid.append(Table(self.file, "uidgid", section.line))
            return self.uidgid[-1]
        path = section.path
        if path == "totem.interface":
            path = f"{path}.{self._link(section)}"
        elif path == "logging.logger_subsys":
            name = self._last(section, "subsys")
            if not name:
                raise ConfigError(
                    "subsys is missing; name the subsystem, for example subsys: CPG",
                    file=self.file,
                    line=section.line,
                    key=path,
                )
            if not NAME.fullmatch(name):
                raise ConfigError(
                    f'subsys "{name}" is not a valid name: only letters, digits, _ - and / are allowed',
                    file=self.file,
                    line=section.line,
                    key=path,
                )
            path = f"{path}.{name}"
        return self.tables.setdefault(path, Table(self.file, path, section.line))

    def _link(self, section: Section) -> int:
        number = self._last(section, "linknumber") or "0"
        return int(number) if re.fullmatch(r"[0-9]{1,3}", number) else 0  # invalid values are reported later

    @staticmethod
    def _last(section: Section, key: str) -> str | None:
        return next((setting.value for setting in reversed(section.settings) if setting.key == key), None)

    def _checked(self, section: Section, setting: Setting, path: str) -> CmapEntry:
        as_text = CmapEntry(CmapType.STRING, setting.value)
        key = f"{path}.{setting.key}" if path else setting.key
        directive = SCHEMA.find(section.path, setting.key)
        if directive is None:
            if section.path == "uidgid":
                raise ConfigError(
                    "only uid and gid are allowed in section uidgid", file=self.file, line=setting.line, key=key
                )
            known = SCHEMA.is_free(section.path) or self._is_ignored(section.path)
            if not known and section.path not in self._unknown_sections:
                # Finding a suggestion scans the whole schema, so skip it once warnings are no longer kept.
                advice = SCHEMA.nearest_key(section.path, setting.key) if len(self.warnings) < WARNINGS_MAX else ""
                text = f"unknown key, ignored{'; ' + advice if advice else ''}"
                self.warn(ConfigWarning(self.file, setting.line, key, text))
            return as_text
        try:
            entry = typed(directive, setting.value)
        except ValueError as error:
            text = f"{error}{remark(setting.value)}"
            raise ConfigError(text, file=self.file, line=setting.line, key=key) from None
        if directive.choices:
            if entry.value != directive.canonical(setting.value):
                text = (
                    f'found "{setting.value}", which corosync and totemd read as {entry.value!s}; '
                    f"write {entry.value!s} instead"
                )
                self.warn(ConfigWarning(self.file, setting.line, key, text))
        elif directive.type is CmapType.STRING and (comment := remark(setting.value)):
            self.warn(ConfigWarning(self.file, setting.line, key, f'found "{printable(setting.value)}"{comment}'))
        self._check_supported(directive, setting, key)
        return entry

    def _check_supported(self, directive: Directive, setting: Setting, key: str) -> None:
        obeyed = directive.status is Status.OBEYED or (directive.status is Status.BY_KNET and self.is_knet)
        if obeyed or setting.value in directive.harmless:
            return
        text = f'found "{setting.value}"; {directive.note}'
        if directive.status is Status.REFUSED:
            raise ConfigError(text, file=self.file, line=setting.line, key=key)
        if self._is_ignored(directive.section):
            return
        if directive.key == "key":
            text = directive.note  # the value is a secret and must not be logged
        self.warn(ConfigWarning(self.file, setting.line, key, f"ignored: {text}"))

    def _is_ignored(self, path: str) -> bool:
        for ignored, note in IGNORED_SECTIONS.items():
            if path == ignored or path.startswith(ignored + "."):
                if ignored not in self._unknown_sections:
                    self._unknown_sections.add(ignored)
                    self.warn(ConfigWarning(self.file, 0, ignored, f"this section is ignored: {note}"))
                return True
        return False

    def _warn_unknown_section(self, section: Section) -> None:
        if section.path not in self._unknown_sections:
            self._unknown_sections.add(section.path)
            advice = SCHEMA.nearest_section(section.path) if len(self.warnings) < WARNINGS_MAX else ""
            text = f"unknown section, ignored{'; ' + advice if advice else ''}"
            self.warn(ConfigWarning(self.file, section.line, section.path, text))


def _transport(root: Section) -> str | None:
    """Return totem.transport as written in the file, or None if it is unset. If it is repeated, the last value wins."""
    words = [
        setting.value
        for section in root.sections
        if section.path == "totem"
        for setting in section.settings
        if setting.key == "transport"
    ]
    return words[-1] if words else None
