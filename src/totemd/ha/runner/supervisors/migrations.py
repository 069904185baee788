"""The lines of a claims file up to release 0.6: a supervisor and patterns for `grep -E`, separated by tabs."""

import re
from typing import Final

from totemd.ha.core.model.payload_names import PayloadKind, PayloadName

_LITERAL: Final = r"\(((?:\\[^u]|\([&<>]\|\\\\u00..\)|[^\\()|*])+)\)"
_BY_NAME: Final = re.compile(rf'(\w+)\t"Name":"/{_LITERAL}"')
_BY_LABELS: Final = re.compile(
    rf'\w+\t"com.docker.compose.project":"{_LITERAL}"(?:\t"com.docker.compose.service":"{_LITERAL}")?'
)


def name_in(line: str) -> str:
    """Return the value of --payload that a line of any release stands for. It is invalid if there is none."""
    if found := _BY_NAME.fullmatch(line):
        line = f"{found[1]}:{found[2]}"
    elif found := _BY_LABELS.fullmatch(line):
        line = f"compose:{'/'.join(filter(None, found.groups()))}"
    else:
        return line
    return re.sub(r"\(([&<>])\|\\\\u00..\)|\\(.)", lambda escape: escape[1] or escape[2], line)


def as_patterns(supervisor: str, payload: PayloadName) -> str:
    """Return the line that the guard of release 0.6 needs after a downgrade."""
    if payload.kind is not PayloadKind.COMPOSE:
        return f'{supervisor}\t"Name":"/{_pattern(payload.name)}"'
    labels = {"project": payload.name, "service": payload.service}
    patterns = (f'"com.docker.compose.{key}":"{_pattern(value)}"' for key, value in labels.items() if value)
    return "\t".join([supervisor, *patterns])


def _pattern(text: str) -> str:
    return "(" + re.sub(r"[.\[\\()*+?{|^$]", r"\\\g<0>", text) + ")"
