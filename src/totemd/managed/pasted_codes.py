"""Finds a join ticket, or the code for `totemctl cluster adopt`, in pasted text such as command output or an email."""

import re
from collections.abc import Iterator
from itertools import accumulate


def candidates(text: str, prefix: str) -> Iterator[str]:
    """Yield ever longer guesses at the code that follows `prefix` in pasted `text`: one word, two words joined, etc.

    The code is a join ticket or the code for `totemctl cluster adopt`.
    """
    # The code may be wrapped over several lines and followed by prose, so its end is unknown.
    # The caller tries to parse each candidate.
    found = re.search(rf"{re.escape(prefix)}([A-Za-z0-9_\s-]*)", text)
    return accumulate(found[1].split() if found else ())
