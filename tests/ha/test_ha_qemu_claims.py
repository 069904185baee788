"""A disk has one guest: starts of real QEMUs against a real store, and the keys of disks on other hosts."""

import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from threading import Barrier

import pytest

from lonely_files import LonelyFiles
from totemd.client import NotApplied, open_files
from totemd.client.errors import Rejected
from totemd.client.files import FileEntry, FileTree
from totemd.documents import encode
from totemd.errors import OperatorError
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS, ROOT
from totemd.ha.runner.guests.qemu import claims, disk_keys, lifecycle, receiver_unit, runs, settings, uses
from totemd.ha.runner.guests.qemu.admission import Admission, Taken
from totemd.host.mounts import parse_mount
from totemd.ownership.rules import Contender, OwnerRecord, Setup, Terms
from totemd.record import replace

from test_ha_qemu_live import MACHINE, program  # noqa: F401  # isort: skip

pytestmark = [pytest.mark.root]

TOKEN = 7
WIRE = "-netdev socket,id=n,listen=127.0.0.1:0"
ON_HUB = "-global e1000e.romfile= -net nic"


def disk(path, device=""):
    return f"-drive file={path},format=raw,if=none,id=d -device virtio-blk-pci,drive=d{device}"


def nic(mac=""):
    return f"{WIRE} -device virtio-net-pci,romfile=,netdev=n{mac and f',mac={mac}'}"


class Cluster:
    """Guests on any number of hosts. It is also their client of the files, to play the services' files."""

    def __init__(self, stack, files, qemu_program, root):
        self.stack = stack
        self.files = files
        self.program = qemu_program
        self.root = root
        self.services = {}
        self.owners = {}
        self.qemus = {}
        self.put = files.put
        self.stat = files.stat
        self.list = files.list
        files.make_directory("/guests")

    def get(self, path, consistent=False):
        if not path.startswith(ROOT):
            return self.files.get(path, consistent=consistent)
        directory, name = os.path.split(path)
        document = {DEFINITIONS: self.services, OWNERS: self.owners}[directory].get(name)
        if document is None:
            return self.files.get("/missing")
        return FileEntry(path, "file", 1, 0, 0o644, "root", "root", 0, 1, data=encode(document))

    def read_tree(self, path, consistent):
        top = FileEntry(path, "directory", 1, 0, 0o755, "root", "root", 0, 1)
        return FileTree(version=1, entries=(top, *(self.get(f"{path}/{name}") for name in list(self.services))))

    def image(self, name):
        (self.root / name).write_bytes(bytes(1 << 20))
        return self.root / name

    def overlay(self, name, base):
        qemu = self.boot("maker", f"-drive file={base},format=raw,if=virtio")
        qemu.ask("blockdev-snapshot-sync", {"device": "virtio0", "snapshot-file": str(self.root / name)})
        self.remove("maker")
        return f"-drive file={self.root / name},if=virtio"

    def paths_to_one_disk(self):
        """Like the devices of two hosts, these do not share QEMU's locks."""
        image = self.image("lun")
        devices = [subprocess.check_output(["losetup", "--find", "--show", image], text=True).strip() for _ in "ab"]
        self.stack.callback(subprocess.run, ["losetup", "--detach", *devices], check=True)
        return devices

    def define(self, name, options):
        self.put(
            f"/guests/{name}.qemu", f"StateDirectory={self.root} {self.program} {MACHINE} -m 16 {options}".encode()
        )

    def add(self, name, service="", **fields):
        self.services[service or name] = Definition(Resources((f"ha-qemu@{name}.service",)), started=True, **fields)

    def boot(self, name, options=None, service="", **fields):
        service = service or name
        if options is not None:
            self.define(name, options)
        self.add(name, service, **fields)
        ran_with = Setup(self.services[service].resources.checksum)
        self.owners[service] = OwnerRecord(Contender("runner", 1, "host"), Terms(), token=TOKEN, ran_with=ran_with)
        directory = self.root / f"run-{name}"
        directory.mkdir(exist_ok=True)
        try:
            self.qemus[name] = lifecycle.Guest(name, directory, self, service, log=str).start(TOKEN)
        except OperatorError:
            del self.owners[service]
            raise
        assert self.qemus[name].status() == "running"
        return self.qemus[name]

    def refuses(self, name, options=None, **fields):
        last_run = runs.get(self, f"/guests/{name}.run")
        with pytest.raises(Taken) as refusal:
            self.boot(name, options, **fields)
        assert runs.get(self, f"/guests/{name}.run") == last_run
        return str(refusal.value)

    def crash(self, name):
        qemu = self.qemus.pop(name)
        qemu.close()
        os.kill(qemu.pid, signal.SIGKILL)
        os.waitpid(qemu.pid, 0)

    def stop(self, name):
        self.crash(name)
        self.services[name] = replace(self.services[name], started=False)
        del self.owners[name]

    def remove(self, name):
        self.stop(name)
        del self.services[name]

    def forget_claims(self):
        """Leave guests that have run, but have no claims."""
        self.files.remove(claims.PATH)

    def admission(self, name):
        return Admission(self, name, name, self.services[name])

    def watch(self, name):
        opened = uses.identified(uses.opened(self.qemus[name]))
        return self.admission(name).watch(settings.read(name), opened)

    def forecast(self, name):
        return [condition.id for condition in self.admission(name).forecast(settings.read(name))]


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with LonelyFiles(tmp_path_factory.mktemp("store")) as lonely:
        yield lonely


@pytest.fixture
def cluster(store, program, tmp_path_factory, monkeypatch):  # noqa: F811
    monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(store.socket))
    monkeypatch.setattr(receiver_unit, "stop", lambda name: None)
    with open_files() as files, ExitStack() as stack:
        with suppress(NotApplied):
            files.remove("/guests", whole=True)
        made = Cluster(stack, files, program, tmp_path_factory.mktemp("claims"))
        yield made
        for name in list(made.qemus):
            made.crash(name)


def test_a_copy_does_not_get_the_block_device_by_another_name(cluster):
    here, there = cluster.paths_to_one_disk()
    (cluster.root / "by-id").symlink_to(there)
    cluster.boot("one", disk(here))
    text = cluster.refuses("copy", disk(cluster.root / "by-id"))
    assert f"belongs to the guest one, which has it as its disk {here}" in text
    assert text.endswith("totemctl service acknowledge copy shared-disk:copy")
    assert (cluster.forecast("copy"), cluster.watch("one")) == (["shared-disk:copy"], ())
    cluster.stop("one")
    cluster.refuses("copy")
    cluster.boot("one")

    cluster.boot("copy", acknowledged=("shared-disk:copy",))
    for name in ("one", "copy"):
        assert [(one.id, one.harms_clients) for one in cluster.watch(name)] == [(f"shared-disk:{name}", True)]
    cluster.crash("one")
    cluster.boot("one")


def test_both_guests_must_declare_a_disk_as_shared(cluster):
    here, there = cluster.paths_to_one_disk()
    cluster.boot("one", disk(here))
    cluster.refuses("two", disk(there, ",share-rw=on"))
    cluster.stop("one")
    cluster.define("one", disk(here, ",share-rw=on"))
    cluster.boot("two")
    cluster.boot("one")
    assert cluster.watch("one") == cluster.watch("two") == ()
    cluster.crash("two")
    # Only QEMU shows this.
    cluster.refuses("two", disk(there, ",share-rw=off"))
    assert cluster.forecast("two") == ["shared-disk:two"]


def test_backing_files_and_read_only_images_are_common_until_a_guest_writes_them(cluster):
    base = cluster.image("base")
    overlays = [cluster.overlay(name, base) for name in "ab"]
    cd = f"-drive file={cluster.image('cd')},format=raw,if=virtio,readonly=on -cdrom {cluster.root}/cd"
    cluster.boot("a", f"{overlays[0]} {cd}")
    cluster.boot("b", f"{overlays[1]} {cd}")
    cluster.boot("c", f"-snapshot {disk(base)}")
    assert cluster.watch("a") == cluster.watch("c") == ()
    for name in "abc":
        cluster.stop(name)
    assert "as its backing file" in cluster.refuses("writer", disk(base))
    for name in "abc":
        del cluster.services[name]
    cluster.boot("writer")
    cluster.stop("writer")
    assert f"backing file {base} belongs to the guest writer" in cluster.refuses("a")
    cluster.define("b", f"{overlays[1]},format=qcow2")
    cluster.add("b")
    assert cluster.forecast("b") == ["shared-disk:b"]


def test_a_mac_address_counts_only_on_a_real_network(cluster):
    user = "-netdev user,restrict=on,id=u -device e1000,romfile=,netdev=u"
    cluster.boot("a", user)
    cluster.boot("b", f"{ON_HUB} -net user,restrict=on")
    cluster.boot("c", nic())
    cluster.boot("d", user)
    assert "MAC address 52:54:00:12:34:56 belongs to the guest c" in cluster.refuses("e", nic())
    cluster.refuses("e", f"{ON_HUB} {WIRE.replace('-netdev', '-net')}")
    assert cluster.forecast("e") == ["duplicate-mac:e"]
    cluster.boot("e", nic("52:54:00:AA:00:01"))
    cluster.define("f", nic("52-54-00-aa-00-01"))
    cluster.add("f")
    assert cluster.forecast("f") == ["duplicate-mac:f"]
    cluster.refuses("f", acknowledged=("shared-disk:f",))
    cluster.boot("f", acknowledged=("duplicate-mac:f",))


def test_a_network_disk_has_one_guest(cluster):
    server = cluster.boot("server", f"-blockdev file,filename={cluster.image('lun')},node-name=lun")
    path = str(cluster.root / "nbd")
    server.ask("nbd-server-start", {"addr": {"type": "unix", "data": {"path": path}}})
    for name in ("x", "y"):
        server.ask("block-export-add", {"type": "nbd", "id": name, "name": name, "node-name": "lun", "writable": True})

    def by_options(export):
        node = f"nbd,server.type=unix,server.path={path},export={export},node-name=d"
        return f"-blockdev {node} -device virtio-blk-pci,drive=d"

    cluster.boot("one", disk(f"nbd+unix:///x?socket={path}"))
    assert "belongs to the guest one" in cluster.refuses("two", by_options("x"))
    cluster.boot("two", by_options("y"))
    cluster.refuses("three", disk(f"nbd:unix:{path}:exportname=y"))


def test_only_one_of_two_simultaneous_copies_boots(cluster):
    devices = cluster.paths_to_one_disk()
    together = Barrier(2)
    first_writes = iter("ab")

    def put(path, *arguments, **named):
        if path == claims.PATH and next(first_writes, None):
            together.wait(30)
        return cluster.files.put(path, *arguments, **named)

    cluster.put = put
    with ThreadPoolExecutor() as pool:
        starts = [pool.submit(cluster.boot, name, disk(device)) for name, device in zip("ab", devices, strict=True)]
    assert {type(start.exception()) for start in starts} == {Taken, type(None)}


def test_an_edit_frees_a_disk_once_its_guest_is_down(cluster):
    x, y = cluster.image("x"), cluster.image("y")
    cluster.boot("a", disk(x))
    cluster.boot("b", disk(y))
    cluster.stop("a")
    # Another spelling and another setting keep the disk, even after a restore.
    (cluster.root / "link").symlink_to(x)
    cluster.define("a", f"-smp 2 {disk(cluster.root / 'link')}")
    cluster.image("restored").rename(x)
    cluster.refuses("new", disk(x))
    cluster.put("/guests/a.qemu", b"typing error")
    cluster.refuses("new")

    cluster.define("b", disk(x))
    assert "belongs to the guest b" in cluster.refuses("a", disk(y))
    cluster.crash("b")
    cluster.boot("b")
    cluster.boot("a")
    cluster.crash("a")
    cluster.refuses("a", disk(x))


def test_a_guest_is_not_barred_by_its_own_past(cluster):
    options = f"{disk(cluster.image('x'))} {nic()}"
    cluster.boot("old", options)
    cluster.remove("old")
    cluster.boot("old", service="renamed")
    cluster.refuses("copy", options)
    cluster.crash("old")
    cluster.boot("new", options, service="renamed")
    del cluster.services["renamed"]
    assert "guest new" in cluster.refuses("copy"), "it is still shutting down"
    cluster.crash("new")
    del cluster.owners["renamed"]
    cluster.boot("copy")
    assert "guest copy" in cluster.refuses("new")


def test_guests_of_an_earlier_release_keep_what_they_have(cluster):
    here, there = cluster.paths_to_one_disk()
    cluster.boot("gone", disk(here))
    cluster.remove("gone")
    cluster.boot("one", f"{disk(here)} {nic()}")
    cluster.boot("two", f"{disk(there)} {nic()}", acknowledged=("shared-disk:two", "duplicate-mac:two"))
    cluster.stop("two")
    cluster.forget_claims()
    assert "guest one" in cluster.refuses("copy", disk(here))
    cluster.refuses("gone")
    assert cluster.watch("one") == ()
    assert cluster.forecast("two") == []
    cluster.boot("two")
    for name in ("one", "two"):
        assert [one.id for one in cluster.watch(name)] == [f"shared-disk:{name}", f"duplicate-mac:{name}"]
        cluster.crash(name)
        cluster.boot(name)


def test_an_unplugged_disk_is_kept_while_the_definition_names_it(cluster):
    x = cluster.image("x")
    qemu = cluster.boot("one", f"-blockdev file,filename={x},node-name=d")
    qemu.ask("blockdev-del", {"node-name": "d"})
    cluster.watch("one")
    cluster.refuses("two", disk(x))
    cluster.define("one", "")
    cluster.boot("two")


def fail_over(cluster, monkeypatch, name):
    """Boot a guest on a host where its files have other keys."""
    cluster.crash(name)
    monkeypatch.setattr(disk_keys, "_host", lambda: "another host")
    monkeypatch.setattr(disk_keys, "_FS_IOC_GETVERSION", 0)
    cluster.boot(name)


@pytest.mark.parametrize("code", ["full", "too_big"])
def test_a_lack_of_room_bars_only_a_new_disk(cluster, monkeypatch, code):
    def put(path, *arguments, **named):
        if path == claims.PATH:
            raise Rejected(code, "no room")
        return cluster.files.put(path, *arguments, **named)

    monkeypatch.setattr(runs, "PATIENCE_S", 0)
    cluster.boot("one", disk(cluster.image("x")))
    cluster.put = put
    fail_over(cluster, monkeypatch, "one")
    cluster.crash("one")
    with pytest.raises(OperatorError, match="no room"):
        cluster.boot("one", disk(cluster.image("y")))


def test_a_guest_does_not_depend_on_the_storage_of_a_guest_without_a_claim(cluster, monkeypatch):
    broken = cluster.image("broken")
    cluster.boot("old", f"{disk(broken)} {nic()}")
    cluster.stop("old")
    cluster.forget_claims()
    broken.unlink()
    broken.symlink_to(broken)
    cluster.boot("new", disk(cluster.image("x")))
    cluster.refuses("copy", nic())

    # A look could hang.
    asked = set()
    of_path = disk_keys.of_path
    monkeypatch.setattr(disk_keys, "of_path", lambda path: asked.add(path) or of_path(path))
    fail_over(cluster, monkeypatch, "new")
    assert asked == {str(cluster.root / "x")}


def test_damaged_claims_bar_only_a_new_guest(cluster):
    here, there = cluster.paths_to_one_disk()
    cluster.boot("one", disk(here))
    cluster.boot("two", disk(there), acknowledged=("shared-disk:two",))
    cluster.crash("two")
    cluster.put(claims.PATH, b"\xff{")
    cluster.boot("two")
    cluster.crash("two")
    cluster.put(claims.PATH, b"")
    cluster.refuses("copy", disk(there))


def test_a_boot_defeats_a_guest_that_has_just_found_its_claim_lapsed(cluster):
    x = cluster.image("x")
    cluster.boot("one", disk(x))
    cluster.remove("one")
    wanted = uses.foreseen(settings.read("one"))
    ledger = claims.Ledger(cluster, "two", "two")
    assert not ledger.obstacles(wanted)
    cluster.boot("one")
    with pytest.raises(NotApplied):
        ledger.store(claims.Claim("two", uses=wanted))


@pytest.mark.parametrize("name", ["5", '["a"]', r'"a\u0000"', r'"\ud800"', r'"nbd://nas/\ud800"'])
def test_a_name_that_qemu_would_reject_is_no_crash(name):
    wanted = settings.Settings(("qemu", "-blockdev", f'{{"driver": "file", "filename": {name}}}'))
    assert len(uses.foreseen(wanted)) == ("nbd" in name)


# Keys


def on_host(monkeypatch, host, path, mount=""):
    monkeypatch.setattr(disk_keys, "_host", lambda: host)
    if mount:
        monkeypatch.setattr(disk_keys, "each_mount", lambda: [parse_mount(f"1 0 0:50 {mount}".encode())])
    return disk_keys.of_path(str(path))


def test_files_of_one_path_are_the_same_only_on_shared_storage(monkeypatch, tmp_path):
    path = tmp_path / "disk"
    path.touch()
    local = on_host(monkeypatch, "a", path)
    remote = on_host(monkeypatch, "a", path, f"/ {tmp_path} rw - nfs4 nas:/vms rw,clientaddr=192.0.2.1,addr=192.0.2.9")
    (tmp_path / "new").touch()
    (tmp_path / "new").rename(path)
    assert not disk_keys.overlap(local, on_host(monkeypatch, "b", path, "/ / rw - ext4 /dev/sda rw"))
    other_server = on_host(monkeypatch, "b", path, f"/ {tmp_path} rw - nfs4 nas:/vms rw,addr=192.0.2.8")
    assert not disk_keys.overlap(remote, other_server)
    other_name = on_host(monkeypatch, "b", path, f"/vms {tmp_path} rw - nfs nas.example:/ rw,addr=192.0.2.9")
    assert disk_keys.overlap(remote, other_name)


def test_devices_are_known_by_their_ids_and_by_what_they_are_part_of(tmp_path):
    attributes = {
        "sdb/device/wwid": "naa.6001",
        "sdb/sdb1/partition": "1",
        "sdb/sdb10/partition": "10",
        "sdc/device/wwid": "naa.6001",
        "sdd/device/wwid": "naa.60011",
        "dm-0/dm/uuid": "mpath-36001",
        "dm-1/dm/uuid": "part1-mpath-36001",
        "dm-2/dm/uuid": "LVM-a",
        "dm-3/dm/uuid": "LVM-b",
        "dm-4/dm/uuid": "LVM-a",
        "vda/serial": "data",
        "vda/vda1/partition": "1",
        "vdb/serial": "data",
        "vdc/serial": "data2",
        "vdd/serial": "",
        "vde/serial": "",
        "md0/md/uuid": "1f0c",
        "md127/md/uuid": "1f0c",
        "md1/md/uuid": "00000000-0000-0000-0000-000000000000",
        "md2/md/uuid": "00000000-0000-0000-0000-000000000000",
        "drbd1/size": "8",
        "drbd10/size": "8",
        "dm-5/dm/uuid": "LVM-c",
    }
    for name, text in attributes.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    stacks = {"dm-0": "sdc", "dm-1": "dm-0", "dm-2": "dm-1", "dm-3": "dm-1", "md0": "vdc", "dm-5": "drbd1"}
    for device, below in stacks.items():
        (tmp_path / device / "slaves").mkdir()
        (tmp_path / device / "slaves" / below).symlink_to(tmp_path / below)
    names = (*os.listdir(tmp_path), "sdb/sdb1", "sdb/sdb10", "vda/vda1")
    keys = {name: list(disk_keys._of_device(tmp_path / name)) for name in names}
    same = ["sdb sdc", "sdb dm-0", "sdb/sdb1 dm-1", "sdb/sdb1 dm-2", "dm-3 sdb", "dm-2 dm-4"]
    same += ["vda vdb", "vda/vda1 vdb", "md0 md127", "md0 vdc", "drbd1 dm-5"]
    different = ["sdb sdd", "sdb/sdb1 sdb/sdb10", "sdb/sdb10 dm-2", "dm-2 dm-3"]
    different += ["vda vdc", "vdd vde", "drbd1 drbd10", "drbd10 dm-5", "md1 md2"]
    for one, other in map(str.split, same):
        assert disk_keys.overlap(keys[one], keys[other]), (one, other)
    for one, other in map(str.split, different):
        assert not disk_keys.overlap(keys[one], keys[other]), (one, other)


@pytest.mark.parametrize(
    ("url", "given"),
    [
        ("rbd:vms/a:id=admin:key=secret", {"driver": "rbd", "pool": "vms", "image": "a"}),
        (
            "iscsi://user%secret@192.0.2.1/iqn.x:a/1",
            {"driver": "iscsi", "target": "iqn.x:a", "lun": 1},
        ),
        ("nbd://NAS:10809/a", {"driver": "nbd", "server.host": "nas", "export": "a"}),
        ("nfs://nas/vms/a", {"driver": "nfs", "server.host": "nas", "path": "/vms/a"}),
        ("gluster+tcp://one/vms/a", {"driver": "gluster", "volume": "vms", "path": "a"}),
    ],
)
def test_a_network_disk_is_known_by_its_url_and_by_its_options(url, given):
    (use,) = uses.identified([uses.Use(uses.Manner.WRITES, url)])
    assert use.keys == disk_keys.of_network(given)
    assert "secret" not in repr(use)
    assert use.keys != disk_keys.of_url(url.replace("/a", "/b").replace(":a/", ":b/"))
