"""The real workload and its sources, on a host whose systemd, network and dead man's switch do as they are told."""

from types import SimpleNamespace

import pytest
import trio
from unit_models import make_unit
from watching import scope_of

from totemd.documents import decode, encode
from totemd.ha import deadlines, host_files
from totemd.ha.core.local.check_times import Standbys
from totemd.ha.core.local.mount_wait import Absence
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.observation import CLEAR, maybe_present
from totemd.ha.core.model.reports import AccountId, Fitness
from totemd.ha.core.placing.risks import Machine, reasons_of, why_unfenced
from totemd.ha.core.ports import Purpose
from totemd.ha.mounts import seal, table
from totemd.ha.runner import escapes
from totemd.ha.runner.activation import presence, starting
from totemd.ha.runner.facilities import Facilities
from totemd.ha.runner.footprint import Footprint
from totemd.ha.runner.guests.qemu.attendant import Attendant
from totemd.ha.runner.hazards import account_ids, own_space
from totemd.ha.runner.scope import Member, Role
from totemd.ha.runner.sources import source
from totemd.ha.runner.sources.scheduler import Scheduler
from totemd.ha.runner.supervisors import tracker, watch
from totemd.ha.runner.supervisors.engines import Guest
from totemd.ha.runner.supervisors.guards import Supervisor
from totemd.ha.runner.supervisors.listing import Listing
from totemd.ha.runner.systemd import UnitState
from totemd.ha.runner.watches import drivers, mount_watch, used_disks
from totemd.ha.runner.watches.drbd_watch import DrbdWatch
from totemd.ha.runner.watches.stall_watch import StallWatch
from totemd.ha.runner.workload import SystemdWorkload
from totemd.ownership.rules import MANUAL, Contender, OwnerRecord, Terms
from totemd.ownership.states import State

pytestmark = pytest.mark.trio

HOST_ROOT = table.Mount(1, 0, "8:0", "/", "/", "rw", "ext4", "/dev/sda", "rw")
DISK = table.Mount(2, 1, "8:16", "/", "/srv/data", "rw", "ext4", "/dev/sdb", "rw")


def nothing(*_, **__):
    pass


def answer(value=None):
    async def call(*_, **__):
        await trio.lowlevel.checkpoint()
        return value

    return call


class Units:
    """Stands for systemd."""

    silent_s = 0.0
    refresh = answer({})
    log = answer(())

    def __init__(self):
        self.states = {}
        self.started = []
        self.active = set()
        """The units that an earlier runner has left."""
        self.shown = {}

    async def properties(self, name):
        return {"ConditionTimestamp": 5, "ConditionResult": True} | self.shown.get(name, {})

    def watch(self, name, changed):
        self.states[name] = UnitState(changed)
        self.states[name].update(*(("active", "running") if name in self.active else ("inactive", "dead")), False)
        return self.states[name]

    async def start(self, name):
        self.started.append(name)
        self.states[name].update("active", "running", False)


class Host:
    def __init__(self, tasks):
        self._tasks = tasks
        self.systemd = Units()
        self.killed = []
        self.complaints = []
        self.notes = []
        self.bugs = []
        self.reports = []
        self.scheduler = Scheduler(tasks, self.complaints.append)

    async def manage(self, unit, scope=None, leftover=None, found=State.STOPPED):
        """Return the workload of a service with this unit, after its first look."""
        mount = SimpleNamespace(absence=Absence(), look=nothing)
        inventory = SimpleNamespace(systemd=self.systemd, shared_mount=mount, take_turn=answer(), rescan=answer())
        addresses = SimpleNamespace(problem="", failure="", interruption="", warnings=(), ips=(), ruled_out=())
        vars(addresses).update(add=nothing, remove=nothing, expire_at=nothing, remains=str)
        deadman = SimpleNamespace(problem="", failure="", pulse=deadlines.Pulse())
        vars(deadman).update(watch=nothing, confirm=answer(), release=answer(True))
        self.inventory, self.addresses, self.deadman = inventory, addresses, deadman
        facilities = Facilities(
            nodeid=1,
            inventory=inventory,
            network=SimpleNamespace(group=lambda *_: addresses),
            scheduler=self.scheduler,
            kill=self.killed.append,
            deadman=deadman,
            jobs=SimpleNamespace(nodeid=1),
            changed=nothing,
            publish_log=nothing,
            standbys=lambda _: Standbys(),
            reports=lambda _: self.reports,
            note=lambda *note: self.notes.append(note),
            note_bug=lambda name, error: self.bugs.append((name, type(error))),
        )
        workload = SystemdWorkload("web", Definition(Resources((unit,))), facilities, leftover)
        if scope is None:
            scope = scope_of(unit)
            scope.start_order.append(unit)
        workload.rescoped(scope)
        self._tasks.start_soon(workload.run)
        await trio.sleep(2)
        assert workload.state is found
        return workload


@pytest.fixture
async def host(nursery, monkeypatch, tmp_path):
    async def at_once(function, *arguments, **_):
        await trio.lowlevel.checkpoint()
        return function(*arguments)

    monkeypatch.setattr(host_files, "RUN", tmp_path)
    monkeypatch.setattr(source, "in_thread", at_once)
    monkeypatch.setattr(watch, "in_thread", at_once)
    monkeypatch.setattr(tracker, "in_thread", at_once)
    monkeypatch.setattr(escapes, "observe", answer({}))
    monkeypatch.setattr(StallWatch, "concerns", nothing)
    monkeypatch.setattr(drivers, "look", lambda _: {})
    monkeypatch.setattr(drivers, "probe", answer({}))
    for module in (deadlines, presence, starting):
        monkeypatch.setattr(module, "clock", trio.current_time)
    host = Host(nursery)
    yield host
    assert not host.bugs


async def start(workload, left_s):
    workload.expire_at(trio.current_time() + left_s)
    workload.start(7)
    await trio.sleep(2)


@pytest.mark.parametrize(("left_s", "state"), [(10, State.RUNNING), (0, State.FAILED)])
async def test_nothing_starts_after_the_deadline(host, autojump_clock, left_s, state):
    workload = await host.manage("web.socket")
    await start(workload, left_s)
    assert workload.state is state
    assert bool(host.systemd.started) == host_files.ServiceFiles("web").owner.exists() == (state is State.RUNNING)


@pytest.mark.parametrize(("wait_s", "state"), [(7, State.RUNNING), (9, State.FAILED)])
async def test_a_renewal_that_comes_too_late_kills(host, autojump_clock, wait_s, state):
    workload = await host.manage("web.socket")
    await start(workload, 10)
    await trio.sleep(wait_s)
    workload.expire_at(trio.current_time() + 10)
    await trio.sleep(1)
    assert workload.state is state
    assert bool(host.killed) == (state is State.FAILED)


@pytest.mark.parametrize("probed", [CLEAR, maybe_present("the agent gave no answer")])
async def test_a_standby_reports_what_its_probe_has_found(host, autojump_clock, monkeypatch, probed):
    monkeypatch.setattr(drivers, "probe", answer({"ha-ocf@web.service": probed}))
    workload = await host.manage("ha-ocf@web.service")
    assert workload.observation.activity is probed.activity


WITH_ADDRESS = Definition(Resources(("web.socket",), ("192.0.2.1/24",)))


async def readdressing(host):
    """Return a running workload that waits for the dead man's switch, and what is done to its addresses."""
    workload = await host.manage("web.socket")
    await start(workload, 10)
    steps = []
    host.confirmed = trio.Event()
    host.inventory.forget = nothing
    host.deadman.confirm = host.confirmed.wait
    host.deadman.watch = lambda footprint, **_: steps.append(("watch", *footprint.ips))
    host.addresses.change = lambda texts: steps.append(("change", *texts))
    host.addresses.add = lambda deadline: steps.append(("add", deadline))
    workload.configure(WITH_ADDRESS)
    await trio.sleep(0.1)
    steps.clear()
    workload.readdress()
    await trio.sleep(0.1)
    assert steps == [("watch", "192.0.2.1")]
    assert "192.0.2.1/24" in host_files.ServiceFiles("web").resources.read_text()
    return workload, steps


async def test_a_new_address_is_under_the_deadline_before_it_is_added(host, autojump_clock):
    workload, steps = await readdressing(host)
    host.confirmed.set()
    await trio.sleep(0.1)
    assert steps[1:3] == [("change", "192.0.2.1/24"), ("add", workload.deadline)]
    assert (workload.state, workload.resources) == (State.RUNNING, WITH_ADDRESS.resources)
    assert host.systemd.started == ["web.socket"]


@pytest.mark.parametrize(("event", "state"), [("undone", State.RUNNING), ("deadline", State.FAILED)])
async def test_a_new_address_is_not_added_too_late(host, autojump_clock, event, state):
    workload, steps = await readdressing(host)
    if event == "undone":
        workload.configure(Definition(Resources(("web.socket",))))
    else:
        await trio.sleep(10)
    host.confirmed.set()
    await trio.sleep(1)
    assert workload.state is state
    assert "add" not in [step[0] for step in steps]
    assert event != "undone" or steps[-1] == ("watch",)


async def test_a_file_system_that_breaks_fails_the_service(host, autojump_clock, monkeypatch):
    mount = SimpleNamespace(path="/srv", disk="254:16")
    faults = [""]
    monkeypatch.setattr(mount_watch, "table", SimpleNamespace(read=lambda: [mount]))
    monkeypatch.setattr(mount_watch, "fault", lambda *_: faults[-1])
    monkeypatch.setattr(seal, "seal", nothing)
    monkeypatch.setattr(seal, "unseal", nothing)
    monkeypatch.setattr(table, "read", lambda *_: [])
    workload = await host.manage("srv.mount")
    await start(workload, 60)
    assert workload.state is State.RUNNING
    faults.append("it has shut down")
    await trio.sleep(2 * mount_watch.POLL_S)
    assert (workload.state, workload.detail) == (State.FAILED, faults[-1])


async def test_a_standby_whose_drbd_has_never_been_examined_is_not_ready(host, autojump_clock, monkeypatch):
    def crash(_, names):
        raise KeyError("bug")

    monkeypatch.setattr(DrbdWatch, "_poll", crash)
    workload = await host.manage("ha-drbd@r0.service")
    for _ in range(20):
        assert workload.observation.ability == "unknown"
        await trio.sleep(10)
    assert host.complaints


async def test_a_standby_whose_trial_of_a_guest_does_not_end_is_not_ready(host, autojump_clock, monkeypatch):
    monkeypatch.setattr(Attendant, "look", lambda _: trio.sleep_forever())
    workload = await host.manage("ha-qemu@web.service")
    await trio.sleep(Attendant.valid_s)
    assert [one.id for one in workload.observation.warnings] == ["unwatched:guests"]
    assert workload.observation.ability == "unknown"


def edited(*, needs_fencing):
    scope = scope_of("web.socket")
    scope.start_order.append("web.socket")
    unit = scope.members["web.socket"].unit
    unit.shares_storage = needs_fencing
    return scope


async def test_a_disk_that_the_start_itself_finds_waits_until_the_record_forbids_a_takeover(host, autojump_clock):
    workload = await host.manage("web.socket")

    async def rescan(*_):
        workload.rescoped(edited(needs_fencing=True))

    host.inventory.rescan = rescan
    workload.note_record(OwnerRecord(Contender(), Terms()))
    await start(workload, 100)
    assert (workload.state, host.systemd.started, workload.units[0].disk) == (State.STARTING, [], True)
    workload.note_record(OwnerRecord(Contender(), Terms(mode=MANUAL)))
    await trio.sleep(0.1)
    assert host.systemd.started == ["web.socket"]


@pytest.mark.parametrize("is_running", [False, True])
async def test_an_edit_ends_the_need_for_fencing_only_in_a_stopped_service(host, autojump_clock, is_running):
    workload = await host.manage("web.socket")
    workload.rescoped(edited(needs_fencing=True))
    if is_running:
        await start(workload, 100)
    workload.rescoped(edited(needs_fencing=False))
    assert workload.units[0].disk == is_running


ORDER = ["prepare.service", "db.socket", "migrate.service", "web.socket", "announce.service"]
"""Those that are no sockets are tasks."""


def leave_behind(deadline):
    files = host_files.ServiceFiles("web")
    files.owner.touch()
    deadlines.Deadline(files.deadline).at = deadline
    return presence.Leftover(None, Footprint("web", ORDER), deadlines.Deadline(files.deadline))


@pytest.mark.parametrize(
    ("active", "was_complete", "started"),
    [
        (["db.socket", "web.socket"], True, []),
        (["db.socket"], True, ["web.socket"]),
        (["db.socket", "web.socket"], False, ORDER[4:]),
        (["db.socket"], False, ORDER[2:]),
    ],
)
async def test_a_takeover_repeats_nothing_of_a_start(host, autojump_clock, active, was_complete, started):
    scope = scope_of(*ORDER)
    scope.start_order += ORDER
    for name in ORDER[::2]:
        scope.members[name].unit.type = "oneshot"
    if was_complete:
        host_files.ServiceFiles("web").started.touch()
    host.systemd.active = set(active)
    workload = await host.manage("web.socket", scope, leave_behind(10), State.STRAY)
    assert (workload.is_intact, workload.deadline) == (True, 10)
    await start(workload, 10)
    assert (host.systemd.started, host_files.ServiceFiles("web").started.exists()) == (started, True)


async def take_over(host, scope, active, failed=(), *, was_complete=True):
    """Return what a new runner starts."""
    if was_complete:
        host_files.ServiceFiles("web").started.touch()
    host.systemd.active = set(active)
    workload = await host.manage("web.socket", scope, leave_behind(10), State.STRAY)
    for name in failed:
        host.systemd.states[name].update("failed", "failed", False)
    await start(workload, 10)
    return host.systemd.started


@pytest.mark.parametrize(
    ("role", "settings", "has_failed", "is_started"),
    [
        (Role.WORKER, {}, False, True),
        (Role.WORKER, {}, True, True),
        (Role.WORKER, {"TriggeredBy": ["web.socket"]}, False, False),
        (Role.WORKER, {"TriggeredBy": ["web.socket"]}, True, True),
        (Role.NEEDED, {}, False, False),
        (Role.NEEDED, {}, True, True),
        (Role.OPTIONAL, {}, True, True),
        (Role.ON_DEMAND, {}, True, False),
        (Role.WORKER, {"Type": "oneshot"}, True, False),
        (Role.OPTIONAL, {"Type": "oneshot", "RemainAfterExit": True}, True, False),
        (Role.OPTIONAL, {"TriggeredBy": ["job.timer"]}, True, False),
    ],
)
async def test_a_takeover_starts_a_pulled_in_unit_that_has_died_but_no_task_or_job(
    host, autojump_clock, role, settings, has_failed, is_started
):
    scope = scope_of("db.socket", "alive.service")
    scope.members["web.socket"] = Member(make_unit("web.socket", Wants=["alive.service", "x.service"]), "", Role.WORKER)
    scope.members["x.service"] = Member(make_unit("x.service", **settings), "", role)
    scope.start_order += ["db.socket", "web.socket"]
    active = "db.socket", "web.socket", "alive.service"
    started = await take_over(host, scope, active, ["x.service"] if has_failed else [])
    assert started == (["x.service"] if is_started else [])


@pytest.mark.parametrize("was_complete", [False, True])
@pytest.mark.parametrize("is_enabled", [False, True])
@pytest.mark.parametrize(
    ("shown", "is_skipped"),
    [
        ({"ConditionResult": False}, True),
        ({"Result": "exec-condition"}, True),
        ({"ConditionResult": False, "ConditionTimestamp": 0}, False),
    ],
)
async def test_a_takeover_leaves_out_a_worker_that_its_own_condition_has_skipped(
    host, autojump_clock, shown, is_skipped, is_enabled, was_complete
):
    scope = scope_of("web.socket")
    scope.members["web.socket"] = Member(make_unit("web.socket", Wants=[] if is_enabled else ["x.service"]), "")
    scope.members["x.service"] = Member(make_unit("x.service"), "", Role.WORKER)
    scope.start_order += ["web.socket", "x.service"] if is_enabled else ["web.socket"]
    host.systemd.shown["x.service"] = shown
    # Until its turn has come, it is the guard that has skipped an enabled unit, at the boot.
    is_done = is_skipped and (was_complete or not is_enabled)
    started = await take_over(host, scope, ["web.socket"], was_complete=was_complete)
    assert started == ([] if is_done else ["x.service"])


async def test_a_takeover_tries_a_listed_unit_again_that_was_skipped(host, autojump_clock):
    scope = scope_of("web.socket", "x.service")
    scope.listed = scope.start_order = ["web.socket", "x.service"]
    host.systemd.shown["x.service"] = {"ConditionResult": False}
    assert await take_over(host, scope, ["web.socket"]) == ["x.service"]


@pytest.mark.parametrize("puller", ["web.socket", "setup.service"])
async def test_a_takeover_starts_the_units_that_have_died_in_their_order(host, autojump_clock, puller):
    scope = scope_of("db.socket", "web.socket", "z.service", "last.socket")
    scope.members["a.service"] = Member(make_unit("a.service", After=["z.service"]), "", Role.WORKER)
    scope.members[puller] = Member(make_unit(puller, Type="oneshot", Wants=["a.service", "z.service"]), "", Role.WORKER)
    scope.start_order += dict.fromkeys(["db.socket", "web.socket", puller, "last.socket"])
    assert await take_over(host, scope, ["web.socket"]) == ["db.socket", "z.service", "a.service", "last.socket"]


async def test_a_kill_at_a_predecessors_deadline_gets_into_the_history(host, autojump_clock):
    await trio.sleep(5)
    await host.manage("web.socket", leftover=leave_behind(1))
    assert [note[:2] for note in host.notes] == [("web", "killed")]


async def test_a_start_that_raises_fails_the_service(host, autojump_clock):
    workload = await host.manage("web.socket")
    host.inventory.rescan = lambda *_: {}["a bug"]
    await start(workload, 10)
    assert (workload.state, host.bugs.pop()) == (State.FAILED, ("web", KeyError))
    assert "internal error" in workload.detail


async def test_a_look_that_raises_is_reported_and_tried_again(host, autojump_clock):
    workload = await host.manage("web.socket")
    await start(workload, 100)
    host.systemd.refresh = lambda *_: {}["a bug"]
    workload.wake()
    await trio.sleep(1.5)
    assert (workload.state, set(host.bugs), host.killed) == (State.RUNNING, {("web", KeyError)}, [])
    del host.systemd.refresh
    host.bugs.clear()
    host.addresses.failure = "its address is lost"
    await trio.sleep(2)
    assert workload.state is State.FAILED


async def test_the_sight_of_an_engine_keeps_the_other_reasons_for_fencing(host, autojump_clock):
    workload = await host.manage("web.socket")
    workload.rescoped(edited(needs_fencing=True))
    await start(workload, 100)
    workload.rescoped(edited(needs_fencing=False))
    workload._parts.units.supervised._noticed()
    assert workload.units[0].disk


@pytest.mark.parametrize("cause", ["disk", "used disk", "outside work"])
async def test_a_new_runner_knows_why_the_copy_needs_fencing_until_it_has_stopped(host, autojump_clock, cause):
    scope = scope_of("web.socket", "db.socket")
    scope.start_order += scope.members
    scope.members["web.socket"].unit.shares_storage = cause == "disk"
    first = await host.manage("web.socket", scope)
    await start(first, 100)
    if cause == "outside work":
        first._observer.outside_work.evidence = {"web.socket": "it has had tmux launched"}
    elif cause == "used disk":
        first._observer.used_disks.found = {"web.socket": "/srv/data"}
    first._results_changed()
    host.systemd.active = set(scope.members)
    edited = scope_of(*scope.members)
    second = await host.manage("web.socket", edited, presence.read_leftovers()["web"], State.STRAY)
    assert [unit.name for unit in second.units if reasons_of(unit)] == ["web.socket"]
    for state in host.systemd.states.values():
        state.update("inactive", "dead", False)
    await trio.sleep(2)
    assert (second.state, any(map(reasons_of, second.units))) == (State.STOPPED, False)


@pytest.fixture
def hand_mounted(host, monkeypatch):
    """Give the host a disk at /srv/data that its boot has not mounted, and return the scope of a server."""

    async def get(name, _interface, key):
        since_us = 1 if name == "basic.target" else 2
        return {"ActiveState": "active", "ActiveEnterTimestampMonotonic": since_us}.get(key, 0)

    systemd = host.systemd
    systemd.get = get
    systemd.describe = answer(make_unit("srv-data.mount"))
    systemd.is_shutting_down = answer(False)
    systemd.stop = lambda name, *_: systemd.states[name].update("inactive", "dead", False)
    monkeypatch.setattr(table, "read", lambda: [HOST_ROOT, DISK])
    scope = scope_of()
    unit = make_unit("web.service", ExecStart=[("/bin/web", ["web", "/srv/data/www"])])
    scope.members[unit.name] = Member(unit, "", Role.WORKER)
    scope.start_order.append(unit.name)
    return scope


async def stop(workload):
    workload.stop(Purpose.RESTART)
    with trio.fail_after(60):
        while workload.state is not State.STOPPED:
            await trio.sleep(0.01)


def ids_of(workload):
    return [condition.id for condition in workload.observation.conditions]


async def test_the_volume_of_a_named_container_is_its_units_disk(host, hand_mounted, autojump_clock, monkeypatch):
    pid = 2**22 + 1
    view = [HOST_ROOT._replace(device="0:60", kind="overlay"), DISK._replace(path="/data")]
    monkeypatch.setattr(used_disks, "namespaces", lambda pids: [([pid], view)] if pid in pids else [])
    scope = scope_of("web.service", "other.service")
    scope.start_order += scope.members
    workload = await host.manage("web.service", scope)
    await start(workload, 1000)
    guest = Guest(Supervisor.DOCKER, "web", (), is_active=True, pid=pid)
    monkeypatch.setattr(Listing, "active", lambda _: {guest: "web.service"})
    await trio.sleep(20)
    assert {unit.name: unit.used_mount for unit in workload.units if unit.disk} == {"web.service": "/srv/data"}


async def test_a_disk_that_was_only_observed_can_be_full(host, hand_mounted, autojump_clock, monkeypatch):
    host.scheduler.add(own_space.OwnSpace)
    monkeypatch.setattr(own_space, "_measure", lambda *_: {"space": (0, 1000), "inodes": (0, 0)})
    workload = await host.manage("web.service", hand_mounted)
    await start(workload, 1000)
    await trio.sleep(5)
    assert "low-space:/srv/data" in ids_of(workload)


async def test_ids_are_compared_for_a_disk_that_was_only_observed(host, hand_mounted, autojump_clock, monkeypatch):
    host.scheduler.add(account_ids.AccountIds)
    account = AccountId("web.service", ":", "user", "web", 101)
    monkeypatch.setattr(account_ids, "_ids_of", lambda *_: [account])
    monkeypatch.setattr(account_ids, "_local_number", lambda _: 101)
    owner = await host.manage("web.service", hand_mounted)
    await start(owner, 1000)
    await trio.sleep(5)
    # A drain chooses the next node after the stop.
    await stop(owner)
    assert owner.exposure.account_ids == (account,)
    report = decode(Fitness, encode(Fitness("web", units=owner.units, exposure=owner.exposure)))

    monkeypatch.setattr(account_ids, "_local_number", lambda _: 999)
    standby = await host.manage("web.service", hand_mounted)
    for reports, expected in (([report], ["other-id:web"]), ([], [])):
        host.reports = reports
        standby.note_record(None)
        await trio.sleep(1)
        assert ids_of(standby) == expected


async def test_the_advice_about_a_local_disk_ends_its_warning(host, hand_mounted, autojump_clock):
    def warning():
        return why_unfenced("web", workload.definition, workload.units, Machine())

    async def restart():
        await stop(workload)
        await start(workload, 1000)
        assert workload.state is State.RUNNING

    workload = await host.manage("web.service", hand_mounted)
    await start(workload, 1000)
    await restart()
    assert "if /srv/data is a local disk that no other host can reach, put it into /etc/fstab" in warning()
    assert "run `systemctl daemon-reload` there, and then `totemctl service restart web`" in warning()

    # At the reload, systemd makes this of an entry without noauto.
    host.systemd.describe = answer(make_unit("srv-data.mount", RequiredBy=["local-fs.target"]))
    await trio.sleep(60)
    assert "unfenced:web.service/disk" in warning(), "the finding holds until the service stops"
    await restart()
    await trio.sleep(60)
    assert warning() == ""
    assert workload.exposure.used_mounts == ()


@pytest.mark.parametrize("is_running", [False, True])
async def test_a_stop_command_that_an_edit_removes_counts_until_the_service_stops(host, autojump_clock, is_running):
    workload = await host.manage("web.socket")
    scope = edited(needs_fencing=False)
    unit = scope.members["web.socket"].unit
    unit.remains = unit.has_stop_command = True
    workload.rescoped(scope)
    if is_running:
        await start(workload, 100)
    workload.rescoped(edited(needs_fencing=False))
    assert workload.units[0].needs_stop_command == is_running
