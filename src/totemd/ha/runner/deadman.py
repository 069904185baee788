"""Ends this node's services if the runner dies, or hangs past a deadline [OWN-3].

A small child process waits for either. If it is killed together with the runner, the unit's ExecStopPost= does the
same. If both are suspended, systemd's watchdog ends the runner and resumes the child.
"""

import os
import select
import signal
import struct
import time
from contextlib import suppress
from math import inf
from typing import Final, NoReturn

from totemd.admin.service_units import RUNNER_UNIT
from totemd.ha.host_files import ServiceFiles, active_services
from totemd.ha.runner import cgroups
from totemd.ha.runner.footprint import Killer, load
from totemd.host.clock import clock, sleep_s
from totemd.host.service_manager import notify_service_manager

HANG_S: Final = 30.0
"""A runner without a deadline is restarted if it hangs this long."""
RENEW_S: Final = 0.7
DISTANT_S: Final = 4.0
SLEEP_MAX_S: Final = 1.0
WATCHDOG_LATE_S: Final = 0.2
"""How late a slew may make systemd's watchdog. Without this tolerance it would come before the runner's own kill."""
KILL_ROUNDS: Final = 30
KILL_ROUND_S: Final = 0.1

_TIME: Final = struct.Struct("d")


def kill_services() -> None:
    """End all services that are active on this host, except those in maintenance."""
    left = [load(name) for name in active_services() if not ServiceFiles(name).frozen.exists()]
    killer, stopper = Killer(), 0
    killer.kill(left)
    # Timers, sockets and stop commands need systemd. The request also cancels starts that are under way.
    if units := [name.replace("@.", "@*.") for footprint in left for name in footprint.units]:
        with suppress(OSError):
            stopper = os.posix_spawnp("systemctl", ["systemctl", "stop", "--no-block", "--quiet", "--", *units], {})
    for _ in range(KILL_ROUNDS):
        if stopper and os.waitpid(stopper, os.WNOHANG)[0]:
            stopper = 0
        if not (stopper or any(killer.is_busy(one.name) or one.remains() for one in left)):
            return
        killer.kill(left)
        time.sleep(KILL_ROUND_S)


class Deadman:
    """The runner's end of the dead man's switch. Create it early, while the process is small."""

    def __init__(self) -> None:
        self._deadline, self._sent_at = inf, -inf
        self._fork()

    def _fork(self) -> None:
        runner = os.getpid()
        reader, self._writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self._child = os.fork()
        if not self._child:
            _stand_by(reader, runner)
        os.close(reader)

    def set(self, deadline: float) -> None:
        """Have this process and all its services killed at `deadline`, unless this method is called again."""
        now = clock()
        # Each message wakes two processes, so a distant deadline is not moved at every poll.
        can_wait = deadline == self._deadline or deadline > self._deadline > now + DISTANT_S
        if can_wait and now < self._sent_at + RENEW_S:
            return
        self._deadline, self._sent_at = deadline, now
        at = now + HANG_S if deadline == inf else deadline
        try:
            os.write(self._writer, _TIME.pack(at))
        except OSError:
            # The child has died, or has stopped reading.
            os.kill(self._child, signal.SIGKILL)
            os.waitpid(self._child, 0)
            os.close(self._writer)
            self._fork()
            os.write(self._writer, _TIME.pack(at))
        timeout_s = sleep_s(at - now, WATCHDOG_LATE_S)
        notify_service_manager(f"WATCHDOG_USEC={max(int(timeout_s * 1e6), 1)}", "WATCHDOG=1", wait_s=0)


def _stand_by(reader: int, runner: int) -> NoReturn:
    try:
        signal.set_wakeup_fd(-1)
        # systemd sends these to all of the unit's processes.
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGALRM):
            signal.signal(number, lambda *_: None)
        os.dup2(reader, 0)
        os.closerange(3, max(map(int, os.listdir("/proc/self/fd"))) + 1)
        _wait_for_deadline()
        if os.getppid() == runner:
            cgroups.kill_processes([runner])
        kill_services()
        # A check command that ignores SIGTERM would keep systemd from starting a new runner.
        for cgroup in cgroups.find([RUNNER_UNIT]):
            cgroups.kill_each(cgroup)
    finally:
        os._exit(0)


def _wait_for_deadline() -> None:
    """Return when the last time that was read from standard input has passed, or at the end of the input."""
    deadline = inf
    while True:
        # The wait is short because its timer, unlike the clock, stops while the host is suspended.
        left_s = deadline - clock()
        if select.select([0], [], [], min(max(sleep_s(left_s), 0), SLEEP_MAX_S))[0]:
            if not (data := os.read(0, 1024 * _TIME.size)):
                return
            (deadline,) = _TIME.unpack(data[-_TIME.size :])
        elif left_s <= 0:
            return
