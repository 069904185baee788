"""Helpers for the text of corosync.conf: setting its version, comparing two texts, and hashing its settings.

All members hold the same text, but a file on disk may differ in comments, whitespace or key order and still be
equivalent. Equivalent texts have the same `digest` (protocol/, chapter "Replicated configuration").
"""

import hashlib
import re
from collections.abc import Iterator
from difflib import unified_diff
from functools import lru_cache

from totemd.config.parser import Section, parse, remark
from totemd.errors import ConfigError

VERSION_MAX = 2**63 - 1
"""The maximum of totem.config_version, which corosync reads as a signed 64-bit number."""

DIGEST_SIZE_BYTES = 16

_VERSION_KEY = "config_version"
_BLANKS = " \t\r\v\f"

# Repeats of any other section are merged, and the last value of a key wins.
_REPEATED = ("nodelist.node", "removed.node", "totem.interface", "logging.logger_subsys", "uidgid")
"""The names of the corosync.conf sections that may occur once per item, such as one `node` section per node."""


def first_managed_version(previous: int) -> int:
    """Return the config_version of an adopted or restored cluster. A number set by hand may leave no room to count."""
    return previous + 1 if previous < 2**62 else 1


def with_version(text: str, version: int) -> str:
    """Return `text` with totem.config_version set to `version` and everything else unchanged.

    Raises ConfigError if the text does not parse, and ValueError if the version is out of range.
    """
    if not 0 <= version <= VERSION_MAX:
        raise ValueError(f"invalid configuration version {version}: expected 0 to {VERSION_MAX}")
    lines = text.split("\n")
    totem = [section for section in _sections(parse(text, "configuration")) if section.path == "totem"]
    given = [setting.line for section in totem for setting in section.settings if setting.key == _VERSION_KEY]
    for number in given:
        lines[number - 1] = _line_with_version(lines[number - 1], version)
    if not given and totem:
        lines.insert(totem[0].line, f"{_indentation(totem[0], lines)}{_VERSION_KEY}: {version}")
    elif not given:
        lines[:0] = ["totem {", f"    {_VERSION_KEY}: {version}", "}"]
    return "\n".join(lines)


def difference(old: str, new: str, old_name: str = "before", new_name: str = "after") -> str:
    """Return a unified diff from `old` to `new`, or "" if they have the same lines."""
    before, after = (text.removesuffix("\n").split("\n") for text in (old, new))
    found = unified_diff(before, after, old_name, new_name, lineterm="")
    return "".join(f"{line}\n" for line in found)


# Every new ring asks for the digest of the same text, and parsing it takes milliseconds.
@lru_cache(maxsize=1)
def digest(text: str) -> bytes:
    """Return a 16-byte hash of a corosync.conf text that ignores comments, whitespace, key order and
    totem.config_version.

    Never raises: a text that does not parse is hashed verbatim.
    """
    try:
        tables = _tables(parse(text, "configuration"))
    except ConfigError:
        return hashlib.sha256(b"text " + text.encode("utf-8", "surrogatepass")).digest()[:DIGEST_SIZE_BYTES]
    tables.get("totem", {}).pop(_VERSION_KEY, None)
    hashed = hashlib.sha256(b"configuration ")
    for path in sorted(tables):
        for key in sorted(tables[path]):
            for part in (path, key, tables[path][key]):
                data = part.encode("utf-8", "surrogatepass")
                hashed.update(len(data).to_bytes(4, "big") + data)
    return hashed.digest()[:DIGEST_SIZE_BYTES]


def dropped_tombstones(old: str, new: str) -> list[str]:
    """Return the names or ids of the former nodes that `old` lists in its section `removed`, but `new` does not.

    Both arguments are corosync.conf texts. Raises ConfigError if either does not parse.
    """
    kept = {_tombstone(section) for section in _removed(new)}
    lost = [section for section in _removed(old) if _tombstone(section) not in kept]
    return [_value(section, "name") or f"node {_value(section, 'nodeid')}" for section in lost]


def undone_replacements(old: str, new: str) -> list[str]:
    """Check that an edit of corosync.conf, from `old` to `new`, cannot let a replaced host back in.

    When a new host takes over a dead node's entry, the entry gets that host's `uuid` and `public_key`, and is marked
    with the setting `replaced_in`. Return the names or ids of the marked nodes for which the edit changes any of these
    three settings.

    Raise ConfigError if a text does not parse or has a non-numeric node id.
    """
    after = {_nodeid(section): section for section in _listed(new)}
    return [
        _value(section, "name") or f"node {_value(section, 'nodeid')}"
        for section in _listed(old)
        if _value(section, "replaced_in") and _host(section) != _host(after.get(_nodeid(section), section))
    ]


def _host(section: Section) -> list[str]:
    return [_value(section, key) for key in ("uuid", "public_key", "replaced_in")]


def dropped(old: str, new: str) -> list[str]:
    """Return the names or ids of the nodes in the nodelist of `old` but not of `new`.

    Both arguments are corosync.conf texts. Raises ConfigError if either does not parse or has a non-numeric node id.
    """
    # A mistyped id must be an error: otherwise it would look like the removal of that node.
    kept = {_nodeid(section) for section in _listed(new)}
    lost = [section for section in _listed(old) if _nodeid(section) not in kept]
    return [_value(section, "name") or f"node {_value(section, 'nodeid')}" for section in lost]


def _nodeid(section: Section) -> int | None:
    given = next((setting for setting in reversed(section.settings) if setting.key == "nodeid"), None)
    if given is None:
        return None
    if not re.fullmatch(r"\+?[0-9]{1,18}", given.value):
        text = f'expected a number, but "{given.value}" was given{remark(given.value)}'
        raise ConfigError(text, file="configuration", line=given.line, key=f"{section.path}.nodeid")
    return int(given.value)


def _listed(text: str) -> list[Section]:
    return [section for section in _sections(parse(text, "configuration")) if section.path == "nodelist.node"]


def _removed(text: str) -> list[Section]:
    return [section for section in _sections(parse(text, "configuration")) if section.path == "removed.node"]


def _tombstone(section: Section) -> tuple[str, str]:
    return _value(section, "nodeid"), _value(section, "uuid")


def _value(section: Section, key: str) -> str:
    return next((setting.value for setting in reversed(section.settings) if setting.key == key), "")


def _sections(root: Section) -> Iterator[Section]:
    """Yield all sections in file order, without recursion, because a hostile file may be deeply nested."""
    pending = [root]
    while pending:
        section = pending.pop()
        yield section
        pending.extend(reversed(section.sections))


def _tables(root: Section) -> dict[str, dict[str, str]]:
    """Return a corosync.conf's settings, grouped by section path.

    Sections that can repeat are numbered, as in "nodelist.node.2" for the second node.
    """
    tables: dict[str, dict[str, str]] = {}
    counts: dict[str, int] = {}
    for section in _sections(root):
        path = section.path
        if path in _REPEATED:
            counts[path] = counts.get(path, 0) + 1
            path = f"{path}.{counts[path]}"
        if section.settings:
            tables.setdefault(path, {}).update((setting.key, setting.value) for setting in section.settings)
    return tables


def _line_with_version(line: str, version: int) -> str:
    blanks = line[: len(line) - len(line.lstrip(_BLANKS))]
    return f"{blanks}{_VERSION_KEY}: {version}" + ("\r" if line.endswith("\r") else "")


def _indentation(section: Section, lines: list[str]) -> str:
    if not section.settings:
        return "    "
    first = lines[section.settings[0].line - 1]
    return first[: len(first) - len(first.lstrip(_BLANKS))]
