"""Recomputes all conditions from the present state, so that none outlives its cause (OWN-34)."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from math import inf
from typing import Final

import trio

from totemd.ha.core.model.observation import CLEAR, Observation
from totemd.ha.runner.boundary import RETRY_S
from totemd.ha.runner.pacing import Pacer, with_poll
from totemd.ha.runner.sources.containment import Contained, create
from totemd.ha.runner.sources.source import HostSource, ServiceSource, Source, Watched

GATHER_S: Final = 0.05
"""The least time between two examinations of all services, so that a thousand wake-ups cause few."""


class Scheduler:
    """Runs the sources of all services on this host. A source has tasks only while it concerns a service."""

    def __init__(self, tasks: trio.Nursery, complain: Callable[[str], object]) -> None:
        self._tasks = tasks
        self._complain = complain
        self._shared: list[_Job] = []
        self._for_each: list[type[ServiceSource]] = []

    def add(self, source: HostSource | type[HostSource | ServiceSource]) -> None:
        """Have a source examine the services that get a board from now on."""
        if isinstance(source, HostSource):
            self._shared.append(self._job(source))
        elif issubclass(source, ServiceSource):
            self._for_each.append(source)
        else:
            self._shared.append(self._job(create(source)))

    def board(self, own: Sequence[ServiceSource], changed: Callable[[], object]) -> Board:
        """Return the board of a new service, which has these sources besides the common ones."""
        sources = [*own, *map(create, self._for_each)]
        return Board([*map(self._job, sources), *self._shared], changed)

    def _job(self, source: HostSource | ServiceSource) -> _Job:
        return _Job(source, self._tasks, self._complain)


class Board:
    """The current results for one service."""

    def __init__(self, jobs: Sequence[_Job], changed: Callable[[], object]) -> None:
        self._jobs = jobs
        self._changed = changed
        self._service: Watched | None = None
        self._results: dict[Source, Observation] = dict.fromkeys((job.source for job in jobs), CLEAR)
        self._is_showing = False
        self._is_closed = False

    @property
    def service(self) -> Watched:
        assert self._service is not None
        return self._service

    @property
    def results(self) -> Mapping[Source, Observation]:
        return self._results

    def show(self, service: Watched) -> None:
        """Take the service's present state. This may change `results`, without a call of `changed`."""
        if service == self._service or self._is_closed:
            return
        self._service = service
        self.reconsider()

    def reconsider(self) -> None:
        """Ask the sources again whether the service concerns them."""
        if self._service is None or self._is_closed:
            return
        self._is_showing = True
        for job in self._jobs:
            if job.code.concerns(self._service):
                job.admit(self)
            else:
                job.dismiss(self)
        self._is_showing = False

    def close(self) -> None:
        """End all examinations of the service."""
        self._is_closed = True
        for job in self._jobs:
            job.dismiss(self)

    def post(self, source: Source, result: Observation) -> None:
        if result == self._results[source]:
            return
        self._results[source] = result
        if not (self._is_showing or self._is_closed):
            self._changed()


class _Entry:
    """One service in one job. An examination that has begun for an earlier entry does not count."""

    def __init__(self) -> None:
        self.expires_at = inf
        self.examined_at = -inf
        self.has_lapsed = False


class _Job:
    """One source, and the services that it concerns. Implements `Schedule`."""

    def __init__(
        self, source: HostSource | ServiceSource, tasks: trio.Nursery, complain: Callable[[str], object]
    ) -> None:
        assert source.schedule is None
        source.schedule = self
        self.source = source
        """Only for its settings. All calls go through `code`."""
        self.code = Contained(source, complain)
        self._tasks = tasks
        self._entries: dict[Board, _Entry] = {}
        self._run: _Run | None = None
        """None while the source concerns no service."""
        self._waiting: list[trio.Event] = []
        """The callers of `wait_for_look`, oldest first."""

    def admit(self, board: Board) -> None:
        if board in self._entries:
            if isinstance(self.source, ServiceSource) and self.source.follows_changes:
                self.wake()
            return
        self._begin(board)
        if self._run is None:
            self._start()
        else:
            self._run.due.set()

    def dismiss(self, board: Board) -> None:
        if self._entries.pop(board, None) is None:
            return
        board.post(self.source, CLEAR)
        if not self._entries:
            self._stop()
            self._release(len(self._waiting))

    def wake(self) -> None:
        if self._run:
            self._run.round_at = -inf
            self._run.due.set()

    def start_soon(self, task: Callable[[], Awaitable[object]]) -> None:
        self._tasks.start_soon(self.code.repair, task)

    def restart(self) -> None:
        if self._run is None:
            return
        self._stop()
        self._start()
        for board in list(self._entries):
            self._begin(board)

    async def wait_for_look(self) -> None:
        if self._run is None:
            return
        looked = trio.Event()
        self._waiting.append(looked)
        self.wake()
        await looked.wait()

    def _release(self, count: int) -> None:
        for looked in self._waiting[:count]:
            looked.set()
        del self._waiting[:count]

    def _begin(self, board: Board) -> None:
        entry = _Entry()
        self._entries[board] = entry
        self._limit(entry, self.source.awaited_s or self.source.valid_s)
        board.post(self.source, self.code.first_result())

    def _limit(self, entry: _Entry, valid_s: float) -> None:
        entry.expires_at = trio.current_time() + valid_s
        if self._run:
            self._run.alarm.deadline = min(self._run.alarm.deadline, entry.expires_at)

    def _start(self) -> None:
        assert self._run is None
        self._run = _Run()
        self.code.error = ""
        self._tasks.start_soon(self._work, self._run)

    def _stop(self) -> None:
        assert self._run is not None
        self._run.scope.cancel()
        self._run = None

    async def _work(self, run: _Run) -> None:
        with run.scope:
            # A service may have come and gone before this task began.
            await trio.lowlevel.checkpoint()
            async with trio.open_nursery() as tasks:
                tasks.start_soon(self._expire_results, run)
                await self._repeat(run)

    async def _repeat(self, run: _Run) -> None:
        source = self.source
        while True:
            await trio.lowlevel.checkpoint_if_cancelled()
            run.due = trio.Event()
            waiting = len(self._waiting)
            is_round = trio.current_time() >= run.round_at or _standbys_max(source) is None
            if is_round:
                # A wake-up during the examination sets this again.
                run.round_at = inf
            has_worked = await self._examine(self._choose(is_round=is_round))
            await trio.lowlevel.checkpoint_if_cancelled()
            self._release(waiting)
            if is_round and run.round_at == inf:
                run.round_at = self._next_round_at()
            if not has_worked:
                run.round_at = min(run.round_at, trio.current_time() + RETRY_S)
            gathered_at = trio.current_time() + GATHER_S
            with trio.move_on_at(run.round_at):
                await run.due.wait()
            if isinstance(source, HostSource) and trio.current_time() < gathered_at:
                await trio.sleep_until(gathered_at)

    def _next_round_at(self) -> float:
        # A service's own sources measure times, such as that of a stall.
        if isinstance(self.source, ServiceSource):
            return trio.current_time() + self.code.pause_s()
        return with_poll(self.code.pause_s())

    def _choose(self, *, is_round: bool) -> dict[Board, _Entry]:
        limit = _standbys_max(self.source)
        if limit is None:
            return dict(self._entries)
        chosen = {board: entry for board, entry in self._entries.items() if entry.examined_at == -inf}
        if is_round:
            standbys = []
            for board, entry in self._entries.items():
                if board.service.is_active:
                    chosen[board] = entry
                else:
                    standbys.append((board, entry))
            standbys.sort(key=lambda item: item[1].examined_at)
            chosen.update(standbys[:limit])
        return chosen

    async def _examine(self, entries: Mapping[Board, _Entry]) -> bool:
        """Examine these services, and post the results. Return False if the source has failed."""
        source = self.source
        for entry in entries.values():
            if entry.expires_at == inf and not entry.has_lapsed:
                self._limit(entry, source.valid_s)
        results = await self.code.examine([board.service for board in entries])
        if results is None:
            return False
        valid_s = source.valid_s if self.code.pause_s() < inf else inf
        pacer = Pacer()
        for (board, entry), result in zip(entries.items(), results, strict=True):
            if result is not None and self._entries.get(board) is entry:
                entry.examined_at = trio.current_time()
                entry.has_lapsed = False
                self._limit(entry, valid_s)
                board.post(source, result)
            if len(results) > 1:
                await pacer.pause_if_busy()
        return True

    async def _expire_results(self, run: _Run) -> None:
        while True:
            next_at = min((entry.expires_at for entry in self._entries.values()), default=inf)
            with trio.CancelScope(deadline=next_at) as run.alarm:
                await trio.sleep_forever()
            await trio.lowlevel.checkpoint_if_cancelled()
            now = trio.current_time()
            for board, entry in list(self._entries.items()):
                if entry.expires_at <= now and self._entries.get(board) is entry:
                    entry.expires_at = inf
                    entry.has_lapsed = True
                    board.post(self.source, self.code.lapse(board.results[self.source]))


class _Run:
    """What the tasks of a job wait for."""

    def __init__(self) -> None:
        self.scope = trio.CancelScope()
        self.due = trio.Event()
        self.round_at = -inf
        """When all services are due. New ones are examined sooner."""
        self.alarm = trio.CancelScope()
        """Ends no later than the next result expires."""


def _standbys_max(source: Source) -> int | None:
    return source.standbys_max if isinstance(source, HostSource) else None
