"""Finds a join ticket, or the code for `totemctl cluster adopt`, in pasted text such as command output or an email."""

import re
from collections.abc import Iterator
from itertools import accumulate


def candidates(text: str, prefix: str) -> Iterator[str]:
    """Yield the strings in pasted `text` that may be a join ticket or a code for `totemctl cluster adopt`.

    Such a code follows `prefix`, but line wrapping may have split it into words. So the first guess is the first word
    after `prefix`, and each further guess appends the next word.
    """
    # The code may be wrapped over several lines and followed by prose, so its end is unknown.
    # The caller tries to parse each candidate.
    found = re.search(rf"{re.escape(prefix)}([A-Za-z0-9_\s-]*)", text)
    return accumulate(found[1].split() if found else ())
