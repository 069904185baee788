"""Computing a round's outcome from its members' announcements."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.files.core.messages import PROTOCOL, Hello
from totemd.files.core.round import REASONS, Peer, decide
from totemd.files.core.state import REPLICAS_MAX
from totemd.releases import CURRENT, PREVIOUS, UNKNOWN, Release
from totemd.wire.epochs import BLOCK

COPIES = tuple(bytes([number]) * 16 for number in range(1, 6))

FIRST = BLOCK


def hello(number, version=FIRST, *, store=b"S", promised=1, copies=COPIES[:3], digest=b"d", **more):
    fields = {"quorate": True, "listed": 3, "founds": False, "goes_on": False, "protocol": PROTOCOL}
    fields |= {"release": CURRENT, **more}
    return Hello(
        b"round...", life=bytes(8), copy=COPIES[number - 1], name=f"n{number}", store=store, copies=copies,
        version=version, digest=digest, promised=promised * BLOCK, **fields,
    )  # fmt: skip


def outcome(*hellos):
    return decide({(COPIES.index(one.copy) + 1, 1): Peer(one) for one in hellos}, b"round...")


def none(number, **more):
    return hello(number, 0, store=b"", promised=0, copies=(), **more)


@pytest.mark.parametrize(
    ("hellos", "reason"),
    [
        ([hello(1), hello(2, quorate=False)], "no_quorum"),
        ([hello(1), hello(2, protocol=PROTOCOL + 1)], "upgrade"),
        ([hello(1), hello(2, protocol=PROTOCOL - 1)], "upgrade"),
        ([hello(1), none(4)], "no_majority"),
        ([hello(1), none(2)], "damaged"),
        ([hello(1), hello(4), hello(5)], "no_majority"),
        ([none(1), none(2)], "no_store"),
        ([hello(1, 0), none(2)], "no_store"),
    ],
    ids=[
        "quorum",
        "newer",
        "older",
        "a new disk",
        "emptied",
        "strangers",
        "one is away",
        "a beginning that came to nothing",
    ],
)
def test_reasons_why_a_round_is_blocked(hellos, reason):
    assert outcome(*hellos) == reason
    assert reason in REASONS


@pytest.mark.parametrize("release", [UNKNOWN, Release(0, 5)], ids=str)
def test_nothing_is_decided_beside_an_outdated_store(release):
    """FIL-38."""
    assert outcome(hello(1), hello(2), hello(3, release=PREVIOUS)) == outcome(hello(1), hello(2), hello(3))
    for own in (hello(1), hello(1, goes_on=True), none(1, founds=True)):
        assert outcome(own, hello(2), hello(3, release=release)) == "upgrade"


def test_the_newest_state_wins_and_starts_a_new_epoch():
    old, new = 2 * BLOCK + 900, 3 * BLOCK + 1
    found = outcome(hello(1, old, promised=5), hello(2, new, promised=3), hello(4, new, promised=3))
    assert (found.synced, found.source, found.epoch) == ({(2, 1), (4, 1)}, (2, 1), 6 * BLOCK + BLOCK // 16)
    assert found.members == {(1, 1), (2, 1), (4, 1)}


def test_a_minority_digest_does_not_win():
    found = outcome(hello(1, digest=b"a"), hello(2, digest=b"b"), hello(3, digest=b"b"))
    assert found.synced == {(2, 1), (3, 1)}


def test_replicas_of_another_store_are_excluded():
    found = outcome(hello(1, store=b"T"), hello(2), hello(3))
    assert found.store == b"S"
    assert found.members == {(2, 1), (3, 1)}
    # On a tie in replica count, the store with more writes wins.
    assert outcome(hello(1, 9 * BLOCK, store=b"A", copies=COPIES[:1]), hello(2)).store == b"A"


def test_initialization_needs_all_nodes_or_an_operator_override():
    found = outcome(none(1), none(2), none(3))
    assert sorted(copy.nodeid for copy in found.founded.values()) == [1, 2, 3]
    found = outcome(none(1), none(2, founds=True))
    assert [copy.name for copy in found.founded.values()] == ["n2"]


@given(st.data())
def test_intersecting_majorities_make_epochs_unique(data):
    """Epochs are unique as long as replicas keep their promises."""
    promised = dict.fromkeys(range(1, 6), 0)
    epochs = []
    for _ in range(data.draw(st.integers(1, 6))):
        here = data.draw(st.sets(st.integers(1, 5), min_size=1))
        found = outcome(*(replace(hello(one, copies=COPIES), promised=promised[one]) for one in sorted(here)))
        if isinstance(found, str):
            assert len(here) < 3
            continue
        keeps = data.draw(st.sets(st.sampled_from(sorted(here))))
        peers = {(one, 1): Peer(replace(hello(one), copies=())) for one in here}
        for one in keeps:
            promised[one] = found.epoch
            peers[one, 1].promised = True
        if found.is_promised(peers):
            epochs.append(found.epoch)
    assert epochs == sorted(set(epochs))


def test_initial_replicas_are_capped_at_the_maximum():
    many = [
        replace(none(1, listed=REPLICAS_MAX + 6), copy=bytes([number]) * 16) for number in range(1, REPLICAS_MAX + 7)
    ]
    found = decide({(number, 1): Peer(one) for number, one in enumerate(many, 1)}, b"round...")
    assert len(found.founded) == len(found.copies) == REPLICAS_MAX
    assert len(found.members) == len(many)
