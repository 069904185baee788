"""The TCP ports that a podman container publishes. The store tells them to users who cannot read its definition."""

import re
from collections.abc import Iterator
from itertools import islice
from typing import Final

from totemd.written import decode_text

RANGE_MAX: Final = 16
"""How many ports of a published range are examined."""
PORTS_MAX: Final = 1024
"""How many ports of a container are examined."""

_PUBLISH: Final = re.compile(
    r"""^\W*?--publish=["']?(?:\[?([\da-f.:]*?)\]?:)?(\d{1,5})(?:-(\d{1,5}))?:(\d{1,5})[-\d]*(/\w+)?""", re.I
)


def published_ports(data: bytes, path: str) -> list[tuple[str, int, int]]:
    """Return the host's address and port, and the container's port. Raise OperatorError if `data` is not text."""
    lines = [line.partition("#")[0] for line in decode_text(data, path).splitlines()]
    if any(re.search(r"--net(work)?=\W?host", line) for line in lines):
        return []
    return list(islice(_ports(lines), PORTS_MAX))


def _ports(lines: list[str]) -> Iterator[tuple[str, int, int]]:
    for match in filter(None, map(_PUBLISH.match, lines)):
        address, first, last, inner, protocol = match.groups()
        ports = range(int(first), int(last or first) + 1) if protocol in (None, "/tcp") else ()
        for offset, port in enumerate(ports[:RANGE_MAX]):
            yield address or "0.0.0.0", port, int(inner) + offset
