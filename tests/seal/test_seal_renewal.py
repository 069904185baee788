"""A node cloned or restored from a memory snapshot starts a new session and trusts no old counter."""

import pytest

from totemd.seal.datagram import decode_header
from worlds.sealed_nodes import SealedNode, pair

pytestmark = pytest.mark.libraries


def test_the_next_datagram_is_of_a_new_session_and_the_others_admit_it() -> None:
    air, first, second = pair()
    old = air.say(first, b"before")
    first.put_back(air.random)
    new = air.say(first, b"at once")
    assert decode_header(old).session != decode_header(new).session
    assert decode_header(new).counter == 2, "a hello went before"
    assert (1, b"at once") not in second.heard
    # The previous session might still be alive, so wait until it has failed to answer.
    air.wait(0.5)
    air.say(first, b"after")
    air.say(second, b"and back")
    assert second.heard[-1] == (1, b"after")
    assert first.heard[-1] == (2, b"and back")


@pytest.mark.parametrize("told", ["by the machine", "by a hook"])
def test_old_datagrams_cannot_be_replayed_after_renewal(told: str) -> None:
    """The restored node has forgotten which counters it has seen."""
    air, first, second = pair()
    heard = air.say(second, b"fire once")
    assert first.heard == [(2, b"fire once")]
    if told == "by the machine":
        first.put_back(air.random)
    else:
        first.seal.renew(air.random.randbytes(16))
    assert not first.receive(heard, air.now)
    air.settle()
    air.wait(0.5)
    assert not first.receive(heard, air.now)
    assert first.heard == [(2, b"fire once")]
    air.say(second, b"news")
    assert first.heard[-1] == (2, b"news")


def test_a_clone_is_refused_while_the_original_is_alive() -> None:
    air, first, second = pair()
    clone = air.add(SealedNode(1, air.random), start=False)
    clone.seal.renew(air.random.randbytes(16))
    air.settle()
    air.wait(0.5)
    air.say(clone, b"two of me")
    air.say(first, b"the one")
    assert [data for _, data in second.heard] == [b"the one"]
    assert second.seal.counters["refused: duplicate"] >= 1
