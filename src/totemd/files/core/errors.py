"""Errors of file operations. Each has a stable code for clients and a message for people."""

import errno
from typing import Final

from totemd.errors import CallerError

# "open": it is unknown whether the change was made. "no_quorum": the change was not made. "fault": totemd has a bug.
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
"""Maps each error code of the shared files to the errno that users of the FUSE mount get."""


class FileError(CallerError):
    """A request on the replicated file system has failed. `code` is the machine-readable reason."""

    def __init__(self, code: str, text: str) -> None:
        super().__init__(text)
        self.code = code


class NotCurrent(FileError):
    """A read was refused because this node's replica may be outdated. With `stale` it would be answered."""

    def __init__(self, text: str) -> None:
        super().__init__("no_quorum", text)


class OutcomeUnknown(FileError):
    """A file operation may or may not have taken effect. Pass the id `change` to `totemctl files outcome` to find
    out.
    """

    def __init__(self, text: str, change: str) -> None:
        super().__init__("open", f"{text} (totemctl files outcome {change})")
        self.change = change
