"""Finds the lines of a TOML document's keys, which tomllib does not tell."""

import re
import tomllib
from collections.abc import Iterator
from typing import Final

type KeyPath = tuple[str, ...]

# A string's end is optional, so that invalid TOML is also scanned in linear time.
_TOKEN: Final = re.compile(
    r"""(?xs)
      "{3} (?: [^"\\]++ | \\. | "(?!"") )*+ "{0,5}
    | '{3} (?: [^']++ | '(?!'') )*+ '{0,5}
    | " (?: [^"\\\n]++ | \\. )*+ "?
    | ' [^'\n]*+ '?
    | \# [^\n]*
    | [][{}\n.=,]
    """
)

KEY_PARTS_MAX: Final = 8
"""A valid key has three at most. tomllib's memory grows with the square of this number."""
ELEMENTS_MAX: Final = 100_000
"""The number of keys and brackets in a file. tomllib needs up to a kilobyte for each."""
ITEMS_MAX: Final = 250_000
"""The number of commas in a file. They are cheap, and a valid file can have hundreds for each service."""


def excess(text: str) -> tuple[int, str] | None:
    """Return the line and the reason if parsing `text`, which need not be valid, would cost too much."""
    dots = elements = items = 0
    for token in _TOKEN.finditer(text):
        mark = token[0]
        if mark[0] in "\"'":
            continue
        dots = dots + 1 if mark == "." else 0
        elements += mark in ".=[]{}"
        items += mark == ","
        if dots >= KEY_PARTS_MAX:
            reason = f"a key can have at most {KEY_PARTS_MAX} parts; put a value with dots in quotes"
        elif elements > ELEMENTS_MAX:
            reason = f"a file can have at most {ELEMENTS_MAX} keys and brackets"
        elif items > ITEMS_MAX:
            reason = f"a file can have at most {ITEMS_MAX} items in its lists"
        else:
            continue
        return text.count("\n", 0, token.start()) + 1, reason
    return None


def key_lines(text: str, depth: int) -> dict[KeyPath, int]:
    """Return the line of the first statement that names each key, down to `depth`. `text` must be valid TOML."""
    lines: dict[KeyPath, int] = {}
    table: KeyPath = ()
    for number, statement in _statements(text):
        first = statement.lstrip()[:1]
        if first in ("", "#"):
            continue
        is_header = first == "["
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
