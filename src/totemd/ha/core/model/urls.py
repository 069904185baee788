"""Keeps the passwords in the URLs of checks out of the history."""

import re
from typing import Final

HIDDEN: Final = "***"

_URL: Final = re.compile(r"(://[^\s/?#]*)[/?#]\S+")


def without_url_paths(text: str) -> str:
    """Hide what follows the port in each URL. A valid definition has no user in its URLs."""
    return _URL.sub(rf"\1/{HIDDEN}", text)
