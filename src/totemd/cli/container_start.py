"""`totemd --whole-node`: the steps before the process splits into the daemon and the container's init process."""

import os
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.config.document import Document
from totemd.daemon.start_files import state_dir_of
from totemd.errors import ConfigError
from totemd.host import container
from totemd.host.configuration import DEFAULT_FILE, read_text

POLL_S: Final = 0.5


def prepare(config: Path, state_option: Path | None, run_dir: Path) -> list[str]:
    """Wait until this container is a node, and return Python's arguments for its init process."""
    # PID 1 ignores the signals that it does not handle.
    before = signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(0))
    if _lacks_configuration(config, state_option):
        text = f"waiting for {config}: run `totemctl cluster create` or `join` in this container, or mount that file"
        print(f"totemd: {text}", file=sys.stderr, flush=True)
    while _lacks_configuration(config, state_option) or container.is_being_set_up(config):
        time.sleep(POLL_S)
    container.forget_init_request()
    state_dir = state_dir_of(str(config), state_option).absolute()
    kind = "managed" if _is_managed(config, state_dir) else "plain"
    signal.signal(signal.SIGTERM, before)
    return ["-m", "totemd.daemon.whole_node", container.OPTION, str(state_dir), str(run_dir / "totemd.sock"), kind]


def _lacks_configuration(config: Path, state_option: Path | None) -> bool:
    # Any other path may be a typo, which the daemon reports.
    if str(config) != DEFAULT_FILE:
        return False
    try:
        config.lstat()
    except FileNotFoundError:
        return not _has_committed(state_dir_of(str(config), state_option))
    except OSError:
        return False
    return False


def _has_committed(state_dir: Path) -> bool:
    """Return whether the state directory has a managed cluster's configuration, with which the daemon can start."""
    return os.path.exists(state_dir / "changes")


def _is_managed(config: Path, state_dir: Path) -> bool:
    with suppress(OSError, ConfigError):
        if "cluster_id" in Document(read_text(config), str(config)).table("totem").values:
            return True
    return _has_committed(state_dir)
