"""Why a change of the files is refused: a word for programs, which stays, and a text for people."""

import errno
from typing import Final

from totemd.errors import CallerError

ERRNOS: Final = {
    "not_found": errno.ENOENT,
    "exists": errno.EEXIST,
    "not_empty": errno.ENOTEMPTY,
    "not_a_directory": errno.ENOTDIR,
    "is_a_directory": errno.EISDIR,
    "conflict": errno.ESTALE,
    "invalid": errno.EINVAL,
    "name_too_long": errno.ENAMETOOLONG,
    "too_big": errno.EFBIG,
    "full": errno.ENOSPC,
    "access": errno.EACCES,
    "read_only": errno.EROFS,
    "no_quorum": errno.EROFS,
    "locked": errno.EAGAIN,
    "busy": errno.EAGAIN,
    "open": errno.ETIMEDOUT,
    "not_supported": errno.EOPNOTSUPP,
    "fault": errno.EIO,
}
"""Each word, with the error number that programs get who use the mount. `open`: it is not known whether the change was
made; `no_quorum`: it was not; `fault`: totemd itself is wrong."""


class FileError(CallerError):
    """A change that cannot be made."""

    def __init__(self, code: str, text: str) -> None:
        super().__init__(text)
        self.code = code


class NotKnown(FileError):
    """It is not known yet whether `change` was made, which is the operation's name."""

    def __init__(self, text: str, change: str) -> None:
        super().__init__("open", f"{text} (totemctl files outcome {change})")
        self.change = change
