"""Names of the temporary directories in which a tree is assembled before it is renamed into place.

A name is the prefix, a tag for the destination, a random part and a checksum. The checksum tells it from any name that
a user has chosen, and the tag lets a repeated command find what an interrupted one has left.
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
    """The start of the name of every staging directory for these paths."""
    return PREFIX + _short_hash("\0".join(sorted(destinations)))


def new_name(prefix: str) -> str:
    """A name that no other command uses."""
    name = prefix + os.urandom(4).hex()
    return name + _short_hash(name.removeprefix(PREFIX))


def is_staged(path: str) -> bool:
    """Whether the path is a staging directory, or lies in one."""
    return any(_short_hash(found[1]) == found[2] for found in _NAME.finditer(path))
