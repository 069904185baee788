"""Little-endian structures that several packets share (protocol/, chapter "Packets")."""

from typing import Any

from construct import (
    Bytes,
    Check,
    Construct,
    ExprAdapter,
    FixedSized,
    GreedyBytes,
    Int16ul,
    Int32sl,
    Int32ul,
    Int64ul,
    NullTerminated,
    Padding,
    Rebuild,
    Struct,
    len_,
    this,
)

PROCESSOR_COUNT_MAX = 384
RETRANSMIT_ENTRIES_MAX = 30

RING_ID = Struct("rep" / Int32ul, "seq" / Int64ul)
"""A ring id: 12 bytes, without padding."""

SOURCE = Struct("nodeid" / Int32ul, Padding(4), "connection" / Int64ul)
"""The origin of a request, in 16 bytes: a node id, and a client cookie that only that node interprets."""


def aligned(field: Construct, size: int) -> tuple[Construct, Construct]:
    """Return a field of `size` bytes and the zero padding that extends it to 8 bytes."""
    return field, Padding(8 - size)


def counted_name(length: Construct, capacity: int) -> Construct:
    """Define a name field: a length padded to 8 bytes, then `capacity` bytes that begin with the name."""
    shape = Struct(
        "length" / Rebuild(length, len_(this.value)),
        Padding(8 - length.sizeof()),
        Check(this.length <= capacity),
        "value" / Bytes(this.length),
        Padding(lambda context: capacity - context.length),
    )
    return ExprAdapter(shape, lambda parsed, _: parsed.value, lambda value, _: {"value": value})


def c_string(capacity: int) -> Construct:
    """Define a NUL-terminated string in a field of `capacity` bytes."""
    return FixedSized(capacity, NullTerminated(GreedyBytes, require=False))


CPG_NAME = counted_name(Int32ul, 128)
"""The 136-byte field for a process group's name, which may contain any bytes, including NUL."""

NAME = counted_name(Int16ul, 256)
"""The 264-byte field for a cmap key or the reason of a kill request."""


def message_header(ident: int) -> tuple[Any, ...]:
    """The 16-byte header of service and sync messages: id, then the size of the whole message."""
    return (
        "id" / Int32sl,
        Check(this.id == ident),
        Padding(4),
        "size" / Int32sl,
        Padding(4),
    )
