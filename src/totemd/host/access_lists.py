"""POSIX ACLs (acl(5)), with which an unprivileged owner can give one more user access to a file.

An ACL is an extended attribute that holds a version and entries sorted by tag, little-endian on every architecture.
"""

from pathlib import Path
from struct import Struct
from typing import Final

from totemd.host.portability import set_attribute

READ: Final = 4
WRITE: Final = 2
ENTER: Final = 1

ATTRIBUTE: Final = "system.posix_acl_access"
_VERSION: Final = Struct("<I")
_ENTRY: Final = Struct("<HHI")
_OWNER, _USER, _GROUP, _MASK, _OTHERS = 0x01, 0x02, 0x04, 0x10, 0x20
_NOBODY: Final = 0xFFFFFFFF


def allow_user(what: Path | int, uid: int, permissions: int) -> None:
    """Set the ACL of a file or directory so that only its owner and the user `uid` have access, both with
    `permissions`.

    Raises OSError if the file system has no ACLs.
    """
    entries = [
        (_OWNER, permissions, _NOBODY),
        (_USER, permissions, uid),
        (_GROUP, 0, _NOBODY),
        (_MASK, permissions, _NOBODY),
        (_OTHERS, 0, _NOBODY),
    ]
    set_attribute(what, ATTRIBUTE, _VERSION.pack(2) + b"".join(_ENTRY.pack(*entry) for entry in entries))
