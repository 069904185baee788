"""The recipes of docs/virtual-machines.md with a real Linux guest.

A client holds one TCP connection to it, and has it flush a write for each request. The judge reads the image.
"""

import os
import pty
import re
import socket
import subprocess
import sys
import termios
import time
from contextlib import ExitStack, closing, contextmanager, suppress

import pytest
from test_virtual_machines import PAGE, Hypervisors, steps_for_this_qemu

from totemd_lab import linux_guest, qemu
from totemd_lab.booted import NAMES, ROOT
from totemd_lab.console import Step, blocks, steps
from totemd_lab.places import Bridge, Namespace, Process, run

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(900)]

BOOT_S = 180
X86_64_V2 = {"cx16", "lahf_lm", "popcnt", "pni", "sse4_1", "sse4_2", "ssse3"}


class LinuxSite(Hypervisors):
    """Hosts whose bridges are connected to each other, and to the client."""

    def __init__(self, stack, shared, image):
        super().__init__(stack, shared, with_kvm=NAMES if qemu.has_hardware_kvm() else ())
        self._connection = stack.enter_context(ExitStack())
        switch = stack.enter_context(closing(Bridge("eth1")))
        self._client = stack.enter_context(closing(Namespace(mounts=())))
        switch.attach(self._client, "198.51.100.99/24")
        for host in self.nodes:
            switch.attach(host, f"198.51.100.{host.nodeid}/32")
            host.must("ip", "link", "set", "eth1", "master", "br0")
            host.install("qemu")
        linux_guest.copy_as_disk(image, shared / "vm1.raw")
        (shared / "install.iso").write_bytes(image.read_bytes())
        self.shell("hake", "mv /srv/guests/vm1.raw /srv/guests/install.iso .")

    def logged(self, text, name="vm1"):
        return (self.shared / f"{name}.log").read_text(errors="replace").count(text)

    def connect(self, boots):
        """Wait until the guest has booted that often, and start a new client."""
        self.wait("Linux has booted", lambda: self.logged(linux_guest.READY) == boots, BOOT_S)
        self.disconnect()
        run(self._client, ["ip", "neighbour", "flush", "all"])
        argv = [sys.executable, "-m", linux_guest.__name__]
        writer = Process(self._client, argv, self.shared / f"writes{boots}", {"PYTHONPATH": str(ROOT / "tests/lab")})
        self._writer = self._connection.enter_context(closing(writer))

    def disconnect(self):
        self._connection.close()

    def acknowledged(self):
        assert self._writer.running(), self._writer.output.read_text()[-2000:]
        return linux_guest.acknowledged(self._writer.output)

    def writes_on(self, node):
        """Require new writes on the same connection, from one QEMU on `node`, and that the image has all of them."""
        before = self.acknowledged()
        self.wait("the guest writes", lambda: self.acknowledged() > before + 5, 120)
        count = self.acknowledged()
        assert [name for name, _ in self.copies()] == [node]
        assert linux_guest.lost_writes(self.shared / "vm1.raw", count) == []
        print(f"{count} flushed writes, now on {node}")
        return count

    def move_live(self, target):
        assert "moved live" in self.shell("hake", f"totemctl service move vm1 {target} --live", timeout_s=120)
        self.writes_on(target)

    def ask_linux(self, node, command, pattern):
        """Type at the guest's shell until its answer matches."""
        answers = [""]

        def matches():
            answers.append(self.shell(node, "totemctl guest console vm1", f"{command}\n"))
            return re.search(pattern, answers[-1])

        self.wait(f"the guest answers `{command}`", matches, 60)
        return re.search(pattern, answers[-1])


class Terminal:
    """A command on a host, with a terminal of its own."""

    def __init__(self, stack, site, node, command):
        self._site = site
        self._shown = b""
        self._keyboard, self._device = pty.openpty()
        stack.callback(os.close, self._keyboard)
        stack.callback(os.close, self._device)
        os.set_blocking(self._keyboard, False)
        self._first_modes = termios.tcgetattr(self._device)
        argv = site.node(node).command(command.split())
        self._process = subprocess.Popen(argv, stdin=self._device, stdout=self._device, stderr=self._device)
        stack.callback(self._process.wait)
        stack.callback(self._process.kill)

    def press(self, keys):
        os.write(self._keyboard, keys.encode())

    def expect(self, text):
        def is_shown():
            with suppress(BlockingIOError):
                self._shown += os.read(self._keyboard, 1 << 16)
            return text.encode() in self._shown

        self._site.wait(f"the terminal shows {text!r}", is_shown, 60)
        self._shown = self._shown.partition(text.encode())[2]

    def exit_status(self):
        """Also require that the terminal is as it was."""
        status = self._process.wait(60)
        assert termios.tcgetattr(self._device) == self._first_modes
        return status


@contextmanager
def terminal(site, node, command):
    with ExitStack() as stack:
        yield Terminal(stack, site, node, command)


@pytest.fixture(scope="module")
def typed(tmp_path_factory):
    with ExitStack() as stack:
        site = LinuxSite(stack, tmp_path_factory.mktemp("shared"), linux_guest.build(tmp_path_factory.mktemp("linux")))
        _, *setup = steps_for_this_qemu(steps(PAGE, "Set up a guest"))
        site.type(setup, Step.abridges)
        site.connect(boots=1)
        yield site


@pytest.fixture
def site(typed):
    typed.shell("hake", "totemctl service move vm1 hake", timeout_s=120)
    typed.writes_on("hake")
    yield typed
    assert not typed.guests.doubled()


def test_the_connection_and_all_flushed_writes_outlast_moves_and_a_drain(site):
    boots = site.logged(linux_guest.READY)
    move, drain = blocks(PAGE, "Move it")
    site.type(move, timeout_s=120)
    site.writes_on("ling")
    site.type(drain, timeout_s=120)
    site.writes_on("hake")
    site.move_live("tope")
    site.shell("hake", "totemctl service move vm1 ling --save", timeout_s=120)
    site.writes_on("ling")
    site.move_live("hake")
    assert site.logged(linux_guest.READY) == boots


def test_the_cpu_has_what_rhel_9_needs(site):
    flags = site.ask_linux("hake", "grep -m1 flags /proc/cpuinfo", r"flags\s*: (.*)\n")[1]
    assert X86_64_V2.issubset(flags.split())


def test_the_console_is_raw_and_logged_also_after_a_live_move(site):
    for node, target in (("hake", "ling"), ("ling", "")):
        with terminal(site, node, "totemctl guest console vm1") as console:
            console.expect("Press Ctrl-] to leave")
            console.press("echo $((6 * 7))begun; sleep 900\r")
            console.expect("42begun")
            assert "somebody else is attached" in site.shell(node, "! totemctl guest console vm1")
            time.sleep(1)
            console.press("\x03")
            console.expect("# ")
            console.press(f"echo $((6 * 7)){node}\r")
            console.expect(f"42{node}")
            assert site.logged(f"42{node}") == 1
            if target:
                site.move_live(target)
                console.expect("stopped or moved")
                assert console.exit_status() == 1
            else:
                console.press("\x1d")
                assert console.exit_status() == 0


def test_a_prompt_holds_up_no_move_and_quit_leaves_the_guest_running(site):
    site.type(steps(PAGE, "Reach the guest"))
    with terminal(site, "hake", "totemctl guest monitor vm1") as prompt:
        prompt.expect("(qemu) ")
        prompt.press("nonsense\rinfo status\r")
        prompt.expect("unknown command")
        prompt.expect("VM status: running")
        site.move_live("ling")
        prompt.press("info status\r")
        prompt.expect("Run this command on ling")
        assert prompt.exit_status() == 3
    for keys in ("quit\r", "\x04"):
        with terminal(site, "ling", "totemctl guest monitor vm1") as prompt:
            prompt.expect("(qemu) ")
            prompt.press("info block\r")
            prompt.expect("/srv/guests/vm1.raw")
            prompt.expect("(qemu) ")
            prompt.press(keys)
            assert prompt.exit_status() == 0
    site.writes_on("ling")


@pytest.mark.parametrize(
    ("node", "command", "status", "text"),
    [
        ("ling", "totemctl guest monitor vm1 info status", 3, "Run this command on hake"),
        ("ling", "totemctl guest console vm1", 3, "Run this command on hake"),
        ("hake", "totemctl guest console vm9", 1, "known guests: vm1"),
        ("hake", "totemctl guest monitor vm1 block_resize nothing 1G", 1, "QEMU refuses"),
        ("hake", "printf 'nonsense\\nstop\\n' | totemctl guest monitor vm1", 1, "unknown command"),
        ("hake", "totemctl guest monitor --json vm1 info status", 0, '{"result": "VM status: running"}'),
        ("hake", "totemctl guest monitor vm1 --wait info status", 64, "before the guest's name"),
        ("hake", "setpriv --reuid=nobody totemctl guest monitor vm1 info status", 1, "only root"),
    ],
    ids=["monitor elsewhere", "console elsewhere", "unknown", "refused", "script", "json", "late option", "not root"],
)
def test_the_commands_have_their_exit_statuses(site, node, command, status, text):
    output = site.shell(node, f"{command} 2>&1; echo status $?")
    assert text in output
    assert output.endswith(f"status {status}\n")


def test_a_backup_has_all_flushed_writes_and_boots(site):
    site.move_live("ling")
    site.move_live("hake")
    backup, restore = blocks(PAGE, "Back up a running guest")
    count = site.writes_on("hake")
    site.type(backup, timeout_s=120)
    assert linux_guest.lost_writes(site.node("hake").path("/var/backups/vm1.raw"), count) == []
    site.move_live("ling")
    site.move_live("hake")

    boots = site.logged(linux_guest.READY)
    later = site.acknowledged()
    site.disconnect()
    site.type(restore, timeout_s=120)
    assert site.logged("reboot: Power down")
    assert linux_guest.lost_writes(site.shared / "vm1.raw", count) == []
    assert later in linux_guest.lost_writes(site.shared / "vm1.raw", later)
    site.connect(boots + 1)


def test_a_guest_sees_its_grown_disk_and_still_moves_live(site):
    site.type(steps(PAGE, "Grow a disk"))
    site.ask_linux("hake", "cat /sys/block/vda/size", str((40 << 30) // 512))
    site.move_live("ling")


def test_a_guest_is_installed_from_an_iso_image(site):
    create, finish = blocks(PAGE, "Install a guest from an ISO image")
    boots = site.logged(linux_guest.READY)
    # The installed system has the address of the first guest.
    site.disconnect()
    site.shell("hake", "totemctl service stop vm1", timeout_s=120)
    try:
        site.type(steps_for_this_qemu(create), Step.abridges)
        with socket.socket(socket.AF_UNIX) as screen:
            screen.settimeout(60)
            screen.connect(str(site.node("hake").path("/run/ha-qemu/vm2/vnc")))
            assert screen.recv(4) == b"RFB "
        site.wait("the installer asks", lambda: site.logged(linux_guest.QUESTION, "vm2"), BOOT_S)
        site.shell("hake", "totemctl guest console vm2", "yes\n")
        site.wait("the new system boots", lambda: site.logged(linux_guest.READY, "vm2"), BOOT_S)
        site.type(finish)
        site.shell("hake", "rm /srv/guests/install.iso")
        assert "moved live" in site.shell("hake", "totemctl service move vm2 ling --live", timeout_s=120)
        site.shell("hake", "totemctl service restart vm2", timeout_s=120)
        site.wait("it boots without the CD", lambda: site.logged(linux_guest.READY, "vm2") == 2, BOOT_S)
    finally:
        site.shell("hake", "totemctl service remove vm2; totemctl service start vm1", timeout_s=180)
        site.connect(boots + 1)
