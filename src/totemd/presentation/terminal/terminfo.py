"""Lets curses and readline find the host's descriptions of terminals."""

import os
from typing import Final

_DIRECTORIES: Final = "/etc/terminfo:/lib/terminfo:/usr/share/terminfo:"
"""The empty entry at the end stands for the library's own directory."""


def use_host_terminfo() -> None:
    """Call this before either is used. The libraries that an installation carries were built for another host."""
    os.environ.setdefault("TERMINFO_DIRS", _DIRECTORIES)
