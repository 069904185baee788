"""Two replicas and a witness, step by step. A model stands in for the daemons and the witness."""

from copy import deepcopy
from functools import partial
from random import Random

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st
from replica_group import Group

from mutations import Mutation, planted
from totemd.errors import BadPacket
from totemd.files.core import replica_set
from totemd.files.core import round as round_module
from totemd.files.core.errors import FileError
from totemd.files.core.messages import Hello, WitnessView, decode_message, encode_message
from totemd.files.core.operations import RemoveReplica
from totemd.files.core.witness import WitnessVote
from totemd.wire.epochs import NARROW, takeover_floor
from totemd.wire.witness import StoreState, StoreView

either_node = pytest.mark.parametrize(("one", "other"), [(1, 2), (2, 1)])


class Pair(Group):
    """Both sides of a partition have quorum here, so that safety depends on the stores' rules alone."""

    def __init__(self):
        self.ident, self.store, self.floor, self.holder, self.reachable = b"w" * 16, b"", 0, 0, True
        super().__init__(2)
        self.settle(2)

    def _is_quorate(self, part):
        return True

    def start(self, *nodeids, **disks):
        super().start(*nodeids, **disks)
        for nodeid in nodeids:
            self[nodeid].replica.ask_about_witness(self.now)
            # The reply arrives before the store joins the group.
            self[nodeid].heard.rotate()
        self.settle()

    def answer_report(self, nodeid, report):
        if not self.ident:
            return StoreView()
        if self.reachable and report.witness == self.ident and self.holder in (0, nodeid):
            if report.state is StoreState.SETTLED:
                self.store, self.holder = report.store, 0
            elif report.state is StoreState.ALONE:
                self.holder = nodeid
            self.floor = max(self.floor, report.floor)
        return StoreView(self.ident, self.store, self.floor, granted=self.holder == nodeid)

    def write(self, nodeid, path, within_s=0.1):
        number = self[nodeid].put(path)
        self.settle(within_s)
        assert number in self[nodeid].answers
        assert self[nodeid].answers[number].code == ""
        return self[nodeid].answers[number].version

    def has(self, nodeid, path):
        return self[nodeid].replica.state.tree.find(path) is not None

    def check_ready(self, *paths):
        self.settle(5)
        self.check_alike(1, 2)
        assert [self[1].replica.witness.status, self[2].replica.witness.status, self.holder] == ["ready", "ready", 0]
        assert [path for path in paths if not self.has(1, path)] == []

    def check_blocked(self, nodeid, reason):
        self.settle(3)
        assert self[nodeid].replica.reason == reason
        with pytest.raises(FileError):
            self[nodeid].put("/refused")


@either_node
@pytest.mark.parametrize("new_disks", [False, True])
def test_the_nodes_fail_in_turn(one, other, new_disks):
    pair = Pair()
    for survivor, failed in ((one, other), (other, one)):
        pair.end(failed)
        pair.write(survivor, f"/{survivor}")
        assert pair[survivor].replica.witness.status == "alone"
        pair.start(failed, new_disks=new_disks)
        pair.check_ready(f"/{one}", f"/{survivor}")


@either_node
def test_a_replica_that_missed_writes_needs_a_takeover(one, other):
    pair = Pair()
    pair.end(other)
    pair.settle(0.1)
    pair.reachable = False
    for _ in range(5):
        pair.end(one)
        pair.start(one)
        lost = pair.write(one, "/lost")
    pair.end(one)
    pair.reachable = True
    pair.start(other)
    pair.check_blocked(other, "stale")
    pair.holder, pair.floor = other, takeover_floor(pair.floor, 0)
    pair.settle(1)
    first = pair.write(other, "/kept")
    assert first > lost
    pair.start(one)
    pair.check_ready("/kept")
    assert pair[one].aside == ["/lost"]
    assert pair.write(one, "/next") - first < 10 * NARROW


@either_node
def test_without_the_witness_both_replicas_are_needed(one, other):
    pair = Pair()
    pair.reachable = False
    pair.write(one, "/both")
    pair.end(other)
    pair.settle()
    queued = pair[one].put("/queued")
    pair.check_blocked(one, "no_witness_vote")
    assert pair[one].answers[queued].code == "no_quorum"
    pair.reachable = True
    pair.settle(1)
    pair.write(one, "/alone")
    assert not pair.has(one, "/queued")


@either_node
@pytest.mark.parametrize("fault", ["stands", "disk_stands"])
@pytest.mark.parametrize("new_round", [False, True])
def test_writes_continue_beside_a_frozen_store_or_a_stuck_disk(one, other, fault, new_round):
    pair = Pair()
    setattr(pair[other], fault, True)
    if new_round:
        pair.part({1, 2})
    pair.write(one, "/first", within_s=3.5)
    pair.settle(5)
    pair.write(one, "/second")
    setattr(pair[other], fault, False)
    pair.check_ready("/first", "/second")


@either_node
@pytest.mark.parametrize("other_returns", [False, True])
@pytest.mark.parametrize("reason", ["stale", "damaged"])
def test_writes_that_were_on_one_disk_are_not_lost_silently(one, other, other_returns, reason):
    pair = Pair()
    pair.end(other)
    pair.settle(1)
    snapshot = deepcopy(pair[one].disk)
    pair.reachable = reason == "stale"
    version = pair.write(one, "/alone", within_s=1)
    pair.end(one)
    if reason == "damaged":
        pair.saved_marks[snapshot] = [(snapshot.copy, version)]
    pair.reachable = True
    pair.start(one, disk=snapshot)
    if other_returns:
        pair.start(other)
    pair.check_blocked(one, reason)
    pair[one].replica.force_writable(pair.now)
    assert pair.write(one, "/accepted") > version
    if not other_returns:
        pair.start(other)
    pair.check_ready("/accepted")


def test_the_number_of_replicas_changes_only_without_the_witness():
    pair = Pair()
    pair.listed = range(1, 4)
    pair.cut({1, 2, 3})
    pair.start(3, new_disks=True)
    pair.check_ready()
    assert len(pair[1].replica.state.copies) == 2
    with pytest.raises(FileError, match="witness"):
        pair[1].replica.submit(RemoveReplica(pair[2].disk.copy), pair.now, 1)
    pair.ident = b""
    pair.settle(2)
    assert len(pair[1].replica.state.copies) == 3


@pytest.mark.parametrize("observer", [1, 2, 3])
@pytest.mark.parametrize("enrolled_later", [False, True])
def test_only_the_replicas_of_the_voting_nodes_count(observer, enrolled_later):
    pair = Pair()
    if enrolled_later:
        pair.ident = pair.store = b""
    pair.listed = range(1, 4)
    pair.cut({1, 2, 3})
    pair.start(3, new_disks=True)
    pair.settle(2)
    pair.ident = b"w" * 16
    for member in pair.members.values():
        member.replica.set_listed(pair.listed, pair.now)
        member.replica.set_without_votes({observer}, pair.now)
        member.replica.ask_about_witness(pair.now)
    pair.settle(3)
    one, other = sorted({1, 2, 3} - {observer})
    assert sorted(replica.nodeid for replica in pair[one].replica.state.copies.values()) == [one, other]
    pair.end(one)
    pair.write(other, "/alone", within_s=0.3)


def test_the_vote_ends_with_the_witness():
    pair = Pair()
    pair.end(2)
    pair.write(1, "/alone")
    pair.ident = b""
    pair.check_blocked(1, "no_majority")


def test_the_witness_does_not_count_for_another_file_system():
    pair = Pair()
    pair.end(2)
    pair.store, pair.holder = b"x" * 16, 1
    pair.check_blocked(1, "no_majority")


@pytest.mark.parametrize("replied", [False, True])
def test_the_vote_is_not_used_once_the_daemon_may_release_it(replied):
    pair = Pair()
    pair.end(2)
    pair.write(1, "/alone")
    # The daemon still holds the vote when it replies.
    pair.reachable = False
    pair.start(2)
    pair[1].replica.ask_about_witness(pair.now)
    if not replied:
        pair[1].heard.clear()
    pair[2].disk_stands = True
    number = pair[1].put("/both")
    pair.settle(0.2)
    assert number not in pair[1].answers


def test_the_vote_is_kept_while_the_other_disk_lacks_the_last_write():
    pair = Pair()
    pair.end(2)
    pair.write(1, "/alone")
    pair.start(2)
    pair[2].disk_stands = True
    pair.write(1, "/last")
    pair.settle(1)
    assert pair.holder == 1


rolled_back = partial(test_writes_that_were_on_one_disk_are_not_lost_silently, 1, 2, True)
given_back = test_the_vote_is_not_used_once_the_daemon_may_release_it


@pytest.mark.parametrize(
    ("function", "old", "new", "test"),
    [
        (round_module._with_witness, "newest < floor", "False", partial(rolled_back, "stale")),
        (round_module._with_witness, "mark > newest", "False", partial(rolled_back, "damaged")),
        (
            round_module.decide,
            "next_epoch(floor, narrow=True)",
            "0",
            partial(test_a_replica_that_missed_writes_needs_a_takeover, 1, 2),
        ),
        (
            replica_set.next_change,
            "(WITNESSED_REPLICAS if",
            "(3 if",
            test_the_number_of_replicas_changes_only_without_the_witness,
        ),
        (
            WitnessVote.replied,
            " and reply.store == store",
            "",
            test_the_witness_does_not_count_for_another_file_system,
        ),
        (WitnessVote.replied, " and is_reserved", "", partial(given_back, True)),
        (WitnessVote.report, "view.floor, False", "view.floor, view.has_vote", partial(given_back, False)),
        (
            WitnessVote._assess,
            " <= min(saved, own.stored)",
            "",
            test_the_vote_is_kept_while_the_other_disk_lacks_the_last_write,
        ),
    ],
)
def test_planted_faults_are_found(function, old, new, test):
    """These rules matter after rollbacks, takeovers and narrow races, which the simulator does not generate."""
    with planted(Mutation("", function, old, new, ())), pytest.raises(AssertionError):
        test()


def play(seed):
    """Interleave writes and faults at random, and check each acknowledged write against both disks."""
    random, pair, writes = Random(seed), Pair(), []

    def acknowledged():
        answers = ((path, member.answers.get(number)) for member, number, path in writes)
        return {path: answer.version for path, answer in answers if answer is not None and not answer.code}

    for turn in range(80):
        nodeid, action = random.choice((1, 2)), random.randrange(14)
        if nodeid not in pair.members:
            pair.start(nodeid)
        elif action == 0:
            pair.end(nodeid)
        elif action == 1:
            pair.part(*random.choice(([{1}, {2}], [{1, 2}], [{1, 2}])))
        elif action == 2:
            pair.reachable = random.random() < 0.7
        elif action < 7:
            setattr(pair[nodeid], "stands" if action == 3 else "disk_stands", random.random() < 0.4)
        elif pair[nodeid].replica.reason in ("", "comparing"):
            writes.append((pair[nodeid], pair[nodeid].put(f"/{turn}"), f"/{turn}"))
        for _ in range(random.randrange(12)):
            pair.step()
        if random.random() < 0.5:
            pair.settle(random.choice((0.05, 0.5, 3)))
        may_continue = [disk for nodeid, disk in pair._disks.items() if pair.holder in (0, nodeid)]
        assert all(disk.version >= max(acknowledged().values(), default=0) for disk in may_continue)
    pair.reachable = True
    for member in pair.members.values():
        member.stands = member.disk_stands = False
    pair.part({1, 2})
    pair.start(*{1, 2} - pair.members.keys())
    pair.check_ready(*acknowledged())
    assert len(set(acknowledged().values())) == len(acknowledged())


@pytest.mark.parametrize("seed", range(20))
def test_no_acknowledged_write_is_lost(seed):
    play(seed)


def hello(witness):
    return Hello(bytes(8), 2, bytes(8), bytes(16), "n", True, b"", (), 0, b"", 0, 2, False, False, witness=witness)


@given(st.builds(WitnessView, st.binary(min_size=1), st.booleans(), st.integers(0, 2**63 - 1), st.booleans()))
def test_a_hello_carries_the_witness(witness):
    assert decode_message(encode_message(hello(witness))) == hello(witness)


@pytest.mark.parametrize("field", [1, [], [b"", True, 0, True], [b"w", True, -1, True], [b"w", 1, 0, True]])
def test_a_malformed_witness_in_a_hello_is_rejected(field):
    fields = msgpack.unpackb(encode_message(hello(WitnessView())))
    fields[8][-1]["witness"] = field
    with pytest.raises(BadPacket):
        decode_message(msgpack.packb(fields))
