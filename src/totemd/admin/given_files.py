"""Reads a file that is named on the command line."""

import sys

from totemd.admin.errors import CommandError


def read_given(file: str, bytes_max: int) -> bytes:
    """Return the contents of a file, or of standard input for "-". Raise CommandError."""
    try:
        if file == "-":
            data = sys.stdin.buffer.read(bytes_max + 1)
        else:
            with open(file, "rb") as opened:
                data = opened.read(bytes_max + 1)
    except OSError as error:
        raise CommandError(f"cannot read {file}: {error.strerror}", "not_exist") from None
    if len(data) > bytes_max:
        raise CommandError(f"{file} is too large: it has more than {bytes_max} bytes", "invalid")
    return data
