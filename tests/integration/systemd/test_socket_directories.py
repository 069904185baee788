"""The socket directories outlive their units, for containers that have them mounted. Their contents do not."""

from collections.abc import Iterator

import pytest

from totemd_lab.booted import BootedCluster, BootedNode
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.systemd]

PATIENCE_S = 40.0
STORE, DAEMON = "totemd-files.service", "totemd.service"
DIRECTORIES = ("/run/totemd", "/run/totemd-files")
CONTAINER = """\
[Service]
Type=exec
BindReadOnlyPaths=/run/totemd:/run/inside/daemon /run/totemd-files:/run/inside/files
ExecStart=sleep infinity
"""


@pytest.fixture
def host() -> Iterator[BootedNode]:
    """A node whose container has started before totemd ever did."""
    with BootedCluster() as room:
        host = room.boot(1, 0, {"container.service": CONTAINER}, [])
        # These hosts lack the unit that does this at boot.
        host.must("systemd-tmpfiles", "--create", *(f"--prefix={directory}" for directory in DIRECTORIES))
        host.must("systemctl", "start", "container.service")
        host.must("totemctl", "cluster", "create", "sea", "--transport", "udpu")
        host.must("systemctl", "enable", "--now", DAEMON)
        host.wait_active(STORE)
        yield host


def container_reaches_both(host: BootedNode) -> None:
    inside = ("nsenter", "--mount", "--target", host.property("container.service", "MainPID"), "env")
    sockets = ("TOTEMD_SOCKET=/run/inside/daemon/totemd.sock", "TOTEMD_FILES_SOCKET=/run/inside/files/files.sock")
    command = (*inside, *sockets, "sh", "-c", "totemctl nodes && totemctl files ls")
    assert wait_until(lambda: host.run(*command)[0] == 0, PATIENCE_S), host.run(*command)


def contents(host: BootedNode, *directories: str) -> list[str]:
    return host.must("find", *directories, "-mindepth", "1", "-printf", "%f\\n").split()


def become_empty(host: BootedNode, *directories: str) -> None:
    assert wait_until(lambda: not contents(host, *directories), PATIENCE_S), contents(host, *directories)


def test_a_container_reaches_the_sockets_after_a_stop_and_a_start(host: BootedNode) -> None:
    container_reaches_both(host)
    host.must("systemctl", "stop", STORE, DAEMON)
    become_empty(host, *DIRECTORIES)
    host.must("systemctl", "start", DAEMON)
    container_reaches_both(host)
    # The tidying of a stop must not hit the next start.
    host.must("sh", "-c", f"for _ in 1 2 3; do systemctl stop {STORE} {DAEMON} && systemctl start {DAEMON}; done")
    container_reaches_both(host)


def test_only_a_restart_keeps_what_the_directories_hold(host: BootedNode) -> None:
    host.must("touch", "/run/totemd/mark", "/run/totemd-files/mark")
    host.must("systemctl", "restart", DAEMON, STORE)
    host.must("systemctl", "kill", "--signal=KILL", "--kill-whom=main", DAEMON, STORE)
    for unit in (DAEMON, STORE):
        assert wait_until(lambda unit=unit: host.property(unit, "NRestarts") == "1", PATIENCE_S)
    container_reaches_both(host)
    assert contents(host, *DIRECTORIES).count("mark") == 2

    # A dead socket would keep corosync's own unit from starting, and the store's flags would start the runner.
    for unit, directory in zip((DAEMON, STORE), DIRECTORIES, strict=True):
        host.must("systemctl", "kill", "--signal=KILL", "--kill-whom=main", unit)
        assert wait_until(lambda unit=unit: host.property(unit, "MainPID") == "0", PATIENCE_S)
        host.must("systemctl", "stop", unit)
        become_empty(host, directory)
    host.must("systemctl", "start", DAEMON)
    container_reaches_both(host)

    host.must("systemctl", "stop", "totemd-tidy@totemd.service", "totemd-tidy@totemd-files.service")
    container_reaches_both(host)
