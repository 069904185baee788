"""Three totemd daemons on loopback, in a temporary directory, for `totemctl demo`."""

import random
import shutil
import socket
import tempfile
import time
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from totemd.testing.processes import Process, configuration_text, daemon_arguments

NAMES: Final = ("alpha", "beta", "gamma")

# The range lies below Linux's ephemeral ports.
_PORTS: Final = range(20_000, 32_000, 2)
"""The range of UDP ports from which the demo picks two free ones for its ring."""


class DemoFailed(Exception):
    """A failed step of the demo, with a message for the user."""


class Daemon(Process):
    """One `totemd` process of the local demo cluster. It can be restarted after it exits."""

    def __init__(self, name: str, nodeid: int, directory: Path) -> None:
        base = directory / name
        super().__init__(name, daemon_arguments(name, directory / "corosync.conf", base), base / "log")
        self.nodeid = nodeid
        self.address = f"127.0.0.{nodeid}"
        self.socket = base / "run" / "totemd.sock"
        for part in ("run", "state"):
            (base / part).mkdir(parents=True)

    def check_alive(self) -> None:
        """Raise DemoFailed if the process has exited."""
        if not self.running:
            raise DemoFailed(f"{self.name} exited with status {self.exit_status}")


class Cluster:
    """A context manager for the daemons and their directory, which removes all processes and files on exit."""

    def __init__(self) -> None:
        self.daemons: list[Daemon] = []
        self.where = ""
        self._directory: Path | None = None

    def __enter__(self) -> Self:
        try:
            # Keep the path short, because a Unix socket path is limited to 107 bytes.
            self._directory = Path(tempfile.mkdtemp(prefix="totemd-demo-"))
            self.daemons = [Daemon(name, number, self._directory) for number, name in enumerate(NAMES, 1)]
            port = _free_port([daemon.address for daemon in self.daemons])
            group = f"239.255.{random.randrange(1, 255)}.{random.randrange(1, 255)}"
            self.where = f"multicast {group}, port {port}, on loopback"
            (self._directory / "corosync.conf").write_text(configuration(self.daemons, group, port))
        except OSError as error:
            self.clean_up()
            raise DemoFailed(f"cannot prepare the demo's temporary directory: {error}") from None
        except BaseException:
            self.clean_up()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.clean_up()

    def log_tails(self) -> str:
        """Return the last lines of every daemon's log."""
        # A dying daemon closes its sockets, which is how we notice, shortly before the process exits.
        time.sleep(0.2)
        return "\n".join(daemon.log_tail() for daemon in self.daemons)

    def clean_up(self) -> None:
        """Stop the demo's daemons and remove their temporary directory."""
        for daemon in self.daemons:
            daemon.terminate()
        for daemon in self.daemons:
            daemon.stop()
        if self._directory is not None:
            shutil.rmtree(self._directory, ignore_errors=True)


def configuration(daemons: list[Daemon], group: str, port: int) -> str:
    """Return the corosync.conf for the demo's nodes. Its token timeout is short, so failures are detected quickly."""
    totem = {"cluster_name": "demo", "transport": "udp", "token": 1000, "token_coefficient": 0}
    addresses = {daemon.name: daemon.address for daemon in daemons}
    return configuration_text(addresses, totem, {"mcastaddr": group, "mcastport": port})


def _free_port(addresses: list[str]) -> int:
    """Return a UDP port P for the demo's ring, such that P and P - 1 are free on all `addresses`.

    Raise DemoFailed if none is found.
    """
    for _ in range(100):
        port = random.choice(_PORTS) + 1
        if all(_is_free(address, number) for address in addresses for number in (port, port - 1)):
            return port
    raise DemoFailed("cannot find two consecutive UDP ports that are free on 127.0.0.1, 127.0.0.2 and 127.0.0.3")


def _is_free(address: str, port: int) -> bool:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((address, port))
        except OSError:
            return False
    return True
