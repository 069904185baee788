"""The Unix sockets on which corosync's client libraries connect, and the reading of clients' credentials.

The sockets have abstract names. If /etc/libqb/force-filesystem-sockets exists, clients use socket files instead.
"""

import errno
import os
import socket
import stat
import struct
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from totemd.errors import MachineError
from totemd.ipc.native.ports import Credentials

SOCKET_FILES_MARKER: Final = Path("/etc/libqb/force-filesystem-sockets")
"""If this file exists, libqb's clients connect to socket files instead of abstract names."""
DIRECTORIES: Final = (Path("/run"), Path("/tmp"))
"""The directories in which clients look for socket files, depending on how libqb was built."""

BACKLOG: Final = 128
_PATH_SIZE: Final = 108
_UCRED: Final = struct.Struct("3i")
_ANCILLARY_SIZE: Final = socket.CMSG_SPACE(_UCRED.size)


def abstract_address(name: str) -> bytes:
    """Return an abstract socket address in libqb's format, padded with NULs to its full length."""
    return ("\0" + name).encode().ljust(_PATH_SIZE, b"\0")


class QbSockets:
    """The Unix sockets on which the daemon accepts libqb clients of corosync's services (cpg, cmap and so on)."""

    def __init__(self, names: Iterable[str]) -> None:
        """Listen on an abstract socket for each service in `names`. If any fails, close them all and raise
        MachineError."""
        self.by_name: dict[str, socket.socket] = {}
        self.files: list[tuple[str, socket.socket]] = []
        """The (service name, listening socket) pairs for clients that connect by path instead of by abstract name."""
        with ExitStack() as opened:
            for name in names:
                self.by_name[name] = opened.enter_context(_listen(name))
            self._opened = opened.pop_all()

    def make_files(self, directories: Iterable[Path]) -> Iterator[str]:
        """Listen on a Unix socket file for each corosync service (cpg, cmap and so on) in each of `directories`.

        These files are for libqb clients that connect by path. The usual abstract sockets stay open too. Yield an error
        message for each directory in which a socket cannot be created.
        """
        for directory in directories:
            try:
                for name in self.by_name:
                    self.files.append((name, self._opened.enter_context(_listen_at(directory / name))))
                    self._opened.callback(_remove, directory / name)
            except OSError as error:
                yield f"{directory / name}: {error.strerror or error}"

    def close(self) -> None:
        """Close the sockets and release their names."""
        self._opened.close()


def _listen(name: str) -> socket.socket:
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        listener.setblocking(False)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        listener.bind(abstract_address(name))
        listener.listen(BACKLOG)
    except OSError as error:
        listener.close()
        if error.errno == errno.EADDRINUSE:
            raise MachineError(
                f'the socket "@{name}" is already in use: corosync or another totemd is running on this host'
            ) from None
        raise MachineError(f'cannot listen on "@{name}": {error.strerror or error}') from None
    return listener


def _listen_at(path: Path) -> socket.socket:
    """Listen on `path`, replacing a socket left by a dead daemon. Raises OSError."""
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        listener.setblocking(False)
        with suppress(FileNotFoundError):
            if not stat.S_ISSOCK(os.lstat(path).st_mode):
                raise OSError(errno.EEXIST, "the path exists and is not a socket")
            # EAGAIN means that the listener's backlog is full.
            if listener.connect_ex(str(path)) in (0, errno.EAGAIN):
                raise OSError(errno.EADDRINUSE, "another daemon is listening on this socket")
            path.unlink()
        listener.bind(str(path))
        # Anyone may connect; authorization uses the peer credentials that the kernel reports.
        path.chmod(0o777)
        listener.listen(BACKLOG)
    except OSError:
        listener.close()
        raise
    return listener


def _remove(path: Path) -> None:
    with suppress(OSError):
        path.unlink()


def receive_with_credentials(sock: socket.socket, size: int) -> tuple[bytes, Credentials | None]:
    """Return up to `size` bytes and the sender's credentials from the kernel. Raises OSError like recvmsg(2)."""
    data, ancillary, _, _ = sock.recvmsg(size, _ANCILLARY_SIZE)
    credentials = None
    for level, kind, content in ancillary:
        if level == socket.SOL_SOCKET and kind == socket.SCM_CREDENTIALS and len(content) >= _UCRED.size:
            credentials = Credentials(*_UCRED.unpack_from(content))
        elif level == socket.SOL_SOCKET and kind == socket.SCM_RIGHTS:
            close_received(content)
    return data, credentials


def close_received(content: bytes) -> None:
    """Close file descriptors that a client sent unasked, so that they do not leak."""
    for (descriptor,) in struct.iter_unpack("i", content[: len(content) // 4 * 4]):
        os.close(descriptor)
