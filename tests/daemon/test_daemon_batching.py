"""When messages do not wake the daemon."""

from math import inf

import pytest

from totemd.daemon.batching import BATCH_S, BATCHING_DURATION_S, Batching


class Machine:
    def __init__(self, *, can_choose=True):
        self.now, self.waited_s = 100.0, 50.0
        self.wakes = True
        self._can_choose = can_choose
        self.batching = Batching(lambda: self.waited_s, self._choose)

    def _choose(self, wakes):
        self.wakes = wakes or not self._can_choose
        return self._can_choose

    def run(self, seconds, *, waits, busy):
        for _ in range(round(seconds * 1000)):
            self.now += 0.001
            self.waited_s += 0.001 * waits
            self.batching.look(self.now, busy=busy)
            self.batching.all_read(self.now)
            # No message is left without either.
            assert self.batching.read_at == (inf if self.wakes else self.now + BATCH_S)
        return self.wakes


@pytest.mark.parametrize(("waits", "busy", "wakes"), [(0.5, True, False), (0.1, True, True), (0.9, False, True)])
def test_batching_needs_several_senders_and_cpu_contention(waits, busy, wakes):
    assert Machine().run(0.1, waits=waits, busy=busy) == wakes


def test_batching_stops_at_once_when_idle_and_later_without_contention():
    machine = Machine()
    assert not machine.run(0.1, waits=0.5, busy=True)
    assert machine.run(0.001, waits=0.5, busy=False)
    assert not machine.run(BATCHING_DURATION_S - 0.1, waits=0, busy=True)
    assert machine.run(0.2, waits=0, busy=True)


def test_no_batching_when_tokens_share_the_message_socket():
    assert Machine(can_choose=False).run(0.1, waits=0.5, busy=True)
