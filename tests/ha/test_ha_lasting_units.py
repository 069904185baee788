"""Which units a kill does not end, as their files show it."""

import os

import pytest
import trio
from unit_models import make_unit

from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.placing.risks import Machine, Proof, reasons_of, required_proof
from totemd.ha.runner import escapes, review
from totemd.ha.runner.scope import Request, resolve
from totemd.ha.runner.watches import watchdog_watch
from totemd.ownership.rules import Terms

UNDONE = {"Type": "oneshot", "RemainAfterExit": True, "ExecStop": [("/bin/undo", ["undo"])]}
FOLLOWER = {**UNDONE, "PartOf": ["app.service"], "After": ["app.service"]}


def command(line):
    words = line.split()
    return [(words[0], words)]


def examined(units, listed=("app.service",)):
    async def describe(name):
        return make_unit(name, **units.get(name, {}))

    async def examine():
        scope = (await resolve([Request("web", Resources(listed))], describe))["web"]
        await escapes.examine(member.unit for member in scope.members.values())
        return scope

    return trio.run(examine)


def needing_fencing(units, listed=("app.service",)):
    return [unit.name for unit in examined(units, listed).managed if reasons_of(unit)]


@pytest.mark.parametrize(
    ("app", "other", "is_lasting"),
    [
        pytest.param({}, FOLLOWER, False, id="unbound-resolvconf"),
        pytest.param({}, {**UNDONE, "ExecStop": []}, False, id="no stop command"),
        pytest.param({}, {**UNDONE, "RemainAfterExit": False}, False, id="a daemon's stop command"),
        pytest.param({}, UNDONE, True, id="wanted"),
        pytest.param({}, {**FOLLOWER, "After": []}, True, id="not after the daemon"),
        pytest.param({}, {**FOLLOWER, "PartOf": []}, True, id="not part of it"),
        pytest.param({"Requires": ["other.service"]}, FOLLOWER, True, id="required"),
        pytest.param({"Type": "oneshot"}, FOLLOWER, True, id="behind a wrapper"),
        pytest.param({}, {**FOLLOWER, "ExecStart": [("/bin/mount", ["mount", "/srv"])]}, True, id="it mounts"),
    ],
)
def test_a_stop_command_needs_fencing_unless_its_unit_only_follows_a_daemon(app, other, is_lasting):
    units = {"app.service": {"Wants": ["other.service"], **app}, "other.service": other}
    assert needing_fencing(units) == ["other.service"] * is_lasting


def test_a_follower_counts_if_it_is_listed_or_another_member_waits_for_it():
    units = {"app.service": {"Wants": ["other.service"]}, "other.service": FOLLOWER}
    assert needing_fencing(units, ("app.service", "other.service")) == ["other.service"]
    units["late.service"] = {"After": ["other.service"]}
    assert needing_fencing(units, ("app.service", "late.service")) == ["other.service"]


@pytest.mark.parametrize(
    "line",
    [
        "/usr/bin/mount /dev/sdb /srv/data",
        "mount -o noatime -t xfs UUID=1 /srv",
        '  mountpoint -q /srv || mount "$DISK" /srv',
        "if ! mount /srv; then exit 1; fi",
        "/bin/sh -c mount /srv",
        "mount filer:/export /srv; mount --bind /srv/a /b",
        "vgchange -ay data",
        "lvchange --activate ey data/one",
        "drbdadm primary r0",
        "zpool import -f tank",
        "rbd device map pool/image",
        "mdadm --assemble /dev/md0",
    ],
)
def test_a_command_that_takes_a_disk_is_recognized(line):
    assert escapes.takes_disk(line)


@pytest.mark.parametrize(
    "line",
    [
        'mount --bind "/run/systemd/notify" "$CHROOT_DIR/run/systemd/notify"',
        'if ! mountpoint -q "$CHROOT_DIR/run"; then',
        "mount -o ro,bind /a /b",
        "mount -o remount,rw /",
        "mount -t tmpfs tmpfs /run/app",
        "mount | grep /srv",
        "umount /srv",
        "/usr/bin/server --mount /srv",
        "/usr/bin/rclone mount remote: /srv",
        "vgchange -an data",
        "drbdadm secondary r0",
    ],
)
def test_other_commands_are_not(line):
    assert not escapes.takes_disk(line)


def test_a_daemon_needs_fencing_if_a_script_mounts_its_disk(tmp_path):
    script = tmp_path / "prepare"
    units = {"app.service": {"ExecStartPre": [(str(script), ["prepare"])]}}
    for text, found in (("# mount /srv", []), ("mount /srv", ["app.service"])):
        script.write_text(f"#!/bin/sh\n{text}\n")
        assert needing_fencing(units) == found


@pytest.mark.parametrize(
    ("source", "kind", "options", "is_shared"),
    [
        ("/dev/sdb", "ext4", "noatime", True),
        ("/dev/sdb", "ext4", "ro", True),
        pytest.param("/dev/sda1", "ext4", "noauto,bind", False, id="an active bind mount"),
        ("filer:/export", "nfs4", "hard", True),
        ("//filer/share", "cifs", "", True),
        ("filer:/export", "nfs4", "hard,ro", False),
        ("tmpfs", "tmpfs", "", False),
        ("/dev/sdb", "gfs2", "", False),
    ],
)
def test_a_mount_needs_fencing_if_two_hosts_can_write_to_it(tmp_path, source, kind, options, is_shared):
    file = tmp_path / "srv.mount"
    file.write_text(f"[Mount]\nOptions=rbind\nOptions={options}\n")
    units = {"srv.mount": {"What": source, "Type": kind, "FragmentPath": str(file)}}
    assert needing_fencing(units, ("srv.mount",)) == ["srv.mount"] * is_shared


@pytest.mark.parametrize("has_flag", [False, True])
@pytest.mark.parametrize("answer", ["kvm", "none", ""])
def test_systemd_says_whether_the_host_is_virtual_and_else_the_cpu_does(tmp_path, monkeypatch, answer, has_flag):
    detector = tmp_path / "systemd-detect-virt"
    detector.write_text(f'#!/bin/sh\n[ "$1" = --vm ] && echo {answer} || echo lxc\n')
    detector.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setattr(watchdog_watch, "is_virtual_machine", lambda: has_flag)
    assert trio.run(watchdog_watch.can_be_paused) == {"kvm": True, "none": False, "": has_flag}[answer]


@pytest.mark.parametrize(
    ("start", "stop", "is_disk"),
    [
        ("/opt/attach.py", "/bin/umount -l /srv", True),
        ("/usr/bin/flock /run/lock mount /dev/sdb /srv", "/bin/sh -c sync; umount /srv", True),
        ("/bin/mount --bind /a /srv", "/bin/umount /srv", False),
        ("/opt/attach.py", "/bin/fusermount -u /srv", False),
    ],
)
def test_a_stop_command_gives_away_a_mount_that_a_program_has_made(start, stop, is_disk):
    units = {"app.service": {"ExecStartPre": command(start), "ExecStopPost": command(stop)}}
    assert needing_fencing(units) == ["app.service"] * is_disk


@pytest.mark.parametrize(
    ("start", "proof"),
    [
        ("/opt/attach", Proof.ADMINISTRATOR),
        ("/usr/sbin/qm start 100", Proof.ADMINISTRATOR),
        ("/usr/bin/systemd-run /opt/attach", Proof.ADMINISTRATOR),
        ("/usr/bin/docker start web", Proof.TIME),
    ],
)
def test_a_virtual_hosts_watchdog_fences_no_stop_command_but_that_of_a_container(start, proof):
    scope = examined({"app.service": {**UNDONE, "ExecStart": command(start)}})
    definition = Definition(Resources(("app.service",)), terms=Terms(watchdog_s=5))
    assert required_proof(definition, scope.managed, Machine(is_virtual=True)) is proof


@pytest.mark.parametrize(
    ("start", "changes", "accepted", "is_refused"),
    [
        ("/bin/systemctl start worker", {}, "unfenced:other.service/outside-work", True),
        ("/bin/systemctl start worker", {}, "unfenced:app.service/outside-work", False),
        ("/bin/systemctl start worker", UNDONE, "", False),
        ("/usr/bin/systemd-run --scope worker", {"Type": "simple", "RemainAfterExit": False}, "", False),
        pytest.param("/usr/bin/docker start web", {}, "", False, id="the runner stops a named container"),
        ("/opt/prepare", {}, "", False),
    ],
)
def test_a_unit_is_refused_if_even_its_stop_leaves_its_work_running(start, changes, accepted, is_refused):
    scope = examined({"app.service": {**UNDONE, "ExecStop": [], "ExecStart": command(start), **changes}})
    definition = Definition(Resources(("app.service",)), acknowledged=(accepted,))
    assert ["ExecStop=" in text for text in review.unstoppable(scope, definition)] == [True] * is_refused
