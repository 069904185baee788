"""`totemctl witness serve`: the witness server's startup and main loop."""

import os
import select
import signal
import socket
import ssl
import sys
import threading
from argparse import Namespace
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from totemd import __version__
from totemd.errors import printable
from totemd.host.allocator import share_one_heap
from totemd.host.certificates import open_certificate, own_certificate
from totemd.host.core_files import disable_core_dumps
from totemd.host.listener import Listener
from totemd.host.paths import path_exists
from totemd.host.service_manager import WATCHDOG_SHARE, notify_service_manager, watchdog_period_s
from totemd.witness.control import SOCKET_NAME, answer_command
from totemd.witness.server import Server, listen, prepare_logins
from totemd.witness.storage import Storage

CERTIFICATE_FILE: Final = "certificate.pem"


def serve(arguments: Namespace) -> int:
    """Run the witness until SIGTERM or Ctrl-C."""
    disable_core_dumps()
    share_one_heap()
    os.umask(0o077)
    directory: Path = arguments.state_dir
    # The socket's lock also keeps a second server from using the same records.
    with closing(Listener(directory / SOCKET_NAME, 0o600, option="--state-dir")) as control:
        context, fingerprint = _certificate(directory)
        prepare_logins()
        storage = Storage(directory, _log)
        server = Server(storage, context, fingerprint, _log)

        def status() -> dict[str, object]:
            return {
                "version": __version__,
                "listen": arguments.listen,
                "port": arguments.port,
                "fingerprint": fingerprint.hex(),
                "rejected": server.rejected,
                "clusters": storage.describe(server.connections.sources()),
            }

        handlers: dict[str, Callable[..., object]] = {"status": status, "add": storage.add, "forget": storage.forget}
        with listen(arguments.listen, arguments.port) as listener, _signalled() as wakeup, suppress(KeyboardInterrupt):
            signal.signal(signal.SIGTERM, signal.default_int_handler)
            _log(f"witness listening on TCP port {arguments.port} at {arguments.listen or 'all addresses'}")
            notify_service_manager("READY=1")
            _accept(server, listener, control.socket, wakeup, handlers)
        notify_service_manager("STOPPING=1")
        storage.freeze()
    return 0


@contextmanager
def _signalled() -> Iterator[socket.socket]:
    """Yield a socket that a signal makes readable. One that arrives just before a wait does not interrupt that."""
    reader, writer = socket.socketpair()
    with reader, writer:
        writer.setblocking(False)
        previous = signal.set_wakeup_fd(writer.fileno(), warn_on_full_buffer=False)
        try:
            yield reader
        finally:
            signal.set_wakeup_fd(previous)


def _accept(
    server: Server,
    listener: socket.socket,
    control: socket.socket,
    wakeup: socket.socket,
    handlers: Mapping[str, Callable[..., object]],
) -> None:
    """Accept connections from nodes and from local commands until interrupted."""
    watchdog_s = watchdog_period_s()
    timeout_s = watchdog_s / WATCHDOG_SHARE if watchdog_s else None
    while True:
        readable, _, _ = select.select([listener, control, wakeup], [], [], timeout_s)
        if wakeup in readable:
            wakeup.recv(1)
        if listener in readable:
            server.accept(listener)
        if control in readable:
            with suppress(OSError, RuntimeError):
                threading.Thread(target=answer_command, args=(control.accept()[0], handlers), daemon=True).start()
        if watchdog_s:
            notify_service_manager("WATCHDOG=1", wait_s=0)


def _certificate(directory: Path) -> tuple[ssl.SSLContext, bytes]:
    """Return the witness's TLS context and certificate fingerprint, creating a certificate if there is none."""
    if not path_exists(directory / CERTIFICATE_FILE):
        # Use a child process, because the X.509 library would stay in memory. A failure recurs below and is reported.
        child = os.fork()
        if not child:
            try:
                own_certificate(directory / CERTIFICATE_FILE)
            finally:
                os._exit(0)
        os.waitpid(child, 0)
    return open_certificate(directory, CERTIFICATE_FILE)


def _log(text: str) -> None:
    # One unbuffered write, so that lines from different threads never mix.
    with suppress(OSError):
        os.write(sys.stderr.fileno(), f"{printable(text)}\n".encode())
