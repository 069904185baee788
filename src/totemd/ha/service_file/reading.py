"""Parses a file of services, and checks each value by itself. `ha.admin.file_plan` checks how they fit together."""

import re
import tomllib
from collections.abc import Iterable, Mapping
from difflib import get_close_matches
from typing import Any, Final

from totemd.documents import INTEGER_MAX, InvalidDocument
from totemd.durations import parse_duration, unit_of
from totemd.errors import OperatorError, printable
from totemd.ha.core.model.definitions import validate_name
from totemd.ha.core.model.memory import parse_mib
from totemd.ha.core.model.warning_kinds import is_momentary
from totemd.ha.service_file.lines import KeyPath, excess, key_lines
from totemd.ha.service_file.writing import ACKNOWLEDGE, EXCERPT_LINE, FIRST_LINE, LAST_LINE, TABLE
from totemd.ha.settings import BLANK, BY_KEY, SETTINGS, Kind, Setting, Settings, canonical, with_implied, with_values
from totemd.limits import SERVICE_ACKNOWLEDGED_MAX, SERVICES_MAX
from totemd.ownership.rules import TIME_MIN_S
from totemd.record import record
from totemd.written import decode_text

FILE_BYTES_MAX: Final = 1024 * 1024
LINE_LENGTH_MAX: Final = 12_000
ERRORS_MAX: Final = 20

_KEYS: Final = {
    **{setting.key.replace("_", "-"): setting.key for setting in SETTINGS},
    **{setting.option: setting.key for setting in SETTINGS},
    ACKNOWLEDGE: ACKNOWLEDGE,
}
"""The names of the API's fields work too."""
_OPTIONS: Final = (*(setting.option for setting in SETTINGS), ACKNOWLEDGE)
_COMMANDS: Final = {
    **dict.fromkeys(("started", "stopped", "enabled", "state"), "`totemctl service start` or `stop`"),
    **dict.fromkeys(("node", "target"), "prefer, or `totemctl service move`"),
    "maintenance": "`totemctl service maintenance`",
}
_TOLERANT: Final = with_values(BLANK, {"units": ("_.path",), "stop_s": TIME_MIN_S, "check_command": "true"})
"""A definition that contradicts no valid value of any one setting."""


@record
class WrittenService:
    """The table of one service. `settings` has only what is written, with nodes by name or id."""

    settings: Settings
    acknowledged: tuple[str, ...]
    source: str
    line: int
    lines: Mapping[str, int]
    """By the key of the setting, or ACKNOWLEDGE."""

    def line_for(self, error: str) -> int:
        """Return the line of the first option, unit or address that an error mentions, or else that of the table."""
        mentions = {f"--{option}": _KEYS[option] for option in _OPTIONS}
        for key in ("units", "addresses"):
            mentions.update((part.partition("/")[0], key) for part in self.settings.get(key, ()))
        for word in error.split():
            key = mentions.get(word.strip("():;,"), "")
            if key in self.lines:
                return self.lines[key]
        return self.line


@record
class ServiceFile:
    """The services in the order of the file. `source` names the file in messages."""

    source: str
    services: Mapping[str, WrittenService]
    is_excerpt: bool = False
    """Whether this is a single export of some services."""
    empty_files: tuple[str, ...] = ()
    """The files that define no service, as a failed export leaves them."""


def describe_errors(errors: Iterable[tuple[str, int, str]]) -> str:
    """Return a line of text for each error, which is given after its file and line. The file may be ""."""
    lines = []
    for source, number, text in sorted(errors):
        lines.append(printable(f"{source}, line {number}: {text}" if source else text))
    if len(lines) > ERRORS_MAX:
        lines[ERRORS_MAX:] = ["... and further errors"]
    return "\n".join(lines)


def parse(text: str, source: str) -> ServiceFile:
    """Return the services of a file. Raise InvalidDocument with the line of each error."""
    document = _load(text, source)
    reader = _Reader(source, key_lines(text, depth=3))
    services = reader.read(document)
    if reader.errors:
        raise InvalidDocument(describe_errors(reader.errors))
    excerpts = [line for line in text.split("\n") if line.strip() == EXCERPT_LINE]
    return ServiceFile(source, services, is_excerpt=len(excerpts) == 1, empty_files=() if services else (source,))


def parse_all(contents: Mapping[str, bytes], source: str) -> ServiceFile:
    """Return the services of several files, which are given by name, as one file called `source`."""
    services: dict[str, WrittenService] = {}
    errors = []
    empty_files: list[str] = []
    is_excerpt = False
    for path, data in contents.items():
        try:
            file = parse(decode_text(data, path), path)
        except OperatorError as error:
            errors += str(error).split("\n")
            continue
        empty_files += file.empty_files
        # A directory is meant to be complete, even if it has only one file left.
        is_excerpt = file.is_excerpt and path == source
        for name, written in file.services.items():
            first = services.setdefault(name, written)
            if first is not written:
                text = f"service {name} is already defined in {first.source}, line {first.line}"
                errors.append(describe_errors([(path, written.line, text)]))
    if len(services) > SERVICES_MAX:
        errors.append(f"a cluster can have at most {SERVICES_MAX} services")
    if len(errors) > ERRORS_MAX:
        errors[ERRORS_MAX:] = ["... and further errors"]
    if errors:
        raise InvalidDocument("\n".join(errors))
    return ServiceFile(source, services, is_excerpt, tuple(empty_files))


def _load(text: str, source: str) -> dict[str, Any]:
    def refusal(number: int, cause: str) -> InvalidDocument:
        return InvalidDocument(describe_errors([(source, number, cause)]))

    lines = [line.strip() for line in text.rstrip().split("\n")]
    for number, line in enumerate(lines, 1):
        if len(line) > LINE_LENGTH_MAX:
            raise refusal(number, f"a line can have at most {LINE_LENGTH_MAX} characters")
    if lines.count(FIRST_LINE) > lines.count(LAST_LINE):
        raise refusal(len(lines), f'the exported file seems cut off; if it is complete, add the line "{LAST_LINE}"')
    if found := excess(text):
        raise refusal(*found)
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        number = min(error.lineno, len(lines))
        raise refusal(number, f"invalid TOML: {error.msg}{_syntax_advice(error.msg, lines[number - 1])}") from None
    except RecursionError, ValueError:
        raise InvalidDocument(f"{printable(source)} has a value that is too long or nested too deeply") from None


def _syntax_advice(cause: str, line: str) -> str:
    if "overwrite" in cause or "twice" in cause:
        return '; write each service and key once, and several values as ["a", "b"]'
    if line.startswith("```"):
        return "; delete the lines with ``` that were copied from Markdown"
    if re.search("[\u2018\u2019\u201c\u201d]", line):
        return "; replace the curly quotes by straight ones"
    if not line.expandtabs().isprintable():
        return "; the line has an invisible character, such as a no-break space"
    if "\\" in line:
        return "; put text with a backslash in 'single quotes'"
    return '; a setting looks like unit = "nginx.service", grace = "10s" or failback = true'


class _Reader:
    """Converts the tables of a document, and collects the errors."""

    def __init__(self, source: str, lines: Mapping[KeyPath, int]) -> None:
        self._source = source
        self._lines = lines
        self.errors: list[tuple[str, int, str]] = []

    def _reject(self, path: KeyPath, text: str) -> None:
        self.errors.append((self._source, self._lines[path], text))

    def read(self, document: Mapping[str, Any]) -> dict[str, WrittenService]:
        expected = f"begin each service with a line like [{TABLE}.web]"
        for key in document.keys() - {TABLE}:
            self._reject((key,), f"unexpected {key!r}: {expected}")
        tables = document.get(TABLE, {})
        if not isinstance(tables, dict):
            self._reject((TABLE,), expected)
            return {}
        services: dict[str, WrittenService] = {}
        for name, table in tables.items():
            if len(services) == SERVICES_MAX:
                self._reject((TABLE, name), f"a cluster can have at most {SERVICES_MAX} services")
                break
            try:
                if not isinstance(table, dict):
                    raise InvalidDocument(expected)
                validate_name(name)
                services[name] = self._service(name, table)
            except InvalidDocument as error:
                self._reject((TABLE, name), str(error))
        return services

    def _service(self, name: str, table: Mapping[str, object]) -> WrittenService:
        settings = {}
        acknowledged: tuple[str, ...] = ()
        lines: dict[str, int] = {}
        for word, value in table.items():
            if len(self.errors) > ERRORS_MAX:
                break
            try:
                key = _key(word)
                if key in lines:
                    raise InvalidDocument(f"this is already set in line {lines[key]}")
                lines[key] = self._lines[TABLE, name, word]
                if key == ACKNOWLEDGE:
                    acknowledged = _warnings(value)
                else:
                    settings[key] = _value(BY_KEY[key], value)
                    _check(key, settings[key])
            except InvalidDocument as error:
                self._reject((TABLE, name, word), f"{word}: {error}")
        return WrittenService(with_implied(settings), acknowledged, self._source, self._lines[TABLE, name], lines)


def _key(word: str) -> str:
    spelling = word.lower().replace("_", "-").removeprefix("--")
    if spelling in _KEYS:
        return _KEYS[spelling]
    if spelling in _COMMANDS:
        raise InvalidDocument(f"the file holds no live state; use {_COMMANDS[spelling]}")
    if similar := get_close_matches(spelling, _OPTIONS, 1):
        raise InvalidDocument(f"unknown setting; did you mean {similar[0]}?")
    raise InvalidDocument(f"unknown setting; expected one of {', '.join(_OPTIONS)}")


def _warnings(value: object) -> tuple[str, ...]:
    warnings = _items(value, (str,))
    if len(set(warnings)) > SERVICE_ACKNOWLEDGED_MAX:
        raise InvalidDocument(f"a service can have at most {SERVICE_ACKNOWLEDGED_MAX} acknowledged warnings")
    for warning in filter(is_momentary, warnings):
        raise InvalidDocument(f"{warning} concerns one incident; accept it with `totemctl service acknowledge`")
    return warnings


def _items(value: object, types: tuple[type, ...]) -> tuple[Any, ...]:
    """Return a list's items. As in an option, one text may have several, separated by commas."""
    if isinstance(value, str):
        return tuple(value.replace(",", " ").split())
    items = value if isinstance(value, list) else [value]
    if any(type(item) not in types for item in items):
        raise InvalidDocument('expected a list like ["a", "b"]')
    return tuple(items)


def _value(setting: Setting, value: object) -> object:
    match setting.kind:
        case Kind.TEXT:
            if not isinstance(value, str):
                raise InvalidDocument("expected one text in quotes")
            return value
        case Kind.FLAG:
            if not isinstance(value, bool):
                raise InvalidDocument("expected true or false, without quotes")
            return value
        case Kind.TIME | Kind.COUNT | Kind.MEMORY:
            return _number(setting, value)
        case Kind.NODES | Kind.RANKING:
            return _items(value, (str, int))
        case Kind.LIST | Kind.UNITS | Kind.SERVICES:
            # A template's unset variable must not take a service's parts away.
            if setting.key in ("units", "addresses") and isinstance(value, str) and not _items(value, (str,)):
                raise InvalidDocument("the text is empty; for none, write [] or leave out the line")
            return canonical(setting.key, _items(value, (str,)))


def _number(setting: Setting, value: Any) -> float:
    is_text = isinstance(value, str)
    if setting.kind is Kind.MEMORY:
        expected = 'a size like "512M" or "4G"'
        number = parse_mib(value) if is_text else value
    elif unit_of(setting.key):
        expected = 'a number of seconds, or a time like "10s" or "1m30s"'
        number = parse_duration(value) if is_text else value
    else:
        expected = "a number"
        number = int(value) if is_text and re.fullmatch("[0-9]{1,18}", value) else value
    if isinstance(number, bool) or not isinstance(number, int | float):
        raise InvalidDocument(f"expected {expected}")
    if not 0 <= number <= INTEGER_MAX:
        raise InvalidDocument("the number is negative or too large")
    if setting.kind is Kind.TIME:
        return float(number)
    if number != int(number):
        raise InvalidDocument(f"expected a whole number, not {number}")
    return int(number)


def _check(key: str, value: object) -> None:
    if value == ():
        return
    values = dict(with_implied({key: value}))
    if key == "addresses":
        values["units"] = ()
    definition = with_values(_TOLERANT, values)
    definition.resources.validate()
    definition.terms.validate()
    definition.supervision.validate()
    definition.validate()
