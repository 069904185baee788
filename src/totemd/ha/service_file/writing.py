"""Writes the settings of services as TOML 1.0, which every release and other tools can read."""

from collections.abc import Mapping
from typing import Any, Final

from totemd.durations import parse_duration, unit_of
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.warning_kinds import is_momentary
from totemd.ha.settings import DEFAULTS, SETTINGS, Kind, Setting, settings_of
from totemd.ids import NodeId

TABLE: Final = "service"
ACKNOWLEDGE: Final = "acknowledge"
LAST_LINE: Final = "# end of services"
FIRST_LINE: Final = f'# For `totemctl service apply`. Without the line "{LAST_LINE}", this file is incomplete.'
"""A file that is cut off at the end of a line is still valid TOML."""
EXCERPT_LINE: Final = "# not all services"
"""Keeps --prune from removing the others."""

_LIST_WIDTH: Final = 100


def export(definitions: Mapping[str, Definition], node_names: Mapping[NodeId, str], *, is_excerpt: bool = False) -> str:
    """Return the file for these services. A node without a name is written as its id."""
    lines = [FIRST_LINE]
    if is_excerpt:
        lines.append(EXCERPT_LINE)
    for name, definition in sorted(definitions.items()):
        lines += ["", f"[{TABLE}.{name}]"]
        lines += [f"{key} = {value}" for key, value in written_settings(definition, node_names).items()]
    return "\n".join([*lines, "", LAST_LINE, ""])


def written_settings(definition: Definition, node_names: Mapping[NodeId, str]) -> dict[str, str]:
    """Return the TOML of each setting that differs from its default, or whose default depends on the hosts."""
    values = settings_of(definition)
    written = {}
    for setting in SETTINGS:
        value = values[setting.key]
        if setting.stateful or value != DEFAULTS[setting.key]:
            written[setting.option] = _toml(_readable(setting, value, node_names))
    if lasting := {warning for warning in definition.acknowledged if not is_momentary(warning)}:
        written[ACKNOWLEDGE] = _toml(sorted(lasting))
    return written


def _readable(setting: Setting, value: Any, node_names: Mapping[NodeId, str]) -> object:
    if setting.kind in (Kind.NODES, Kind.RANKING):
        return [node_names.get(nodeid, nodeid) for nodeid in value]
    if setting.kind is Kind.MEMORY:
        return f"{value}M" if value % 1024 else f"{value // 1024}G"
    if unit_of(setting.key) and parse_duration(f"{value:g}s") == value:
        return f"{value:g}s"
    return value


def _toml(value: object) -> str:
    if isinstance(value, str):
        return '"' + "".join(map(_escaped, value)) + '"'
    if isinstance(value, list | tuple):
        items = [_toml(item) for item in value]
        in_one_line = ", ".join(items)
        if len(in_one_line) <= _LIST_WIDTH:
            return f"[{in_one_line}]"
        return "[\n" + "".join(f"    {item},\n" for item in items) + "]"
    assert isinstance(value, bool | int | float)
    return str(value).lower()


def _escaped(character: str) -> str:
    if character in '"\\':
        return f"\\{character}"
    # TOML must be UTF-8, whatever the encoding of standard output.
    if character.isascii() and character.isprintable():
        return character
    return f"\\U{ord(character):08X}"
