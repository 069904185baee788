"""A `totemd` that kills itself with SIGKILL at a chosen step of a replicated configuration change.

CRASH_AT=STEP, one of: check, store NAME, stored NAME (once it is durable), write, keys (once the key file is written),
written (once corosync.conf is written). Interrupted work is not rolled back, and later steps do not run.
"""

import os
import signal
import sys
from collections.abc import Callable
from typing import Any

from totemd.cli.daemon import main
from totemd.daemon.managed import own_identity
from totemd.daemon.managed.configuration_effects import ConfigurationWriter
from totemd.daemon.managed.configuration_files import ConfigurationFiles

STEP = os.environ.get("CRASH_AT", "")
"""The step to crash at. Applies only during a configuration change, not at startup."""

started: list[str] = []


def crash_if(step: str) -> None:
    """Kill the process if `step` is the configured step."""
    if step == "opened":
        started.append(step)
    elif started and step == STEP:
        os.kill(os.getpid(), signal.SIGKILL)


def wrapped(name: str, before: Callable[..., str], after: Callable[..., str], owner: Any = ConfigurationFiles) -> None:
    """Add crash points before and after a method."""
    real = getattr(owner, name)

    def method(self: object, *arguments: Any) -> Any:
        crash_if(before(*arguments))
        result = real(self, *arguments)
        crash_if(after(*arguments))
        return result

    setattr(owner, name, method)


wrapped("open", lambda configuration: "", lambda configuration: "opened")
wrapped("store", lambda name, data: f"store {name}", lambda name, data: f"stored {name}")
wrapped("write", lambda text, keys: "write", lambda text, keys: "written")
wrapped("write_keys", lambda keys: "write", lambda keys: "keys")
wrapped("_checked", lambda text: "check", lambda text: "checked", ConfigurationWriter)
wrapped("store_identity", lambda identity: "" if identity.spare_keys else "erase", lambda _: "spare key", own_identity)

if __name__ == "__main__":
    sys.exit(main())
