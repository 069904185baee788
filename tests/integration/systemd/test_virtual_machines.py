"""docs/virtual-machines.md, typed as printed on three booted hosts with Debian's QEMU, and then faults.

The judge is outside the product: the kernel's list of processes, and what tests/lab/counting_guest.s prints.
"""

import re
import socket
import subprocess
from contextlib import ExitStack
from itertools import pairwise

import pytest

from totemd_lab import faults
from totemd_lab.booted import NAMES, ROOT, BootedCluster, Image, others
from totemd_lab.console import Step, steps
from totemd_lab.judges.holders import Programs

pytestmark = [pytest.mark.root, pytest.mark.systemd]

PAGE = ROOT / "docs/virtual-machines.md"
UNIT = "ha-qemu@vm1.service"
DEFINITION = "/etc/totemd/shared/guests/vm1.qemu"
PREPARE = """\
mkdir -p /srv/guests /dev/net
mount --bind /lab/shared /srv/guests
mknod /dev/net/tun c 10 200
ip link add br0 up type bridge
"""


class Hypervisors(BootedCluster):
    """A cluster with a shared disk, on which the guest's disk is ready."""

    def __init__(self, stack, shared):
        self.shared = shared
        subprocess.run(["as", "--32", "-o", shared / "guest.o", ROOT / "tests/lab/counting_guest.s"], check=True)
        link = ["ld", "-m", "elf_i386", "-Ttext=0x7c00", "-e", "0x7c00", "--oformat=binary"]
        subprocess.run([*link, "-o", shared / "vm1.raw", shared / "guest.o"], check=True)
        with (shared / "vm1.raw").open("r+b") as disk:
            disk.truncate(1 << 20)
        (shared / "vm1.log").touch()
        super().__init__(NAMES, image=Image(prepare=PREPARE, shared=shared))
        stack.enter_context(self)
        for host in self.nodes:
            host.add_fuse()
        self.create_cluster(NAMES, failure_timeout_s=3)
        self.shell("hake", "totemctl files wait")
        self.guests = Programs(stack, {"vm1": f"^{UNIT} qemu-system"})

    def copies(self):
        return self.guests.now("vm1")

    def reports(self):
        text = (self.shared / "vm1.log").read_text(errors="replace")
        lines = re.findall(r"^(count|stale|clean) (\w{4}) (\w{4})", text, re.MULTILINE)
        return [(word, int(boot, 16), int(step, 16)) for word, boot, step in lines]

    def counts_on(self, *nodes):
        """Wait until the guest counts on one of these nodes. Return that node, and the number of the guest's boot."""

        def runs():
            hosts = [name for name, _ in self.copies()]
            return len(hosts) == 1 and hosts[0] in nodes and self.node(hosts[0]).property(UNIT, "SubState") == "running"

        self.wait(f"the guest runs on one of {nodes}", runs, 60)
        before = len(self.reports())
        self.wait("the guest counts", lambda: len(self.reports()) > before + 2)
        ((node, _),) = self.copies()
        self.shell(node, "totemctl service start vm1")
        return node, self.reports()[-1][1]

    def was_shut_down(self, boot):
        return any(report[:2] == ("clean", boot) for report in self.reports())

    def last_log(self, node):
        return self.shell(node, f"journalctl -u {UNIT} -n 12")

    def states(self):
        return [*self.shared.glob("*.state"), *self.shared.glob("*.partial")]

    def judge(self):
        assert any(any(sample.held.values()) for sample in self.guests.samples())
        assert not self.guests.doubled()
        reports = self.reports()
        assert [report for report in reports if report[0] == "stale"] == []
        counts = [report[1:] for report in reports if report[0] == "count"]
        for (boot, step), following in pairwise(counts):
            assert following == (boot, step + 1) or (following[0] > boot and following[1] == 0)


@pytest.fixture(scope="module")
def typed(tmp_path_factory):
    with ExitStack() as stack:
        site = Hypervisors(stack, tmp_path_factory.mktemp("shared"))
        install, *setup = steps(PAGE)
        assert install.command == "apt install qemu-system-x86"
        for host in site.nodes:
            host.install("qemu")
        for step in setup:
            if "service add" in step.command:
                assert "only the cluster starts" in site.shell(
                    "tope", f"! systemctl start {UNIT} && journalctl -u {UNIT}"
                )
            site.type([step], Step.abridges)
            if "service add" in step.command:
                assert site.counts_on("hake") == ("hake", 1)
        assert site.counts_on("ling") == ("ling", 1)
        yield site


@pytest.fixture
def site(typed):
    yield typed
    typed.judge()


def test_the_example_is_the_definition_of_the_page():
    assert (ROOT / "examples/qemu/vm1.qemu").read_text().partition("\n")[2] in PAGE.read_text()


def test_the_counter_goes_on_after_a_move_a_drain_and_a_shutdown_of_the_host(site):
    node, boot = site.counts_on(*NAMES)
    for target in (*others(node), node):
        site.shell("hake", f"totemctl service move vm1 {target}")
        assert site.counts_on(target) == (target, boot)
    site.shell("hake", f"totemctl node drain {node}")
    second, same = site.counts_on(*others(node))
    assert same == boot
    site.shell("hake", f"totemctl node undrain {node}")
    with faults.stopped(site.node(second)):
        assert site.counts_on(*others(second))[1] == boot
    site.wait_for_runner(second)
    assert site.states() == []


def test_the_guest_outlasts_the_shared_files_and_does_not_start_on_a_standby(site):
    node, boot = site.counts_on(*NAMES)
    before = site.copies()
    site.shell(node, "systemctl restart totemd-files-mount totemd-files && totemctl files wait")
    site.shell(others(node)[0], f"systemctl start {UNIT}")
    assert (site.counts_on(node), site.copies()) == ((node, boot), before)


def test_stop_restart_and_a_move_with_a_new_definition_shut_the_guest_down(site):
    node, boot = site.counts_on(*NAMES)
    commands = [
        "totemctl service stop vm1 && totemctl service start vm1",
        "totemctl service restart vm1",
        f"systemctl restart {UNIT}",
        f"echo '-name changed' >>{DEFINITION} && totemctl service move vm1",
    ]
    for number, command in enumerate(commands, boot):
        site.shell(node, command)
        node, following = site.counts_on(*NAMES)
        assert (following, site.was_shut_down(number), site.states()) == (number + 1, True, []), command


def test_a_full_disk_turns_a_move_into_a_shutdown(site):
    site.shell("hake", f"sed -i 's,^StateDirectory=.*,&/states,' {DEFINITION} && mkdir /srv/guests/states")
    site.shell("hake", "totemctl service restart vm1")
    node, boot = site.counts_on(*NAMES)
    site.shell(node, "mount -t tmpfs -o size=128k full /srv/guests/states && totemctl service move vm1")
    assert (site.counts_on(*others(node))[1], site.was_shut_down(boot)) == (boot + 1, True)
    assert "No space left on device" in site.last_log(node)
    assert site.shell(node, "ls /srv/guests/states && umount /srv/guests/states") == ""
    site.shell("hake", f"sed -i 's,/states$,,' {DEFINITION} && totemctl service restart vm1")


def park(site, node):
    """Move the guest while its definition is unusable, so that its state stays on the disk. Return that file."""
    site.shell(node, f"chmod o+w {DEFINITION}")
    site.shell(node, "totemctl service move vm1 --timeout 1", check=False)
    site.wait("the guest is saved", lambda: list(site.shared.glob("*.state")))
    site.shell(node, "totemctl service stop vm1")
    site.shell(node, f"chmod o-w {DEFINITION}")
    (state,) = site.states()
    return state


def test_a_restored_state_is_not_used_again_after_a_power_off(site):
    node, boot = site.counts_on(*NAMES)
    state = park(site, node)
    site.shell(node, f"cp -a /srv/guests/{state.name} /srv/guests/copy && cp {DEFINITION[:-4]}run /srv/guests/run")
    site.shell(node, "totemctl service start vm1")
    node, same = site.counts_on(*NAMES)
    assert same == boot
    site.shell(node, f"cp -a /srv/guests/copy /srv/guests/{state.name} && cp /srv/guests/run {DEFINITION[:-4]}run")
    with faults.powered_off(site, site.node(node)):
        survivor, following = site.counts_on(*others(node))
        assert (following, site.was_shut_down(boot), site.states()) == (boot + 1, False, [])
        assert "boots cold, because its saved state is not that of its latest run" in site.last_log(survivor)
    site.wait_for_runner(node)


def test_a_state_that_qemu_rejects_leads_to_a_cold_boot(site):
    node, boot = site.counts_on(*NAMES)
    state = park(site, node)
    state.write_bytes(state.read_bytes().replace(b"pc-q35-7.2", b"pc-q35-7.1", 1))
    site.shell(node, "totemctl service start vm1")
    node, following = site.counts_on(*NAMES)
    assert following == boot + 1
    assert "Machine type received is 'pc-q35-7.1'" in site.last_log(node)


def test_a_guest_that_is_cut_off_boots_cold_on_another_node(site):
    node, boot = site.counts_on(*NAMES)
    with faults.cut_off(site, site.node(node)):
        assert site.counts_on(*others(node))[1] == boot + 1
    site.wait_for_runner(node)
    assert site.states() == []


def test_a_kill_at_the_deadline_in_the_middle_of_a_save_leads_to_a_cold_boot(site):
    option = re.search(r"`(-monitor .*?)`", PAGE.read_text())[1]
    site.shell("hake", f"echo '{option}' >>{DEFINITION} && totemctl service restart vm1")
    node, boot = site.counts_on(*NAMES)
    with socket.socket(socket.AF_UNIX) as monitor:
        monitor.connect(f"/proc/{site.node(node).pid}/root/run/ha-qemu/vm1/monitor")
        # This holds the save up before its last part.
        monitor.sendall(b"migrate_set_capability pause-before-switchover on\n")
        site.shell(node, "totemctl service move vm1 --timeout 1", check=False)
        site.wait("the save has begun", site.states)
    with faults.cut_off(site, site.node(node)):
        survivor, following = site.counts_on(*others(node))
        assert (following, site.was_shut_down(boot), site.states()) == (boot + 1, False, [])
        assert ".partial, which is incomplete" in site.last_log(survivor)
    site.wait_for_runner(node)


def test_a_mistyped_definition_gives_a_plain_error(site):
    add = "! totemctl service add vm2 --unit ha-qemu@vm2.service"
    assert "/guests/vm2.qemu is not in the shared files" in site.shell("hake", add)
    path = DEFINITION.replace("vm1", "vm2")
    assert "unknown setting 'State'" in site.shell("hake", f"echo State=/srv kvm >{path}; {add}")
    output = site.shell("hake", f"echo qemu-system-x86_64 -memry 1G >{path}; {add}; totemctl service remove vm2")
    assert "-memry: invalid option" in output
    assert "Traceback" not in output
