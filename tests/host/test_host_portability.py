"""totemd works on a Python and a kernel without their optional features."""

import ast
import errno
import os
import re
import select
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

import optional_features
from totemd.client import open_files
from totemd.config.model import SystemSettings
from totemd.daemon.clients.qb_memory import check_semaphore_support
from totemd.errors import TotemdError
from totemd.host import portability
from totemd.host.access_lists import READ, allow_user
from totemd.host.portability import Wakeup, anonymous_file, write_durably
from totemd.host.scheduling import at_this_priority, raise_priority
from totemd_lab.configuration import RingSettings
from totemd_lab.loopback import LoopbackCluster
from totemd_lab.requirements import require_mounts
from totemd_lab.waiting import wait_until

pytestmark = pytest.mark.realtime

SOURCE = Path(__file__).parents[2] / "src" / "totemd"
WITH_OWN_FALLBACK = ("host/portability.py", "files/mount/callers.py", "host/scheduling.py")


def optional_names(source: str) -> Iterator[str]:
    # Parsing every file would take seconds.
    if not re.search(rf"\b({'|'.join(optional_features.OPTIONAL.values())})\b".replace(".*", r"\w*"), source):
        return
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
            used = [(node.value.id, node.attr)]
        elif isinstance(node, ast.ImportFrom):
            used = [(node.module or "", alias.name) for alias in node.names]
        else:
            continue
        yield from (f"{module}.{name}" for module, name in used if optional_features.is_optional(module, name))


def test_optional_names_are_used_only_where_they_have_a_fallback() -> None:
    assert set(optional_names("from os import RWF_DSYNC, read\nos.pidfd_open(1)")) == {"os.RWF_DSYNC", "os.pidfd_open"}
    files = [file for file in SOURCE.rglob("*.py") if str(file.relative_to(SOURCE)) not in WITH_OWN_FALLBACK]
    found = [f"{file}: {name}" for file in files for name in optional_names(file.read_text())]
    assert not found, "give these a fallback in totemd.host.portability"


@pytest.fixture(params=["present", "not in Python", errno.ENOSYS, errno.EPERM], ids=str)
def features(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> bool:
    """Keep the optional features, remove them, or make the kernel reject them. Return whether they were kept."""

    def refuse(*_: object) -> None:
        raise OSError(request.param, os.strerror(request.param))

    for module, name in list(optional_features.present()):
        if request.param == "not in Python":
            monkeypatch.delattr(module, name)
        elif request.param != "present" and callable(getattr(module, name)):
            monkeypatch.setattr(module, name, refuse)
    return bool(request.param == "present")


@pytest.mark.parametrize("shared_memory", ["/dev/shm", "/no/such/directory"])
def test_an_anonymous_file_is_empty_and_has_no_name(
    features: bool, shared_memory: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(portability, "_SHARED_MEMORY", shared_memory)
    with open(anonymous_file("test"), "r+b", buffering=0) as file:
        assert (os.fstat(file.fileno()).st_nlink, file.read(), os.get_inheritable(file.fileno())) == (0, b"", False)
        file.write(b"text")
        assert os.pread(file.fileno(), 9, 0) == b"text"
    check_semaphore_support()


def test_a_durable_write_is_synchronized(features: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path, synchronized = tmp_path / "file", []
    monkeypatch.setattr(os, "fdatasync", lambda descriptor: synchronized.append(path.read_bytes()))
    if pwritev := getattr(os, "pwritev", None):

        def observed(descriptor: int, buffers: list[memoryview], offset: int, flags: int = 0) -> int:
            written: int = pwritev(descriptor, buffers, offset, flags)
            # The kernel's RWF_DSYNC.
            if flags & 2:
                synchronized.append(path.read_bytes())
            return written

        monkeypatch.setattr(os, "pwritev", observed)
    with path.open("wb") as file:
        assert write_durably(file.fileno(), memoryview(b"text"), 2) == 4
    assert path.read_bytes() == b"\0\0text"
    assert synchronized == [b"\0\0text"]


def test_a_failed_write_is_not_repeated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """After an I/O error a second attempt may succeed although earlier data is lost."""

    def fail(*_: object) -> None:
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(os, "pwritev", fail, raising=False)
    with (tmp_path / "file").open("wb") as file, pytest.raises(OSError, match="Input/output"):
        write_durably(file.fileno(), memoryview(b"text"), 0)


@pytest.mark.parametrize("times", [1, 20_000])
def test_a_wakeup_is_readable_from_set_to_clear(features: bool, times: int) -> None:
    with closing(Wakeup()) as wakeup:
        watched = select.poll()
        watched.register(wakeup.descriptor, select.POLLIN)
        assert not watched.poll(0)
        for _ in range(times):
            wakeup.set()
        assert watched.poll(0)
        wakeup.clear()
        assert not watched.poll(0)


@pytest.mark.parametrize("features", ["not in Python", errno.ENOSYS], indirect=True, ids=str)
def test_features_without_a_fallback_are_reported(
    features: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    nice = []
    monkeypatch.setattr(os, "setpriority", lambda *arguments: nice.append(arguments[-1]))
    assert "no real-time scheduling" in (raise_priority(SystemSettings()) or "")
    assert nice == [-20]
    assert at_this_priority(print) is print
    with pytest.raises(OSError, match=r"cannot set extended attributes|not implemented"):
        allow_user(tmp_path, 1, READ)


def test_a_command_names_the_standard_module_that_it_lacks(tmp_path: Path) -> None:
    program = (
        "import sys; sys.modules['_curses'] = None; sys.stdout.isatty = lambda: True; "
        f"from totemd.cli.ctl import main; sys.exit(main(['--socket', '{tmp_path}/socket', 'top']))"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 1
    assert done.stderr.startswith("totemctl: this command needs Python's optional module _curses")


@pytest.mark.root
@pytest.mark.gate
def test_daemon_store_and_mount_work_without_optional_features(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    require_mounts()
    (tmp_path / "optional_features.py").symlink_to(optional_features.__file__)
    (tmp_path / "sitecustomize.py").write_text("import optional_features\noptional_features.remove_all()\n")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    subprocess.run([sys.executable, "-c", "import os; assert not hasattr(os, 'eventfd')"], check=True, timeout=60)

    def start(*words: str | Path) -> subprocess.Popen[bytes]:
        process = subprocess.Popen([sys.executable, "-m", "totemd.cli.files_daemon", *words])
        running.callback(process.wait, 60)
        running.callback(process.terminate)
        return process

    def serve(daemon_socket: Path) -> subprocess.Popen[bytes]:
        run = daemon_socket.parent
        return start("serve", "--socket", daemon_socket, "--state-dir", run.parent / "files", "--run-dir", run)

    def is_writable(socket: Path) -> bool:
        with suppress(TotemdError), open_files(socket) as files:
            return bool(files.status()["writable"])
        return False

    with LoopbackCluster(tmp_path) as cluster, ExitStack() as running:
        cluster.configure_by_hand(3, RingSettings(token_ms=1000, token_coefficient_ms=0))
        cluster.start()
        stores = [serve(daemon.socket) for daemon in cluster.nodes]
        sockets = [daemon.socket.with_name("files.sock") for daemon in cluster.nodes]
        assert wait_until(lambda: all(map(is_writable, sockets)), 30), cluster.describe()
        mount = start("mount", tmp_path / "mount", "--socket", sockets[0])
        assert wait_until((tmp_path / "mount").is_mount, 30)
        contents = {"small": b"text", "large": os.urandom(500_000)}
        for name, content in contents.items():
            (tmp_path / "mount" / name).write_bytes(content)
        with open_files(sockets[1]) as files:
            assert {name: files.get(f"/{name}").data for name in contents} == contents
        assert [process.poll() for process in (mount, *stores)] == [None] * 4
