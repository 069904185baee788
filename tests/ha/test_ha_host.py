"""The parts of the service runner that need no systemd: trusted files, escapes, and killing through cgroups."""

import errno
import itertools
import json
import os
import select
import subprocess

import pytest
import trio
from unit_models import make_unit

from totemd.client.files import FileEntry
from totemd.files.trust import root_only
from totemd.ha import host_files
from totemd.ha.mounts.table import mount_point
from totemd.ha.runner import cgroups, escapes
from totemd.ha.runner.activation import presence
from totemd_lab.booted.node import _unified_hierarchy
from totemd_lab.requirements import require
from totemd_lab.waiting import wait_until

pytestmark = pytest.mark.realtime


@pytest.mark.parametrize("rights", [(0o775, "root"), (0o757, "root"), (0o755, "alice")])
@pytest.mark.parametrize(("exposed", "trusted"), [("/s", ""), ("/s/a", "/s /s/ab"), ("/s/a/f", "/s /s/a /s/ab")])
def test_nothing_at_or_below_an_entry_that_others_can_write_is_trusted(rights, exposed, trusted):
    entries = [
        FileEntry(path, "file", 1, 0, *(rights if path == exposed else (0o755, "root")), "root", 0, 1)
        for path in ("/s", "/s/a", "/s/a/f", "/s/ab")
    ]
    assert [entry.path for entry in root_only(entries)] == trusted.split()


@pytest.mark.parametrize(
    ("name", "path"),
    [("srv-shop.mount", "/srv/shop"), (r"a\x2db-c\x20d.mount", "/a-b/c d"), (r"mnt-\xc3\xa4.mount", "/mnt/ä")],
)
def test_a_mount_units_name_gives_its_path(name, path):
    assert mount_point(name) == path


@pytest.mark.parametrize("form", ["direct", "shell", "script"])
@pytest.mark.parametrize(
    ("command", "tool"),
    [
        ("/usr/bin/docker run --rm --name web nginx", "docker"),
        ("docker compose -f /srv/app.yml up", "docker"),
        ("/usr/bin/podman run --cgroups=no-conmon nginx", "podman"),
        ("virsh -c qemu:///system start guest", "virsh"),
        ("systemd-run --scope sleep 1000", "systemd-run"),
        ("systemd-nspawn -D /srv/guest", "systemd-nspawn"),
        ("systemd-nspawn --keep-unit -D /srv/guest", ""),
        ("/usr/bin/podman run --cgroups=split nginx", ""),
        ("podman run --cgroups disabled -c 512 nginx sh -c true", ""),
        ("podman run --cgroups=split --cgroups=enabled nginx", "podman"),
        ("podman run -d redis; podman run --cgroups=split nginx", "podman"),
        ("podman run --cgroups=split nginx && podman run redis", "podman"),
        ("podman --remote run --cgroups=split nginx", "podman"),
        ("podman --url=unix:///run/podman/podman.sock run --cgroups=split nginx", "podman"),
        ("podman-remote run --cgroups=split nginx", "podman-remote"),
        ("podman restart web", "podman"),
        ("podman compose up", "podman"),
        ("systemd-nspawn -D /srv/a & systemd-nspawn --keep-unit -D /srv/b", "systemd-nspawn"),
        ("/usr/bin/docker-registry serve /etc/docker/registry/config.yml", ""),
        ("/usr/bin/pg_ctlcluster --skip-systemctl-redirect 15-main start", ""),
        ("systemctl start --wait other.service", "systemctl"),
        ('systemctl start "$APACHE_SYSTEMD_SERVICE"', ""),
        ("systemctl set-environment A=1; mariadbd start", ""),
    ],
)
def test_commands_that_hand_their_payload_over_are_recognized(tmp_path, monkeypatch, form, command, tool):
    script = tmp_path / "launch"
    script.write_text(f"#!/bin/sh\n# formerly: docker run x\nexec {command}\n")
    words = {"direct": command.split(), "shell": ["/bin/sh", "-c", command], "script": [str(script)]}[form]
    unit = make_unit("app.service", ExecStart=[(words[0], words)])
    monkeypatch.setattr(escapes, "READ_TIMEOUT_S", 60)
    trio.run(escapes.examine, [unit])
    assert unit.handover == (tool and f"it is started with {tool}")


@pytest.mark.root
@pytest.mark.parametrize("kill", [cgroups.kill, cgroups.kill_each], ids=["cgroup.kill", "fallback"])
def test_a_kill_reaches_forking_processes_in_nested_cgroups_and_no_others(request, monkeypatch, kill):
    require(request.node)
    top = _unified_hierarchy() / f"totemd-lab-{os.getpid()}-kill"
    monkeypatch.setattr(cgroups, "root", lambda: str(top))
    places = ["a.slice/a-b.slice/job@1.service/inner", "a.slice/_cpu.service", "a.slice/job.service"]
    victims, processes = ["job@.service", "cpu.service"], []
    try:
        for place in places:
            (top / place).mkdir(parents=True)
            script = f"echo 0 >{top / place}/cgroup.procs; for i in $(seq 200); do setsid sleep 60 & done; wait"
            processes.append(subprocess.Popen(["sh", "-c", script]))
        assert wait_until(lambda: len(list(cgroups.populated([*victims, "job.service"]))) == 3, 20, 0.001)
        for cgroup in cgroups.find(victims):
            kill(cgroup)
        assert wait_until(lambda: list(cgroups.populated([*victims, "job.service"])) == ["job.service"], 20)
    finally:
        cgroups.kill(str(top))
        for process in processes:
            process.wait(70)
        wait_until(lambda: "populated 0" in (top / "cgroup.events").read_text(), 20)
        for directory, _, _ in os.walk(top, topdown=False):
            os.rmdir(directory)


@pytest.mark.parametrize("number", [errno.EMFILE, errno.ENOMEM])
@pytest.mark.parametrize("failing", ["os.scandir", "builtins.open", "pathlib.Path.read_bytes"])
def test_a_shortage_never_hides_the_processes_of_a_cgroup(tmp_path, monkeypatch, failing, number):
    def refuse(*_arguments, **_options):
        raise OSError(number, os.strerror(number))

    # As in version 1, there is no cgroup.events.
    for unit, pids in {"busy.service": "7\n", "empty.service": ""}.items():
        (tmp_path / unit / "child").mkdir(parents=True)
        (tmp_path / unit / "child/cgroup.procs").write_text(pids)
    monkeypatch.setattr(cgroups, "root", lambda: str(tmp_path))
    units = ["busy.service", "empty.service"]
    assert list(cgroups.populated(units)) == ["busy.service"]
    assert not cgroups.may_have_processes(str(tmp_path / "removed.service"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(failing, refuse)
        populated = sorted(cgroups.populated(units))
    assert populated == units


def test_a_cgroup_that_cannot_be_read_does_not_hold_up_the_kill_of_another(tmp_path, monkeypatch):
    def read(path):
        if "unreadable" in path:
            raise OSError(errno.ENOMEM, os.strerror(errno.ENOMEM))
        return b"7\n"

    (tmp_path / "unreadable").mkdir()
    killed = []
    monkeypatch.setattr("totemd.host.processes._read", read)
    monkeypatch.setattr(cgroups, "kill_together", killed.extend)
    cgroups.kill_each(str(tmp_path))
    assert killed == [7]


@pytest.mark.parametrize("failing", range(4))
def test_a_failed_read_never_hides_what_an_earlier_runner_has_left(tmp_path, monkeypatch, failing):
    def read_bytes(path):
        if next(reads) == failing:
            raise OSError(errno.EMFILE, "Too many open files")
        return path.read_text().encode()

    for name in "ab":
        stored = {"units": [f"{name}.service"], "footprint": {"name": name, "escaped": [[7, 8]]}}
        (tmp_path / f"{name}.resources").write_text(json.dumps(stored))
    reads = itertools.count()
    monkeypatch.setattr(host_files, "RUN", tmp_path)
    monkeypatch.setattr(type(tmp_path), "read_bytes", read_bytes)
    with pytest.raises(OSError, match="open files"):
        presence.read_leftovers()
    assert [one.footprint.escaped for one in presence.read_leftovers().values()] == [[[7, 8]]] * 2


@pytest.mark.parametrize(("kill", "output"), [(cgroups.kill_together, b""), (cgroups.kill_processes, b"next step\n")])
def test_a_script_that_is_killed_together_with_its_child_does_not_go_on(kill, output):
    with subprocess.Popen(["sh", "-c", "sleep 30 & echo $!; wait; echo next step"], stdout=subprocess.PIPE) as script:

        def child_first():
            yield int(script.stdout.readline())
            select.select([script.stdout], [], [], 10 if output else 0.2)
            yield script.pid

        kill(child_first())
        assert script.stdout.read() == output


def test_a_private_file_is_closed_although_an_open_one_was_left_behind(tmp_path):
    for name in ("record", ".record.new"):
        (tmp_path / name).touch(0o644)
    host_files.update(tmp_path / "record", "token", private=True)
    assert (tmp_path / "record").stat().st_mode & 0o777 == 0o600
