"""What the commands that start, migrate and stop a guest have in common."""

from collections.abc import Callable
from pathlib import Path

from totemd.client._files import Files
from totemd.errors import printable
from totemd.ha.runner.guests.qemu import orders
from totemd.ha.runner.guests.qemu.orders import Ask
from totemd.ha.runner.guests.qemu.runs import Run
from totemd.ha.runner.guests.qemu.settings import Settings
from totemd.ha.runner.guests.qemu.state import StateFile
from totemd.services.questions.clocks import Reading


def print_line(text: str) -> None:
    print(printable(text), flush=True)


class HostedGuest:
    """The guest `name` of a service on this host, with the runtime directory of its unit."""

    def __init__(
        self,
        name: str,
        directory: Path,
        files: Files,
        service: str,
        log: Callable[[str], object] = print_line,
        read_clocks: Callable[[], tuple[Reading, ...]] = tuple,
        ask: Ask = orders.ask,
    ) -> None:
        self._ask = ask
        self._read_clocks = read_clocks
        self._name, self._directory, self._files, self._service, self._log = name, directory, files, service, log

    def _state(self, chosen: Settings, run: Run) -> StateFile:
        return StateFile(Path(chosen.state_directory), self._name, run)
