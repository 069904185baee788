"""A guest keeps its accelerator until it boots [MIG-15]. QEMU is a model here."""

import errno
import json
import os
import subprocess
from unittest.mock import Mock

import pytest
from hypothesis import given, strategies
from test_ha_qemu import RUNNING, Patched, store, world  # noqa: F401
from test_ha_qemu_handover import TARGET, nodes  # noqa: F401

from totemd.documents import encode
from totemd.errors import OperatorError
from totemd.ha.core.model.conditions import Effect
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.runner.guests.qemu import accelerator, blueprint, hardware, reception, state
from totemd.ha.runner.guests.qemu.process import Qemu, Refusal
from totemd.ha.runner.guests.qemu.settings import Hardware, Settings
from totemd.ha.runner.guests.qemu.trial import Provided
from totemd.ha.runner.migrations import accelerator_in

pytestmark = pytest.mark.realtime

CHOICES = {
    "qemu -accel kvm -accel tcg": "kvm tcg",
    "qemu --accel accel=kvm,kernel-irqchip=on -usb -accel tcg,thread=multi disk": "kvm tcg",
    "qemu -M q35,accel=kvm:tcg": "kvm tcg",
    "qemu -machine accel=tcg -machine accel=kvm:tcg -machine q35": "kvm tcg",
    "/usr/libexec/qemu-kvm -name accel=tcg": "kvm tcg",
    "kvm -accel tcg": "tcg",
    "qemu -accel tcg -accel kvm": "tcg kvm",
    "qemu -enable-kvm": "kvm",
    "qemu": "tcg",
}


@pytest.fixture
def device(tmp_path, monkeypatch):
    monkeypatch.setattr(accelerator, "DEVICE", str(tmp_path / "kvm"))
    return tmp_path / "kvm"


@given(strategies.lists(strategies.sampled_from(["-m 1G", "-nodefaults", "-cpu host"])))
@pytest.mark.parametrize("text", CHOICES)
def test_a_command_is_narrowed_to_any_of_its_accelerators_and_loses_nothing_else(text, more):
    command = tuple(" ".join([text, *more]).split())
    offered = CHOICES[text].split()
    assert accelerator.choices(command) == offered
    for name in offered:
        narrowed = accelerator.with_only(command, name)
        assert accelerator.choices(narrowed) == [name]
        assert accelerator.with_only(narrowed, name) == narrowed
        assert " ".join(more) in " ".join(narrowed)
        # QEMU refuses the two kinds of option together.
        assert ("-machine" in narrowed[-2:]) == (len(offered) > 1 and "-accel" not in text)
    assert accelerator.with_only(command, "") == accelerator.with_only(command, "xen") == command


def test_the_accelerator_that_stays_keeps_its_properties():
    command = "qemu -accel kvm,kernel-irqchip=on -usb -accel tcg,thread=multi disk"
    assert " ".join(accelerator.with_only(command.split(), "tcg")) == "qemu -usb -accel tcg,thread=multi disk"


@pytest.mark.parametrize("text", CHOICES)
def test_only_a_fall_back_from_kvm_is_reported(device, text):
    def remedies(used):
        return [(one.id, one.remedy.split()[0]) for one in accelerator.of_running("vm", text.split(), used)]

    def forecasts():
        return [(one.id, one.effect, one.is_certain) for one in accelerator.of_standby("vm", text.split())]

    count = CHOICES[text] == "kvm tcg"
    assert forecasts() == [("emulated:vm", Effect.LAST_RESORT, False)] * count
    assert remedies("tcg") == [("emulated:vm", "enable")] * count
    device.touch()
    assert remedies("tcg") == [("emulated:vm", "restart")] * count
    assert remedies("kvm") == forecasts() == []


def test_a_lack_of_descriptors_is_not_a_lack_of_kvm(monkeypatch):
    def fail(*_):
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(accelerator, "os", Patched(os, open=fail))
    with pytest.raises(OSError, match="Too many"):
        accelerator.check_host("kvm")


@pytest.mark.parametrize(
    ("replies", "name"),
    [
        ({"query-accelerators": {"enabled": "mshv"}}, "mshv"),
        ({"query-kvm": {"enabled": True}}, "kvm"),
        ({"query-kvm": {"enabled": False}}, "tcg"),
    ],
)
def test_only_a_qemu_without_the_new_question_gets_the_deprecated_one(tmp_path, replies, name):
    class Answering(Qemu):
        def ask(self, command):
            if command not in replies:
                raise Refusal(command)
            return replies[command]

    assert Answering(tmp_path, os.getpid()).accelerator() == name


def boot_emulated(site):
    site.qemu.end()
    site.kvm.unlink()
    assert not site.start()
    site.kvm.touch()


@pytest.mark.parametrize("has_record", [True, False])
def test_an_emulated_guest_resumes_emulated_beside_kvm_until_it_boots(world, has_record):  # noqa: F811
    boot_emulated(world)
    for _ in range(2):
        world.save()
        if not has_record:
            world.files.remove(RUNNING)
        assert world.start()
        assert world.qemu.accelerator() == blueprint.read(world, "vm").accelerator == "tcg"
    world.qemu.end()
    assert not world.start()
    assert world.qemu.accelerator() == blueprint.read(world, "vm").accelerator == "kvm"


def test_a_state_overrules_the_record_of_an_earlier_boot(world):  # noqa: F811
    earlier = world.files.get(RUNNING).data
    boot_emulated(world)
    world.save()
    world.files.put(RUNNING, earlier)
    assert world.start()
    assert world.qemu.accelerator() == "tcg"


@pytest.mark.parametrize("fault", ["cannot open .*/kvm", "has chosen tcg"])
def test_a_host_without_kvm_leaves_the_state_to_one_with_it(world, fault):  # noqa: F811
    world.save()
    if "chosen" in fault:
        world.forced = "tcg"
    else:
        world.kvm.unlink()
    with pytest.raises(OperatorError, match=fault):
        world.start()
    world.forced = ""
    world.kvm.touch()
    assert world.start()


def test_a_host_without_kvm_admits_no_receiver(device):
    service = Definition(Resources(("ha-qemu@vm.service",)))
    with pytest.raises(OperatorError, match="runs under KVM, but this node cannot open"):
        reception.admit(Settings(("kvm",), accelerator="kvm"), service, Provided())


@pytest.mark.parametrize("has_record", [True, False])
def test_an_emulated_guest_gets_an_emulating_receiver(nodes, monkeypatch, has_record):  # noqa: F811
    boot_emulated(nodes)
    if not has_record:
        monkeypatch.setattr(blueprint, "find", lambda *_: None)
    nodes.migrate()
    assert nodes.receivers[TARGET].accelerator() == "tcg"


def test_a_receiver_with_another_accelerator_gets_no_memory(nodes):  # noqa: F811
    nodes.forced = "tcg"
    with pytest.raises(OperatorError, match="runs with the accelerator kvm"):
        nodes.migrate()
    assert nodes.qemu.state == "running"


@pytest.mark.parametrize(
    ("features", "cpu", "name"),
    [
        (("fpu", "kvmclock"), "Westmere", "kvm"),
        (("fpu", "kvm-nopiodelay"), "host,-kvmclock", "kvm"),
        (("fpu",), "kvm64,+aes", "tcg"),
        (("fpu",), "", "tcg"),
        (("fpu",), "host,kvm=off", ""),
        ((), "host", ""),
    ],
)
def test_the_previous_releases_record_implies_an_accelerator_only_if_that_is_certain(features, cpu, name):
    assert accelerator_in(features, cpu) == name


def test_an_emulated_guest_that_the_previous_release_has_saved_stays_emulated(world, monkeypatch):  # noqa: F811
    def without_accelerator(data):
        return json.dumps({key: value for key, value in json.loads(data).items() if key != "accelerator"}).encode()

    monkeypatch.setattr(hardware, "read_cpu", lambda qemu: hardware.Cpu(("fpu",), (6, 44, 1)))
    monkeypatch.setattr(hardware, "cpu_fault", lambda *_: "")
    boot_emulated(world)
    world.save()
    world.files.put(RUNNING, without_accelerator(world.files.get(RUNNING).data))
    with world.state.open("r+b") as file:
        header = without_accelerator(file.read(state.HEADER_BYTES))
        file.seek(0)
        file.write(header.ljust(state.HEADER_BYTES))
    assert world.start()
    assert world.qemu.accelerator() == "tcg"


def test_a_named_accelerator_overrules_what_the_cpu_implies(world):  # noqa: F811
    named = Settings(("qemu",), hardware=Hardware(cpu=hardware.Cpu(("fpu",), (6, 44, 1))), accelerator="mshv")
    world.files.put(RUNNING, encode(named))
    assert blueprint.read(world, "vm") == named


def test_the_identity_of_settings_is_that_of_the_previous_release():
    settings = Settings(("kvm", "-m", "1G"), "/srv", accelerator="tcg")
    assert settings.identity == "466085c4e86a6c86d1ed21a118a3a651c5f31016950eec3003d987fb41300d87"


def test_the_monitor_is_not_added_with_the_deprecated_option_mon(tmp_path, monkeypatch):
    monkeypatch.setattr(subprocess, "Popen", popen := Mock(side_effect=FileNotFoundError))
    with pytest.raises(FileNotFoundError):
        Qemu.launch(tmp_path, ["qemu"], incoming=False)
    assert {"-qmp", "-mon"}.intersection(popen.call_args.args[0]) == {"-qmp"}
