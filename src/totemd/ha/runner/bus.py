"""A D-Bus connection to systemd's private socket, which needs no bus daemon and receives all of systemd's signals."""

import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import trio
from jeepney import DBusAddress, HeaderFields, MessageType, new_method_call
from jeepney.auth import BEGIN, make_auth_external

from totemd.ha.runner.pacing import with_poll
from totemd.ha.runner.properties import (
    FIXED_HEADER_BYTES,
    body_start,
    decode_body,
    decode_header,
    decode_properties,
    message_size,
)
from totemd.host.clock import clock

SOCKET: Final = "/run/systemd/private"
MANAGER: Final = DBusAddress(
    "/org/freedesktop/systemd1", "org.freedesktop.systemd1", "org.freedesktop.systemd1.Manager"
)
SILENT: Final = "systemd does not respond"

PING_S: Final = 1.0
MISSED_PINGS_MAX: Final = 5
SILENCE_MAX_S: Final = 25.0
"""How long a start or a planned stop waits for a silent systemd."""
RECONNECT_S: Final = 0.1
_READ_BYTES: Final = 16384
"""Small, so that a burst of signals does not delay the runner's other tasks."""
_UNIT_LOADS: Final = re.compile(rb"\x03\x01s\0....Unit(New|Removed)\0", re.DOTALL)
"""The header field of the signals that follow each query about an inactive unit. They are not worth decoding."""
_SIGNAL: Final = MessageType.signal.value
_SERIAL_MAX: Final = 2**32 - 1

type Body = tuple[Any, ...]


class Silent(OSError):
    """systemd does not answer. It may still carry out the request later."""


class _Call:
    def __init__(self, data: bytes, apply: Callable[[Body], object] | None) -> None:
        self.data = data
        self.apply = apply
        self.done = trio.Event()
        self.result: Body | Exception = Silent(SILENT)


class Bus:
    """Calls systemd's methods. Unanswered calls are repeated after systemd has re-executed itself."""

    def __init__(self, signalled: Callable[[str, str, bytes], object], reset: Callable[[], object]) -> None:
        """`signalled(member, path, message)` gets each signal, still encoded, because most are of no interest.

        `reset()` is called when systemd falls silent, answers again, or may have sent signals that were lost.
        """
        self._signalled = signalled
        self._reset = reset
        self._calls: dict[int, _Call] = {}
        self._outgoing = bytearray()
        self._queued = trio.Event()
        self._serial = self._missed_pings = 0
        self.silent_since: float | None = None

    def send(self, address: DBusAddress, method: str, signature: str = "", *arguments: object) -> bytes:
        """Queue a call whose reply does not matter, and return the encoded message."""
        self._serial = self._serial % _SERIAL_MAX + 1
        data: bytes = new_method_call(address, method, signature or None, arguments).serialise(self._serial)
        self._outgoing += data
        self._queued.set()
        return data

    async def call(
        self,
        address: DBusAddress,
        method: str,
        signature: str = "",
        *arguments: object,
        apply: Callable[[Body], object] | None = None,
    ) -> Body:
        """Call a method, and return the reply or raise OSError. `apply` sees the reply before any later signal."""
        await trio.lowlevel.checkpoint_if_cancelled()
        if self.silent_since is not None:
            raise Silent(SILENT)
        call = _Call(self.send(address, method, signature, *arguments), apply)
        serial = self._serial
        self._calls[serial] = call
        try:
            await call.done.wait()
        finally:
            self._calls.pop(serial, None)
        if isinstance(call.result, Exception):
            raise call.result
        return call.result

    async def run(self) -> None:
        """Stay connected until cancelled."""
        async with trio.open_nursery() as tasks:
            tasks.start_soon(self._ping)
            while True:
                try:
                    with suppress(OSError, trio.BrokenResourceError):
                        async with await trio.open_unix_socket(SOCKET) as stream:
                            await self._converse(stream)
                finally:
                    self._outgoing = bytearray().join(call.data for call in self._calls.values())
                await trio.sleep(RECONNECT_S)

    async def _ping(self) -> None:
        # Counting rounds instead of seconds keeps a stall of this process from being blamed on systemd.
        while True:
            await trio.sleep_until(with_poll(PING_S))
            self._missed_pings += 1
            if self._missed_pings == 2:
                self.send(MANAGER.with_interface("org.freedesktop.DBus.Peer"), "Ping")
            elif self._missed_pings == MISSED_PINGS_MAX + 1:
                self.silent_since = clock()
                for call in self._calls.values():
                    call.done.set()
                self._reset()

    async def _converse(self, stream: trio.SocketStream) -> None:
        # systemd overlooks a call that arrives together with BEGIN, so BEGIN goes out before the wait for its reply.
        await stream.send_all(b"\0" + make_auth_external() + BEGIN)
        reply, _, rest = bytes(await stream.receive_some(_READ_BYTES)).partition(b"\r\n")
        if not reply.startswith(b"OK "):
            return
        self._missed_pings, self.silent_since = 0, None
        self._reset()
        async with trio.open_nursery() as tasks:
            tasks.start_soon(self._write, stream)
            await self._read(stream, bytearray(rest))
            tasks.cancel_scope.cancel()

    async def _write(self, stream: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            while True:
                data, self._outgoing, self._queued = self._outgoing, bytearray(), trio.Event()
                await stream.send_all(data)
                await self._queued.wait()

    async def _read(self, stream: trio.SocketStream, buffer: bytearray) -> None:
        with suppress(trio.BrokenResourceError):
            while data := await stream.receive_some(_READ_BYTES):
                self._missed_pings = 0
                if self.silent_since is not None:
                    self.silent_since = None
                    self._reset()
                buffer += data
                while len(buffer) >= FIXED_HEADER_BYTES and len(buffer) >= (size := message_size(buffer)):
                    self._dispatch(bytes(buffer[:size]))
                    del buffer[:size]

    def _dispatch(self, message: bytes) -> None:
        if message[1] == _SIGNAL and _UNIT_LOADS.search(message):
            return
        fields = decode_header(message)
        if message[1] == _SIGNAL:
            self._signalled(fields[HeaderFields.member], fields[HeaderFields.path], message)
        elif call := self._calls.pop(fields.get(HeaderFields.reply_serial, 0), None):
            try:
                has_properties = fields.get(HeaderFields.signature) == "a{sv}"
                body = (decode_properties(message, body_start(message)),) if has_properties else body_of(message)
                call.result = body
                if message[1] == MessageType.error.value:
                    call.result = OSError(body[0] if body else fields[HeaderFields.error_name])
                elif call.apply:
                    call.apply(body)
            except Exception as error:
                # It concerns only the caller, whose boundary knows the service (OWN-53).
                call.result = error
            call.done.set()


def body_of(message: bytes) -> Body:
    """Decode a message's arguments."""
    return decode_body(message, decode_header(message).get(HeaderFields.signature, ""))
