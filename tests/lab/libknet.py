"""A node built on Debian's libknet1, the reference for testing our knet implementation."""

import ctypes
import os
import signal
import socket
from contextlib import suppress
from ctypes import POINTER, byref, c_char, c_char_p, c_int, c_int8, c_size_t, c_uint8, c_uint16, c_uint32, c_uint64

LIBRARY = "libknet.so.1"
PRIVILEGED = 1
UDP = 1
REFUSED = 1
POLICIES = {"passive": 0, "active": 1, "rr": 2}

_Handle = ctypes.c_void_p
_SocketCallback = ctypes.CFUNCTYPE(None, ctypes.c_void_p, c_int, c_int8, c_uint8, c_int, c_int)


class _CryptoConfig(ctypes.Structure):
    _fields_ = [
        ("model", c_char * 16),
        ("cipher", c_char * 16),
        ("hash", c_char * 16),
        ("key", c_uint8 * 4096),
        ("key_size", c_uint32),
    ]


class _CompressConfig(ctypes.Structure):
    _fields_ = [("model", c_char * 16), ("threshold", c_uint32), ("level", c_int)]


class LinkStatus(ctypes.Structure):
    """libknet's link status structure, in as much detail as the tests need."""

    _fields_ = [
        ("size", c_size_t),
        ("own_address", c_char * 256),
        ("own_port", c_char * 6),
        ("address", c_char * 256),
        ("port", c_char * 6),
        ("enabled", c_uint8),
        ("connected", c_uint8),
        ("dynamic", c_uint8),
        ("latency_us", c_uint64),
        ("pong_last", c_uint64 * 2),
        ("mtu", c_uint32),
        ("overhead", c_uint32),
        ("statistics", c_uint64 * 62),
    ]


_CALLS = {
    "handle_new_ex": (c_uint16, c_int, c_uint8, c_uint64),
    "handle_free": (_Handle,),
    "handle_enable_sock_notify": (_Handle, ctypes.c_void_p, _SocketCallback),
    "handle_add_datafd": (_Handle, POINTER(c_int), POINTER(c_int8)),
    "handle_crypto_set_config": (_Handle, POINTER(_CryptoConfig), c_uint8),
    "handle_crypto_use_config": (_Handle, c_uint8),
    "handle_crypto_rx_clear_traffic": (_Handle, c_uint8),
    "handle_compress": (_Handle, POINTER(_CompressConfig)),
    "handle_pmtud_setfreq": (_Handle, ctypes.c_uint),
    "handle_setfwd": (_Handle, ctypes.c_uint),
    "host_add": (_Handle, c_uint16),
    "host_remove": (_Handle, c_uint16),
    "host_get_status": (_Handle, c_uint16, POINTER(c_uint8 * 3)),
    "host_set_policy": (_Handle, c_uint16, c_uint8),
    "link_set_config": (_Handle, c_uint16, c_uint8, c_uint8, c_char_p, c_char_p, c_uint64),
    "link_set_ping_timers": (_Handle, c_uint16, c_uint8, ctypes.c_long, ctypes.c_long, ctypes.c_uint),
    "link_set_pong_count": (_Handle, c_uint16, c_uint8, c_uint8),
    "link_set_enable": (_Handle, c_uint16, c_uint8, ctypes.c_uint),
    "link_clear_config": (_Handle, c_uint16, c_uint8),
    "link_get_status": (_Handle, c_uint16, c_uint8, POINTER(LinkStatus), c_size_t),
}


def load():
    """Load the library. Raises OSError if it is not installed."""
    library = ctypes.CDLL(LIBRARY, use_errno=True)
    for name, arguments in _CALLS.items():
        function = getattr(library, f"knet_{name}")
        function.argtypes = arguments
        function.restype = _Handle if name == "handle_new_ex" else c_int
    return library


def _socket_address(address, port):
    """Build a zero-padded sockaddr_storage; all 128 bytes are significant."""
    return (socket.AF_INET.to_bytes(2, "little") + port.to_bytes(2, "big") + socket.inet_aton(address)).ljust(
        128, b"\0"
    )


class RealKnet:
    """A libknet node with links to one peer."""

    def __init__(self, nodeid, other, *, protection=None, compression=None, policy="passive"):
        """`other` is the peer's node id, `protection` is as in totemd.knet, and `compression` is a model name."""
        self._library = load()
        self.other = other
        self._links = []
        blocked = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        try:
            # Without privileges, socket buffers are capped by the host's limits.
            flags = (PRIVILEGED, 0)
            self._handle = next(
                filter(None, (self._library.knet_handle_new_ex(nodeid, 0, 0, each) for each in flags)), None
            )
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
        if not self._handle:
            raise OSError(ctypes.get_errno(), "knet_handle_new_ex")
        self._on_socket = _SocketCallback(lambda *_: None)
        self._call("handle_enable_sock_notify", None, self._on_socket)
        self._call("handle_pmtud_setfreq", 5)
        descriptor, channel = c_int(0), c_int8(0)
        self._call("handle_add_datafd", byref(descriptor), byref(channel))
        self.descriptor = descriptor.value
        if protection is not None and protection.hash != "none":
            self.open_also(protection, 1)
            self.send_with(1)
            self._call("handle_crypto_rx_clear_traffic", REFUSED)
        if compression is not None:
            self._call("handle_compress", byref(_CompressConfig(compression.encode(), 100, 3)))
        self._call("host_add", other)
        self._call("host_set_policy", other, POLICIES[policy])
        self._call("handle_setfwd", 1)

    def _call(self, name, *arguments):
        if getattr(self._library, f"knet_{name}")(self._handle, *arguments) != 0:
            error = ctypes.get_errno()
            raise OSError(error, f"knet_{name}: {os.strerror(error)}")

    def open_also(self, protection, slot):
        """Also accept packets encrypted with `protection`. The slot is 1 or 2."""
        config = _CryptoConfig(b"nss", protection.cipher.encode(), protection.hash.encode())
        config.key_size = len(protection.key)
        ctypes.memmove(config.key, protection.key, len(protection.key))
        self._call("handle_crypto_set_config", byref(config), slot)

    def send_with(self, slot):
        """Encrypt outgoing packets with this slot's configuration."""
        self._call("handle_crypto_use_config", slot)

    def add_link(self, number, own_address, address, port, *, interval_ms, timeout_ms):
        """Add a link with the same port at both ends."""
        ends = _socket_address(own_address, port), _socket_address(address, port)
        self._call("link_set_config", self.other, number, UDP, *ends, 0)
        self._links.append(number)
        self._call("link_set_ping_timers", self.other, number, interval_ms, timeout_ms, 2048)
        self._call("link_set_pong_count", self.other, number, 2)
        self._call("link_set_enable", self.other, number, 1)

    def hears(self):
        """Whether libknet accepts the peer's packets, which begins some time after a link is up."""
        status = (c_uint8 * 3)()
        self._call("host_get_status", self.other, byref(status))
        return bool(status[0])

    def status(self, number) -> LinkStatus:
        """Return a link's status."""
        status = LinkStatus()
        self._call("link_get_status", self.other, number, byref(status), ctypes.sizeof(status))
        return status

    def send(self, data):
        """Send to all peers."""
        os.write(self.descriptor, data)

    def receive(self):
        """Return the received data, if any."""
        with suppress(BlockingIOError):
            return os.read(self.descriptor, 65536)

    def close(self):
        """Close the handle, which takes almost a second."""
        self._call("handle_setfwd", 0)
        for number in self._links:
            self._call("link_set_enable", self.other, number, 0)
            self._call("link_clear_config", self.other, number)
        self._call("host_remove", self.other)
        self._call("handle_free")
