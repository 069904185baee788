"""What the daemon, the store and the runner do at their start, while resources are still to be had."""

from collections.abc import Callable
from pathlib import Path

from totemd.host.allocator import reserve_heap
from totemd.host.shortage.failures import SHORTAGES
from totemd.host.shortage.memory import lock_memory
from totemd.host.shortage.threads import reserve_threads


def prepare_for_shortage(log: Callable[[str], None], run_dir: Path | None = None, *, code_only: bool = False) -> None:
    """Lock memory as `lock_memory` does, reserve threads, and report shortages to `log` and in `run_dir`."""
    SHORTAGES.log = log
    SHORTAGES.lock_refusal = lock_memory(code_only=code_only)
    if run_dir is not None:
        SHORTAGES.publish_in(run_dir)
    reserve_threads()
    reserve_heap()
