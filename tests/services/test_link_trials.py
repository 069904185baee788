"""The link trial service: one trial at a time, identical on all members, and malicious input is rejected."""

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.errors import BadPacket
from totemd.managed.link_trial import Trial, TrialResult
from totemd.services.link_trials import Function, LinkTrials
from totemd.wire.service import SERVICE_HEADER_SIZE

ADDRESSES = {1: "198.51.100.1", 2: "198.51.100.2"}
FIRST, SECOND = Trial(b"a" * 16, 1, ADDRESSES), Trial(b"b" * 16, 2, ADDRESSES)


class Ring:
    """Two members with totally ordered messages."""

    def __init__(self):
        self.sync_in_progress = False
        self.waiting = []
        self.members = {nodeid: LinkTrials(self.host(nodeid)) for nodeid in ADDRESSES}
        self.seen = []
        self.members[2].on_change = self.seen.append

    def host(self, nodeid):
        ring = self

        class Host:
            sync_in_progress = property(lambda self: ring.sync_in_progress)

            def multicast(self, message):
                ring.waiting.append((nodeid, message))
                return True

        return Host()

    def deliver(self):
        while self.waiting:
            sender, message = self.waiting.pop(0)
            for member in self.members.values():
                member.receive(message[0], sender, message)


def test_trial_lifecycle():
    ring = Ring()
    one, two = ring.members.values()
    one.begin(FIRST)
    two.begin(SECOND)
    ring.deliver()
    assert one.trial == two.trial == FIRST
    two.tell(SECOND, TrialResult())
    two.tell(FIRST, TrialResult(frozenset({1}), frozenset()))
    one.tell(FIRST, TrialResult(problem="x" * 9999))
    ring.deliver()
    assert one.heard == two.heard == {1: TrialResult(problem="x" * 500), 2: TrialResult(frozenset({1}), frozenset())}
    two.end(SECOND)
    ring.deliver()
    assert one.trial == FIRST
    one.end(FIRST)
    ring.deliver()
    assert (one.trial, one.heard) == (two.trial, two.heard) == (None, {})
    assert ring.seen == [FIRST, None]


def test_a_membership_change_ends_the_trial():
    ring = Ring()
    one, two = ring.members.values()
    one.begin(FIRST)
    ring.deliver()
    ring.sync_in_progress = True
    two.tell(FIRST, TrialResult())
    two.membership_changed(None)
    ring.sync_in_progress = False
    assert two.retry_pending()
    assert ring.waiting == []
    assert ring.seen == [FIRST, None]


@pytest.mark.parametrize(
    ("function", "fields"),
    [
        (Function.BEGIN, [b"short", 1, ADDRESSES]),
        (Function.BEGIN, [b"a" * 16, -1, ADDRESSES]),
        (Function.BEGIN, [b"a" * 16, 8, ADDRESSES]),
        (Function.BEGIN, [b"a" * 16, 1, {1: "hake"}]),
        (Function.BEGIN, [b"a" * 16, 1, {1: 7}]),
        (Function.BEGIN, [b"a" * 16, 1, {"1": "198.51.100.1"}]),
        (Function.BEGIN, [b"a" * 16, 1, dict.fromkeys(range(1, 500), "198.51.100.1")]),
        (Function.BEGIN, [b"a" * 16]),
        (Function.BEGIN, 5),
        (Function.HEARD, [FIRST.ident, [0], [], ""]),
        (Function.HEARD, [FIRST.ident, "12", [], ""]),
        (7, [FIRST.ident]),
    ],
)
def test_invalid_messages_are_rejected(function, fields):
    service = LinkTrials(None)
    service.trial = FIRST if function is Function.HEARD else None
    with pytest.raises(BadPacket):
        service.receive(function, 2, bytes(SERVICE_HEADER_SIZE) + msgpack.packb(fields))
    assert service.heard == {}


@given(st.sampled_from(Function), st.binary(max_size=100))
def test_arbitrary_bytes_are_rejected(function, data):
    service = LinkTrials(None)
    with pytest.raises(BadPacket):
        service.receive(function, 2, bytes(SERVICE_HEADER_SIZE) + data)
