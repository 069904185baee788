"""Key rings received in encrypted boxes are validated before any key is accepted."""

from types import SimpleNamespace
from typing import Any

import pytest

from totemd.errors import BadPacket
from totemd.node.links.cluster_keys import EncryptionKeys
from totemd.node.links.envelope import Envelope
from totemd.node.replication import Replication
from totemd.seal.keys import Key, KeyRing, new_key


def opened(key_ring: bytes) -> bytes | None:
    replication = object.__new__(Replication)
    context: Any = SimpleNamespace(nodeid=1, log=lambda *words: None)
    replication._context = context
    replication._open_box = lambda change: key_ring
    change: Any = SimpleNamespace(boxes={1: b"box"})
    return replication.open_box(change)


def test_only_the_new_key_is_taken_from_a_received_key_ring() -> None:
    """Early versions send their whole key ring, but a node that joined later must not get the old keys."""
    keys = [Key.of(bytes([number]) * 32) for number in range(5)]
    taken: list[KeyRing] = []
    replication = object.__new__(Replication)
    seal: Any = SimpleNamespace(keys=KeyRing(keys[0], retired=(keys[1],)), set_keys=taken.append)
    replication._envelope = Envelope()
    replication._envelope.keys = EncryptionKeys(seal)
    replication._overlap = lambda: None  # type: ignore[method-assign]
    replication.switch_keys(KeyRing(keys[2], accepted=(keys[0], keys[3]), retired=(keys[4],)).to_bytes())
    assert taken == [KeyRing(keys[2], accepted=(keys[0],), retired=(keys[1],))]


def test_an_invalid_key_ring_is_rejected() -> None:
    with pytest.raises(BadPacket, match="bad key ring"):
        opened(b"short")
    good = KeyRing(new_key(lambda size: bytes(range(size)))).to_bytes()
    assert opened(good) == good
