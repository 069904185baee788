"""Live moves between processes of Debian's QEMU, over loopback and without a cluster."""

import json
import os
import shlex
import signal
import socket
import subprocess
import time
from contextlib import ExitStack, closing, suppress
from itertools import count
from pathlib import Path

import pytest

from totemd.documents import decode, encode
from totemd.ha.runner.guests.qemu import attachment, channel, diskless, state, transfer
from totemd.ha.runner.guests.qemu.process import Qemu, QemuError
from totemd.ha.runner.guests.qemu.settings import Settings
from totemd.ha.runner.guests.qemu.trial import Provided
from totemd_lab import guest
from totemd_lab import qemu as lab_qemu

pytestmark = [pytest.mark.root]

KEY = bytes(range(32))
MIB = 1 << 20
MACHINE = "-machine pc-q35-7.2 -nodefaults -display none"
VIRTIO = "-drive file=@/boot.raw,format=raw,if=virtio"
SCRIBBLER = bytes.fromhex("fa b80010 8ed8 66ff060000 fec4 80fc90 75f2 ebed")
"""A boot sector that keeps incrementing a word in each of 128 pages, and never empties its TLB."""
LIMITS = transfer.Limits(60)
SLOWLY = transfer.Limits(60, 4 * MIB)


class Cancelled(Exception):
    pass


def wait(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


@pytest.fixture(scope="module", params=["qemu", "qemu-trixie"], ids=["debian12", "debian13"])
def program(request, tmp_path_factory):
    return lab_qemu.unpack(request.param, tmp_path_factory.mktemp("qemu"))


class Hosts:
    """The QEMUs of one guest. In its options, @ is the service's own mount, and % the unit's runtime directory."""

    def __init__(self, stack, program, root):
        self.stack = stack
        self.program = program
        self.accelerator = lab_qemu.accelerator()
        self.mount = root / "mount"
        self.runtime = root / "run"
        self.mount.mkdir()
        self.runtime.mkdir()
        self.directories = (root / str(number) for number in count())
        guest.build_disk(self.mount / "boot.raw", filled_mib=8, dirty_mib_per_s=1)

    def new_directory(self):
        directory = next(self.directories)
        directory.mkdir()
        return directory

    def keep(self, qemu):
        self.stack.callback(os.waitpid, qemu.pid, 0)
        self.stack.callback(os.kill, qemu.pid, signal.SIGKILL)
        return self.stack.enter_context(closing(qemu))

    def launch(self, options=VIRTIO):
        machine = f"{MACHINE} -accel {self.accelerator} {guest.memory_option(32)}"
        text = f"{self.program} {machine} -serial file:@/log {options}"
        text = text.replace("@", str(self.mount)).replace("%", str(self.runtime))
        self.settings = Settings(tuple(shlex.split(text)))
        return self.keep(Qemu.launch(self.runtime, self.settings.command, incoming=False))

    def boot(self, options=VIRTIO):
        qemu = self.launch(options)
        qemu.unpause()
        self.counts_on()
        return qemu

    def job_target(self, qemu, **target):
        """Open a target as the manual does, and return the arguments of a job that copies the disk to it."""
        with (self.mount / "copy").open("wb") as copy:
            copy.truncate((self.mount / "boot.raw").stat().st_size)
        file = {"driver": "file", "filename": str(self.mount / "copy")}
        qemu.ask("blockdev-add", {"node-name": "copy", **({**target, "image": file} if target else file)})
        return {"device": "virtio0", "sync": "full", "target": "copy"}

    def snapshot(self, qemu, name):
        qemu.ask("blockdev-snapshot-sync", {"device": "virtio0", "snapshot-file": str(self.mount / name)})

    def loop_device(self, image):
        device = subprocess.check_output(["losetup", "--find", "--show", image], text=True).strip()
        self.stack.callback(subprocess.run, ["losetup", "--detach", device], check=True)
        return device

    def reports(self):
        return guest.parse_reports((self.mount / "log").read_text())

    def counts_on(self):
        before = len(self.reports())
        wait(lambda: len(self.reports()) > before + 2)
        assert {report.word for report in self.reports()[1:]} == {"count"}

    def open_files(self, qemu):
        paths = [path.readlink() for path in Path(f"/proc/{qemu.pid}/fd").iterdir()]
        return sorted(path.name for path in paths if path.parent == self.mount)

    def receiver(self, source):
        layout = decode(diskless.Layout, encode(diskless.describe(source)))
        plan = diskless.plan(self.settings, Provided((f"{self.mount}/",)), layout, self.new_directory(), self.runtime)
        receiver = self.keep(attachment.launch(plan))
        assert not self.open_files(receiver)
        return receiver, decode(diskless.Plan, encode(plan))

    def copy(self, source, limits=LIMITS, report=lambda _: None):
        receiver, plan = self.receiver(source)
        self.paused_at = transfer.send(source, connect(receiver), KEY, limits, report)
        assert transfer.has_arrived(receiver, 10)
        return receiver, plan

    def move(self, source, *arguments):
        receiver, plan = self.copy(source, *arguments)
        source.end()
        self.resume(receiver, plan)
        return receiver

    def resume(self, receiver, plan):
        attachment.attach(receiver, plan)
        receiver.unpause()
        self.counts_on()

    def save_and_resume(self, source):
        chunks = list(source.save())
        source.end()
        qemu = self.keep(Qemu.launch(self.runtime, self.settings.command, incoming=True))
        qemu.load(chunks, stays_paused=False)
        qemu.unpause()
        self.counts_on()
        assert self.reports()[0].word == "count"


def connect(receiver, key=KEY):
    with channel.Listener("127.0.0.1") as listener:
        connection = channel.connect("127.0.0.1", listener.port, KEY)
        transfer.receive(receiver, listener.accept(KEY, 10), key)
    return connection


@pytest.fixture
def hosts(program, tmp_path_factory):
    with ExitStack() as stack:
        yield Hosts(stack, program, tmp_path_factory.mktemp("live"))


def block_graph(qemu):
    """Return all that QEMU tells about its drives and nodes, except generated names and the space in use."""

    def steady(entry):
        return {key: value for key, value in entry.items() if key != "actual-size" and str(value)[:1] != "#"}

    entries = [*qemu.ask("query-block"), *qemu.ask("query-named-block-nodes")]
    return sorted(json.dumps(json.loads(json.dumps(entry), object_hook=steady), sort_keys=True) for entry in entries)


DEFINITIONS = {
    "tuned": "-drive file=@/top.qcow2,if=virtio,cache=directsync,aio=native,discard=unmap,detect-zeroes=unmap,"
    "iops=900,throttling.bps-total=90000000,werror=stop,copy-on-read=on,l2-cache-size=2M,node-name=mine",
    "short": "-drive file=@/boot.raw,if=none,id=boot -device virtio-blk-pci,drive=boot,bootindex=0 "
    """-hda @/a -cdrom '@/b, "c"' -drive if=ide,index=3,media=cdrom -drive file=@/c,format=raw,if=ide,index=1""",
    "threads": "-object iothread,id=one -object iothread,id=two -drive file=@/top.qcow2,if=none,id=boot "
    "-device virtio-blk-pci,drive=boot,iothread=one,bootindex=0 -device virtio-scsi-pci,iothread=two "
    "-drive file=@/a,format=raw,if=none,id=a -device scsi-hd,id=sda,drive=a,physical_block_size=4096 "
    "-blockdev file,filename=@/c,node-name=c,read-only=on -device scsi-cd,drive=c",
    "chain": "-blockdev file,filename=@/boot.raw,node-name=base,read-only=on "
    "-blockdev driver=file,filename=@/top.qcow2,node-name=file,cache.direct=on "
    "-blockdev qcow2,file=file,backing=base,node-name=top -object throttle-group,id=slow,x-iops-total=900 "
    "-blockdev throttle,throttle-group=slow,file=top,node-name=disk -device virtio-blk-pci,drive=disk,write-cache=off",
    "json": """-blockdev '{"driver":"qcow2","node-name":"disk","file":{"driver":"file","filename":"@/top.qcow2"}}' """
    """-device '{"driver":"virtio-blk-pci","drive":"disk","id":"vda"}'""",
    "flash": f"{VIRTIO} -drive if=pflash,format=raw,readonly=on,file=@/bios -drive if=pflash,format=raw,file=@/a",
    "others": "-drive file=@/boot.raw,format=raw,if=none,id=boot -device virtio-blk-pci,drive=boot,bootindex=0 "
    "-blockdev file,filename=@/bios,node-name=code,read-only=on -machine pflash0=code -fda @/a "
    "-device qemu-xhci -drive file=@/c,format=raw,if=none,id=stick -device usb-storage,drive=stick",
    "sockets": f"{VIRTIO} -monitor unix:%/monitor,server,nowait -vnc unix:%/vnc "
    "-chardev socket,id=tty,path=%/tty,server=on,wait=off,logfile=@/tty.log -serial chardev:tty",
}


@pytest.mark.parametrize("name", DEFINITIONS)
def test_a_moved_guest_is_like_one_that_was_started_there(hosts, name):
    maker = hosts.launch()
    hosts.snapshot(maker, "top.qcow2")
    maker.end()
    for image, size_mib in {"a": 1, 'b, "c"': 2, "c": 3}.items():
        (hosts.mount / image).write_bytes(b"x" * size_mib * MIB)
    (hosts.mount / "bios").write_bytes((hosts.program.parent / "usr/share/seabios/bios-256k.bin").read_bytes())

    def view(qemu):
        sockets = sorted(hosts.runtime.iterdir())
        return block_graph(qemu), qemu.drives(), qemu.writable_disks(), qemu.devices(), hosts.open_files(qemu), sockets

    source = hosts.boot(DEFINITIONS[name])
    started = view(source)
    second = hosts.move(source)
    assert view(second) == started
    third, plan = hosts.copy(second)
    second.end()
    attachment.attach(third, plan)
    attachment.detach(third, plan)
    assert not hosts.open_files(third)
    attachment.attach(third, plan)
    hosts.resume(third, plan)
    assert view(third) == started
    for path in hosts.runtime.iterdir():
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(path))
    hosts.save_and_resume(third)
    assert (hosts.mount / "a").read_bytes() == b"x" * MIB


def test_a_block_device_moves(hosts):
    device = hosts.loop_device(hosts.mount / "boot.raw")
    moved = hosts.move(hosts.boot(f"-drive file={device},format=raw,if=virtio,cache=none"))
    assert moved.writable_disks() == [device]


def test_a_target_does_not_use_what_it_has_cached_of_a_shared_block_device(hosts):
    maker = hosts.launch()
    hosts.snapshot(maker, "top.qcow2")
    maker.end()
    image = hosts.mount / "top.qcow2"
    os.truncate(image, 8 * MIB)
    # Like two hosts, two loop devices have a cache each. It lasts while any program has the device open.
    on_source = hosts.loop_device(image)
    on_target = hosts.loop_device(image)
    hosts.stack.enter_context(Path(on_target).open("rb")).read()  # noqa: SIM115
    disk = hosts.mount / "disk"
    disk.symlink_to(on_source)
    source = hosts.boot("-drive file=@/disk,format=qcow2,if=virtio")
    receiver, plan = hosts.copy(source)
    source.end()
    disk.unlink()
    disk.symlink_to(on_target)
    state.drop_cache(str(disk))
    hosts.resume(receiver, plan)


def test_a_moved_disk_can_grow_and_have_a_snapshot(hosts):
    qemu = hosts.move(hosts.boot())
    qemu.ask("block_resize", {"device": "virtio0", "size": 2 * MIB})
    qemu = hosts.move(qemu)
    hosts.snapshot(qemu, "top.qcow2")
    hosts.counts_on()
    image = qemu.ask("query-block")[0]["inserted"]["image"]
    assert (image["backing-filename"], image["virtual-size"]) == (f"{hosts.mount}/boot.raw", 2 * MIB)


def test_a_disk_that_was_grown_without_telling_qemu_moves(hosts):
    qemu = hosts.boot()
    os.truncate(hosts.mount / "boot.raw", 2 * MIB)
    qemu = hosts.move(qemu)
    assert qemu.ask("query-block")[0]["inserted"]["image"]["virtual-size"] == 2 * MIB


def test_a_failed_attach_keeps_the_memory_and_closes_the_images(hosts):
    image = hosts.mount / "data"
    image.write_bytes(bytes(MIB))
    source = hosts.boot(f"{VIRTIO} -drive file=@/data,format=raw,if=virtio")
    receiver, plan = hosts.copy(source)
    source.end()

    def fails(cause):
        with pytest.raises(QemuError, match=cause):
            attachment.attach(receiver, plan)
        assert not hosts.open_files(receiver)

    image.unlink()
    fails("No such file")
    image.write_bytes(bytes(512))
    fails("has 512 bytes here, but had 1048576")
    image.write_bytes(bytes(MIB))
    command = [hosts.program, *MACHINE.split(), "-drive", f"file={image},format=raw"]
    other_user = hosts.keep(Qemu.launch(hosts.new_directory(), command, incoming=False))
    other_user.status()
    # QEMU 10 asks for write access only as the guest continues.
    with pytest.raises(QemuError, match="lock"):
        hosts.resume(receiver, plan)
    assert not receiver.may_have_run
    attachment.detach(receiver, plan)
    assert not hosts.open_files(receiver)
    other_user.end()
    hosts.resume(receiver, plan)
    with pytest.raises(QemuError, match="is running"):
        attachment.detach(receiver, plan)


@pytest.mark.parametrize("moment", ["handshake", "copying", "switching"])
@pytest.mark.parametrize("fault", ["cancel", "kill", "freeze"])
def test_the_guest_runs_on_after_a_failed_copy_and_can_move_later(hosts, monkeypatch, moment, fault):
    source = hosts.boot()
    receiver, _ = hosts.receiver(source)
    connection = connect(receiver)
    if moment == "handshake":
        os.kill(receiver.pid, signal.SIGSTOP)

    def disturb(progress):
        if moment == "switching" and not progress.is_switching:
            return
        if moment == "handshake":
            hosts.counts_on()
        if fault == "cancel":
            raise Cancelled
        os.kill(receiver.pid, signal.SIGKILL if fault == "kill" else signal.SIGSTOP)

    with monkeypatch.context() as patch:
        patch.setattr(channel, "SILENCE_S", 2)
        patch.setattr(transfer, "LAST_PAGES_MS", 1500)
        with pytest.raises(Cancelled if fault == "cancel" else QemuError):
            transfer.send(source, connection, KEY, SLOWLY, disturb)
    assert source.status() == "running"
    hosts.counts_on()
    hosts.move(source)


def test_a_guest_can_write_after_a_cancellation_just_before_qemu_gives_up_its_disks(hosts):
    # After the pause, QEMU takes commands while it waits for each emulated CPU in turn.
    hosts.accelerator = "tcg"
    source = hosts.boot(f"{VIRTIO} -smp 32")

    def cancel(progress):
        if progress.is_switching:
            raise Cancelled

    for _ in range(4):
        with pytest.raises(Cancelled):
            hosts.copy(source, LIMITS, cancel)
        hosts.counts_on()


@pytest.mark.parametrize("moment", ["handshake", "copying", "switching"])
def test_a_copy_to_a_frozen_receiver_is_aborted_after_its_sender_was_killed(hosts, monkeypatch, moment):
    monkeypatch.setattr(channel, "SILENCE_S", 2)
    monkeypatch.setattr(transfer, "LAST_PAGES_MS", 1500)
    source = hosts.boot()
    receiver, _ = hosts.receiver(source)

    def die(progress):
        if progress.is_switching or moment != "switching":
            os.kill(receiver.pid, signal.SIGSTOP)
            os._exit(0)

    source.close()
    with connect(receiver) as connection:
        if moment == "handshake":
            os.kill(receiver.pid, signal.SIGSTOP)
        sender = os.fork()
        if not sender:
            with suppress(BaseException):
                transfer.send(source, connection, KEY, SLOWLY, die)
            os._exit(1)
    assert os.waitpid(sender, 0)[1] == 0
    monkeypatch.setattr("totemd.ha.runner.guests.qemu.process.SILENCE_MAX_S", 15)
    transfer.abort(source)
    hosts.counts_on()
    hosts.save_and_resume(source)


def test_a_receiver_that_cannot_start_says_why(hosts):
    source = hosts.launch()
    hosts.settings = Settings((*hosts.settings.command, "-cpu", "abacus"))
    with pytest.raises(diskless.Immovable, match="CPU model 'abacus'"):
        hosts.receiver(source)


def test_a_wrong_key_gets_no_memory(hosts):
    source = hosts.boot()
    receiver, _ = hosts.receiver(source)
    with pytest.raises(QemuError, match="TLS handshake"):
        transfer.send(source, connect(receiver, bytes(32)), KEY, LIMITS, lambda _: None)
    hosts.save_and_resume(source)


def test_the_guest_runs_on_each_time_that_a_receiver_rejects_the_devices(hosts):
    source = hosts.boot(f"{VIRTIO} -device i6300esb,id=watchdog,addr=9")
    hosts.settings = Settings(hosts.settings.command[:-2])
    source.silence_s = 15
    # The receiver hangs up during the last writes. With a return path, QEMU 7.2 then often froze, above all on one CPU.
    os.sched_setaffinity(source.pid, {min(os.sched_getaffinity(0))})
    for _ in range(20):
        with pytest.raises(QemuError, match=r"the copy has failed|QEMU has exited"):
            hosts.copy(source)
        # As `sending.recover` does if only the confirmation has failed.
        transfer.abort(source)
        if source.status() == "postmigrate":
            source.unpause()
        assert source.status() == "running"
    hosts.counts_on()


@pytest.mark.parametrize(
    ("command", "cause", "status"),
    [("stop", "was paused", "paused"), ("block_resize virtio0 2M", "drives have changed", "running")],
)
def test_a_change_through_the_monitor_fails_the_copy(hosts, command, cause, status):
    source = hosts.boot(f"{VIRTIO} -monitor unix:%/monitor,server=on,wait=off")
    lines = iter([f"{command}\n".encode()])
    with socket.socket(socket.AF_UNIX) as monitor:
        monitor.connect(str(hosts.runtime / "monitor"))
        with pytest.raises(QemuError, match=cause):
            hosts.copy(source, SLOWLY, lambda _: monitor.sendall(next(lines, b"")))
    assert source.status() == status


def test_a_busy_guest_meets_the_time_limit_or_is_throttled(hosts):
    if not lab_qemu.has_hardware_kvm():
        hosts.accelerator = "tcg"
    guest.build_disk(hosts.mount / "boot.raw", filled_mib=8, dirty_mib_per_s=40)
    source = hosts.boot()
    with pytest.raises(transfer.TimeLimit, match=r"time limit of 1 s: \d+ MiB were left"):
        hosts.copy(source, transfer.Limits(1, MIB))
    reports = []
    began_at = time.monotonic()
    hosts.move(source, transfer.Limits(90, 20 * MIB), reports.append)
    assert reports[-1].throttle_percent
    assert reports[-1].is_switching
    assert began_at < hosts.paused_at < time.monotonic()
    assert reports[-1].copied_bytes / (time.monotonic() - began_at) < 22 * MIB


def test_an_emulation_that_loses_writes_is_refused_with_advice_that_works(hosts):
    hosts.accelerator = "tcg"
    (hosts.mount / "boot.raw").write_bytes((SCRIBBLER.ljust(510) + b"\x55\xaa").ljust(MIB))

    def low_memory(qemu):
        qemu.ask("pmemsave", {"val": 0, "size": 0x90000, "filename": f"{hosts.mount}/dump"})
        return (hosts.mount / "dump").read_bytes()

    source = hosts.launch(f"{VIRTIO} -m 32M")
    if cause := transfer.obstacle(source):
        assert source.version() < (9, 0)
        source.end()
        source = hosts.launch(f"{VIRTIO} {cause.rpartition(': ')[2]}")
    source.unpause()
    wait(lambda: "EIP=00007c" in source.ask("human-monitor-command", {"command-line": "info registers"}))
    receiver, _ = hosts.copy(source, transfer.Limits(60, 15 * MIB))
    is_same = low_memory(receiver) == low_memory(source)
    assert is_same


def test_what_only_qemu_knows_is_refused_before_the_copy(hosts):
    partition = bytes([0, 1, 1, 0, 6, 3, 17, 9, 17, 0, 0, 0, 0, 2, 0, 0])
    (hosts.mount / "dos").write_bytes((bytes(446) + partition + bytes(48) + b"\x55\xaa").ljust(MIB))
    for options, cause in {"-hda @/dos": "guessed the geometry", "-debugcon file:@/debug": "needs a file"}.items():
        source = hosts.launch(options)
        with pytest.raises(diskless.Immovable, match=cause):
            hosts.receiver(source)
        source.end()
    advised = "-drive file=@/dos,if=none,id=dos -device ide-hd,drive=dos,cyls=30,heads=4,secs=17"
    source = hosts.launch(f"{advised} -device nvme,serial=1")
    hosts.receiver(source)
    assert "nvme" in source.blocker()
