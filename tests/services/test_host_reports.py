"""The members' reports on their hosts, and the timing of slow operations."""

from functools import partial
from types import SimpleNamespace

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.alerts.policy import MEASURED_S
from totemd.errors import BadPacket
from totemd.ids import RingId
from totemd.measures import SLOW_COUNT, SLOW_S, SLOW_WINDOW_S, SlowOperations, reuse_s
from totemd.services.base import ServiceId
from totemd.services.host_reports import REPORT_BYTES_MAX, REUSE_S, HostReports
from totemd.services.questions.messages import REPLY_FUNCTION, Reply, encode
from totemd.services.questions.service import Questions
from totemd.services.questions.topics import HOST_REPORT
from totemd.totem.api import MembershipKind
from totemd.totem.capabilities import TOTEMD
from totemd.totem.records import MemberRecord, MemberRecords
from totemd.wire.service import decode_service_header
from worlds.service_cluster import FakeHost


class Ring:
    """The first `count` nodes make reports. The last node runs corosync."""

    def __init__(self, count=2):
        last = count + 1
        self.safe = 0
        self.sent, self.inspections, self.hung = [], [], set()
        self.hosts, self.nodes, self.services = {n: FakeHost(n) for n in range(1, last + 1)}, {}, {}
        records = MemberRecords()
        records.install({n: MemberRecord(frozenset([TOTEMD] * (n < last)), {}) for n in self.hosts})
        for n, host in self.hosts.items():
            host.syncing = False
            host.multicast = partial(self.multicast, n)
            questions = Questions(host, records)
            self.nodes[n] = HostReports(host, questions)
            self.nodes[n].inspect = lambda n=n: self.inspections.append(n)
            self.services[n] = {ServiceId.QUESTIONS: questions}
        self.services[last] = {}
        self.change(tuple(self.hosts))

    def multicast(self, sender, message, safe=False, needs_confirmation=True):
        self.sent.append((sender, message))
        self.safe += safe
        return True

    def change(self, members):
        self.members = members
        change = SimpleNamespace(members=members, kind=MembershipKind.REGULAR, ring=RingId(1, 4))
        for n in members:
            for service in self.services[n].values():
                service.membership_changed(change)
                service.retry_pending()
        self.deliver()

    def wait(self, seconds):
        for host in self.hosts.values():
            host.now += seconds

    def deliver(self, delay_s=0.0):
        count = 0
        while self.sent:
            self.wait(delay_s)
            batch, self.sent, self.inspections = self.sent, [], []
            count += len(batch)
            for sender, message in batch:
                for n in self.members:
                    header = decode_service_header(message)
                    if service := self.services[n].get(header.service):
                        service.receive(header.function, sender, message)
            for n in set(self.inspections) - self.hung:
                self.nodes[n].inspected({"cpus": n})
        return count

    def seen(self, field):
        return {each["nodeid"]: each[field] for each in self.nodes[1].results()}


def test_reports_are_made_only_on_request_and_reused():
    ring = Ring()
    assert ring.seen("host") == ring.seen("host") == {1: None, 2: None}
    assert ring.deliver() == 3
    assert [facts["cpus"] for facts in ring.seen("host").values()] == [1, 2]
    ring.nodes[2].results()
    ring.wait(REUSE_S)
    assert ring.deliver() == 0
    assert ring.seen("silent_s") == {1: 0, 2: 0}


def test_a_member_that_does_not_answer_is_silent_until_it_leaves():
    ring = Ring()
    ring.hung.add(2)
    for waited_s in range(0, 20, 5):
        ring.seen("host")
        ring.deliver()
        assert ring.seen("silent_s") == {1: None, 2: waited_s}
        ring.wait(5)
    ring.change((1, 3))
    assert list(ring.seen("host")) == [1]


@pytest.mark.parametrize("delay_s", [0.5, 1.5, 2.5])
def test_slow_deliveries_are_reported(delay_s):
    ring = Ring()
    for _ in range(SLOW_COUNT):
        ring.wait(REUSE_S)
        ring.seen("host")
        ring.deliver(delay_s)
    assert ring.seen("host")[1]["slow_messages_s"] == (delay_s if delay_s >= SLOW_S else 0)


@pytest.mark.parametrize("facts", [{"a": b"bytes"}, {1: 2}, [], {"a": "x" * REPORT_BYTES_MAX}])
def test_facts_must_be_a_small_json_object(facts):
    reply = encode(Reply((4, 1), HOST_REPORT, 1, msgpack.packb(facts), "", ""))
    with pytest.raises(BadPacket, match="host report"):
        Ring().services[1][ServiceId.QUESTIONS].receive(REPLY_FUNCTION, 2, reply)


@given(st.lists(st.sampled_from([0.001, 0.9, 1.5, 3.0]), max_size=15))
def test_operations_are_slow_only_repeatedly_and_recently(durations):
    operations, now = SlowOperations(), 0.0
    for number, duration_s in enumerate(durations, 1):
        # The others wait for the same stall.
        for other in range(5):
            operations.begin(10 * number + other, now)
        assert operations.timed == 10 * number
        operations.end(now := now + duration_s)
    assert (operations.slow_s(now) >= SLOW_S) == (sum(each >= SLOW_S for each in durations) >= SLOW_COUNT)
    assert operations.slow_s(now + SLOW_WINDOW_S + 1) == 0


def test_32_members_that_ask_at_once_report_once_and_few_ask_for_confirmations():
    ring = Ring(32)
    ring.safe = 0
    for nodeid in range(1, 33):
        ring.nodes[nodeid].results()
    assert ring.deliver() == 32 + 32
    assert ring.safe == 32 + 5
    assert set(ring.seen("silent_s").values()) == {None}
    assert not ring.services[1][ServiceId.QUESTIONS].waiting(HOST_REPORT)


def test_periodic_checks_on_32_members_share_few_reports_and_a_command_gets_new_ones():
    ring = Ring(32)
    sent = 0
    for second in range(28):
        ring.nodes[second + 1].results(routine=True)
        sent += ring.deliver()
        ring.wait(0.9)
    assert sent == 2 * 33
    ring.nodes[1].results()
    assert ring.deliver() == 33


def test_a_routine_report_is_too_short_lived_to_raise_an_alert_alone():
    assert reuse_s(REUSE_S, 32, routine=True) < MEASURED_S


def test_a_member_reports_again_after_its_report_was_dropped():
    ring = Ring()
    ring.hung.add(2)
    ring.seen("host")
    ring.deliver()
    ring.nodes[2].inspected({})
    ring.sent.clear()
    ring.hung.clear()
    ring.wait(REUSE_S)
    ring.seen("host")
    ring.deliver()
    assert ring.seen("silent_s") == {1: None, 2: None}
