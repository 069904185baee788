"""Reads files of unknown size. A path may lead to a device that never ends, or to a sparse file of any size."""

import errno
import os
from typing import IO


class TooLarge(OSError):
    """A file has more bytes than its reader accepts."""


def read_bounded(path: str | os.PathLike[str], bytes_max: int) -> bytes:
    """Return a file's content. Raise TooLarge or another OSError."""
    with open(path, "rb") as file:
        return read_rest(file, bytes_max)


def read_rest(file: IO[bytes], bytes_max: int) -> bytes:
    """Return the rest of an open file. Raise TooLarge, without reading further, or another OSError."""
    data = file.read(bytes_max + 1)
    if len(data) > bytes_max:
        raise TooLarge(errno.EFBIG, f"it has more than {bytes_max} bytes", getattr(file, "name", None))
    return data
