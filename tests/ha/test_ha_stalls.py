"""Stalled IO: the runner's watch on copies of the kernel's files, and the checks that it excuses."""

import os
from math import inf
from unittest.mock import AsyncMock, Mock

import pytest
import pytest_trio
import trio
from watching import Watching, scope_of, watched

from totemd.documents import InvalidDocument
from totemd.errors import OperatorError
from totemd.ha import host_files
from totemd.ha.agents import ocf
from totemd.ha.core.local.check_times import Standbys, StartHistory
from totemd.ha.core.local.mount_wait import Absence
from totemd.ha.core.local.stalls import Device, Drops, Partner, Stalls
from totemd.ha.core.model.definitions import Definition, Resources, Supervision
from totemd.ha.core.model.observation import CLEAR, present
from totemd.ha.core.ports import Purpose
from totemd.ha.mounts import table
from totemd.ha.runner import cgroups, monitor
from totemd.ha.runner.activation import stopping
from totemd.ha.runner.scope import Scope
from totemd.ha.runner.sources import source
from totemd.ha.runner.sources.scheduler import Scheduler
from totemd.ha.runner.watches import block_devices, stall_watch
from totemd.ha.runner.workload import SystemdWorkload
from totemd.ha.storage import counters, lvm
from totemd.ha.storage.drbd import dropping, resource
from totemd.ownership.states import State
from totemd.record import replace

IN_SYNC = "Connected ro:Primary/Secondary ds:UpToDate/UpToDate C r"
STANDBY = "Connected ro:Secondary/Primary ds:UpToDate/UpToDate C r"
FROZEN = "StandAlone ro:Primary/Unknown ds:UpToDate/DUnknown   s"
ALONE = "WFConnection ro:Primary/Unknown ds:UpToDate/Outdated C r"
SYNCING = "WFBitMapS ro:Primary/Secondary ds:UpToDate/Consistent C r"
READY = Partner(can_take_over=True)
SICK = Partner(can_take_over=True, stalled=frozenset({"r0"}))
OWN = "the disk vdb of DRBD resource r0 has stalled"


def with_timeout(timeout_s):
    return Definition(Resources(), supervision=Supervision(stall_timeout_s=timeout_s))


class Host:
    """Has /srv on dm-0 on drbd0 on vdb, and /san on vdc."""

    def __init__(self, root, tasks):
        self.root = root
        self.partner = READY
        self.commands = []
        self.files = host_files.ServiceFiles("data")
        self.write("r0.minors", "0")
        self.write("block/drbd0/slaves/vdb", "")
        self.write("block/dm-0/slaves/drbd0", "")
        for name in ("vdb", "vdc", "drbd0", "dm-0"):
            self.disk(name)
            (root / "block" / name / "slaves").mkdir(exist_ok=True)
        (root / "253:0").symlink_to("block/dm-0")
        (root / "254:32").symlink_to("block/vdc")
        self.drbd(IN_SYNC)
        self.watch = stall_watch.StallWatch(self.files, lambda: self.partner, print)
        service = watched("ha-drbd@r0.service", "srv.mount", "san.mount", "app.service", state=State.RUNNING)
        self.watching = Watching(tasks, self.watch, replace(service, definition=with_timeout(30)))

    def write(self, path, text):
        (self.root / path).parent.mkdir(parents=True, exist_ok=True)
        (self.root / path).write_text(text)

    def disk(self, name, in_flight=0, write_ms=0, read_ms=2):
        self.write(f"block/{name}/inflight", f"{0:8} {in_flight:8}\n")
        self.write(f"block/{name}/stat", f"1 0 8 {read_ms} {in_flight} 0 8 {write_ms} {in_flight} 5 5 0 0 0 0 0 0\n")

    def drbd(self, state, lo=0, pe=0, ns=0):
        counts = f"ns:{ns} nr:0 dw:4 dr:8 al:1 bm:0 lo:{lo} pe:{pe} ua:0 ap:{max(lo, pe)} ep:1 wo:f oos:0"
        self.write("proc", f"version: 8.4.11 (api:1/proto:86-101)\n 0: cs:{state}-----\n    {counts}\n")
        self.disk("dm-0", max(lo, pe))

    def run(self, *words):
        self.commands.append(" ".join(words))
        self.drbd(FROZEN, pe=1)

    @property
    def warnings(self):
        return {warning.id: warning.text for warning in self.watching.seen.warnings}


def mount(device, path):
    return table.Mount(2, 1, device, "/", path, "rw", "ext4", "", "rw")


@pytest_trio.trio_fixture
async def host(tmp_path, monkeypatch, nursery):
    async def directly(function, *arguments, **_):
        return function(*arguments)

    monkeypatch.setattr(source, "in_thread", directly)
    monkeypatch.setattr(stall_watch, "in_thread", directly)
    monkeypatch.setattr(stall_watch, "clock", trio.current_time)
    monkeypatch.setattr(counters, "BLOCK", tmp_path / "block")
    monkeypatch.setattr(lvm, "BLOCK", tmp_path / "block")
    monkeypatch.setattr(counters, "QUEUES", tmp_path / "debug")
    monkeypatch.setattr(block_devices, "NUMBERS", tmp_path)
    monkeypatch.setattr(resource, "PROC", tmp_path / "proc")
    monkeypatch.setattr(resource, "RUN", tmp_path)
    monkeypatch.setattr(host_files, "RUN", tmp_path)
    monkeypatch.setattr(table, "read", lambda: [mount("253:0", "/srv"), mount("254:32", "/san")])
    host = Host(tmp_path, nursery)
    monkeypatch.setattr(resource, "run", host.run)
    await trio.sleep(0.5)
    return host


@pytest.mark.trio
async def test_the_owners_stalled_disk_is_reported_and_left_at_the_timeout(host, autojump_clock):
    host.drbd(IN_SYNC, lo=1)
    host.disk("vdb", 1)
    await trio.sleep(15)
    assert not host.warnings
    await trio.sleep(1)
    assert host.warnings == {"stalled-disk:r0": OWN}
    assert host.watch.held_up_at == 16
    await trio.sleep(14)
    assert not host.watching.failure
    await trio.sleep(1)
    assert host.watching.failure == OWN

    for state, partner, timeout_s, leaves in (
        (ALONE, READY, 30, False),
        (IN_SYNC, Partner(), 30, False),
        (IN_SYNC, SICK, 30, False),
        (IN_SYNC, READY, 0, False),
        (FROZEN, READY, 30, True),
    ):
        host.drbd(state, lo=1, pe=1)
        host.partner = partner
        host.watching.change(definition=with_timeout(timeout_s))
        await trio.sleep(2)
        assert bool(host.watching.failure) == leaves
        assert host.watch.resources == {"r0"}
    assert not host.commands

    host.disk("vdb", 1, write_ms=9)
    await trio.sleep(1)
    assert host.watching.seen == CLEAR


@pytest.mark.parametrize(
    ("state", "pending", "warnings"),
    [
        (IN_SYNC, 0, {"stalled-disk:r0": "the disk drbd0 of DRBD resource r0 has stalled"}),
        (STANDBY, 0, {"stalled-standby:r0": "the disk drbd0 of DRBD resource r0 has stalled"}),
        (IN_SYNC, 1, {"stalled-disk:r0": "DRBD resource r0 waits for its peer"}),
        (SYNCING, 0, {"stalled-disk:r0": "DRBD resource r0 waits for its peer"}),
        (FROZEN, 0, {}),
        (FROZEN, 1, {}),
    ],
)
@pytest.mark.trio
async def test_whose_request_it_is_if_the_disk_counts_none(host, autojump_clock, state, pending, warnings):
    host.drbd(state, lo=1, pe=pending)
    host.watching.change(state=State.STOPPED if state == STANDBY else State.RUNNING)
    await trio.sleep(17)
    assert host.warnings == warnings
    assert ocf._was_held_up(host.files, 17) == (state != STANDBY)
    assert not ocf._was_held_up(host.files, 23)
    assert not host.commands


@pytest.mark.trio
async def test_a_sick_standby_is_dropped_once_a_write_waits_for_it(host, autojump_clock):
    host.partner = SICK
    await trio.sleep(3)
    assert not host.commands
    host.drbd(IN_SYNC, pe=1)
    await trio.sleep(5)
    assert host.commands == ["drbdadm disconnect --force r0"]
    assert dropping.dropped_until("r0") == 5
    host.drbd(ALONE)
    await trio.sleep(1)
    assert dropping.dropped_until("r0") is None


@pytest.mark.trio
async def test_a_failed_drop_is_repeated_after_a_pause(host, autojump_clock, monkeypatch):
    def fail(*words):
        host.commands.append(words)
        raise OperatorError("a typo in r1.res")

    monkeypatch.setattr(resource, "run", fail)
    host.partner = SICK
    host.drbd(IN_SYNC, pe=1)
    await trio.sleep(25)
    assert len(host.commands) == 2


def test_repeated_drops_keep_the_standby_away_for_longer():
    drops = Drops()
    assert [drops.add(now) - now for now in (0, 100, 500, 1000, 3000, 7000)] == [0, 60, 240, 960, 960, 0]


@pytest.mark.parametrize("growth", [-1, 0, 1])
@pytest.mark.trio
async def test_slow_disks_cause_nothing(host, autojump_clock, growth):
    for step in range(3):
        host.drbd(IN_SYNC, lo=50, pe=50 + growth * step, ns=step * (growth >= 0))
        host.disk("drbd0", 50, write_ms=step * (growth > 0))
        host.disk("vdb", 50, write_ms=step)
        host.disk("vdc", 50, write_ms=step)
        await trio.sleep(10)
        assert host.watching.seen == CLEAR


@pytest.mark.parametrize("sign", ["counted", "flush", "suspended"])
@pytest.mark.trio
async def test_a_stalled_shared_disk_is_only_reported(host, autojump_clock, sign):
    host.watching.change(definition=with_timeout(20))
    if sign == "flush":
        host.write("block/vdc/queue/iostats", "1\n")
        host.write("debug/vdc/hctx0/busy", "00000000deadbeef {.op=FLUSH, .cmd_flags=PREFLUSH, .state=in_flight}\n")
    elif sign == "suspended":
        host.write("block/vdc/dm/suspended", "1\n")
    for second in range(25):
        host.disk("vdc", second * (sign == "counted"))
        await trio.sleep(1)
    assert host.warnings == {"stalled-disk:vdc": "the disk vdc has stalled"}
    assert host.watching.seen.conditions == host.watching.seen.warnings
    assert host.watch.held_up_at == 25
    assert ocf._was_held_up(host.files, 25)


@pytest.mark.parametrize(("disk", "expected"), [("vdc", ["unwatched:vdc"]), ("vdb", []), ("dm-0", [])])
@pytest.mark.trio
async def test_a_disk_without_statistics_is_a_warning_unless_another_device_counts(
    host, autojump_clock, disk, expected
):
    host.write(f"block/{disk}/queue/iostats", "0\n")
    await trio.sleep(2)
    assert list(host.warnings) == expected
    host.write(f"block/{disk}/queue/iostats", "1\n")
    await trio.sleep(2)
    assert not host.warnings


@pytest.mark.parametrize("sign", ["in flight", "path check"])
@pytest.mark.trio
async def test_a_disk_that_counts_no_completions_never_looks_stalled(host, autojump_clock, sign):
    for disk in ("vdb", "vdc"):
        host.write(f"block/{disk}/queue/iostats", "0\n")
        host.write(f"block/{disk}/mq/0/cpu_list", "0\n")
        if sign == "in flight":
            host.disk(disk, 4)
        else:
            host.write(f"block/{disk}/device/device_busy", "1\n")
            host.write(f"block/{disk}/device/iodone_cnt", "0xa0\n")
    await trio.sleep(35)
    assert not host.watching.failure
    assert list(host.warnings) == ["unwatched:vdc"]


@pytest.mark.parametrize("device", ["drbd0", "dm-0"])
@pytest.mark.trio
async def test_a_device_above_shows_the_stall_of_a_disk_without_statistics(host, autojump_clock, device):
    host.write("block/vdb/queue/iostats", "0\n")
    host.write("block/vdb/device/device_busy", "1\n")
    if device == "drbd0":
        host.drbd(IN_SYNC, lo=1)
    else:
        # Older kernels count for a stacked device whatever its flag says.
        host.write("block/dm-0/queue/iostats", "0\n")
        (host.root / "block/dm-0/slaves/drbd0").rename(host.root / "block/dm-0/slaves/vdb")
        host.disk("dm-0", 1)
    for second in range(35):
        # SCSI counts a command that times out as done.
        host.write("block/vdb/device/iodone_cnt", f"{second // 10:#x}\n")
        await trio.sleep(1)
    assert {"drbd0": "stalled-disk:r0", "dm-0": "stalled-disk:dm-0"}[device] in host.warnings
    assert bool(host.watching.failure) == (device == "drbd0")


@pytest.mark.parametrize(("first_path", "held_up_at"), [("/san", 17), ("/", None)])
@pytest.mark.trio
async def test_a_disk_of_the_host_excuses_no_check(host, autojump_clock, monkeypatch, first_path, held_up_at):
    monkeypatch.setattr(table, "read", lambda: [mount("254:32", first_path), mount("254:32", "/san")])
    host.watching.change(scope=scope_of("san.mount"))
    host.disk("vdc", 1)
    await trio.sleep(17)
    assert list(host.warnings) == ["stalled-disk:vdc"]
    assert host.watch.held_up_at == held_up_at


@pytest.mark.parametrize(("in_flight", "warnings"), [("0 1", {"stalled-disk:r0": OWN}), ("1 0", {})])
@pytest.mark.trio
async def test_completed_reads_do_not_hide_a_hung_write(host, autojump_clock, in_flight, warnings):
    host.drbd(IN_SYNC, lo=1)
    for second in range(17):
        host.disk("vdb", 1, read_ms=second)
        host.write("block/vdb/inflight", in_flight)
        await trio.sleep(1)
    assert host.warnings == warnings


@pytest.mark.parametrize("stops_first", [False, True])
@pytest.mark.trio
async def test_the_stop_on_a_stalled_disk_is_a_kill(host, nursery, autojump_clock, monkeypatch, stops_first):
    monkeypatch.setattr(stopping, "clock", trio.current_time)
    monkeypatch.setattr(stopping, "KILL_AGAIN_S", 0.5)
    host.watching.board.close()
    facilities = Mock(
        reports=lambda _: (),
        partner=lambda _: READY,
        deadman=Mock(problem="", failure=""),
        scheduler=Scheduler(nursery, pytest.fail),
    )
    facilities.network.group.return_value = Mock(problem="", failure="", warnings=(), ips=())
    facilities.inventory.systemd.silent_s = 0
    facilities.inventory.systemd.is_shutting_down = AsyncMock(return_value=False)
    facilities.inventory.shared_mount.absence = Absence()
    definition = with_timeout(20)
    workload = SystemdWorkload("data", definition, facilities, None)
    workload._parts.presence.observe = AsyncMock(return_value=present("/srv is still mounted"))
    workload._parts.units.supervised.kill_soon = lambda: True
    workload.state = State.RUNNING
    # Only the watch for stalls learns of the disk.
    monkeypatch.setattr(stall_watch, "resources_of", lambda _: ["r0"])
    workload._observer.stalls.concerns = lambda _: True
    workload._observer.seen = present("it runs")
    workload._observer.follow(Scope())
    host.drbd(IN_SYNC, lo=1)
    host.disk("vdb", 1)
    if stops_first:
        workload.stop(Purpose.MOVE)
    await trio.sleep(17)
    assert workload.observation.bar.text == workload.observation.warnings[0].text == OWN
    assert workload._observer.stalls.resources == {"r0"}
    assert not facilities.kill.called

    await trio.sleep(5)
    if not stops_first:
        # The core decides on the stop, which it does not during maintenance.
        assert not facilities.kill.called
        await workload._overseer._judge(
            monitor.Findings(Scope(), {}), Mock(failure=""), responds=True, is_overdue=False
        )
        assert (workload.state, workload.detail, workload.abandoned) == (State.FAILED, OWN, True)
        workload.stop(Purpose.MOVE)
    assert facilities.kill.called
    with trio.fail_after(definition.terms.stop_s + 5):
        await workload._stop()
    assert (workload.state, workload.detail) == (State.BLOCKED, f"{OWN}, and /srv is still mounted")


@pytest.mark.trio
async def test_the_devices_of_groups_agents_and_guests_are_found(host, autojump_clock, monkeypatch):
    host.write("block/dm-0/dm/name", "vg-data\n")
    host.write("block/dm-0/dm/uuid", "LVM-abc\n")
    assert block_devices.used_by(["ha-lvm@vg.service"]).own == {"dm-0"}
    agent = ocf.Resource("fs", "heartbeat:Filesystem", {"directory": "/san/"}, *[{}] * (len(ocf.Resource._fields) - 3))
    monkeypatch.setattr(ocf, "RUN", host.root)
    ocf._record(agent, ocf.Phase.RUNNING)
    assert block_devices.used_by(["ha-ocf@fs.service"]).own == {"vdc"}
    monkeypatch.setattr(cgroups, "processes", lambda _: {os.getpid()})
    monkeypatch.setattr(table, "read", lambda pid=0: [mount("254:32", "/")] if pid else [])
    with open("/dev/zero", "rb"):
        assert block_devices.used_by(["ha-qemu@vm.service"]).own >= {"zero", "vdc"}
    assert counters.read(["zero"], bool) == {}


@pytest.mark.parametrize(
    ("is_top_working", "is_leg_waiting", "stall"),
    [(False, True, (19, "sda")), (True, True, (0, "md0")), (False, False, (0, "md0"))],
)
def test_a_stack_stalls_with_a_part_that_it_needs(is_top_working, is_leg_waiting, stall):
    stalls = Stalls()
    for now in range(20):
        top = Device(not is_top_working, now * is_top_working, ("sda", "sdb"))
        stalls.sample({"md0": top, "sda": Device(is_leg_waiting, 0), "sdb": Device(True, now)}, now)
    assert stalls.stall_of("md0") == stall


def test_a_pause_of_the_host_is_no_stall():
    stalls = Stalls()
    for now in (0, 600):
        stalls.sample({"sda": Device(True, 0)}, now)
    assert stalls.stall_of("sda").lasted_s == 5


def test_the_range_of_the_timeout():
    for timeout_s in (0, 20):
        Supervision(stall_timeout_s=timeout_s).validate()
    with pytest.raises(InvalidDocument, match="stall timeout"):
        Supervision(stall_timeout_s=19).validate()


@pytest.mark.parametrize(("fails_at", "takes_s", "shows_s"), [(0, 0, 2), (4, 0, 2), (4, 1, 6)])
@pytest.mark.trio
async def test_checks_do_not_count_while_a_disk_holds_up_the_service(
    nursery, autojump_clock, monkeypatch, fails_at, takes_s, shows_s
):
    async def scripted(*_):
        if trio.current_time() < fails_at:
            return ""
        await trio.sleep(takes_s)
        return "no reply"

    def held_up_at():
        return min(trio.current_time(), 40) if trio.current_time() >= fails_at + shows_s else -inf

    monkeypatch.setattr(monitor, "check", scripted)
    monkeypatch.setattr(monitor, "clock", trio.current_time)
    monkeypatch.setattr(monitor, "attempt_timeout_s", lambda *_: 1)
    settings = Supervision(check_command="true", check_failures=1, startup_s=5)
    definition = Definition(Resources(), supervision=settings)
    context = monitor.CheckContext(lambda: definition, Scope, Standbys, StartHistory(), lambda: None, print, held_up_at)
    health = monitor.HealthCheck(context, {})
    following = Definition(Resources(), supervision=settings, follow="tcp://localhost:1")
    follower = monitor.CheckFollower("web", 1, following, lambda: None, print, held_up_at)
    nursery.start_soon(health.run)
    nursery.start_soon(follower.run)
    await trio.sleep(45)
    assert not health.failure
    assert bool(follower.result) == (fails_at == 0)
    await trio.sleep(20)
    assert health.failure == follower.result == "no reply"
