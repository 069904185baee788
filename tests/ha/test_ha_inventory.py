"""When the inventory can do without a scan or a reload, and when it cannot."""

import errno
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from unit_models import describer, make_unit

from totemd.ha import holds, host_files
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.runner import inventory as inventory_module
from totemd.ha.runner.inventory import Inventory

pytestmark = pytest.mark.trio

UNIT = "web.service"
GUARD = ("ConditionPathExists", False, False, f"{host_files.RUN}/web.owner", 0)


@pytest.fixture
async def host(tmp_path, monkeypatch, nursery):
    """An inventory with a systemd that reads a unit's guard at once, unless it keeps the unit loaded."""
    monkeypatch.setattr(host_files, "UNITS", tmp_path)
    monkeypatch.setattr(host_files, "CLAIMS", tmp_path / "claims")
    inventory = Inventory(Mock(), pytest.fail)
    monkeypatch.setattr(holds, "_read_starters", lambda units: {unit: set() for unit in units})
    subscriber = Mock(resources=Resources((UNIT,)), revision=1, started_units=(), is_withheld=False)
    host = SimpleNamespace(inventory=inventory, subscriber=subscriber, is_loaded=False, properties={}, ordered=[])

    async def describe(name, _guards):
        is_read = inventory.systemd.reload.called or not host.is_loaded
        conditions = [GUARD] if is_read and host_files.guard_path(name).exists() else []
        return make_unit(name, Conditions=conditions, **host.properties)

    async def get(_name, _interface, key):
        return host.ordered if key == "After" else []

    inventory.systemd = AsyncMock(describe=describe, get=get)
    inventory.shared_mount = AsyncMock()
    nursery.start_soon(inventory.run)
    return host


async def subscribe(host):
    host.inventory.set_unreadable(())
    host.inventory.subscribe("web", host.subscriber)
    await rescan(host)


async def rescan(host):
    with trio.fail_after(30):
        await host.inventory.rescan("web", [UNIT])


@pytest.mark.parametrize(
    ("is_loaded", "ordered", "reloads"), [(False, ["db.service"], 0), (True, ["db.service"], 1), (False, [], 1)]
)
async def test_systemd_reloads_if_it_lacks_the_guard_or_the_stop_order(host, is_loaded, ordered, reloads):
    host.is_loaded = is_loaded
    host.ordered = ordered
    host.properties["After"] = ["db.service"]
    await subscribe(host)
    assert host.inventory.systemd.reload.call_count == reloads
    assert not host.subscriber.rescoped.call_args.args[0].problems


async def test_a_scope_lacks_its_guard_until_that_is_on_disk(host):
    """OWN-45."""
    obstacle = host_files.guard_path(UNIT).with_name(f".{host_files.DROP_IN}.new")
    obstacle.mkdir(parents=True)
    await subscribe(host)
    assert host.subscriber.rescoped.call_args.args[0].lacks_guard
    obstacle.rmdir()
    host.inventory.forget(())
    await rescan(host)
    assert not host.subscriber.rescoped.call_args.args[0].lacks_guard


async def test_a_guard_on_disk_counts_although_systemd_refuses_to_reload(host):
    host.inventory._complain = Mock()
    host.inventory.systemd.reload = Mock(side_effect=OSError("/run is full"))

    async def describe(name, _guards):
        return make_unit(name)

    host.inventory.systemd.describe = describe
    await subscribe(host)
    scope = host.subscriber.rescoped.call_args.args[0]
    assert scope.problems
    assert not scope.lacks_guard


async def test_a_start_waits_for_a_scan_only_if_something_has_changed(host):
    await subscribe(host)
    await rescan(host)
    assert host.subscriber.rescoped.call_count == 1
    host.properties["KillMode"] = "process"
    await rescan(host)
    assert host.subscriber.rescoped.call_count == 2
    host.inventory.forget(())
    await rescan(host)
    assert host.subscriber.rescoped.call_count == 3


class Crowd:
    """Services with one unit each, in batches of two. systemd does not answer about "z" until `finish`."""

    def __init__(self, inventory):
        self.inventory = inventory
        self.properties = {}
        self.aliases = {}
        self.subscribers = {}
        self.is_stuck = trio.Event()
        self.answers = trio.Event()
        inventory.systemd.describe = self.describe
        inventory.set_unreadable(())

    async def describe(self, name, _guards):
        if name == "z.service":
            self.is_stuck.set()
            await self.answers.wait()
        name = self.aliases.get(name, name)
        guard = (*GUARD[:3], f"{host_files.RUN}/{self.guarded().get(name)}.owner", 0)
        return make_unit(name, **{"Conditions": [guard], **self.properties.get(name, {})})

    def guarded(self):
        return {unit: host_files.guarded_service(text) for unit, text in host_files.read_guards().items()}

    def subscribe(self, names):
        for name in names:
            self.subscribers[name] = Mock(
                resources=Resources((f"{name}.service",)), revision=1, started_units=(), is_withheld=False
            )
            self.inventory.subscribe(name, self.subscribers[name])

    async def early(self):
        """Return the services that get their scope before the last batch."""
        with trio.fail_after(30):
            await self.is_stuck.wait()
        return "".join(name for name, subscriber in self.subscribers.items() if subscriber.rescoped.called)

    async def start(self, name):
        with trio.fail_after(30):
            await self.inventory.rescan(name, [f"{name}.service"])

    async def finish(self):
        self.answers.set()
        await self.start("z")
        with trio.fail_after(30):
            while not self.inventory.is_settled:
                await trio.sleep(0.005)


@pytest.fixture
async def crowd(host, monkeypatch):
    monkeypatch.setattr(inventory_module, "BATCH", 2)
    monkeypatch.setattr(inventory_module, "BATCH_MAX", 2)
    return Crowd(host.inventory)


async def test_a_start_does_not_wait_for_the_examination_of_other_services(crowd):
    crowd.properties["a.service"] = {"Requires": ["helper.service"]}
    crowd.subscribe("a")
    await crowd.start("a")
    crowd.subscribe("bcdez")
    assert await crowd.early() == "abcde"
    assert crowd.guarded()["e.service"] == "e"
    await crowd.start("a")
    await crowd.start("e")


async def test_what_an_earlier_runner_has_started_is_examined_first(crowd):
    crowd.subscribe("abcdz")
    crowd.subscribe(["zz"])
    crowd.subscribers["zz"].started_units = ("zz.service",)
    assert await crowd.early() == "abczz"


async def test_no_scope_comes_early_that_another_service_could_change(crowd):
    crowd.properties["a.service"] = {"Requires": ["helper.service"]}
    crowd.aliases["z.service"] = "helper.service"
    crowd.properties["b.service"] = {"Conditions": []}
    crowd.aliases["c.service"] = "b.service"
    host_files.install_guard("d.service", host_files.guard_text("z", "d.service", watched=True))
    crowd.subscribe("abcdefz")
    assert await crowd.early() == "ef"
    assert crowd.guarded() == {"b.service": "b", "d.service": "z", "e.service": "e", "f.service": "f"}
    await crowd.finish()
    assert list(crowd.subscribers["a"].rescoped.call_args.args[0].members) == ["a.service"]
    assert crowd.subscribers["c"].rescoped.call_args.args[0].conflicts


async def test_a_start_waits_if_a_new_service_takes_a_unit_that_it_needs(crowd):
    crowd.properties["a.service"] = {"Requires": ["b.service"]}
    crowd.properties["b.service"] = {"Before": ["network.target"]}
    crowd.subscribe("a")
    await crowd.start("a")
    crowd.subscribe("bcz")
    assert await crowd.early() == "abc"
    with trio.move_on_after(0.2) as wait:
        await crowd.start("a")
    assert wait.cancelled_caught


async def test_a_running_copy_is_not_examined_last(crowd):
    """OWN-12: the nodes without a copy have begun their limited wait for this one."""
    # systemd reads the guard of an active unit only at a reload.
    crowd.properties["c.service"] = {"Conditions": []}
    crowd.inventory.systemd.reload.side_effect = crowd.properties.clear
    crowd.subscribe("abcdz")
    assert await crowd.early() == "abcd"
    assert crowd.inventory.systemd.reload.call_count == 1


async def test_a_scan_ends_if_no_guard_can_be_written(crowd, monkeypatch):
    def reload():
        assert crowd.inventory.systemd.reload.call_count == 1

    monkeypatch.setattr(host_files, "install_guard", Mock(side_effect=OSError("read-only file system")))
    crowd.inventory.systemd.reload.side_effect = reload
    crowd.subscribe("abcz")
    await crowd.finish()
    for subscriber in crowd.subscribers.values():
        assert "read-only" in subscriber.rescoped.call_args.args[0].problems[0]


async def test_no_scope_comes_early_that_needs_a_unit_outside_it(crowd):
    crowd.properties["a.service"] = {"Requires": ["helper.service"]}
    crowd.properties["helper.service"] = {"Before": ["network.target"]}
    crowd.aliases["z.service"] = "helper.service"
    crowd.subscribe("abz")
    assert await crowd.early() == "b"


async def test_a_start_does_not_use_a_scope_that_a_change_has_outdated(crowd):
    crowd.subscribe("abz")
    assert await crowd.early() == "ab"
    crowd.inventory.forget(())
    with trio.move_on_after(0.2) as wait:
        await crowd.start("a")
    assert wait.cancelled_caught


@pytest.fixture
def virtual_time(monkeypatch, autojump_clock):
    """The clock would jump while a thread works."""

    async def directly(function, *arguments, **_):
        return function(*arguments)

    for name in ("in_thread", "retry_in_thread"):
        monkeypatch.setattr(inventory_module, name, directly)
    monkeypatch.setattr(inventory_module.escapes, "in_thread", directly)


async def test_a_guard_is_written_once_the_disk_has_space_again(host, monkeypatch, autojump_clock, virtual_time):
    def fail(*_):
        raise OSError(errno.ENOSPC, "full")

    with monkeypatch.context() as full:
        full.setattr(host_files, "install_guard", fail)
        await subscribe(host)
        await trio.sleep(60)
        assert host.subscriber.rescoped.call_args.args[0].problems
    await trio.sleep(2 * inventory_module.AUDIT_S)
    assert not host.subscriber.rescoped.call_args.args[0].problems
    scans = host.subscriber.rescoped.call_count
    await trio.sleep(60)
    assert host.subscriber.rescoped.call_count == scans


@pytest.mark.parametrize("taker", ["a", "c"])
@pytest.mark.parametrize("fate", ["removed", "other units", "stopping", "unreadable", "unchanged"])
async def test_a_unit_passes_to_another_service_only_after_its_stop(crowd, taker, fate):
    """OWN-38. A listing takes a dependency from a service that goes on running, as it does on the other hosts."""

    def scope(name):
        return crowd.subscribers[name].rescoped.call_args.args[0]

    crowd.answers.set()
    crowd.properties["b.service"] = {"Wants": [f"{taker}.service"]}
    crowd.subscribe("bz")
    await crowd.finish()
    giver = crowd.subscribers["b"]
    giver.started_units = tuple(scope("b").members)
    giver.is_stopping = fate == "stopping"
    crowd.subscribe(taker)
    definitions = {name: Definition(one.resources) for name, one in crowd.subscribers.items()}
    if fate in ("removed", "unreadable"):
        del definitions["b"]
    elif fate == "other units":
        definitions["b"] = Definition(Resources(("d.service",)))
    crowd.inventory.set_definitions(definitions)
    crowd.inventory.set_unreadable({"b"} if fate == "unreadable" else ())
    await crowd.finish()

    unit = f"{taker}.service"
    is_ending = fate not in ("unreadable", "unchanged")
    assert scope(taker).awaited == ({unit: "b"} if is_ending else {})
    assert crowd.guarded()[unit] == ("b" if is_ending else taker)
    assert (unit in scope("b").members) == is_ending
    giver.started_units = ()
    crowd.inventory.forget(())
    await crowd.finish()
    assert (scope(taker).awaited, crowd.guarded()[unit]) == ({}, taker)


async def test_an_unreadable_definition_ends_when_a_valid_one_lists_its_unit(crowd):
    """OWN-38. The other hosts know only the valid one."""
    crowd.answers.set()
    crowd.subscribe("ab")
    await crowd.finish()
    giver, taker = crowd.subscribers.values()
    giver.is_stopping = False
    giver.started_units = ("a.service",)
    taker.resources = giver.resources
    crowd.inventory.set_definitions({"b": Definition(taker.resources)})
    crowd.inventory.set_unreadable({"a"})
    await crowd.finish()
    assert taker.rescoped.call_args.args[0].awaited == {"a.service": "a"}


async def test_the_wait_for_a_unit_begins_and_ends_without_other_news(crowd, autojump_clock, virtual_time):
    """OWN-38. Two services pull in one unit, and the one that has it is removed."""
    definitions = {name: Definition(Resources((f"{name}.service",))) for name in "ab"}
    crowd.properties = {f"{name}.service": {"Wants": ["helper.service"]} for name in "ab"}
    crowd.inventory.set_definitions(definitions)
    crowd.subscribe("ab")
    giver, taker = crowd.subscribers.values()
    giver.is_stopping = False
    giver.started_units = ("a.service", "helper.service")
    await trio.sleep(60)
    assert taker.rescoped.call_args.args[0].awaited == {}
    crowd.inventory.set_definitions({"b": definitions["b"]})
    await trio.sleep(1)
    assert taker.rescoped.call_args.args[0].awaited == {"helper.service": "a"}
    giver.started_units = ()
    await trio.sleep(2 * inventory_module.AUDIT_S)
    assert taker.rescoped.call_args.args[0].awaited == {}


@pytest.mark.parametrize("is_removed", [False, True])
async def test_a_renamed_service_has_no_conflict_with_one_that_is_removed_during_the_scan(host, is_removed):
    await subscribe(host)
    describe = host.inventory.systemd.describe
    is_scanning, may_answer = trio.Event(), trio.Event()

    async def slow_describe(name, guards):
        is_scanning.set()
        await may_answer.wait()
        return await describe(name, guards)

    host.inventory.systemd.describe = slow_describe
    renamed = Mock(resources=Resources((UNIT,)), revision=2, started_units=(), is_withheld=False)
    host.inventory.subscribe("www", renamed)
    with trio.fail_after(30):
        await is_scanning.wait()
        if is_removed:
            host.inventory.unsubscribe("web")
        may_answer.set()
        while not host.inventory.is_settled:
            await trio.sleep(0.005)
    assert {bool(call.args[0].conflicts) for call in renamed.rescoped.call_args_list} == {not is_removed}


async def test_an_exception_in_a_scan_is_told_to_the_services_and_ends_nothing(host):
    complaints = []
    host.inventory._complain = complaints.append
    host.inventory.systemd.silent_s = 0
    describe, host.inventory.systemd.describe = host.inventory.systemd.describe, AsyncMock(side_effect=KeyError("bug"))
    with pytest.raises(OSError, match="internal error"):
        await subscribe(host)
    assert (type(host.subscriber.note_bug.call_args.args[0]), "Traceback" in complaints[0]) == (KeyError, True)
    host.inventory.systemd.describe = describe
    await rescan(host)
    assert host.subscriber.rescoped.called


class Family:
    """The service "web", whose unit has the templates part@.service and part@.timer as its parts."""

    def __init__(self, host):
        self.inventory = host.inventory
        self.inventory._complain = Mock()
        self.inventory.systemd.describe = self.describe
        self.subscriber = host.subscriber
        self.edges = [("part@.service", "PartOf", UNIT), ("part@.timer", "PartOf", UNIT)]
        self.enabled = set()
        self.accepting = set()

    async def describe(self, name, _guards):
        parts = {unit for one, _, other in self.edges for unit in (one, other) if unit.startswith("part@")}
        unit = await describer([*self.edges, *((part, "PartOf", UNIT) for part in parts)])(name)
        unit.parts = tuple(part for part in unit.parts if "@." not in part)
        unit.conditions = (GUARD[3],)
        unit.enabled = name in self.enabled
        if name in self.accepting:
            unit.triggers = ("part@.service",)
        return unit

    async def settle(self):
        """Return the text of each instance's own guard."""
        self.inventory.set_unreadable(())
        self.inventory.forget(list(self.inventory._units))
        with trio.fail_after(30):
            while not self.inventory.is_settled:
                await trio.sleep(0.005)
        return {unit: text for unit, text in host_files.read_guards().items() if "@" in unit and "@." not in unit}

    def held(self):
        return {path.parent.stem for path in host_files.UNITS.glob(f"*.d/{host_files.HOLD_PREFIX}*")}


@pytest.fixture
async def family(host, monkeypatch):
    family = Family(host)
    # The host would start each of them, so any that is taken to leave gets a hold.
    monkeypatch.setattr(holds, "_read_starters", lambda units: {unit: {"default.target"} for unit in units})
    host.inventory.subscribe("web", host.subscriber)
    return family


async def test_an_instance_of_a_guarded_template_waits_for_the_gate_as_a_job_and_as_a_step(family):
    """OWN-50. The timer was started by hand."""
    family.edges += [("part@a.timer", "Triggers", "part@a.service"), ("part@a.service", "Wants", "part@step.service")]
    guards = await family.settle()
    gate = host_files.gate_of("part@a.service")
    assert guards.keys() == {"part@a.service", "part@step.service"}
    assert f"Requires={gate}\n" in guards["part@a.service"]
    assert f"After={gate}\n" in guards["part@step.service"]
    assert (host_files.UNITS / gate).exists()


async def test_an_instance_that_the_host_starts_is_held_when_it_leaves(family):
    """OWN-45."""
    family.edges += [("part@a.timer", "Triggers", "part@a.service"), ("multi-user.target", "Wants", "part@b.service")]
    family.enabled.add("part@a.timer")
    await family.settle()
    family.inventory.unsubscribe("web")
    assert await family.settle() == {}
    assert family.held() == {UNIT, "part@a.timer", "part@a.service", "part@b.service"}


@pytest.mark.parametrize("has_guards", [False, True])
async def test_instances_that_come_and_go_get_neither_a_guard_nor_a_hold(family, has_guards):
    """A joining host gets a guard for each unit that another node has reported."""
    passing = ["part@0-connection.service", "part@0-helper.service", "part@by-hand.service"]
    family.accepting.add("part.socket")
    family.edges += [("part.socket", "PartOf", UNIT), ("part.socket", "Triggers", passing[0])]
    family.edges += [(passing[0], "Wants", passing[1]), (passing[2], "PartOf", UNIT)]
    for unit in passing if has_guards else ():
        host_files.install_guard(unit, host_files.guard_text("web", unit, watched=False))
    assert await family.settle() == {}
    assert family.subscriber.rescoped.call_args.args[0].members.keys() > set(passing)
    assert "part@.service" in host_files.read_guards()
    assert family.held() == set()


async def test_a_joining_host_does_not_hold_the_instances_that_it_was_told_to_guard(family):
    family.edges.append(("part@a.timer", "Triggers", "part@a.service"))
    family.enabled.add("part@a.timer")
    told = {"part@a.timer", "part@a.service"}
    for unit in told:
        host_files.install_guard(unit, host_files.guard_text("web", unit, watched=False))
    assert (await family.settle()).keys() == told
    assert family.held() == set()


@pytest.mark.parametrize(("instance", "reloads"), [("part@a.service", 1), ("part@by-hand.service", 0)])
async def test_systemd_is_reloaded_for_an_instance_that_gets_its_own_guard(family, instance, reloads):
    """For a loaded instance, systemd does not notice the new directory, and says that no reload is needed."""

    async def describe(name, guards):
        unit = await family.describe(name, guards)
        if name == instance and not reload.called:
            unit.files = (str(host_files.guard_path("part@.service")),)
        return unit

    family.edges += [("part@a.timer", "Triggers", "part@a.service"), ("part@by-hand.service", "PartOf", UNIT)]
    reload = family.inventory.systemd.reload = AsyncMock()
    family.inventory.systemd.describe = describe
    await family.settle()
    assert reload.call_count == reloads
