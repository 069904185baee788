"""Rewords msgspec's validation errors, which speak of Python types and regular expressions."""

import re
from collections.abc import Iterator
from typing import Any, Final

import msgspec

_TYPES: Final = {
    "int": "a whole number",
    "float": "a number",
    "str": "a string",
    "bool": "true or false",
    "array": "a list",
    "object": "an object",
}
_PHRASES: Final = {
    " of length <= ": " with a length of at most ",
    " of length >= ": " with a length of at least ",
    " <= ": " of at most ",
    " >= ": " of at least ",
    " < ": " below ",
    " > ": " above ",
    "Object contains unknown field": "unknown field",
    "Object missing required field": "missing field",
    "Invalid enum value": "unknown value",
    "Expected": "expected",
    "`": "",
}


def explain(error: Exception, name: str, kind: Any) -> str:
    """Say why the parameter `name` is not a valid value of the type `kind`."""
    if not isinstance(error, msgspec.ValidationError):
        return f"invalid {name}: expected {'well-formed JSON in UTF-8' if name == 'body' else 'a number'}"
    text, _, place = str(error).partition(" - at `$")
    if text.startswith("Expected `str` matching regex "):
        hints = (
            one.get("description")
            for one in _objects(msgspec.json.schema(kind))
            if "pattern" in one and text.endswith(repr(one["pattern"]))
        )
        hint = next(filter(None, hints), "")
        text = f"it has the wrong form. {hint}".strip() if hint else "it contains characters that are not allowed"
    elif text.startswith("Expected"):
        text = re.sub("`(.*?)`", lambda found: " or ".join(_TYPES.get(one, one) for one in found[1].split(" | ")), text)
        text = re.sub(r"(\d)\.0$", r"\1", text)
    for phrase, plain in _PHRASES.items():
        text = text.replace(phrase, plain)
    return f"invalid {place.strip('.`') or name}: {text[:300]}"


def _objects(schema: object) -> Iterator[dict[str, Any]]:
    if isinstance(schema, dict):
        yield schema
        schema = list(schema.values())
    for part in schema if isinstance(schema, list) else ():
        yield from _objects(part)
