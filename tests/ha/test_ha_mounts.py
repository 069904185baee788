"""Finding and removing the users of real file systems, in mount and pid namespaces of their own."""

import os
import shutil
import subprocess
import sys

import pytest

from totemd.ha.mounts import stack, table
from totemd.ha.runner.watches.mount_watch import fault
from totemd_lab.requirements import refuse

pytestmark = pytest.mark.realtime

PRELUDE = """
import os, subprocess, sys, time
def sh(script):
    subprocess.run(["sh", "-ec", script], check=True)
def start(code):
    head = "import ctypes, os, socket, threading, time; c = ctypes.CDLL(None)\\n"
    head += "def idle(): print(flush=True); time.sleep(100)\\n"
    child = subprocess.Popen([sys.executable, "-Sc", f"{head}{code}\\nidle()"], stdout=subprocess.PIPE)
    assert child.stdout.readline(), code
    return child
from totemd.ha.mounts import seal, table
from totemd.ha.runner.footprint import Footprint, Killer
"""
IMAGE = "truncate -s 320M /run/image; mkfs.{} -q /run/image >/dev/null; mount -o loop /run/image '/run/a b'"
MOUNTS = {
    **{kind: IMAGE.format(kind) for kind in ("ext4", "xfs", "btrfs")},
    "tmpfs": "mount -t tmpfs data '/run/a b'",
    "bind": "mkdir -p /run/source; mount --bind /run/source '/run/a b'",
}
IN_THREAD = "threading.Thread(target=lambda: ({}, idle())).start(); time.sleep(100)"
MAPPING = "f = os.open(D + '/m', os.O_RDWR | os.O_CREAT); c.mmap(0, 4096, 1, 1, f, 0); os.close(f)"
USERS = [
    "os.chdir(D)",
    "os.chroot(D)",
    "f = open(D + '/f', 'w'); os.unlink(f.name)",
    MAPPING,
    "s = socket.socket(socket.AF_UNIX); s.bind(D + '/s')",
    "c.unshare(0x40000000); s = socket.socket(socket.AF_UNIX); s.bind(D + '/other-network')",
    IN_THREAD.format("c.unshare(0x200), os.chdir(D)"),
    IN_THREAD.format("c.unshare(0x400), os.open(D, 0)"),
    f"{MAPPING}; threading.Thread(target=idle).start(); c.pthread_exit(0)",
    "c.unshare(0x20000); os.chdir(D)",
]
PRIVATE = "c.unshare(0x20000); os.system('mount --make-rprivate /')"
DEAD_SERVER = """
os.mkdir('/run/dead')
for is_detached in (True, False):
    options = b'fd=%d,rootmode=40000,user_id=0,group_id=0' % os.open('/dev/fuse', os.O_RDWR)
    assert not c.mount(b'dead', b'/run/dead', b'fuse', 0, options)
    os.open('/run/dead', os.O_PATH)
    assert not (is_detached and c.umount2(b'/run/dead', 2))
"""
KILL = """
killer = Killer()
killer.reserve(1)
for _ in range(300):
    killer.kill([found])
    time.sleep(0.1)
    if not found.remains():
        break
assert not found.remains(), (found.remains(), [one.args[-1][-90:] for one in users if one.poll() is None])
assert all(one.wait(20) == -9 for one in users)
assert [one.poll() for one in others] == [None] * len(others), [one.poll() for one in others]
"""


def run(kind, code):
    if "mkfs" in MOUNTS[kind] and not shutil.which(f"mkfs.{kind}"):
        refuse(f"needs mkfs.{kind}")
    setup = f"mount -t tmpfs run /run; mount --make-shared /run; mkdir -p '/run/a b/sub' '/run/a b2'; {MOUNTS[kind]}"
    found = r"D = '/run/a b'; found = Footprint('web', [r'run-a\x20b.mount'], disks=table.disks([D]))"
    words = ["unshare", "--mount", "--pid", "--kill-child", "--mount-proc", sys.executable, "-c"]
    done = subprocess.run([*words, f"{PRELUDE}sh({setup!r})\n{found}\n{code}"], capture_output=True, timeout=120)
    assert done.returncode == 0, done.stderr.decode()


def started(codes, directory="/run/a b"):
    return f"list(map(start, {[f'D = {directory!r}{os.linesep}{code}' for code in codes]!r}))"


@pytest.mark.root
@pytest.mark.parametrize("kind", MOUNTS)
def test_a_kill_ends_every_user_and_nobody_else(kind):
    same_path = f"""{PRIVATE}; os.system('umount /run/a?b; mount -t tmpfs other /run/a?b'); os.chdir('/run/a b')"""
    others = started([*USERS, PRIVATE, same_path, DEAD_SERVER], "/run/a b2")
    run(kind, f"users, others = {started(USERS)}, {others}{KILL}")


@pytest.mark.root
@pytest.mark.parametrize("kind", ["ext4", "xfs", "btrfs"])
def test_a_kill_removes_what_is_stacked_on_the_disk(kind):
    script = """
        cd /run/a?b; mkdir sub up work chroot /run/bound /run/inner /run/merged /run/host /run/volume
        mount -t tmpfs sub sub; mount --bind . /run/bound
        mkfs.ext4 -q image 4M; mount -o loop image /run/inner
        mount -t overlay -o "lowerdir=/run/volume,upperdir=$PWD/up,workdir=$PWD/work" overlay /run/merged
        mount -t tmpfs host /run/host; mount --mkdir -t tmpfs pts /run/host/pts; mount --rbind /run/host chroot
    """
    container = started([f"{PRIVATE}; os.system('mount --mkdir --bind /run/a?b /run/elsewhere')"])
    users = started(f"os.chdir('/run/{name}')" for name in ("a b/sub", "bound", "inner", "merged"))
    others = started(["os.chdir('/run/host')"])
    code = f"users = {container}; sh({script!r}); users += {users}; others = {others}{KILL}"
    run(kind, f"{code}assert os.path.ismount('/run/host/pts')")


@pytest.mark.root
@pytest.mark.parametrize(("path", "is_spared"), [("/run/a b/sub", True), ("/run/inner", False)])
def test_a_kill_frees_an_image_that_only_another_namespace_has_mounted(path, is_spared):
    """The image's loop device keeps the host from unmounting the disk."""
    script = f"cd /run/a?b; mkfs.ext4 -q image 4M; mount --mkdir -o loop image '{path}'"
    names = "others, users" if is_spared else "users, others"
    run("ext4", f"sh({script!r}); {names} = {started([PRIVATE, PRIVATE])}, []{KILL}")


@pytest.mark.root
@pytest.mark.parametrize("kind", ["ext4", "xfs"])
def test_users_are_found_after_a_lazy_unmount(kind):
    script = "cd /run/a?b; mkfs.ext4 -q image 4M; mount --mkdir -o loop image /run/inner; umount -l /run/a?b"
    run(kind, f"users, others = {started(USERS[:5])}, []; sh({script!r}){KILL}")


@pytest.mark.root
@pytest.mark.parametrize("kind", ["ext4", "xfs"])
def test_a_shutdown_is_a_fault_but_a_read_only_mount_is_not(kind):
    code = f"""
import fcntl
from totemd.ha.runner.watches.mount_watch import fault
for mode in ("ro", "rw"):
    sh(f"mount -o remount,{{mode}} /run/a?b")
    assert not fault(table.read()[-1], table.read())
users, others = {started(USERS[:5])}, []
fcntl.ioctl(directory := os.open(D, 0), 0x8004587D, (2).to_bytes(4, sys.byteorder))
os.close(directory)
assert "shut down" in fault(table.read()[-1], table.read())
"""
    run(kind, code + KILL)


@pytest.mark.root
def test_a_seal_covers_only_the_bare_directories_and_leaves_other_flags():
    code = """
sh("umount /run/a?b; cd /run/a?b; mkdir own; chattr +i own; mount -t tmpfs data /run/a?b")
writable = lambda: [os.access(f"{D}/{name}", os.W_OK) for name in ("", "sub", "own")]
seal.seal(table.read()[-1])
sh("touch '/run/a b/file'; umount /run/a?b")
assert writable() == [False, False, False]
seal.unseal(D)
sh("mount --bind /run/a?b /run/a?b")
seal.seal(table.read()[-1])
assert writable() == [True, True, False]
"""
    run("tmpfs", code)


def mount(number, path, options="rw", super_options="rw", source="tank/data"):
    return table.Mount(number, 1, f"0:{len(source)}", "/", str(path), options, "zfs", source, super_options)


@pytest.mark.parametrize(
    ("options", "super_options", "has_failed"),
    [("rw", "rw,errors=remount-ro", False), ("ro", "ro", False), ("rw", "ro", True), ("rw", "rw,emergency_ro", True)],
)
def test_only_an_unintended_read_only_state_is_a_fault(tmp_path, options, super_options, has_failed):
    host = [mount(2, tmp_path, options, super_options), mount(3, tmp_path / "bound", "rw", super_options)]
    assert [bool(fault(one, host)) for one in host] == [has_failed] * 2


def test_an_automount_point_is_not_a_mounted_file_system(monkeypatch):
    data = mount(3, "/data")
    trap = data._replace(id=2, kind="autofs", source="systemd-1")
    monkeypatch.setattr(table, "each_mount", lambda _: [trap, data])
    assert table.read() == [data]


def test_only_the_swap_files_and_exports_of_a_dataset_are_released(tmp_path, monkeypatch):
    host, calls = [mount(2, "/a b"), mount(3, "/export"), mount(4, "/a b2", source="tank/other")], []
    (tmp_path / "swaps").write_text("Filename\tType\n/a\\040b/swap  file\n/a\\040b2/swap  file\n/dev/sda2 partition\n")
    (tmp_path / "exports").write_text("# Version 1.1\n/export/x\t*(rw)\n/home\t*(rw)\n")
    for cache in ("nfsd.fh", "nfsd.export"):
        (tmp_path / cache).mkdir()
    for name, path in {"SWAPS": tmp_path / "swaps", "NFSD": tmp_path, "RPC_CACHES": tmp_path}.items():
        monkeypatch.setattr(stack, name, path)
    monkeypatch.setattr(stack, "system_call", lambda name, path, *_: calls.append((name, path)))
    monkeypatch.setattr(table, "read", lambda: host)
    stack.Stack(["/a b"], table.disks(["/a b"])).dismantle()
    assert calls == [("swapoff", b"/a b/swap"), ("umount2", b"/export"), ("umount2", b"/a b")]
    assert (tmp_path / "unlock_filesystem").read_text() == "/export/x\n"
    assert len(list(tmp_path.glob("*/flush"))) == 2
