"""Runs a source's code, so that a bug in it costs only its own results."""

from collections.abc import Awaitable, Callable, Mapping, Sequence

import trio

from totemd.errors import OperatorError
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.observation import CLEAR, UNEXAMINED, Observation, combine, unseen
from totemd.ha.runner.boundary import RETRY_S, contained, describe_bug
from totemd.ha.runner.sources.source import HostSource, Result, ServiceSource, Source, Watched
from totemd.host.shortage.failures import SHORTAGES


class Contained:
    """The scheduler's only way into a source. A method that fails gets the answer that assumes the least."""

    def __init__(self, source: HostSource | ServiceSource, complain: Callable[[str], object]) -> None:
        self._source = source
        self._complain = complain
        self.error = ""
        """Why the last examination has failed."""

    def concerns(self, service: Watched) -> bool:
        with contained(self._log):
            return bool(self._source.concerns(service))
        return True

    def pause_s(self) -> float:
        with contained(self._log):
            return max(0.0, self._source.pause_s())
        return RETRY_S

    def first_result(self) -> Observation:
        with contained(self._log):
            return _checked(self._source.first_result())
        return UNEXAMINED

    def lapse(self, last: Observation) -> Observation:
        with contained(self._log):
            return _checked(self._source.lapse(last, self.error))
        # The source may be one that looks for copies of the service.
        unknown = unseen(f"the node cannot examine the {self._source.topic}", last)
        return combine(unknown, Source.lapse(self._source, last, self.error))

    async def examine(self, services: Sequence[Watched]) -> list[Observation | None] | None:
        """Return a result for each service, or None if the source has failed."""
        with contained(self._note_failure):
            try:
                results = await self._ask(services)
            finally:
                # The outcome of an abandoned examination does not count.
                await trio.lowlevel.checkpoint_if_cancelled()
            self.error = ""
            return results
        return None

    async def repair(self, task: Callable[[], Awaitable[object]]) -> None:
        with contained(self._log):
            await task()

    async def _ask(self, services: Sequence[Watched]) -> list[Observation | None]:
        source = self._source
        if isinstance(source, ServiceSource):
            (service,) = services
            return [_as_observation(await source.examine(service))]
        found = await source.examine(services)
        return [_as_observation(found.get(service.name, CLEAR)) for service in services]

    def _note_failure(self, error: Exception) -> None:
        self.error = _describe(error)
        self._log(error)

    def _log(self, error: Exception) -> None:
        if isinstance(error, OSError | MemoryError | OperatorError):
            SHORTAGES.explain(error)
            self._complain(f"cannot examine the {self._source.topic}: {_describe(error)}")
        else:
            self._complain(describe_bug(error))


def create(kind: type[HostSource | ServiceSource]) -> HostSource | ServiceSource:
    """Return a new source, or else one whose examinations fail in its place."""
    try:
        return kind()
    except Exception as error:
        return _Missing(kind, error)


class _Missing(HostSource):
    def __init__(self, kind: type[Source], error: Exception) -> None:
        self.topic = kind.topic
        self.awaited_s = kind.awaited_s
        self.if_unknown = kind.if_unknown
        self._error = error

    async def examine(self, services: Sequence[Watched]) -> Mapping[str, Result]:
        raise RuntimeError("its source could not be created") from self._error


def _describe(error: Exception) -> str:
    return str(error) or type(error).__name__


def _as_observation(result: Result) -> Observation | None:
    if result is None:
        return None
    if not isinstance(result, Observation):
        result = Observation(conditions=tuple(result))
    return _checked(result)


def _checked(result: Observation) -> Observation:
    """Raise here what would otherwise fail in a reader of the result."""
    if not isinstance(result, Observation) or not all(isinstance(one, Condition) for one in result.conditions):
        raise TypeError(f"expected conditions, not {result!r}")
    return result
