"""FIL-18, FIL-38: stores work beside the previous release, and stop older ones. tests/promise has the real ones."""

from dataclasses import replace
from itertools import product

import msgpack
import pytest
from replica_group import Group

from totemd.errors import BadPacket
from totemd.files.core.errors import FileError
from totemd.files.core.fragments import only_part, split
from totemd.files.core.messages import PROTOCOL, Begin, Hello, Promised, decode_message, encode_message
from totemd.files.core.operations import Acquire, Change
from totemd.files.core.replica import Replica
from totemd.files.core.steps import Put
from totemd.releases import CURRENT, PREVIOUS, UNKNOWN


class EarlierReplica(Replica):
    """To the previous release, a store of the release before it is not outdated."""

    _protocol = PROTOCOL


class Mixed(Group):
    """Each store names its release in its hellos. An outdated one names none."""

    def __init__(self, *releases):
        self.releases = dict(enumerate(releases, 1))
        super().__init__(len(releases))
        self.settle()

    def nodes(self, *releases):
        return {nodeid for nodeid in self.members if self.releases[nodeid] in releases}

    def start(self, *nodeids):
        super().start(*nodeids)
        for nodeid in nodeids:
            if self.releases[nodeid] != CURRENT:
                self[nodeid].replica.__class__ = EarlierReplica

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


MIXTURES = [releases for releases in product((CURRENT, PREVIOUS, UNKNOWN), repeat=3) if CURRENT in releases]


def named(releases):
    return " ".join(map(str, releases))


@pytest.mark.parametrize("releases", [each for each in MIXTURES if UNKNOWN not in each], ids=named)
def test_the_previous_release_takes_part(releases):
    group = Mixed(*releases)
    group.check_alike(1, 2, 3)
    assert {hello.protocol for hello in group.said(Hello)} == {PROTOCOL}
    assert {group[nodeid].replica.release for nodeid in group.listed} == {min(releases)}


@pytest.mark.parametrize("releases", [each for each in MIXTURES if UNKNOWN in each], ids=named)
def test_beside_an_outdated_store_only_the_others_take_part(releases):
    group = Mixed(CURRENT, CURRENT, CURRENT)
    group.commit(1, Change((Put("/before", b""),)))
    group.install(dict(enumerate(releases, 1)))
    current, outdated = group.nodes(CURRENT), sorted(group.nodes(UNKNOWN))
    others = group.nodes(CURRENT, PREVIOUS)
    rounds = len(group.said(Begin))
    group.settle(20)
    assert len(group.said(Begin)) == rounds
    assert group.writable == (others if len(others) == 2 else set())

    promises = [(sender[0], message.round) for sender, message in group.order if isinstance(message, Promised)]
    own_rounds = {round_ for nodeid, round_ in promises if nodeid in current}
    assert own_rounds.isdisjoint(round_ for nodeid, round_ in promises if nodeid in outdated)
    advice = f"on {', '.join(f'n{nodeid}' for nodeid in outdated)} is older than {PREVIOUS}"
    for nodeid in current:
        replica = group[nodeid].replica
        assert replica.replica_set().outdated == tuple(outdated)
        assert replica.present == {group[other].disk.copy for other in others}
        assert any(advice in text for text in group[nodeid].logged)
        if group.writable:
            group.commit(nodeid, Change((Put("/during", b""),)))
            continue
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


def test_a_hello_has_what_stores_up_to_0_4_read():
    group = Mixed(CURRENT, CURRENT)
    token = group.commit(1, Acquire("l", 1, 60_000)).token
    before = group.said(Hello)[-1]
    group.commit(1, Change((Put("/leased", b"", lock="l", token=token),)))
    group.install({2: CURRENT})
    for hello, requires in ((before, None), (group.said(Hello)[-1], 16)):
        fields = msgpack.unpackb(encode_message(hello))
        extension = fields[8].pop()
        assert (len(fields), fields[2], extension["features"], extension.get("requires")) == (15, 2, 127, requires)
        assert decode_message(msgpack.packb(fields)).release == UNKNOWN


def test_malformed_named_fields_of_a_hello_are_rejected():
    fields = msgpack.unpackb(encode_message(Mixed(CURRENT).said(Hello)[-1]))
    wrong_values = {
        "release": [5, b"0.5"],
        "promised": [-1, 2**36, True, "1"],
        "requires": [-1, 2**63, 1.0],
        "marks": [[], {bytes(15): 1}, {bytes(17): 1}, {"x" * 16: 1}, {bytes(16): -1}, {bytes(16): True}],
    }
    for name, values in wrong_values.items():
        for value in values:
            fields[8] = [{name: value}]
            with pytest.raises(BadPacket, match=name):
                decode_message(msgpack.packb(fields))
    fields[8] = [{"promised": 2**36 - 1}]
    assert decode_message(msgpack.packb(fields)).promised % 2**36 == 2**36 - 1
