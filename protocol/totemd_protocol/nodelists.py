"""The nodelists that nodes advertise to each other (chapter "Nodelists")."""

from construct import (
    Array,
    Bytes,
    Check,
    Const,
    Construct,
    Int8ul,
    Int16ul,
    Int32ul,
    Int64ul,
    Padding,
    Rebuild,
    Struct,
    len_,
    this,
)

from totemd_protocol.common import PROCESSOR_COUNT_MAX, message_header

NODELISTS = 33

LISTED_NODE = Struct(
    "nodeid" / Int32ul,
    "votes" / Int32ul,
    "family" / Int8ul,
    Check(lambda context: context.family in (4, 6)),
    "address" / Bytes(lambda context: 4 if context.family == 4 else 16),
)

NODELIST = Struct(
    "format" / Const(1, Int8ul),
    "flags" / Int8ul,
    "transport" / Int8ul,
    Padding(1),
    "node_entries" / Rebuild(Int16ul, len_(this.nodes)),
    Check((this.node_entries >= 1) & (this.node_entries <= PROCESSOR_COUNT_MAX)),
    "ring" / Int16ul,
    "config_version" / Int64ul,
    "digest" / Bytes(8),
    "nodes" / Array(this.node_entries, LISTED_NODE),
)
"""The nodelist that is appended to a join or merge detect whose feature announcement has the flag 2."""

STATEMENT = Struct(*message_header(NODELISTS << 16), "nodelist" / NODELIST)

MESSAGES: dict[tuple[int, int], tuple[str, Construct]] = {(NODELISTS, 0): ("nodelist_statement", STATEMENT)}
