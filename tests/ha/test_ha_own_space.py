"""A service's own file systems that fill up. `stat` is a stand-in, which prints a file's numbers or hangs."""

from pathlib import Path

import pytest
import trio
from hypothesis import given, strategies
from unit_models import make_unit
from watching import Watching, examined, watched

from totemd.ha.core.model.conditions import Effect
from totemd.ha.mounts import table
from totemd.ha.runner import escapes
from totemd.ha.runner.hazards import own_space
from totemd.ha.runner.hazards.own_space import Level, OwnSpace, level_of
from totemd.ha.runner.scope import Member, Role
from totemd.host.mounts import Mount
from totemd.ownership.states import State

pytestmark = pytest.mark.realtime

GIB = 1 << 30
SERVICE = watched("srv-a.mount", "srv-b.mount", "srv-absent.mount", "web.service", state=State.RUNNING)


@pytest.mark.parametrize(
    ("resource", "total", "low", "exhausted"),
    [
        ("space", 1000_000, 100_000, 1000),
        ("space", 100_000 * GIB, 10 * GIB, GIB // 10 + 1),
        ("inodes", 1000, 100, 1),
        ("inodes", 10**9, 100_000, 1000),
    ],
)
def test_the_limits_suit_tiny_and_huge_file_systems(resource, total, low, exhausted):
    levels = [level_of(resource, free, total, Level.ENOUGH) for free in (low, low - 1, exhausted, exhausted - 1)]
    assert levels == [Level.ENOUGH, Level.LOW, Level.LOW, Level.EXHAUSTED]


@given(strategies.integers(1000, 200_000), strategies.sampled_from(Level))
def test_a_level_does_not_flap(free, before):
    level = level_of("space", free, 1000_000, before)
    assert level_of("space", free, 1000_000, level) is level
    if level_of("space", free, 1000_000, Level.ENOUGH) is level:
        assert level_of("space", free * 6 // 5, 1000_000, level) is level


class Disks:
    def __init__(self, directory, monkeypatch):
        self.directory = directory
        self.options = {"/srv/a": "rw,relatime", "/srv/b": "rw", "/srv/other": "rw"}
        script = f'cd {directory}; echo $$ >pid; [ ! -e hangs ] || exec sleep 30; cat "${{0##*/}}"'
        monkeypatch.setattr(own_space, "_STAT", ("sh", "-c", script))
        monkeypatch.setattr(table, "read", self._mounts)
        self.set("a")
        self.set("b")
        self.set("other", available=0)

    def _mounts(self):
        hidden = Mount(1, 0, "8:1", "/", "/srv/b", "rw", "ext4", "", "")
        return [hidden, *(hidden._replace(path=path, options=options) for path, options in self.options.items())]

    def set(self, name, available=5000, inodes=1000, free_inodes=500):
        """Half of the blocks are reserved for root."""
        (self.directory / name).write_text(f"4096 20000 {10000 + available} {available} {inodes} {free_inodes}\n")


@pytest.fixture
def disks(tmp_path, monkeypatch):
    return Disks(tmp_path, monkeypatch)


def found(source=None):
    if source:
        source.schedule = None
    conditions = examined(source or OwnSpace(), SERVICE).conditions
    assert all(one.effect is Effect.WARNS and one.id == f"low-space:{one.evidence.split()[0]}" for one in conditions)
    return [(one.evidence, one.harms_clients) for one in conditions]


@pytest.mark.parametrize(
    ("amounts", "words", "harms"),
    [
        ({"available": 999}, "nearly out of space", False),
        ({"available": 9}, "out of space", True),
        ({"free_inodes": 99}, "nearly out of inodes", False),
        ({"available": 999, "free_inodes": 99}, "nearly out of space and inodes", False),
        ({"available": 999, "free_inodes": 0}, "out of inodes", True),
    ],
)
def test_each_own_mount_says_what_it_lacks(disks, amounts, words, harms):
    disks.set("b", **amounts)
    assert found() == [(f"/srv/b is {words}", harms)]
    disks.set("a", available=500)
    assert found() == [("/srv/a is nearly out of space", False), (f"/srv/b is {words}", harms)]


def test_a_read_only_mount_or_one_without_inodes_is_not_full(disks):
    disks.set("a", available=1000, inodes=0, free_inodes=0)
    disks.set("b", available=0)
    disks.options["/srv/b"] = "ro,relatime"
    assert found() == []


def test_cephfs_does_not_count_its_free_inodes(disks):
    disks.set("a", inodes=12345, free_inodes=-1)
    disks.set("b", inodes=0, free_inodes=-1, available=999)
    assert found() == [("/srv/b is nearly out of space", False)]


@pytest.mark.parametrize(
    ("line", "paths"),
    [
        ("mount /dev/sdb /srv/a", ["/srv/a"]),
        ("/bin/mount -t xfs LABEL=one '/srv/a/' && mount.nfs filer:/srv/other /srv/b", ["/srv/a", "/srv/b"]),
        ("mountpoint -q /srv/other || mount /srv/b >/srv/other; ls /srv/other", ["/srv/b"]),
        ("umount /srv/other; mount /srv/a", ["/srv/a"]),
        ("mount --bind /srv/other /mnt; mount /srv/a", ["/srv/a"]),
        ("mount -o remount,rw /srv/other", []),
    ],
)
@pytest.mark.parametrize("is_script", [False, True])
def test_a_disk_that_a_command_mounts_is_the_services_own(disks, line, paths, is_script):
    disks.set("a", available=0)
    disks.set("b", available=0)
    script = disks.directory / "prepare"
    script.write_text(f"#!/bin/sh\n{line}\n")
    command = (str(script), ["prepare"]) if is_script else ("/bin/sh", ["sh", "-c", line])
    unit = make_unit("disk.service", ExecStart=[command])
    trio.run(escapes.examine, [unit])
    service = watched("web.service", state=State.RUNNING)
    service.scope.members[unit.name] = Member(unit, "", Role.WORKER)
    assert OwnSpace().concerns(service) == bool(paths)
    assert [one.id for one in examined(OwnSpace(), service).conditions] == [f"low-space:{path}" for path in paths]


def test_disks_with_room_are_asked_less_often(disks):
    source = OwnSpace()
    for available, pause_s in ((5000, 30), (999, 10), (5000, 30)):
        disks.set("b", available=available)
        found(source)
        assert source.pause_s() == pause_s <= source.valid_s / 2


def test_a_warning_ends_only_well_above_its_limit(disks):
    source = OwnSpace()
    disks.set("b", available=1100)
    for available, count in ((1100, 0), (999, 1), (1249, 1), (1250, 0), (1100, 0)):
        disks.set("a", available=available)
        assert len(found(source)) == count


def test_only_a_service_that_is_up_and_mounts_something_is_examined():
    def concerns(unit, state):
        return OwnSpace().concerns(watched("web.service", unit, state=state))

    assert {state for state in State if concerns("srv.mount", state)} == {State.RUNNING, State.PAUSED}
    assert concerns("ha-ocf@files.service", State.RUNNING)
    assert not concerns("ha-qemu@vm.service", State.RUNNING)


def test_a_mount_that_gives_no_numbers_is_an_error_and_not_empty(disks):
    (disks.directory / "b").unlink()
    with pytest.raises(own_space.OperatorError, match="/srv/b does not tell"):
        trio.run(OwnSpace().examine, SERVICE)


def test_a_question_that_hangs_ends_as_the_service_begins_to_stop(disks):
    (disks.directory / "hangs").touch()
    pid = disks.directory / "pid"

    async def stop():
        async with trio.open_nursery() as tasks:
            watching = Watching(tasks, OwnSpace(), SERVICE)
            with trio.fail_after(10):
                while not (pid.exists() and pid.read_text()):
                    await trio.sleep(0.01)
                process = trio.Path("/proc", pid.read_text().strip())
                watching.change(state=State.STOPPING)
                while await process.exists():
                    await trio.sleep(0.01)

    trio.run(stop)
    # The second mount was not asked.
    assert not Path("/proc", pid.read_text().strip()).exists()


def test_the_real_program_prints_what_is_parsed(tmp_path):
    measured = own_space._measure(str(tmp_path), own_space.Event())
    assert all(0 <= free <= total for free, total in measured.values())
    assert measured["space"][1] > 1 << 20
