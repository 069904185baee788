"""A guest without a StateDirectory loses no data unasked. QEMU is a model."""

import os
import time

import pytest
from test_ha_qemu_handover import (  # noqa: F401
    SERVICE,
    SOURCE,
    TARGET,
    fill_disk,
    foreseen,
    nodes,
    restart_without_state_directory,
    store,
)

from fake_daemon import STATUS, FakeDaemon
from totemd.errors import OperatorError
from totemd.ha.runner.guests.qemu import attended, hosted, last_writes, runs, transfer
from totemd.ha.runner.guests.qemu.diskless import Immovable
from totemd.ha.runner.guests.qemu.drives import Drive
from totemd.ha.runner.guests.qemu.runs import LastWrite
from totemd.record import replace

pytestmark = pytest.mark.realtime

ACCEPTED = ("other-image:vm",)


@pytest.fixture
def site(nodes, monkeypatch):  # noqa: F811
    """Each node has its own directory of images, and `disks` leads to that of the acting node."""
    for nodeid in (TARGET, SOURCE):
        (nodes.directory / f"disks-{nodeid}").mkdir()
        (nodes.directory / f"disks-{nodeid}/disk").write_bytes(b"as it was copied")
    copy = nodes.directory / f"disks-{TARGET}/disk"
    nodes.elsewhere = {"drives": (Drive("disk", (str(copy),), is_disk=True),), "written": (str(copy),)}
    use_images_of(nodes, SOURCE)
    nodes.disk = nodes.directory / "disks/disk"
    nodes.disk_name = str(nodes.disk)
    restart_without_state_directory(nodes, f"kvm -hda {nodes.disk}")
    # The clock of file times may tick slowly.
    while nodes.disk.stat().st_ctime_ns <= copy.stat().st_ctime_ns:
        nodes.qemu.unpause()
    monkeypatch.setattr(attended, "is_cluster_upgraded", lambda: nodes.is_upgraded)
    return nodes


def use_images_of(site, nodeid):
    (site.directory / "disks").unlink(missing_ok=True)
    (site.directory / "disks").symlink_to(f"disks-{nodeid}")


def start_on(site, nodeid):
    use_images_of(site, nodeid)
    return site.start_on(nodeid)


def shut_host_down(site, monkeypatch):
    site.save()


def shut_host_down_with_deaf_guest(site, monkeypatch):
    site.is_deaf = True
    site.save()


def lose_host(site, monkeypatch):
    foreseen(site, monkeypatch, replace(SERVICE, acknowledged=site.acknowledged))
    site.qemu.end()


each_end = pytest.mark.parametrize("end", [shut_host_down, shut_host_down_with_deaf_guest, lose_host])


@pytest.mark.parametrize("obstacle", ["", "it has a TPM"])
def test_a_move_to_another_image_is_announced_and_refused_until_that_is_accepted(site, monkeypatch, obstacle):
    """[MIG-7]"""
    monkeypatch.setattr(transfer, "obstacle", lambda qemu: obstacle)
    site.acknowledged = ("not-live:vm",)
    with pytest.raises(OperatorError, match=r"another file.*acknowledge vm other-image:vm") as raised:
        site.migrate()
    assert not isinstance(raised.value, Immovable)
    assert "another file" in foreseen(site, monkeypatch)["other-image:vm"]
    site.acknowledged = ACCEPTED
    with pytest.raises(Immovable):
        site.migrate()
    assert "boot it cold" in foreseen(site, monkeypatch, replace(SERVICE, acknowledged=ACCEPTED))["not-live:vm"]


@each_end
def test_a_guest_starts_only_where_its_writes_are(site, monkeypatch, end):
    """[MIG-17]"""
    end(site, monkeypatch)
    with pytest.raises(OperatorError, match=r"older than|is not on this node"):
        start_on(site, TARGET)
    assert start_on(site, SOURCE) == site.is_deaf


@each_end
@pytest.mark.parametrize("change", [{"acknowledged": ACCEPTED}, {"is_upgraded": False}], ids=["accepted", "upgrade"])
def test_an_image_per_node_boots_if_that_is_accepted_and_during_an_upgrade(site, monkeypatch, end, change):
    vars(site).update(change)
    end(site, monkeypatch)
    assert not start_on(site, TARGET)
    site.qemu.end()
    assert not start_on(site, SOURCE)
    assert os.listdir(site.disk.parent) == ["disk"]


def test_an_image_that_was_copied_over_since_boots(site):
    site.save()
    (site.directory / f"disks-{TARGET}/disk").write_bytes(site.disk.read_bytes())
    assert not start_on(site, TARGET)


def test_a_guest_that_ignores_the_button_is_saved_beside_its_image_when_its_host_shuts_down(site):
    """[MIG-17]"""
    site.is_deaf = True
    with pytest.raises(OperatorError, match="ignores its power button"):
        site.guest.stop(site.qemu, moving=True, may_refuse=True)
    site.save()
    (saved,) = site.disk.parent.glob("*.state")
    assert saved.stat().st_mode & 0o777 == 0o600
    assert site.start_on(TARGET)
    assert os.listdir(site.disk.parent) == ["disk"]


def test_no_state_fills_the_file_system_of_the_image(site, monkeypatch):
    site.is_deaf = True
    fill_disk(monkeypatch)
    site.save()
    assert os.listdir(site.disk.parent) == ["disk"]


def test_an_older_image_boots_once_it_is_touched(site):
    site.save()
    with pytest.raises(OperatorError, match=f"touch {site.disk}"):
        start_on(site, TARGET)
    site.disk.touch()
    assert not start_on(site, TARGET)


def test_an_older_file_that_the_definition_no_longer_names_bars_no_boot(site):
    site.save()
    site.files.put("/guests/vm.qemu", f"kvm -hda {site.disk}.new".encode())
    assert not start_on(site, TARGET)


@pytest.mark.parametrize("end", [shut_host_down, lose_host])
def test_a_guest_boots_from_its_own_image_after_the_clock_was_set_back(site, monkeypatch, end):
    ahead = LastWrite(str(site.disk), time.time_ns() + 3600 * 10**9)
    runs.write_note(site.files, "vm", runs.Note(runs.read_run(site.files, "vm"), last_writes=(ahead,)))
    end(site, monkeypatch)
    assert not start_on(site, SOURCE)


@pytest.mark.parametrize("change", [{"invited": "a"}, {"holder": runs.Holder(TARGET, "a")}], ids=["invited", "named"])
def test_the_times_are_not_noted_during_a_migration(site, change):
    note = runs.Note(runs.read_run(site.files, "vm"))
    runs.write_note(site.files, "vm", replace(note, **change))
    before = runs.read_note(site.files, "vm")
    last_writes.record(site.files, "vm", note, [str(site.disk)])
    assert runs.read_note(site.files, "vm") == before


def test_an_earlier_run_leaves_the_note_of_its_successor_alone(site):
    earlier = runs.Note(runs.read_run(site.files, "vm"))
    site.qemu.end()
    site.start()
    site.save()
    before = runs.read_note(site.files, "vm")
    last_writes.record(site.files, "vm", earlier, [str(site.disk)])
    assert runs.read_note(site.files, "vm") == before


@pytest.mark.parametrize("remedy", ["has run", "accepted", "file", "directory"])
def test_a_new_guest_with_no_place_for_its_memory_boots_only_if_that_is_accepted(site, remedy):
    """[MIG-17]"""
    site.qemu.end()
    site.top = "nbd://storage/vm"
    site.files.remove("/guests/vm.run")
    with pytest.raises(OperatorError, match=r"set StateDirectory.*acknowledge vm not-live:vm"):
        site.start()
    assert site.qemu is None
    if remedy == "has run":
        site.files.put("/guests/vm.run", b"a" * 32)
    elif remedy == "accepted":
        site.acknowledged = ("not-live:vm",)
    elif remedy == "file":
        site.top = site.disk
    else:
        site.define()
    assert not site.start()


@pytest.mark.parametrize(("committed", "is_upgraded"), [("", False), ("0.6", False), ("0.7", True)])
def test_the_daemon_says_whether_the_cluster_is_upgraded(tmp_path, monkeypatch, committed, is_upgraded):
    monkeypatch.setenv("TOTEMD_SOCKET", str(tmp_path / "sock"))
    assert not hosted.is_cluster_upgraded()
    with FakeDaemon(tmp_path / "sock") as daemon:
        daemon.on("status", {**STATUS, "cluster_version": {"version": "0.7", "programs": [], "committed": committed}})
        assert hosted.is_cluster_upgraded() == is_upgraded


def test_a_copy_of_the_image_does_not_boot_without_the_state_that_was_saved_beside_it(site):
    site.is_deaf = True
    site.save()
    (site.directory / f"disks-{TARGET}/disk").write_bytes(site.disk.read_bytes())
    with pytest.raises(OperatorError, match="is not on this node"):
        start_on(site, TARGET)
