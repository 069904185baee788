"""A guest's memory meets only the files that it had open. With a real store, real QEMUs and the counting guest."""

import os
import shutil
import subprocess
import threading
from contextlib import suppress
from pathlib import Path

import pytest
from test_ha_qemu import TOKEN, World
from test_ha_qemu_live import MACHINE, MIB, VIRTIO, hosts, program  # noqa: F401

from lonely_files import LonelyFiles
from totemd.client import open_files as open_store
from totemd.errors import OperatorError
from totemd.ha.runner.guests.qemu import (
    channel,
    lifecycle,
    replacement,
    running,
    sending,
    settings,
    sharing,
    state,
    transfer,
)
from totemd.ha.runner.guests.qemu.orders import KeyShare, Reply, Step, Verdict
from totemd.ha.runner.guests.qemu.process import Qemu, QemuError
from totemd.ha.runner.guests.qemu.trial import Provided
from totemd.record import replace
from totemd_lab import guest

pytestmark = [pytest.mark.root, pytest.mark.realtime]

CD = "-drive file=@/cd.iso,format=raw,media=cdrom"


class Site:
    """One guest under the real commands, and a target that only receives."""

    get = World.get
    request = 1
    started_since = 0
    discarded = ()
    acknowledged = ()
    token = TOKEN

    def __init__(self, hosts, files, monkeypatch):  # noqa: F811
        self.hosts = hosts
        self.files = files
        self.put = files.put
        self.stat = files.stat
        self.list = files.list
        self.disk = hosts.mount / "boot.raw"
        self.states = hosts.new_directory()
        self.log = []
        self.steps = []
        self.at = {}
        self.on_target = lambda order: order
        self.provided = Provided()
        self.guest = lifecycle.Guest(
            "vm", hosts.runtime, self, "vm", self.log.append, ask=self.ask, is_upgraded=lambda: True
        )
        (hosts.mount / "cd.iso").write_bytes(b"c" * MIB)
        files.make_directory("/guests", may_exist=True)
        files.put("/guests/vm.run", b"")
        launch = Qemu.launch

        def kept(*arguments, **options):
            return hosts.keep(launch(*arguments, **options))

        monkeypatch.setattr(Qemu, "launch", kept)
        monkeypatch.setattr(hosts, "receiver", self._unkept(hosts.receiver, launch, monkeypatch))

    def _unkept(self, receiver, launch, monkeypatch):
        def call(source):
            with monkeypatch.context() as patch:
                patch.setattr(Qemu, "launch", launch)
                return receiver(source)

        return call

    def boot(self, options=VIRTIO):
        text = f"StateDirectory={self.states} ShutdownTimeout=2 {self.hosts.program} {MACHINE}"
        text += f" -accel {self.hosts.accelerator}"
        text += f" {guest.memory_option(32)} -serial file:@/log {options}"
        self.files.put("/guests/vm.qemu", text.replace("@", str(self.hosts.mount)).encode())
        self.hosts.settings = settings.read("vm")
        self.start()

    def start(self):
        self.qemu = self.guest.start(TOKEN)
        self.hosts.counts_on()

    def ask(self, nodeid, order, timeout_s):
        self.steps.append(order.step)
        self.at.pop(order.step, lambda: None)()
        if order.step is Step.LOOK:
            try:
                return Reply(marks=sharing.look(self.on_target(order), self.provided))
            except OperatorError as error:
                return Reply(Verdict.IMPOSSIBLE, str(error))
        if order.step is Step.OPEN:
            return self._open(order)
        return Reply()

    def _open(self, order):
        self.receiver, self.plan = self.hosts.receiver(self.qemu)
        share = KeyShare()
        key = share.derive(order.public_key)
        listener = self.hosts.stack.enter_context(channel.Listener("127.0.0.1"))

        def receive():
            with suppress(OSError):
                transfer.receive(self.receiver, listener.accept(key, 10), key)

        threading.Thread(target=receive, daemon=True).start()
        return Reply(address="127.0.0.1", port=listener.port, public_key=share.public_key)

    def migrate(self):
        self.guest.migrate(self.qemu, TOKEN, 1, 2, lambda progress: None)

    def recover(self):
        return sending.recover(self, "vm", self.hosts.runtime, self.qemu)

    def files_now(self):
        return running.describe(self.qemu, self.hosts.runtime).images.read()

    def finding(self):
        return "".join(f"{one.id} {one.text}" for one in replacement.conditions("vm", self.files_now()))

    def forget_pins(self):
        """As release 0.5.0 starts a guest."""
        (self.hosts.runtime / "images").unlink()


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with LonelyFiles(tmp_path_factory.mktemp("store")) as lonely:
        yield lonely


@pytest.fixture
def site(store, hosts, monkeypatch):  # noqa: F811
    monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(store.socket))
    with open_store() as files:
        yield Site(hosts, files, monkeypatch)


def restore(path):
    """Rename a copy over a file, as rsync does. Return how to undo that."""
    kept = path.with_suffix(".kept")
    kept.hardlink_to(path)
    Path(shutil.copy2(path, path.with_suffix(".new"))).rename(path)
    return lambda: kept.rename(path)


def create(qemu, path, **options):
    """Create a qcow2 image without qemu-img."""
    path.touch()
    qemu.ask("blockdev-add", {"driver": "file", "filename": str(path), "node-name": "new"})
    qemu.ask("blockdev-create", {"job-id": "job", "options": {"driver": "qcow2", "file": "new", **options}})
    while qemu.ask("query-jobs")[0]["status"] != "concluded":
        pass
    assert "error" not in qemu.ask("query-jobs")[0]


def test_each_kind_of_image_is_watched(site):
    mount = site.hosts.mount
    (mount / "data").write_bytes(bytes(MIB))
    (mount / "vars").write_bytes(bytes(MIB))
    shutil.copy(site.hosts.program.parent / "usr/share/seabios/bios-256k.bin", mount / "code")
    maker = Qemu.launch(site.hosts.new_directory(), [site.hosts.program, *MACHINE.split()], incoming=False)
    maker.ask("blockdev-add", {"driver": "file", "filename": f"{mount}/data", "node-name": "data"})
    create(maker, mount / "meta.qcow2", size=MIB, **{"data-file": "data"})
    maker.ask("human-monitor-command", {"command-line": f"drive_add 0 if=none,id=a,format=raw,file={site.disk}"})
    maker.ask("blockdev-snapshot-sync", {"device": "a", "snapshot-file": f"{mount}/top.qcow2"})
    maker.end()
    site.boot(
        f"-drive file=@/top.qcow2,if=virtio -drive file=@/meta.qcow2,if=virtio {CD} "
        "-drive if=pflash,format=raw,readonly=on,file=@/code -drive if=pflash,format=raw,file=@/vars "
        "-drive file=@/cd.iso,format=raw,if=virtio,snapshot=on"
    )
    sizes = {Path(file.image.path).name: file.size for file in site.files_now()}
    assert sorted(sizes) == ["boot.raw", "cd.iso", "data", "meta.qcow2", "top.qcow2", "vars"]
    assert sizes["cd.iso"] == sizes["vars"] == MIB
    restore(mount / "code")
    for name in sizes:
        assert not site.finding()
        undo = restore(mount / name)
        assert f"replaced-image:vm {mount / name} no longer leads" in site.finding()
        undo()


@pytest.mark.parametrize("has_pins", [True, False], ids=["started now", "started by 0.5.0"])
def test_each_way_to_lose_a_path_is_noticed_and_refuses_a_move(site, has_pins):
    mount = site.hosts.mount
    for name in ("one", "two"):
        (mount / name).mkdir()
        shutil.copy(site.disk, mount / name / "disk")
    link = mount / "link"
    link.symlink_to("one")
    site.boot("-drive file=@/link/disk,format=raw,if=virtio")
    if not has_pins:
        site.forget_pins()

    def refuses():
        assert "link/disk no longer leads" in site.finding()
        with pytest.raises(OperatorError, match="no longer leads"):
            site.migrate()
        with pytest.raises(OperatorError, match="no longer leads"):
            site.guest.stop(site.qemu, moving=True, may_refuse=True)
        assert site.qemu.status() == "running"

    link.unlink()
    link.symlink_to("two")
    refuses()
    link.unlink()
    link.symlink_to("one")
    assert not site.finding()
    subprocess.run(["mount", "--bind", mount / "two", mount / "one"], check=True)
    try:
        refuses()
    finally:
        subprocess.run(["umount", mount / "one"], check=True)
    assert not site.finding()
    inode = (link / "disk").stat().st_ino
    (link / "disk").unlink()
    refuses()
    (file,) = site.files_now()
    assert file.descriptor in site.finding()
    assert os.stat(file.descriptor).st_ino == inode
    assert not site.steps
    site.hosts.counts_on()


def test_a_replaced_cd_image_is_in_order_once_it_is_inserted_again(site):
    image = site.hosts.mount / "cd.iso"
    site.boot(f"{VIRTIO} {CD},id=cd")
    restore(image)
    assert "cd.iso no longer leads" in site.finding()
    site.qemu.ask("blockdev-change-medium", {"device": "cd", "filename": str(image), "format": "raw", "force": True})
    assert not site.finding()


def test_two_open_images_that_change_places_are_noticed(site):
    first = site.hosts.mount / "a"
    second = site.hosts.mount / "b"
    first.write_bytes(bytes(MIB))
    second.write_bytes(bytes(MIB))
    site.boot(f"{VIRTIO} -drive file=@/a,format=raw,if=virtio -drive file=@/b,format=raw,if=virtio")
    first.rename(site.hosts.mount / "c")
    second.rename(first)
    (site.hosts.mount / "c").rename(second)
    assert "no longer leads" in site.finding()


def test_a_block_device_is_known_by_its_number(site):
    link = site.hosts.mount / "disk"
    link.symlink_to(site.hosts.loop_device(site.disk))
    site.boot("-drive file=@/disk,format=raw,if=virtio,cache=none")
    assert site.files_now()[0].size == site.disk.stat().st_size
    smaller = site.hosts.loop_device(site.hosts.mount / "cd.iso")
    os.truncate(site.hosts.mount / "cd.iso", 512)
    subprocess.run(["losetup", "--set-capacity", smaller], check=True)
    site.on_target = lambda order: replace(order, drives=(replace(order.drives[0], images=(smaller,)),))
    with pytest.raises(OperatorError, match="another device on the target"):
        site.migrate()
    link.unlink()
    link.symlink_to(smaller)
    assert "no longer leads" in site.finding()


def test_a_shutdown_of_the_host_saves_no_memory_for_the_other_file(site):
    site.boot()
    restore(site.disk)
    site.guest.stop(site.qemu, moving=True)
    assert not list(site.states.iterdir())
    site.start()
    assert "boots cold" in site.log[-1]


def test_a_guest_without_a_state_directory_resumes_from_beside_its_disk(site, monkeypatch):
    """[MIG-17]"""
    site.boot()
    site.qemu.end()
    site.files.put("/guests/vm.qemu", site.files.get("/guests/vm.qemu").data.partition(b" ")[2])
    site.start()
    monkeypatch.setattr(Qemu, "press_power_button", lambda qemu: None)
    site.guest.stop(site.qemu, moving=True)
    assert list(site.hosts.mount.glob("vm.*.state"))
    site.start()
    assert "has resumed" in site.log[-1]
    assert not list(site.hosts.mount.glob("vm.*"))


def test_a_replacement_during_the_copy_leaves_the_guest_running_on_its_file(site):
    site.boot()
    (before,) = site.files_now()
    site.at[Step.OPEN] = lambda: restore(site.disk)
    limits = transfer.Limits
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(transfer, "Limits", lambda timeout_s, _: limits(timeout_s, 4 * MIB))
        with pytest.raises(OperatorError, match="no longer leads"):
            site.migrate()
    assert site.recover()
    site.hosts.counts_on()
    assert site.files_now()[0].identity == before.identity
    assert site.hosts.open_files(site.qemu).count("boot.raw (deleted)") == 1


@pytest.mark.parametrize("step", [Step.OPEN, Step.CONFIRM], ids=["before the last pages", "in the pause"])
def test_after_a_replacement_at_the_switch_the_guest_waits_for_its_file(site, monkeypatch, step):
    """QEMU itself opens the name again as the copy completes, and as the guest continues."""
    undo = []
    site.boot()
    (before,) = site.files_now()
    monkeypatch.setattr(transfer, "REPORT_S", 20)
    site.at[step] = lambda: undo.append(restore(site.disk))
    with pytest.raises(OperatorError, match="no longer leads"):
        site.migrate()
    with pytest.raises(QemuError, match="no longer leads"):
        site.recover()
    assert site.qemu.status() == "postmigrate"
    assert "stays paused" in site.finding()
    assert site.files_now()[0].identity == before.identity
    undo[0]()
    assert site.recover()
    site.hosts.counts_on()
    assert not site.finding()


def test_a_qemu_that_has_opened_a_replacement_as_it_continued_is_ended(site, monkeypatch):
    ask = Qemu.ask

    def replacing(qemu, command, *arguments):
        if command == "cont":
            restore(site.disk)
        return ask(qemu, command, *arguments)

    site.boot()
    site.guest.stop(site.qemu, moving=True)
    monkeypatch.setattr(Qemu, "ask", replacing)
    with pytest.raises(OperatorError, match=r"the guest was ended, because .*boot\.raw no longer leads"):
        site.start()
    monkeypatch.setattr(Qemu, "ask", ask)
    site.log.clear()
    site.start()
    assert "boots cold" in site.log[0]


def test_a_source_that_opens_a_replacement_as_it_takes_the_guest_back_is_ended(site, monkeypatch):
    ask = Qemu.ask

    def replacing(qemu, command, *arguments):
        if command == "cont":
            restore(site.disk)
        return ask(qemu, command, *arguments)

    def refuse(*_):
        raise sending.Unconfirmed("a fault")

    site.boot()
    monkeypatch.setattr(sending.Handover, "confirm", refuse)
    monkeypatch.setattr(Qemu, "ask", replacing)
    with pytest.raises(QemuError, match="the guest was ended"):
        site.migrate()
    assert site.qemu.wait_for_exit(0)


def test_after_a_replacement_at_the_end_of_a_save_the_guest_is_kept(site, monkeypatch):
    undo = []
    seal = state.StateFile.seal

    def disturbed(*arguments):
        seal(*arguments)
        undo.append(restore(site.disk))

    site.boot()
    monkeypatch.setattr(state.StateFile, "seal", disturbed)
    with pytest.raises(OperatorError, match="no longer leads"):
        site.guest.stop(site.qemu, moving=True, may_refuse=True)
    assert not list(site.states.iterdir())
    undo[0]()
    site.qemu.unpause()
    site.hosts.counts_on()


def test_a_replacement_during_a_save_refuses_the_move(site, monkeypatch):
    site.boot()
    save = Qemu.save

    def disturbed(qemu):
        restore(site.disk)
        return save(qemu)

    monkeypatch.setattr(Qemu, "save", disturbed)
    with pytest.raises(OperatorError, match="no longer leads"):
        site.guest.stop(site.qemu, moving=True, may_refuse=True)
    site.hosts.counts_on()
    assert not list(site.states.iterdir())


@pytest.mark.parametrize(
    ("owner", "step"),
    [(Qemu, "end"), (state, "check"), (Qemu, "load")],
    ids=["as QEMU ends", "before QEMU opens it", "during the load"],
)
def test_a_saved_state_does_not_resume_on_a_replacement(site, monkeypatch, owner, step):
    function = getattr(owner, step)

    def then_restore(*arguments, **options):
        function(*arguments, **options)
        monkeypatch.setattr(owner, step, function)
        restore(site.disk)

    site.boot()
    monkeypatch.setattr(owner, step, then_restore)
    site.guest.stop(site.qemu, moving=True)
    with pytest.raises(OperatorError, match=r"cannot resume here: .*boot\.raw"):
        site.start()


@pytest.mark.parametrize(
    ("image", "content", "cause"),
    [("boot.raw", b"x", "another file"), ("cd.iso", b"c" * 2 * MIB, "another file"), ("cd.iso", None, "No such file")],
    ids=["other disk", "other size", "no CD"],
)
def test_the_targets_images_are_checked_before_the_copy(site, image, content, cause):
    here = str(site.hosts.mount / image)
    there = site.hosts.new_directory() / image
    if content:
        there.write_bytes(content)

    def elsewhere(paths):
        return tuple(str(there) if path == here else path for path in paths)

    def on_target(order):
        drives = tuple(replace(drive, images=elsewhere(drive.images)) for drive in order.drives)
        return replace(order, drives=drives, written=elsewhere(order.written))

    site.boot(f"{VIRTIO} {CD}")
    site.on_target = on_target
    with pytest.raises(OperatorError, match=cause):
        site.migrate()
    assert site.steps == [Step.LOOK]
    site.provided = Provided((f"{there.parent}/",))
    site.migrate()


def test_a_disk_that_was_grown_moves_live(site):
    site.boot()
    size = site.disk.stat().st_size + MIB
    site.qemu.ask("block_resize", {"device": "virtio0", "size": size})
    assert site.files_now()[0].size == size
    site.migrate()
    assert site.qemu.wait_for_exit(10)
    site.hosts.resume(site.receiver, site.plan)


@pytest.mark.parametrize("accelerator", ["tcg", "kvm"])
def test_under_kvm_a_guest_that_was_loaded_paused_runs_before_its_next_save(site, monkeypatch, accelerator):
    if accelerator not in ("tcg", site.hosts.accelerator):
        pytest.skip("no guest runs under KVM on this machine")
    site.hosts.accelerator = accelerator
    ask = Qemu.ask
    commands = []

    def noting(qemu, command, *arguments):
        commands.append(command)
        return ask(qemu, command, *arguments)

    site.boot()
    site.qemu.ask("stop")
    monkeypatch.setattr(Qemu, "ask", noting)
    for _ in range(2):
        assert "cont" not in commands
        site.guest.stop(site.qemu, moving=True)
        site.qemu = site.guest.start(TOKEN)
        assert site.qemu.status() == "paused"
    assert commands.count("cont") == (accelerator == "kvm")
    site.qemu.unpause()
    site.hosts.counts_on()
