"""Brings what earlier releases have stored in a node's state directory into today's form, as it is read.

The files are not rewritten. An event may also arrive in its old form from a member that has stored it.
"""

import errno
import os
import re
from typing import Any, Final

LEGACY_JUMP: Final = 100_000 << 36
"""How many versions of the shared files early releases skipped at each recovery."""

_TICKET_DEFAULTS: Final[dict[str, Any]] = {
    "aborted": 0,
    "revoked": False,
    "witness": False,
    "replaces": None,
    "parent": "",
    "lifetime_s": 0,
    "seen_s": 0,
    "serial": 0,
    "max_uses": 1,
    "earlier_users": [],
    "uses": [],
}


def since_last_jump(version: int) -> int:
    """Return how far a version is beyond the last `LEGACY_JUMP`. No clock reaches one, so the clock counts from it."""
    return version % LEGACY_JUMP


def ticket_row(row: dict[str, Any]) -> dict[str, Any]:
    """Return a row of the tickets file with the fields that were added after it was written."""
    return {**_TICKET_DEFAULTS, **row}


def event_details(kind: str, text: str, details: dict[str, Any]) -> dict[str, Any]:
    """Return the details of a history event, with the facts that early releases recorded only in its text."""
    if kind == "disk_failed" and "errno" not in details:
        return details | _failed_write(text)
    if kind in ("service_started", "service_stopped", "service_failed", "service_blocked") and "service" not in details:
        return details | _service(text)
    return details


def _failed_write(text: str) -> dict[str, str]:
    match = re.search(r"cannot write (/.+)/[^/:]+: ([^;]+)", text)
    if match is None:
        return {}
    names = {os.strerror(number): name for number, name in errno.errorcode.items()}
    return {"errno": names.get(match[2], ""), "directory": match[1]}


def _service(text: str) -> dict[str, str]:
    match = re.search(r" service ([^\s:]+)", text)
    if match is None:
        return {}
    return {"service": match[1]}
