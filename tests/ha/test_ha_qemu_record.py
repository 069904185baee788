"""A guest moves and resumes as it runs, not as its definition reads. The store and both versions of QEMU are real."""

import os
from contextlib import ExitStack

import pytest
from test_ha_qemu import TOKEN
from test_ha_qemu_live import KEY, LIMITS, MIB, VIRTIO, Hosts, connect

from lonely_files import LonelyFiles
from totemd.client import open_files
from totemd.client.files import FileEntry
from totemd.documents import encode
from totemd.errors import OperatorError
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS
from totemd.ha.runner.guests.qemu import (
    attachment,
    blueprint,
    hardware,
    lifecycle,
    mobility,
    prospects,
    running,
    state,
    transfer,
    trial,
)
from totemd.ha.runner.guests.qemu.process import Qemu
from totemd.ha.runner.migrations import accelerator_in
from totemd.ownership.rules import Contender, OwnerRecord, Terms
from totemd.record import replace
from totemd_lab import guest
from totemd_lab import qemu as lab_qemu

pytestmark = [pytest.mark.root]

OLD = "qemu"
NEW = "qemu-trixie"
DEFINITION = "/guests/vm.qemu"
RUNNING = "/guests/vm.running"
SERVICE = Definition(Resources(("ha-qemu@vm.service",)))
OWNER = OwnerRecord(Contender("instance", 1, "machine"), Terms(), token=TOKEN)


@pytest.fixture(scope="module")
def programs(tmp_path_factory):
    return {packages: lab_qemu.unpack(packages, tmp_path_factory.mktemp("qemu")) for packages in (OLD, NEW)}


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with LonelyFiles(tmp_path_factory.mktemp("store")) as lonely:
        yield lonely


class Site(Hosts):
    """A guest that the unit's own commands start and save. It is also their client of the files."""

    def __init__(self, stack, programs, root, files):
        super().__init__(stack, root / "qemu-system-x86_64", root)
        self.programs = programs
        self.files = files
        self.put = files.put
        self.stat = files.stat
        self.list = files.list
        self.log = []
        self.guest = lifecycle.Guest("vm", self.runtime, self, "vm", self.log.append)
        files.make_directory("/guests", may_exist=True)
        files.put("/guests/vm.run", b"")
        for name, size_mib in {"a": 1, "b,c": 2}.items():
            (self.mount / name).write_bytes(name[0].encode() * size_mib * MIB)
        self.install(OLD)

    def get(self, path, consistent=False):
        played = {f"{DEFINITIONS}/vm": SERVICE, f"{OWNERS}/vm": OWNER}
        if path not in played:
            return self.files.get(path, consistent=consistent)
        data = encode(played[path])
        return FileEntry(path, "file", 1, len(data), 0o644, "root", "root", 0, 1, data=data)

    def install(self, packages):
        self.program.unlink(missing_ok=True)
        self.program.symlink_to(self.programs[packages])

    def define(self, options, accelerators="-accel tcg"):
        text = f"StateDirectory=@ {self.program} {accelerators} -display none {guest.memory_option(32)}"
        text += " -serial file:@/log"
        self.files.put(DEFINITION, f"{text} {options}".replace("@", str(self.mount)).encode())

    def start(self):
        self.qemu = self.keep(self.guest.start(TOKEN))
        self.counts_on()

    def describe(self):
        return running.describe(self.qemu, self.runtime)

    def type(self, command, **arguments):
        self.qemu.ask(command, {key.replace("_", "-"): value for key, value in arguments.items()})

    def save(self):
        assert not mobility.why_not_saved("vm", self.describe())
        self.guest.stop(self.qemu, moving=True, may_refuse=True)
        assert "is saved" in self.log[-1]

    def resume(self):
        self.start()
        assert "has resumed" in self.log[-1]

    def move_live(self):
        """Do what the source, the keeper and the next start do, with the settings that the store passes on."""
        source = self.describe()
        assert not self.guest.why_not_live(self.qemu, source)
        assert not blueprint.try_to_publish(self, "vm", source)
        carried = blueprint.find(self, "vm", source.settings.identity)
        self.settings = blueprint.resolved(carried)
        receiver, plan = self.receiver(self.qemu)
        assert not blueprint.mismatch(receiver, carried)
        transfer.send(self.qemu, connect(receiver), KEY, LIMITS, lambda _: None)
        assert transfer.has_arrived(receiver, 10)
        header = self.guest._state(carried.state_directory, source.started.run).describe(
            carried, "", 0, source.qemu_version, (), source.drives, os.fspath, paused=False
        )
        self.qemu.end()
        attachment.attach(receiver, plan)
        state.check_process(header, receiver, os.fspath, {})
        started = replace(source.started, settings=carried, drives=receiver.drives(), devices=receiver.devices())
        (self.runtime / "started").write_bytes(encode(started))
        receiver.unpause()
        self.qemu = receiver
        self.counts_on()

    def machine(self):
        return hardware.read_machine(self.qemu), hardware.read_cpu(self.qemu)

    def cds(self):
        blocks = [block for block in self.qemu.ask("query-block") if block["removable"] and "inserted" in block]
        return [os.path.basename(block["inserted"]["file"]) for block in blocks]


@pytest.fixture
def site(programs, store, tmp_path_factory, monkeypatch):
    monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(store.socket))
    with ExitStack() as stack:
        yield Site(stack, programs, tmp_path_factory.mktemp("r"), stack.enter_context(open_files()))


@pytest.mark.parametrize(
    "options", ["-machine q35 -cpu max", "-M pc,usb=on -cdrom @/a", "", "-machine type=q35 -cdrom @/a"]
)
@pytest.mark.parametrize("first", ["live", "saved"])
def test_an_alias_keeps_its_meaning_in_a_newer_qemu(site, options, first):
    site.define(f"{VIRTIO} -nodefaults {options}")
    site.start()
    booted = site.machine()
    assert booted[0].endswith("-7.2")
    site.install(NEW)
    for method in (first, "live" if first == "saved" else "saved"):
        if method == "live":
            site.move_live()
        else:
            site.save()
            site.resume()
        assert (site.qemu.version(), site.machine()) == ((10, 0), booted)
    moved = site.describe().settings
    assert moved.digest_for((7, 2)) == moved.digest != moved.digest_for((10, 0))
    site.qemu.end()
    site.start()
    assert site.machine()[0].endswith("-10.0")


def test_a_state_without_a_record_loads_in_a_newer_qemu(site):
    """Release 0.5.0 saves such states."""
    site.define(f"{VIRTIO} -nodefaults -machine q35")
    site.start()
    site.save()
    site.files.remove(RUNNING)
    site.install(NEW)
    site.resume()
    site.move_live()
    assert site.machine()[0] == "pc-q35-7.2"
    assert not site.describe().settings.is_as_defined((10, 0))


def test_a_cpu_with_fewer_features_is_refused_by_the_trial_and_the_resume(site):
    site.define(f"{VIRTIO} -nodefaults -cpu max")
    site.start()
    site.save()
    published = blueprint.read(site, "vm")
    # This host turns the feature off, as if it lacked it.
    site.program.unlink()
    lacking = '[ "$2" = help ] || set -- "$@" -cpu max,avx2=off'
    site.program.write_text(f'#!/bin/sh\n{lacking}\nexec {site.programs[OLD]} "$@"\n')
    site.program.chmod(0o755)
    with pytest.raises(OperatorError, match=r"lacks features that the guest has: avx2$"):
        trial.run(site.new_directory(), published, trial.Provided())
    with pytest.raises(OperatorError, match="lacks features that the guest has: avx2"):
        site.start()
    site.install(OLD)
    site.resume()


@pytest.mark.parametrize("packages", [OLD, NEW])
@pytest.mark.parametrize("accelerators", ["-accel kvm -accel tcg,tb-size=16", "-machine accel=kvm:tcg"])
def test_an_emulated_guest_stays_emulated_beside_kvm_until_it_boots(site, packages, accelerators):
    site.install(packages)
    site.define(f"{VIRTIO} -nodefaults", accelerators)
    site.program.unlink()
    hidden = "unshare --mount sh -c '[ ! -e /dev/kvm ] || mount --bind /dev/null /dev/kvm; exec \"$@\"' sh"
    site.program.write_text(f'#!/bin/sh\nexec {hidden} {site.programs[packages]} "$@"\n')
    site.program.chmod(0o755)
    site.start()
    site.install(packages)
    for step in (site.save, site.resume, site.move_live):
        step()
    assert site.qemu.accelerator() == "tcg"
    site.qemu.end()
    site.start()
    assert site.qemu.accelerator() == site.accelerator


@pytest.mark.parametrize("packages", [OLD, NEW])
@pytest.mark.parametrize("cpu", ["Westmere", "max", "max,kvm=off"])
def test_the_cpu_in_a_record_of_the_previous_release_tells_the_accelerator(site, packages, cpu):
    for used in {"tcg", site.accelerator}:
        command = [site.programs[packages], "-accel", used, "-cpu", cpu, "-nodefaults", "-display", "none"]
        qemu = site.keep(Qemu.launch(site.new_directory(), command, incoming=False))
        assert accelerator_in(hardware.read_cpu(qemu).features, cpu) == ("" if "kvm" in cpu else used)


CDS = {
    "cdrom": "-machine q35 -nodefaults -cdrom @/a",
    "drive": "-machine q35 -nodefaults -drive if=none,id=cd,file=@/a,format=raw,readonly=on,cache=none "
    "-device ide-cd,drive=cd",
    "empty drive": "-machine pc -nodefaults -drive if=ide,index=3,media=cdrom",
    "default": "-machine pc -nic none -vga none",
    "blockdev": "-machine q35 -nodefaults -blockdev file,filename=@/a,node-name=file,read-only=on "
    "-blockdev raw,file=file,node-name=cd,read-only=on -device virtio-scsi-pci -device scsi-cd,drive=cd",
    "json": """-machine q35 -nodefaults -device '{"driver":"ide-cd","id":"cd"}'""",
}


@pytest.mark.parametrize("name", CDS)
@pytest.mark.parametrize("packages", [OLD, NEW])
def test_a_changed_cd_moves_live_and_is_saved(site, packages, name):
    def check(cds):
        for step in (site.move_live, site.save, site.resume):
            step()
        assert site.cds() == cds

    def drive():
        return next(block["qdev"] for block in site.qemu.ask("query-block") if "tray_open" in block)

    site.install(packages)
    site.define(
        f"-drive file=@/boot.raw,format=raw,if=none,id=boot -device virtio-blk-pci,drive=boot,bootindex=0 {CDS[name]}"
    )
    site.start()
    assert not site.describe().settings.hardware.media
    site.type("blockdev-change-medium", id=drive(), filename=f"{site.mount}/b,c", format="raw")
    (site.mount / "a").unlink()
    check(["b,c"])
    changed = site.describe()
    assert changed.settings.digest_for(changed.qemu_version) != changed.settings.digest
    site.type("eject", id=drive(), force=True)
    (site.mount / "b,c").rename(site.mount / "d")
    check([])
    site.type("blockdev-change-medium", id=drive(), filename=f"{site.mount}/d", format="raw")
    site.move_live()
    assert site.cds() == ["d"]


@pytest.mark.parametrize(
    ("options", "command", "words"),
    [
        ("", "device_add virtio-rng-pci", "boot it cold, because its devices have changed"),
        ("", "device_add virtio-rng-pci,id=rng", "boot it cold, because its devices have changed"),
        (
            "-device virtio-rng-pci,id=rng -usb -device usb-tablet,id=tablet",
            "device_del tablet",
            "devices have changed",
        ),
        ("-drive if=floppy", "change floppy0 @/a raw", "boot it cold, because its media have changed"),
        ("-device nvme,serial=1", "", "boot it cold, because QEMU cannot migrate it"),
        ("-snapshot", "", "boot it cold, because it writes to a temporary image"),
        ("-m 32M", "", "saved and resumed, because QEMU 7.2 without KVM"),
    ],
)
def test_health_announces_a_move_that_would_not_be_live(site, options, command, words):
    def warnings(service):
        found = site.describe()
        answers = site.guest.why_not_live(site.qemu, found), mobility.why_not_saved("vm", found)
        return {one.id: one.text for one in prospects.of_move("vm", service, found, *answers) if one.is_warning}

    site.define(f"{VIRTIO} -machine pc -nodefaults {options}")
    site.start()
    if command:
        assert not warnings(SERVICE)
        site.type("human-monitor-command", command_line=command.replace("@", str(site.mount)))
    assert words in warnings(SERVICE)["not-live:vm"]
    assert ("cold-move:vm" in warnings(replace(SERVICE, acknowledged=("not-live:vm",)))) == bool(command)
    assert bool(warnings(replace(SERVICE, allow=(1,)))) == ("saved" not in words)
