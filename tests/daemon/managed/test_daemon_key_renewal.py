"""The order of a renewal's steps, and the conditions under which a node erases keys."""

import dataclasses
import os
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from trio.testing import MockClock

from totemd.daemon.managed.configuration_requests import _check
from totemd.daemon.managed.key_renewal import KeyRenewal, Step
from totemd.daemon.managed.node_files import load_identity, store_identity
from totemd.daemon.managed.own_identity import OwnIdentity
from totemd.errors import OperatorError, ServiceError
from totemd.host.configuration import read_configuration
from totemd.managed.change import HistoryEntry
from totemd.managed.editing.nodelist import remove_node
from totemd.managed.identity import new_identity
from totemd.managed.key_renewal import RENEWAL_TITLE, check_former_hosts, participants, with_keys_of, with_public_keys
from totemd.record import replace
from totemd.services.changes.api import Outcome
from totemd.services.questions.topics import Answer
from totemd_lab.loopback import LoopbackCluster


@pytest.fixture(scope="module")
def text(tmp_path_factory):
    with LoopbackCluster(tmp_path_factory.mktemp("k")) as lab:
        lab.provision(4)
        return lab.nodes[0].config.read_text()


def parsed(text):
    return read_configuration("corosync.conf", "1", text=text)


class Member:
    """Node 1 of four. Node 4 is absent, and node 3 fails at the step `fails_at`."""

    def __init__(self, text, directory, fails_at=None):
        store_identity(directory, new_identity(os.urandom))
        self.identity = OwnIdentity(directory)
        self.steps = []
        self.fails_at = fails_at
        self.is_writing = False
        node = self.node = Mock(configuration=parsed(text), witness=None)
        node.quorum.membership.members = (1, 2, 3)
        node.changes = Mock(obstacle=str, current=lambda: SimpleNamespace(version=7, text=text), stored_version=7)
        node.changes.history.return_value = []
        node.envelope.keys.accepts_several.return_value = False
        node.questions.ask = self.ask
        self.renewal = KeyRenewal(
            node, self.identity, self, Mock(), is_writing=lambda: self.is_writing, end_invitations=AsyncMock()
        )

    def ask(self, topic, data, nodes, timeout_s, done):
        self.steps.append(topic)
        answers = {nodeid: Answer(nodeid, bytes([nodeid]) * 32, "", "") for nodeid in nodes}
        if topic == self.fails_at:
            answers[3] = Answer(3, b"", "left", "it left the ring")
        done(answers)

    async def propose(self, kind, compose, **_):
        self.steps.append("propose")
        self.proposed = parsed(compose(self.node.changes.current()))
        return Outcome(self.fails_at != "propose", 8)

    def take(self, step, version=7):
        """Return whether this node takes the step within a second."""
        question = Mock(topic=step, data=version.to_bytes(8, "little"))

        async def answer():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.renewal._answer, question)
                await trio.sleep(1)
                question.is_open = False

        trio.run(answer, clock=MockClock(autojump_threshold=0))
        return question.reply.called


ORDER = [Step.PREPARE, "propose", Step.CONFIRM, Step.ERASE]


@pytest.mark.parametrize("fails_at", ORDER)
def test_no_step_follows_one_that_failed_anywhere(text, tmp_path, fails_at):
    member = Member(text, tmp_path, fails_at)
    if fails_at == "propose":
        assert not trio.run(member.renewal.renew, ["4"], "root").accepted
    else:
        with pytest.raises(OperatorError, match="it left the ring"):
            trio.run(member.renewal.renew, ["4"], "root")
    assert member.steps == ORDER[: ORDER.index(fails_at) + 1]


def test_an_absent_node_loses_its_key_too(text, tmp_path):
    member = Member(text, tmp_path)
    assert trio.run(member.renewal.renew, ["4"], "root").accepted
    assert member.proposed.node(2).public_key == bytes([2]) * 32
    assert member.proposed.node(4).public_key != parsed(text).node(4).public_key


@pytest.mark.parametrize("obstacle", ["", "writing", "pending", "overlap", "later version", "later renewal"])
def test_keys_are_erased_only_when_nothing_can_need_them(text, tmp_path, obstacle):
    member = Member(text, tmp_path)
    public_key = trio.run(member.identity.add_key)
    member.identity = OwnIdentity(tmp_path)
    member.identity.follow(public_key)
    assert member.identity.current.public_key == public_key
    member.is_writing = obstacle == "writing"
    member.node.changes.stored_version = 0 if obstacle == "pending" else 7
    member.node.envelope.keys.accepts_several.return_value = obstacle == "overlap"
    if obstacle == "later renewal":
        assert member.take(Step.PREPARE)
    member.take(Step.ERASE, 6 if obstacle == "later version" else 7)
    assert bool(load_identity(tmp_path).spare_keys) == bool(obstacle)
    assert member.node.envelope.keys.erase_retired.called == (not obstacle)


@pytest.mark.parametrize(
    ("members", "without", "refusal"),
    [
        ((1, 2, 3), [], "would have to join again"),
        ((1, 2, 3), ["3", "4"], "only for absent"),
        ((1, 2), ["3", "4"], "half of the votes"),
    ],
)
def test_absent_nodes_must_be_a_named_minority(text, members, without, refusal):
    with pytest.raises(OperatorError, match=refusal):
        participants(parsed(text), members, without)


def test_refused_with_a_witness(text, tmp_path):
    member = Member(text, tmp_path)
    configuration = parsed(text)
    member.node.configuration = replace(configuration, quorum=replace(configuration.quorum, witness=Mock()))
    with pytest.raises(OperatorError, match="witness remove"):
        trio.run(member.renewal.renew, ["4"], "root")
    assert not member.steps


def test_a_removed_host_is_forgotten_only_on_request(text, tmp_path):
    member = Member(remove_node(text, 4, 5), tmp_path)
    with pytest.raises(OperatorError, match=f"second cluster: {parsed(text).node(4).name}"):
        trio.run(member.renewal.renew, [], "root")
    assert not member.steps
    assert trio.run(member.renewal.renew, [], "root", True).accepted


@pytest.mark.parametrize("other", [{"version": 4}, {"outcome": "rejected"}, {"what": "a new key"}, {"kind": "edit"}])
def test_a_former_host_counts_until_the_next_renewal(text, other):
    renewal = HistoryEntry(bytes(16), "rotate-key", 5, 6, "root", 0, RENEWAL_TITLE, "committed")
    for changed in (remove_node(text, 4, 5), text.replace("nodeid: 4", "nodeid: 4\nreplaced_in: 5")):
        check_former_hosts(parsed(changed), [renewal])
        with pytest.raises(OperatorError, match="--forget-removed"):
            check_former_hosts(parsed(changed), [dataclasses.replace(renewal, **other)])


def test_only_an_edit_that_changes_a_public_key_is_refused(text):
    _check(text, text.replace("\n", " \r\n").rstrip(), "")
    with pytest.raises(ServiceError, match="public_key"):
        _check(with_public_keys(text, {2: bytes([2]) * 32}), text, "")


def test_an_earlier_text_gets_the_present_keys(text):
    renewed = with_public_keys(text, {2: bytes([2]) * 32})
    assert with_keys_of(renewed, text) == renewed != text
