"""Types and helpers for the web UI's views. A view returns a template name and the template's context."""

from collections.abc import Mapping
from typing import Any

from totemd.diagnosis.names import capitalized

type Query = Mapping[str, str]
"""The parameters in an HTTP request's query string, by name."""

type ViewResult = tuple[str, dict[str, Any]]


def message_page(text: str, back: str = "/") -> ViewResult:
    """Return the template name and context for a page that shows only the message `text` and a link to `back`."""
    return "nothing.html", {"text": capitalized(text), "back": back}


def number(text: str | None) -> int:
    """Parse a query parameter as a number, returning 0 if it is missing or invalid."""
    return int(text) if text and text.isascii() and text.isdecimal() and len(text) < 19 else 0
