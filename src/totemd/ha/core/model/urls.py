"""Keeps the passwords in the URLs of checks out of the history, and away from other users."""

import re
from typing import Final

HIDDEN: Final = "***"
WITHHELD: Final = "<hidden>"
"""Stands for a check command, or for the query of a check's URL. A shell rejects it, and so runs nothing."""

_USER: Final = re.compile(r"://[^/]*@")
_URL: Final = re.compile(r"(://[^\s/?#]*)[/?#]\S+")


def without_url_paths(text: str) -> str:
    """Hide what follows the port in each URL. A valid definition has no user in its URLs."""
    return _URL.sub(rf"\1/{HIDDEN}", text)


def public_url(url: str) -> str:
    """Hide the query, and the user that an invalid URL may have."""
    address, mark, query = url.partition("?")
    return _USER.sub(f"://{WITHHELD}@", address, count=1) + mark + (WITHHELD if query else "")
