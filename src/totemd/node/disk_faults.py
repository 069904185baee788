"""Keeps a node in its ring while its disk fails, for as long as that is safe (protocol/, "A disk that fails")."""

from collections.abc import Callable
from typing import Final

from totemd.node.context import NodeContext
from totemd.node.files import Files
from totemd.node.shutdown import NodeShutdown
from totemd.node.voting import BOUND_FILE, NodeVoting
from totemd.totem.core import Core
from totemd.totem.membership import stored_number
lazy from totemd.node.reporting.reporter import Reporter

RING_FILE: Final = "ringid"
"""Stands for the file with the ring sequence number among the names of state files."""
RETRY_S: Final = 2.0
LAST_TRY_S: Final = 0.25
"""How long a node that blocks a ring waits for its last attempt to write."""
_TIMER: Final = "disk retry"


class DiskFaults:
    """Tracks the state files that cannot be written, reports them, and repeats their writes."""

    def __init__(
        self,
        context: NodeContext,
        core: Core,
        files: Files,
        voting: NodeVoting,
        shutdown: NodeShutdown,
        reporter: Reporter | None,
    ) -> None:
        self._context = context
        self._core = core
        self._files = files
        self._voting = voting
        self._shutdown = shutdown
        self._report: Callable[[str, str | None], None] = reporter.disk if reporter else lambda how, problem: None
        self.failing: dict[str, str] = {}
        """The error of each file whose latest write has failed or is overdue."""
        self._is_last_try = False

    def note(self, name: str, error: str | None) -> None:
        """Record the result of a write of the file `name`. `error` is None if the data is on disk."""
        if error is None:
            self._written(name)
            return
        if not self.failing:
            self._context.log("err", "MAIN", f"{error}; the write will be retried")
            self._context.timers.set(_TIMER, self._context.now + RETRY_S, self._retry)
        self.failing[name] = error
        self._report("write", error)
        self._leave_after_last_try()

    def _written(self, name: str) -> None:
        if self.failing.pop(name, None) is not None and not self.failing:
            self._context.log("notice", "MAIN", "the state directory is writable again")
            self._context.timers.cancel(_TIMER)
            self._is_last_try = False
            self._report("write", None)

    def _retry(self) -> None:
        assert self.failing
        if self._context.ended or self._leave_after_last_try():
            return
        # The error may be seconds old, so even a node that blocks a ring tries once more.
        self._is_last_try = self._voting.blocks_ring
        wait_s = LAST_TRY_S if self._is_last_try else RETRY_S
        self._context.timers.set(_TIMER, self._context.now + wait_s, self._retry)
        if RING_FILE in self.failing:
            stored_number.retry(self._core)
        self._files.retry()

    def _leave_after_last_try(self) -> bool:
        """Leave if the last attempt has failed or hangs, and this node still blocks a ring. Return whether it left."""
        if not (self._is_last_try and self._voting.blocks_ring):
            return False
        self._is_last_try = False
        self._context.timers.cancel(_TIMER)
        # State files are written one at a time, so the bound may also be waiting behind another file that hangs.
        error = self.failing.get(BOUND_FILE) or next(iter(self.failing.values()))
        self.leave(f"the ring's longer failure timeout cannot be stored on disk: {error}")
        return True

    def leave(self, reason: str) -> None:
        """Leave the ring and exit, because the next ring needs a write. The other members are told so."""
        stored_number.give_up(self._core)
        self._shutdown.end(reason, 1, leave=True)
