"""FIL-42, FIL-43: many stores do not all answer each other, and promise the same as a few."""

from collections import Counter, deque
from math import inf

import pytest
from replica_group import Group

from markers import slow
from totemd.files.core.messages import Begin, Promises, RoundRequest, Standing, Summary
from totemd.files.core.operations import Acquire
from totemd.files.core.pending import SLOW_S
from totemd.files.core.reads.committed import LOCKS
from totemd.files.core.round_starts import DELIVERIES_AWAITED, DELIVERY_MAX_S, RingDelay


class Counted(Group):
    """Loses only the whispers of the nodes in `muted`."""

    def __init__(self, count):
        self.muted = set()
        super().__init__(count)
        self.settle(3)
        self.order.clear()
        self.whispers = 0

    def whisper(self, sender, whisper):
        self.whispers += 1
        if sender.nodeid not in self.muted and whisper.member[0] in self.members:
            self[whisper.member[0]].heard.append(("whispered", sender.me, whisper.data))

    def kinds(self):
        return Counter(type(message).__name__ for _, message in self.order)

    def run_in_turns(self, period_s, periods):
        """Give each store the CPU only once per period."""
        for _ in range(periods):
            for member in self.members.values():
                self.now += period_s / len(self.members)
                while member.step():
                    pass

    def slow_nodes(self):
        return {member[0] for summary in self.said(Summary) for member in summary.slow}


@pytest.mark.parametrize("count", [5, 16])
def test_one_write_takes_three_multicasts_and_no_timer(count):
    group = Counted(count)
    ticket = group[3].put("/a")
    group.settle()
    version = group[3].answers[ticket].version
    group.settle(30)
    assert group.kinds() == {"Submitted": 1, "CommitPoint": 1, "Summary": 1}
    assert group.whispers == count - 1
    for member in group.members.values():
        others = [other for other in group.members.values() if other is not member]
        assert {member.replica.marks.of(other.disk.copy) for other in others} == {version}


@pytest.mark.parametrize("period_s", [0.01, 0.3, 1.5])
def test_all_write_at_once_with_few_answers_however_late_they_are(period_s):
    count = 16
    group = Counted(count)
    tickets = {nodeid: group[nodeid].put(f"/{nodeid}", timeout_s=60) for nodeid in group.listed}
    group.run_in_turns(period_s, 12)
    assert all(group[nodeid].answers[ticket].code == "" for nodeid, ticket in tickets.items())
    group.settle(10)
    assert len(group.order) <= 2 * count, group.kinds()
    assert group.whispers <= 5 * count


@pytest.mark.parametrize("count", [5, 6])
def test_no_write_is_acknowledged_or_shown_before_a_majority_has_stored_it(count):
    group = Counted(count)
    before = group[1].replica.committed
    for nodeid in group.listed[count // 2 :]:
        group[nodeid].disk_stands = True
    group[1].put("/a")
    group[2].put("/b")
    group.settle(3)
    assert group[1].answers == group[2].answers == {}
    assert {member.replica.committed for member in group.members.values()} == {before}
    group[count].disk_stands = False
    group.settle()
    assert [outcome.code for nodeid in (1, 2) for outcome in group[nodeid].answers.values()] == ["", ""]
    assert not group.slow_nodes()


@pytest.mark.parametrize("stalled", [1, 2, 5])
@pytest.mark.parametrize("muted", [set(), {1, 2, 3, 4, 5}])
def test_a_write_waits_a_second_for_a_stalled_store_even_the_collector_and_skips_no_other(stalled, muted):
    group = Counted(5)
    for _ in range(2):
        group.muted = set()
        group[1].put("/collects")
        group.settle()
        group.muted = muted
        group[stalled].stands = True
        ticket = group[3].put("/a")
        group.settle(0.95 * SLOW_S)
        assert ticket not in group[3].answers
        group.settle(0.35 * SLOW_S)
        assert group[3].answers[ticket].code == ""
        assert group.slow_nodes() == {stalled}
        group[stalled].stands = False
        group.settle(5)


@pytest.mark.parametrize("reader", [1, 4], ids=["collector", "bystander"])
def test_a_read_waits_for_a_change_that_its_store_has_reported(reader):
    group = Counted(5)
    for member in group.members.values():
        member.disk_stands = True
    group[1].put("/collects")
    group[2].replica.submit(Acquire("lock", 1, 60_000), group.now, 10)
    group.settle(0.3)
    assert group[reader].replica.read(LOCKS, group.now) != 0


def test_readers_on_all_nodes_wait_for_a_late_commit_without_polls():
    group = Counted(16)
    for member in group.members.values():
        member.disk_stands = True
    group[1].replica.submit(Acquire("lock", 1, 60_000), group.now, 10)
    group.settle(0.05)
    group.whispers = 0
    reads = {nodeid: group[nodeid].replica.read(LOCKS, group.now) for nodeid in group.listed[1:]}
    group.settle(0.3)
    assert group.whispers == 0
    group.settle(0.1)
    assert all(group[nodeid].ready == {number: ""} for nodeid, number in reads.items())


def test_rounds_writes_and_consistent_reads_work_without_whispers():
    group = Counted(5)
    group.muted = set(group.listed)
    group.part(group.listed)
    ticket = group[2].put("/a")
    group.settle(1)
    assert group[2].answers[ticket].code == ""
    reads = {nodeid: group[nodeid].replica.read(LOCKS, group.now, 10) for nodeid in group.listed}
    group.settle(2)
    assert all(group[nodeid].ready == {number: ""} for nodeid, number in reads.items())
    assert not group.slow_nodes()


def test_a_round_opens_with_one_message_once_a_majority_has_promised():
    group = Counted(6)
    for nodeid in (4, 5, 6):
        group[nodeid].disk_stands = True
    group.part(group.listed)
    group.settle()
    assert not group.writable
    group[5].disk_stands = False
    group.settle()
    assert group.writable == set(group.listed)
    assert [[member[0] for member in message.members] for message in group.said(Promises)] == [[1, 2, 3, 5]]
    assert group.kinds() == {"Begin": 1, "Hello": 6, "LogDigest": 6, "Promises": 1, "Summary": 1}


def test_stores_that_start_in_a_wave_share_rounds_but_a_loss_does_not_wait():
    group = Counted(12)
    group.end(*group.listed[4:])
    group.settle(3)
    group.order.clear()
    for nodeid in group.listed[4:]:
        group.start(nodeid)
        group.settle(0.03)
    group.settle(0.4)
    group.check_alike(*group.listed)
    assert len(group.said(Begin)) <= 4
    group.end(12)
    group.settle()
    group.check_alike(*group.listed[:-1])


def test_a_summary_of_other_members_is_refused():
    group = Counted(5)
    group.part(group.listed)
    group.settle()
    group.say(1, Summary(group.said(Begin)[-1].round, group[1].me, 0, 0, (Standing(1, 1),), ()))
    group.settle()
    assert group.refused == 5


def longest_write_s(group, writers, seconds):
    """Write without a pause, so that no summary finds the stores idle."""
    submitted_at = {}
    longest_s = 0
    until = group.now + seconds
    while group.now < until:
        for member in writers:
            submitted_at[member, member.put("/a")] = group.now
            while member.outbox:
                member.step()
        group.run_in_turns(0.05, 1)
        ages = [group.now - at for (member, ticket), at in submitted_at.items() if ticket not in member.answers]
        longest_s = max([longest_s, *ages])
    return longest_s


def test_a_stalled_collector_delays_busy_stores_no_longer_than_the_one_before():
    group = Counted(5)
    writers = [group[4], group[5]]
    group[1].put("/collects")
    group[1].step()
    for nodeid in (1, 2, 3):
        longest_write_s(group, writers, 0.5)
        assert group.said(Summary)[-1].collector == group[nodeid].me
        group[nodeid].stands = True
        assert longest_write_s(group, writers, 1.6) < 1.3 * SLOW_S
        group[nodeid].stands = False


@pytest.mark.parametrize("hung", [1, 2], ids=["collector", "writer"])
def test_one_hung_disk_delays_no_write(hung):
    group = Counted(5)
    group[hung].disk_stands = True
    tickets = {nodeid: group[nodeid].put(f"/{nodeid}") for nodeid in (1, 2)}
    group.settle(0.05)
    assert all(group[nodeid].answers[ticket].code == "" for nodeid, ticket in tickets.items())


class Sluggish(Group):
    """The ring delivers a multicast after `delay_s`, and at most `rate` of them a second."""

    def __init__(self, count):
        self.delay_s = 0.0
        self.rate = inf
        self.queue = deque()
        super().__init__(count)
        self.run(3)

    def multicast(self, sender, data):
        free_at = self.queue[-1][0] if self.queue else self.now
        self.queue.append((max(self.now + self.delay_s, free_at + 1 / self.rate), sender, data))

    def run(self, seconds):
        for _ in range(round(seconds * 10)):
            while self.queue and self.queue[0][0] <= self.now:
                _, sender, data = self.queue.popleft()
                super().multicast(sender, data)
            self.settle(0.1)


@pytest.mark.parametrize("stalled", [None, 1, 3])
@pytest.mark.parametrize(
    ("count", "delay_s", "rate"),
    [(3, 1.3, 100), (4, 3.0, 100), (8, 0.1, 5), *slow((16, 0.7, 12), (32, 0.2, 25), (32, 2.5, 40))],
)
def test_a_round_opens_in_a_slow_ring(count, delay_s, rate, stalled):
    group = Sluggish(count)
    group.delay_s = delay_s
    group.rate = rate
    if stalled:
        group[stalled].stands = True
    group.part(group.listed)
    group.run(30 * (delay_s + count / rate))
    group.order.clear()
    group.run(10)
    assert not group.said(Begin)
    group.check_alike(*(set(group.listed) - {stalled}))


def test_late_stores_return_together():
    group = Counted(12)
    late = [group[nodeid] for nodeid in range(8, 13)]
    for member in late:
        member.stands = True
    group.part(group.listed)
    group.settle(3)
    group.order.clear()
    for member in late:
        member.stands = False
    group.settle(3)
    group.check_alike(*group.listed)
    assert len(group.said(Begin)) <= 3


def test_a_store_that_asks_to_return_and_stalls_is_excluded_again():
    group = Counted(3)
    group[3].stands = True
    group.part(group.listed)
    group.settle(3)
    group.say(3, RoundRequest())
    group.settle(3)
    assert group.writable >= {1, 2}


def test_requests_of_others_do_not_prolong_the_wait_for_a_silent_coordinator():
    group = Counted(3)
    group[1].stands = True
    group.part(group.listed)
    for _ in range(8):
        group.say(3, RoundRequest())
        group.settle(0.5)
    assert group.writable >= {2, 3}


def test_a_store_excludes_no_other_while_its_own_hello_is_under_way():
    group = Sluggish(3)
    group.part(group.listed)
    group.settle()
    group.delay_s = 4.0
    group.order.clear()
    group.run(12)
    assert [begin.without for begin in group.said(Begin)] == [()]


def test_a_very_late_message_prolongs_the_wait_only_up_to_a_limit():
    delay = RingDelay()
    delay.sent(0.0)
    assert not delay.is_waiting(600.0)
    delay.delivered(600.0)
    assert delay.allowance_s == DELIVERIES_AWAITED * DELIVERY_MAX_S
