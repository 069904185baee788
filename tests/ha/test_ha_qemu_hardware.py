"""What a running guest's record holds, and how another host builds the same machine from it [MIG-15]."""

import pytest
from test_ha_qemu import RUN, RUNNING, TOKEN, store, world  # noqa: F401

from totemd.client import ConnectionLost
from totemd.client.errors import Refused, Rejected
from totemd.errors import OperatorError
from totemd.ha.runner.guests.qemu import blueprint, hardware, media, open_files, running, runs, runtime
from totemd.ha.runner.guests.qemu.hardware import Cpu
from totemd.ha.runner.guests.qemu.process import Refusal
from totemd.ha.runner.guests.qemu.settings import Hardware, Settings
from totemd.record import replace

pytestmark = pytest.mark.realtime

CPU = Cpu(("avx", "fpu"), (6, 44, 1))


class Processor:
    """A QEMU with two CPUs, of which the second has nothing."""

    def __init__(self, target="x86_64", **properties):
        self.target = target
        self.properties = {"family": 6, "model": 44, "stepping": 1, **properties}

    def ask(self, command, arguments=None):
        if command == "query-cpus-fast":
            return [{"target": self.target, "qom-path": "/first"}, {"target": "", "qom-path": "/second"}]
        if command == "query-cpu-model-expansion":
            return {"model": {"props": {"level": 0, **dict.fromkeys(("fpu", "avx", "aes", "apic", "gone"), False)}}}
        if arguments == {"path": "/machine", "property": "type"}:
            return "pc-q35-7.2-machine"
        if arguments["path"] != "/first" or arguments["property"] not in self.properties:
            raise Refusal("no such property")
        return self.properties[arguments["property"]]


def test_the_record_has_the_features_that_are_on_and_stay_so():
    properties = {"fpu": True, "avx": True, "aes": False, "apic": True, "level": 11}
    assert hardware.read_cpu(Processor(**properties)) == hardware.read_cpu(Processor("i386", **properties)) == CPU
    assert hardware.read_cpu(Processor("aarch64", **properties)) == Cpu()
    assert hardware.read_machine(Processor()) == "pc-q35-7.2"


@pytest.mark.parametrize(
    ("features", "named"),
    [
        ("", ""),
        ("fpu", ""),
        ("aes fpu x", "aes, x"),
        ("a b c d e f", "a, b, c, d, e, f"),
        ("a b c d e f g h", "f and 2 more"),
    ],
)
def test_a_cpu_that_lacks_features_names_them(features, named):
    fault = hardware.cpu_fault(Processor(fpu=True, aes=False), Cpu(tuple(features.split())))
    assert fault.endswith(f" {named}") if named else fault == ""


@pytest.fixture
def program(tmp_path):
    path = tmp_path / "qemu"
    path.write_text("#!/bin/sh\nprintf 'x86 max\\nRecognized CPUID flags:\\n aes apic avx\\n fpu sha\\n\\nmore\\n'\n")
    path.chmod(0o755)
    return str(path)


def test_only_an_open_cpu_is_narrowed_to_the_recorded_one(program):
    for model in ("max", "host,+x"):
        command = (program, "-cpu", "486", "-cpu", model)
        narrowed = f"{model},family=6,model=44,stepping=1,aes=off,sha=off"
        assert hardware.with_cpu(command, CPU) == (*command, "-cpu", narrowed)
        assert hardware.with_cpu(command, Cpu()) == command
    for command in ((program,), (program, "-cpu", "max", "-cpu", "486"), (program, "-name", "max")):
        assert hardware.with_cpu(command, CPU) == command
    with pytest.raises(OperatorError, match="does not list"):
        hardware.with_cpu(("true", "-cpu", "max"), CPU)


@pytest.mark.parametrize(
    ("text", "machine"),
    [
        ("qemu-system-x86_64", "pc-i440fx-7.2"),
        ("kvm -M pc -machine type=q35 -machine usb=on -name virt", "pc-q35-7.2"),
        ("qemu-system-aarch64", ""),
        ("qemu-system-aarch64 -M virt", "virt-7.2"),
        ("kvm -M pc-q35-6.0", ""),
    ],
)
def test_an_alias_means_what_it_has_meant_to_the_guests_qemu(text, machine):
    command = tuple(text.split())
    assert hardware.machine_as_of(command, (7, 2)) == machine
    assert hardware.machine_as_of(command, ()) == ""
    built = hardware.with_machine(command, machine)
    assert built == ((*command, "-machine", f"type={machine}") if machine else command)
    assert hardware.with_machine(built, machine) == built


@pytest.mark.parametrize(
    ("start", "machine"),
    [
        (b"QEVM\0\0\0\x03\x07\0\0\0\x0apc-q35-7.2\x01", "pc-q35-7.2"),
        (b"QEVM\0\0\0\x03\x07\0\0\0\x0fpc,kernel=/evil", ""),
        (b"QEVM\0\0\0\x03\x01\0\0\0\x02pc", ""),
        (b"", ""),
    ],
)
def test_a_state_file_can_give_only_the_name_of_a_machine_type(start, machine):
    assert hardware.machine_in(start) == machine


def test_only_a_file_that_no_drive_has_is_left_out_of_the_guests_disks():
    image = {"filename": "/srv/top", "format-specific": {"data": {"data-file": "data"}}}
    blocks = [{"inserted": {"image": image}}, {}, {"inserted": {"image": {"filename": "/srv/second"}}}]
    used = ["/srv/top", "/srv/data", 'json:{"file": {"filename": "/srv/second"}}', "nbd://nas/x"]
    assert open_files.without_unused(["/var/backups/copy", *used], blocks) == used


def describe(site):
    return running.describe(site.qemu, site.runtime_directory)


def test_the_machine_is_read_once_and_keeps_the_version_of_the_qemu_that_has_chosen_it(world, monkeypatch):  # noqa: F811
    booted = Hardware("pc-q35-7.2", (7, 2), is_complete=True)
    assert runtime.read_started(world.runtime_directory).settings.hardware == booted
    monkeypatch.setattr(hardware, "read_machine", lambda qemu: "pc-q35-10.0")
    world.save()
    world.version = (10, 0)
    assert world.start()
    assert (describe(world).settings.hardware, describe(world).qemu_version) == (booted, (10, 0))
    world.save()
    world.files.remove(RUNNING)
    with pytest.raises(OperatorError, match="no longer in the shared files"):
        world.start()


def test_a_state_without_a_record_gives_its_version_of_qemu_to_the_next_record(world):  # noqa: F811
    world.save()
    world.files.remove(RUNNING)
    world.version = (10, 0)
    assert world.start()
    assert blueprint.read(world, "vm").hardware == Hardware("pc-q35-7.2", (7, 2), is_complete=True)


def test_a_changed_cd_or_an_edit_makes_the_record_necessary(world, monkeypatch):  # noqa: F811
    assert not blueprint.needs_record("vm", describe(world))
    with monkeypatch.context() as patch:
        patch.setattr(media, "read", lambda *_: ["another CD"])
        assert describe(world).settings.hardware.media == ("another CD",)
        assert blueprint.needs_record("vm", describe(world))
    world.define("kvm -usb")
    assert blueprint.needs_record("vm", describe(world))
    world.qemu.overlays = ("nbd://storage/snapshot",)
    assert not blueprint.needs_record("vm", describe(world)), "the images decide after a live snapshot"
    world.qemu.overlays = ()
    world.files.remove("/guests/vm.qemu")
    assert blueprint.needs_record("vm", describe(world))


@pytest.mark.parametrize(
    ("error", "is_lasting"),
    [
        (Rejected("full", "x"), True),
        (Rejected("too_big", "x"), True),
        (Rejected("busy", "x"), False),
        (ConnectionLost("x"), False),
    ],
)
def test_a_record_that_cannot_be_stored_is_an_obstacle_only_if_it_is_needed_and_that_lasts(world, error, is_lasting):  # noqa: F811
    def fail(*_, **__):
        raise error

    world.put = fail
    world.define("kvm -usb")
    assert blueprint.try_to_publish(world, "vm", describe(world)) == "", "it is stored already"
    world.files.remove(RUNNING)
    assert bool(blueprint.try_to_publish(world, "vm", describe(world))) == is_lasting
    world.define()
    assert blueprint.try_to_publish(world, "vm", describe(world)) == ""


def test_the_record_is_secret_where_that_is_possible(world):  # noqa: F811
    asked = []

    def put(*arguments, secret=False, **options):
        asked.append(secret)
        if secret:
            raise Rejected("not_supported", "the ring is not encrypted")
        return world.files.put(*arguments, **options)

    guest = describe(world)
    world.files.remove(RUNNING)
    world.put = put
    blueprint.publish(world, "vm", guest.started.run, guest.settings)
    assert (asked, world.files.get(RUNNING).mode) == ([True, False], 0o600)
    with pytest.raises(OperatorError, match="would have over"):
        blueprint.publish(world, "vm", guest.started.run, Settings(("x" * blueprint.definitions.BYTES_MAX,)))


def test_a_write_that_arrives_after_the_next_boot_does_not_replace_its_record(world):  # noqa: F811
    def put(*arguments, **options):
        world.put = world.files.put
        world.qemu.end()
        world.define("kvm -m 2G")
        world.start()
        return world.put(*arguments, **options)

    guest = describe(world)
    world.put = put
    with pytest.raises(Refused):
        blueprint.publish(world, "vm", guest.started.run, replace(guest.settings, accelerator="tcg"))
    assert blueprint.read(world, "vm").command == ("kvm", "-m", "2G")
    assert runs.seems_superseded(world, "vm", guest.started.run)
    assert not runs.seems_superseded(world, "vm", describe(world).started.run)


def test_settings_are_found_only_by_their_identity_and_get_the_present_timeouts(world):  # noqa: F811
    stored = blueprint.read(world, "vm")
    world.files.put("/guests/vm.qemu", b"ShutdownTimeout=7 StateTimeout=8 kvm -usb")
    assert blueprint.find(world, "vm", stored.identity) == replace(stored, shutdown_timeout_s=7, state_timeout_s=8)
    assert blueprint.find(world, "vm", stored.digest) is None
    assert blueprint.find(world, "other", stored.identity) is None
    for damaged in (b"{", b'{"command": []}'):
        world.files.put(RUNNING, damaged)
        assert blueprint.read(world, "vm") is None
