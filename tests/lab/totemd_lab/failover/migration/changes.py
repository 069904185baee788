"""What an administrator does to a running guest. Each change is made on entry, and undone on exit.

The next event gets new images and a new definition, so only what is outside those needs undoing.
"""

import fcntl
import os
import struct
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field
from enum import StrEnum
from functools import partial
from typing import NamedTuple

from totemd_lab import guest
from totemd_lab.booted import NAMES, others
from totemd_lab.booted.shared_disk import DEVICE
from totemd_lab.failover.migration.installation import DISK, IMAGES, MAC, MEMORY_MIB, WRAPPER, Installation, edited
from totemd_lab.judges.services import Violation
from totemd_lab.waiting import wait_until


class Occasion(StrEnum):
    """What follows a change, or the phase of a live move in which it is made."""

    MOVE = "move"
    SAVE = "save"
    DRAIN = "drain"
    SHUTDOWN = "shutdown"
    POWER_CUT = "power-cut"
    COPYING = "copying"
    SWITCHING = "switching"
    RELEASING = "releasing"


BETWEEN = (Occasion.MOVE, Occasion.SHUTDOWN, Occasion.SAVE, Occasion.DRAIN)
DURING = (Occasion.COPYING, Occasion.SWITCHING, Occasion.RELEASING)
_WHILE_RUNNING = (*BETWEEN, Occasion.COPYING)
_WHILE_PRESENT = (*_WHILE_RUNNING, Occasion.SWITCHING)
_ALWAYS = (*BETWEEN, *DURING)
_SLOW_BYTES_PER_S = 1 << 16
_QEMU_LOCK_BYTES = (100, 101, 201, 203)
"""QEMU's way to say that it reads and writes an image, and lets nobody else write or resize it."""


class Scene(NamedTuple):
    hosts: Installation
    source: str
    target: str


@dataclass(frozen=True)
class Change:
    make: Callable[[Scene], AbstractContextManager[object]]
    occasions: tuple[Occasion, ...] = _WHILE_RUNNING
    definition: Mapping[str, str] = field(default_factory=dict)
    """The replacements in the definition with which the guest boots."""
    finding: str = ""
    """The kind of finding that health must show afterwards."""
    may_rewind: bool = False
    """Whether the next boot gets an older disk."""
    needs_directory: bool = False
    """Whether all hosts must see the images."""


def _typed(script: str, scene: Scene) -> AbstractContextManager[None]:
    scene.hosts.shell(scene.source, f"set -e; cd {IMAGES}; {script}")
    return nullcontext()


def _edit(replacements: Mapping[str, str], scene: Scene) -> AbstractContextManager[None]:
    scene.hosts.define("vm1", edited(scene.hosts.definition, replacements), scene.source)
    return nullcontext()


def _edit_disk(scene: Scene) -> AbstractContextManager[None]:
    _typed("cp -r a b", scene)
    return _edit({DISK: f"{IMAGES}/b/vm1.raw"}, scene)


def _told(command: str, arguments: dict[str, object], scene: Scene) -> AbstractContextManager[None]:
    scene.hosts.tell_qemu(scene.source, command, arguments)
    return nullcontext()


def _plug_disk(scene: Scene) -> AbstractContextManager[None]:
    _typed("truncate -s 1M plugged.raw", scene)
    file = {"driver": "file", "filename": f"{IMAGES}/plugged.raw"}
    _told("blockdev-add", {"driver": "raw", "node-name": "plugged", "file": file}, scene)
    return _told("device_add", {"driver": "virtio-blk-pci", "id": "plugged", "bus": "bay", "drive": "plugged"}, scene)


def _job(command: str, scene: Scene) -> AbstractContextManager[None]:
    _typed("truncate -r disk copy", scene)
    _told("blockdev-add", {"node-name": "copy", "driver": "file", "filename": f"{IMAGES}/copy"}, scene)
    arguments = {"job-id": "j", "device": "disk", "sync": "full", "speed": _SLOW_BYTES_PER_S, "target": "copy"}
    _told(command, arguments, scene)
    assert scene.hosts.tell_qemu(scene.source, "query-block-jobs"), "the job is over already"
    return nullcontext()


@contextmanager
def _other_storage(scene: Scene) -> Iterator[None]:
    """Give the standbys a copy of the images at the same place, as a mount of the wrong export would."""
    _typed("rm -rf ../replica; cp -a . ../replica", scene)
    standbys = others(scene.source)
    for name in standbys:
        scene.hosts.shell(name, f"mount --bind {IMAGES}/../replica {IMAGES}")
    try:
        yield
    finally:
        for name in standbys:
            scene.hosts.shell(name, f"umount --lazy {IMAGES}")


@contextmanager
def _upgraded(choose: Callable[[Scene], list[str]], scene: Scene) -> Iterator[None]:
    for name in choose(scene):
        scene.hosts.upgrade_qemu(name)
    try:
        yield
    finally:
        for name in choose(scene):
            scene.hosts.shell(name, f"rm {WRAPPER}")


@contextmanager
def _copied(disk: str, mac: str, finding: str, scene: Scene) -> Iterator[None]:
    """Add the guest vm2, with a definition that keeps the disk or the MAC address of vm1. It must not start."""
    hosts = scene.hosts
    console = hosts.shared / "vm2.log"
    console.write_text("")
    guest.build_disk(hosts.shared / "images/vm2.raw", address="198.51.100.11")
    text = (
        f"qemu-system-x86_64 -machine pc-q35-7.2 -accel tcg -nodefaults -display none {guest.memory_option(MEMORY_MIB)}"
        f" -drive file={disk},format=raw,if=virtio,cache=none -nic bridge,br=br0,model=virtio-net-pci,mac={mac}"
        " -chardev file,id=console,path=/lab/shared/vm2.log,append=on -serial chardev:console\n"
    )
    hosts.define("vm2", text, scene.target)
    (third,) = set(others(scene.source)) - {scene.target}
    words = f"service add vm2 --unit ha-qemu@vm2.service --prefer {third} --no-wait"
    is_added = hosts.node(third).ctl(*words.split(), check=None).returncode == 0
    try:
        yield
        is_explained = not is_added or wait_until(
            lambda: console.read_text() or finding in hosts.findings(third, "vm2"), 10, 1
        )
        if console.read_text():
            raise Violation("two copies", f"a second guest has started with {disk} and {mac}")
        if not is_explained:
            raise Violation("false ok", f"vm2 does not start, and health does not show {finding}")
    finally:
        if is_added:
            hosts.shell(third, "totemctl service remove vm2", timeout_s=120)
        hosts.shell(third, "totemctl files rm /guests/vm2.qemu")


@contextmanager
def _locked(scene: Scene) -> Iterator[None]:
    """Hold the locks of the guest's QEMU beyond its end, as an NFS server does for a dead host."""
    with (scene.hosts.shared / "images/a/vm1.raw").open("rb") as image:
        for offset in _QEMU_LOCK_BYTES:
            fcntl.fcntl(image, fcntl.F_OFD_SETLK, struct.pack("hhqqi4x", fcntl.F_RDLCK, os.SEEK_SET, offset, 1, 0))
        yield


def _replacing(script: str, *, may_rewind: bool = True) -> Change:
    return Change(partial(_typed, script), _ALWAYS, finding="replaced-image", may_rewind=may_rewind)


def _medium(name: str) -> Callable[[Scene], AbstractContextManager[None]]:
    return partial(_told, "blockdev-change-medium", {"id": "cdrom", "filename": f"{IMAGES}/{name}", "format": "raw"})


def _copying(disk: str, mac: str, finding: str, definition: Mapping[str, str]) -> Change:
    occasions = (Occasion.MOVE, Occasion.SHUTDOWN, Occasion.SAVE, Occasion.COPYING)
    return Change(partial(_copied, disk, mac, finding), occasions, definition, needs_directory=True)


_OTHER_MAC = "52:54:00:00:02:0b"
_ALIAS = {"pc-q35-7.2": "q35"}
_UPGRADE_ALL = partial(_upgraded, lambda _: list(NAMES))
_UPGRADE_TARGET = partial(_upgraded, lambda scene: [scene.target])
_SNAPSHOT = {"device": "disk", "snapshot-file": f"{IMAGES}/vm1.qcow2", "format": "qcow2"}

CHANGES = {
    "nothing": Change(lambda _: nullcontext(), BETWEEN),
    "edit-memory": Change(partial(_edit, {guest.memory_option(MEMORY_MIB): guest.memory_option(32)}), _ALWAYS),
    "edit-disk": Change(_edit_disk, _WHILE_PRESENT, may_rewind=True),
    "edit-typo": Change(partial(_edit, {"-nodefaults": "-nodefaults -device no-such-device"})),
    "replace-by-rename": _replacing("cp a/vm1.raw a/new; mv a/new a/vm1.raw"),
    "replace-symlink": _replacing("cp -r a b; ln -sfn b/vm1.raw disk"),
    # Its size, first MiB and time stay the same.
    "replace-backing": _replacing(
        "head -c 1M base.raw >new; truncate -r base.raw new; touch -r base.raw new; mv new base.raw", may_rewind=False
    ),
    "replace-storage": Change(_other_storage, may_rewind=True, needs_directory=True),
    "grow-disk": Change(partial(_told, "block_resize", {"device": "disk", "size": 48 << 20})),
    "grow-file": Change(partial(_typed, "truncate -s +16M a/vm1.raw"), _ALWAYS),
    "snapshot": Change(partial(_told, "blockdev-snapshot-sync", _SNAPSHOT), finding="diverted"),
    "medium-eject": Change(partial(_told, "eject", {"id": "cdrom", "force": True}), _WHILE_PRESENT),
    "medium-change": Change(_medium("two.iso"), _WHILE_PRESENT),
    "medium-insert": Change(_medium("one.iso"), definition={f",file={IMAGES}/one.iso,format=raw": ""}),
    # QEMU refuses new devices during a migration.
    "plug-device": Change(partial(_told, "device_add", {"driver": "virtio-rng-pci", "bus": "bay"}), BETWEEN),
    "plug-disk": Change(_plug_disk, BETWEEN),
    "job-backup": Change(partial(_job, "blockdev-backup")),
    "job-mirror": Change(partial(_job, "blockdev-mirror")),
    "upgrade-target": Change(_UPGRADE_TARGET, BETWEEN),
    "upgrade-target-q35": Change(_UPGRADE_TARGET, BETWEEN, _ALIAS),
    "upgrade-all-q35": Change(_UPGRADE_ALL, BETWEEN, _ALIAS),
    "upgrade-all-cpu-max": Change(_UPGRADE_ALL, BETWEEN, {"-accel tcg": "-accel tcg -cpu max"}),
    "copy-block-device": _copying(DEVICE, _OTHER_MAC, "shared-disk", {DISK: DEVICE}),
    "copy-unlocked-file": _copying(f"{IMAGES}/a/vm1.raw,file.locking=off", _OTHER_MAC, "shared-disk", {}),
    "copy-mac": _copying(f"{IMAGES}/vm2.raw", MAC, "duplicate-mac", {}),
    "stale-lock": Change(_locked, (Occasion.POWER_CUT,), needs_directory=True),
}
