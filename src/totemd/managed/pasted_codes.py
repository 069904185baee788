"""Finds a join ticket, or the code for `totemctl cluster adopt`, in pasted text such as command output or an email."""

import re
from collections.abc import Iterator
from itertools import accumulate


def candidates(text: str, prefix: str) -> Iterator[str]:
    """Yield the possible bodies of a pasted join ticket or similar code: the first word after `prefix`, then the first
    two joined, and so on.

    The code may be wrapped over several lines and followed by prose, so only its parser can tell where it ends.
    """
    found = re.search(rf"{re.escape(prefix)}([A-Za-z0-9_\s-]*)", text)
    return accumulate(found[1].split() if found else ())
