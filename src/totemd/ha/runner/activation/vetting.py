"""Keeps a service with an unchecked definition off this host until the host has no objection (OWN-44)."""

from collections.abc import Callable
from enum import Enum, auto
from functools import partial
from ipaddress import ip_interface
from typing import Final, NamedTuple

import trio

from totemd.ha.core.model.conditions import Condition, Effect, if_any
from totemd.ha.core.model.contradictions import awaits_vetting
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.warning_kinds import OBJECTION
from totemd.ha.runner.activation.parts import Parts, WorkloadView
from totemd.ha.runner.boundary import keep_running
from totemd.ownership.rules import OwnerRecord
from totemd.record import replace

RETRY_S: Final = 5.0

_PENDING: Final = if_any(OBJECTION, "the node has yet to check the definition", Effect.PENDING, is_certain=False)


class _Stage(Enum):
    """How far the units have been taken over."""

    WITHHELD = auto()
    ADMITTED = auto()
    """After an objection, the inventory has yet to guard them."""
    SCOPED = auto()
    """They have yet to be looked at. Until then the objection keeps other nodes from a start (OWN-12)."""
    TAKEN = auto()


class _Question(NamedTuple):
    definition: Definition
    probes: bool
    """False while another node has the service, whose own addresses would answer."""


class Vetting:
    """One workload's examination. It is repeated until it finds nothing."""

    def __init__(self, service: WorkloadView, parts: Parts, changed: Callable[[], object]) -> None:
        """`changed()` is called after each result, and when the units are no longer withheld."""
        self._service = service
        self._parts = parts
        self._changed = changed
        self._record: OwnerRecord | None = None
        # What an earlier runner has started must be watched in any case.
        is_new = service.definition.is_unchecked and not parts.presence.is_recorded
        self._stage = _Stage.WITHHELD if is_new else _Stage.TAKEN
        self._question: _Question | None = None
        """The latest, if one is due."""
        self._task = trio.CancelScope()
        self._found: tuple[Condition, ...] = ()
        self._held_for: tuple[Condition, ...] = ()
        """The last objection for which the units were withheld, until they are taken over."""
        self._passed: Resources | None = None

    @property
    def withholds(self) -> bool:
        return self._stage is _Stage.WITHHELD

    @property
    def conditions(self) -> tuple[Condition, ...]:
        return self._held_for or self._found

    def note_record(self, record: OwnerRecord | None) -> None:
        self._record = record
        self.update()

    def update(self) -> None:
        """Begin anew if the definition or the owner record has changed the question."""
        question = self._due()
        if question != self._question:
            self._question = question
            self._task.cancel()
            self._task = trio.CancelScope()
            if question is None:
                self._found = ()
            else:
                assert self._parts.host.vetter is not None
                self._found = self._found if _objects(self._found) else _PENDING
                self._parts.host.vetter.tasks.start_soon(self._keep_examining, question, self._task)
            self._parts.host.changed(self._parts.name)
        if question is None and self.withholds:
            self._admit()
            self._changed()

    def note_scope(self) -> bool:
        """Take note that the units are guarded. Return whether they must be looked at anew."""
        if self._stage is not _Stage.ADMITTED:
            return False
        self._stage = _Stage.SCOPED
        return True

    def note_look(self) -> None:
        if self._stage is _Stage.SCOPED:
            self._stage = _Stage.TAKEN
            self._held_for = ()

    def close(self) -> None:
        self._task.cancel()

    def _due(self) -> _Question | None:
        definition = self._service.definition
        if not awaits_vetting(definition, self._record) or definition.resources == self._passed:
            return None
        owner = self._record.owner if self._record else None
        is_elsewhere = owner is not None and bool(owner.instance) and owner.nodeid != self._parts.host.nodeid
        return _Question(definition, probes=not is_elsewhere)

    def _admit(self) -> None:
        self._stage = _Stage.ADMITTED if self._held_for else _Stage.TAKEN
        self._parts.host.inventory.admit(self._parts.name)

    async def _keep_examining(self, question: _Question, task: trio.CancelScope) -> None:
        with task:
            await keep_running(partial(self._examine, question), partial(self._parts.host.note_bug, self._parts.name))

    async def _examine(self, question: _Question) -> None:
        parts = self._parts
        vetter = parts.host.vetter
        assert vetter is not None
        definition = question.definition
        while True:
            addresses = self._lacking(definition.resources) if question.probes else []
            found = await vetter.examine(parts.name, definition, addresses, with_units=self.withholds)
            await trio.lowlevel.checkpoint_if_cancelled()
            self._note_result(question, found)
            if not found:
                return
            await trio.sleep(RETRY_S)

    def _lacking(self, resources: Resources) -> list[str]:
        """Return the addresses that the service does not have on this host, with whichever prefix length."""
        own = self._parts.resources.exclusive if self._parts.presence.is_recorded else set()
        return [one for one in resources.addresses if str(ip_interface(one).ip) not in own]

    def _note_result(self, question: _Question, found: tuple[Condition, ...]) -> None:
        if found and self._parts.presence.is_intact:
            # A mere bar, such as a missing interface, would let the owner give up what works for an unprobed address.
            found = replace(found[0], kind=OBJECTION), *found[1:]
        self._found = found
        if question.probes and not found:
            self._passed = question.definition.resources
        if self.withholds and _objects(found):
            self._held_for = found
        elif self.withholds:
            self._admit()
        self._changed()


def _objects(conditions: tuple[Condition, ...]) -> bool:
    return any(one.kind == OBJECTION and one.effect is Effect.BARS for one in conditions)
