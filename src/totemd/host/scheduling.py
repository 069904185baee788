"""Real-time scheduling, which is also corosync's default (corosync.conf(5), section system).

A daemon that waits for the CPU behind other processes on a busy host loses the token, and its cluster loses a node.
Without the privilege (not root, no CAP_SYS_NICE, or in a container), totemd runs at normal priority.
"""

import os
from collections.abc import Callable
from contextlib import suppress

from totemd.config.logs import NICE_BEST
from totemd.config.model import SystemSettings


def raise_priority(settings: SystemSettings) -> str | None:
    """Set this process's scheduling priority as configured in `settings`.

    With `sched_rr`, switch to real-time scheduling (SCHED_RR). Otherwise apply the configured nice value. Return None
    on success, or a message that explains the failure.
    """
    if not settings.sched_rr:
        return _set_nice(settings.nice)
    try:
        priority = os.sched_get_priority_max(os.SCHED_RR)
        # Child processes must not inherit the policy.
        os.sched_setscheduler(0, os.SCHED_RR | os.SCHED_RESET_ON_FORK, os.sched_param(priority))
    except AttributeError:
        _set_nice(NICE_BEST)
        return (
            "no real-time scheduling (not supported by this Python build): "
            "if this host is busy, the daemon may forward the token late"
        )
    except OSError as error:
        _set_nice(NICE_BEST)
        return (
            f"no real-time scheduling ({error.strerror}): if this host is busy, the daemon may forward the token "
            "late; run as root, raise the real-time priority limit (systemd: LimitRTPRIO=99) "
            "or give CAP_SYS_NICE, or set system.sched_rr: no"
        )
    return None


def at_this_priority[Argument](action: Callable[[Argument], None]) -> Callable[[Argument], None]:
    """Wrap `action` so that a worker thread runs it at the caller's real-time priority.

    This is for work that the ring has to wait for. The thread returns to normal priority afterwards.
    """
    try:
        policy, parameters = os.sched_getscheduler(0), os.sched_getparam(0)
        if policy & ~os.SCHED_RESET_ON_FORK != os.SCHED_RR:
            return action
    except AttributeError, OSError:
        # These calls are optional in Python builds, and musl rejects them.
        return action

    def run(argument: Argument) -> None:
        with suppress(OSError):
            os.sched_setscheduler(0, policy, parameters)
        try:
            action(argument)
        finally:
            with suppress(OSError):
                os.sched_setscheduler(0, os.SCHED_OTHER | os.SCHED_RESET_ON_FORK, os.sched_param(0))

    return run


def _set_nice(nice: int | None) -> str | None:
    if nice is None:
        return None
    try:
        os.setpriority(os.PRIO_PROCESS, 0, nice)
    except OSError as error:
        return f"cannot set the nice value {nice}: {error.strerror}; it stays {os.getpriority(os.PRIO_PROCESS, 0)}"
    return None
