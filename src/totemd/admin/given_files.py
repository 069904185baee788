"""Reads a file that is named on the command line."""

import sys

from totemd.admin.errors import CommandError
from totemd.host.bounded_files import TooLarge, read_bounded, read_rest


def read_given(file: str, bytes_max: int) -> bytes:
    """Return the contents of a file, or of standard input for "-". Raise CommandError."""
    try:
        return read_rest(sys.stdin.buffer, bytes_max) if file == "-" else read_bounded(file, bytes_max)
    except TooLarge as error:
        raise CommandError(f"{file} is too large: {error.strerror}", "invalid") from None
    except OSError as error:
        raise CommandError(f"cannot read {file}: {error.strerror}", "not_exist") from None
