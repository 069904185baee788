"""Selects byte ranges from content that arrives in pieces (RFC 9110, section 14). No IO."""

import re
from collections import deque
from collections.abc import Sequence
from itertools import pairwise
from secrets import token_hex
from typing import Final

from totemd.client.errors import Refused

RANGES_MAX: Final = 16


def parse_ranges(listed: str, size: int) -> list[range] | None:
    """Return the parts of `size` bytes that follow "bytes=" in Range, or None for all. May raise Refused."""
    spans = []
    for item in filter(None, (one.strip() for one in listed.split(","))):
        found = re.fullmatch("([0-9]{0,99})-([0-9]{0,99})", item)
        first, last = found.groups() if found else ("", "")
        if not (first or last) or (first and last and int(last) < int(first)):
            raise _unsatisfiable("expected ranges such as bytes=0-99, bytes=100- or bytes=-100")
        if first:
            spans.append(range(min(int(first), size), min(int(last) + 1, size) if last else size))
        elif int(last) and not size:
            return None
        else:
            spans.append(range(max(size - int(last), 0), size))
    spans = [span for span in spans if span]
    if not spans:
        raise _unsatisfiable(f"the content has only {size} bytes")
    if len(spans) > RANGES_MAX or any(one.stop > following.start for one, following in pairwise(spans)):
        raise _unsatisfiable(f"expected at most {RANGES_MAX} ranges, in ascending order and without overlap")
    return spans


def _unsatisfiable(reason: str) -> Refused:
    return Refused("range_not_satisfiable", f"cannot satisfy Range: {reason}")


class Selection:
    """Makes the headers and the body of a 206 response. `spans` are in ascending order."""

    def __init__(self, spans: Sequence[range], size: int, content_type: str) -> None:
        places = [f"bytes {span.start}-{span.stop - 1}/{size}" for span in spans]
        if len(spans) == 1:
            self.headers, heads, self._tail = {"Content-Range": places[0]}, [""], b""
        else:
            boundary = token_hex(16)
            self.headers = {"Content-Type": f"multipart/byteranges; boundary={boundary}"}
            heads = [
                f"\r\n--{boundary}\r\nContent-Type: {content_type}\r\nContent-Range: {one}\r\n\r\n" for one in places
            ]
            self._tail = f"\r\n--{boundary}--\r\n".encode()
        self._parts = deque(zip(spans, map(str.encode, heads), strict=True))
        length = sum(len(span) + len(head) for span, head in self._parts) + len(self._tail)
        self.headers["Content-Length"] = str(length)
        self._offset = 0

    @property
    def is_complete(self) -> bool:
        """Whether the rest of the content is not needed."""
        return not self._parts

    def take(self, piece: bytes) -> bytes:
        """Return what to send for the next piece of the content."""
        start, end, taken = self._offset, self._offset + len(piece), b""
        self._offset = end
        while self._parts and self._parts[0][0].start < end:
            span, head = self._parts[0]
            taken += (head if span.start >= start else b"") + piece[max(span.start - start, 0) : span.stop - start]
            if span.stop > end:
                break
            self._parts.popleft()
        return taken + (self._tail if self.is_complete else b"")
