"""The receivers of live migration on booted hosts: what they inherit, what they outlast, and where memory goes."""

import re
import time
from contextlib import ExitStack, contextmanager

import pytest

from totemd_lab.booted import NAMES, ROOT, others
from totemd_lab.builds import snapshot
from totemd_lab.failover.migration.hosts import UNIT, GuestHosts
from totemd_lab.failover.migration.rounds import settle

pytestmark = [pytest.mark.root, pytest.mark.systemd]

DROP_IN = f"/etc/systemd/system/{UNIT}.d/test.conf"
LIVE = "has resumed from its copied memory"


@pytest.fixture(scope="module")
def booted():
    with ExitStack() as stack:
        hosts = GuestHosts(stack, snapshot(stack), own_mount=True)
        hosts.add_guest(32, 0.1, f"--acknowledge unfenced:{UNIT}")
        yield hosts


@pytest.fixture
def hosts(booted, tmp_path):
    booted.expected_boot = booted.reports()[-1].boot
    yield booted
    booted.save_journals(tmp_path)
    settle(booted)
    booted.check()
    assert booted.reports()[-1].boot == booted.expected_boot
    assert booted.lasting_leftovers() == []


def move(hosts, target, options=""):
    return hosts.shell(NAMES[0], f"totemctl service move vm1 {target} {options} 2>&1", check=False, timeout_s=120)


def last_start(hosts, node):
    return hosts.shell(node, f"journalctl --sync; journalctl -u {UNIT} | grep -E 'has resumed|boots cold' | tail -n 1")


def wait_until_unloadable(hosts):
    def is_critical():
        health = hosts.shell(NAMES[0], "totemctl health", check=False)
        return re.search("CRITICAL.*unloadable-state:vm1", health)

    hosts.wait("health names the memory", is_critical, 20)


@contextmanager
def drop_in(hosts, node, text):
    hosts.shell(node, f"cat >{DROP_IN} && systemctl daemon-reload", f"[Service]\n{text}\n")
    try:
        yield
    finally:
        hosts.shell(node, f"rm {DROP_IN} && systemctl daemon-reload")


@contextmanager
def copying(hosts, target):
    """Enter during a copy that takes some seconds."""
    hosts.shell(target, "totemctl service set vm1 --migration-bandwidth 25")
    move(hosts, target, "--no-wait")
    hosts.wait("the copy begins", lambda: "copying" in hosts.shell(target, "totemctl service status", check=False), 30)
    yield
    hosts.shell(target, "totemctl service set vm1 --migration-bandwidth 1000")


@contextmanager
def releasing(hosts, source, target, delay_s):
    """Enter when the source's QEMU has ended, and hold up the release."""
    hosts.shell(source, "touch /run/unreleased")
    with drop_in(hosts, source, f"ExecStopPost=-sh -c 'rm /run/unreleased && sleep {delay_s}'"):
        move(hosts, target, "--no-wait")
        hosts.wait("the source has ended", lambda: not hosts.node(source).path("/run/unreleased").exists(), 30)
        yield


def test_a_receiver_has_the_limits_of_the_unit_and_becomes_its_main_process(hosts):
    target = others(settle(hosts))[0]
    with drop_in(hosts, target, 'LimitNOFILE=777\nEnvironment="GUEST=my %i"\nNice=1\nMemoryMax=90%'):
        output = move(hosts, target)
        assert LIVE in last_start(hosts, target), output
        pid = hosts.node(target).property(UNIT, "MainPID")
        shown = hosts.shell(target, f"cd /proc/{pid}; cat limits environ cgroup")
    assert " 777 " in shown
    assert "GUEST=my vm1" in shown
    assert f"/{UNIT}" in shown
    assert "not our child" not in hosts.shell(target, f"journalctl -u {UNIT}")
    assert hosts.is_connected()


def test_a_sandboxed_guest_is_saved_and_resumed(hosts):
    target = others(settle(hosts))[0]
    with drop_in(hosts, target, "LockPersonality=yes"):
        assert "sets LockPersonality=" in move(hosts, target, "--dry-run")
        assert "sets LockPersonality=" in move(hosts, target)
    assert "from its saved state" in last_start(hosts, target)


@pytest.mark.parametrize(
    "fault",
    [
        "ExecStartPre=false",
        "ExecStartPre=mount --bind /lab/shared/vm1.raw /srv/guests/vm1.raw\nExecStopPost=umount /srv/guests/vm1.raw",
        "ExecStartPre=mount -o remount,ro /srv/guests",
    ],
    ids=["no start", "other image", "no attach"],
)
def test_the_memory_waits_on_a_target_that_cannot_resume_until_that_is_repaired(hosts, fault):
    source = settle(hosts)
    target = others(source)[0]
    before = last_start(hosts, target)
    refusal = f"journalctl --since=@{int(time.time())} -u {UNIT} | grep 'can continue only on that node'"
    with drop_in(hosts, target, fault):
        move(hosts, target, "--no-wait")
        hosts.wait("another node has tried", lambda: hosts.shell(source, refusal, check=False), 90)
        wait_until_unloadable(hosts)
    hosts.wait("the target tries again", hosts.runs_on, 90)
    assert hosts.wait_for_guest() == target
    assert last_start(hosts, target) != before
    assert LIVE in last_start(hosts, target)


@pytest.mark.parametrize("is_drained", [False, True], ids=["move", "drain to the only other node"])
def test_memory_that_its_target_cannot_resume_is_critical_and_can_be_discarded(hosts, is_drained):
    source = settle(hosts)
    target, third = others(source)
    with ExitStack() as stack:
        # As with a mount that fails, the guest's own start command never runs.
        stack.enter_context(drop_in(hosts, target, "ExecStartPre=false"))
        if is_drained:
            for node in (third, source):
                hosts.shell(source, f"totemctl node drain {node} --no-wait")
                stack.callback(hosts.shell, source, f"totemctl node undrain {node}")
        else:
            move(hosts, target, "--no-wait")
        wait_until_unloadable(hosts)
        hosts.expected_boot += 1
        hosts.shell(source, "totemctl service start vm1 --discard-memory", timeout_s=120)
        assert "boots cold" in last_start(hosts, hosts.wait_for_guest())
    hosts.connect()


def test_a_target_that_shuts_down_after_the_hand_over_resumes_the_guest_and_passes_it_on(hosts):
    source = settle(hosts)
    target = others(source)[0]
    with releasing(hosts, source, target, 5):
        hosts.node(target).stop()
    assert hosts.wait_for_guest() != target


def test_the_reason_of_a_qemu_that_rejects_the_stream_reaches_the_command(hosts):
    source = settle(hosts)
    target = others(source)[0]
    wrapper = "/usr/local/bin/qemu-system-x86_64"
    script = '#!/bin/sh\nexec /usr/bin/qemu-system-x86_64 "$@" -m 64M\n'
    hosts.shell(target, f"cat >{wrapper} && chmod +x {wrapper}", script)
    try:
        output = move(hosts, target)
    finally:
        hosts.shell(target, f"rm {wrapper}")
    assert re.search("has not loaded its memory: .*pc.ram", output), output
    assert hosts.wait_for_guest() == source


def test_a_replaced_image_is_critical_and_is_rescued_as_the_manual_says(hosts):
    def health():
        return hosts.shell(source, "totemctl health", check=False)

    source = settle(hosts)
    target = others(source)[0]
    hosts.shell(source, "cp /lab/shared/vm1.raw /srv/guests/new && mv /srv/guests/new /srv/guests/vm1.raw")
    hosts.wait("health reports it", lambda: "no longer leads" in health(), 30)
    assert "CRITICAL" in health()
    assert "replaced-image:vm1" in hosts.shell(target, "totemctl service status vm1 --json", check=False)
    assert "the guest keeps running" in move(hosts, target, "--dry-run")
    assert "no longer leads" in move(hosts, target)
    assert "no longer leads" in hosts.shell(source, f"! totemctl node drain {source} 2>&1", timeout_s=120)
    hosts.shell(source, f"totemctl node undrain {source}")
    assert hosts.wait_for_guest() == source
    assert hosts.reports()[-1].boot == hosts.expected_boot

    section = (ROOT / "docs/virtual-machines.md").read_text().partition("### A replaced image")[2]
    recipe = re.findall("(?m)^hake# (.*)", section.partition("\n#")[0])
    descriptor = re.search(r"/proc/\d+/fd/\d+", health())[0]
    hosts.shell(source, " && ".join(recipe).replace("/proc/PID/fd/N", descriptor), timeout_s=120)
    # The guest counts its boots on its disk, and the judge verifies its writes.
    hosts.expected_boot += 1
    settle(hosts)
    hosts.wait("the finding has gone", lambda: "no longer leads" not in health(), 30)
    hosts.connect()


def test_a_named_receiver_outlasts_its_runner_and_the_source(hosts):
    source = settle(hosts)
    target = others(source)[0]
    with releasing(hosts, source, target, 60):
        hosts.shell(target, "systemctl kill --signal=KILL totemd-services")
        hosts.node(source).kill()
        assert LIVE in last_start(hosts, settle(hosts))


def test_the_guest_runs_on_if_the_command_that_copies_is_killed(hosts):
    source = settle(hosts)
    runner = "/sys/fs/cgroup/system.slice/totemd-services.service/cgroup.procs"
    with copying(hosts, others(source)[0]):
        hosts.shell(source, f"for p in $(cat {runner}); do ! grep -qzx migrate /proc/$p/cmdline || kill -9 $p; done")
        assert settle(hosts) == source


def test_the_memory_outlasts_a_poweroff_of_all_hosts_after_the_source_has_ended(hosts):
    source = settle(hosts)
    with releasing(hosts, source, others(source)[0], 5):
        for node in hosts.nodes:
            node.begin_poweroff()
        hosts.wait("all hosts are off", lambda: sum(node.finish_poweroff() for node in hosts.nodes) == len(NAMES), 60)
        assert "from its saved state" in last_start(hosts, settle(hosts))


def test_a_clean_shutdown_of_the_host_migrates_first(hosts):
    source = settle(hosts)
    hosts.node(source).stop()
    assert LIVE in last_start(hosts, settle(hosts))


def test_without_a_state_directory_a_guest_moves_live_unless_each_node_has_its_own_image(hosts):
    def redefine(edit):
        hosts.shell(NAMES[0], f"sed -i '{edit}' /etc/totemd/shared/guests/vm1.qemu && totemctl service restart vm1")
        return others(settle(hosts))[0]

    for name in NAMES:
        hosts.shell(name, "truncate -s 1M /lab/shared/data.raw /opt/data.raw")
    target = redefine("$a -drive file=/opt/data.raw,format=raw,if=virtio")
    assert "the guest keeps running" in move(hosts, target, "--dry-run")
    assert "/opt/data.raw is another file" in move(hosts, target, "--save")
    target = redefine("/data.raw/d")
    target = redefine("/^StateDirectory/d; $a -drive file=/lab/shared/data.raw,format=raw,if=virtio")
    assert "moved live" in move(hosts, target, "--live")
    target = redefine("s,/lab/shared/data,/opt/data,")
    assert "other-image:vm1" in move(hosts, target, "--dry-run")
    assert "the guest keeps running" in move(hosts, target)
    hosts.shell(target, "totemctl service acknowledge vm1 other-image:vm1")
    assert "/opt/data.raw is another file" in move(hosts, target, "--dry-run")
    assert "/opt/data.raw is another file" in move(hosts, target)
    assert hosts.wait_for_guest() == target
    hosts.shell(target, "totemctl service acknowledge vm1 --undo other-image:vm1")
    hosts.expected_boot += 5
