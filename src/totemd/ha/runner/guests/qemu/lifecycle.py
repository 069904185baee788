"""The commands `totemd-services qemu ...`, which start, migrate and stop a guest."""

import os
import signal
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from totemd.admin.service_units import systemctl
from totemd.client import TotemdClientError, blocking, requests
from totemd.client._files import files_at
from totemd.documents import encode
from totemd.errors import OperatorError, printable
from totemd.ha.runner.guests import definition
from totemd.ha.runner.guests.qemu import keeper, runtime
from totemd.ha.runner.guests.qemu.diskless import Immovable
from totemd.ha.runner.guests.qemu.hosted import is_cluster_upgraded, print_line
from totemd.ha.runner.guests.qemu.jobs import Busy
from totemd.ha.runner.guests.qemu.migrator import Migrator
from totemd.ha.runner.guests.qemu.process import Qemu
from totemd.ha.runner.guests.qemu.runtime import Report
from totemd.ha.runner.guests.qemu.settings import KIND
from totemd.ha.runner.guests.qemu.starter import Starter
from totemd.ha.runner.guests.qemu.stopper import Stopper
from totemd.host.paths import path_exists
from totemd.services.questions.clocks import Reading, decode_readings
from totemd.services.questions.topics import CLOCK

CLOCKS_TIMEOUT_S: Final = 2.0
CLOCKS_MAX: Final = 64
CAUSE_MAX: Final = 300


class Guest(Starter, Migrator, Stopper):
    """A guest with all its commands."""


def main(action: str, name: str) -> None:
    """Run a command of the guest's unit, its receiver's unit or the runner. Raises OperatorError or OSError."""
    if action == "receive":
        definition.check_name(name)
        keeper.main(name, partial(main, "resume", name))
        return
    definition.require_service(KIND, name)
    place, token = os.environ.get("RUNTIME_DIRECTORY"), os.environ.get("TOTEMD_FENCING_TOKEN", "")
    if not (place and token.isdecimal()):
        raise OperatorError(f"only ha-{KIND}@{name}.service runs this command; use: totemctl service {action}")
    directory, lines = Path(place), list[str]()
    with runtime.turn(directory), files_at(None, "totemd-services") as files:
        log = lines.append if action == "leave" else print_line
        service = os.environ["TOTEMD_SERVICE"]
        guest = Guest(name, directory, files, service, log, member_clocks, is_upgraded=is_cluster_upgraded)
        if action == "start":
            _start(guest, int(token))
        elif action == "resume":
            # The script of `head_start` takes the signals.
            guest.start(int(token))
        elif action == "migrate":
            _migrate(guest, Qemu(directory, runtime.read_pid(directory)), int(token))
        elif action == "leave":
            if pid := runtime.read_pid(directory):
                _leave(guest, Qemu(directory, pid))
                # The stop command, which is waiting for its turn, copies this to the unit's log.
                with suppress(OSError):
                    (directory / "left").write_text("\n".join(map(printable, lines)))
        elif path_exists(directory / "left"):
            print((directory / "left").read_text())
        # systemd also runs the stop command after QEMU has exited, but then without MAINPID.
        elif pid := int(os.environ.get("MAINPID") or 0):
            guest.stop(Qemu(directory, pid), moving=_is_moving())


def _start(guest: Guest, token: int) -> None:
    # To stop a unit that is starting, systemd signals this process instead of running the stop command.
    signals = []
    signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    qemu = guest.start(token)
    if signals:
        guest.stop(qemu, moving=_is_moving())
    # A signal during the interpreter's shutdown would be lost.
    os._exit(0)


def _leave(guest: Guest, qemu: Qemu) -> None:
    try:
        guest.stop(qemu, moving=True, may_refuse=True)
    except Busy as cause:
        print_line(str(cause))
        raise SystemExit(os.EX_TEMPFAIL) from None


def _migrate(guest: Guest, qemu: Qemu, token: int) -> None:
    def tell(report: Report) -> None:
        print(encode(report).decode().rstrip(), flush=True)

    source = int(os.environ["TOTEMD_SOURCE"])
    target = int(os.environ["TOTEMD_TARGET"])
    must_leave = "TOTEMD_MUST_LEAVE" in os.environ
    try:
        guest.migrate(qemu, token, source, target, lambda progress: tell(Report(progress)), must_leave=must_leave)
    except Busy as cause:
        tell(Report(cause=printable(str(cause))[:CAUSE_MAX], has_job=True))
    except (OperatorError, OSError, TotemdClientError) as error:
        tell(Report(cause=printable(str(error))[:CAUSE_MAX], is_impossible=isinstance(error, Immovable)))


def _is_moving() -> bool:
    # At a host's shutdown, systemd may stop the unit before the runner does.
    return "TOTEMD_MOVING" in os.environ or systemctl("is-system-running").stdout.strip() == "stopping"


def member_clocks() -> tuple[Reading, ...]:
    """Return the clocks of the members that answer in time."""
    try:
        with blocking.connect(name="totemd-services", timeout_s=CLOCKS_TIMEOUT_S + 1) as daemon:
            answers = daemon.call(requests.ask(CLOCK, b"", None, CLOCKS_TIMEOUT_S))
    except TotemdClientError:
        return ()
    return decode_readings(answer.data for answer in answers)[:CLOCKS_MAX]
