"""What a trial with Debian's QEMU finds about its host."""

import fcntl
import os
import shlex
import struct

import pytest
from test_ha_qemu_live import MACHINE, hosts, program  # noqa: F401

from totemd.client.files import FileEntry
from totemd.documents import encode
from totemd.ha.runner.guests.qemu import locks, trial
from totemd.ha.runner.guests.qemu.settings import Settings
from totemd.ownership.rules import Contender, OwnerRecord, Terms

pytestmark = pytest.mark.realtime


@pytest.mark.root
def test_a_socket_in_the_runtime_directory_may_be_spelled_with_var(program, tmp_path_factory):  # noqa: F811
    directory = tmp_path_factory.mktemp("run") / "vm"
    command = f"{program} {MACHINE} -monitor unix:/var{directory}/monitor,server=on,wait=off"
    assert trial.run(directory, Settings(tuple(shlex.split(command))), trial.Provided())


@pytest.mark.root
def test_the_lock_of_a_qemu_is_found_with_its_process(hosts):  # noqa: F811
    qemu = hosts.boot()
    assert locks.obstacle(hosts.settings).startswith(f"process {qemu.pid} on this host has a lock on {hosts.mount}/")
    hosts.counts_on()
    qemu.end()
    assert not locks.obstacle(hosts.settings)


@pytest.mark.parametrize(("more", "is_named"), [("", True), (",readonly=on", False), (",file.locking=off", False)])
def test_a_lock_without_a_local_process_is_another_hosts(tmp_path, monkeypatch, more, is_named):
    monkeypatch.setattr(locks, "_local_holder", lambda path, inode: 0)
    image = tmp_path / "image"
    image.touch()
    with image.open("rb") as file:
        fcntl.fcntl(file, fcntl.F_OFD_SETLK, struct.pack("hhqqi4x", fcntl.F_RDLCK, os.SEEK_SET, 201, 1, 0))
        cause = locks.obstacle(Settings(("qemu", "-drive", f"file={image},format=raw{more}")))
    assert cause.startswith("another host") == is_named


@pytest.mark.parametrize(
    ("instance", "later_version", "is_named"), [("", 1, True), ("runner", 1, False), ("", 2, False)]
)
def test_a_standby_does_not_report_a_lock_that_may_be_the_owners(monkeypatch, instance, later_version, is_named):
    class Files:
        def get(self, path, consistent=False):
            data = encode(OwnerRecord(Contender(instance, 1, "host"), Terms()))
            return FileEntry(
                path, "file", later_version if consistent else 1, 0, 0o644, "root", "root", 0, 1, data=data
            )

    monkeypatch.setattr(locks, "obstacle", lambda wanted: "locked")
    assert bool(locks.obstacle_without_owner(Files(), "vm", Settings(("qemu",)))) == is_named
