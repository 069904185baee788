"""Masks the secrets in configuration files, logs and JSON, and puts them back into an edited configuration."""

import re
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from totemd.client.records import HistoryEvent
from totemd.errors import ConfigError
from totemd.record import replace

MASK: Final = "***"

# Matched against a name in lower case, with its words joined by "_". The ring's token is not a secret.
_SECRET_NAME: Final = re.compile(
    r"passw(or)?d|passphrase|secret|credential|(^|_)(pass|pw|pwd|psk|pin|community|authorization)[0-9]*$"
    r"|key[0-9]*$|(api|auth|access|bearer|bot|refresh|session)_?token$"
)
_PUBLIC_NAME: Final = re.compile(r"(file|path|dir|public_?key)$")
_WORD_BOUNDARY: Final = re.compile(r"[-/]|(?<=[a-z])(?=[A-Z])")

# "set to" is how the configuration history describes a change.
_ASSIGNMENT: Final = re.compile(r"(?<![\w/-])(?:([\w/-]+)(?:[ \t]*[:=][ \t]*| set to )|--([\w-]+)[ \t]+)(?=\S)")
_JSON_MEMBER: Final = re.compile(r"""(["'.]([\w/-]+)["']\s*:\s*)("(?:[^"\\\n]|\\.)*"|[^\s,{}\[]+)""")
_BY_FORM: Final = (
    re.compile(r"(totemd[tw]?[0-9]+-)[A-Za-z0-9_-]{20,}"),
    re.compile(r"(-----BEGIN [A-Z ]*PRIVATE KEY-----)[^-]*"),
    re.compile(r"(://[^\s/:@]*:)[^\s/@]+(?=@)"),
)
"""Tickets and API tokens, private keys, and the password in a URL."""

_SELECTORS: Final = ("nodeid", "linknumber", "subsys", "name")
"""The settings that tell sections of the same name apart. The first one that a section has counts."""


def _is_secret(name: str) -> bool:
    name = _WORD_BOUNDARY.sub("_", name).lower()
    return bool(_SECRET_NAME.search(name)) and not _PUBLIC_NAME.search(name)


def _masked_line(line: str) -> str:
    for found in _ASSIGNMENT.finditer(line):
        if _is_secret(found[1] or found[2]):
            return line[: found.end()] + MASK
    return line


def _masked_member(found: re.Match[str]) -> str:
    start, name, value = found.groups()
    # The statistics have counters such as "unknown_key".
    is_counter = name.endswith("_key") and value.isdecimal()
    return f'{start}"{MASK}"' if _is_secret(name) and not is_counter else found[0]


def without_secrets(text: str) -> str:
    """Return `text` with keys, passwords and tickets replaced by asterisks."""
    for secret in _BY_FORM:
        text = secret.sub(rf"\1{MASK}", text)
    return _JSON_MEMBER.sub(_masked_member, "\n".join(map(_masked_line, text.split("\n"))))


def masked_event(event: HistoryEvent) -> HistoryEvent:
    """Return `event` without secrets. The description of a configuration change can quote the new value."""
    return replace(event, text=without_secrets(event.text)) if event.kind == "configuration" else event


def with_secrets(text: str, current: str, file: str) -> str:
    """Return the configuration `text` with each masked value replaced by the real one in `current`.

    Raise ConfigError for a masked setting that does not stand for exactly one value. `file` names the text in errors.
    """
    # Imported here, so that `totemctl status` does not load the configuration's parser.
    from totemd.managed.editing.editor import leading

    if MASK not in text:
        return text
    real = defaultdict(set)
    for _, place, line in _placed_lines(current):
        real[place, without_secrets(line)].add(line)
    lines = text.split("\n")
    for number, place, line in _placed_lines(text):
        # Asterisks are a mask only if masking would put them there.
        if MASK not in line or without_secrets(line.replace(MASK, "x" * 32)) != line:
            continue
        if len(found := real[place, line]) == 1:
            lines[number] = leading(lines[number]) + min(found)
        elif not line.startswith("#"):
            problem = f"{MASK} stands for no single secret in the current configuration: write the real value"
            raise ConfigError(problem, file=file, line=number + 1, key=line.partition(":")[0])
    return "\n".join(lines)


def _placed_lines(text: str) -> Iterator[tuple[int, tuple[str, ...], str]]:
    """Yield each line's index, the sections around it, and its content with normal spacing."""
    from totemd.managed.editing.editor import BLANKS, EditedText

    edited = EditedText(text)
    starts, ends = {block.start: block for block in edited.blocks}, {block.end for block in edited.blocks}
    place: tuple[str, ...] = ()
    for number, raw in enumerate(edited.lines):
        line = raw.strip(BLANKS)
        if block := starts.get(number):
            place += (f"{block.path} {next(filter(None, map(block.value, _SELECTORS)), '')}",)
        elif number in ends:
            place = place[:-1]
        elif line.startswith("#"):
            yield number, place, line
        elif line:
            key, _, value = line.partition(":")
            yield number, place, f"{key.strip(BLANKS)}: {value.strip(BLANKS)}"
