"""Finds a guest's serial console, and connects standard input and output to it.

The functions raise OperatorError or OSError.
"""

import fcntl
import os
import select
import socket
import sys
import termios
import time
import tty
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from totemd.errors import OperatorError
from totemd.ha.runner.guests import definition
from totemd.ha.runner.guests.qemu import options, settings

ESCAPE: Final = b"\x1d"
ESCAPE_KEY: Final = "Ctrl-]"
LINGER_S: Final = 1.0
"""How long the guest's output is still shown after the end of the input."""

_INPUT: Final = 0
_CHUNK_BYTES: Final = 1 << 16
_PORTS: Final = ("isa-serial", "pci-serial", "virtconsole")


def find_socket(name: str, directory: Path, command: Sequence[str]) -> Path:
    """Return the socket of the first serial port that has one, given the command line of the running guest."""
    ports = list(_serial_ports(command))
    for port in ports:
        if port.get("backend") == "socket" and "path" in port and options.is_on(port.get("server")):
            # QEMU's working directory is the root.
            return Path("/", port["path"])
    line = f"-chardev socket,id=console,path={directory}/console,server=on,wait=off"
    change = "add this line"
    if ports:
        change = "replace the options of its first serial port by this line"
        if log := ports[0].get("path" if ports[0].get("backend") == "file" else "logfile"):
            line += f",logfile={options.escaped(log)},logappend=on"
    raise OperatorError(
        f"{name} was started without a serial console on a socket. In {definition.path_of(settings.KIND, name)}, "
        f"{change}, and restart the service:\n  {line} -serial chardev:console"
    )


def _serial_ports(command: Sequence[str]) -> Iterator[dict[str, Any]]:
    """Yield the properties of each serial port's character device."""
    given = [(option.name, option.value) for option in options.split(command[1:]) if option.value]
    chardevs = [options.properties(value, "backend") for name, value in given if name == "chardev"]
    by_id = {chardev.get("id"): chardev for chardev in chardevs}
    for name, value in given:
        if name == "serial" and value != "none":
            kind, _, rest = value.removeprefix("mon:").partition(":")
            if kind == "chardev":
                yield by_id.get(rest, {})
            elif kind == "unix":
                yield {"backend": "socket", **options.properties(rest, "path")}
            else:
                yield {"backend": kind, "path": rest}
        elif name == "device":
            device = options.properties(value, "driver")
            if device.get("driver") in _PORTS:
                yield by_id.get(device.get("chardev"), {})


@contextmanager
def connected(directory: Path, path: Path) -> Iterator[socket.socket]:
    """Connect to the console of the guest with this runtime directory."""
    with (directory / "console.lock").open("w") as lock, socket.socket(socket.AF_UNIX) as connection:
        connection.setblocking(False)
        try:
            # QEMU would let a second client wait without a word.
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            connection.connect(str(path))
        except BlockingIOError:
            raise OperatorError(f"somebody else is attached to the console of {directory.name}") from None
        except OSError as error:
            raise OperatorError(f"cannot connect to {path}: {error.strerror or error}") from None
        yield connection


@contextmanager
def raw_terminal() -> Iterator[None]:
    """Let all keys of standard input through."""
    before = termios.tcgetattr(_INPUT)
    try:
        tty.setraw(_INPUT, termios.TCSADRAIN)
        yield
    finally:
        termios.tcsetattr(_INPUT, termios.TCSADRAIN, before)


def relay(connection: socket.socket, *, is_terminal: bool) -> bool:
    """Copy in both directions. Return True if the user has left, and False if QEMU has hung up."""
    unsent = b""
    ends_at: float | None = None
    while ends_at is None or time.monotonic() < ends_at:
        # The escape key must also work while the guest takes no input.
        wants_input = ends_at is None and (is_terminal or not unsent)
        sources = [connection.fileno(), _INPUT] if wants_input else [connection.fileno()]
        timeout_s = None if ends_at is None else max(ends_at - time.monotonic(), 0)
        readable, writable, _ = select.select(sources, [connection] if unsent else [], [], timeout_s)
        if connection.fileno() in readable:
            output = _receive(connection)
            if not output:
                return False
            sys.stdout.buffer.write(output)
            sys.stdout.buffer.flush()
        if writable:
            # The next read notices a hang-up.
            with suppress(ConnectionError):
                unsent = unsent[connection.send(unsent) :]
        if _INPUT in readable:
            typed = os.read(_INPUT, _CHUNK_BYTES)
            if is_terminal and (not typed or ESCAPE in typed):
                return True
            unsent += typed
            if not typed:
                ends_at = time.monotonic() + LINGER_S
    return True


def _receive(connection: socket.socket) -> bytes:
    try:
        return connection.recv(_CHUNK_BYTES)
    except ConnectionError:
        return b""
