"""Names of the temporary directories in which a tree is assembled before it is renamed into place.

A name consists of the prefix, a tag for the destination, a random part and a checksum. The checksum distinguishes it
from names that users choose, and the tag lets a repeated command find what an interrupted run left behind.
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
    """Return the name prefix shared by all staging directories for these destinations."""
    return PREFIX + _short_hash("\0".join(sorted(destinations)))


def new_name(prefix: str) -> str:
    """Return a unique name for a staging directory."""
    name = prefix + os.urandom(4).hex()
    return name + _short_hash(name.removeprefix(PREFIX))


def is_staged(path: str) -> bool:
    """Return whether `path` is a staging directory or is inside one."""
    return any(_short_hash(found[1]) == found[2] for found in _NAME.finditer(path))
