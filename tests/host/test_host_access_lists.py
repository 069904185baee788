"""ACLs give another user's client access to its files when the daemon is not permitted to chown them."""

import errno
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from totemd.daemon.clients import qb_memory
from totemd.daemon.clients.qb_memory import SharedMemory
from totemd.errors import MachineError
from totemd.host.access_lists import ATTRIBUTE, READ, WRITE, allow_user
from totemd.ipc.native.ports import Credentials

pytestmark = pytest.mark.realtime

CLIENT_UID = 64123
OTHER_UID = 64124


@pytest.fixture
def file() -> Iterator[Path]:
    """A file owned by this process, in the shared memory directory that holds the clients' files."""
    with tempfile.TemporaryDirectory(dir=qb_memory.DIRECTORY) as name:
        Path(name).chmod(0o755)
        path = Path(name) / "file"
        path.write_bytes(b"ours")
        path.chmod(0o600)
        yield path


def test_the_kernel_accepts_the_acl(file: Path) -> None:
    allow_user(file, CLIENT_UID, READ | WRITE)
    listed = os.getxattr(file, ATTRIBUTE)
    assert CLIENT_UID.to_bytes(4, "little") in listed
    # With an ACL, the group bits show the mask: the maximum permissions of named users and of groups.
    assert file.stat().st_mode & 0o777 == 0o660


def test_only_the_client_has_access(file: Path) -> None:
    if os.geteuid() != 0:
        pytest.skip("needs root to be somebody else")
    allow_user(file, CLIENT_UID, READ | WRITE)
    assert _can_write(file, CLIENT_UID)
    assert not _can_write(file, OTHER_UID)


def _can_write(file: Path, uid: int) -> bool:
    command = ["setpriv", f"--reuid={uid}", f"--regid={uid}", "--clear-groups", "sh", "-c", f"echo theirs >> {file}"]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def _refuse(*_: object) -> None:
    raise PermissionError(errno.EPERM, "Operation not permitted")


def test_acl_grants_access_when_chown_is_not_permitted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "chown", _refuse)
    memory = SharedMemory("cpg", Credentials(os.getpid(), CLIENT_UID, CLIENT_UID), 5, 65536)
    try:
        for path in (memory.directory, *map(Path, (f"{path}-header" for path in memory.paths))):
            assert CLIENT_UID.to_bytes(4, "little") in os.getxattr(path, ATTRIBUTE)
            assert path.stat().st_uid == os.geteuid()
    finally:
        memory.close()
    assert not memory.directory.exists()


def test_root_needs_no_acl(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "chown", _refuse)
    monkeypatch.setattr(os, "geteuid", lambda: CLIENT_UID)
    memory = SharedMemory("cpg", Credentials(os.getpid(), 0, 0), 5, 65536)
    try:
        with pytest.raises(OSError, match="No data available"):
            os.getxattr(memory.directory, ATTRIBUTE)
    finally:
        memory.close()


def test_a_file_system_without_acls(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.ENOTSUP, "Operation not supported")

    monkeypatch.setattr(os, "chown", _refuse)
    monkeypatch.setattr(os, "setxattr", refuse)
    before = set(os.listdir(qb_memory.DIRECTORY))
    with pytest.raises(MachineError, match="cannot create shared memory: Operation not supported"):
        SharedMemory("cpg", Credentials(os.getpid(), CLIENT_UID, CLIENT_UID), 5, 65536)
    ours = {name for name in set(os.listdir(qb_memory.DIRECTORY)) - before if name.startswith(f"qb-{os.getpid()}-")}
    assert not ours


@pytest.mark.parametrize("may_give_away", [True, False], ids=["root", "service user"])
def test_the_client_group_has_no_access_to_its_shared_memory(
    monkeypatch: pytest.MonkeyPatch, may_give_away: bool
) -> None:
    """The group has no access to the directory either, where it could replace a file."""
    if os.geteuid() != 0:
        pytest.skip("needs root to be somebody else")
    if not may_give_away:
        monkeypatch.setattr(os, "chown", _refuse)
    memory = SharedMemory("cpg", Credentials(os.getpid(), CLIENT_UID, CLIENT_UID), 5, 65536)
    try:
        for uid, may in ((CLIENT_UID, True), (OTHER_UID, False)):
            for script in (
                f"ls {memory.directory}",
                f"touch {memory.directory}/new",
                f"true <{memory.paths[0]}-header",
            ):
                command = ["setpriv", f"--reuid={uid}", f"--regid={CLIENT_UID}", "--clear-groups", "sh", "-c", script]
                assert (subprocess.run(command, capture_output=True, check=False).returncode == 0) == may, (uid, script)
        (memory.directory / "new").unlink()
    finally:
        memory.close()
