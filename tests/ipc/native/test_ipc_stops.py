"""The verdict on a stop, for every combination of what the other members are doing (SRV-22)."""

from itertools import product
from types import SimpleNamespace

import pytest

from totemd.errors import Code, ServiceError
from totemd.ids import RingId
from totemd.ipc.native.management import stops
from totemd.ipc.native.management.stops import StopIntent
from totemd.ownership.marks import STATE_ENTRY, Mark
from totemd.services.questions.topics import Answer
from totemd.totem.api import MembershipKind, RingMembership
from totemd.totem.causes import Cause, CauseKind
from worlds.ipc_world import HELLO, Client, World


def entry(nodeid, *, granted=False, removal=False):
    return nodeid.to_bytes(4) + bytes([granted, removal])


class Entries:
    """Node 1's entries, which the ring agrees on when the test says so."""

    is_full = False

    def __init__(self, members):
        records = {nodeid: SimpleNamespace(entries={}) for nodeid in members}
        self.records = SimpleNamespace(client_entries={}, members=records)
        self.names = {}
        self.waiting = []
        self.ever_put = []

    def put(self, owner, name, value, agreed):
        if self.is_full:
            raise ServiceError(Code.TOO_BIG, "full")
        self.names[owner] = name
        self.records.client_entries[name] = value
        self.waiting.append(agreed)
        self.ever_put.append(value)

    def forget(self, owner):
        self.records.client_entries.pop(self.names.pop(owner, ""), None)

    def agree(self):
        while self.waiting:
            self.records.members[1].entries = dict(self.records.client_entries)
            self.waiting.pop(0)()


class Daemon:
    """The services of node 1 that a stop consults. Each further argument says what one more node does."""

    def __init__(self, *others, witness=None):
        doing = dict(enumerate(["stays", *others], 1))
        members = [nodeid for nodeid in doing if doing[nodeid] != "is down"]
        self.votes = {nodeid: int(doing[nodeid] != "has no vote") for nodeid in doing}
        self.entries = Entries(members)
        for nodeid in members:
            self.announce(nodeid, doing[nodeid])
        present = [SimpleNamespace(nodeid=nodeid, votes=self.votes[nodeid]) for nodeid in members]
        electorate = SimpleNamespace(synchronizing=False, present=lambda: present)
        self.votequorum = SimpleNamespace(electorate=electorate, would_be_quorate=self.is_majority)
        self.presence = SimpleNamespace(stepping_out=lambda: [nodeid for nodeid in doing if doing[nodeid] == "pauses"])
        self.witness = SimpleNamespace(status=lambda: witness)
        self.asked = []
        self.questions = SimpleNamespace(
            ask=lambda topic, data, nodes, timeout_s, done: self.asked.append((nodes, done))
        )
        self.subscribers = set()
        self.node = SimpleNamespace(
            nodeid=1, subscribe_membership=self.subscribers.add, unsubscribe_membership=self.subscribers.remove
        )

    def announce(self, nodeid, doing):
        # A later release may append bytes.
        self.entries.records.members[nodeid].entries = {
            "asks to stop": {"totemd.stop-0": entry(nodeid) + b"\2"},
            "stops": {"totemd.stop-0": entry(nodeid, granted=True) + b"\2"},
            "is removed": {"totemd.stop-0": entry(nodeid, granted=True, removal=True) + b"\2"},
            "shuts down": {STATE_ENTRY: bytes([Mark.GOING | Mark.DONE])},
        }.get(doing, {STATE_ENTRY: bytes([Mark.WITNESS_READY]), "app.entry": entry(nodeid, granted=True)})

    def is_majority(self, nodes):
        return 2 * sum(self.votes[nodeid] for nodeid in nodes) > sum(self.votes.values())

    @property
    def published(self):
        return list(self.entries.records.client_entries.values())

    def check(self, target, *, force=False):
        """Return a list that gets the verdict."""
        verdicts = []
        self.intent = StopIntent(self, target)
        self.intent.check(verdicts.append, force=force)
        self.entries.agree()
        return verdicts

    def answer(self, data, failure=""):
        (voter,), done = self.asked.pop()
        done({voter: Answer(voter, data, failure, "")})


STOPPING = "asks to stop", "stops", "is removed", "shuts down"
READY = {"state": "ready", "holder": 0}


@pytest.mark.parametrize("size", range(1, 7))
@pytest.mark.parametrize("force", [False, True])
def test_a_stop_is_refused_if_it_turns_a_majority_into_half_or_less(size, force):
    varied = min(size - 1, 2)
    for choices in product(["stays", "is down", "has no vote", "pauses", *STOPPING], repeat=varied):
        doing = dict.fromkeys(range(2, size + 1), "stays") | dict(enumerate(choices, 2))
        daemon = Daemon(*doing.values())
        others = [nodeid for nodeid in doing if doing[nodeid] != "is down"]
        staying = [nodeid for nodeid in doing if doing[nodeid] == "stays"]
        stopping = [nodeid for nodeid in doing if doing[nodeid] in STOPPING]
        loses = bool(others) and daemon.is_majority([1, *others]) and not daemon.is_majority(staying)
        (verdict,) = daemon.check(1, force=force)
        assert verdict == {
            "loses_quorum": loses,
            "stopping": stopping,
            "paused": [nodeid for nodeid in doing if doing[nodeid] == "pauses"],
            "without_witness": [],
            "only_removals": all(doing[nodeid] == "is removed" for nodeid in stopping),
        }
        assert daemon.published == ([] if loses and not force else [entry(1, granted=True)])


@pytest.mark.parametrize(("doing", "loses"), [("asks to stop", False), ("stops", True), ("is removed", True)])
def test_the_second_check_of_a_granted_stop_counts_only_granted_ones(doing, loses):
    daemon = Daemon("is removed", doing)
    (verdict,) = daemon.check(2)
    assert verdict["loses_quorum"] == loses


def test_the_stop_of_an_absent_node_costs_nothing_and_gains_nothing():
    for doing in ("stays", "stops"):
        (verdict,) = Daemon(doing, "is down").check(3)
        assert verdict["loses_quorum"] == (doing == "stops")


@pytest.mark.parametrize("meanwhile", ["stays", *STOPPING])
def test_the_witness_counts_only_if_the_survivor_confirms_that_and_stays(meanwhile):
    for data, failure in [(b"\1", ""), (b"\1\0", ""), (b"\0", ""), (b"\2", ""), (b"", "timeout"), (b"", "left")]:
        daemon = Daemon("stays", "has no vote", witness=READY)
        verdicts = daemon.check(1)
        assert daemon.published == [entry(1)]
        daemon.announce(2, meanwhile)
        daemon.answer(data, failure)
        stays = meanwhile in ("stays", "asks to stop")
        confirms = data.startswith(b"\1")
        (verdict,) = verdicts
        assert verdict["loses_quorum"] == (not stays or not confirms)
        assert verdict["without_witness"] == ([2] if stays and not confirms else [])


@pytest.mark.parametrize("doing", STOPPING)
def test_a_stop_that_was_counted_before_the_question_is_counted_after_it(doing):
    daemon = Daemon("stays", doing, witness=READY)
    verdicts = daemon.check(1)
    daemon.answer(b"\0")
    assert verdicts[0]["stopping"] == [3]


def refuse(*_):
    raise ServiceError(Code.NO_RESOURCES, "no room")


def test_a_survivor_that_cannot_be_asked_has_no_witness():
    daemon = Daemon("stays", witness=READY)
    daemon.questions.ask = refuse
    (verdict,) = daemon.check(1)
    assert verdict["without_witness"] == [2]


@pytest.mark.parametrize(
    ("state", "holder", "has_vote"),
    [("ready", 0, True), ("holding", 1, True), ("holding", 0, False), ("holding", 2, False), ("stale", 1, False)],
)
def test_a_lone_voter_has_quorum_to_lose_if_it_can_count_on_the_witness(state, holder, has_vote):
    daemon = Daemon("is down", "has no vote", witness={"state": state, "holder": holder})
    (verdict,) = daemon.check(1)
    assert verdict["loses_quorum"] == has_vote
    answers = []
    question = SimpleNamespace(reply=answers.append)
    stops.serve(daemon, SimpleNamespace(serve=lambda topic, handler: handler(question)))
    assert answers == [bytes([has_vote])]


def test_an_intent_that_is_withdrawn_during_its_check_is_not_granted():
    daemon = Daemon("stays", witness=READY)
    verdicts = daemon.check(1)
    daemon.intent.disconnect()
    daemon.answer(b"\1")
    assert [error.code for error in verdicts] == [Code.NOT_EXIST]
    assert daemon.published == []
    daemon.intent.check(verdicts.append, force=False)
    assert daemon.published == [entry(1)]


@pytest.mark.parametrize("force", [False, True])
@pytest.mark.parametrize(
    ("fault", "code"),
    [
        ("", None),
        ("a node is down", Code.BUSY),
        ("synchronizing", Code.TRY_AGAIN),
        ("full record", Code.TOO_BIG),
        ("the stop fails", Code.NO_RESOURCES),
    ],
)
def test_a_stop_is_either_carried_out_or_refused_and_withdrawn(fault, code, force):
    daemon = Daemon("stays", "is down" if fault == "a node is down" else "stays")
    daemon.votequorum.electorate.synchronizing = fault == "synchronizing"
    daemon.entries.is_full = fault == "full record"
    outcomes = []
    stop = refuse if fault == "the stop fails" else lambda: outcomes.append("stopped")
    StopIntent(daemon, 2).carry_out(stop, lambda error: outcomes.append(error.code), force=force)
    daemon.entries.agree()
    is_stopped = not fault or (force and fault != "the stop fails")
    is_published = is_stopped and fault != "full record"
    assert outcomes == ["stopped" if is_stopped else code]
    assert daemon.published == ([entry(2, granted=True)] if is_published else [])
    if outcomes == [Code.BUSY]:
        assert daemon.entries.ever_put == [entry(2)]


@pytest.mark.parametrize("is_checked", [False, True])
def test_a_kill_is_published_until_its_node_has_left_unless_there_was_never_room(is_checked):
    daemon = Daemon("stays", "stays")
    daemon.intent = StopIntent(daemon, 2)
    if is_checked:
        daemon.check(2)
    daemon.entries.is_full = True
    daemon.intent.grant_until_gone()
    for members in [(1, 2), (1, 3)]:
        ring = RingMembership(MembershipKind.REGULAR, RingId(1, 1), members, (), (), "test", Cause(CauseKind.STARTED))
        for subscriber, event in product(daemon.subscribers, ["another event", ring]):
            subscriber.push(event)
        remains = is_checked and 2 in members
        assert bool(daemon.published) == remains
        assert bool(daemon.subscribers) == remains


def test_without_a_quorum_provider_every_stop_is_allowed():
    daemon = Daemon("stops")
    daemon.votequorum = None
    (verdict,) = daemon.check(1)
    assert not verdict["loses_quorum"]
    assert verdict["only_removals"]


def test_a_connection_has_one_intent_which_ends_with_it():
    daemon = Daemon("stays", "stays")
    world = World()
    client = Client(world)
    client.send(HELLO)
    world.services.entries = daemon.entries
    world.services.votequorum = daemon.votequorum
    for nodeid, given in [(2, {}), (3, {"removal": True}), (1, {})]:
        for is_repeat in (False, True):
            client.ask("stop_intent", nodeid=nodeid, **given)
            assert daemon.published == [entry(nodeid, granted=is_repeat, **given)]
            daemon.entries.agree()
    daemon.announce(2, "stops")
    for given in ({}, {"force": True}):
        client.ask("stop_intent", nodeid=3, **given)
        daemon.entries.agree()
        assert bool(daemon.published) == bool(given)
    client.session.closed()
    assert daemon.published == []


@pytest.mark.parametrize("force", [False, True])
def test_a_kill_spares_quorum_only_after_an_unforced_intent_for_that_node(force):
    daemon = Daemon("stays", "stays")
    daemon.check(2, force=force)
    client = SimpleNamespace(subscriptions={stops._INTENT: daemon.intent})
    assert [stops.spares_quorum(client, nodeid) for nodeid in (1, 2, 3)] == [False, not force, False]
