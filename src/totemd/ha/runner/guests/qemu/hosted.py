"""What the commands that start, migrate and stop a guest have in common."""

from collections.abc import Callable
from pathlib import Path
from typing import Final

from totemd.client import TotemdClientError, blocking
from totemd.client._files import Files
from totemd.client.versions import cluster_version
from totemd.errors import printable
from totemd.ha.runner.guests.qemu import orders
from totemd.ha.runner.guests.qemu.orders import Ask
from totemd.ha.runner.guests.qemu.runs import Run
from totemd.ha.runner.guests.qemu.state import StateFile
from totemd.releases import Release
from totemd.services.questions.clocks import Reading

_ANSWER_S: Final = 2.0


def is_cluster_upgraded() -> bool:
    """Return whether all nodes are known to follow MIG-17, which release 0.6 does not."""
    try:
        with blocking.connect(name="totemd-services", timeout_s=_ANSWER_S) as daemon:
            return cluster_version(daemon).is_committed(Release(0, 7))
    except TotemdClientError:
        return False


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
        is_upgraded: Callable[[], bool] = bool,
    ) -> None:
        self._is_upgraded = is_upgraded
        self._ask = ask
        self._read_clocks = read_clocks
        self._name, self._directory, self._files, self._service, self._log = name, directory, files, service, log

    def _state(self, directory: str, run: Run) -> StateFile:
        return StateFile(Path(directory), self._name, run)
