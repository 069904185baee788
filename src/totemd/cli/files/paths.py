"""Parsing of command-line arguments that name a path in the shared files.

This module must not import third-party libraries. The build imports it to generate the manual pages, and no libraries
are installed at that point.
"""

from argparse import ArgumentParser, ArgumentTypeError

from totemd.files import MOUNTPOINT as MOUNTPOINT


def shared_path(text: str) -> str:
    """Convert an argument to an absolute path in the shared files, without a trailing slash."""
    if not text.startswith("/"):
        raise ArgumentTypeError(f"invalid path {text!r}: paths in the shared files begin with /")
    return text.rstrip("/") or "/"


def add_path(parser: ArgumentParser, help_: str = "absolute path within the shared file system") -> None:
    """Add the positional argument PATH, an absolute path in the shared files, to `parser`."""
    parser.add_argument("path", metavar="PATH", type=shared_path, help=help_)
