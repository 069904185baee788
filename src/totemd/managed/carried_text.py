"""Extraction of a ticket or adoption code from pasted or piped text: a command's whole output, JSON or an email."""

import re
from collections.abc import Iterator
from itertools import accumulate


def candidates(text: str, prefix: str) -> Iterator[str]:
    """Yield the strings that may be the ticket or adoption code following the first `prefix` in `text`, shortest first.

    The ticket or code may have been wrapped into lines, and prose may follow it, so only its parser can tell where it
    ends.
    """
    found = re.search(rf"{re.escape(prefix)}([A-Za-z0-9_\s-]*)", text)
    return accumulate(found[1].split() if found else ())
