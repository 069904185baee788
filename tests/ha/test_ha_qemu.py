"""Saving and resuming a guest, with a real store and a model of QEMU that notices memory of another time."""

import inspect
import os
import random
import sys
import time
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

from lonely_files import LonelyFiles
from markers import slow
from totemd.client import ConnectionLost, open_files
from totemd.client.files import FileEntry
from totemd.documents import encode
from totemd.elapsed import ClockSettings
from totemd.errors import OperatorError
from totemd.ha import host_files
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS
from totemd.ha.runner.guests.qemu import (
    accelerator,
    blueprint,
    hardware,
    jobs,
    lifecycle,
    media,
    mobility,
    runs,
    settings,
    state,
    unloadable,
)
from totemd.ha.runner.guests.qemu.drives import Drive
from totemd.ha.runner.guests.qemu.open_files import Images
from totemd.ha.runner.guests.qemu.process import QemuError
from totemd.ownership.rules import Contender, OwnerRecord, Terms
from totemd.services.questions.clocks import decode_readings, encode_reading
from totemd_lab.slew import KINDS, NODES, WrongClocks

TOKEN = 7
RUN = "/guests/vm.run"
RUNNING = "/guests/vm.running"


class Crash(BaseException):
    """A kill, which no handler sees."""


class Model:
    """A QEMU process. Its guest writes a new number to its disk and memory whenever it continues."""

    pid = 1
    directory = property(lambda self: self.world.runtime_directory)

    def __init__(self, world, incoming):
        self.world, self.memory, self.state = world, None, "inmigrate" if incoming else "prelaunch"
        self.may_have_run, self.overlays, self.plugged = False, world.overlays, "nic"
        self.chosen = world.choose_accelerator()
        assert world.qemu is None, "two copies"
        world.qemu = self

    def _work(self):
        self.memory, self.state = str(next(self.world.numbers)).encode() * 3, "running"
        self.world.disk.write_bytes(self.memory)

    def status(self):
        return self.state

    def version(self):
        return self.world.version

    def accelerator(self):
        return self.chosen

    def writable_disks(self):
        return [self.world.disk_name]

    writable_images = writable_disks

    def drives(self):
        return (Drive("disk", (*self.overlays, str(self.world.top), *self.world.backing), is_disk=True),)

    def images(self):
        return Images(self.pid, "", ())

    def lend(self, descriptors):
        assert not descriptors

    def set_kvm_clock(self):
        assert self.state != "inmigrate"

    def end_loan(self):
        assert self.state == "running"

    def sharing_drives(self):
        return set()

    def networks(self):
        return ""

    def devices(self):
        return (self.plugged,)

    def blocker(self):
        return ""

    def save(self):
        self.state = "postmigrate"
        yield self.memory[:1]
        yield self.memory[1:]

    def load(self, chunks, stays_paused):
        self.memory = b"".join(chunks)
        if self.world.rejects:
            raise QemuError("QEMU has exited")

    def unpause(self):
        if self.world.is_locked:
            raise QemuError("QEMU refuses cont")
        self.may_have_run = True
        self.world.boots += self.state == "prelaunch"
        assert self.state == "prelaunch" or self.memory == self.world.disk.read_bytes(), (
            "the memory does not belong to the disk"
        )
        if self.state == "inmigrate":
            assert self.memory not in self.world.resumed, "a state is used twice"
            self.world.resumed.append(self.memory)
        self._work()

    def ask(self, command, arguments=None):
        if command == "query-jobs":
            return [{"id": ident, "type": "backup", "status": "running"} for ident in self.world.jobs]
        if command == "job-cancel":
            return self.world.jobs.remove(arguments["id"])
        assert command == "quit"
        return self.end()

    def announce(self):
        assert self.memory

    def press_power_button(self):
        if self.state == "running" and not self.world.is_deaf:
            self.world.shutdowns += 1
            self.end()

    def wait_for_exit(self, timeout_s):
        return self.world.qemu is not self

    def end(self):
        self.world.qemu = None


class World:
    """The shared files and the shared disk. It is also the client of the files, to play the owner record."""

    def __init__(self, directory, files, monkeypatch):
        self.files, self.shared, self.disk = files, directory / "shared", directory / "disk"
        self.shared.mkdir()
        self.guest = lifecycle.Guest("vm", directory, self, "vm")
        self.top, self.overlays, self.backing = "nbd://storage/vm", (), ()
        self.is_deaf = self.is_locked = False
        self.qemu, self.numbers, self.resumed = None, count(), []
        self.boots = self.shutdowns = 0
        self.jobs = []
        self.discarded = ()
        self.acknowledged = ()
        self.runtime_directory = directory
        self.request, self.started_since = 1, 0
        self.version, self.rejects, self.token, self.disk_name = (7, 2), False, TOKEN, str(self.disk)
        self.durable_names, self.durable_data, self.backups = {}, {}, {}
        self.put = files.put
        self.list = files.list
        self.stat = files.stat
        files.make_directory("/guests", may_exist=True)
        files.put(RUN, b"")
        self.define()
        self.kvm = directory / "kvm"
        self.kvm.touch()
        self.forced = ""
        """The accelerator that QEMU uses, whatever its command line says."""
        monkeypatch.setattr(accelerator, "DEVICE", str(self.kvm))
        monkeypatch.setattr(lifecycle.Qemu, "launch", self._launch)
        monkeypatch.setattr(settings.shutil, "which", lambda program: program == "kvm")
        monkeypatch.setattr(state, "os", Patched(os, fsync=self.fsync))
        monkeypatch.setattr(host_files, "os", state.os)
        monkeypatch.setattr(runs, "_RETRY_S", 0)
        monkeypatch.setattr(hardware, "read_machine", lambda qemu: "pc-q35-7.2")
        monkeypatch.setattr(hardware, "read_cpu", lambda qemu: hardware.Cpu())
        monkeypatch.setattr(media, "read", lambda *_: [])

    def _launch(self, directory, command, incoming):
        self.command = command
        return Model(self, incoming)

    def choose_accelerator(self):
        usable = [name for name in accelerator.choices(self.command) if name != "kvm" or self.kvm.exists()]
        return self.forced or usable[0]

    def define(self, command="kvm"):
        self.files.put("/guests/vm.qemu", f"StateDirectory={self.shared}\n{command}".encode())

    def get(self, path, consistent=False):
        if path == f"{DEFINITIONS}/vm":
            data = encode(
                Definition(
                    Resources(("ha-qemu@vm.service",)),
                    request=self.request,
                    started_since=self.started_since,
                    discarded_runs=self.discarded,
                    acknowledged=self.acknowledged,
                )
            )
            return FileEntry(path, "file", 1, len(data), 0o644, "root", "root", 0, 1, data=data)
        if path != f"{OWNERS}/vm":
            return self.files.get(path, consistent=consistent)
        data = encode(OwnerRecord(Contender("instance", 1, "machine"), Terms(), token=self.token))
        return FileEntry(path, "file", 1, len(data), 0o644, "root", "root", 0, 1, data=data)

    def fsync(self, descriptor):
        path = Path(f"/proc/self/fd/{descriptor}").readlink()
        if path == self.shared:
            self.durable_names = {one.name: one.stem for one in path.iterdir()}
        elif not path.is_dir():
            self.durable_data[path.stem] = path.read_bytes()

    def lose_power(self, *, keeps_names):
        """Undo the writes that were not flushed, and possibly the changes to the directory too."""
        names = {one.name: one.stem for one in self.shared.iterdir()} if keeps_names else self.durable_names
        for one in self.shared.iterdir():
            one.unlink()
        for name, stem in names.items():
            (self.shared / name).write_bytes(self.durable_data.get(stem, b""))

    def back_up(self):
        self.backups |= {one: one.read_bytes() for one in self.shared.glob("*.state")}

    def restore(self):
        for path, data in self.backups.items():
            path.write_bytes(data)

    def start(self):
        """Return whether the guest has kept its memory."""
        before = self.boots
        self.guest.start(TOKEN)
        assert self.qemu.state == "running"
        return self.boots == before

    def save(self):
        self.guest.stop(self.qemu, moving=True)
        assert self.qemu is None
        self.back_up()

    @property
    def state(self):
        (path,) = self.shared.iterdir()
        return path


class Patched:
    """A module with some other attributes."""

    def __init__(self, module, **attributes):
        vars(self).update(vars(module) | attributes)


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with LonelyFiles(tmp_path_factory.mktemp("store")) as lonely:
        yield lonely


@pytest.fixture
def world(store, tmp_path, monkeypatch):
    monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(store.socket))
    with open_files() as files:
        world = World(tmp_path, files, monkeypatch)
        assert not world.start()
        yield world


def crashes(action, steps):
    """Run `action`, and return whether it was killed after this many lines of the package."""
    left, before = count(steps, -1), sys.gettrace()

    def trace(frame, event, _):
        if event == "line" and next(left) == 0:
            raise Crash
        # An exception in a generator that is being closed would be lost.
        is_generator = frame.f_code.co_flags & inspect.CO_GENERATOR
        is_traced = frame.f_globals.get("__package__") == lifecycle.__package__ and not is_generator
        return trace if is_traced else None

    sys.settrace(trace)
    try:
        action()
    except Crash:
        return True
    finally:
        sys.settrace(before)
    return False


# A kill closes files, but an exception at some lines leaves that to the garbage collector.
@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning", "ignore::ResourceWarning")
@pytest.mark.parametrize("phase", ["save", "resume"])
@pytest.mark.parametrize("fault", ["restore", "kill", "data lost", "names lost"])
def test_a_crash_at_any_line_never_resumes_a_state_twice_or_on_a_newer_disk(world, capsys, phase, fault):
    # Such a disk does not show its changes, so only the record of the runs protects it.
    world.disk_name = "nbd://storage/vm"
    outcomes = []
    for steps in count():
        if phase == "resume":
            world.save()
        crashed = crashes(world.start if phase == "resume" else world.save, steps)
        world.qemu = None
        if fault == "restore":
            world.restore()
        elif fault != "kill":
            world.lose_power(keeps_names=fault == "data lost")
        outcomes.append(world.start())
        assert list(world.shared.iterdir()) == []
        world.backups = dict(list(world.backups.items())[-2:])
        if not crashed:
            break
    # One step decides: before it a save is lost, and after it a resume is used up.
    assert outcomes == sorted(outcomes, reverse=phase == "resume")
    assert set(outcomes) == {False, True}
    log = capsys.readouterr().out
    assert "damaged" not in log
    assert "wrong" not in log


@pytest.mark.parametrize("seed", [0, *slow(*range(1, 5))])
def test_no_restore_of_states_and_records_brings_old_memory_back(world, seed):
    world.disk_name, rng, records = "nbd://storage/vm", random.Random(seed), []
    for _ in range(20):
        records.append(world.files.get(RUN).data)
        saves, tampers = rng.random() < 0.7, rng.random() < 0.5
        if saves:
            world.save()
        world.qemu = None
        world.restore()
        if tampers and rng.random() < 0.3:
            world.files.remove(RUN)
        if tampers:
            world.files.put(RUN, rng.choice(records))
        assert world.start() == (saves and not tampers)


def flip(path, offset):
    data = bytearray(path.read_bytes())
    data[offset] ^= 1
    path.write_bytes(data)


def rewrite_keeping_the_time(path):
    before = path.stat()
    time.sleep(0.02)
    flip(path, 0)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


DOUBTS = {
    "no longer in the shared files": lambda world: (world.define("kvm -m 2G"), world.files.remove(RUNNING)),
    "disk has changed": lambda world: rewrite_keeping_the_time(world.disk),
    "wrong checksum": lambda world: flip(world.state, -1),
    "wrong size": lambda world: os.truncate(world.state, state.HEADER_BYTES + 1),
    "header of its saved state is damaged": lambda world: flip(world.state, 0),
    "is not in the StateDirectory": lambda world: world.state.unlink(),
}


@pytest.mark.parametrize("reason", DOUBTS)
def test_in_doubt_the_start_fails_until_the_state_is_discarded(world, reason):
    world.save()
    DOUBTS[reason](world)
    with pytest.raises(OperatorError, match=f"{reason}.*service start vm --discard-memory"):
        world.start()
    world.files.remove(RUN)
    assert not world.start()
    assert list(world.shared.iterdir()) == []


def test_a_saved_state_is_private_and_has_its_stream_where_other_releases_read_it(world):
    memory = world.qemu.memory
    world.save()
    assert world.state.stat().st_mode & 0o777 == 0o600
    assert world.state.read_bytes()[65536:] == memory


def test_a_damaged_record_of_runs_leads_to_a_cold_boot(world, capsys):
    world.save()
    capsys.readouterr()
    world.files.put(RUN, b"../\xff")
    assert not world.start()
    assert "boots cold, because no earlier run is recorded" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("attribute", "value", "reason"),
    [
        ("version", (7, 1), "newer QEMU 7.2"),
        ("rejects", True, "has exited"),
        ("is_locked", True, "refuses cont"),
        ("top", "nbd://other", "has opened nbd://other"),
        ("backing", ("nbd://base",), "has opened nbd://storage/vm on nbd://base"),
    ],
)
def test_a_failed_resume_leaves_the_state_to_another_node(world, monkeypatch, attribute, value, reason):
    world.save()
    with monkeypatch.context() as patch:
        patch.setattr(world, attribute, value)
        for _ in range(2):
            with pytest.raises(OperatorError, match=reason):
                world.start()
    assert world.start()


@pytest.mark.parametrize("phase", ["save", "resume"])
def test_a_failed_rename_does_not_cost_the_memory(world, monkeypatch, phase):
    def rename(*_):
        raise OSError("IO error")

    if phase == "resume":
        world.save()
    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", rename)
        if phase == "resume":
            assert world.start()
        with pytest.raises(OSError, match="IO error"):
            world.save()
    assert world.start()


def test_a_changed_backing_file_does_not_meet_the_memory(world, tmp_path):
    (base := tmp_path / "base").write_bytes(b"base")
    world.backing = (str(base),)
    world.save()
    rewrite_keeping_the_time(base)
    with pytest.raises(OperatorError, match="base is not the image"):
        world.start()


@pytest.mark.parametrize("moving", [False, True])
def test_no_start_leaves_out_a_live_snapshot(world, tmp_path, moving):
    (overlay := tmp_path / "overlay").touch()
    world.qemu.overlays = (str(overlay),)
    with pytest.raises(OperatorError, match="now writes to"):
        world.guest.stop(world.qemu, moving=True, may_refuse=True)
    world.guest.stop(world.qemu, moving=moving)
    with pytest.raises(OperatorError, match="last wrote to"):
        world.start()
    world.define(f"kvm -hda {overlay}")
    world.overlays = (str(overlay),)
    assert world.start() == moving


def test_a_newer_qemu_and_a_new_comment_keep_the_memory(world):
    world.save()
    world.version = (10, 0)
    world.define("# comment\n  kvm")
    assert world.start()


@pytest.mark.parametrize("disk", ["file", "nbd://storage/vm"])
@pytest.mark.parametrize(("age_s", "limit_s"), [(-700, 0), (500, 0), (700, 0), (700, 800)])
def test_a_state_expires_if_its_disk_does_not_show_changes(world, monkeypatch, disk, age_s, limit_s):
    world.disk_name = world.disk_name if disk == "file" else disk
    world.save()
    world.define(f"StateTimeout={limit_s} kvm" if limit_s else "kvm")
    monkeypatch.setattr(state, "time", Patched(time, time=lambda: time.time() + age_s))
    monkeypatch.setattr(state, "read_boot_id", lambda: "another")
    assert world.start() == (disk == "file" or 0 < age_s < (limit_s or 600))


@pytest.mark.parametrize("seed", range(0, KINDS, 2))
@pytest.mark.parametrize(("age_s", "paused_s"), [(500, 0), (700, 0), (5, 10**6)])
def test_the_members_measure_the_age_of_a_state_from_another_host(world, monkeypatch, seed, age_s, paused_s):
    """[IRR-5]"""
    wrong = WrongClocks.draw(seed)
    today = time.time()
    clocks = {nodeid: ClockSettings(today) for nodeid in NODES}

    def set_clocks(now, errors_s):
        dates = {nodeid: today + now + errors_s.get(nodeid, 0) for nodeid in NODES}
        answers = [encode_reading(str(nodeid), clocks[nodeid], dates[nodeid], now) for nodeid in NODES]
        world.guest._read_clocks = lambda: decode_readings([*answers, b"", b"\xff" * 32])
        monkeypatch.setattr(state, "time", Patched(time, time=lambda: dates[1]))

    world.disk_name = "nbd://storage/vm"
    set_clocks(0, wrong.at_boot)
    set_clocks(0, wrong.errors_s)
    world.save()
    set_clocks(1, {})
    set_clocks(age_s, dict.fromkeys(NODES, paused_s))
    monkeypatch.setattr(state, "read_boot_id", lambda: "another")
    assert world.start() == (age_s + paused_s < 600)


@pytest.mark.parametrize(("age_s", "by_date_s"), [(500, 10**8), (500, -(10**8)), (700, 0)])
def test_a_state_of_this_boot_expires_whatever_the_date(world, monkeypatch, age_s, by_date_s):
    world.disk_name = "nbd://storage/vm"
    monkeypatch.setattr(state, "read_boot_id", lambda: "this")
    monkeypatch.setattr(state, "boot_time", lambda: 1000)
    world.save()
    monkeypatch.setattr(state, "boot_time", lambda: 1000 + age_s)
    monkeypatch.setattr(state, "time", Patched(time, time=lambda: time.time() + by_date_s))
    assert world.start() == (age_s < 600)


@pytest.mark.parametrize("disk", ["", "nbd://storage/vm"])
@pytest.mark.parametrize(("number", "since", "kept"), [(4, 0, True), (5, 0, False), (5, 5, False), (6, 4, True)])
def test_a_stop_but_no_second_move_ends_a_state_unless_the_disk_shows_changes(world, disk, number, since, kept):
    world.disk_name, world.request = disk or world.disk_name, 4
    world.save()
    world.request, world.started_since = number, since
    assert world.start() == (not disk or kept)


def test_a_disk_error_at_any_flush_of_a_save_leaves_nothing_unsafe(world, monkeypatch):
    outcomes = []
    for failing in range(10):

        def fsync(_, calls=count(failing, -1)):  # noqa: B008
            if next(calls) == 0:
                raise OSError("no space left")

        monkeypatch.setattr(state.os, "fsync", fsync)
        before = world.shutdowns
        with suppress(OSError):
            world.save()
        monkeypatch.setattr(state.os, "fsync", world.fsync)
        outcomes.append("resumed" if world.start() else "shut down" if world.shutdowns > before else "cut")
    assert outcomes == ["shut down"] * 5 + ["resumed"] * 5


OBSTACLES = {
    "disk.deleted": lambda world: setattr(world, "disk_name", f"{world.disk}.deleted"),
    "the save in": lambda world: world.shared.rmdir(),
    "devices have changed": lambda world: setattr(world.qemu, "plugged", "nic usb"),
}


@pytest.mark.parametrize("cause", OBSTACLES)
def test_a_guest_that_cannot_be_saved_shuts_down_or_stays(world, cause):
    OBSTACLES[cause](world)
    world.is_deaf = True
    with pytest.raises(OperatorError, match=cause):
        world.guest.stop(world.qemu, moving=True, may_refuse=True)
    assert world.qemu.state == "running"
    world.is_deaf = False
    world.guest.stop(world.qemu, moving=True, may_refuse=True)
    assert (world.qemu, world.shutdowns, list(world.shared.glob("*"))) == (None, 1, [])


EDITS = {
    "options": lambda world: world.define("kvm -m 2G"),
    "directory": lambda world: world.files.put("/guests/vm.qemu", b"StateDirectory=/nowhere kvm"),
    "broken": lambda world: world.define("kvm '"),
    "deleted": lambda world: world.files.remove("/guests/vm.qemu"),
}


@pytest.mark.parametrize("edit", EDITS)
@pytest.mark.parametrize("is_saved_first", [False, True])
def test_an_edit_is_pending_until_the_next_cold_boot(world, edit, is_saved_first):
    """[MIG-15]"""

    def pending():
        return blueprint.pending_edit("vm", blueprint.read(world, "vm"))

    assert not pending()
    if is_saved_first:
        world.save()
    EDITS[edit](world)
    for _ in range(2):
        if world.qemu:
            world.save()
        assert world.start()
        assert world.command == ("kvm", "-machine", "accel=kvm", "-machine", "type=pc-q35-7.2")
        assert pending()
    world.qemu.end()
    world.define("kvm -m 2G")
    assert not world.start()
    assert world.command == ("kvm", "-m", "2G")
    assert not pending()


@pytest.mark.parametrize("tampering", ["rights", "command"])
def test_only_the_settings_that_root_has_stored_with_the_state_are_run(world, tampering):
    assert world.files.get(RUNNING).mode == 0o600
    world.save()
    world.define("kvm -m 2G")
    if tampering == "rights":
        world.files.set_rights(RUNNING, mode=0o666)
    else:
        world.files.put(RUNNING, world.files.get(RUNNING).data.replace(b'["kvm"]', b'["kvm", "-usb"]'))
    with pytest.raises(OperatorError, match="no longer in the shared files"):
        world.start()
    world.files.remove(RUNNING)


def test_an_earlier_run_cannot_replace_the_settings_of_the_latest(world):
    earlier = runs.latest(world, "vm", "vm", TOKEN)[0].run
    published = blueprint.read(world, "vm")
    world.qemu.end()
    world.define("kvm -m 2G")
    world.start()
    with pytest.raises(OperatorError, match="has changed since its start"):
        blueprint.publish(world, "vm", earlier, published)


@pytest.mark.parametrize("status", ["running", "paused", "io-error"])
def test_a_stop_shuts_down_even_a_paused_guest(world, status):
    world.qemu.state = status
    world.guest.stop(world.qemu, moving=False)
    assert (world.qemu, world.shutdowns, list(world.shared.iterdir())) == (None, 1, [])


@pytest.mark.parametrize("obstacle", ["does not own", "is not installed", "other users can change", "cannot record"])
def test_a_start_that_is_refused_leaves_the_state_to_another_node(world, monkeypatch, obstacle):
    def lost(*_, **__):
        raise ConnectionLost("no store")

    world.save()
    with monkeypatch.context() as patch:
        patch.setattr(runs, "PATIENCE_S", 0.05)
        if obstacle == "does not own":
            patch.setattr(world, "token", TOKEN + 1)
        elif obstacle == "is not installed":
            patch.setattr(settings.shutil, "which", lambda program: None)
        elif obstacle == "cannot record":
            patch.setattr(world, "put", lost)
        else:
            world.files.remove(RUNNING)
            world.files.set_rights("/guests/vm.qemu", mode=0o664)
        with pytest.raises(OperatorError, match=obstacle):
            world.start()
    world.files.set_rights("/guests/vm.qemu", mode=0o644)
    world.define()
    assert world.start()


@pytest.mark.parametrize("event", ["lost request", "lost answer", "rival"])
def test_the_record_of_a_run_survives_a_lost_message_and_notices_a_rival(world, event):
    def put(*arguments, **options):
        world.put = world.files.put
        if event == "rival":
            runs.begin(world, "vm", "vm", TOKEN, runs.latest(world, "vm", "vm", TOKEN)[0].run)
        if event != "lost request":
            world.put(*arguments, **options)
        raise ConnectionLost("the store has restarted")

    world.save()
    world.put = put
    if event == "rival":
        with pytest.raises(OperatorError, match="has changed during this start"):
            world.start()
    assert world.start() == (event != "rival")
    world.save()
    assert world.start()


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("", "found nothing"),
        ("-m 1G", "found '-m'"),
        ("virsh start vm", "found 'virsh'"),
        ("State=/srv kvm", "unknown setting 'State'"),
        ("StateTimeout=0 kvm", "StateTimeout must be"),
        ("StateDirectory=srv kvm", "absolute path"),
        ("kvm\nStateDirectory=/srv", "move StateDirectory before kvm"),
        *((f"ShutdownTimeout={value} kvm", "1 to 600") for value in ("", "0", "601", "11m", "²", "9" * 5000)),
        *((f"kvm {option}", f"remove the option {option}") for option in ("-S", "--daemonize", "-incoming", "-loadvm")),
    ],
    ids=lambda value: value[:30],
)
def test_a_mistyped_definition_names_its_file_and_the_fault(text, error):
    with pytest.raises(OperatorError, match=f"^/guests/vm.qemu: .*{error}"):
        settings.parse("vm", text)


@pytest.mark.parametrize("is_deaf", [False, True])
@pytest.mark.parametrize("expires", [False, True])
def test_a_cluster_shutdown_prefers_the_button_to_a_state_that_expires(world, monkeypatch, tmp_path, expires, is_deaf):
    monkeypatch.setattr(mobility, "ENDING", tmp_path)
    if expires:
        world.disk_name = world.top
    world.is_deaf = is_deaf
    world.save()
    assert world.start() == (is_deaf or not expires)


def test_the_state_of_another_guest_of_the_same_name_is_kept(world, capsys):
    """Two clusters share the StateDirectory."""
    world.save()
    foreign = world.state
    world.files.remove(RUN)
    world.disk_name = world.top = "nbd://storage/another"
    assert not world.start()
    assert world.state == foreign
    assert f"keeping {foreign}" in capsys.readouterr().out


def test_a_state_is_not_that_of_other_disks_because_one_was_added(world):
    world.save()
    own = Drive("disk", (str(world.top),), is_disk=True)
    added = Drive("added", ("nbd://storage/another",), is_disk=True)
    assert state.is_of_other_disks(world.state, [added])
    assert not state.is_of_other_disks(world.state, [own, added])


@pytest.mark.parametrize("begins", ["before", "during"])
def test_a_block_job_refuses_a_save_unless_the_guest_must_leave(world, monkeypatch, capsys, begins):
    monkeypatch.setattr(jobs, "FINISH_S", 0)
    save = world.qemu.save
    waiting = []

    def begin_job():
        world.jobs = ["nightly"] if begins == "before" else []
        waiting[:] = ["nightly"] if begins == "during" else []

    def save_and_begin():
        world.jobs += waiting
        waiting.clear()
        yield from save()

    world.qemu.save = save_and_begin
    begin_job()
    with pytest.raises(jobs.Busy, match="nightly"):
        world.guest.stop(world.qemu, moving=True, may_refuse=True)
    assert (world.qemu.state, world.jobs) == ("running", ["nightly"])
    begin_job()
    world.save()
    assert "block job nightly (backup) was cancelled" in capsys.readouterr().out
    assert world.start()


def test_a_state_whose_qemu_is_gone_can_be_discarded_for_the_edited_definition(world, monkeypatch):
    world.save()
    world.define("qemu-kvm")
    monkeypatch.setattr(settings.shutil, "which", lambda program: program == "qemu-kvm")
    with pytest.raises(OperatorError, match=r"kvm is not installed.*--discard-memory"):
        world.start()
    world.discarded = (unloadable.read(world.runtime_directory).run.ident,)
    assert not world.start()


def test_an_unloadable_state_is_reported_until_it_is_discarded_and_later_states_resume(world):
    world.save()
    world.rejects = True
    with pytest.raises(OperatorError, match="cannot resume here"):
        world.start()
    failure = unloadable.read(world.runtime_directory)
    assert failure.condition.id == "unloadable-state:vm"
    assert failure.condition.text.count("totemctl") == 1
    world.discarded = (failure.run.ident,)
    assert not world.start()
    assert unloadable.read(world.runtime_directory) is None
    world.rejects = False
    world.save()
    assert world.start()
