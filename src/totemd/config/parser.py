"""The parser for corosync.conf, which yields sections and settings with their line numbers (corosync.conf(5)).

Each line is tried, in this order, as: blank or a comment (starts with `#`); the start of a section (contains `{`); a
setting `key: value` (contains `:`); the end of a section (contains `}`). So a value cannot contain `{`, and a comment
must be on its own line. `schema` and `document` interpret the result.
"""

import re
lazy import unicodedata

from totemd.config.encoding import legible, octets
from totemd.errors import ConfigError
from totemd.record import record

FILE_SIZE_MAX = 1024 * 1024
"""Maximum size of corosync.conf in characters. A file with 384 nodes and every option needs a tenth of that."""

LINE_SIZE_MAX = 510
"""Maximum bytes in a line, excluding the newline. corosync reads lines into a 512-byte buffer."""

PATH_SIZE_MAX = 255
"""Maximum length of a setting's full dotted name, such as totem.interface.mcastport, which becomes a cmap key."""

_BLANKS = " \t\r\v\f"
NAME = re.compile(r"[A-Za-z0-9_/-]+")
"""Pattern for a valid key or section name in corosync.conf: letters, digits, "_", "-" and "/", as in cmap keys."""

_CONTROL = re.compile(r"[\x00-\x08\x0e-\x1f\x7f]")
_TRAILING_COMMENT = re.compile(r"[ \t](#.*)")
_QUOTED = re.compile(r"[\"'\u201c\u201e\u2018\xab].*[\"'\u201c\u201d\u2019\xbb]")
_WIDE = {"\uff1a": ":", "\uff5b": "{", "\uff5d": "}"}
"""Maps the full-width colon and braces of East Asian keyboards to their ASCII forms, for hints in syntax errors."""


@record
class Setting:
    """One parsed `key: value` line of corosync.conf, with its line number."""

    key: str
    value: str
    line: int


@record
class Section:
    """One `name { ... }` block of corosync.conf, with its settings and subsections in file order. The root section
    stands for the whole file and has an empty path.
    """

    path: str
    line: int
    settings: list[Setting]
    sections: list[Section]


def parse(text: str, file: str) -> Section:
    """Parse a configuration file into a tree. Raise ConfigError, with the file and line, for a syntax error."""
    if len(text) > FILE_SIZE_MAX:
        raise ConfigError(f"the file has {len(text)} characters; at most {FILE_SIZE_MAX} are allowed", file=file)
    if "\r" in text.strip(_BLANKS) and "\n" not in text:
        raise ConfigError(
            f"the file's lines end in CR (classic Mac OS), so it reads as one line; "
            f"save it with Unix line ends, or convert it: tr '\\r' '\\n' < {file} > new.conf",
            file=file,
            line=1,
        )
    root = Section("", 0, [], [])
    open_sections = [root]
    for number, raw in enumerate(text.split("\n"), 1):
        try:
            _parse_line(_cleaned(raw), number, open_sections)
        except _SyntaxError as error:
            text = legible(str(error)) + remark(raw.rstrip(_BLANKS))
            raise ConfigError(text, file=file, line=number, key=open_sections[-1].path) from None
    if len(open_sections) > 1:
        left = open_sections[-1]
        last_line = text.count("\n") + 1
        brace_hint = _misplaced_brace_hint(text, left.line)
        raise ConfigError(
            f"this section is never closed; add a line with }} (the file ends at line {last_line}){brace_hint}",
            file=file,
            line=left.line,
            key=left.path,
        )
    return root


def remark(value: str) -> str:
    """Return an error hint about a likely typing mistake in `value`, or "" if there is none.

    The hint covers invisible characters, a trailing comment, quotes and a final semicolon.
    """
    hidden = next((character for character in value if _is_hidden(character)), None)
    if hidden is not None:
        name = unicodedata.name(hidden, "control character").lower()
        return f"; remove the invisible character U+{ord(hidden):04X} ({name})"
    found = _TRAILING_COMMENT.search(value)
    if found:
        return f'; a comment needs a line of its own: "{found.group(1)}" is not treated as a comment here'
    if _QUOTED.fullmatch(value):
        return "; quotation marks are read as part of the value: remove them"
    return "; lines must not end with a semicolon" if value.endswith(";") else ""


def _misplaced_brace_hint(text: str, begin: int) -> str:
    """Look for a line such as `key: value }`, which would explain why a section is never closed.

    Search `text` below line number `begin`. Return a hint to append to the error message, or "" if there is no such
    line.
    """
    # The brace on such a line is read as part of the value, so the section is never closed.
    for number, line in enumerate(text.split("\n")[begin:], begin + 1):
        line = line.strip(_BLANKS)
        if line.endswith("}") and ":" in line and "{" not in line and not line.startswith("#"):
            return f". The }} at the end of line {number} is read as part of the value: move it to a line of its own"
    return ""


def _is_hidden(character: str) -> bool:
    if character.isprintable() or character == "\t" or _CONTROL.match(character):
        # Control characters are reported as a separate error.
        return False
    # Surrogates stand for bytes in other encodings, which are visible letters.
    return not "\ud800" <= character <= "\udfff"


class _SyntaxError(Exception):
    """A syntax error in one line. `parse` converts it to a ConfigError with the location."""


def _cleaned(raw: str) -> str:
    size = len(octets(raw))
    if size > LINE_SIZE_MAX and not raw.strip(_BLANKS).startswith("#"):
        raise _SyntaxError(f"the line has {size} bytes; at most {LINE_SIZE_MAX} are allowed")
    line = raw.strip(_BLANKS)
    if not line.startswith("#") and (found := _CONTROL.search(line)):
        raise _SyntaxError(
            f"the line contains the control character {found.group()!r}; remove it, or save the file as UTF-8"
        )
    return line


def _parse_line(line: str, number: int, open_sections: list[Section]) -> None:
    if not line or line.startswith("#"):
        return
    here = open_sections[-1]
    if "{" in line:
        open_sections.append(_open_section(line, number, here))
        here.sections.append(open_sections[-1])
    elif ":" in line:
        key, _, value = line.partition(":")
        key = _checked_name(key.strip(_BLANKS), here.path, "key")
        here.settings.append(Setting(key, value.strip(_BLANKS), number))
    elif "}" in line:
        if line != "}":
            raise _SyntaxError(f'found "{line}"; a closing }} must be on a line of its own')
        if len(open_sections) == 1:
            raise _SyntaxError("unexpected }: no section is open here; remove it")
        open_sections.pop()
    else:
        ascii_hint = "".join(f"; for {found} write {_WIDE[found]}" for found in sorted(set(line) & set(_WIDE)))
        raise _SyntaxError(
            f'found "{line}"; expected a section start "name {{", a setting "key: value" or "}}"{ascii_hint}'
        )


def _open_section(line: str, number: int, parent: Section) -> Section:
    name, _, rest = line.partition("{")
    if rest.strip(_BLANKS):
        hint = "; a value cannot contain {" if ":" in name else "; begin a new line after {"
        raise _SyntaxError(f'found "{rest.strip(_BLANKS)}" after {{{hint}')
    # corosync also ignores a colon between the name and the brace.
    name = _checked_name(name.strip(_BLANKS + ":"), parent.path, "section name")
    return Section(f"{parent.path}.{name}" if parent.path else name, number, [], [])


def _checked_name(name: str, path: str, name_kind: str) -> str:
    if not name:
        raise _SyntaxError(f"a {name_kind} is missing")
    if not NAME.fullmatch(name):
        # corosync allows dots, but they could set a nested section's key while bypassing that section's rules.
        raise _SyntaxError(f'"{name}" is not a valid {name_kind}: only letters, digits, _ - and / are allowed')
    if len(path) + 1 + len(name) > PATH_SIZE_MAX:
        raise _SyntaxError(f"the full dotted path of this {name_kind} exceeds {PATH_SIZE_MAX} characters")
    return name


def value_of(root: Section, path: str, key: str) -> str | None:
    """Return the value of `key` in the top-level section named `path`, or None. If it is set more than once, the
    last value wins.
    """
    settings = (setting for section in root.sections if section.path == path for setting in section.settings)
    found = [setting.value for setting in settings if setting.key == key]
    return found[-1] if found else None
