"""Decoding of a datagram into nested fields, for display and for JSON.

Nothing is reassembled: a complete message is decoded down to its service, and a fragment is shown as raw data.
Malformed input yields an `error` entry at the layer where decoding failed.
"""

from collections.abc import Sequence
from typing import Any

from construct import Construct, ConstructError, Container, ListContainer

from totemd_protocol import groups, knet, sealed, services, sync, totem

Description = dict[str, Any]

_SWAPPED_MAGIC = int.from_bytes(totem.MAGIC.to_bytes(2, "little"), "big")
_WITH_FLAGS = (totem.HEARTBEAT_TYPE, totem.SUBMISSION_TYPE, totem.PROGRESS_TYPE)


class _Unreadable(Exception):
    """A decoding failure, with a human-readable reason."""


def describe(datagram: bytes, keys: Sequence[bytes] = ()) -> Description:
    """Decode a datagram into a dict with its `kind` and fields, or an `error` with a `reason`. Never raises.

    `keys` are the knet keys to try if the datagram is encrypted.
    """
    try:
        uncovered = knet.uncover(datagram, keys)
        if uncovered is not None:
            cipher, hash_name, plain = uncovered
            return {**_knet(plain), "cipher": cipher, "hash": hash_name}
        if datagram.startswith(sealed.MAGIC):
            return _sealed(datagram)
        if knet.is_clear(datagram):
            return _clear_knet(datagram)
        _check_whether_encrypted(datagram, keys)
        return _packet(datagram, nested=False)
    except _Unreadable as problem:
        return _error(str(problem), datagram)


def jsonable(value: Any) -> Any:
    """Return `value` with every bytes object replaced by a string if it is printable ASCII, else by {"hex": ...}."""
    if isinstance(value, bytes):
        return value.decode("ascii") if _is_printable(value) else {"hex": value.hex()}
    if isinstance(value, dict):
        return {key: jsonable(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [jsonable(item) for item in value]
    return value


def plain(value: Any) -> Any:
    """Convert construct's parse result to dicts and lists, omitting private and absent fields."""
    if isinstance(value, Container):
        return {key: plain(item) for key, item in value.items() if not key.startswith("_") and item is not None}
    if isinstance(value, ListContainer):
        return [plain(item) for item in value]
    return value


def _is_printable(value: bytes) -> bool:
    return all(0x20 <= byte < 0x7F for byte in value)


def _error(reason: str, data: bytes) -> Description:
    return {"error": {"reason": reason, "size": len(data), "starts": data[:32]}}


def _parse(definition: Construct, data: bytes, what: str) -> Description:
    try:
        parsed: Description = plain(definition.parse(data))
    except (ConstructError, ArithmeticError, ValueError, OverflowError, MemoryError) as problem:
        raise _Unreadable(f"{what}: {_words(problem)}") from problem
    return parsed


def _words(problem: BaseException) -> str:
    """Return construct's error message as one line, without the field path."""
    lines = [line for line in str(problem).splitlines() if line and not line.startswith("Error in path")]
    return "; ".join(lines) or type(problem).__name__


def _sealed(data: bytes) -> Description:
    """Describe the cleartext header and the payload size of a datagram that totemd has encrypted."""
    fields = _parse(sealed.SEALED, data, "sealed datagram")
    size = len(fields.pop("sealed")) - sealed.TAG_SIZE
    del fields["magic"]
    return {"kind": "sealed", **fields, "size": size}


def _clear_knet(data: bytes) -> Description:
    """Describe an unencrypted knet datagram. If its lengths do not add up, retry without a trailing HMAC."""
    described = _knet(data)
    for size in knet.HASHES.values():
        if "error" not in described.get("packet", {}).get("packed", {}):
            return described
        described = _knet(data[:-size])
    return _knet(data)


def _knet(data: bytes) -> Description:
    """Describe a knet datagram, including the Totem packet in it unless that is fragmented."""
    if not knet.is_clear(data):
        raise _Unreadable("the key authenticates this datagram, but its content is not a knet packet")
    name, definition = knet.DATAGRAMS[data[1]]
    fields = _parse(definition, data, name)
    del fields["version"], fields["type"]
    fields.pop("filling", None)
    described = {"kind": name, **fields}
    if name != "knet_data":
        return described
    payload = described.pop("payload")
    if not fields["compression"]:
        del described["compression"]
    if fields["fragments"] > 1:
        return {**described, "size": len(payload), "data": payload}
    del described["fragments"], described["fragment"]
    if fields["compression"]:
        try:
            expanded = knet.expand(payload, fields["compression"])
        except ValueError as problem:
            return {**described, "packet": _error(f"cannot decompress the packet: {problem}", payload)}
        if expanded is None:
            return {**described, "size": len(payload), "data": payload}
        payload = expanded
    try:
        return {**described, "packet": _packet(payload, nested=False)}
    except _Unreadable as problem:
        return {**described, "packet": _error(str(problem), payload)}


def _check_whether_encrypted(data: bytes, keys: Sequence[bytes]) -> None:
    """Raise _Unreadable if `data` lacks the Totem magic number and has the length of an encrypted knet datagram."""
    magic = int.from_bytes(data[:2], "little")
    if magic not in (totem.MAGIC, _SWAPPED_MAGIC) and knet.may_be_encrypted(data):
        missing = "none of the keys opens it" if keys else "its key is missing (--key FILE)"
        raise _Unreadable(f"not a ring packet, or encrypted by knet: {missing}")


def _packet(data: bytes, *, nested: bool) -> Description:
    _check_header(data)
    kind = data[3]
    name, definition = totem.PACKETS[kind]
    fields = _parse(definition, data, name)
    header = fields.pop("header")
    if kind == totem.JOIN_TYPE and header["nodeid"] == 0:
        name = "leave"
    described: Description = {"kind": name, "nodeid": header["nodeid"], "target_nodeid": header["target_nodeid"]}
    if header["encapsulated"] and (kind in _WITH_FLAGS or "announcement" in fields):
        described["flags"] = header["encapsulated"]
    if kind == totem.PROBE_TYPE:
        described["padding_bytes"] = len(fields.pop("padding"))
    if kind == totem.SUBMISSION_TYPE:
        described["term"] = described.pop("target_nodeid")
        fields |= _payload(fields.pop("payload"), encapsulated=False, nested=nested)
    if kind == totem.MCAST_TYPE:
        described["encapsulated"] = header["encapsulated"] == totem.ENCAPSULATED
        payload = fields.pop("payload")
        described |= fields
        if fields["guarantee"] == totem.GUARANTEE_APPOINTMENT and not described["encapsulated"]:
            return described | _parse(totem.APPOINTMENT, payload, "appointment")
        if fields["guarantee"] == totem.GUARANTEE_RECORD:
            return described | {"member_record": payload}
        described |= _payload(payload, encapsulated=described["encapsulated"], nested=nested)
        return described
    return described | fields


def _check_header(data: bytes) -> None:
    if len(data) < totem.HEADER_SIZE:
        raise _Unreadable(f"shorter than a header: {len(data)} of {totem.HEADER_SIZE} bytes")
    magic = int.from_bytes(data[:2], "little")
    if magic == _SWAPPED_MAGIC:
        raise _Unreadable("from a big-endian peer: the magic number's bytes are swapped")
    if magic != totem.MAGIC:
        raise _Unreadable(f"wrong magic number 0x{magic:04x} instead of 0x{totem.MAGIC:04x}")
    if data[2] != totem.VERSION:
        raise _Unreadable(f"wrong version {data[2]} instead of {totem.VERSION}")
    if data[3] not in totem.PACKETS:
        raise _Unreadable(f"unknown packet type {data[3]}")


def _payload(payload: bytes, *, encapsulated: bool, nested: bool) -> Description:
    """Describe an mcast's payload: an encapsulated packet of the old ring, or packed messages and fragments."""
    if not encapsulated:
        try:
            return {"packed": _packed(payload)}
        except _Unreadable as problem:
            return {"packed": _error(str(problem), payload)}
    if nested:
        return {"inner": _error("a recovery message inside a recovery message", payload)}
    try:
        inner = _packet(payload, nested=True)
    except _Unreadable as problem:
        return {"inner": _error(str(problem), payload)}
    if inner["kind"] not in ("mcast", "submission"):
        return {"inner": _error(f"a recovery message that carries a {inner['kind']}", payload)}
    return {"inner": inner}


def _packed(payload: bytes) -> Description:
    fields = _parse(groups.PACKED, payload, "packed messages")
    pieces = fields.pop("pieces")
    fields.pop("lengths")
    last = len(pieces) - 1
    fields["pieces"] = [
        _piece(
            piece,
            continues=index == 0 and fields["continuation"] != 0,
            unfinished=index == last and fields["fragmented"] != 0,
        )
        for index, piece in enumerate(pieces)
    ]
    return fields


def _piece(piece: bytes, *, continues: bool, unfinished: bool) -> Description:
    if continues or unfinished:
        part = "middle" if continues and unfinished else "end" if continues else "beginning"
        return {"size": len(piece), "part": part, "data": piece}
    try:
        return {"size": len(piece), **_message(piece)}
    except _Unreadable as problem:
        return {"size": len(piece), **_error(str(problem), piece)}


def _message(message: bytes) -> Description:
    fields = _parse(groups.GROUP_MESSAGE, message, "group header")
    names, body = fields["groups"], fields["body"]
    if names == [groups.SYNC_GROUP]:
        return {"groups": names, "message": _body(body, synchronization=True)}
    if names == [groups.SERVICE_GROUP]:
        return {"groups": names, "message": _body(body, synchronization=False)}
    return {"groups": names, "body": body}


def _body(body: bytes, *, synchronization: bool) -> Description:
    if len(body) < 16:
        raise _Unreadable(f"message shorter than its header: {len(body)} of 16 bytes")
    ident = int.from_bytes(body[:4], "little")
    service, function = ident >> 16, ident & 0xFFFF
    found = sync.MESSAGES.get(ident) if synchronization else services.MESSAGES.get((service, function))
    if found is None:
        where = "sync" if synchronization else services.SERVICE_NAMES.get(service, f"service {service}")
        return {"kind": f"unknown ({where}, function {function})", "data": body[16:]}
    name, definition = found
    fields = _parse(definition, body, name)
    fields.pop("id")
    return {"kind": name, **fields}
