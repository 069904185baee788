"""The order to erase older versions. It is a shared file, so that it also reaches nodes that are absent ([FIL-41])."""

import os
import re
from hashlib import sha256
from pathlib import Path
from typing import Final

from totemd.files.reserved import APPROVALS, ERASURES
from totemd.record import record

PROGRESS: Final = "totemd.erased"
"""The status value in which a store publishes the version of the last order that it has carried out."""

_EDITORS_SUFFIX: Final = r"(~|#|\.sw[a-px]|\.save(\.\d+)?|\.~\d+~)"


@record
class Erasure:
    """Erase the older versions at and below `path`, up to `version`."""

    path: str
    version: int

    @property
    def file(self) -> str:
        """Where the order is stored. It replaces an earlier one for the same path."""
        return f"{ERASURES}/{sha256(self.path.encode()).hexdigest()[:32]}"

    def encode(self) -> bytes:
        """Return the content of `file`."""
        return f"{self.version} {self.path}".encode()

    def pattern(self) -> re.Pattern[str]:
        """Return a pattern for all paths that it concerns, with editors' files and the digest in an approval."""
        directory, _, name = self.path.rpartition("/")
        subtree = f"({re.escape(APPROVALS)})?{re.escape(self.path)}(/.*)?"
        return re.compile(f"{subtree}|{re.escape(directory)}/[.#]?{re.escape(name)}{_EDITORS_SUFFIX}", re.DOTALL)


def shred(path: Path) -> None:
    """Overwrite and remove a local file. Raise OSError if that fails, or if it is a link."""
    with open(os.open(path, os.O_WRONLY | os.O_NOFOLLOW), "wb") as file:
        file.write(bytes(os.fstat(file.fileno()).st_size))
        file.flush()
        os.fsync(file.fileno())
    path.unlink()


def erasure_from(data: bytes) -> Erasure | None:
    """Decode an order. Return None if it is malformed."""
    fields = re.fullmatch(r"([0-9]{1,19}) ((/[^/]+)+)", data.decode(errors="replace"))
    return None if fields is None else Erasure(fields[2], int(fields[1]))
