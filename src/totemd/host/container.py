"""What totemd's programs know about the container image, in which `totemd --whole-node` takes the place of systemd."""

import fcntl
import json
import os
import re
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

from totemd.host.mounts import each_mount
from totemd.host.state import DEFAULT_STATE_DIR, replace_file

OPTION: Final = "--whole-node"
STATE_VARIABLE: Final = "TOTEMD_SUPERVISED_STATE"
"""Set for the programs that the entry point starts, to their default state directory."""

EXPECTED: Final = "expected"
"""The entry point's file beside the daemon's socket. It lists the other sockets that must answer, one per line."""
ENDED: Final = "!"
"""Begins a line of that file which names a program that has recently ended by itself."""

_ANONYMOUS_VOLUME: Final = re.compile(r"/[0-9a-f]{64}(/_data)?$")
"""How docker, podman and containerd name the volume that they create for a single container."""
_REQUEST_BYTES_MAX: Final = 1 << 16


class Program(NamedTuple):
    """A program that the entry point runs beside the daemon."""

    name: str
    title: str
    script: str
    words: tuple[str, ...]
    socket_name: str
    socket_variable: str

    @property
    def socket(self) -> Path:
        """Where clients in this container look for it."""
        return Path(os.environ.get(self.socket_variable) or self.run_dir / self.socket_name)

    @property
    def run_dir(self) -> Path:
        """Its default socket directory."""
        return Path(f"/run/totemd-{self.name}")

    @property
    def volume(self) -> Path:
        """Its state directory on a host."""
        return Path(f"/var/lib/totemd-{self.name}")

    @property
    def request(self) -> Path:
        """The file with the arguments with which it was last started by hand."""
        return self.run_dir / "arguments"

    def state_dir(self, node_state: Path) -> Path:
        """Return where its state is, or else a place that outlasts the container if the daemon's state does."""
        inner = node_state / self.name
        if _has_entries(self.volume):
            return self.volume
        if _has_entries(inner):
            return inner
        return self.volume if _is_chosen_volume(self.volume) else inner

    def is_provided_for(self, node_state: Path) -> bool:
        """Return whether it has run on these volumes before, or was given a volume of its own."""
        found = self.state_dir(node_state)
        return found == self.volume or _has_entries(found)


STORE: Final = Program("files", "the store", "totemd-files", ("serve",), "files.sock", "TOTEMD_FILES_SOCKET")
WEB: Final = Program("web", "the web UI", "totemctl", ("web", "serve"), "login.sock", "TOTEMD_WEB_SOCKET")


def in_image() -> bool:
    """Return whether this process runs in totemd's container image."""
    return os.environ.get("TOTEMD_IMAGE") == "1"


def has_entry_point() -> bool:
    """Return whether this container runs the whole node, and not just one command."""
    if not in_image():
        return False
    # Unlike a file, this is there from the container's first moment. `docker run --init` passes the words on.
    try:
        return OPTION.encode() in Path("/proc/1/cmdline").read_bytes().split(b"\0")
    except OSError:
        return False


def is_expected(program: Program) -> bool:
    """Return whether the entry point wants a program to run. If that is not known, it may."""
    daemon_socket = Path(os.environ.get("TOTEMD_SOCKET") or "/run/totemd/totemd.sock")
    try:
        return bytes(program.socket) in daemon_socket.with_name(EXPECTED).read_bytes().splitlines()
    except OSError:
        return True


def store_state(on_host: str) -> str:
    """Return the store's default state directory. In the image, a store started by hand finds the same replica."""
    if not in_image():
        return on_host
    return os.environ.get(STATE_VARIABLE) or str(STORE.state_dir(Path(DEFAULT_STATE_DIR)))


def hand_over(program: Program, run_dir: Path) -> bool:
    """Have the entry point run this process's command line instead. Return False if this process has to do the work.

    Raise MachineError if the request cannot be stored.
    """
    if STATE_VARIABLE in os.environ or run_dir != program.socket.parent or not has_entry_point():
        return False
    # Another user's program must not get the rights of the node's user.
    if os.geteuid() not in (0, _entry_point_user()):
        return False
    replace_file(program.request, json.dumps(sys.argv[1:]).encode(), 0o644)
    print(f"The container's entry point runs {program.title} with these options, and logs to the container's output.")
    return True


def forget_init_request() -> None:
    """Keep `totemd-files serve --init` from applying to a later start of the container. May raise MachineError."""
    words = read_request(STORE) or []
    if "--init" in words:
        replace_file(STORE.request, json.dumps([word for word in words if word != "--init"]).encode(), 0o644)


def read_request(program: Program) -> list[str] | None:
    """Return what `hand_over` has stored, or None if there is nothing usable."""
    try:
        # All of group 0 can write to the directory, and so may a container that shares it.
        with open(program.request, "rb", opener=_open_in_place) as file:
            if os.fstat(file.fileno()).st_uid not in (0, os.geteuid()):
                return None
            words = json.loads(file.read(_REQUEST_BYTES_MAX) or b"null")
    except OSError, ValueError, RecursionError:
        return None
    if isinstance(words, list) and all(isinstance(word, str) for word in words):
        return words
    return None


@contextmanager
def setting_up(config: Path) -> Iterator[None]:
    """Keep a waiting entry point from starting the node while a command writes the node's files."""
    with ExitStack() as opened:
        if in_image():
            # If the directory is unusable, the command's own error says more.
            with suppress(OSError):
                _lock(config.parent, fcntl.LOCK_SH, opened)
        yield


def is_being_set_up(config: Path) -> bool:
    """Return whether a command is inside `setting_up`, also one in another container on the same volume."""
    with ExitStack() as opened:
        try:
            _lock(config.parent, fcntl.LOCK_EX | fcntl.LOCK_NB, opened)
        except OSError as error:
            return isinstance(error, BlockingIOError)
    return False


def _entry_point_user() -> int | None:
    with suppress(OSError):
        if found := re.search(rb"^Uid:\t\d+\t(\d+)", Path("/proc/1/status").read_bytes(), re.MULTILINE):
            return int(found[1])
    return None


def _open_in_place(path: str, flags: int) -> int:
    """Open without following a link, or waiting for the writer of a pipe."""
    return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK)


def _lock(directory: Path, operation: int, opened: ExitStack) -> None:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    opened.callback(os.close, descriptor)
    fcntl.flock(descriptor, operation)


def _has_entries(directory: Path) -> bool:
    try:
        # An unused disk or share has entries of its own, such as .snapshot.
        return any(name != "lost+found" and not name.startswith(".") for name in os.listdir(directory))
    except OSError as error:
        # What cannot be read may hold the data. The program then says why it cannot start.
        return not isinstance(error, FileNotFoundError)


def _is_chosen_volume(directory: Path) -> bool:
    roots = [mount.root for mount in each_mount() if mount.path == str(directory)]
    return bool(roots) and not _ANONYMOUS_VOLUME.search(roots[-1])
