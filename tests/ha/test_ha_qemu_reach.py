"""An administrator's monitor and console, with Debian's QEMUs. test_linux_guest.py has the commands on booted hosts."""

import json
import os
import shlex
import signal
import threading
from argparse import Namespace
from contextlib import closing, suppress
from pathlib import Path

import pytest
from test_ha_qemu_live import VIRTIO, hosts, program  # noqa: F401

from totemd.errors import OperatorError
from totemd.ha.core.guests.handover import Commitment
from totemd.ha.runner.guests.qemu import commands, console, monitor, runtime
from totemd.ha.runner.guests.qemu.process import Qemu

pytestmark = [pytest.mark.root]

SOCKET = "-chardev socket,id=c,path=/run/a,,b,server=on,wait=off"
ADVICE = "-chardev socket,id=console,path=/run/vm/console,server=on,wait=off{} -serial chardev:console"


def find(options):
    return console.find_socket("vm", Path("/run/vm"), ["kvm", *shlex.split(options)])


@pytest.mark.parametrize(
    "options",
    [
        f"{SOCKET} -serial chardev:c",
        f"-serial file:/log -serial chardev:c {SOCKET}",
        f"{SOCKET} -device isa-serial,chardev=c",
        f"""{SOCKET} -device '{{"driver": "virtconsole", "chardev": "c"}}'""",
        "-serial unix:/run/a,,b,server,nowait",
        "-serial mon:unix:/run/a,,b,server=on",
    ],
)
def test_the_console_is_the_first_serial_port_on_a_socket(options):
    assert find(options) == Path("/run/a,b")


@pytest.mark.parametrize(
    ("options", "change", "log"),
    [
        ("-serial none", "add", ""),
        (f"{SOCKET} -mon c", "add", ""),
        ("-serial unix:/run/server", "replace", ""),
        ("-serial file:/log", "replace", ",logfile=/log,logappend=on"),
        ("-chardev file,id=c,path=/log,append=on -serial chardev:c", "replace", ",logfile=/log,logappend=on"),
    ],
)
def test_without_a_socket_the_error_has_a_line_that_gives_one(options, change, log):
    with pytest.raises(OperatorError, match=f"/guests/vm.qemu, {change}") as error:
        find(options)
    line = str(error.value).splitlines()[-1].strip()
    assert line == ADVICE.format(log)
    assert find(line) == Path("/run/vm/console")


@pytest.fixture
def site(hosts):  # noqa: F811
    qemu = hosts.boot(f"{VIRTIO} -drive id=cd,media=cdrom")
    qemu.close()
    (hosts.runtime / "pid").write_text(str(qemu.pid))
    return hosts


def test_refusals_of_the_human_monitor_are_told_from_its_answers(site):
    accepted = ["info status", "info block", "help", "x /2x 0", "stop", "cont", "eject cd", "block_resize virtio0 2M"]
    accepted += ["drive_add 0 if=none,id=more", f"drive_backup -f virtio0 {site.mount}/copy raw"]
    refused = ["nonsense", "info nonsense", "block_resize virtio0", "block_resize virtio0 much", "eject nothing"]
    refused += ["drive_del nothing", "commit nothing", "drive_add 0 if=none,file=/missing", "sendkey nothing", "x /z"]
    answers = {line: monitor.execute(site.runtime, line) for line in (*accepted, *refused)}
    assert [line for line, answer in answers.items() if answer.is_refusal] == refused, answers


def test_a_command_in_json_has_qemus_own_result(site):
    assert monitor.execute(site.runtime, '{"execute": "query-status"}').result["status"] == "running"
    with pytest.raises(OSError, match="QEMU refuses nonsense"):
        monitor.execute(site.runtime, '{"execute": "nonsense"}')
    for line in ("{", "{}", '{"execute": "stop", "arguments": []}', '{"execute": "stop", "argument": {}}'):
        with pytest.raises(OperatorError, match=r"JSON|has the form"):
            monitor.execute(site.runtime, line)
    site.counts_on()


def test_a_command_does_not_interfere_with_another_operation(site, monkeypatch):
    monkeypatch.setattr(monitor, "TURN_S", 0.1)
    with runtime.turn(site.runtime), pytest.raises(OperatorError, match="starting, moving or stopping"):
        monitor.execute(site.runtime, "stop")
    site.counts_on()


def test_a_guest_whose_memory_may_be_on_another_node_cannot_be_continued(site):
    monitor.execute(site.runtime, "stop")
    for commitment in (Commitment.NAMING, Commitment.ENDING):
        runtime.commit(site.runtime, commitment)
        with pytest.raises(OperatorError, match="may have its memory"):
            monitor.execute(site.runtime, "cont")
    runtime.commit(site.runtime, Commitment.NONE)
    assert monitor.execute(site.runtime, "info status").text == "VM status: paused"
    (site.runtime / "left").touch()
    with pytest.raises(OperatorError, match="has left"):
        monitor.execute(site.runtime, "cont")


def test_ctrl_z_waits_until_the_guests_turn_is_free(tmp_path, monkeypatch):
    directory = tmp_path / "vm"
    directory.mkdir()
    (directory / "pid").write_text(str(os.getpid()))
    was_free = []

    def suspend(*_):
        with suppress(BlockingIOError), runtime.turn(directory, wait=False):
            was_free.append(True)

    monkeypatch.setattr(monitor.Qemu, "ask", lambda *_: signal.raise_signal(signal.SIGTSTP))
    before = signal.signal(signal.SIGTSTP, suspend)
    try:
        monitor.execute(directory, "savevm")
    finally:
        signal.signal(signal.SIGTSTP, before)
    assert was_free == [True]


def test_the_guests_text_cannot_control_the_terminal(capsys):
    text = "\x1b]0;title\x07\x9b2J"
    commands._show(Namespace(json=False), monitor.Answer(text, text))
    commands._show(Namespace(json=True), monitor.Answer(text, text))
    with pytest.raises(OperatorError) as refusal:
        commands._show(Namespace(json=False), monitor.Answer(text, text, is_refusal=True))
    lines = [*capsys.readouterr().out.splitlines(), str(refusal.value)]
    assert [line.isprintable() for line in lines] == [True] * 3


def backup(site, speed=0, **target):
    with closing(Qemu(site.runtime, runtime.read_pid(site.runtime))) as qemu:
        arguments = {"speed": speed, **site.job_target(qemu, **target)}
    try:
        monitor.run_job(site.runtime, json.dumps({"execute": "blockdev-backup", "arguments": arguments}))
    finally:
        monitor.execute(site.runtime, '{"execute": "blockdev-del", "arguments": {"node-name": "copy"}}')


def jobs_left(site):
    return monitor.execute(site.runtime, '{"execute": "query-jobs"}').result


def test_a_job_is_awaited_and_its_failure_is_an_error(site):
    backup(site)
    assert (site.mount / "copy").read_bytes()[:512] == (site.mount / "boot.raw").read_bytes()[:512]
    rules = [{"event": "none", "iotype": "write", "errno": 5}]
    with pytest.raises(OperatorError, match="the job has failed: Input/output error"):
        backup(site, driver="blkdebug", **{"inject-error": rules})
    assert jobs_left(site) == []


def test_an_interrupt_cancels_the_job(site):
    interrupt = threading.Timer(2, signal.pthread_kill, [threading.get_ident(), signal.SIGINT])
    site.stack.callback(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler))
    site.stack.callback(interrupt.cancel)
    monitor.execute(site.runtime, "stop")
    monitor.execute(site.runtime, "block_resize virtio0 1G")
    interrupt.start()
    with pytest.raises(KeyboardInterrupt):
        backup(site, speed=1)
    assert jobs_left(site) == []
