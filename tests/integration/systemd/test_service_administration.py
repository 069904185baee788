"""Services on booted hosts meet administrators: mistakes, running units, requested stops and awkward units."""

import json
import os
import subprocess

import pytest
from test_service_runner import DROP_INS, RUNNER, eventually, sh

from totemd_lab.booted import NETWORK, BootedCluster
from totemd_lab.requirements import require

pytestmark = [pytest.mark.root, pytest.mark.systemd]

DAEMON = "[Service]\nExecStart=sleep infinity\n"
WRAPPER = "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=true\n"
INSTALL = "[Install]\nWantedBy=multi-user.target\n"
UNITS = {
    "ssh.service": f"{DAEMON}{INSTALL}Alias=login.service\n",
    "agent.service": DAEMON + INSTALL,
    "hollow.service": f"{WRAPPER}[Unit]\nWants=agent.service\n",
    "plain.service": f"{DAEMON}{INSTALL}Alias=nick.service\n",
    "front.service": f"{DAEMON}[Unit]\nRequires=plain.service\n",
    "handed.service": f"{WRAPPER}ExecStart=systemd-run sleep infinity\n",
    "sly.service": "[Service]\nEnvironment=TO=/sys/fs/cgroup/init.scope/cgroup.procs\n"
    "ExecStart=sh -c '(echo 0 >$$TO; exec sleep 4321) & exec sleep infinity'\n",
    "broken.service": "[Service]\nExecStart=sh -c 'echo bad line 7 in app.conf; sleep 0.3; exit 3'\nType=notify\n",
    "slow.service": "[Service]\nRuntimeDirectory=slow\nExecStart=sh -c 'sleep 3; touch /run/slow/up; sleep infinity'\n",
    "endless.service": f"{DAEMON}ExecStop=sleep infinity\nExecStopPost=sleep infinity\nTimeoutStopSec=0\n",
    "srv-shop.mount": "[Mount]\nWhat=tmpfs\nType=tmpfs\n",
    "shop.service": f"{DAEMON}WorkingDirectory=/srv/shop\n",
    "till.service": f"{DAEMON}WorkingDirectory=/srv/shop\n",
    "till.timer": "[Timer]\nOnActiveSec=1d\n",
    "srv-disk.mount": "[Mount]\nWhat=/run/disk\nType=ext4\n",
    "keeper.service": f"{DAEMON}WorkingDirectory=/srv/disk\n",
    "needy.service": f"{DAEMON}[Unit]\nRequires=plain.service\n",
    "mute.socket": "[Socket]\nListenStream=7008\n",
    "mute.service": DAEMON,
    "store.service": f"{WRAPPER}[Unit]\nWants=store@main.service\n",
    "store@.service": f"{DAEMON}[Unit]\nPartOf=store.service\n",
    "late.service": f"{DAEMON}[Unit]\nPartOf=store.service\n",
    "each.socket": "[Socket]\nListenStream=127.0.0.1:7007\nAccept=yes\n",
    "each@.service": "[Service]\nExecStart=sleep 4321\n",
}


@pytest.fixture(scope="module")
def cluster(request):
    require(request.node)
    with BootedCluster() as room:
        enabled = ["totemd.service", "totemd-files.service", "ssh.service", "agent.service"]
        hosts = [room.boot(number, 3, UNITS, enabled) for number in (1, 2, 3)]
        for host in hosts:
            sh(host, "totemctl files wait --no-mount --timeout 80")
        # Keeps the runners from exiting between tests.
        sh(hosts[0], f"totemctl service add idle --address {NETWORK.format(99)}/24 --allow 3")
        yield hosts


@pytest.fixture
def hosts(cluster):
    yield cluster[:2]
    sh(cluster[0], "totemctl service remove app")
    for host in cluster:
        eventually(host, lambda host=host: host.run("sh", "-c", DROP_INS)[0] != 0)
        sh(host, "systemctl daemon-reload")
        assert "Traceback" not in host.journal()


def add(host, options):
    return sh(host, f"totemctl service add app --prefer 1,2 {options}")


def refused(host, command):
    status, text = host.run("sh", "-c", f"totemctl service {command}", timeout_s=90)
    assert status == 1, text
    return text


def status(host):
    return json.loads(host.run("totemctl", "service", "status", "app", "--json")[1])["services"][0]


def wait_for(host, state, nodeid):
    eventually(host, lambda: ((found := status(host))["state"], found["nodeid"]) == (state, nodeid))


def pid(host, unit):
    return int(host.property(unit, "MainPID"))


def has_marked_process(host):
    return host.run("pgrep", "-fx", "sleep 4321")[0] == 0


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ("--unit login.service", "ssh would stop"),
        ("--unit agent --address 198.51.100.7/24", "no network interface"),
        ("--unit agent --unit agnet", "agnet.service is not installed"),
        ("--unit handed", "a move would start a second copy"),
        ("--unit hollow", "agent.service, which stays active on every node"),
    ],
)
def test_a_harmful_definition_is_refused_and_changes_nothing(hosts, options, cause):
    before = [pid(host, unit) for host in hosts for unit in ("ssh", "agent")]
    assert cause in refused(hosts[0], f"add app {options}")
    assert [pid(host, unit) for host in hosts for unit in ("ssh", "agent")] == before
    assert "app" not in sh(hosts[0], "totemctl service list")


def test_a_running_unit_is_adopted_by_a_disabled_alias_and_outlasts_planned_restarts(hosts):
    first, second = hosts
    sh(second, "systemctl start plain")
    before = pid(second, "plain")
    assert "plain.service" in add(first, "--unit nick --grace 2 --dry-run")
    assert second.run("sh", "-c", DROP_INS)[0] != 0
    add(first, "--unit nick --grace 2")
    slow = "/etc/systemd/system/totemd.service.d"
    sh(second, rf"mkdir {slow}; printf '[Service]\nExecStartPre=sleep 7\n' >{slow}/slow.conf; systemctl daemon-reexec")
    sh(second, f"systemctl restart totemd; rm -r {slow}; totemctl files wait --no-mount --timeout 80")
    wait_for(first, "running", 2)
    assert pid(second, "plain") == before, second.journal()
    sh(first, "totemctl service restart app")
    assert pid(second, "plain") not in (0, before)


def test_a_requested_stop_is_awaited_for_a_bounded_time(hosts):
    first, second = hosts
    add(first, "--unit plain --unit front")
    sh(first, "systemctl stop plain")
    wait_for(second, "waiting", 1)
    assert not pid(first, "plain")
    sh(first, "systemctl start plain")
    wait_for(second, "running", 1)
    assert pid(first, "front")
    assert not any(node["failures"] for node in status(second)["nodes"])
    sh(first, "totemctl service set app --restart-wait 1; systemctl stop front")
    wait_for(second, "running", 2)


def test_a_restart_gets_the_start_up_time_again_and_a_failing_command_check_restarts(hosts):
    first, _ = hosts
    add(first, "--unit slow --check-command 'test -e /run/slow/up' --check-interval 0.3 --check-failures 2")
    sh(first, "systemctl restart slow")
    before = pid(first, "slow")
    eventually(first, lambda: first.run("test", "-e", "/run/slow/up")[0] == 0)
    wait_for(first, "running", 1)
    assert pid(first, "slow") == before
    assert "would fail" in refused(first, "set app --check tcp://127.0.0.1:9")
    sh(first, "rm /run/slow/up")
    eventually(first, lambda: pid(first, "slow") not in (0, before))


def test_a_new_runner_does_not_vouch_for_a_dead_service_in_maintenance(hosts):
    first, _ = hosts
    add(first, "--unit store")
    sh(first, f"totemctl service maintenance on app; systemctl restart {RUNNER}")
    wait_for(first, "running", 1)
    sh(first, "systemctl kill --signal=KILL store@main")
    wait_for(first, "unknown", 1)
    sh(first, "totemctl service maintenance off app")
    eventually(first, lambda: pid(first, "store@main"))


def test_a_failed_start_shows_the_log(hosts):
    text = refused(hosts[0], "add app --unit broken --allow 1")
    assert "broken.service failed (exit-code)" in text
    assert "bad line 7 in app.conf" in text


def test_a_unit_without_a_stop_timeout_does_not_block_a_drain(hosts):
    first, second = hosts
    add(first, "--unit endless --stop-limit 2")
    sh(first, "totemctl node drain 1 --timeout 60; totemctl node undrain 1")
    assert (pid(first, "endless"), bool(pid(second, "endless"))) == (0, True)


def test_a_busy_mount_blocks_neither_a_move_nor_the_kill_and_is_not_shared(hosts):
    first, second = hosts
    sh(second, "systemctl start till.timer")
    add(first, "--unit shop")
    sh(second, "systemctl start till; systemctl stop till.timer")
    assert second.property("till", "ActiveState") == "inactive"
    assert "--shared srv-shop.mount" in refused(first, "add other --unit till")
    visit = "systemd-run --unit visitor sh -c 'cd /srv/shop; exec sleep 4321'"
    sh(first, visit)
    sh(first, "totemctl service move app 2")
    assert not has_marked_process(first)
    assert first.run("mountpoint", "/srv/shop")[0]
    wait_for(first, "running", 2)
    sh(second, visit)
    eventually(second, lambda: has_marked_process(second))
    sh(second, f"touch /srv/shop/old; systemctl kill --signal=STOP {RUNNER}")
    eventually(second, lambda: not has_marked_process(second) and second.run("test", "-e", "/srv/shop/old")[0])


def test_a_disk_that_is_still_mounted_elsewhere_is_not_stopped(hosts, tmp_path):
    first, _ = hosts
    subprocess.run(["mkfs.ext4", "-q", tmp_path / "disk", "8M"], check=True)
    loop = subprocess.check_output(["losetup", "--find", "--show", tmp_path / "disk"], text=True).strip()
    try:
        number = os.stat(loop).st_rdev
        sh(first, f"mknod /run/disk b {os.major(number)} {os.minor(number)}; mkdir -p /srv/bound")
        add(first, "--unit srv-disk.mount --acknowledge unfenced:srv-disk.mount --grace 3 --stop-timeout 2")
        # The cluster's own processes are never killed.
        sh(first, "mount --bind /srv/disk /srv/bound")
        sh(first, "systemd-run --unit totemd-visitor sh -c 'cd /srv/bound; exec sleep 4321'")
        eventually(first, lambda: has_marked_process(first))
        assert "/srv/bound is still mounted" in refused(first, "stop app")
        sh(first, "umount -l /srv/bound")
        eventually(first, lambda: "still in use" in status(first)["reason"])
        sh(first, "systemctl stop totemd-visitor")
        wait_for(first, "stopped", None)
    finally:
        subprocess.run(["losetup", "--detach", loop], check=True)


def test_no_command_unmounts_the_directory_of_its_own_shell(hosts):
    first, _ = hosts
    add(first, "--unit shop --grace 30")
    before = status(first)["definition"], pid(first, "shop")
    changes = ("--allow 2 --prefer 2", "--unit plain --force", "--prefer 2 --failback")
    commands = [f"service {one}" for one in ("move app", "stop app", "remove app", *(f"set app {c}" for c in changes))]
    for command in (*commands, "node drain 1", "node shutdown", "cluster shutdown --yes"):
        # Only an ancestor in another session is there, as with `sudo -i`.
        script = f"cd /srv/shop; (cd /; setsid --wait totemctl {command}); exit $?"
        code, text = first.run("sh", "-c", script, timeout_s=90)
        assert (code, "would unmount /srv/shop" in text) == (1, True), (command, text)
    assert (status(first)["definition"], pid(first, "shop")) == before
    sh(first, "cd /srv/shop; totemctl service set app --grace 31 && totemctl service restart app && ls /srv/shop")
    sh(first, "cd /srv/shop; totemctl node drain 2; totemctl service set app --prefer 2 --failback")
    assert "would unmount" in sh(first, "cd /srv/shop; ! totemctl node undrain 2 2>&1")
    sh(first, "totemctl service set app --clear failback; totemctl node undrain 2")
    sh(first, "totemctl service set app --unit srv-shop.mount")
    assert "would unmount" in sh(first, "cd /srv/shop; ! totemctl service restart app 2>&1")
    sh(first, "totemctl service move app 2")


def test_a_disk_that_a_unit_pulls_in_needs_fencing(hosts):
    assert "not automatic, because srv-disk.mount has a disk" in add(hosts[0], "--unit keeper --dry-run")
    assert "(grace 10 s, stop timeout 10 s)" in add(
        hosts[0], "--unit keeper --acknowledge unfenced:srv-disk.mount --dry-run"
    )


def test_the_advice_for_a_unit_that_requires_another_service_works(hosts):
    first, _ = hosts
    add(first, "--unit plain --grace 30")
    try:
        advice = sh(first, "totemctl service add user --unit needy --allow 1 --grace 30 2>&1")
        assert "`systemctl edit --full needy.service`" in advice
        assert "give service user --after app" in advice
        sh(first, "SYSTEMD_EDITOR='sed -i /^Requires=/d' script -qec 'systemctl edit --full needy.service' /dev/null")
        sh(first, "totemctl service set user --after app")
        before = pid(first, "needy")
        sh(first, "totemctl service move app 2")
        assert pid(first, "needy") == before != 0
    finally:
        sh(first, "totemctl service remove user")


def test_a_waiting_client_is_reset_when_a_followed_address_moves(hosts):
    first, second = hosts
    for host in hosts:
        sh(host, "systemctl start mute.socket")
    add(first, f"--address {NETWORK.format(98)}/24 --follow tcp://127.0.0.1:7008 --grace 30")
    wait_for(first, "running", 1)
    client = f"exec 3</dev/tcp/{NETWORK.format(98)}/7008; totemctl service move app 2; timeout 10 cat <&3"
    assert "reset by peer" in second.run("bash", "-c", client, timeout_s=90)[1]


def test_members_that_appear_later_do_not_stay_on_a_standby(hosts):
    first, second = hosts
    add(first, "--unit store")
    sh(second, "systemctl start store@new")
    assert not pid(second, "store@new")
    sh(second, "systemctl start late")
    eventually(second, lambda: "late.service" in status(first)["nodes"][1]["warning"] and not pid(second, "late"))
    sh(second, "systemctl start late")
    assert not pid(second, "late")
    sh(second, "rm -r /etc/systemd/system/store.service.d")
    eventually(second, lambda: "store.service.d" in sh(second, DROP_INS))


def test_the_instances_of_a_socket_end_with_its_service(hosts):
    first, _ = hosts
    add(first, "--unit each.socket")
    sh(first, "bash -c ': >/dev/tcp/127.0.0.1/7007'")
    eventually(first, lambda: has_marked_process(first))
    sh(first, "totemctl service move app 2")
    assert not has_marked_process(first)


def test_a_process_that_leaves_its_unit_is_reported_and_killed(hosts):
    first, _ = hosts
    add(first, "--unit sly")
    eventually(
        first, lambda: "outside its cgroup" in status(first)["nodes"][0]["warning"] and status(first)["no_takeover"]
    )
    assert has_marked_process(first)
    sh(first, "totemctl service move app 2")
    assert not has_marked_process(first)
