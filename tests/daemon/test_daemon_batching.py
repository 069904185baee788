"""When the daemon reads ring messages in batches: the policy, and the event loop's use of it."""

import select
from collections import deque
from math import inf
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.daemon.batching import (
    BATCH_BESIDE_TOKEN_S,
    BATCH_BYTES,
    BATCH_MIN_S,
    BATCH_S,
    BATCHING_DURATION_S,
    CONTENTION_NEGLIGIBLE,
    CONTENTION_THRESHOLD,
    IDLE_CPUS_MIN,
    IDLE_CPUS_TARGET,
    SAMPLE_DATAGRAMS,
    SAMPLE_INTERVAL_S,
    Batching,
)
from totemd.daemon.driver import Driver
from totemd.daemon.stalls import Stalls
from totemd.totem.membership.state import State
from totemd.totem.sequencing.state import Term
from worlds.node_world import World

pytestmark = pytest.mark.realtime

HIGH = (1 + CONTENTION_THRESHOLD) / 2
MODERATE = (CONTENTION_NEGLIGIBLE + CONTENTION_THRESHOLD) / 2
LOW = CONTENTION_NEGLIGIBLE / 2
SPARSE_GAP_S = BATCHING_DURATION_S / SAMPLE_DATAGRAMS
DENSE_GAP_S = min(SPARSE_GAP_S, BATCH_MIN_S) / 4.1
ROUNDING_S = 1e-9


class Host:
    """A virtual clock, the time spent waiting for a CPU, and the idle time of the CPUs."""

    def __init__(self):
        self.now, self._waited_s = 100.0, 50.0
        self.wakes = True
        self.samples = 0
        self.idle_cpus = self._idle_s = 0.0

    def idle_s(self):
        return self._idle_s

    def waited_s(self):
        self.samples += 1
        return self._waited_s

    def wake_for_messages(self, wakes):
        assert wakes != self.wakes, "a needless system call"
        self.wakes = wakes

    def advance_to(self, now, contention):
        self._waited_s += (now - self.now) * contention
        self._idle_s += (now - self.now) * self.idle_cpus
        self.now = now


class Reader(Host):
    def __init__(self):
        super().__init__()
        self.batching = Batching(self.waited_s, self.wake_for_messages, self.idle_s)

    def read(self, contention, after_s=1.01 * SAMPLE_INTERVAL_S, datagrams=SAMPLE_DATAGRAMS, size_bytes=1):
        """Record one read, and return the delay before the next; 0 if a message wakes the daemon."""
        self.advance_to(self.now + after_s, contention)
        self.batching.was_read(self.now, datagrams, size_bytes)
        assert self.wakes == (self.batching.read_at == inf)
        return 0 if self.wakes else round(self.batching.read_at - self.now, 9)

    def run(self, contention, **reads):
        return [self.read(contention, **reads) for _ in range(1000)]


@pytest.fixture
def contended():
    reader = Reader()
    assert reader.run(HIGH)[-1] == BATCH_S
    return reader


reads = st.tuples(
    st.floats(0, 1),
    st.floats(0, 2 * BATCHING_DURATION_S),
    st.integers(0, 4 * SAMPLE_DATAGRAMS),
    st.integers(0, 2 * BATCH_BYTES),
)


@given(st.lists(reads, min_size=5))
def test_the_delay_and_the_number_of_samples_are_bounded(history):
    reader = Reader()
    began = reader.now
    for read in history:
        delay_s = reader.read(*read)
        assert delay_s == 0 or BATCH_MIN_S <= delay_s <= BATCH_S
    assert reader.samples <= 1 + (reader.now - began + ROUNDING_S) / SAMPLE_INTERVAL_S
    assert reader.samples <= sum(read[2] for read in history) / SAMPLE_DATAGRAMS


@pytest.mark.parametrize("factor", [0, 0.5, 0.99, 1.01, 2])
def test_batching_starts_above_the_threshold(factor):
    assert any(Reader().run(factor * CONTENTION_THRESHOLD)) == (factor > 1)


@pytest.mark.parametrize(("contention", "idle_cpus"), [(LOW, 0), (HIGH, 1.1 * IDLE_CPUS_TARGET), (HIGH, 64)])
def test_the_interval_grows_during_a_cpu_shortage_and_then_shrinks_to_zero(contended, contention, idle_cpus):
    assert 0 < contended.read(LOW) < BATCH_S
    contended.idle_cpus = 0.9 * IDLE_CPUS_MIN
    growing = contended.run(MODERATE)
    contended.idle_cpus = idle_cpus
    shrinking = contended.run(contention)
    assert (growing, growing[-1]) == (sorted(growing), BATCH_S)
    assert (shrinking, shrinking[-1]) == (sorted(shrinking, reverse=True), 0)


@pytest.mark.parametrize("share", [0.25, 0.5, 0.75])
def test_daemons_on_one_host_settle_on_the_same_interval(contended, share):
    newcomer = Reader()
    assert 0 < [newcomer.read(HIGH) for _ in range(3)][-1] < BATCH_S
    contended.idle_cpus = newcomer.idle_cpus = IDLE_CPUS_TARGET - share * (IDLE_CPUS_TARGET - IDLE_CPUS_MIN)
    assert contended.run(MODERATE)[-1] == newcomer.run(MODERATE)[-1] == pytest.approx(share * BATCH_S)


@pytest.mark.parametrize("factor", [0.1, 0.9, 1.1, 10])
def test_sparse_messages_are_not_delayed(contended, factor):
    delays = contended.run(HIGH, after_s=factor * SPARSE_GAP_S, datagrams=1)
    assert set(delays[SAMPLE_DATAGRAMS:]) == {BATCH_S if factor < 1 else 0}


@pytest.mark.parametrize("size_bytes", [0, BATCH_BYTES])
def test_an_empty_or_large_batch_suspends_batching_for_one_read(contended, size_bytes):
    assert contended.read(HIGH, size_bytes=size_bytes) == 0
    assert contended.read(HIGH, size_bytes=BATCH_BYTES - 1) == BATCH_S


MESSAGES, TOKENS, CLIENT = 10, 11, 12


class Surroundings(Host):
    """The node, transport, epoll and clients of a real driver, in virtual time. The ring's state is real."""

    token_descriptor = TOKENS
    by_descriptor = (CLIENT,)
    busy = False
    listen_at = inf
    has_all_up_to = None

    def __init__(self, *, has_token_socket=True, contention=HIGH):
        super().__init__()
        world = World(2)
        world.start(1)
        world.start(2)
        assert world.run(10.0, world.settled)
        node = world.lives[2].node
        self.ring, self.api, self.core = node.ring, node.api, node.ring.core
        assert world.run(10.0, lambda: self.core.sequencing.term.sequencer == 1 and not self.core.sequencing.wanted)
        # The token is never late, unless a test changes this.
        self.core.sequencing.visited_at = inf
        self.has_token_socket, self.contention = has_token_socket, contention
        self.arrivals, self.events, self.deadline = deque(), [], inf
        self.delays, self.did = [], []
        native = SimpleNamespace(busy=False)
        self.driver = Driver(
            self,
            self,
            native,
            self,
            self,
            Stalls(print),
            lambda: self.now,
            busy_poll_s=0.0,
            waited_s=self.waited_s,
            idle_s=self.idle_s,
        )

    def stream(self):
        """Serve a dense stream of small messages, and return the longest time that one of them has waited."""
        self.delays.clear()
        duration_s = 60 * max(SAMPLE_INTERVAL_S, BATCH_BESIDE_TOKEN_S)
        self.arrivals += [self.now + DENSE_GAP_S * count for count in range(round(duration_s / DENSE_GAP_S))]
        self.driver.serve(self.arrivals[-1] - self.now + ROUNDING_S)
        assert not self.arrivals
        return max(self.delays)

    def fileno(self):
        return -1

    def poll(self, timeout_s, events_max):
        events, self.events = self.events, []
        message_at = self.arrivals[0] if self.wakes and self.arrivals else inf
        if not events:
            self.advance_to(max(self.now, min(message_at, self.now + timeout_s)), self.contention)
        return [(descriptor, select.EPOLLIN) for descriptor in events + [MESSAGES] * (message_at <= self.now)]

    def carries_messages(self, descriptor):
        return descriptor == MESSAGES

    def receive(self, has_all_up_to, *, tokens, data):
        datagrams = []
        while data and self.arrivals and self.arrivals[0] <= self.now:
            self.delays.append(self.now - self.arrivals.popleft())
            datagrams.append((b"message", ""))
        return datagrams + [(b"token", "")] * tokens, True

    def receive_datagrams(self, datagrams, now, *, exhausted):
        self.did += [data.decode() for data, _ in datagrams]

    def next_deadline(self):
        return self.deadline

    def handle_timer(self, now):
        self.did.append("timer")
        self.deadline = inf

    def ready(self, descriptor, events):
        self.did.append("client")

    def flush(self):
        pass


@pytest.mark.parametrize(
    ("has_token_socket", "contention", "delay_s"),
    [(False, LOW, 0), (True, LOW, 0), (False, HIGH, BATCH_S), (True, HIGH, BATCH_BESIDE_TOKEN_S)],
)
def test_the_driver_delays_messages_only_under_contention(has_token_socket, contention, delay_s):
    around = Surroundings(has_token_socket=has_token_socket, contention=contention)
    assert delay_s - DENSE_GAP_S <= around.stream() <= delay_s + ROUNDING_S


def test_the_driver_delays_nothing_while_a_cpu_is_idle():
    around = Surroundings()
    around.idle_cpus = 1
    assert around.stream() == 0


def test_the_driver_reads_the_last_message_and_then_stops_polling():
    around = Surroundings()
    around.stream()
    around.arrivals.append(around.now)
    around.driver.serve(3 * BATCH_BESIDE_TOKEN_S)
    assert around.delays[-1] == pytest.approx(BATCH_BESIDE_TOKEN_S)
    assert around.wakes


@pytest.mark.parametrize(("cause", "events"), [("token", [TOKENS]), ("client", [CLIENT]), ("timer", [])])
def test_every_wake_up_reads_the_delayed_messages(cause, events):
    around = Surroundings()
    around.stream()
    assert not around.wakes
    around.arrivals.append(around.now)
    around.did, around.events, around.deadline = [], events, inf if events else around.now
    around.driver.serve(0.0)
    assert around.did == ["message", cause]


@pytest.mark.parametrize("has_token_socket", [False, True])
@pytest.mark.parametrize(
    ("part", "field", "value", "concerns_only_the_token"),
    [
        ("membership", "state", State.GATHER, False),
        ("ordering", "waiting_trans_ack", True, True),
        ("sequencing", "capable", False, False),
        ("sequencing", "term", Term(1, 2, 0.0), True),
        ("sequencing", "visited_at", 0.0, True),
    ],
)
def test_batching_ends_at_once_if_it_would_delay_the_ring(
    has_token_socket, part, field, value, concerns_only_the_token
):
    around = Surroundings(has_token_socket=has_token_socket)
    assert around.stream()
    setattr(getattr(around.core, part), field, value)
    assert bool(around.stream()) == (has_token_socket and concerns_only_the_token)
