"""`totemctl decode`: print the packets of a capture file, or one packet given in hex, as text or JSON lines.

Packets are parsed with the specification's definitions (protocol/totemd_protocol) rather than the daemon's codecs, so
the output is an independent check of what is on the wire. That package is imported when the first packet is decoded.
"""

import json
import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final, TextIO

from totemd.cli.developer.pcap import read_datagrams
from totemd.errors import OperatorError
from totemd.knet.cipher import KEY_SIZE_MAX, KEY_SIZE_MIN
from totemd.record import record
lazy from totemd_protocol.describe import describe, jsonable
lazy from totemd_protocol.words import words_for

DATA_BYTES_SHOWN: Final = 32
"""The number of bytes of a packet's binary field that text output shows. JSON output shows all of them."""

_HEX_SEPARATORS: Final = str.maketrans("", "", " \t\r\n:-,")
_MEANINGLESS_FIELDS: Final = frozenset(
    {"target_nodeid", "node_id", "version", "reserved1", "reserved2", "status", "channel", "clock"}
)
"""The packet fields that text output omits because they are uninformative. JSON output includes them."""


@record
class DecodedPacket:
    """A datagram decoded by `totemctl decode`, with its frame number, time and addresses from the capture file.

    For a packet given in hex on the command line, the number and time are 0 and the addresses are empty.
    """

    frame: int
    time_s: float
    source: str
    destination: str
    size: int
    description: dict[str, Any]


def decode_input(text_or_path: str, keys: Sequence[bytes] = ()) -> Iterator[DecodedPacket]:
    """Decode every UDP datagram of a capture file, or a single packet given in hex.

    Encrypted knet packets are decrypted with `keys`. Raise OperatorError if the input is neither a file nor hex, or on
    reaching a damaged part of the file.
    """
    if os.path.exists(text_or_path):
        yield from _decode_capture(text_or_path, keys)
    else:
        yield _decode_hex(text_or_path, keys)


def run(source: str, *, as_json: bool, limit: int | None, keyfiles: Sequence[str] = (), out: TextIO) -> int:
    """Run `totemctl decode`: print up to `limit` packets from `source`, a capture file or one packet in hex.

    `as_json` prints one JSON line per packet instead of text. `keyfiles` are the paths of keys for decrypting knet
    packets. Return exit status 1 if any packet was malformed, else 0.
    """
    status, count, start_s = 0, 0, None
    for packet in decode_input(source, [_read_key(path) for path in keyfiles]):
        if limit is not None and count >= limit:
            break
        count += 1
        start_s = packet.time_s if start_s is None else start_s
        print(json_line(packet) if as_json else render(packet, start_s), file=out)
        if has_error(packet.description):
            status = 1
    if count == 0 and limit != 0:
        raise OperatorError(f"{source}: no UDP datagram in this capture")
    return status


def json_line(packet: DecodedPacket) -> str:
    """Format the packet as one line of JSON. Bytes that are not printable ASCII become {"hex": ...}."""
    line: dict[str, Any] = {"size": packet.size, "packet": jsonable(packet.description)}
    if packet.frame:
        where = {"frame": packet.frame, "time": packet.time_s, "source": packet.source, "to": packet.destination}
        line = where | line
    return json.dumps(line)


def render(packet: DecodedPacket, start_s: float = 0.0) -> str:
    """Format the packet as several lines of text, with times relative to `start_s`."""
    place = f"{packet.size} bytes"
    if packet.frame:
        time_s = packet.time_s - start_s
        place = f"#{packet.frame}  {time_s:.6f} s  {packet.source} > {packet.destination}  {packet.size} bytes"
    return "\n".join([place, *_lines(packet.description, "", 1)])


def has_error(value: Any) -> bool:
    """Return whether a decoded packet, given as nested dicts and lists, contains a parse error at any level."""
    if isinstance(value, dict):
        return isinstance(value.get("error"), dict) or any(has_error(item) for item in value.values())
    return isinstance(value, list) and any(has_error(item) for item in value)


def _read_key(path: str) -> bytes:
    try:
        with Path(path).open("rb") as file:
            key = file.read(KEY_SIZE_MAX + 1)
    except OSError as problem:
        raise OperatorError(f"{path}: cannot be read: {problem.strerror or problem}") from problem
    if not KEY_SIZE_MIN <= len(key) <= KEY_SIZE_MAX:
        raise OperatorError(f"{path}: invalid knet key: expected {KEY_SIZE_MIN} to {KEY_SIZE_MAX} bytes")
    return key


def _decode_capture(path: str, keys: Sequence[bytes]) -> Iterator[DecodedPacket]:
    for datagram in read_datagrams(path):
        yield DecodedPacket(
            datagram.frame,
            datagram.time_s,
            _endpoint(datagram.source, datagram.source_port),
            _endpoint(datagram.destination, datagram.destination_port),
            len(datagram.payload),
            describe(datagram.payload, keys),
        )


def _decode_hex(text: str, keys: Sequence[bytes]) -> DecodedPacket:
    digits = text.translate(_HEX_SEPARATORS)
    digits = digits[2:] if digits[:2] in ("0x", "0X") else digits
    try:
        data = bytes.fromhex(digits)
    except ValueError as problem:
        shown = text if len(text) <= 60 else f"{text[:60]}..."
        raise OperatorError(
            f"{shown!r} is neither a file nor a packet in hexadecimal (an even number of digits 0-9 and a-f)"
        ) from problem
    if not data:
        raise OperatorError("nothing to decode: give the name of a capture file or a packet in hexadecimal")
    return DecodedPacket(0, 0.0, "", "", len(data), describe(data, keys))


def _endpoint(address: str, port: int) -> str:
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def _lines(fields: dict[str, Any], name: str, depth: int) -> Iterator[str]:
    """Format a decoded packet as text: one line with its simple fields, then indented lines for nested structures."""
    kind = fields.get("kind", name)
    words = [name] if name and name != kind else []
    words += [kind] if kind else []
    nested: list[tuple[str, Any]] = []
    for key, value in fields.items():
        if key == "kind" or key in _MEANINGLESS_FIELDS:
            continue
        if _is_nested(value):
            nested.append((key, value))
        else:
            words.append(f"{key} {_value(kind, key, value)}")
    yield "  " * depth + "  ".join(words)
    for key, value in nested:
        for item in value if isinstance(value, list) else [value]:
            yield from _lines(item, key, depth + 1)


def _is_nested(value: Any) -> bool:
    if isinstance(value, dict):
        return not _is_ring(value)
    return isinstance(value, list) and bool(value) and all(isinstance(item, dict) for item in value)


def _is_ring(value: dict[str, Any]) -> bool:
    return value.keys() == {"rep", "seq"}


def _value(kind: str, key: str, value: Any) -> str:
    if isinstance(value, dict):
        return f"{value['rep']:x}.{value['seq']:x}"
    if isinstance(value, bytes):
        return _bytes(value)
    if isinstance(value, list):
        return "[" + " ".join(_value(kind, key, item) for item in value) + "]"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, int):
        words = words_for(kind, key, value)
        return f"{value} ({words})" if words else str(value)
    return str(value)


def _bytes(value: bytes) -> str:
    shown = value[:DATA_BYTES_SHOWN]
    text = repr(shown.decode("ascii")) if all(0x20 <= byte < 0x7F for byte in shown) else shown.hex()
    return text if len(value) <= DATA_BYTES_SHOWN else f"{text}... ({len(value)} bytes)"
