"""Reading and editing of one corosync.conf setting, named by its cmap key, such as totem.interface.0.ttl."""

from typing import Final

from totemd.config.directives import SCHEMA, TIME_UNITS
from totemd.config.parser import LINE_SIZE_MAX, NAME, PATH_SIZE_MAX
from totemd.config.schema import typed
from totemd.durations import parse_duration
from totemd.errors import OperatorError
from totemd.limits import LINKS_MAX
from totemd.managed.editing.editor import INDENT, Block, EditedText, leading
from totemd.record import record, replace

_INTERFACE: Final = "totem.interface"

_SELECTORS: Final = {_INTERFACE: "linknumber", "logging.logger_subsys": "subsys"}
"""Sections that can repeat, each with the setting that tells its instances apart."""

_LISTS: Final = ("nodelist.node", "removed.node")
"""Sections that can repeat, and whose instances are numbered from 0 in file order."""

_READ_ONLY: Final = {
    "nodelist": "to change the nodelist, use totemctl node set, cluster link, cluster join or node remove",
    "removed": "totemd maintains the section 'removed' itself, to keep removed nodes from rejoining",
    **dict.fromkeys(
        ("quorum.witness.id", "quorum.witness.fingerprint"),
        "add a witness with totemctl cluster invite --witness, or remove it with totemctl cluster witness remove",
    ),
    "totem.config_version": "it is incremented automatically",
    "totem.cluster_id": "it identifies the cluster",
    "totem.cluster_name": "it identifies the cluster",
    "totem.key": "use totemctl cluster rotate-key",
}
"""The keys and sections that `config set` and `config unset` refuse to change, each with the advice to print."""


@record
class SettingKey:
    """The section and name of a corosync.conf setting.

    `instance` selects one of several sections with the same name, like the 0 in totem.interface.0.ttl. It is empty for
    a section that needs no such index.
    """

    section: str
    instance: str
    name: str

    def __str__(self) -> str:
        return ".".join(filter(None, (self.section, self.instance, self.name)))


def parse_key(text: str) -> SettingKey:
    """Parse a dotted key, which need not be a known setting. Raise OperatorError if it is malformed."""
    *path, name = parts = text.split(".")
    if not path or len(text) > PATH_SIZE_MAX or not all(map(NAME.fullmatch, parts)):
        raise OperatorError(f"invalid key {text!r}: expected SECTION.NAME, such as totem.token")
    section, parent = ".".join(path), ".".join(path[:-1])
    if section == "uidgid":
        raise OperatorError(
            f"this command cannot handle {text}, which can have several values; "
            "use totemctl cluster config show or edit"
        )
    if section in (*_SELECTORS, *_LISTS):
        selector = _SELECTORS.get(section, "index")
        raise OperatorError(
            f"invalid key {text!r}: there can be several {section} sections, so write "
            f"{section}.{selector.upper()}.{name}, replacing {selector.upper()} with the section's {selector}"
        )
    if parent == _INTERFACE and path[-1] not in map(str, range(LINKS_MAX)):
        raise OperatorError(f"invalid link number {path[-1]!r} in {text}: expected 0 to {LINKS_MAX - 1}")
    return SettingKey(parent, path[-1], name) if parent in (*_SELECTORS, *_LISTS) else SettingKey(section, "", name)


def unknown_key_message(key: SettingKey) -> str:
    """Return a message with a spelling hint if `key` is not a known setting, or else ""."""
    if SCHEMA.find(key.section, key.name) is not None or SCHEMA.is_free(key.section):
        return ""
    known = SCHEMA.knows_section(key.section)
    hint = SCHEMA.nearest_key(key.section, key.name) if known else SCHEMA.nearest_section(key.section)
    return f"unknown key {key}; {hint or 'docs/configuration.md lists all keys'}"


def as_written(path: str, value: str) -> str:
    """Return a time with units as the plain number that the setting `path` takes, and any other value unchanged."""
    number = parse_duration(value, TIME_UNITS[path], needs_unit=True) if path in TIME_UNITS else None
    return str(int(number)) if number is not None and number.is_integer() else value


def read_setting(text: str, key: SettingKey) -> str | None:
    """Return the value of `key` as written in the configuration `text`, or None. The last occurrence wins."""
    values = (block.value(key.name) for block in reversed(_sections(EditedText(text), key)))
    return next((value for value in values if value is not None), None)


def with_setting(text: str, key: SettingKey, value: str) -> str:
    """Return the corosync.conf `text` with `key` set to `value`. Missing sections are added.

    Raise OperatorError if the key is read-only or the value cannot be written to the file.
    """
    _check_writable(key)
    _check_value(key, value)
    if read_setting(text, key) == value:
        return text
    edited = EditedText(text)
    sections = _sections(edited, key)
    lines = [f"{key.name}: {value}"]
    if holding := [block for block in sections if block.value(key.name) is not None]:
        for block in holding:
            edited.set(block, key.name, value)
    elif sections:
        _append(edited, sections[-1], lines)
    else:
        selector = [f"{_SELECTORS[key.section]}: {key.instance}"] if key.instance else []
        _add_section(edited, key.section, selector + lines)
    return edited.checked()


def without_setting(text: str, key: SettingKey) -> str:
    """Return the corosync.conf `text` with `key` removed. Sections that become empty are removed too.

    Raise OperatorError if the key is read-only.
    """
    _check_writable(key)
    edited = EditedText(text)
    dropped = {line for block in _sections(edited, key) for name, _, line in block.settings if name == key.name}
    # Subsections come first, because removing one may empty its parent.
    for block in reversed(edited.blocks):
        content = {line for line in range(block.start + 1, block.end) if edited.lines[line].strip()}
        content -= {line for name, _, line in block.settings if name == _SELECTORS.get(block.path)}
        if content and content <= dropped:
            follows_blank = block.start > 0 and not edited.lines[block.start - 1].strip()
            dropped.update(range(block.start - follows_blank, block.end + 1))
    for line in dropped:
        edited.drop(line, line)
    return edited.checked()


def _check_writable(key: SettingKey) -> None:
    for prefix, advice in _READ_ONLY.items():
        if f"{key}.".startswith(f"{prefix}."):
            raise OperatorError(f"this command cannot change {key}: {advice}")
    if key.name == _SELECTORS.get(key.section):
        raise OperatorError(
            f"this command cannot change {key}, because it uses {key.name} to find the {key.section} section; "
            "use totemctl cluster config edit"
        )


def _check_value(key: SettingKey, value: str) -> None:
    if message := unknown_key_message(key):
        raise OperatorError(message)
    if not value:
        raise OperatorError(f"the value for {key} is empty; to remove the key, use totemctl cluster config unset")
    if not value.isprintable() or "{" in value or value != value.strip():
        raise OperatorError(
            f"invalid value {value!r} for {key}: corosync.conf has no quoting, so a value cannot contain line breaks, "
            'control characters or "{", or begin or end with a space'
        )
    size_max = LINE_SIZE_MAX - len(f"{INDENT * (key.section.count('.') + 1)}{key.name}: ")
    if len(value.encode()) > size_max:
        raise OperatorError(f"the value for {key} has {len(value.encode())} bytes; at most {size_max} fit on its line")
    if (directive := SCHEMA.find(key.section, key.name)) is not None:
        try:
            # Existing files may rely on corosync's fallback for invalid values, but a new value must be valid.
            typed(replace(directive, otherwise=""), value)
        except ValueError as error:
            raise OperatorError(f"invalid value for {key}: {error}") from None


def _sections(edited: EditedText, key: SettingKey) -> list[Block]:
    """Return the sections in which `key` can be set, in file order."""
    blocks = edited.all(key.section)
    return [block for index, block in enumerate(blocks) if _instance(block, index) == key.instance]


def _instance(block: Block, index: int) -> str:
    """Return the index or name that a cmap key uses for the section `block`, like the 0 in totem.interface.0.ttl.

    Return "" for a section that needs none.
    """
    if block.path not in _SELECTORS:
        return str(index) if block.path in _LISTS else ""
    value = block.value(_SELECTORS[block.path]) or ""
    return (value.lstrip("0") or "0") if block.path == _INTERFACE else value


def _append(edited: EditedText, block: Block, lines: list[str]) -> None:
    """Insert `lines` at the end of a section, indented like its other settings."""
    indent = leading(edited.lines[block.start]) + INDENT
    if block.settings:
        indent = leading(edited.lines[block.settings[0][2]])
    edited.lines[block.end : block.end] = [indent + line for line in lines]


def _add_section(edited: EditedText, path: str, lines: list[str]) -> None:
    """Add a section with the content `lines`, and any of its parent sections that are missing."""
    while path:
        path, _, name = path.rpartition(".")
        lines = [f"{name} {{", *(INDENT + line for line in lines), "}"]
        if (parent := edited.one(path)) is not None:
            _append(edited, parent, lines)
            return
    edited.lines += [*lines, ""]
