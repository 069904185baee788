"""Fencing tokens through sequences of disasters, and the epochs that make room for them."""

from copy import deepcopy
from random import Random

import pytest
from replica_group import Group
from test_files_witness import Pair

from totemd.files.core.errors import FileError
from totemd.files.core.operations import Acquire, Change, Release, Renew
from totemd.files.core.round import OVERRIDABLE
from totemd.files.core.steps import Put
from totemd.wire.epochs import (
    BLOCK,
    EPOCH_MAX,
    EXACT_MAX,
    NARROW,
    epoch_end,
    epoch_of,
    is_narrow,
    next_epoch,
    takeover_floor,
)

YEAR_S = 365 * 86_400
START_S = 1_800_000_000


class Forced(Group):
    """Three nodes whose operator has forced quorum."""

    def _is_quorate(self, part):
        return True


def done(group, nodeid, operation):
    number = group[nodeid].replica.submit(operation, group.now, 10.0)
    group.settle(0.3)
    return group[nodeid].answers[number]


def begin_round_above(group, version):
    member = next(iter(group.members.values()))
    member.replica._promised = version
    member.replica._request_round()
    group.settle(1)


class Decades:
    """A cluster and its successors. `tokens` has every token that any of them has issued, in order."""

    def __init__(self, seed):
        self.random = Random(seed)
        self.kind = self.random.choice((Forced, Pair))
        self.tokens, self.backups = [], []
        self.found(START_S)
        self.work()

    def found(self, wall_s):
        self.group, self.snapshots = self.kind(), []
        self.group.wall_s = wall_s
        self.group.settle(1)

    def lock(self):
        nodeid = self.random.choice(sorted(self.group.members))
        self.tokens.append(done(self.group, nodeid, Acquire("l", 1, 1000)).token)
        done(self.group, nodeid, Release("l", self.tokens[-1]))

    def work(self):
        """Run for seconds or months, with up to one round per second. Then take a backup, and copy the disks."""
        group, seconds = self.group, self.random.choice((5, 60, 3600, 86_400, YEAR_S // 4))
        self.lock()
        group.wall_s += seconds
        version = max(member.replica.state.version for member in group.members.values())
        version += int(seconds * self.random.choice((0, 0.01, 1))) * NARROW
        begin_round_above(group, version if is_narrow(version) else version + BLOCK // 16)
        self.lock()
        self.backups.append((self.tokens[-1], round((group.wall_s + group.now) * 1e9)))
        if len(group.members) == len(group.listed):
            self.snapshots.append(
                {nodeid: deepcopy((one.disk, one.replica.marks.items())) for nodeid, one in group.members.items()}
            )

    def lose_all_but_a_stale_node(self):
        group = self.group
        survivor = self.random.choice(group.listed)
        others = [nodeid for nodeid in group.listed if nodeid != survivor]
        group.end(survivor)
        group.settle(1)
        self.work()
        group.end(*others)
        group.start(survivor)
        group.settle(3)
        if self.kind is Pair:
            group.holder = survivor
            group.floor = takeover_floor(group.floor, round((group.wall_s + group.now) * 1e9))
        else:
            group[survivor].replica.force_writable(group.now)
        group.settle(1)
        self.lock()
        group.start(*others, new_disks=self.random.random() < 0.5)

    def roll_back(self):
        group, last = self.group, self.random.randrange(len(self.snapshots))
        group.end(*group.listed)
        for nodeid in group.listed:
            # The copies were not all taken at the same time.
            disk, marks = deepcopy(self.snapshots[self.random.randint(max(0, last - 1), last)][nodeid])
            group.saved_marks[disk] = marks
            group.start(nodeid, disk=disk)
        group.settle(3)
        replica = group[self.random.choice(group.listed)].replica
        if replica.reason in OVERRIDABLE:
            replica.force_writable(group.now)
        else:
            replica.continue_above(0, 0, group.now)

    def restore(self):
        self.found(self.group.wall_s + self.group.now)
        self.group[1].replica.continue_above(*self.random.choice(self.backups), self.group.now)

    def disaster(self):
        self.random.choice((self.lose_all_but_a_stale_node, self.roll_back, self.restore))()
        self.group.settle(5)
        self.group.check_alike(*self.group.listed)
        self.work()


@pytest.mark.parametrize("seed", range(6))
def test_tokens_rise_through_any_disasters_and_stay_exact(seed):
    """FIL-33, FIL-24."""
    decades = Decades(seed)
    for _ in range(8):
        decades.disaster()
    assert decades.tokens == sorted(set(decades.tokens))
    assert 0 < decades.tokens[0] < decades.tokens[-1] < EXACT_MAX


@pytest.mark.parametrize("is_catching_up", [False, True])
def test_a_full_epoch_is_followed_by_the_next_and_no_write_notices(is_catching_up):
    """FIL-32."""
    group = Group()
    group.settle(1)
    if is_catching_up:
        group.end(3)
        done(group, 1, Change((Put("/missed", b""),)))
        group.start(3)
        while not group[1].replica.transfers.source:
            group.step()
    epoch = epoch_of(group[1].replica.state.version)
    # Rejected changes take their versions too, and are quick.
    filler = Change((Put("/no/such", b""),) * 1000)
    for member in group.members.values():
        apply = member.replica.state.apply

        def apply_and_fill(*arguments, apply=apply, state=member.replica.state):
            state.version += NARROW - 10_000 if state.version == epoch else 0
            return apply(*arguments)

        member.replica.state.apply = apply_and_fill
    if not is_catching_up:
        assert group[1].replica.state.version == epoch
    writes = []
    for index in range(12):
        member = group[1 + index % 2]
        member.replica.submit(filler, group.now, 10.0)
        writes.append((member, member.put(f"/{index}")))
    group.settle(0.5)
    group.check_alike(1, 2, 3)
    outcomes = [member.answers[number] for member, number in writes]
    assert {outcome.code for outcome in outcomes} == {""}
    assert len({outcome.version for outcome in outcomes}) == len(writes)
    epochs = sorted(epoch_of(outcome.version) for outcome in outcomes)
    assert epochs[0] == epoch < epochs[-1] <= epoch + 2 * NARROW


@pytest.mark.parametrize("narrow", [False, True])
def test_writes_that_a_replica_made_alone_are_recognized_after_either_kind_of_epoch(narrow):
    """FIL-32. The stored data of old releases is in a wide epoch."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("totemd.files.core.round.next_epoch", lambda version, **_: next_epoch(version, narrow=narrow))
        group = Group()
        group.settle(1)
    assert is_narrow(group[3].replica.state.version) == narrow
    versions = []
    for index in range(3):
        versions.append(done(group, 1, Change((Put("/shared", b"%d" % index),))).version)
        group.cut({1, 2}, {3})
        group[3].put(f"/alone{index}")
        group.settle()
        group.part({1, 2}, {3})
        group.settle(1)
        done(group, 1, Change((Put("/shared", b"later"),)))
        group.part({1, 2, 3})
        group.settle(1)
        assert is_narrow(group[3].replica.state.version)
        assert group[3].aside == [f"/alone{earlier}" for earlier in range(index + 1)]
    assert versions == sorted(set(versions))


def test_a_lock_gets_its_whole_lease_after_a_recovery():
    """FIL-33: the lost replicas renewed it after the survivor had begun to count down."""
    group = Forced()
    group.settle(1)
    token = done(group, 1, Acquire("l", 1, 20_000)).token
    group.end(1)
    group.settle(1)
    group.part({1, 2}, {3})
    group.start(1)
    for _ in range(6):
        group.settle(5)
        assert done(group, 1, Renew("l", token)).token == token
    group.end(1, 2)
    group.settle()
    group[3].replica.force_writable(group.now)
    group.settle(20)
    assert group[3].replica.state.locks.get("l").token == token
    group.settle(1)
    assert group[3].replica.state.locks.get("l") is None


@pytest.mark.parametrize("absent", [(), (1,)])
def test_the_text_says_whether_starting_a_node_can_help(absent):
    group = Group()
    group.settle(1)
    copies = {nodeid: deepcopy(group[nodeid].disk) for nodeid in group.listed}
    done(group, 1, Change((Put("/lost", b""),)))
    group.settle(1)
    marks = group[2].replica.marks.items(), group[3].replica.marks.items()
    group.end(1, 2, 3)
    for nodeid in set(group.listed).difference(absent):
        group.saved_marks[copies[nodeid]] = marks[nodeid % 2]
        group.start(nodeid, disk=copies[nodeid])
    group.settle(1)
    with pytest.raises(FileError, match="totemctl why" if absent else "totemctl cluster recover") as caught:
        group[2].put("/refused")
    assert group[2].replica.reason == "damaged"
    assert ("Start the missing nodes" if absent else "all replicas are present") in str(caught.value)
    group[2].replica.force_writable(group.now)
    group.settle(1)
    group.check_alike(*group.members)


def test_the_end_of_the_numbers_is_announced_and_never_passed():
    """FIL-34."""
    group = Group()
    group.settle(1)
    for version, text in ((EXACT_MAX - 10 * BLOCK, "are approaching 2^53"), (EXACT_MAX, "have passed 2^53")):
        begin_round_above(group, version)
        assert text in group[2].replica.notes.log[-1].text
        assert done(group, 1, Acquire(text, 1, 1000)).token >= epoch_end(version)
    begin_round_above(group, EPOCH_MAX)
    assert {member.replica.reason for member in group.members.values()} == {"exhausted"}


def test_a_takeover_at_a_released_witness_is_followed_and_later_recoveries_use_the_clock():
    """FIL-33."""
    decades = next(one for one in map(Decades, range(10)) if one.kind is Pair)
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(globals(), "takeover_floor", lambda floor, _: (floor | BLOCK - 1) + 100_000 * BLOCK)
        decades.lose_all_but_a_stale_node()
    decades.group.settle(5)
    decades.backups, decades.snapshots = [], []
    decades.work()
    for _ in range(4):
        decades.disaster()
    assert decades.tokens == sorted(set(decades.tokens))
