"""Waits for conditions, with timeouts that scale with the host's slowness."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from totemd_lab.places import SLOWNESS

POLL_S = 0.05
VAIN_LOOK_S = 1.0

_vain: list[Callable[[], bool]] = []


@contextmanager
def waiting_is_vain_if(lost: Callable[[], bool]) -> Iterator[None]:
    """Within the context, make `wait_until` give up as soon as `lost()` is true."""
    _vain.append(lost)
    try:
        yield
    finally:
        _vain.remove(lost)


def wait_until(condition: Callable[[], object], timeout_s: float, poll_s: float = POLL_S) -> bool:
    """Poll until the condition holds; return False on timeout. The timeout is scaled by SLOWNESS."""
    now = time.monotonic()
    deadline, look_at = now + timeout_s * SLOWNESS, now + VAIN_LOOK_S
    while not condition():
        now = time.monotonic()
        if now > look_at:
            look_at = now + VAIN_LOOK_S
            if any(lost() for lost in _vain):
                return False
        if now > deadline:
            return False
        time.sleep(poll_s)
    return True


def wait_for(what: str, condition: Callable[[], object], timeout_s: float = 20.0, poll_s: float = POLL_S) -> None:
    """Poll until the condition holds. On timeout, raise an AssertionError that names `what`."""
    assert wait_until(condition, timeout_s, poll_s), f"not within {timeout_s * SLOWNESS:.0f} s: {what}"
