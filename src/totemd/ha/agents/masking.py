"""Removes the values of a definition from its agent's output, which others may read. No IO."""

import re
from collections.abc import Mapping
from ipaddress import ip_interface
from typing import Final
from urllib.parse import quote

SHORT_LENGTH_MAX: Final = 3
"""Values this short, such as "1", occur in any message."""

_PASSWORD_NAME: Final = re.compile(r"passw|passphrase|secret|token|credential|(pass|pwd|key)$", re.IGNORECASE)
_OPTION: Final = re.compile(r"""([\w-]+)=["']?([^\s,;&"']+)""")
_URL_PASSWORD: Final = re.compile(r"://[^\s/:@]*:([^\s/@]+)@")
_PATH: Final = r"(?<![\w:/])/[\w./@+-]*"


def is_password(name: str) -> bool:
    """Return whether a parameter evidently is a password, and so is out of place in a file that is not secret."""
    return bool(_PASSWORD_NAME.search(name))


def embedded_passwords(value: str) -> list[str]:
    """Return the passwords within a URL or a list of options, which a tool may quote alone."""
    options = [setting for name, setting in _OPTION.findall(value) if is_password(name)]
    return options + _URL_PASSWORD.findall(value)


def is_location(value: str) -> bool:
    """Return whether `value` is a path or an IP address."""
    try:
        ip_interface(value)
    except ValueError:
        return bool(re.fullmatch(_PATH, value))
    return True


def masked(text: str, masks: Mapping[str, str], *, keeps_paths: bool = False) -> str:
    """Replace each key of `masks`, also as shells, Python and URLs quote it, by its value."""
    replacements = {form: mask for value, mask in masks.items() if value for form in _quotations(value)}
    if not replacements:
        return text
    # One value may contain another.
    patterns = [re.escape(form) for form in sorted(replacements, key=len, reverse=True)]
    if keeps_paths:
        patterns.append(_PATH)
    return re.sub("|".join(patterns), lambda match: replacements.get(match[0], match[0]), text)


def _quotations(value: str) -> set[str]:
    return {value, repr(value)[1:-1], value.replace("'", "'\"'\"'"), value.replace("'", "'\\''"), quote(value, safe="")}
