"""Starts a guest by resuming or booting it, and stops it by saving it or shutting it down.

Either may be killed at any point. The next start then boots the guest cold, unless a state was published and no start
has been recorded since.
"""

import os
import shutil
from contextlib import closing, suppress
from pathlib import Path

from totemd.admin.service_units import systemctl
from totemd.client._files import Files, files_at
from totemd.errors import OperatorError, printable
from totemd.ha.core.documents import decode, encode
from totemd.ha.runner.guests import definition
from totemd.ha.runner.guests.qemu import runs, settings, state
from totemd.ha.runner.guests.qemu.process import Qemu, QemuError
from totemd.ha.runner.guests.qemu.runs import Run
from totemd.ha.runner.guests.qemu.settings import KIND, Settings
from totemd.ha.runner.guests.qemu.state import StateFile, Unusable
from totemd.record import record


@record
class Started:
    """What the start leaves for the stop, in the unit's runtime directory."""

    run: Run
    settings: Settings


def main(action: str, name: str) -> None:
    """Run the unit's start or stop command. Raises OperatorError or OSError."""
    definition.require_service(KIND, name)
    directory, token = os.environ.get("RUNTIME_DIRECTORY"), os.environ.get("TOTEMD_FENCING_TOKEN", "")
    if not (directory and token.isdecimal()):
        raise OperatorError(f"only ha-{KIND}@{name}.service runs this command; use: totemctl service {action}")
    guest = Guest(name, Path(directory))
    service = os.environ["TOTEMD_SERVICE"]
    if action == "start":
        with files_at(None, "totemd-services") as files:
            guest.start(files, service, int(token))
    # systemd also runs the stop command after QEMU has exited, but then without MAINPID.
    elif pid := os.environ.get("MAINPID"):
        # At a host's shutdown, systemd may stop the unit before the runner does.
        moving = "TOTEMD_MOVING" in os.environ or systemctl("is-system-running").stdout.strip() == "stopping"
        with files_at(None, "totemd-services") as files:
            request = runs.last_request(files, service) if moving else 0
        guest.stop(Qemu(Path(directory), int(pid)), request, moving=moving)


def _log(text: str) -> None:
    print(printable(text), flush=True)


class Guest:
    """The guest `name` on this host, with the runtime directory of its unit."""

    def __init__(self, name: str, directory: Path) -> None:
        self._name, self._directory = name, directory

    def start(self, files: Files, service: str, token: int) -> None:
        """Return once the guest runs."""
        wanted = settings.read(self._name)
        # These failures come before the run is recorded, so that another node can still resume the guest.
        if not shutil.which(wanted.command[0]):
            raise OperatorError(f"{wanted.command[0]} is not installed on this node")
        if wanted.state_directory and not Path(wanted.state_directory).is_dir():
            raise OperatorError(f"the StateDirectory {wanted.state_directory} does not exist on this node")
        previous, run = runs.begin(files, self._name, service, token)
        (self._directory / "started").write_bytes(encode(Started(run, wanted)))
        qemu = self._resume(wanted, previous, runs.last_request(files, service)) or self._boot(wanted)
        (self._directory / "pid").write_text(f"{qemu.pid}\n")

    def _boot(self, wanted: Settings) -> Qemu:
        qemu = Qemu.launch(self._directory, wanted.command, incoming=False)
        try:
            qemu.status()
        except QemuError as error:
            path = definition.path_of(KIND, self._name)
            raise OperatorError(f"{error}; see its messages above, and check {path}") from None
        return qemu

    def _resume(self, wanted: Settings, previous: Run, request: int) -> Qemu | None:
        qemu = None
        try:
            if not wanted.state_directory:
                raise Unusable("its definition has no StateDirectory")
            saved = StateFile(Path(wanted.state_directory), self._name, previous)
            for path in saved.others():
                _log(f"deleting {path}, which is {'incomplete' if path.suffix == '.partial' else 'outdated'}")
                with suppress(OSError):
                    path.unlink()
            if not previous.ident:
                raise Unusable("no earlier run is recorded")
            with saved.take() as file:
                header = state.check(file, previous, wanted.digest, request)
                qemu = Qemu.launch(self._directory, wanted.command, incoming=True)
                if qemu.version() < header.qemu_version:
                    raise Unusable(f"its state is from the newer QEMU {'.'.join(map(str, header.qemu_version))}")
                qemu.load(state.stream(file, header))
            qemu.unpause()
        except (Unusable, OSError) as error:
            cause = error if isinstance(error, Unusable) else f"its saved state cannot be loaded: {error}"
            _log(f"{self._name} boots cold, because {cause}")
            if qemu is not None:
                qemu.end()
            return None
        with suppress(QemuError):
            qemu.announce()
        _log(f"{self._name} has resumed from its saved state")
        return qemu

    def stop(self, qemu: Qemu, request: int = 0, *, moving: bool) -> None:
        """Return once QEMU has ended. `request` is from `runs.last_request`."""
        started = decode(Started, (self._directory / "started").read_bytes())
        if not (moving and self._save(qemu, started, request)):
            self._shut_down(qemu, started.settings.shutdown_timeout_s)

    def _obstacle(self, qemu: Qemu, running: Settings) -> str:
        """Return why a saved state would be of no use, or ""."""
        if not running.state_directory:
            return "its definition has no StateDirectory"
        # If the definition cannot be read now, the next start compares it.
        with suppress(OperatorError):
            if settings.read(self._name, wait_s=0).digest != running.digest:
                return "its definition has changed"
        return "" if (status := qemu.status()) == "running" else f"its state in QEMU is {status}"

    def _save(self, qemu: Qemu, started: Started, request: int) -> bool:
        """Save the guest and end QEMU. Return False if QEMU is left running."""
        saved = StateFile(Path(started.settings.state_directory), self._name, started.run)
        try:
            if obstacle := self._obstacle(qemu, started.settings):
                _log(f"{self._name} is not saved, because {obstacle}")
                return False
            version, disks = qemu.version(), qemu.writable_disks()
            # The temporary image of snapshot=on is gone already, and fails here.
            for disk in disks:
                state.examine_disk(disk)
            with closing(qemu.save()) as chunks:
                saved.write(chunks)
            if qemu.status() == "running":
                raise QemuError("another monitor has let the guest continue")
        except OSError as error:
            _log(f"{self._name} cannot be saved in {saved.path.parent}: {error}")
            with suppress(OSError):
                qemu.unpause()
            return False
        qemu.end()
        saved.publish(started.settings.digest, request, version, disks)
        _log(f"{self._name} is saved in {saved.path} ({saved.size / 2**20:.1f} MiB)")
        return True

    def _shut_down(self, qemu: Qemu, timeout_s: int) -> None:
        _log(f"asking {self._name} to shut down")
        with suppress(OSError):
            qemu.press_power_button()
        if qemu.wait_for_exit(timeout_s):
            _log(f"{self._name} has shut down")
        else:
            _log(f"{self._name} has not shut down within its ShutdownTimeout of {timeout_s} s: cutting its power")
            qemu.end()
