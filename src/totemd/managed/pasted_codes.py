"""Finds a join ticket, or the code for `totemctl cluster adopt`, in pasted text such as command output or an email."""

import re
from collections.abc import Iterator
from itertools import accumulate


def candidates(text: str, prefix: str) -> Iterator[str]:
    """Yield each string that could be the join ticket or similar code that follows `prefix` in pasted `text`."""
    # The code may be wrapped over several lines and followed by prose, so its end is unknown. The candidates are the
    # first word, the first two words joined, and so on; the caller tries to parse each.
    found = re.search(rf"{re.escape(prefix)}([A-Za-z0-9_\s-]*)", text)
    return accumulate(found[1].split() if found else ())
