"""The public form of a service's definition, which lacks all that can hold a password."""

import json
from typing import Final

from totemd.documents import InvalidDocument, decode
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.urls import WITHHELD, public_url
from totemd.record import replace


def _public_command(command: str) -> str:
    return WITHHELD if command else ""


_PRIVATE_SETTINGS: Final = (
    ("supervision", "check_command", _public_command),
    ("resources", "check", public_url),
    ("", "follow", public_url),
)
"""The part of the stored document, the key, and the function that gives the public value."""


def public_content(data: bytes) -> bytes:
    """Return the public form of a stored definition. Nothing is public of a file that cannot be parsed."""
    try:
        document = json.loads(data)
        changed = False
        for part, key, public in _PRIVATE_SETTINGS:
            settings = document.get(part, {}) if part else document
            if value := settings.get(key):
                settings[key] = public(value)
                changed |= settings[key] != value
        if not changed:
            return data
        # Hiding an invalid value would make the definition look valid.
        decode(Definition, data)
        return json.dumps(document).encode() + b"\n"
    except InvalidDocument, ValueError, AttributeError, RecursionError:
        return b""


def public_definition(definition: Definition) -> Definition:
    """Like `public_content`, for a decoded definition."""
    supervision = definition.supervision
    return replace(
        definition,
        supervision=replace(supervision, check_command=_public_command(supervision.check_command)),
        resources=replace(definition.resources, check=public_url(definition.resources.check)),
        follow=public_url(definition.follow),
    )


def has_withheld(definition: Definition) -> bool:
    """Return whether this is only the public form of a definition, which could not run."""
    urls = definition.resources.check, definition.follow
    return definition.supervision.check_command == WITHHELD or any(url.endswith(f"?{WITHHELD}") for url in urls)
