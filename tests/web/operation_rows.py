"""The form of the rows in rows_*.py, which test_operations.py runs through totemctl and through the HTTP API."""

from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass


@dataclass
class Row:
    """One use of an operation. `{key}` in `command`, `request` and the body's texts is filled in from the scene."""

    operation: str
    role: str
    """The lowest role that may do this."""
    command: str
    request: str
    body: dict | bytes | None = None
    scene: Callable = lambda cluster: nullcontext({})
    """A context manager that prepares the cluster, yields a dict of values, and restores the cluster."""
    effect: Callable = lambda cluster, values, result: result
    """Returns what the operation has brought about, which must be true, and equal for totemctl and the API.

    `result` is the JSON output, or None for a response without a body.
    """
    warning: str = ""
    """Part of a warning that must be given. Without it, there must be none."""
    refusal: tuple[int, int, str] | None = None
    """The exit status, the HTTP status and part of the message."""
    slow: bool = False
    exit_status: Callable = lambda result: 0
    """That of a command that is not refused."""
