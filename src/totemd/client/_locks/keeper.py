"""The thread that sends all lock requests of one client, over a connection of their own.

Reads, writes and events therefore never delay a renewal. The thread ends when it has had no work for a while.
"""

import atexit
import os
import select
import signal
import threading
from collections.abc import Callable, Generator
from contextlib import suppress
from copy import copy
from math import inf
from typing import Any, Final, TypeAlias
from weakref import WeakSet

from totemd.client._blocking_connection import BlockingConnection, Open
from totemd.client.errors import ConnectionLost, TotemdClientError
from totemd.client.requests import Request
from totemd.client.sockets import reset_after_fork, this_process
from totemd.host.clock import clock
from totemd.host.wakeup import Wakeup
from totemd.record import record

IDLE_S: Final = 2.0
"""How long the thread and its connection wait for the next lock."""

AHEAD_MAX: Final = 16
"""Once so many requests are unanswered, acquisitions use a second connection, so that renewals overtake a burst."""

# The clock of `poll` stops while the host is suspended, and that of the leases does not.
POLL_MAX_S: Final = 1.0


@record
class Send:
    """A step that sends a request, and results in the reply."""

    request: Request[Any]
    timeout_s: float
    via: BlockingConnection | None = None
    """The connection to use, for as long as it lasts."""


class Connect:
    """A step that results in a connection for an acquisition."""


class Stopped(Exception):
    """Thrown into a job, once, when it is told to stop."""


Step: TypeAlias = Send | Connect | float
"""What a job yields. A number is a pause in seconds. A step that fails raises its error inside the job."""


class Job:
    """A generator of steps that runs in a keeper's thread, and that other threads can wait for."""

    def __init__(self, steps: Generator[Step, Any, None]) -> None:
        self.is_done = False
        self.error: Exception | None = None
        self.listeners: list[Callable[[], object]] = []
        self.holds_up_until = 0.0
        """Until this time, closing the client or exiting the process waits for the job."""
        self._steps = steps
        self._step: Step = 0.0
        self._due = 0.0
        self._sent: tuple[BlockingConnection, int] | None = None
        self._must_stop = False
        self._has_stopped = False

    def notify(self) -> None:
        """Wake those who wait for the job, so that they check their condition."""
        for listener in list(self.listeners):
            listener()

    def wait(self, until: Callable[[], bool] = lambda: False, timeout_s: float = inf) -> None:
        """Block until the job is done, or `until()` is true, or the time is up."""
        wakeup = Wakeup()
        deadline = clock() + timeout_s
        self.listeners.append(wakeup.send)
        try:
            while not (self.is_done or until()) and (left_s := deadline - clock()) > 0:
                wakeup.wait(min(left_s, POLL_MAX_S))
        finally:
            self.listeners.remove(wakeup.send)


class Keeper:
    """Runs jobs concurrently in one thread. Its public methods may be called from any thread."""

    def __init__(self, connect: Open) -> None:
        self._connect = connect
        self._forked()
        reset_after_fork(self)
        _keepers.add(self)

    def _forked(self) -> None:
        self._mutex = threading.RLock()
        self._jobs: dict[Job, None] = {}
        self._wakeup: int | None = None
        """The pipe that wakes the thread; None while no thread runs."""
        self._connections: dict[str, BlockingConnection] = {}
        self._idle_until = 0.0
        self.ticks: dict[Any, float] = {}
        """The leases that renew automatically, each with the time of its next joint extension.

        Only the thread that times the renewals uses this: the keeper's, or the event loop's.
        """

    def start(self, job: Job) -> None:
        """Run `job`."""
        this_process()
        with self._mutex:
            self._jobs[job] = None
            self._idle_until = inf
        self._wake()

    def stop(self, job: Job) -> None:
        """Throw `Stopped` into `job`."""
        job._must_stop = True
        if job in self._jobs:
            self._wake()
        else:
            job.is_done = True

    def closing(self) -> list[Job]:
        """Let the thread end with its last job. Return the jobs that the caller should wait for."""
        this_process()
        with self._mutex:
            self._idle_until = 0.0
            self._poke()
            return [job for job in self._jobs if job.holds_up_until]

    def close(self) -> None:
        """Wait for releases that are still being retried. Locks that are held stay held."""
        for job in self.closing():
            job.wait(timeout_s=job.holds_up_until - clock())

    def _poke(self) -> bool:
        with self._mutex, suppress(BlockingIOError):
            if self._wakeup is None:
                return False
            os.write(self._wakeup, b"!")
        return True

    def _wake(self) -> None:
        if not self._poke():
            threading.Thread(target=self._run, name="totemd locks", daemon=True).start()

    def _run(self) -> None:
        # Leave signals to the application's own threads. Under gevent, this is a greenlet in the main thread.
        if threading.get_native_id() != os.getpid():
            signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        # The thread registers itself, so an interrupted `start` cannot leave the keeper without one.
        with self._mutex:
            if self._poke():
                return
            try:
                woken, self._wakeup = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
            except OSError as error:
                for job in list(self._jobs):
                    self._finish(job, error)
                return
        while (jobs := self._jobs_or_exit()) is not None:
            self._sleep(jobs, woken)
            self._work(jobs)
        os.close(woken)

    def _jobs_or_exit(self) -> list[Job] | None:
        with self._mutex:
            if self._jobs:
                return list(self._jobs)
            self._idle_until = min(self._idle_until, clock() + IDLE_S)
            if clock() < self._idle_until:
                return []
            assert self._wakeup is not None
            os.close(self._wakeup)
            self._wakeup = None
            while self._connections:
                self._connections.popitem()[1].close()
            return None

    def _sleep(self, jobs: list[Job], woken: int) -> None:
        """Wait for a reply, a timer or a wakeup, and read what has arrived."""
        connections = {job._sent[0] for job in jobs if job._sent} | set(self._connections.values())
        by_descriptor = {connection._socket.fileno(): connection for connection in connections}
        due = min((job._due for job in jobs), default=self._idle_until)
        if by_descriptor.pop(-1, None) or any(self._is_ready(job) for job in jobs):
            due = 0.0
        poll = select.poll()
        for descriptor in (woken, *by_descriptor):
            poll.register(descriptor, select.POLLIN)
        for descriptor, _ in poll.poll(1000 * min(max(0.0, due - clock()), POLL_MAX_S)):
            if descriptor == woken:
                os.read(woken, 65536)
            else:
                by_descriptor[descriptor]._read_arrived()
        self._connections = {role: one for role, one in self._connections.items() if one._failure is None}

    @staticmethod
    def _is_ready(job: Job) -> bool:
        if job._must_stop and not job._has_stopped:
            return True
        return job._sent is not None and (job._sent[1] in job._sent[0]._replies or job._sent[0]._failure is not None)

    def _work(self, jobs: list[Job]) -> None:
        now = clock()
        # One failed attempt to connect answers for all jobs, since it can take long.
        failures: list[TotemdClientError] = []
        for job in jobs:
            if job._due <= now or self._is_ready(job):
                try:
                    self._advance(job, failures)
                except StopIteration:
                    self._finish(job, None)
                except Exception as error:
                    self._finish(job, error)

    def _advance(self, job: Job, failures: list[TotemdClientError]) -> None:
        """Pass the result of its step to `job`, and begin its next steps until one has to wait."""
        stops = job._must_stop and not job._has_stopped
        job._has_stopped |= stops
        result = self._result(job)
        if stops:
            result = Stopped()
        while True:
            job._step = job._steps.throw(result) if isinstance(result, Exception) else job._steps.send(result)
            try:
                if not isinstance(job._step, Connect):
                    self._begin(job, job._step, failures)
                    return
                result = self._connected("main", failures)
                if len(result._awaited) >= AHEAD_MAX:
                    with suppress(TotemdClientError):
                        result = self._connected("overflow", failures)
            except (TotemdClientError, OSError) as error:
                result = error if isinstance(error, TotemdClientError) else ConnectionLost(str(error))

    def _begin(self, job: Job, step: Send | float, failures: list[TotemdClientError]) -> None:
        if not isinstance(step, Send):
            job._due = clock() + step
            return
        if step.via is not None and step.via._failure is None:
            connection = step.via
        else:
            connection = self._connected("main", failures)
        job._sent = connection, connection._begin(step.request)
        job._due = clock() + step.timeout_s

    @staticmethod
    def _result(job: Job) -> object:
        """End the job's step, and return its value or its error."""
        if job._sent is None:
            return None
        assert isinstance(job._step, Send)
        (connection, request_id), job._sent = job._sent, None
        try:
            return connection._finish(request_id, job._step.request, job._step.timeout_s)
        except TotemdClientError as error:
            return error

    def _connected(self, role: str, failures: list[TotemdClientError]) -> BlockingConnection:
        if role not in self._connections or self._connections[role]._failure is not None:
            if failures:
                raise copy(failures[0])
            try:
                self._connections[role] = self._connect()
            except TotemdClientError as error:
                failures.append(error)
                raise
        return self._connections[role]

    def _finish(self, job: Job, error: Exception | None) -> None:
        job.error, job.is_done = error, True
        with self._mutex:
            del self._jobs[job]
        job.notify()


_keepers: Final[WeakSet[Keeper]] = WeakSet()


@atexit.register
def _close_all() -> None:
    for keeper in list(_keepers):
        keeper.close()
