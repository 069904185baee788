"""The installed totemd-files.service and daemon, on booted hosts."""

import re
from collections.abc import Iterator

import pytest

from totemd_lab.booted import HOST_PYTHON, ROOT, BootedCluster, BootedNode
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.systemd]

PATIENCE_S = 40.0
USER = ("setpriv", "--reuid=64321", "--regid=64321", "--clear-groups")
STORE, DAEMON = "totemd-files.service", "totemd.service"
MOUNT = "totemd-files-mount.service"
ASK = """\
import sys
from totemd.client import blocking, files
with blocking.connect(files.DEFAULT_SOCKET) as store:
    print(store.call(eval(sys.argv[1], vars(files))))
"""


@pytest.fixture
def room() -> Iterator[BootedCluster]:
    with BootedCluster() as room:
        yield room


def ask(machine: BootedNode, request: str, *prefix: str) -> tuple[int, str]:
    """Send a request to the store with the Python client."""
    return machine.run(*prefix, HOST_PYTHON, "-c", ASK, request)


def answers(machine: BootedNode, request: str, part: str = "") -> None:
    """Retry the request until the replicas have synchronized and it succeeds with `part` in its output."""

    def answered() -> bool:
        status, text = ask(machine, request)
        return status == 0 and part in text

    assert wait_until(answered, PATIENCE_S), machine.journal()


def pid(machine: BootedNode, unit: str) -> str:
    return machine.property(unit, "MainPID")


def test_files_services_start_with_the_cluster_but_run_separately(room: BootedCluster) -> None:
    machine = room.boot(1, 0, {"totemd.service.d/lab.conf": "[Service]\nRestartSec=100ms\n"}, [])
    create = ("totemctl", "cluster", "create", "sea", "--transport", "udpu")
    assert "totemd-files" not in machine.must(*create), "nothing is left to do"
    assert machine.property(STORE, "ActiveState") == "inactive"
    machine.must("systemctl", "enable", "--now", DAEMON)
    machine.wait_active(STORE)
    answers(machine, "put('/a', b'one')")

    process = machine.run("cat", f"/proc/{pid(machine, STORE)}/status")[1]
    assert re.findall(r"^Cap...:\s*0*(\w+)$", process, re.MULTILINE) == ["4000"] * 5, "only CAP_IPC_LOCK"
    places = ("/var/lib/totemd-files", "/var/lib/totemd-files/files.sqlite", "/run/totemd-files/files.sock")
    assert machine.must("stat", "--format=%U %a", *places).splitlines() == ["totemd 700", "totemd 600", "totemd 666"]
    # Any user may send requests, which run with that user's permissions.
    assert "data=b'one'" in ask(machine, "get('/a')", *USER)[1]
    assert "access" in ask(machine, "put('/a', b'two')", *USER)[1]

    before = pid(machine, DAEMON), pid(machine, STORE)
    machine.must("kill", "-KILL", before[1])
    answers(machine, "get('/a')", "data=b'one'")
    assert pid(machine, DAEMON) == before[0]
    before = pid(machine, DAEMON), pid(machine, STORE)
    machine.must("kill", "-KILL", before[0])
    assert "data=b'one'" in ask(machine, "get('/a', stale=True)")[1]
    answers(machine, "status()", "'writable': True")
    assert pid(machine, STORE) == before[1]
    assert pid(machine, DAEMON) != before[0]

    rename = "totemctl cluster config show | sed 's/name: n1$/name: pike/' >/tmp/new"
    machine.must("sh", "-c", f"{rename} && totemctl cluster config apply /tmp/new")
    answers(machine, "status()", "'name': 'pike'")

    machine.must("systemctl", "disable", "--now", STORE)
    machine.must("systemctl", "stop", DAEMON)
    machine.must("totemctl", "cluster", "separate", "--i-know")
    machine.must(*create)
    machine.must("systemctl", "start", DAEMON)
    assert machine.property(STORE, "ActiveState") == "inactive", "somebody has switched it off"
    machine.must("systemctl", "enable", "--now", STORE)
    # The new cluster has files of its own, and those of the earlier one are kept.
    answers(machine, "barrier()")
    assert machine.must("totemctl", "files", "ls").split() == ["private/"]
    machine.must("sh", "-c", "ls /var/lib/totemd-files/separated-*/files.sqlite")

    answers(machine, "put('/b', b'kept')")
    restore_as_documented(machine)
    answers(machine, "get('/b')", "data=b'kept'")
    answers(machine, "put('/b', b'writable')")


def test_the_installed_mount_forgets_removed_files(room: BootedCluster) -> None:
    """The unit's restrictions must allow the system calls for that."""
    # By default each of the server's 16 threads has its own heap, which keeps up to 2 MB of freed tables. That would
    # add more to the difference below than it allows, depending on which threads serve the requests.
    machine = room.boot(1, 0, {f"{MOUNT}.d/lab.conf": "[Service]\nEnvironment=MALLOC_ARENA_MAX=1\n"}, [])
    machine.add_fuse()
    machine.must("totemctl", "cluster", "create", "sea", "--transport", "udpu")
    machine.must("systemctl", "enable", "--now", DAEMON)
    answers(machine, "barrier()")
    machine.wait_active(MOUNT)
    server = machine.must("pgrep", "--newest", "--parent", pid(machine, MOUNT)).strip()
    machine.must("sh", "-c", "mkdir -p /tmp/tree/jobs && cd /tmp/tree/jobs && seq 4000 | xargs touch")

    def memory_after(batches: range) -> int:
        for batch in batches:
            machine.must("sh", "-c", f"mv /tmp/tree/* /tmp/tree/jobs{batch} && totemctl files import /tmp/tree")
            assert len(machine.must("ls", "-l", f"/etc/totemd/shared/jobs{batch}").splitlines()) > 4000
            machine.must("totemctl", "files", "rm", "-r", f"/jobs{batch}")
        return int(machine.must("ps", "-o", "rss=", "-p", server)) * 1024

    # After the first batches the memory varies by 3 MB.
    before = memory_after(range(12))
    assert memory_after(range(12, 27)) - before < 100 * 15 * 4000
    assert "cannot free" not in machine.must("journalctl", "--unit", MOUNT)


def test_the_installed_mount_refuses_writes_under_a_directory_lock(room: BootedCluster) -> None:
    """The supervisor needs a capability for that. The process that parses users' requests must have none."""
    machine = room.boot(1, 0, {}, [])
    machine.add_fuse()
    machine.must("totemctl", "cluster", "create", "sea", "--transport", "udpu")
    machine.must("systemctl", "enable", "--now", DAEMON)
    answers(machine, "barrier()")
    machine.wait_active(MOUNT)
    place = "/etc/totemd/shared/work"
    machine.must("mkdir", "--mode=777", place)
    for user in (), ("setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups"):
        status, text = machine.run(*user, "flock", place, "sh", "-c", f"echo new > {place}/f")
        assert (status != 0, "No locks available" in text) == (True, True), text
        machine.must(*user, "flock", "--shared", place, "sh", "-c", f"echo new > {place}/f && rm {place}/f")

    server = machine.must("pgrep", "--newest", "--parent", pid(machine, MOUNT)).strip()
    assert machine.must("ps", "-o", "user=", "-p", server).strip() == "totemd"
    process = machine.must("cat", f"/proc/{server}/status")
    assert re.findall(r"^Cap(?:Prm|Eff|Amb):\s*0*(\w+)$", process, re.MULTILINE) == ["0"] * 3


def restore_as_documented(machine: BootedNode) -> None:
    """Back the node up, make the host a freshly installed one, and follow the manual."""
    places = ("etc/corosync", "var/lib/totemd", "var/lib/totemd-files")
    machine.must("systemctl", "disable", "--now", STORE, DAEMON)
    machine.must("tar", "--create", "--file=/tmp/node.tar", "--directory=/", *places)
    machine.must("rm", "-r", *(f"/{place}" for place in places))
    machine.must("tar", "--extract", "--same-owner", "--file=/tmp/node.tar", "--directory=/")
    page = (ROOT / "docs/disasters.md").read_text()
    command = re.search(r"A disk backup of a node.*?`(systemctl .*?)`", page, re.DOTALL)
    assert command is not None
    machine.must(*command[1].split())


def test_files_services_start_when_totemd_replaces_corosync(room: BootedCluster) -> None:
    """The daemon runs as root but trusts the store's service user. A hung store is restarted without the daemon."""
    machine = room.boot(1, 0, {"totemd-files.service.d/lab.conf": "[Service]\nWatchdogSec=5s\n"}, [])
    machine.must("totemctl", "replace-corosync")
    machine.must("totemctl", "cluster", "create", "sea", "--transport", "udpu")
    machine.must("systemctl", "enable", "--now", "corosync.service")
    answers(machine, "put('/a', b'one')")
    users = machine.must("ps", "-o", "user=", "-p", f"{pid(machine, 'corosync.service')},{pid(machine, STORE)}")
    assert sorted(users.split()) == ["root", "totemd"]

    before = pid(machine, "corosync.service"), pid(machine, STORE)
    machine.must("kill", "-STOP", before[1])
    assert wait_until(lambda: pid(machine, STORE) not in ("0", before[1]), PATIENCE_S), machine.journal()
    answers(machine, "get('/a')", "data=b'one'")
    assert pid(machine, "corosync.service") == before[0]
