"""A service with a disk on one booted host: restarts, other users of the mount, a lost mount, and removed guards."""

import re
import time

import pytest
from test_service_runner import DROP_INS, RUNNER, eventually, sh

from totemd_lab.booted import NETWORK, BootedCluster
from totemd_lab.booted.shared_disk import mount_unit
from totemd_lab.requirements import require

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.long]

IP = NETWORK.format(100)
MOUNT = "srv-data.mount"
DAEMON = "[Service]\nExecStart=sleep infinity\n"
UNITS = {
    MOUNT: mount_unit("/srv/data"),
    "volume.service": "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=true\n"
    "ExecStop=sh -c '! mountpoint /srv/data'\n",
    "db.service": f"{DAEMON}[Install]\nWantedBy=multi-user.target\n",
    "app.service": f"{DAEMON}ExecStartPost=sh -c 'ip address >/run/at-start'\n"
    "ExecStop=sh -c 'ip address >/run/at-stop'\n",
    "job.service": '[Service]\nExecStart=sh -c \'cd /srv/data; trap "sleep 2 && touch done; exit" TERM; '
    "while :; do sleep 1; done'\nKillMode=mixed\n",
    "deaf.service": "[Service]\nExecStart=sh -c 'cd /srv/data; trap \"\" TERM HUP; exec sleep infinity'\n",
    "shell.service": "[Service]\n"
    "ExecStart=sh -c 'sleep infinity | script -c \"cd /srv/data; exec bash -i\" /dev/null'\n",
}
PARTS = ["volume", MOUNT, "db", "app"]
ALL = " ".join(PARTS)
ADD = f"totemctl service add web --unit {' --unit '.join(PARTS)} --address {IP}/24 --grace 60 --stop-limit 5"
ADD += f" --acknowledge unfenced:{MOUNT},unfenced:volume.service/stop-command"


@pytest.fixture(scope="module")
def cluster(request):
    require(request.node)
    with BootedCluster() as room:
        host = room.boot(1, 1, UNITS, ["totemd.service", "totemd-files.service"])
        disk = room.add_shared_disk()
        sh(host, "mount --make-rshared /; mkdir -p /srv/data/share; totemctl files wait --no-mount --timeout 80")
        sh(host, ADD)
        yield room, host, disk


@pytest.fixture
def host(cluster):
    host = cluster[1]
    # This also resets the count of failures.
    sh(host, "totemctl service stop web; totemctl service start web")
    yield host
    assert "Traceback" not in host.journal()


def starts(host):
    return {unit: host.property(unit, "ActiveEnterTimestampMonotonic") for unit in PARTS}


def restarted(host, before):
    """Wait until the service runs again, and return the units that have been started anew."""
    eventually(host, lambda: host.property("app", "ActiveEnterTimestampMonotonic") not in ("0", before["app"]))
    eventually(host, lambda: "web running" in host.property(RUNNER, "StatusText"))
    assert IP in sh(host, "ip address")
    return [unit for unit, at in starts(host).items() if at != before[unit]]


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("systemctl kill -s KILL app", ["app"]),
        ("systemctl kill -s KILL db", ["db", "app"]),
        ("totemctl service restart web", ["db", "app"]),
    ],
)
def test_a_restart_leaves_the_mount_and_its_users_alone(host, command, expected):
    before = starts(host)
    sh(host, f"systemctl start deaf; {command}")
    assert restarted(host, before) == expected
    sh(host, "systemctl is-active deaf; systemctl kill -s KILL deaf")


def test_a_planned_stop_asks_the_users_to_end_and_then_kills_them(cluster, host):
    sh(host, "systemctl start job deaf shell")
    eventually(host, lambda: host.run("pgrep", "-fx", "bash -i")[0] == 0)
    sh(host, "totemctl service stop web; systemctl stop shell")
    assert {"sh", "bash", "sleep"} <= set(re.findall(r"service web: asked (\w+)", host.journal()))
    assert re.findall(r"service web: killed (\w+)", host.journal()) == ["sleep"]
    assert host.property(MOUNT, "ActiveState") == "inactive"
    assert cluster[2].damage() == ""
    with cluster[2].opened() as files:
        assert (files / "done").exists()


def test_the_units_stop_and_return_with_their_mount(host):
    before = starts(host)
    sh(host, f"systemctl stop {MOUNT}")
    assert [host.property(unit, "ActiveState") for unit in ("db", "app")] == ["inactive"] * 2
    sh(host, f"systemctl start {MOUNT}")
    assert restarted(host, before) == PARTS[1:]
    before = starts(host)
    sh(host, f"systemctl restart {MOUNT}")
    assert restarted(host, before) == PARTS[1:]
    assert "Assertion failed" in sh(host, f"systemctl stop {MOUNT}; ! systemctl start db")


def test_nothing_is_written_under_a_lazily_unmounted_disk(host):
    before = starts(host)
    sh(host, "systemctl start job")
    output = sh(host, "sleep 0.5; umount -l /srv/data; touch /srv/data/lost /srv/data/share/lost || true")
    assert output.count("not permitted") == 2
    assert restarted(host, before) == PARTS
    sh(host, "totemctl service stop web; mkdir /srv/data/share/free; rmdir /srv/data/share/free")


def test_an_aborted_file_system_fails_the_service(host):
    before = starts(host)
    with host.attachment.failing():
        assert host.run("dd", "if=/dev/zero", "of=/srv/data/file", "count=1", "conv=fsync")[0]
        host.run("sh", "-c", "sync -f /srv/data; touch /srv/data/other")
    assert restarted(host, before) == PARTS
    assert "the file system at /srv/data has" in host.journal()
    sh(host, "touch /srv/data/file")


def test_the_address_can_come_last(host):
    assert IP in sh(host, "cat /run/at-start")
    sh(host, f"totemctl service set web --address-last --check-command 'ip address | grep {IP}'")
    sh(host, "totemctl service restart web")
    assert IP not in sh(host, "cat /run/at-start /run/at-stop")
    assert IP in sh(host, "ip address")


def test_a_poweroff_waits_only_for_the_job_in_the_directory(cluster, host):
    room, _, disk = cluster
    sh(host, "systemctl start job")
    room.poweroff({host.name: 0})
    assert "stopped service web" in host.last_journal
    assert "could not stop" not in host.last_journal
    assert disk.damage() == ""
    room.cold_start()
    sh(host, "totemctl files wait --no-mount --timeout 80")


@pytest.mark.parametrize(
    ("enable", "release"),
    [
        (f"systemctl enable {MOUNT}", "totemctl service remove web"),
        ("systemctl enable db", "totemctl service remove web"),
        ("echo /dev/shared /srv/data ext4 defaults >/etc/fstab", "totemd-services cleanup"),
    ],
)
def test_a_released_disk_is_not_mounted_until_the_administrator_allows_it(host, enable, release):
    undo = re.search(r"rm -f \S+\.conf", sh(host, f"{enable}; {release}"))[0]
    eventually(host, lambda: host.run("sh", "-c", DROP_INS)[0] != 0)
    sh(host, f"systemctl disable {MOUNT} db; : >/etc/fstab; systemctl daemon-reload; systemctl start {ALL}")
    assert {host.property(unit, "ActiveState") for unit in PARTS} == {"inactive"}
    if MOUNT not in enable:
        sh(host, f"{undo}; systemctl start {MOUNT} db; mountpoint /srv/data; systemctl is-active db")
        sh(host, f"systemctl stop db {MOUNT}")
    sh(host, f"systemctl start totemd-services.path; {ADD} --replace")
    host.wait_active("app")
    assert host.attachment.mounted()


def test_a_disk_that_outlasts_the_takeover_is_reported(host):
    sh(host, "totemctl service set web --grace 3 --stop-timeout 1")
    # No kill reaches the cluster's own units.
    sh(host, "systemd-run --unit totemd-visitor sh -c 'cd /srv/data; exec sleep infinity'; sleep 2")
    sh(host, "systemctl kill -s STOP totemd")
    eventually(host, lambda: "could not stop" in host.journal())
    time.sleep(3)
    sh(host, "systemctl stop totemd-visitor; systemctl reset-failed")
    # An owner that records its blocked service in time has ruled a takeover out, and so reports none.
    eventually(host, lambda: "web stopped" in host.property(RUNNER, "StatusText"))
    sh(host, "systemctl kill -s CONT totemd")
    for command in ("health", "history"):
        eventually(host, lambda command=command: "on two nodes for up to" in host.run("totemctl", command)[1])
    sh(host, "totemctl files wait --no-mount --timeout 80; totemctl service set web --grace 60")


def test_a_mount_can_be_taken_out_of_its_service(host):
    assert "rm -f" not in sh(host, "totemctl service set web --grace 50")
    assert "rm -f" in sh(host, "totemctl service add web --replace --unit db --unit app")
    host.wait_active("app")
    eventually(host, lambda: MOUNT not in sh(host, DROP_INS))
    assert not host.attachment.mounted()
    sh(host, f"systemctl start {MOUNT}; mountpoint /srv/data")
