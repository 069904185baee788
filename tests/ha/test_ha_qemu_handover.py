"""The hand-over of a running guest, with a real store and real keepers, and models of QEMU and systemd."""

import json
import os
import shutil
import socket
import subprocess
import sys
import threading
import time
from contextlib import nullcontext, suppress
from functools import partial

import pytest
import trio
from test_ha_qemu import RUN, RUNNING, TOKEN, Crash, Model, Patched, World

from lonely_files import LonelyFiles
from totemd.client import ConnectionLost, TotemdClientError, open_files
from totemd.errors import OperatorError
from totemd.ha.core.guests import handover
from totemd.ha.core.guests.handover import Mention, Start, Whereabouts, choose_start, receiver_ends
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.runner.guests.qemu import (
    attachment,
    attendant,
    attended,
    complaints,
    diskless,
    hardware,
    jobs,
    keeper,
    lifecycle,
    mobility,
    prospects,
    receiver_unit,
    reception,
    resumption,
    runs,
    runtime,
    sending,
    sharing,
    state,
    transfer,
    unloadable,
)
from totemd.ha.runner.guests.qemu.diskless import Immovable
from totemd.ha.runner.guests.qemu.drives import Drive
from totemd.ha.runner.guests.qemu.orders import KeyShare, Order, Reply, Step, Verdict
from totemd.ha.runner.guests.qemu.process import QemuError
from totemd.ha.runner.guests.qemu.trial import Provided
from totemd.ownership.migration import Phase
from totemd.record import replace
from totemd.services.questions.topics import RECEIVER, TOPICS, Caller
from totemd_lab.booted import ROOT

pytestmark = pytest.mark.realtime

SOURCE = 1
TARGET = 2
NO_PID = 2**22 + 1
SERVICE = Definition(Resources(("ha-qemu@vm.service",), ("192.0.2.9/24",)))
UNIT = (ROOT / "packaging/systemd/ha-qemu@.service").read_text()


class Receiver(Model):
    """Unlike its base, it becomes the world's QEMU only when it gets the disks."""

    def __init__(self, world, pid):
        self.world = world
        self.pid = pid
        self.chosen = world.choose_accelerator()
        self.memory = None
        self.state = "inmigrate"
        self.may_have_run = False
        self.overlays = ()
        self.plugged = "nic"
        self.unit = receiver_unit.name_of("vm")

    def attach(self, plan):
        assert self.unit == "ha-qemu@vm.service", "the disks are beyond the deadline's kill"
        assert self.world.qemu is None, "two copies"
        self.world.qemu = self
        if self.world.fails_to_attach:
            raise QemuError("no such image")

    def detach(self, plan):
        self.world.qemu = None

    def close(self):
        pass


class Nodes(World):
    """Each thread acts on the node `here.nodeid`."""

    def __init__(self, directory, files, monkeypatch):
        super().__init__(directory, files, monkeypatch)
        self.directory = directory
        self.guest = lifecycle.Guest("vm", directory, self, "vm", ask=self.ask, is_upgraded=lambda: self.is_upgraded)
        self.is_upgraded = True
        self.here = threading.local()
        self.here.nodeid = SOURCE
        self.receivers = {}
        self.keepers = {}
        self.answers = {}
        self.elsewhere = {}
        self.journal = ""
        self.fails_to_attach = False
        self.steps_left = -1
        self.put = self._killable(files.put)
        patch = monkeypatch.setattr
        patch(runtime, "receiver_directory", lambda name: directory / str(self.here.nodeid))
        patch(runtime, "commit", self._killable(runtime.commit))
        patch(receiver_unit, "start", self._start_keeper)
        patch(receiver_unit, "stop", lambda name: self.end_receiver(self.here.nodeid))
        patch(receiver_unit, "move", self._move)
        patch(receiver_unit.cgroups, "processes", self._processes)
        patch(keeper, "os", Patched(os, getpid=lambda: NO_PID))
        patch(keeper, "LOOK_S", 60)
        patch(resumption, "RETRY_S", 0)
        for module in (keeper, resumption):
            patch(module, "Qemu", self)
        patch(reception, "admit", lambda wanted, *_: keeper.Assignment(wanted, Provided(), "127.0.0.1", 60))
        patch(diskless, "describe", lambda qemu: diskless.Layout())
        patch(attachment, "launch", self._launch_receiver)
        patch(attachment, "attach", Receiver.attach)
        patch(attachment, "detach", Receiver.detach)
        patch(transfer, "obstacle", lambda qemu: "")
        patch(transfer, "abort", lambda qemu: None)
        patch(transfer, "send", self._killable(self._send))
        patch(transfer, "receive", self._receive)
        patch(transfer, "has_arrived", lambda qemu, wait_s: bool(qemu.memory))

    def __call__(self, directory, pid):
        return self.receivers[pid]

    def launch(self, directory, command, incoming):
        self.command = command
        return Model(self, incoming)

    def _killable(self, function):
        def call(*arguments, **options):
            result = function(*arguments, **options)
            self.steps_left -= 1
            if not self.steps_left:
                raise Crash
            return result

        return call

    def _processes(self, unit):
        receiver = self.receivers.get(self.here.nodeid)
        return {receiver.pid} if receiver and receiver.unit == unit else set()

    def _move(self, pids, unit, member):
        assert self.qemu is None, "the disks are open"
        for pid in pids:
            self.receivers[pid].unit = unit

    def _launch_receiver(self, plan):
        self.command = plan.command
        self.receivers[self.here.nodeid] = Receiver(self, self.here.nodeid)
        return self.receivers[self.here.nodeid]

    def _send(self, qemu, stream, *_):
        with stream:
            stream.sendall(qemu.memory)
        qemu.state = "postmigrate"
        return 0.0

    def _receive(self, qemu, stream, key):
        with stream:
            stream.settimeout(30)
            qemu.memory = stream.recv(100)

    def _start_keeper(self, name, is_successor=False):
        nodeid = self.here.nodeid
        directory = runtime.receiver_directory(name)
        directory.mkdir(exist_ok=is_successor)
        (directory / "orders").unlink(missing_ok=True)
        door = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        door.bind(str(directory / "orders"))
        door.listen()
        made = keeper.Keeper(name, self)

        def serve():
            self.here.nodeid = nodeid
            with suppress(Crash):
                with door:
                    if not is_successor or made.take_over():
                        made.serve(door)
                shutil.rmtree(directory)

        self.keepers[nodeid] = made, threading.Thread(target=serve, daemon=True)
        self.keepers[nodeid][1].start()

    def end_receiver(self, nodeid):
        self.receivers.pop(nodeid, None)
        self._join_keeper(nodeid)

    def kill_keeper(self):
        def crash(*_, **__):
            raise Crash

        self.keepers[TARGET][0]._take_turn = crash
        self._join_keeper(TARGET)

    def restart_keeper(self):
        self.here.nodeid = TARGET
        self._start_keeper("vm", is_successor=True)

    def _join_keeper(self, nodeid):
        if nodeid in self.keepers:
            with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as knock:
                knock.connect(str(self.directory / f"{nodeid}/orders"))
            self.keepers.pop(nodeid)[1].join(30)

    def is_unwanted(self):
        return self.keepers[TARGET][0].is_unwanted()

    def ask(self, nodeid, order, timeout_s):
        if order.step in self.answers:
            return Reply(self.answers[order.step], "a fault")
        if order.step is Step.EXPLAIN:
            return Reply(cause=complaints.in_log(self.journal.replace("IDENT", order.ident), order.ident))
        if order.step is Step.LOOK:
            self.qemu.unpause()
            return Reply(marks=sharing.look(replace(order, **self.elsewhere), Provided()))
        asker = self.here.nodeid
        self.here.nodeid = nodeid
        try:
            if order.step is Step.OPEN:
                reception.prepare(order, SERVICE, Provided())
            return trio.run(reception.relay, replace(order, asker=asker))
        finally:
            self.here.nodeid = asker

    def migrate(self):
        self.guest.migrate(self.qemu, TOKEN, SOURCE, TARGET, lambda progress: None)

    def migrate_until(self, steps):
        self.steps_left = steps
        with pytest.raises(Crash):
            self.migrate()

    def recover(self):
        return sending.recover(self, "vm", self.directory, self.qemu)

    def start_on(self, nodeid):
        self.here.nodeid = nodeid
        (self.directory / "commitment").unlink(missing_ok=True)
        return self.start()


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with LonelyFiles(tmp_path_factory.mktemp("store")) as lonely:
        yield lonely


@pytest.fixture
def nodes(store, tmp_path_factory, monkeypatch):
    monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(store.socket))
    with open_files() as files:
        nodes = Nodes(tmp_path_factory.mktemp("n"), files, monkeypatch)
        assert not nodes.start()
        yield nodes
        for nodeid in list(nodes.keepers):
            nodes.end_receiver(nodeid)


# The source's steps that leave a trace.
COMMITTED, INVITED, COPIED, NAMING, NAMED, ENDING = STEPS = range(1, 7)


def lose_connection(*_, **__):
    raise ConnectionLost("no answer")


def test_the_phases_of_the_pause_add_up_to_it(nodes):
    nodes.migrate()
    starting_at = time.monotonic()
    assert nodes.start_on(TARGET)
    pause_s = runtime.take_pause_s(nodes.directory)
    durations = runtime.read_durations(nodes.directory, pause_s, starting_at)
    assert min(durations.preparing_s, durations.switching_s, durations.resuming_s) > 0
    assert durations.switching_s + durations.releasing_s + durations.resuming_s == pytest.approx(pause_s, abs=0.002)


def test_the_memory_in_a_receiver_can_be_discarded(nodes):
    nodes.migrate()
    nodes.discarded = (runs.read_run(nodes, "vm").ident,)
    assert not nodes.start_on(TARGET)
    assert not nodes.keepers


def test_a_block_job_keeps_the_guest_unless_it_must_leave(nodes, monkeypatch):
    monkeypatch.setattr(jobs, "FINISH_S", 0)
    nodes.jobs = ["nightly"]
    with pytest.raises(jobs.Busy, match="nightly"):
        nodes.migrate()
    assert not nodes.receivers
    nodes.guest.migrate(nodes.qemu, TOKEN, SOURCE, TARGET, lambda progress: None, must_leave=True)
    assert "nightly (backup) was cancelled" in (nodes.directory / "left").read_text()
    assert nodes.start_on(TARGET)


def test_only_the_target_resumes_the_copied_memory_and_only_once(nodes):
    nodes.migrate()
    assert not nodes.is_unwanted()
    assert runs.read_note(nodes, "vm")[0].state
    for other in (SOURCE, 3):
        with pytest.raises(OperatorError, match="node 2 has its memory"):
            nodes.start_on(other)
    assert nodes.start_on(TARGET)
    assert runtime.take_pause_s(nodes.directory) > 0
    assert runtime.take_pause_s(nodes.directory) == 0
    nodes.qemu.end()
    assert not nodes.start_on(TARGET)


@pytest.mark.parametrize("step", STEPS)
def test_a_source_that_continues_after_a_kill_leaves_no_usable_receiver(nodes, step):
    nodes.migrate_until(step)
    assert nodes.recover() == (step != ENDING)
    if step != ENDING:
        assert nodes.qemu.state == "running"
        nodes.qemu.end()
    assert nodes.start_on(TARGET) == (step == ENDING)


@pytest.mark.parametrize("step", [COPIED, NAMING, NAMED, ENDING])
def test_the_memory_outlasts_the_source_once_it_is_named(nodes, step):
    nodes.migrate_until(step)
    assert not nodes.is_unwanted()
    nodes.qemu.end()
    nodes.token += 1
    assert nodes.is_unwanted() == (step < NAMED)
    nodes.token = TOKEN
    assert nodes.start_on(TARGET) == (step >= NAMED)


def test_a_receiver_ends_when_its_memory_is_discarded(nodes, monkeypatch):
    monkeypatch.setattr("totemd.ha.core.guests.handover.SUPERSEDED_S", 1e-9)
    nodes.migrate()
    nodes.discarded = ("0" * 32,)
    assert [nodes.is_unwanted(), nodes.is_unwanted()] == [False, False]
    nodes.discarded = (runs.read_run(nodes, "vm").ident,)
    assert [nodes.is_unwanted(), nodes.is_unwanted()] == [False, True]


def test_a_source_that_cannot_take_the_name_back_never_runs_again(nodes):
    nodes.migrate_until(NAMED)
    nodes.put = lose_connection
    assert not nodes.recover()
    with pytest.raises(OperatorError, match="cannot be taken back"):
        nodes.guest.stop(nodes.qemu, moving=True, may_refuse=True)
    nodes.guest.stop(nodes.qemu, moving=False)
    assert not nodes.shutdowns
    nodes.put = nodes.files.put
    assert nodes.start_on(TARGET)


def test_a_source_does_not_continue_once_its_run_has_a_successor(nodes):
    nodes.migrate_until(NAMED)
    nodes.files.put(RUN, b"0" * 32)
    assert not nodes.recover()


def test_a_naming_that_arrives_after_the_source_has_continued_fails(nodes):
    delayed = []

    def put(path, data, **options):
        if b"in the memory" in data:
            delayed.append(lambda: nodes.files.put(path, data, **options))
            lose_connection()
        return nodes.files.put(path, data, **options)

    nodes.put = put
    with pytest.raises(ConnectionLost):
        nodes.migrate()
    assert nodes.recover()
    with pytest.raises(TotemdClientError):
        delayed[0]()
    assert nodes.is_unwanted()


def test_a_guest_that_another_monitor_has_continued_stays(nodes):
    def put(path, data, **options):
        nodes.qemu.unpause()
        return nodes.files.put(path, data, **options)

    nodes.put = put
    with pytest.raises(QemuError, match="another monitor"):
        nodes.migrate()
    assert nodes.recover()
    assert nodes.is_unwanted()


def test_a_block_job_that_begins_in_the_pause_keeps_the_guest(nodes):
    def put(path, data, **options):
        if b"in the memory" in data:
            nodes.jobs = ["late"]
        return nodes.files.put(path, data, **options)

    nodes.put = put
    with pytest.raises(jobs.Busy, match="late"):
        nodes.migrate()
    assert nodes.recover()
    assert nodes.qemu.state == "running"
    assert nodes.is_unwanted()


def test_a_failed_start_of_the_service_is_noted_only_where_the_memory_waits(nodes):
    def noted(nodeid, cause):
        unloadable.note_for_receiver(nodes.directory, "vm", "vm", nodeid, cause)
        return unloadable.read(nodes.directory)

    assert noted(TARGET, "no move") is None
    nodes.migrate()
    assert noted(SOURCE, "elsewhere") is None
    assert noted(TARGET, "no mount").run == runs.read_run(nodes, "vm")
    assert noted(TARGET, "later").cause == "no mount"
    assert nodes.start_on(TARGET)
    assert noted(TARGET, "another unit") is None


def test_the_guest_stays_if_the_receiver_has_not_loaded_its_memory(nodes, monkeypatch):
    monkeypatch.setattr(transfer, "has_arrived", lambda qemu, wait_s: False)
    with pytest.raises(OperatorError, match="not got all memory"):
        nodes.migrate()
    assert nodes.recover()
    assert nodes.qemu.state == "running"


@pytest.mark.parametrize("step", ["send", "has_arrived"])
def test_the_reason_of_a_receiver_that_rejects_the_stream_is_the_error(nodes, monkeypatch, step):
    def reject(*_):
        raise transfer.Broken("Cannot write to TLS channel")

    monkeypatch.setattr(transfer, step, reject)
    nodes.journal = f"kvm: old\n{complaints.heading('IDENT')}\nkvm: warning: slow\nqemu-system-x86_64: Size mismatch\n"
    with pytest.raises(OperatorError, match=r"has not loaded its memory: Size mismatch$"):
        nodes.migrate()
    assert nodes.qemu.state == "running"


@pytest.mark.parametrize("verdict", [Verdict.SILENT, Verdict.ABSENT, Verdict.GONE])
def test_the_guest_stays_unless_the_target_confirms(nodes, verdict):
    nodes.answers[Step.CONFIRM] = verdict
    with pytest.raises(OperatorError, match="the target has failed"):
        nodes.migrate()
    assert nodes.recover()
    assert nodes.qemu.state == "running"


@pytest.mark.parametrize(
    ("fault", "value"), [("fails_to_attach", True), ("is_locked", True), ("top", "nbd://other"), ("version", (7, 1))]
)
def test_a_failed_start_keeps_the_memory_for_the_next(nodes, monkeypatch, fault, value):
    nodes.migrate()
    with monkeypatch.context() as broken:
        broken.setattr(nodes, fault, value)
        with pytest.raises(OperatorError, match="cannot resume here"):
            nodes.start_on(TARGET)
    assert not list(nodes.shared.iterdir())
    assert nodes.start_on(TARGET)


def test_the_target_resumes_a_guest_whose_keeper_was_killed(nodes):
    nodes.migrate()
    nodes.kill_keeper()
    assert nodes.start_on(TARGET)
    assert not keeper.Keeper("vm", nodes).take_over()


def test_a_receiver_without_a_keeper_does_not_count_as_gone(nodes):
    nodes.migrate()
    nodes.kill_keeper()
    ident = runs.read_note(nodes, "vm")[0].holder.ident
    assert nodes.ask(TARGET, Order(Step.CONFIRM, "vm", "vm", ident), 1).verdict is Verdict.SILENT
    nodes.restart_keeper()
    assert nodes.ask(TARGET, Order(Step.CONFIRM, "vm", "vm", ident), 1).verdict is Verdict.DONE


def test_a_successor_waits_for_a_start_that_has_the_receiver(nodes, monkeypatch):
    def attach(qemu, plan):
        nodes.restart_keeper()
        nodes.keepers[TARGET][1].join(0.1)
        raise QemuError("no such image")

    nodes.migrate()
    nodes.kill_keeper()
    with monkeypatch.context() as broken:
        broken.setattr(attachment, "attach", attach)
        with pytest.raises(OperatorError, match="no such image"):
            nodes.start_on(TARGET)
    assert nodes.start_on(TARGET)


def test_an_unconfirmed_receiver_ends_with_its_keeper(nodes):
    nodes.migrate_until(COPIED)
    nodes.kill_keeper()
    nodes.here.nodeid = TARGET
    assert not keeper.Keeper("vm", nodes).take_over()


def restart_without_state_directory(nodes, command="kvm"):
    nodes.qemu.end()
    nodes.top = nodes.disk
    nodes.files.put("/guests/vm.qemu", command.encode())
    nodes.start()


def test_a_guest_without_a_state_directory_moves_live_and_is_never_saved(nodes):
    restart_without_state_directory(nodes)
    nodes.migrate()
    nodes.fails_to_attach = True
    with pytest.raises(OperatorError, match="no such image"):
        nodes.start_on(TARGET)
    nodes.fails_to_attach = False
    assert nodes.start_on(TARGET)


def test_without_a_state_directory_the_target_must_be_seen_to_have_the_same_images(nodes):
    restart_without_state_directory(nodes)
    nodes.acknowledged = ("other-image:vm",)
    nodes.elsewhere = {"drives": (Drive("disk", (__file__,), is_disk=True),), "written": (__file__,)}
    with pytest.raises(Immovable, match="another file"):
        nodes.migrate()
    nodes.answers[Step.LOOK] = Verdict.IMPOSSIBLE
    with pytest.raises(Immovable, match="cannot examine"):
        nodes.migrate()
    nodes.disk_name = "nbd://localhost/vm"
    with pytest.raises(Immovable, match="network disk"):
        nodes.migrate()


def refuse_connection(*_):
    raise ConnectionRefusedError


def fill_disk(monkeypatch):
    full = os.statvfs_result((4096, 4096, 1 << 20, 9, 9, 0, 0, 0, 0, 255))
    monkeypatch.setattr(mobility, "os", Patched(os, statvfs=lambda path: full))


@pytest.mark.parametrize("obstacle", ["firewall", "cpu"])
@pytest.mark.parametrize("directory", ["free", "full", "none"])
def test_an_obstacle_that_shows_only_at_the_move_leads_to_a_save_but_to_no_boot(
    nodes, monkeypatch, obstacle, directory
):
    """[MIG-4]"""
    if directory == "none":
        restart_without_state_directory(nodes)
    if directory == "full":
        fill_disk(monkeypatch)
    if obstacle == "firewall":
        monkeypatch.setattr(sending.channel, "connect", refuse_connection)
        monkeypatch.setattr(keeper, "CONNECT_S", 1)
    else:
        monkeypatch.setattr(hardware, "cpu_fault", lambda qemu, cpu: "its cpu lacks avx2")
    with pytest.raises(OperatorError, match=obstacle) as raised:
        nodes.migrate()
    assert isinstance(raised.value, Immovable) == (directory == "free")
    assert nodes.qemu.state == "running"


def test_a_silent_target_is_no_reason_to_boot_a_guest_but_an_announced_obstacle_is(nodes, monkeypatch):
    restart_without_state_directory(nodes)
    nodes.answers[Step.LOOK] = Verdict.SILENT
    with pytest.raises(OperatorError, match="cannot examine") as raised:
        nodes.migrate()
    assert not isinstance(raised.value, Immovable)
    nodes.answers = {Step.OPEN: Verdict.IMPOSSIBLE}
    with pytest.raises(Immovable, match="cannot receive"):
        nodes.migrate()


def foreseen(nodes, monkeypatch, service=SERVICE):
    """Return the owner's warnings about the next move, by id."""
    monkeypatch.setattr(runtime, "DIRECTORIES", nodes.directory.parent)
    monkeypatch.setattr(attended, "_other_members", lambda: [TARGET])
    monkeypatch.setattr(prospects.orders, "ask", nodes.ask)
    monkeypatch.setattr(diskless, "obstacle", lambda *_: "")
    guest = attended.AttendedGuest("vm")
    guest.directory = nodes.directory
    guest._connected = lambda **_: nullcontext(nodes.qemu)
    found = trio.run(partial(guest._foresee_leaving, "vm", service, Provided(), has_siblings=False))
    return {one.id: one.text for one in found}


def test_health_announces_a_state_directory_without_room(nodes, monkeypatch):
    assert not foreseen(nodes, monkeypatch)
    fill_disk(monkeypatch)
    assert "may boot the guest cold" in foreseen(nodes, monkeypatch)["not-live:vm"]
    monkeypatch.setattr(transfer, "obstacle", lambda qemu: "it has a TPM")
    found = foreseen(nodes, monkeypatch, replace(SERVICE, acknowledged=("not-live:vm",)))
    assert "less free space than its 128" in found["cold-move:vm"]
    # The forecast is a guess, and stops nothing.
    nodes.save()
    assert nodes.start()


def test_health_announces_that_no_node_can_receive_a_guest_that_cannot_be_saved(nodes, monkeypatch):
    alone = replace(SERVICE, allow=(SOURCE,))
    assert not foreseen(nodes, monkeypatch, alone)
    restart_without_state_directory(nodes)
    assert not foreseen(nodes, monkeypatch)
    assert "cold, because no other node" in foreseen(nodes, monkeypatch, alone)["not-live:vm"]
    nodes.answers[Step.LOOK] = Verdict.ABSENT
    assert "cold, because no other node" in foreseen(nodes, monkeypatch)["not-live:vm"]


def test_health_announces_that_a_restored_record_of_runs_costs_the_memory(nodes, monkeypatch):
    nodes.files.put(RUN, nodes.files.get(RUN).data)
    assert "cold, because /guests/vm.run has changed" in foreseen(nodes, monkeypatch)["not-live:vm"]


def test_a_receiver_is_not_built_from_settings_other_than_those_of_the_order(nodes, monkeypatch):
    def ask(nodeid, order, wait_s):
        if order.step is Step.OPEN:
            nodes.files.put(RUNNING, nodes.files.get(RUNNING).data.replace(b'["kvm"]', b'["kvm", "-usb"]'))
        return nodes.ask(nodeid, order, wait_s)

    monkeypatch.setattr(nodes.guest, "_ask", ask)
    nodes.migrate()
    assert "-usb" not in nodes.command


def test_an_outage_of_the_store_does_not_keep_an_edited_guest_from_being_saved(nodes, monkeypatch):
    nodes.define("kvm -m 2G")
    with monkeypatch.context() as patch:
        patch.setattr(nodes, "stat", lose_connection)
        nodes.save()
    assert nodes.start()


def test_a_stale_record_does_not_hide_a_state_that_the_definition_describes(nodes):
    stale = nodes.files.get(RUNNING).data
    nodes.qemu.end()
    nodes.define("kvm -m 2G")
    nodes.start()
    nodes.save()
    nodes.files.put(RUNNING, stale)
    assert nodes.start()


def test_without_a_state_directory_a_guest_boots_from_an_image_that_is_made_for_each_start(nodes):
    restart_without_state_directory(nodes)
    nodes.migrate()
    nodes.disk.write_bytes(b"a new image")
    # Unlike a process, the thread of a keeper cannot be ended while it lends its receiver.
    nodes.end_receiver = lambda nodeid: None
    assert not nodes.start_on(TARGET)
    del nodes.end_receiver


@pytest.mark.parametrize(("error", "cause"), [(QemuError, "has failed"), (Immovable, "cannot receive")])
def test_a_receiver_that_dies_at_its_start_is_no_reason_to_save_the_guest(nodes, monkeypatch, error, cause):
    def launch(plan):
        raise error("QEMU has exited")

    monkeypatch.setattr(attachment, "launch", launch)
    with pytest.raises(OperatorError, match=f"the target {cause}"):
        nodes.migrate()


def test_the_target_drops_its_cache_of_a_disk_before_qemu_opens_that(nodes, monkeypatch):
    nodes.migrate()
    users_at_drops = []
    monkeypatch.setattr(state, "drop_cached_pages", lambda descriptor: users_at_drops.append(nodes.qemu))
    assert nodes.start_on(TARGET)
    assert users_at_drops == [None]


def test_copied_memory_does_not_meet_a_changed_disk(nodes):
    nodes.migrate()
    nodes.disk.write_bytes(b"something else")
    with pytest.raises(OperatorError, match="has changed since"):
        nodes.start_on(TARGET)


@pytest.mark.parametrize("verdict", [Verdict.SILENT, Verdict.FAILED, Verdict.IMPOSSIBLE])
def test_no_answer_is_no_reason_to_boot(nodes, monkeypatch, verdict):
    monkeypatch.setattr(handover, "SILENCE_S", 0)
    nodes.migrate()
    nodes.answers[Step.CONFIRM] = verdict
    with pytest.raises(OperatorError, match="node 2 has its memory"):
        nodes.start_on(3)


def test_the_guest_boots_if_its_receiver_has_ended(nodes):
    nodes.migrate()
    nodes.end_receiver(TARGET)
    assert not nodes.start_on(3)


def test_a_receiver_that_was_cut_off_ends_after_the_boot_elsewhere(nodes, monkeypatch):
    monkeypatch.setattr(handover, "ABSENCE_S", 0)
    monkeypatch.setattr(handover, "SUPERSEDED_S", 1e-9)
    nodes.migrate()
    nodes.answers[Step.CONFIRM] = Verdict.ABSENT
    assert not nodes.start_on(3)
    assert not nodes.is_unwanted()
    assert nodes.is_unwanted()


def test_a_guest_that_release_0_5_has_started_moves_live_without_its_definition(nodes):
    path = nodes.directory / "started"
    started = json.loads(path.read_text())
    del started["settings"]["hardware"]
    path.write_text(json.dumps(started))
    nodes.files.remove(RUNNING)
    nodes.files.remove("/guests/vm.qemu")
    nodes.migrate()
    assert nodes.command == ("kvm", "-machine", "accel=kvm", "-machine", "type=pc-q35-7.2")
    assert nodes.start_on(TARGET)


def test_an_order_without_published_settings_gets_the_definition_as_the_sources_qemu_has_read_it(nodes, monkeypatch):
    monkeypatch.setattr(
        nodes.guest, "_ask", lambda to, order, wait_s: nodes.ask(to, replace(order, identity=""), wait_s)
    )
    nodes.define("kvm -m 2G")
    with pytest.raises(Immovable, match="no longer in the shared files"):
        nodes.migrate()
    nodes.define()
    nodes.migrate()
    assert nodes.command == ("kvm", "-machine", "accel=kvm", "-machine", "type=pc-i440fx-7.2")


def test_a_receiver_whose_cpu_lacks_a_feature_gets_no_memory(nodes, monkeypatch):
    monkeypatch.setattr(hardware, "cpu_fault", lambda qemu, cpu: "it lacks avx2")
    with pytest.raises(Immovable, match="it lacks avx2"):
        nodes.migrate()
    assert (nodes.qemu.state, nodes.receivers[TARGET].memory) == ("running", None)


def test_orders_of_another_move_leave_a_receiver_alone(nodes):
    nodes.migrate()
    with pytest.raises(OperatorError, match="the move is over"):
        nodes.ask(TARGET, Order(Step.OPEN, "vm", "vm", "earlier"), 1)
    assert nodes.ask(TARGET, Order(Step.CONFIRM, "vm", "vm", "earlier"), 1).verdict is Verdict.GONE
    assert nodes.start_on(TARGET)


@pytest.mark.parametrize(
    ("attribute", "value", "cause"),
    [("state", "paused", "paused"), ("plugged", "", "devices"), ("overlays", ("/a",), "images")],
)
def test_a_changed_or_paused_guest_does_not_move_live(nodes, attribute, value, cause):
    setattr(nodes.qemu, attribute, value)
    with pytest.raises(Immovable, match=cause):
        nodes.migrate()


@pytest.mark.parametrize("whereabouts", [Whereabouts.ABSENT, Whereabouts.SILENT])
def test_a_start_first_waits_for_the_node_with_the_memory(whereabouts):
    assert choose_start(whereabouts, 4) is Start.WAIT


@pytest.mark.parametrize("is_confirmed", [False, True])
def test_without_the_note_a_receiver_ends_only_if_it_cannot_be_named(is_confirmed):
    assert not receiver_ends(Mention.UNKNOWN, is_confirmed=is_confirmed, is_abandoned=False, superseded_s=0)
    assert receiver_ends(Mention.UNKNOWN, is_confirmed=is_confirmed, is_abandoned=True, superseded_s=0) != is_confirmed


def test_only_the_two_ends_have_the_key():
    source, target, bystander = (KeyShare() for _ in range(3))
    assert source.derive(target.public_key) == target.derive(source.public_key) != bystander.derive(source.public_key)
    bystander.public_key = target.public_key
    assert bystander.derive(source.public_key) != target.derive(source.public_key)
    for unusable in ("", "xy", "00" * 32):
        with pytest.raises(OperatorError, match="unusable"):
            source.derive(unusable)


def test_no_api_token_may_give_orders():
    assert TOPICS[RECEIVER].denial(Caller(1, "ann", "admin"))
    assert not TOPICS[RECEIVER].denial(Caller(1))


def test_the_target_needs_room_and_an_address_of_its_own():
    reception.check_room(["kvm", "-m", "1G"], 2 << 30)
    for available_bytes in (1 << 30, None):
        with pytest.raises(Immovable, match="available"):
            reception.check_room(["kvm", "-m", "1G"], available_bytes)
    assigned = ["::1", "10.0.0.1", "192.0.2.9", "192.0.2.1"]
    apart = replace(SERVICE, migration_network="192.0.2.0/24")
    assert reception.choose_address(SERVICE, ["10.0.0.1"], assigned) == "10.0.0.1"
    assert reception.choose_address(apart, ["10.0.0.1"], assigned) == "192.0.2.1"
    with pytest.raises(Immovable, match="no address"):
        reception.choose_address(apart, ["10.0.0.1"], assigned[:-1])


def test_a_receiver_does_not_create_the_tap_device_of_another_program():
    command = ["kvm", "-nic", "tap,ifname=vm0,script=", "-nic", "tap,ifname=vm1", "-nic", "tap,script=no"]
    reception.check_taps(command, ["vm0"])
    with pytest.raises(Immovable, match="no tap device vm0"):
        reception.check_taps(command, ["lo"])


def test_a_copy_of_the_previous_unit_allows_a_receiver():
    assert receiver_unit.inherited("vm", "[Service]\nExecStart=totemd-services qemu start %i\nNice=1\n") == ["Nice=1"]


def test_a_receiver_inherits_limits_and_environment():
    drop_in = "[Unit]\nAfter=a\n[Service]\n# User=b\nMemoryMax = 9%\nEnvironment=A=%i\\\nB=1\nTimeoutStopSec=1\n"
    assert receiver_unit.inherited("vm", UNIT + drop_in)[2:] == ["MemoryMax=9%", "Environment=A=vm B=1"]


def test_the_files_that_qemu_creates_are_closed_to_other_users():
    assert "UMask=0077" in receiver_unit.inherited("vm", UNIT)


@pytest.mark.parametrize(
    "line", ["User=qemu", "ProtectSystem=full", "ExecStart=numactl", "Environment=A=%H", "ExecPaths=/"]
)
def test_no_receiver_escapes_the_other_settings_of_the_unit(line):
    with pytest.raises(Immovable, match=line.partition("=")[0]):
        receiver_unit.inherited("vm", f"{UNIT}{line}\n")


@pytest.mark.parametrize(
    ("script", "cause", "is_impossible"),
    [
        ("""echo '{"progress": {"phase": "releasing"}}'; sleep 60""", "", False),
        ("""echo '{"progress": {"phase": "copying"}}'; sleep 60""", "the copy of its memory was interrupted", False),
        ("""echo '{"cause": "it is paused", "is_impossible": true}'""", "it is paused", True),
        ("echo 'totemd-services: no store'; exit 1", "no store", False),
        ("printf ending >$RUNTIME_DIRECTORY/commitment; kill -9 $$", "", False),
        ("printf naming >$RUNTIME_DIRECTORY/commitment; kill -9 $$", "the copy of its memory was interrupted", False),
    ],
)
def test_the_runner_stops_the_service_only_if_the_guest_has_left(tmp_path, monkeypatch, script, cause, is_impossible):
    def interrupt_the_copy():
        if guests.transfer.progress.phase is Phase.COPYING:
            guests.interrupt()

    monkeypatch.setattr(runtime, "DIRECTORIES", tmp_path)
    (tmp_path / "vm").mkdir()
    (tmp_path / "totemd-services").write_text(f"#!/bin/sh\n{script}\n")
    (tmp_path / "totemd-services").chmod(0o755)
    guests = attendant.Attendant(SOURCE, lambda: SERVICE, lambda: False, interrupt_the_copy)
    guests.units = {"ha-qemu@vm.service": attended.AttendedGuest("vm")}
    guests.expect_migration(must_leave=False)
    assert trio.run(guests.migrate, {"PATH": f"{tmp_path}:/usr/bin:/bin"}, TARGET) == cause
    assert guests.transfer.is_impossible == is_impossible
    assert (guests.transfer.progress.phase is Phase.RELEASING) == (not cause)


HEAD_START = """\
import os, pathlib, subprocess, sys
from totemd.ha.runner.guests.qemu import head_start

def move(pids, unit, member):
    assert (pids, unit) == ([os.getpid()], "ha-qemu@vm.service")
    if sys.argv[1] == "dead":
        os._exit(1)
    if sys.argv[1] == "stopped":
        os.kill(member, 15)

def start():
    if sys.argv[1] == "failed":
        raise OSError("no disk")
    pathlib.Path("pid").write_text("5\\n")
    print("resumed in", os.environ["RUNTIME_DIRECTORY"])

head_start.receiver_unit.move = move
head_start.offer("vm", pathlib.Path.cwd(), start)
unit = ["sh", "-c", ". ./start; echo ordinary"]
sys.exit(subprocess.call(unit, env={"RUNTIME_DIRECTORY": ".", "PATH": ".:/usr/bin:/bin"}))
"""


@pytest.mark.parametrize(
    ("case", "status", "output"),
    [
        ("plain", 0, "resumed in .\n"),
        ("stopped", 0, "resumed in .\nqemu stop vm 5\n"),
        ("failed", 1, "totemd-services: no disk\n"),
        ("dead", 0, "ordinary\n"),
    ],
)
def test_the_loaded_start_acts_as_the_start_command(tmp_path, case, status, output):
    (tmp_path / "totemd-services").write_text('#!/bin/sh\necho "$@" $MAINPID\n')
    (tmp_path / "totemd-services").chmod(0o755)
    command = [sys.executable, "-c", HEAD_START, case]
    done = subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True, timeout=60, check=False)
    assert (done.returncode, done.stdout) == (status, output)
