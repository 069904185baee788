"""Extraction of UDP datagrams from a capture file, for `totemctl decode`.

Reads classic pcap (both byte orders, microseconds or nanoseconds) with Ethernet, raw IP and Linux "cooked" frames. IPv4
fragments are reassembled within limits. IPv6 extension headers and non-UDP packets are skipped. The file is untrusted:
sizes are validated before use, and a malformed file raises OperatorError.
"""

import gzip
import zlib
from collections.abc import Iterator
from io import BytesIO
from ipaddress import IPv4Address, IPv6Address
from struct import Struct
from typing import BinaryIO, Final

from totemd.errors import OperatorError
from totemd.record import record

# Capture programs write at most 262144 bytes per frame.
FRAME_BYTES_MAX: Final = 1 << 20
"""The size of the largest frame that is accepted in a capture file."""

FRAGMENTED_DATAGRAMS_MAX: Final = 256
"""The maximum number of IPv4 datagrams in reassembly. The oldest is dropped to make room."""

_FILE_HEADER_SIZE: Final = 24
_ETHERNET, _RAW_IP, _RAW_IP_BSD, _LINUX_SLL, _IPV4, _IPV6, _LINUX_SLL2 = 1, 101, 12, 113, 228, 229, 276
_ETHERTYPE_IPV4, _ETHERTYPE_IPV6, _ETHERTYPES_VLAN = 0x0800, 0x86DD, (0x8100, 0x88A8)
_UDP: Final = 17
_IPV6_FRAGMENT: Final = 44
_IPV6_EXTENSIONS: Final = (0, 43, 60, 135)
_UDP_HEADER: Final = Struct(">HHHH")


@record
class Datagram:
    """A UDP datagram from a capture file, with its time and addresses.

    `frame` is its frame number as shown by Wireshark. A fragmented datagram has the number of the last fragment to
    arrive.
    """

    frame: int
    time_s: float
    source: str
    source_port: int
    destination: str
    destination_port: int
    payload: bytes


@record
class _Udp:
    """An IP payload that holds a UDP datagram, with the UDP header not yet parsed."""

    source: str
    destination: str
    data: bytes


class _Fragments:
    """The reassembly buffer for fragmented IPv4 datagrams."""

    def __init__(self) -> None:
        self._parts: dict[bytes, dict[int, bytes]] = {}
        self._sizes: dict[bytes, int] = {}

    def add(self, key: bytes, offset: int, more: bool, data: bytes) -> bytes | None:
        """Add an IPv4 fragment. Return the datagram's whole payload if it is now complete, else None.

        `key` identifies the datagram, and `more` is the IP header's "more fragments" flag.
        """
        if key not in self._parts:
            while len(self._parts) >= FRAGMENTED_DATAGRAMS_MAX:
                self._forget(next(iter(self._parts)))
            self._parts[key] = {}
        parts = self._parts[key]
        if offset + len(data) > 65535:
            self._forget(key)
            return None
        parts[offset] = data
        if not more:
            self._sizes[key] = offset + len(data)
        size, received = self._sizes.get(key), sum(map(len, parts.values()))
        if size is None or received < size:
            # Fragments that overlap could add up to hundreds of megabytes.
            if received > 2 * 65535:
                self._forget(key)
            return None
        self._forget(key)
        whole = bytearray()
        for start in sorted(parts):
            if start > len(whole):
                return None
            whole[start:] = parts[start]
        return bytes(whole[:size])

    def _forget(self, key: bytes) -> None:
        del self._parts[key]
        self._sizes.pop(key, None)


def read_datagrams(path: str) -> Iterator[Datagram]:
    """Yield the UDP datagrams of a plain or gzipped capture in order. Raise OperatorError if it is invalid."""
    try:
        with open(path, "rb") as raw:
            compressed = raw.read(2) == b"\x1f\x8b"
            raw.seek(0)
            if compressed:
                with gzip.open(raw) as stream:
                    yield from _datagrams(stream, path)  # type: ignore[arg-type]  # GzipFile reads like a file
            else:
                yield from _datagrams(raw, path)
    except (EOFError, zlib.error, gzip.BadGzipFile) as problem:
        raise OperatorError(f"{path}: the gzip data is damaged: {problem}") from problem
    except OSError as problem:
        raise OperatorError(f"{path}: cannot be read: {problem.strerror or problem}") from problem


def parse_datagrams(capture: bytes, name: str = "capture") -> Iterator[Datagram]:
    """Yield the UDP datagrams of an uncompressed capture held in memory."""
    yield from _datagrams(BytesIO(capture), name)


def _datagrams(stream: BinaryIO, name: str) -> Iterator[Datagram]:
    fragments = _Fragments()
    for frame, time_s, link_type, data in _frames(stream, name):
        packet = _network_packet(link_type, data)
        udp = _udp_of(packet, fragments) if packet else None
        if udp is None or len(udp.data) < _UDP_HEADER.size:
            continue
        source_port, destination_port, size, _ = _UDP_HEADER.unpack_from(udp.data)
        payload = udp.data[_UDP_HEADER.size : size] if size >= _UDP_HEADER.size else udp.data[_UDP_HEADER.size :]
        yield Datagram(frame, time_s, udp.source, source_port, udp.destination, destination_port, payload)


def _frames(stream: BinaryIO, name: str) -> Iterator[tuple[int, float, int, bytes]]:
    """Yield (number, seconds since the epoch, link type, bytes) for each frame."""
    header = stream.read(_FILE_HEADER_SIZE)
    order, fraction = _byte_order(header[:4], name)
    if len(header) < _FILE_HEADER_SIZE:
        raise OperatorError(f"{name}: the capture ends inside its file header ({len(header)} of 24 bytes)")
    link_type = Struct(order + "I").unpack_from(header, 20)[0] & 0xFFFF
    supported = (_ETHERNET, _RAW_IP, _RAW_IP_BSD, _LINUX_SLL, _IPV4, _IPV6, _LINUX_SLL2)
    if link_type not in supported:
        raise OperatorError(
            f"{name}: frames of link type {link_type} cannot be read; supported are Ethernet (1), raw IP (12, 101, "
            f"228, 229) and Linux cooked captures (113, 276)"
        )
    record_header = Struct(order + "IIII")
    number = 0
    while head := stream.read(record_header.size):
        number += 1
        if len(head) < record_header.size:
            raise OperatorError(f"{name}: the capture ends inside the header of frame {number}")
        seconds, parts, captured, _ = record_header.unpack(head)
        if captured > FRAME_BYTES_MAX:
            raise OperatorError(
                f"{name}: frame {number} is too large: it claims {captured} bytes; the limit is {FRAME_BYTES_MAX}"
            )
        data = stream.read(captured)
        if len(data) < captured:
            raise OperatorError(f"{name}: the capture ends inside frame {number} ({len(data)} of {captured} bytes)")
        yield number, seconds + parts * fraction, link_type, data


def _byte_order(magic: bytes, name: str) -> tuple[str, float]:
    """Return the `struct` byte order and the timestamp resolution in seconds for a pcap magic number."""
    known = {
        b"\xd4\xc3\xb2\xa1": ("<", 1e-6),
        b"\xa1\xb2\xc3\xd4": (">", 1e-6),
        b"\x4d\x3c\xb2\xa1": ("<", 1e-9),
        b"\xa1\xb2\x3c\x4d": (">", 1e-9),
    }
    if magic == b"\x0a\x0d\x0d\x0a":
        raise OperatorError(f"{name}: this is a pcapng file; convert it first: tcpdump -r {name} -w converted.pcap")
    if magic not in known:
        raise OperatorError(
            f"{name}: not a pcap or gzipped pcap file (first bytes: {magic.hex() or 'none'}); to decode a "
            "single packet, pass its bytes in hexadecimal"
        )
    return known[magic]


def _network_packet(link_type: int, frame: bytes) -> bytes:
    """Return the IP packet in a frame, or empty bytes if there is none."""
    if link_type in (_RAW_IP, _RAW_IP_BSD, _IPV4, _IPV6):
        return frame
    if link_type == _LINUX_SLL:
        ethertype, start = int.from_bytes(frame[14:16]), 16
    elif link_type == _LINUX_SLL2:
        ethertype, start = int.from_bytes(frame[0:2]), 20
    else:
        ethertype, start = int.from_bytes(frame[12:14]), 14
    while ethertype in _ETHERTYPES_VLAN and len(frame) >= start + 4:
        ethertype, start = int.from_bytes(frame[start + 2 : start + 4]), start + 4
    return frame[start:] if ethertype in (_ETHERTYPE_IPV4, _ETHERTYPE_IPV6) else b""


def _udp_of(packet: bytes, fragments: _Fragments) -> _Udp | None:
    version = packet[0] >> 4
    if version == 4:
        return _udp_of_ipv4(packet, fragments)
    return _udp_of_ipv6(packet) if version == 6 else None


def _udp_of_ipv4(packet: bytes, fragments: _Fragments) -> _Udp | None:
    header_size = (packet[0] & 15) * 4
    if header_size < 20 or len(packet) < header_size or packet[9] != _UDP:
        return None
    total_size = int.from_bytes(packet[2:4])
    # With segmentation offload, a captured packet may have a total length of 0. Use the frame's length then.
    data = packet[header_size:total_size] if total_size >= header_size else packet[header_size:]
    flags = int.from_bytes(packet[6:8])
    offset, more = (flags & 0x1FFF) * 8, bool(flags & 0x2000)
    if offset or more:
        whole = fragments.add(packet[4:6] + packet[12:20], offset, more, data)
        if whole is None:
            return None
        data = whole
    return _Udp(str(IPv4Address(packet[12:16])), str(IPv4Address(packet[16:20])), data)


def _udp_of_ipv6(packet: bytes) -> _Udp | None:
    if len(packet) < 40:
        return None
    size = int.from_bytes(packet[4:6])
    following, data = packet[6], packet[40 : 40 + size] if size else packet[40:]
    while following in _IPV6_EXTENSIONS and len(data) >= 8:
        following, data = data[0], data[(data[1] + 1) * 8 :]
    if following == _IPV6_FRAGMENT and len(data) >= 8 and int.from_bytes(data[2:4]) & 0xFFF9 == 0:
        following, data = data[0], data[8:]  # the only fragment of its datagram
    if following != _UDP:
        return None
    return _Udp(str(IPv6Address(packet[8:24])), str(IPv6Address(packet[24:40])), data)
