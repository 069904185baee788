"""A last will is encrypted in advance, and applies only to the incarnation that made it."""

from random import Random

import pytest

from totemd.seal import KeyRing, new_key
from worlds.sealed_nodes import KEY, Air

pytestmark = pytest.mark.libraries


def test_a_will_is_accepted_once_and_ends_the_session() -> None:
    air = Air()
    node, other = air.node(1), air.node(2)
    air.say(node, b"first")
    will = node.seal.seal_will(b"will")
    # Packets encrypted in the meantime are ordered before the will, however many there are.
    for number in range(10):
        air.say(node, bytes([number]))
    late = node.seal.seal(b"late")
    assert len(other.heard) == 11
    assert other.receive(will, air.now)
    assert other.heard[-1] == (1, b"will")
    assert not any(other.receive(data, air.now) for data in (will, late))


def test_a_will_of_a_previous_incarnation_is_ignored() -> None:
    air = Air()
    node, other = air.node(1), air.node(2)
    air.say(node, b"here")
    will = node.seal.seal_will(b"will")
    air.nodes.remove(node)
    other.seal.forget(1)
    again = air.node(1)
    air.say(again, b"once more")
    air.say(again, b"twice")
    assert not other.receive(will, air.now)
    air.settle()
    air.say(again, b"and here")
    assert other.heard[-1] == (1, b"and here")


def test_a_will_is_reencrypted_after_a_key_or_session_change() -> None:
    air = Air()
    node, other = air.node(1), air.node(2)
    asked: list[int] = []
    node.seal.on_resealed = lambda: asked.append(1)
    new = new_key(Random(1).randbytes)
    for seal in (node.seal, other.seal):
        seal.set_keys(KeyRing(new, (KEY,)))
    assert len(asked) == 1
    air.say(node, b"known again")
    air.say(node, b"under the new key")
    assert other.heard[-1] == (1, b"under the new key")
    will = node.seal.seal_will(b"will")
    other.seal.set_keys(KeyRing(new))
    assert other.receive(will, air.now)
    node.seal.renew(bytes(16))
    assert len(asked) == 2
