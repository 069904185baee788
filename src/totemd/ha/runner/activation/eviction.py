"""Frees a mount from the programs outside the service, in a stop that has time to ask them first."""

import threading
from collections.abc import Callable, Collection
from contextlib import suppress
from math import inf
from typing import Final

import trio

from totemd.ha.mounts import table, users
from totemd.ha.mounts.stack import Stack
from totemd.ha.runner import cgroups
from totemd.ha.runner.patience import KILL_WAIT_S
from totemd.host.clock import clock
from totemd.host.processes import process_name
from totemd.host.shortage.threads import in_thread

POLL_S: Final = 0.05
SEARCH_AGAIN_S: Final = 1.0
SEARCH_S: Final = 10.0
"""How long a failed stop waits for the names of a mount's users."""


def _named(pid: int) -> str:
    return f"{process_name(pid)} (pid {pid})"


class Evictor:
    """Works in one thread at a time, which a disk may hold up beyond a cancellation."""

    def __init__(self, log: Callable[[str], object]) -> None:
        self._log = log
        self._unmounting, self._searching = threading.Lock(), threading.Lock()

    @property
    def is_busy(self) -> bool:
        """Whether an unmount is under way. It outlasts the entry in the mount table."""
        return self._unmounting.locked()

    async def free(self, path: str, disks: Collection[str], patience_s: Callable[[], float]) -> None:
        """Unmount a file system, and kill the users that outlast the patience. Give up if nothing helps."""
        began = progress_at = clock()
        asked: list[int] = []
        logged: set[str] = set()
        written = table.writes(disks)
        while table.remains([path], disks) and clock() < progress_at + KILL_WAIT_S:
            done = await in_thread(self._dismantle, path, disks, abandon_on_cancel=True)
            has_removed = not logged.issuperset(done)
            pids = await self._users([path], disks) if table.remains([path], disks) else []
            is_late = clock() >= began + patience_s()
            for pid in pids:
                if is_late:
                    done.append(f"killed {_named(pid)}, which still used {path}")
                elif pid not in asked and users.parent(pid) not in asked:
                    done.append(f"asked {_named(pid)} to end, because it uses {path}")
                    users.ask_to_end(pid)
            if is_late:
                cgroups.kill_together(pids)
            # What these start from now on is part of their clean-up.
            asked = pids
            for text in done:
                if text not in logged:
                    logged.add(text)
                    self._log(text)
            before, written = written, table.writes(disks)
            if has_removed or written != before or (pids and not is_late):
                progress_at = clock()
            with trio.move_on_after(min(SEARCH_AGAIN_S, inf if is_late else max(began + patience_s() - clock(), 0))):
                await trio.sleep(POLL_S)
                while any(map(cgroups.start_time, pids)):
                    await trio.sleep(POLL_S)

    async def name_users(self, paths: Collection[str], disks: Collection[str]) -> str:
        """Return a clause that names some users of these mounts, or ""."""
        pids = await self._users(paths, disks) if table.remains(paths, disks) else []
        return f"; {', '.join(paths)} is used by {', '.join(map(_named, pids[:3]))}" if pids else ""

    def _dismantle(self, path: str, disks: Collection[str]) -> list[str]:
        with self._unmounting:
            return Stack([path], disks).dismantle()

    async def _users(self, paths: Collection[str], disks: Collection[str]) -> list[int]:
        found: list[int] = []

        def search() -> None:
            with self._searching:
                found.extend(users.find(Stack(paths, disks)))

        if not self._searching.locked():
            with trio.move_on_after(SEARCH_S), suppress(OSError):
                await in_thread(search, abandon_on_cancel=True)
        return found.copy()
