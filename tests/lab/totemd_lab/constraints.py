"""Compares an installation with the versions that constraints.txt locks."""

import re
from pathlib import Path

CONSTRAINTS = Path(__file__).parents[3] / "constraints.txt"
_UNLOCKED = ("totemd", "pip", "setuptools")
"""The last two come with a virtual environment."""


def locked() -> set[tuple[str, str]]:
    """Return the locked names and versions."""
    return set(re.findall(r"^(\S+)==(\S+)", CONSTRAINTS.read_text(), re.MULTILINE))


def assert_locked(listing: str) -> None:
    """Check the version of each library whose dist-info directory is in a listing of files."""
    found = re.findall(r"([\w.]+)-([\w.+]+)\.dist-info", listing)
    installed = {(re.sub("[_.]", "-", name).lower(), version) for name, version in found if name not in _UNLOCKED}
    assert {"trio", "hypercorn"} <= {name for name, _ in installed}, listing
    assert installed <= locked(), f"not in constraints.txt: {sorted(installed - locked())}"
