"""What a view of the page is: a template's name, and what is put into it."""

from collections.abc import Mapping
from typing import Any, TypeAlias

Query: TypeAlias = Mapping[str, str]
"""What was asked for."""

Filled: TypeAlias = tuple[str, dict[str, Any]]


def nothing(text: str, back: str = "/") -> Filled:
    """There is nothing to show, and where to go on."""
    return "nothing.html", {"text": f"{text[:1].upper()}{text[1:]}", "back": back}


def number(text: str | None) -> int:
    """One of a query; 0: none that we have."""
    return int(text) if text and text.isascii() and text.isdecimal() and len(text) < 19 else 0
