"""Amounts of memory, which placement counts in MiB."""

import re
from typing import Final

MIB: Final = 1 << 20
MEMORY_MAX_MIB: Final = 1 << 30
HOST_RESERVE_MAX_MIB: Final = 2048

_SIZE: Final = re.compile(r"(\d{1,20}(?:\.\d{1,20})?) ?(?:([KMGT])(?:I?B)?|(B))?", re.ASCII)


def parse_mib(text: str, default_unit: str = "M") -> int | None:
    """Convert a size such as 512M or 1.5GiB, rounding up. Return None if it is malformed or too large."""
    match = _SIZE.fullmatch(text.upper())
    if match is None:
        return None
    unit_bytes = 1 << 10 * "BKMGT".index(match[2] or match[3] or default_unit)
    whole, _, decimals = match[1].partition(".")
    size_mib, rest = divmod(int(whole + decimals) * unit_bytes, 10 ** len(decimals) * MIB)
    if rest:
        size_mib += 1
    return size_mib if size_mib <= MEMORY_MAX_MIB else None


def format_mib(size_mib: int) -> str:
    if size_mib and not size_mib % 1024:
        return f"{size_mib // 1024} GiB"
    return f"{size_mib} MiB"


def capacity_mib(total_bytes: int) -> int:
    """Return how much of a host's memory is for services. The host keeps a tenth, up to a limit."""
    total_mib = total_bytes // MIB
    return total_mib - min(total_mib // 10, HOST_RESERVE_MAX_MIB)
