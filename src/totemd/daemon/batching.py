"""Reads ring messages in batches when the host is short of CPU time, like a network card's interrupt moderation.

Waking the daemon costs several times as much as delivering a message. The daemon also has a higher scheduling priority
than its clients. Waking for every message would therefore starve the clients, and add far more latency than batching
does.

So after each small batch, the daemon leaves new messages in the socket for a few milliseconds. This delay grows while
the daemon has to wait for a CPU and no CPU is idle. Otherwise the delay shrinks to zero.
"""

from collections.abc import Callable
from math import inf
from typing import Final

BATCH_MIN_S: Final = 0.002
"""The shortest interval between batches of ring messages. A shorter one would save too little to pay for its timer."""
BATCH_S: Final = 0.012
"""The longest time that received ring messages may wait in the socket, if the token waits with them."""
BATCH_BESIDE_TOKEN_S: Final = 0.024
"""The same if the token has a socket of its own."""
BATCH_BYTES: Final = 16 * 1024
"""If one read from the ring sockets yields at least this many bytes, the daemon does not delay the next read.

A batch of this size already justifies the cost of waking up.
"""

SAMPLE_INTERVAL_S: Final = 0.03
"""Minimum seconds between two measurements of how long the daemon has had to wait for a CPU."""
SAMPLE_DATAGRAMS: Final = 16
"""Minimum number of received datagrams between two measurements of how long the daemon has waited for a CPU.

This limits the overhead, because each measurement reads two files in /proc.
"""
BATCHING_DURATION_S: Final = 0.05
"""The daemon stops reading in batches if fewer than SAMPLE_DATAGRAMS datagrams arrive in this many seconds.

At such a low rate, batching would save few wake-ups.
"""

CONTENTION_THRESHOLD: Final = 0.1
"""On a fully loaded host, the daemon starts to read in batches if it waits for a CPU this fraction of the time."""
CONTENTION_SEVERE: Final = 0.6
"""From this fraction on, batching starts with its longest interval."""
CONTENTION_NEGLIGIBLE: Final = 0.002
"""The fraction of time spent waiting for a CPU below which the daemon reduces its batching of messages.

This applies even on a fully loaded host.
"""
IDLE_CPUS_MIN: Final = 0.1
"""A host with fewer idle CPUs than this, on average, counts as fully loaded."""
IDLE_CPUS_TARGET: Final = 0.35
"""How many CPUs the daemon tries to leave idle, on average, by reading messages in batches.

The target is lowered as the delay between batches grows, down to IDLE_CPUS_MIN at the longest delay.
"""
ADJUSTMENT_GAIN: Final = 0.6
"""The gain of the feedback loop that adjusts the delay between batched socket reads.

After each measurement, the delay is multiplied by 1 + gain * (desired idle CPUs - measured idle CPUs).
"""


class Batching:
    """The policy that decides when the event loop reads ring messages in batches instead of waking up for each one."""

    def __init__(
        self,
        waited_s: Callable[[], float],
        wake_for_messages: Callable[[bool], object],
        idle_s: Callable[[], float] = float,
    ) -> None:
        """Set up the batching of incoming ring messages, which saves wake-ups on a busy host. It starts turned off.

        Two callbacks measure how busy the host is: `waited_s` returns this process's total wait for a CPU, and `idle_s`
        the total idle time of all CPUs. `wake_for_messages` sets whether each incoming message wakes the daemon.
        """
        self._waited_s = waited_s
        self._idle_s = idle_s
        self._wake_for_messages = wake_for_messages
        self._sampled_at = -inf
        self._waited_before_s = self._idle_before_s = 0.0
        self._datagrams = 0
        self._is_loaded = False
        self.longest_s = BATCH_S
        self._interval_s = 0.0
        self.read_at = inf
        """The time at which the next batch must be read from the sockets; inf while each message wakes the daemon."""

    def was_read(self, now: float, datagrams: int, size_bytes: int, *, may_delay: bool = True) -> None:
        """Record a read from the ring sockets, and decide whether to delay the next read to save CPU time.

        `datagrams` and `size_bytes` say how much was read. Pass `may_delay=False` to forbid a delay.
        """
        self._datagrams += datagrams
        elapsed_s = now - self._sampled_at
        is_sparse = elapsed_s * SAMPLE_DATAGRAMS > BATCHING_DURATION_S * max(SAMPLE_DATAGRAMS, self._datagrams)
        if self._datagrams >= SAMPLE_DATAGRAMS and elapsed_s >= SAMPLE_INTERVAL_S:
            waited_s, idle_s = self._waited_s(), self._idle_s()
            self._adapt((waited_s - self._waited_before_s) / elapsed_s, (idle_s - self._idle_before_s) / elapsed_s)
            self._sampled_at, self._waited_before_s, self._idle_before_s, self._datagrams = now, waited_s, idle_s, 0
        if is_sparse:
            self._interval_s = 0.0
        if may_delay and self._interval_s and 0 < size_bytes < BATCH_BYTES:
            if self.read_at == inf:
                self._wake_for_messages(False)
            self.read_at = now + self._interval_s
        else:
            self.wake_for_next()

    @property
    def is_wanted(self) -> bool:
        """Whether the host is currently so short of CPU time that messages should be read in batches."""
        return self._interval_s > 0

    def wake_for_next(self) -> None:
        """Stop delaying socket reads, so that the next ring message wakes the daemon at once."""
        if self.read_at != inf:
            self._wake_for_messages(True)
            self.read_at = inf

    def _adapt(self, contention: float, idle_cpus: float) -> None:
        if contention < CONTENTION_NEGLIGIBLE:
            idle_cpus = max(idle_cpus, 2 * IDLE_CPUS_TARGET)
        target = IDLE_CPUS_TARGET - (IDLE_CPUS_TARGET - IDLE_CPUS_MIN) * self._interval_s / self.longest_s
        interval_s = self._interval_s * (1 + ADJUSTMENT_GAIN * (target - idle_cpus))
        was_loaded, self._is_loaded = self._is_loaded, contention > CONTENTION_THRESHOLD and idle_cpus < IDLE_CPUS_MIN
        # The idle time is too coarse to tell from one sample that a busy host is fully loaded.
        if self._is_loaded and (was_loaded or contention >= CONTENTION_SEVERE):
            # A slow start would leave the clients a backlog that takes seconds to drain.
            interval_s = max(interval_s, 2 * BATCH_MIN_S, self.longest_s * (contention / CONTENTION_SEVERE) ** 2)
        self._interval_s = min(self.longest_s, interval_s) if interval_s >= BATCH_MIN_S else 0.0
