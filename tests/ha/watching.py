"""Runs a source of conditions under the real scheduler, for services that exist only in memory."""

import trio
from unit_models import make_unit

from totemd.ha.core.model.conditions import Effect, first
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.observation import combine
from totemd.ha.runner.scope import Member, Role, Scope
from totemd.ha.runner.sources.scheduler import Scheduler
from totemd.ha.runner.sources.source import Exposed, ServiceSource, Watched
from totemd.ownership.states import State
from totemd.record import replace


def scope_of(*units):
    scope = Scope()
    scope.members.update({name: Member(make_unit(name), "", Role.WORKER) for name in units})
    return scope


def watched(*units, name="web", state=State.STOPPED, systemd=None):
    """Return what a source sees of a service that has these units."""
    return Watched(name, Definition(Resources(units)), state, scope_of(*units), {}, systemd, Exposed())


class Watching:
    """One service, and what a source says about it."""

    def __init__(self, tasks, source, service, scheduler=None):
        """`source` is None if `scheduler` has it already."""
        self.complaints = []
        self.changes = 0
        self.source = source
        self.scheduler = scheduler or Scheduler(tasks, self.complaints.append)
        own = [source] if isinstance(source, ServiceSource) else []
        if source and not own:
            self.scheduler.add(source)
        self.board = self.scheduler.board(own, self._count_change)
        self.board.show(service)

    def _count_change(self):
        self.changes += 1

    def change(self, **fields):
        self.board.show(replace(self.board.service, **fields))

    @property
    def seen(self):
        return combine(*self.board.results.values())

    @property
    def failure(self):
        failure = first(self.seen.conditions, Effect.FAILS)
        return failure.text if failure else ""


def examined(source, service):
    """Return the observation that one examination by `source` gives."""

    async def examine():
        async with trio.open_nursery() as tasks:
            watching = Watching(tasks, source, service)
            await source.wait_for_look()
            tasks.cancel_scope.cancel()
        assert not watching.complaints, watching.complaints[0]
        return watching.seen

    return trio.run(examine)
