"""Generates the corosync.conf settings for a simulated cluster with a witness (tie-breaking server).

They are used if the simulation's fault schedule contains the line `quorum witness 1`.
"""

import re
from base64 import b64encode
from functools import cache
from random import Random

from totemd.ids import NodeId
from totemd.managed.identity import Identity, new_identity


@cache
def identity_of(nodeid: NodeId) -> Identity:
    """Return a simulated node's key pair, which is the same in every run."""
    return new_identity(Random(f"identity {nodeid}").randbytes)


def key_line(nodeid: NodeId) -> str:
    """Return the line with a node's public key, for its section of the nodelist."""
    return f" public_key: {b64encode(identity_of(nodeid).public_key).decode()}\n"


def identity_lines(nodeid: NodeId) -> str:
    """Return the lines with a node's name, uuid and public key."""
    return f" name: n{nodeid}\n uuid: {identity_of(nodeid).uuid.hex()}\n{key_line(nodeid)}"


def witness_lines(number: int) -> str:
    """Return the corosync.conf lines of a `witness` section with the id `number`; empty if `number` is 0."""
    return f" witness {{\n  id: {number:032x}\n  address: witness\n  fingerprint: {0:064x}\n }}\n" if number else ""


def with_witness(text: str, number: int) -> str:
    """Return the corosync.conf `text` with the witness id set to `number`. If `number` is 0, remove the witness."""
    return re.sub(r" witness \{[^}]*\}\n", "", text).replace("quorum {\n", f"quorum {{\n{witness_lines(number)}")
