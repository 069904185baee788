"""docs/virtual-machines.md, typed as printed on three booted hosts with Debian's QEMU, and then faults.

The judge is outside the product: the kernel's list of processes, and what tests/lab/counting_guest.c prints.
TOTEMD_GUEST_MOVES and TOTEMD_GUEST_SEED select the generated moves.
"""

import fcntl
import json
import os
import random
import re
import socket
import struct
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from itertools import pairwise

import pytest

from totemd_lab import faults, guest, qemu
from totemd_lab.booted import NAMES, ROOT, BootedCluster, Image, others
from totemd_lab.booted.image import is_debian12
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
QEMU = "/usr/bin/qemu-system-x86_64"
WRAPPER = "/usr/local/bin/qemu-system-x86_64"
MONITOR = re.search(r"`(-monitor .*?)`", PAGE.read_text())[1]
SAVED = "-readconfig /dev/null"
"""With this option, a move saves and resumes the guest."""
MOVES = int(os.environ.get("TOTEMD_GUEST_MOVES", "14"))
SEED = int(os.environ.get("TOTEMD_GUEST_SEED", "1"))


def for_this_qemu(text):
    """Follow the note of docs/troubleshooting.md for an old QEMU without KVM, which Debian 12's hosts may have."""
    if not is_debian12():
        return text
    return re.sub(r"-m (\d+)G", lambda size: guest.memory_option(int(size[1]) * 1024), text)


def steps_for_this_qemu(commands):
    return [replace(step, command=for_this_qemu(step.command)) for step in commands]


class Hypervisors(BootedCluster):
    """A cluster with a shared disk, on which the guest's disk is ready. The hosts `with_kvm` get KVM if it works."""

    def __init__(self, stack, shared, failure_timeout_s=3, with_kvm=NAMES):
        self.shared = shared
        guest.build_disk(shared / "vm1.raw")
        (shared / "vm1.log").touch()
        super().__init__(NAMES, image=Image(prepare=PREPARE, shared=shared))
        stack.enter_context(self)
        for host in self.nodes:
            host.add_fuse()
            if host.name in with_kvm and qemu.has_kvm():
                host.add_kvm()
        self.create_cluster(NAMES, failure_timeout_s)
        self.shell("hake", "totemctl files wait")
        self.guests = Programs(stack, {"vm1": f"^{UNIT} qemu-system"})

    def copies(self):
        return self.guests.now("vm1")

    def reports(self):
        return guest.parse_reports((self.shared / "vm1.log").read_text(errors="replace"))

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

    def redefine(self, *options, settings=""):
        """Boot the guest with these additions to the example. Return its node and boot."""
        text = "\n".join([settings, for_this_qemu((ROOT / "examples/qemu/vm1.qemu").read_text()), *options, ""])
        self.shell("hake", f"cat >{DEFINITION} && totemctl service restart vm1", text)
        return self.counts_on(*NAMES)

    def move(self, target="", options=""):
        """Try a move, and return what the command prints."""
        return self.shell("hake", f"totemctl service move vm1 {target} {options} 2>&1", check=False)

    def monitor(self, node, command):
        """Type a command at the guest's own monitor, and return the output."""
        with socket.socket(socket.AF_UNIX) as monitor:
            monitor.settimeout(60)
            monitor.connect(str(self.node(node).path("/run/ha-qemu/vm1/monitor")))
            monitor.sendall(f"{command}\n".encode())
            output = b""
            while output.count(b"(qemu) ") < 2 and (chunk := monitor.recv(65536)):
                output += chunk
        return output.decode()

    def wait_for_status(self, text):
        self.wait(
            text, lambda: re.search(text, self.shell("hake", "sleep 1; totemctl service status", check=False)), 30
        )

    def service(self, name="vm1", on="hake"):
        return json.loads(self.shell(on, f"totemctl service status {name} --json", check=False))["services"][0]

    def has_moved_live(self, source, name="vm1", on="hake"):
        migration = self.service(name, on)["migration"]
        print(migration)
        return (migration["source"], migration["ending"]) == (NAMES.index(source) + 1, "live")

    def wait_for_no_receiver(self):
        listing = "systemctl list-units --no-legend 'ha-qemu-receiver-*'"
        self.wait("the receivers have ended", lambda: not any(self.shell(name, listing) for name in NAMES))

    def states(self):
        return [*self.shared.glob("*.state"), *self.shared.glob("*.partial")]

    def judge(self):
        assert any(any(sample.held.values()) for sample in self.guests.samples())
        assert not self.guests.doubled()
        reports = self.reports()
        assert [report for report in reports if report.word in ("stale", "wrong")] == []
        counts = [report[1:] for report in reports if report[0] == "count"]
        for (boot, step), following in pairwise(counts):
            assert following == (boot, step + 1) or (following[0] > boot and following[1] == 0)


@pytest.fixture(scope="module")
def typed(tmp_path_factory):
    with ExitStack() as stack:
        site = Hypervisors(stack, tmp_path_factory.mktemp("shared"))
        install, *setup = steps_for_this_qemu(steps(PAGE, "Set up a guest"))
        assert install.command == "apt install qemu-system-x86"
        for host in site.nodes:
            host.install("qemu")
        site.shell("hake", "mv /srv/guests/vm1.raw .")
        for step in setup:
            if "service add" in step.command:
                assert "only the cluster starts" in site.shell(
                    "tope", f"! systemctl start {UNIT} && journalctl -u {UNIT}"
                )
            site.type([step], Step.abridges)
        assert site.counts_on("hake") == ("hake", 1)
        # These hosts have no fencing.
        site.shell("hake", f"totemctl service acknowledge vm1 unfenced:{UNIT}")
        site.type(steps(PAGE, "Move it"))
        assert site.counts_on("hake") == ("hake", 1)
        yield site


@pytest.fixture
def site(typed):
    yield typed
    typed.judge()
    typed.wait_for_no_receiver()


def test_the_example_is_the_definition_of_the_page():
    assert (ROOT / "examples/qemu/vm1.qemu").read_text().partition("\n")[2] in PAGE.read_text()


def test_the_tests_follow_the_note_on_old_emulators():
    assert f"`{guest.memory_option(1024)}` for `-m 1G`" in (ROOT / "docs/troubleshooting.md").read_text()


@pytest.mark.parametrize("method", ["live", "saved"])
@pytest.mark.debian13
def test_the_counter_goes_on_after_a_move_a_drain_and_a_reboot(site, method):
    is_live = method == "live"
    node, boot = site.redefine("" if is_live else SAVED)
    assert json.loads(site.move(options="--dry-run --json"))["plan"][0]["method"] == method
    for target in (*others(node), node):
        assert ("moved live" if is_live else "is saved, and resumes") in site.move(target)
        assert site.counts_on(target) == (target, boot)
    assert re.search(
        "pause of.*preparing.*copying.*switching.*releasing.*resuming" if is_live else "did not move live",
        site.shell(node, "totemctl history"),
    )
    site.shell("hake", f"totemctl node drain {node}")
    second, same = site.counts_on(*others(node))
    assert (same, site.has_moved_live(node)) == (boot, is_live)
    site.shell("hake", f"totemctl node undrain {node}")
    with faults.stopped(site.node(second)):
        assert site.counts_on(*others(second))[1] == boot
        assert site.has_moved_live(second, on=node) == is_live
    site.wait_for_runner(second)
    assert site.states() == []


@contextmanager
def broken(site, node, damage, repair):
    site.shell(node, damage)
    try:
        yield
    finally:
        site.shell(node, repair)


def with_setting(site, option, value=""):
    return broken(
        site, "hake", f"totemctl service set vm1 --{option} {value}", f"totemctl service set vm1 --clear {option}"
    )


def test_failback_is_live(site):
    _, boot = site.redefine()
    site.move("ling")
    with with_setting(site, "failback"):
        assert site.counts_on("hake") == ("hake", boot)
        assert site.has_moved_live("ling")


def test_a_cancelled_move_or_drain_leaves_the_guest_running(site):
    _, boot = site.redefine()
    site.move("hake")
    before = site.copies()
    with with_setting(site, "migration-bandwidth", 1), ThreadPoolExecutor() as pool:
        site.type(steps(PAGE, "Follow or cancel a move"))
        for command, reason in (("service move vm1", "cancelled the move"), ("node drain hake", "was undrained")):
            waiting = pool.submit(site.shell, "tope", f"! totemctl {command}")
            site.wait_for_status(r"MiB left at \d+ Mbit/s")
            site.shell("ling", f"totemctl {command} --cancel")
            assert reason in waiting.result()
    assert (site.counts_on("hake"), site.copies()) == (("hake", boot), before)


CLOSED = """table inet totemd {
chain input { type filter hook input priority filter; policy drop; }
chain output { type filter hook output priority filter; policy drop; }
}"""


def test_the_memory_passes_a_closed_firewall_also_on_its_own_network(site):
    _, boot = site.redefine()
    site.shell("hake", "cat >closed.nft && totemctl firewall set closed.nft", CLOSED)
    settings, move = steps(PAGE, "Network")
    clear = "totemctl service set vm1 --clear migration-network --clear migration-bandwidth --clear migration-timeout"
    with broken(site, "hake", "totemctl firewall enable", "totemctl firewall disable"):
        assert "moved live" in site.move()
        with broken(site, "hake", settings.command, clear):
            assert re.search("cannot move live.*203.0.113.0/24", site.move(options="--live"))
            for number, name in enumerate(NAMES, 1):
                site.shell(name, f"ip address add 203.0.113.{number}/24 dev eth0")
            site.type([move])
    node, same = site.counts_on(*NAMES)
    assert same == boot
    assert site.shell(node, "ip neighbour show to 203.0.113.0/24")


def test_a_guest_is_saved_if_the_targets_own_firewall_blocks_the_ports(site):
    node, boot = site.redefine()
    target = others(node)[0]
    table = "table inet own { chain input { type filter hook input priority 0; tcp dport 5460-5467 drop; }; }"
    with broken(site, target, f"nft '{table}'", "nft delete table inet own"):
        assert re.search(f"running on {target}.*\nvm1: it did not move live.*546", site.move(target))
    assert site.counts_on(target) == (target, boot)


def test_without_room_on_the_target_a_move_is_not_live(site):
    node, boot = site.redefine()
    with with_setting(site, "memory", "100T"):
        assert re.search("is saved.*no room", site.move(options="--dry-run"))
        for command in ("service move vm1", f"node drain {node}"):
            assert re.search("cannot move live.*no room", site.shell(node, f"! totemctl {command} --live"))
        assert re.search("did not move live.*no room", site.move())
    assert site.counts_on(*others(node))[1] == boot


@contextmanager
def further_guest(site, name, node, options, **load):
    """Run a small guest, and check afterwards that it has never booted again or seen wrong data."""
    guest.build_disk(site.shared / f"{name}.raw", **load)
    text = (ROOT / "examples/qemu/vm1.qemu").read_text().replace("vm1", name) + guest.memory_option(32)
    text = re.sub(r"mac=[\w:]+", f"mac=52:{zlib.crc32(name.encode()).to_bytes(5).hex(':')}", text)
    site.shell(node, f"cat >{DEFINITION.replace('vm1', name)}", text)
    add = f"totemctl service add {name} --unit ha-qemu@{name}.service --prefer {node} {options}"

    def reports():
        return guest.parse_reports((site.shared / f"{name}.log").read_text(errors="replace"))

    with broken(site, node, add, f"totemctl service remove {name}"):
        site.wait(f"{name} counts", lambda: len(reports()) > 2)
        yield
        before = len(reports())
        site.wait(f"{name} counts on", lambda: len(reports()) > before + 2)
        assert {(report.word, report.boot) for report in reports() if report.word != "found"} == {("count", 1)}


def test_a_drain_moves_several_guests_two_at_a_time(site):
    node, boot = site.redefine()
    names = ("first", "second", "third")
    with ExitStack() as stack:
        for name in names:
            stack.enter_context(further_guest(site, name, node, "--migration-bandwidth 10", filled_mib=8))
        stack.callback(site.shell, node, f"totemctl node undrain {node}")
        output = site.shell(node, f"totemctl node drain {node} --live", timeout_s=180)
        assert max(len(re.findall(r"\w+ to \w+: (preparing|copying)", line)) for line in output.splitlines()) == 2
        assert all(site.has_moved_live(node, name) for name in ("vm1", *names))
    assert site.counts_on(*others(node))[1] == boot


def test_a_busy_guest_is_slowed_and_stays_at_the_time_limit(site):
    limits = "--migration-bandwidth 8 --migration-timeout 25"
    with further_guest(site, "busy", "tope", limits, filled_mib=3, dirty_mib_per_s=200):
        output = site.shell("hake", "! totemctl service move busy")
        assert re.search(r"busy is running on tope.*time limit of 25 s.*slowed by \d+ %", output), output
        advice = re.search(r"totemctl service move [\w ]*--save", output)[0]
        assert "an administrator asked for a save" in site.shell("hake", advice)
        site.shell("hake", "totemctl service set busy --clear migration-bandwidth --clear migration-timeout")
        assert "moved live" in site.shell("hake", "totemctl service move busy")


def test_a_drain_saves_on_request_and_the_next_move_is_live_again(site):
    name = "db-2_b"
    with further_guest(site, name, "ling", ""):
        site.shell("hake", "totemctl node drain ling --save && totemctl node undrain ling")
        service = site.service(name)
        assert service["migration"]["ending"] == "not-live"
        assert "resumed from its saved state" in site.shell(service["node"], f"journalctl -u ha-qemu@{name}")
        site.shell("hake", f"totemctl service move {name} ling")
        assert site.has_moved_live(service["node"], name)


def wrapped(line):
    """Return the commands that put a line of shell before QEMU, and that remove it."""
    script = f'#!/bin/sh\n{line}\nexec {QEMU} "$@"'
    return (
        f"cat >{WRAPPER}.new <<'EOF'\n{script}\nEOF\nchmod +x {WRAPPER}.new; mv {WRAPPER}.new {WRAPPER}",
        f"rm {WRAPPER}",
    )


def older_qemu(site):
    """Copy QEMU, with 7.1 for the 7.2 in the constants from which it builds its version."""
    program = site.nodes[0].path(QEMU).read_bytes()
    (site.shared / "qemu-system-old").write_bytes(program.replace(struct.pack("<2q", 7, 2), struct.pack("<2q", 7, 1)))
    (site.shared / "qemu-system-old").chmod(0o755)


# The damage, its repair, and what a move then says.
BREAKAGES = {
    "bridge": ("ip link delete br0", "ip link add br0 up type bridge", "cannot move .*bridge"),
    "CD image": ("mv /opt/cd.iso /opt/away", "mv /opt/away /opt/cd.iso", "cannot move .*/opt/cd.iso"),
    "older QEMU": (
        f"cp /srv/guests/qemu-system-old {QEMU}-old; ln -s {QEMU}-old {WRAPPER}",
        f"rm {WRAPPER}",
        "cannot move .*QEMU 7.1 is older",
    ),
    "resume": (*wrapped('set -- "$@" -m 512M'), "it is not on|was refused"),
    "other CD": (
        "echo other >>/opt/cd.iso",
        "truncate -s 64k /opt/cd.iso",
        "/opt/cd.iso is another file on the target",
    ),
}


@contextmanager
def resuming(site, target):
    """Begin a move, and enter when the target is about to start QEMU."""
    site.shell(target, "rm -f /run/resuming")
    with broken(site, target, *wrapped('[ -z "$TOTEMD_SERVICE" ] || { touch /run/resuming; sleep 3; }')):
        site.move(target, "--no-wait")
        site.wait("the resume begins", site.node(target).path("/run/resuming").exists, 60)
        yield


def move_twice(site, rng, node, target, is_live):
    """Move again while the guest is being copied, saved or resumed. Return where it should end up."""
    final = rng.choice(others(target))
    with ExitStack() as stack:
        if rng.random() < 0.75 and not is_live:
            stack.enter_context(resuming(site, target))
        else:
            site.move(target, "--no-wait")
        time.sleep(rng.uniform(0, 2))
        assert f"vm1 is running on {final}" in site.move(final), site.last_log(node)
    return final


@pytest.mark.timeout(600 + 30 * MOVES)
@pytest.mark.parametrize("is_live", [True, False], ids=["live", "saved"])
def test_the_counter_never_restarts_in_moves_with_broken_targets_and_second_moves(site, is_live):
    rng, troubles = random.Random(SEED), []
    while len(troubles) < MOVES // 2:
        troubles += rng.sample([*BREAKAGES, "second move"], len(BREAKAGES) + 1)
    moves = rng.sample(troubles[: MOVES // 2] + [""] * (MOVES - MOVES // 2), MOVES)
    older_qemu(site)
    for name in NAMES:
        site.shell(name, "truncate -s 64k /opt/cd.iso")
    # With SAVED, a standby's trial only parses the options, and would not find these faults.
    saved = "-chardev null,id=unused -set chardev.unused.mux=off"
    node, boot = site.redefine("-drive file=/opt/cd.iso,format=raw,media=cdrom", "" if is_live else saved)
    for number, trouble in enumerate(moves, 1):
        target = rng.choice(others(node))
        print(f"move {number} from {node} to {target}: {trouble or 'plain'}")
        if trouble in BREAKAGES:
            damage, repair, expected = BREAKAGES[trouble]
            with broken(site, target, damage, repair):
                output = site.move(target)
        elif trouble:
            node, output, expected = move_twice(site, rng, node, target, is_live), "", ""
        else:
            node, output, expected = target, site.move(target), f"vm1 is running on {target}"
        assert site.counts_on(*NAMES) == (node, boot), output
        assert re.search(expected, output), output
    assert site.states() == []


def test_the_guest_outlasts_the_shared_files_and_does_not_start_on_a_standby(site):
    node, boot = site.counts_on(*NAMES)
    before = site.copies()
    site.shell(node, "systemctl restart totemd-files-mount totemd-files && totemctl files wait")
    site.shell(others(node)[0], f"systemctl start {UNIT}")
    assert (site.counts_on(node), site.copies()) == ((node, boot), before)


def test_stop_and_restart_shut_the_guest_down(site):
    node, boot = site.redefine()
    commands = [
        "totemctl service stop vm1 && totemctl service start vm1",
        "totemctl service restart vm1",
        f"systemctl restart {UNIT}",
    ]
    for number, command in enumerate(commands, boot):
        site.shell(node, command)
        node, following = site.counts_on(*NAMES)
        assert (following, site.was_shut_down(number), site.states()) == (number + 1, True, []), command


FILL_STATES = "mount -t tmpfs -o size=128k full /srv/guests/states"


def separate_states(site):
    """Boot the guest with a StateDirectory that can be covered without hiding its disk. Return its node and boot."""
    site.shell("hake", f"sed -i 's,^StateDirectory=.*,&/states,' {DEFINITION} && mkdir -p /srv/guests/states")
    site.shell("hake", "totemctl service restart vm1")
    return site.counts_on(*NAMES)


def test_a_full_disk_turns_a_move_into_a_shutdown(site):
    site.redefine(SAVED)
    node, boot = separate_states(site)
    site.shell(node, f"{FILL_STATES} && totemctl service move vm1")
    assert (site.counts_on(*others(node))[1], site.was_shut_down(boot)) == (boot + 1, True)
    assert "No space left on device" in site.last_log(node)
    assert site.shell(node, "ls /srv/guests/states && umount /srv/guests/states") == ""
    site.shell("hake", f"sed -i 's,/states$,,' {DEFINITION} && totemctl service restart vm1")


def park(site, node):
    """Move the guest while no node can start it, so that its state stays on the disk. Return that file."""
    with ExitStack() as stack:
        for name in NAMES:
            stack.enter_context(broken(site, name, *wrapped('[ -z "$TOTEMD_SERVICE" ] || exit 1')))
        site.move(options="--no-wait")
        site.wait("the guest is saved", lambda: list(site.shared.glob("*.state")))
        site.shell(node, "totemctl service stop vm1")
    (state,) = site.states()
    return state


def test_a_restored_state_is_not_used_again_after_a_power_off(site):
    node, boot = site.redefine(SAVED)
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


@pytest.mark.parametrize("way", ["advice", "files rm"])
def test_a_state_that_qemu_rejects_stays_until_it_is_discarded_as_advised(site, way):
    node, boot = site.redefine(SAVED)
    state = park(site, node)
    state.write_bytes(state.read_bytes().replace(b"pc-q35-7.2", b"pc-q35-7.1", 1))
    output = site.shell(node, "! totemctl service start vm1", timeout_s=120)
    assert "Machine type received is 'pc-q35-7.1'" in output
    assert site.states() == [state]

    def health():
        return site.shell(node, "totemctl health", check=False)

    site.wait("health names the state", lambda: re.search("CRITICAL.*unloadable-state:vm1", health()), 60)
    command = re.search("totemctl service start vm1 --[a-z-]+", health())[0]
    if way == "files rm":
        command = "totemctl files rm /guests/vm1.run && totemctl service start vm1"
    site.shell(node, command)
    assert (site.counts_on(*NAMES)[1], site.states()) == (boot + 1, [])
    site.wait("the finding has gone", lambda: "unloadable-state" not in json.dumps(site.service()))


def test_a_dead_hosts_lock_is_named_and_never_broken(site):
    node, boot = site.redefine()
    site.shell(node, "totemctl service stop vm1")
    with (site.shared / "vm1.raw").open("rb") as image:
        # No host can see this process, so it stands for a file server that keeps the locks of a QEMU.
        for offset in (100, 101, 201):
            fcntl.fcntl(image, fcntl.F_OFD_SETLK, struct.pack("hhqqi4x", fcntl.F_RDLCK, os.SEEK_SET, offset, 1, 0))
        site.wait_for_status("would not start: another host.*has a lock on /srv/guests/vm1.raw")
        output = site.shell(node, "! totemctl service start vm1 2>&1", timeout_s=120)
        assert "cannot start, because another host" in output
        assert "check /guests" not in output
        assert not site.copies()
    site.shell(node, "totemctl service start vm1")
    assert site.counts_on(*NAMES)[1] == boot + 1
    site.wait("the trials pass", lambda: "unstartable" not in json.dumps(site.service()))


@pytest.mark.parametrize("method", ["live", "saved"])
def test_a_block_job_holds_up_moves_and_is_cancelled_by_a_shutdown(site, method):
    node, boot = site.redefine(MONITOR, "" if method == "live" else SAVED)
    manner = "" if method == "live" else " --save"
    mirror = "drive_mirror -f virtio0 /srv/guests/copy.raw raw"
    site.monitor(node, mirror)
    for command in ("service move vm1", "service move vm1 --save", f"node drain {node}{manner}"):
        for option in ("--dry-run", ""):
            assert "block job virtio0 (mirror)" in site.shell(node, f"! totemctl {command} {option} 2>&1")
    assert "mirror" in site.monitor(node, "info block-jobs")
    site.monitor(node, "block_job_cancel virtio0")
    second, same = site.counts_on(*others(node))
    assert (same, site.has_moved_live(node)) == (boot, method == "live")
    site.shell(node, f"totemctl node undrain {node}")
    site.monitor(second, mirror)
    site.shell(second, "mkdir -p /var/log/journal && systemctl restart systemd-journald && journalctl --flush")
    with faults.stopped(site.node(second)):
        third, same = site.counts_on(*others(second))
        assert (same, site.has_moved_live(second, on=third)) == (boot, method == "live")
        assert "vm1.raw" in site.monitor(third, "info block")
    site.wait_for_runner(second)
    assert "block job virtio0 (mirror) was cancelled" in site.shell(second, f"journalctl -u {UNIT}")


@pytest.mark.parametrize("retry", ["move", "new runner"])
def test_a_guest_that_can_neither_be_saved_nor_shut_down_stays(site, retry):
    site.redefine(SAVED, MONITOR, settings="ShutdownTimeout=2")
    node, boot = separate_states(site)
    # This disables the power button in the chipset.
    site.monitor(node, "o /h 0x602 0")
    with broken(site, node, FILL_STATES, "umount /srv/guests/states"):
        assert re.search("refused.*the save in", site.shell(node, f"! totemctl node drain {node}"))
    assert [name for name, _ in site.copies()] == [node]
    if retry == "move":
        site.shell(node, "totemctl service move vm1")
    else:
        site.shell(node, "totemctl service maintenance on && systemctl restart totemd-services")
        site.shell(node, "totemctl service maintenance off")
    assert site.counts_on(*others(node))[1] == boot
    site.shell(node, f"totemctl node undrain {node}")
    site.redefine()


def test_a_save_that_is_killed_refuses_the_move(site):
    node, boot = site.redefine(SAVED, MONITOR)
    site.monitor(node, "migrate_set_capability pause-before-switchover on")
    site.move(options="--no-wait")
    site.wait("the save is held up", lambda: "pre-switchover" in site.monitor(node, "info migrate"))
    runner = "/sys/fs/cgroup/system.slice/totemd-services.service/cgroup.procs"
    site.shell(node, f"for p in $(cat {runner}); do ! grep -qzx leave /proc/$p/cmdline || kill -9 $p; done")
    site.monitor(node, "migrate_cancel")
    site.wait_for_status("refused: the save of vm1 was interrupted")
    assert (site.counts_on(node), site.states()) == ((node, boot), [])
    site.redefine()


def test_a_paused_guest_is_reported_and_continues_unless_a_person_has_paused_it(site):
    node, boot = site.redefine(MONITOR)
    site.monitor(node, "stop")
    site.wait_for_status("paused through its monitor")
    reports = site.reports()
    for target in (others(node)[0], node):
        assert f"is running on {target}" in site.move(target)
    assert "paused" in site.monitor(node, "info status")
    assert site.reports() == reports
    # The overlay has room for its header, but not for the guest's next write.
    site.shell(node, "mkdir /opt/small && mount -t tmpfs -o size=1M small /opt/small")
    site.monitor(node, "snapshot_blkdev virtio0 /opt/small/top qcow2")
    with broken(site, node, "! head -c 1M /dev/zero >/opt/small/filler", "rm /opt/small/filler"):
        site.monitor(node, "cont")
        site.wait_for_status("no space left for /opt/small/top")
        assert "no space left for /opt/small/top" in site.shell(node, "! totemctl health")
    assert site.counts_on(node) == (node, boot)
    boot_on_the_base(site, node)


def boot_on_the_base(site, node):
    """Commit a live snapshot, crash QEMU, and follow the advice of the start that then fails."""
    site.monitor(node, "stop")
    site.monitor(node, "commit virtio0")
    site.shell(node, f"systemctl kill --signal=KILL {UNIT}")
    site.wait_for_status("last wrote to")
    assert site.shell(node, "totemctl service status vm1 | grep -o -m1 'totemctl files rm .*' | sh -e")
    site.counts_on(*NAMES)


def test_after_a_live_snapshot_the_guest_moves_once_its_definition_names_the_new_image(site):
    node, boot = site.redefine(MONITOR)
    site.monitor(node, "snapshot_blkdev virtio0 /srv/guests/top.qcow2 qcow2")
    assert "now writes to /srv/guests/top.qcow2" in site.move()
    assert site.counts_on(node) == (node, boot)
    site.shell(node, f"sed -i s/vm1.raw,format=raw/top.qcow2,format=qcow2/ {DEFINITION}")
    for target in others(node):
        assert f"is running on {target}" in site.move(target)
        assert site.counts_on(target) == (target, boot)
    site.monitor(target, "commit virtio0")
    site.redefine()


def test_the_counter_goes_on_if_the_target_shuts_down_during_the_resume_or_the_source_is_drained(site):
    node, boot = site.redefine(SAVED)
    target, third = others(node)
    with ExitStack() as stack:
        for name in (target, third):
            stack.enter_context(broken(site, name, *BREAKAGES["resume"][:2]))
        assert "cannot resume here" in site.shell(node, f"! totemctl node drain {node}", timeout_s=120)
        site.shell(node, f"totemctl node undrain {node}")
        site.wait("the guest is back", lambda: site.node(node).property(UNIT, "SubState") == "running", 60)
    assert site.counts_on(node) == (node, boot)
    with resuming(site, target):
        with faults.stopped(site.node(target)):
            assert site.counts_on(node, third)[1] == boot
        site.wait_for_runner(target)


def test_a_stop_of_the_unit_during_the_resume_shuts_the_guest_down(site):
    node, boot = site.redefine(SAVED)
    target = others(node)[0]
    with resuming(site, target):
        site.shell(target, f"systemctl restart {UNIT}")
    assert (site.counts_on(target)[1], site.was_shut_down(boot)) == (boot + 1, True)


def test_the_counter_goes_on_after_a_poweroff_of_all_hosts(site):
    _, boot = site.redefine()
    for host in site.nodes:
        host.begin_poweroff()
    site.wait("all hosts are off", lambda: sum(host.finish_poweroff() for host in site.nodes) == len(NAMES), 90)
    for host in site.nodes:
        host.start()
    assert site.counts_on(*NAMES)[1] == boot
    for name in NAMES:
        site.wait_for_runner(name)


def test_a_trial_leaves_the_files_of_the_running_guest_alone(site):
    site.shell("hake", "cd /srv/guests; truncate -s 1M a.raw b.raw c.raw")
    node, boot = site.redefine(
        "-blockdev driver=raw,node-name=a,file.driver=file,file.filename=/srv/guests/a.raw",
        "-device virtio-blk,drive=a,addr=8",
        """-blockdev '{"driver":"file","node-name":"b","filename":"/srv/guests/b.raw"}'""",
        "-device virtio-blk,drive=b,addr=9",
        "-drive file=/srv/guests/c.raw,format=raw,if=none,id=c,auto-read-only=off -device virtio-blk,drive=c,addr=10",
        "-serial file:/srv/guests/second.log -qmp unix:/srv/guests/qmp,server,nowait -D /srv/guests/debug.log",
        "-drive if=none,id=empty,media=cdrom -device ide-cd,drive=empty",
        "-netdev tap,id=t,script= -device virtio-net,netdev=t -vnc unix:/srv/guests/vnc",
    )
    target, third = others(node)
    # There, any attempt to open a file for writing fails the trial.
    with broken(site, target, "mount -o remount,bind,ro /srv/guests", "mount -o remount,bind,rw /srv/guests"):
        assert "is running" in site.move(node)
        site.wait_for_status(f"On {target}: +ready")
    with broken(site, third, *BREAKAGES["bridge"][:2]):
        site.wait_for_status(f"On {third}: +unavailable: .*bridge")
    site.wait_for_status(f"On {third}: +ready")
    assert f"is running on {target}" in site.move(target)
    assert site.counts_on(target) == (target, boot)
    site.redefine()


@pytest.mark.debian13
def test_a_guest_that_is_cut_off_boots_cold_on_another_node(site):
    node, boot = site.counts_on(*NAMES)
    with faults.cut_off(site, site.node(node)):
        assert site.counts_on(*others(node))[1] == boot + 1
    site.wait_for_runner(node)
    assert site.states() == []


def test_a_kill_at_the_deadline_in_the_middle_of_a_save_leads_to_a_cold_boot(site):
    node, boot = site.redefine(SAVED, MONITOR)
    # This holds the save up before its last part.
    site.monitor(node, "migrate_set_capability pause-before-switchover on")
    site.move(options="--no-wait")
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
