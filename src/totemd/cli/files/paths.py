"""Paths in the files, as the commands take them. Nothing here needs a library: the manuals are made from the parsers
before any is installed."""

from argparse import ArgumentParser, ArgumentTypeError
from typing import Final

MOUNTPOINT: Final = "/etc/totemd/shared"
"""Where totemd-files-mount.service mounts the shared files."""


def place(text: str) -> str:
    """A path in the files, as an argument."""
    if not text.startswith("/"):
        raise ArgumentTypeError(f"{text!r} is no path in the files: those begin with /")
    return text.rstrip("/") or "/"


def parent(path: str) -> str:
    """What it lies in."""
    return path.rpartition("/")[0] or "/"


def below(directory: str, name: str) -> str:
    """The path of a name in a directory."""
    return f"{directory.rstrip('/')}/{name}"


def add_path(parser: ArgumentParser, help_: str = "in the files, from / on") -> None:
    """Add the positional argument PATH."""
    parser.add_argument("path", metavar="PATH", type=place, help=help_)
