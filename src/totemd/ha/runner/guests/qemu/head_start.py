"""Has the start command loaded before a guest arrives, since Python's start-up would be much of the guest's pause.

A child of the keeper waits for the guest's unit to run the script below. It then joins that unit, and starts the guest
with the unit's environment. Without the script or the child, the unit goes on to its ordinary start command.
"""

import os
import select
import shlex
import traceback
from collections.abc import Callable
from contextlib import redirect_stdout
from pathlib import Path
from typing import Final

from totemd.errors import OperatorError, printable
from totemd.ha.host_files import update
from totemd.ha.runner.guests.qemu import receiver_unit

# Opening a FIFO for both directions never blocks. The shell handles a signal after its foreground command.
_SCRIPT: Final = """\
trap 'is_stopped=1' TERM
if (exec 3<>{replies} 4<{replies} 3<>{calls}; echo $$ >&3; read -r _ <&4 && echo go >&3 && exec cat <&4); then
    [ -e "$RUNTIME_DIRECTORY/running" ] || exit 1
    read -r pid <"$RUNTIME_DIRECTORY/pid"
    [ -z "$is_stopped" ] || MAINPID=$pid totemd-services qemu stop {name}
    exit
fi
[ -z "$is_stopped" ] || exit 1
"""
_ANSWER_S: Final = 60.0


def offer(name: str, directory: Path, start: Callable[[], object]) -> None:
    """Fork a child that calls `start` at most once, and waits no longer than this process lives. Raises OSError."""
    calls = _open_fifo(directory / "calls")
    replies = _open_fifo(directory / "replies")
    parent_ended, parent_lives = os.pipe()
    if not os.fork():
        try:
            os.close(parent_lives)
            if parent_ended not in select.select([calls, parent_ended], [], [])[0] and _join(name, calls, replies):
                _run(start, replies)
        except Exception:
            traceback.print_exc()
        finally:
            os._exit(0)
    for descriptor in (calls, replies, parent_ended):
        os.close(descriptor)
    quoted = shlex.quote(str(directory))
    update(directory / "start", _SCRIPT.format(calls=f"{quoted}/calls", replies=f"{quoted}/replies", name=name))


def _open_fifo(path: Path) -> int:
    os.mkfifo(path, 0o600)
    return os.open(path, os.O_RDWR)


def _join(name: str, calls: int, replies: int) -> bool:
    caller = int(os.read(calls, 64))
    environment = Path(f"/proc/{caller}/environ").read_bytes()
    os.environ.clear()
    for variable in filter(None, environment.split(b"\0")):
        key, _, value = variable.partition(b"=")
        os.environb[key] = value
    receiver_unit.move([os.getpid()], receiver_unit.of_guest(name), caller)
    # An answer proves that the unit was not killed before this process was in it.
    os.write(replies, b"\n")
    return bool(select.select([calls], [], [], _ANSWER_S)[0]) and os.read(calls, 64) == b"go\n"


def _run(start: Callable[[], object], replies: int) -> None:
    with open(replies, "w", closefd=False) as output, redirect_stdout(output):
        try:
            start()
        except (OSError, OperatorError) as error:
            print(printable(f"totemd-services: {error}"))
        else:
            Path(os.environ["RUNTIME_DIRECTORY"], "running").touch()
