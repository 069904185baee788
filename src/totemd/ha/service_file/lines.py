"""Finds the lines of a TOML document's keys, which tomllib does not tell."""

import re
import tomllib
from collections.abc import Iterator
from typing import Final, TypeAlias

KeyPath: TypeAlias = tuple[str, ...]

_TOKEN: Final = re.compile(
    r"""(?xs)
      "{3} (?:\\.|[^\\])*? "{3,5}
    | '{3} .*? '{3,5}
    | " (?:\\.|[^"\\])*+ "
    | ' [^']* '
    | \# [^\n]*
    | [][{}\n]
    """
)


def key_lines(text: str, depth: int) -> dict[KeyPath, int]:
    """Return the line of the first statement that names each key, down to `depth`. `text` must be valid TOML."""
    lines: dict[KeyPath, int] = {}
    table: KeyPath = ()
    for number, statement in _statements(text):
        is_header = statement.lstrip().startswith("[")
        paths = list(_paths(() if is_header else table, tomllib.loads(statement), depth))
        if is_header:
            table = paths[-1]
        for path in paths:
            lines.setdefault(path, number)
    return lines


def _statements(text: str) -> Iterator[tuple[int, str]]:
    """Split at the line ends outside strings and brackets."""
    start = 0
    number = 1
    open_brackets = 0
    for token in _TOKEN.finditer(f"{text}\n"):
        if token[0] in ("[", "{"):
            open_brackets += 1
        elif token[0] in ("]", "}"):
            open_brackets -= 1
        elif token[0] == "\n" and not open_brackets:
            statement = text[start : token.end()]
            yield number, statement
            number += statement.count("\n")
            start = token.end()


def _paths(above: KeyPath, value: object, depth: int) -> Iterator[KeyPath]:
    if isinstance(value, dict) and len(above) < depth:
        for key, inner in value.items():
            yield *above, key
            yield from _paths((*above, key), inner, depth)
