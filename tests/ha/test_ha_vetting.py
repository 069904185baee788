"""When a workload examines an unchecked definition, and what it does with the result (OWN-44)."""

from types import SimpleNamespace

import pytest
import trio

from totemd.ha.core.model.conditions import Effect, if_any
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.warning_kinds import OBJECTION
from totemd.ha.runner.activation.vetting import RETRY_S, Vetting
from totemd.ownership.rules import Contender, OwnerRecord, Setup, Terms
from totemd.ownership.states import State
from totemd.record import replace

pytestmark = pytest.mark.trio

WEB = Definition(Resources(("a.service",), ("192.0.2.1/24",)), is_unchecked=True)
ELSEWHERE = OwnerRecord(Contender("other", 2), Terms())
HERE = OwnerRecord(Contender("own", 1), Terms())


class Host:
    """Node 1, with the workload of WEB. It also stands for the vetter."""

    nodeid = 1

    def __init__(self, tasks, state=State.STOPPED):
        self.tasks = tasks
        self.vetter = self
        self.note_bug = lambda _name, error: pytest.fail(repr(error))
        self.finding = ()
        self.probed = []
        self.admitted = []
        self.inventory = SimpleNamespace(admit=self.admitted.append)
        is_active = state is not State.STOPPED
        self.service = SimpleNamespace(definition=WEB, state=state, is_active=state is State.RUNNING)
        presence = SimpleNamespace(is_recorded=is_active, is_intact=is_active)
        parts = SimpleNamespace(name="web", host=self, resources=WEB.resources, presence=presence)
        self.vetting = Vetting(self.service, parts, self.changed)

    def changed(self, *_):
        pass

    async def examine(self, _name, _definition, addresses, *, with_units):
        self.probed += addresses
        return self.finding

    async def read(self, record):
        self.vetting.note_record(record)
        await trio.sleep(RETRY_S + 1)

    @property
    def conditions(self):
        return [(one.kind, one.effect) for one in self.vetting.conditions]


async def test_units_are_withheld_during_an_objection_which_lasts_until_they_were_looked_at(nursery, autojump_clock):
    host = Host(nursery)
    host.finding = if_any(OBJECTION, "ssh would stop", Effect.BARS)
    await host.read(None)
    assert (host.vetting.withholds, host.admitted) == (True, [])

    host.finding = ()
    await host.read(None)
    host.vetting.note_look()
    assert (host.admitted, host.conditions) == (["web"], [(OBJECTION, Effect.BARS)])
    assert host.vetting.note_scope()
    host.vetting.note_look()
    assert host.conditions == []


async def test_a_standby_probes_only_once_no_other_node_has_the_service(nursery, autojump_clock):
    host = Host(nursery)
    await host.read(ELSEWHERE)
    assert (host.probed, host.conditions) == ([], [])
    host.vetting.note_record(HERE)
    assert host.conditions == [(OBJECTION, Effect.PENDING)]
    await host.read(HERE)
    assert (host.probed, host.conditions) == (["192.0.2.1/24"], [])


async def test_the_failover_of_a_service_that_has_run_waits_for_no_examination(nursery, autojump_clock):
    host = Host(nursery)
    host.finding = if_any(OBJECTION, "ssh would stop", Effect.BARS)
    await host.read(replace(HERE, ran_with=Setup(WEB.resources.checksum)))
    assert (host.vetting.withholds, host.probed, host.conditions) == (False, [], [])


@pytest.mark.parametrize("state", [State.RUNNING, State.UNKNOWN])
async def test_an_owner_does_not_probe_its_own_address_with_another_prefix(nursery, autojump_clock, state):
    host = Host(nursery, state)
    host.service.definition = replace(WEB, resources=Resources(("a.service",), ("192.0.2.1/25", "192.0.2.2/25")))
    await host.read(HERE)
    assert host.probed == ["192.0.2.2/25"]


@pytest.mark.parametrize(
    ("state", "kind"), [(State.RUNNING, OBJECTION), (State.UNKNOWN, OBJECTION), (State.STOPPED, "address")]
)
async def test_only_the_owner_of_a_running_service_objects_to_a_missing_interface(nursery, autojump_clock, state, kind):
    host = Host(nursery, state)
    host.service.definition = replace(WEB, resources=Resources(("a.service",), ("198.51.100.1/24",)))
    host.finding = if_any("address", "no interface", Effect.BARS)
    await host.read(HERE)
    assert host.conditions == [(kind, Effect.BARS)]
