"""Names of the temporary directories in which uploads to the shared files are assembled.

A name consists of ".arriving-", a hash of the destination, a random part and a checksum. The hash lets a repeated
upload find the directory of an interrupted one. The checksum distinguishes these names from names that users choose.
"""

import os
import re
from collections.abc import Iterable
from hashlib import blake2b
from typing import Final

PREFIX: Final = ".arriving-"

_NAME: Final = re.compile(rf"/{re.escape(PREFIX)}([0-9a-f]{{16}})([0-9a-f]{{8}})(?=/|\Z)")


def _short_hash(text: str) -> str:
    return blake2b(text.encode(), digest_size=4).hexdigest()


def prefix_for(destinations: Iterable[str]) -> str:
    """Return the name prefix for an upload's temporary directory: ".arriving-" plus a hash of `destinations`."""
    return PREFIX + _short_hash("\0".join(sorted(destinations)))


def new_name(prefix: str) -> str:
    """Return a unique name for a temporary directory in which an upload to the replicated file system is assembled."""
    name = prefix + os.urandom(4).hex()
    return name + _short_hash(name.removeprefix(PREFIX))


def is_staged(path: str) -> bool:
    """Return whether `path` is, or lies inside, a temporary directory that holds an unfinished upload."""
    return any(_short_hash(found[1]) == found[2] for found in _NAME.finditer(path))
