"""FIL-18, FIL-38: stores work beside the previous release, and stop beside older ones."""

from dataclasses import replace
from itertools import product

import msgpack
import pytest
from replica_group import Group

from totemd.errors import BadPacket
from totemd.files.core.errors import FileError
from totemd.files.core.fragments import only_part, split
from totemd.files.core.messages import PROTOCOL, Begin, Hello, Promised, decode_message, encode_message
from totemd.files.core.operations import Change
from totemd.files.core.steps import Put
from totemd.releases import CURRENT, PREVIOUS, UNKNOWN, Release

OUTDATED = Release(0, 5)


class Mixed(Group):
    """Each store names its release in its hellos."""

    def __init__(self, *releases):
        self.releases = dict(enumerate(releases, 1))
        super().__init__(len(releases))
        self.settle()

    def nodes(self, *releases):
        return {nodeid for nodeid in self.members if self.releases[nodeid] in releases}

    def install(self, releases):
        self.end(*releases)
        self.settle()
        self.order.clear()
        self.releases |= releases
        self.start(*releases)
        self.settle()

    def multicast(self, sender, data):
        message = decode_message(only_part(data))
        if isinstance(message, Hello) and self.releases[sender.nodeid] != CURRENT:
            (data,) = split(encode_message(replace(message, release=self.releases[sender.nodeid])))
        super().multicast(sender, data)

    def commit(self, nodeid, operation):
        ticket = self[nodeid].replica.submit(operation, self.now, 10)
        self.settle(0.3)
        assert self[nodeid].answers[ticket].code == ""
        return self[nodeid].answers[ticket]


MIXTURES = [releases for releases in product((CURRENT, PREVIOUS, OUTDATED), repeat=3) if CURRENT in releases]


def named(releases):
    return " ".join(map(str, releases))


@pytest.mark.parametrize("releases", [each for each in MIXTURES if OUTDATED not in each], ids=named)
def test_the_previous_release_takes_part(releases):
    group = Mixed(*releases)
    group.check_alike(1, 2, 3)
    assert {hello.protocol for hello in group.said(Hello)} == {PROTOCOL}
    assert {group[nodeid].replica.release for nodeid in group.listed} == {min(releases)}


@pytest.mark.parametrize("releases", [each for each in MIXTURES if OUTDATED in each], ids=named)
def test_beside_an_outdated_store_nothing_is_promised(releases):
    group = Mixed(CURRENT, CURRENT, CURRENT)
    group.commit(1, Change((Put("/before", b""),)))
    group.install(dict(enumerate(releases, 1)))
    outdated = sorted(group.nodes(OUTDATED))
    rounds = len(group.said(Begin))
    group.settle(20)
    assert len(group.said(Begin)) == rounds
    assert group.writable == set()

    with_outdated = {hello.round for hello in group.said(Hello) if hello.release == OUTDATED}
    assert with_outdated.isdisjoint(promise.round for promise in group.said(Promised))
    advice = f"on {', '.join(f'n{nodeid}' for nodeid in outdated)} is older than {PREVIOUS}"
    for nodeid in group.nodes(CURRENT):
        replica = group[nodeid].replica
        assert replica.replica_set().outdated == tuple(outdated)
        assert any(advice in text for text in group[nodeid].logged)
        with pytest.raises(FileError, match=advice):
            group[nodeid].put("/during")
        with pytest.raises(FileError, match=advice):
            replica.force_writable(group.now)

    group.install(dict.fromkeys(outdated, PREVIOUS))
    group.check_alike(1, 2, 3)
    assert {hello.protocol for hello in group.said(Hello)} == {PROTOCOL}
    assert group[1].replica.state.tree.find("/before") is not None


def test_a_silent_outdated_store_stops_nobody():
    group = Mixed(CURRENT, PREVIOUS, PREVIOUS)
    group.install({3: UNKNOWN})
    group[3].stands = True
    group.part({1, 2, 3})
    group.settle(2)
    assert group.writable == {1, 2}


def test_writes_resume_when_the_outdated_store_stops():
    group = Mixed(CURRENT, CURRENT, CURRENT)
    group.install({3: OUTDATED})
    assert group.writable == set()
    group.end(3)
    group.settle()
    assert group.writable == {1, 2}
    assert group[1].replica.outdated == {}


def test_malformed_named_fields_of_a_hello_are_rejected():
    fields = msgpack.unpackb(encode_message(Mixed(CURRENT).said(Hello)[-1]))
    wrong_values = {
        "release": [5, b"0.5"],
        "promised": [-1, 2**36, True, "1"],
        "marks": [[], {bytes(15): 1}, {bytes(17): 1}, {"x" * 16: 1}, {bytes(16): -1}, {bytes(16): True}],
    }
    for name, values in wrong_values.items():
        for value in values:
            fields[8] = [{name: value}]
            with pytest.raises(BadPacket, match=name):
                decode_message(msgpack.packb(fields))
    fields[8] = [{"promised": 2**36 - 1}]
    assert decode_message(msgpack.packb(fields)).promised % 2**36 == 2**36 - 1
