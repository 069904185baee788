"""Gives curses and readline the host's description of the terminal.

The ncurses that an installation carries was built for another host. It looks in other directories, and conda-forge's
even lays them out differently.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

_OF_THE_SYSTEM: Final = ("/etc/terminfo", "/lib/terminfo", "/usr/share/terminfo")


def use_host_terminfo() -> None:
    """Call this before either library is used. Without a description, they search for themselves."""
    name = os.environ.get("TERM", "")
    named = [os.environ.get("TERMINFO", ""), "~/.terminfo", *os.environ.get("TERMINFO_DIRS", "").split(":")]
    for directory in filter(None, [*named, *_OF_THE_SYSTEM]):
        with suppress(OSError):
            description = Path(os.path.expanduser(directory), name[:1], name).read_bytes()
            os.environ["TERMINFO"] = f"hex:{description.hex()}"
            return
