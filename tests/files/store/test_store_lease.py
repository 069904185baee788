"""When the store asks its daemon about the lease, and how long it trusts the reply."""

from math import inf
from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from totemd.files.store.reads import freshness
from totemd.files.store.reads.freshness import TRUST_S, WAIT_S, Freshness


class FakeDaemon:
    """A daemon whose lease ends at `lease_until`. Its replies take `delay_s`."""

    def __init__(self):
        self.welcome = SimpleNamespace(version="0.7.0")
        self.lease_until = inf
        self.delay_s = 0.0
        self.questions = 0
        self.is_readable = False

    def has_input(self):
        return self.is_readable

    async def ask(self, request):
        self.questions += 1
        left_s = max(0.0, min(request.arguments["timeout_ms"] / 1000, self.lease_until - trio.current_time()))
        await trio.sleep(self.delay_s)
        return left_s


@pytest.fixture
def run(monkeypatch):
    monkeypatch.setattr(freshness, "clock", trio.current_time)

    async def main(test):
        gate, daemon = Freshness(), FakeDaemon()
        gate.replica = SimpleNamespace(reason="", quorate=True, is_up_to_date=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(gate.run, daemon)
            await test(gate, daemon)
            nursery.cancel_scope.cancel()

    return lambda test: trio.run(main, test, clock=MockClock(autojump_threshold=0))


async def read(gate):
    return "" if gate.is_certain(needs_replica=True) else await gate.obstacle(needs_replica=True)


def test_only_reads_cause_questions_and_they_share_a_reply(run):
    async def test(gate, daemon):
        await trio.sleep(100)
        assert daemon.questions == 0
        assert [await read(gate), await read(gate), daemon.questions] == ["", "", 1]
        await trio.sleep(TRUST_S)
        assert (await read(gate), daemon.questions) == ("", 2)

    run(test)


@pytest.mark.parametrize("delay_s", [0.0, 0.2])
def test_the_lease_counts_from_the_question(run, delay_s):
    async def test(gate, daemon):
        daemon.lease_until, daemon.delay_s = 0.25, delay_s
        assert await read(gate) == ""
        await trio.sleep_until(0.25)
        assert await read(gate) == "no_quorum"

    run(test)


def test_unread_input_ends_the_trust(run):
    async def test(gate, daemon):
        assert await read(gate) == ""
        daemon.lease_until, daemon.is_readable = 0.0, True
        assert await read(gate) == "no_quorum"

    run(test)


def test_only_the_first_read_waits_for_a_frozen_daemon(run):
    async def test(gate, daemon):
        daemon.delay_s = 100
        assert [await read(gate), await read(gate), trio.current_time()] == ["unconfirmed", "unconfirmed", WAIT_S]
        daemon.delay_s = 0
        await trio.sleep(100)
        assert await read(gate) == ""

    run(test)


def test_a_read_waits_for_a_replica_that_catches_up(run):
    async def catch_up(gate):
        await trio.sleep(1)
        gate.replica.is_up_to_date = True
        gate.review()

    async def test(gate, daemon):
        gate.replica.is_up_to_date = False
        assert [await read(gate), await read(gate), trio.current_time()] == ["behind", "behind", WAIT_S]
        assert await gate.obstacle(needs_replica=False) == ""
        await catch_up(gate)
        gate.replica.is_up_to_date = False
        async with trio.open_nursery() as nursery:
            nursery.start_soon(catch_up, gate)
            assert (await read(gate), trio.current_time()) == ("", WAIT_S + 2)

    run(test)


def test_a_read_goes_by_the_events_while_it_still_trusts_a_reply(run):
    async def test(gate, daemon):
        assert await read(gate) == ""
        gate.replica.quorate = False
        assert await read(gate) == "no_quorum"

    run(test)
