"""The commands of ha-lvm@.service, which activates a volume group on a shared disk or on DRBD."""

import errno
import re
import sys
import time
from pathlib import Path
from typing import Final

from totemd.errors import OperatorError, printable
from totemd.ha import programs
from totemd.ha.core.model.observation import Observation, present
from totemd.ha.definitions import Unsafe, require_service
from totemd.ha.storage.drbd.layout import backing_disks
from totemd.host.mounts import each_mount
from totemd.host.paths import find_paths

BLOCK: Final = Path("/sys/block")
QUERY_S: Final = 20.0
CHANGE_S: Final = 120.0
STOP_PAUSES_S: Final = (0.0, 0.5, 2.0)
"""udev opens a volume for a moment after its unmount."""

_NAME: Final = re.compile(r"[A-Za-z0-9+_.][A-Za-z0-9+_.-]{0,126}")
_SYSTEM: Final = ("/", "/usr", "/var", "/var/log", "/boot")
_FIELDS: Final = "vg_autoactivation,vg_systemid,vg_shared,vg_missing_pv_count,lv_count"


def active_volumes(group: str) -> dict[str, str]:
    """Map the group's active devices, such as dm-0, to their names. Unlike LVM's tools, this reads no disk."""
    # The names are GROUP-VOLUME, with each "-" in either part doubled.
    own, found = re.compile(re.escape(group.replace("-", "--")) + "-[^-]"), {}
    for device in BLOCK.iterdir():
        try:
            name = (device / "dm/name").read_text(errors="replace").strip()
            if own.match(name) and (device / "dm/uuid").read_bytes().startswith(b"LVM-"):
                found[device.name] = name
        except OSError as error:
            # It is of another kind, or being removed.
            if error.errno not in (errno.ENOENT, errno.ENODEV, errno.EINVAL, errno.EIO):
                raise
    return found


def remains(group: str) -> str:
    """Describe the group's active volumes, or return ""."""
    names = ", ".join(sorted(active_volumes(group).values()))
    return f"the volume group {group} is still active ({names}); lsblk shows what uses it" if names else ""


def look(group: str) -> Observation:
    return present(remains(group))


def _refuse_system_group(group: str) -> None:
    devices = list(active_volumes(group))
    for device in devices:
        devices.extend(holder.name for holder in find_paths(BLOCK / device, "holders/*"))
    uses = [(mount.source, mount.path) for mount in each_mount() if mount.path in _SYSTEM]
    swaps = Path("/proc/swaps").read_text(errors="replace").split("\n")[1:-1]
    uses += [(line.split()[0], "swap") for line in swaps]
    for source, use in uses:
        if Path(source).resolve().name in devices:
            raise Unsafe(f"the volume group {group} holds this host's {use}: use a group of its own on the shared disk")


def _lvm(command: str, group: str, *options: str, timeout_s: float = CHANGE_S) -> programs.Outcome:
    if not _NAME.fullmatch(group):
        raise OperatorError(f"'{printable(group)}' cannot name a volume group")
    # The hints would hide a disk that another host has added.
    done = programs.run(["lvm", command, "--nohints", *options, group], timeout_s)
    if done.status:
        raise OperatorError(f"{command} {group} failed: {'; '.join(map(str.strip, done.errors.splitlines()[-2:]))}")
    return done


def _review_mirroring(group: str) -> bool:
    """Return whether the group lies wholly on DRBD. Raise Unsafe if LVM could write to it past DRBD."""
    backing = backing_disks()
    if not backing:
        return False
    options = "--readonly", "--foreign", "--shared", "--noheadings", "--options=pv_name"
    listing = _lvm("vgs", group, *options, timeout_s=QUERY_S)
    disks = {str(Path(name).resolve()) for name in listing.output.split() if name.startswith("/")}
    mirrored = {disk for disk in disks if disk.startswith("/dev/drbd")}
    if mirrored:
        # On the Primary, LVM finds the same data twice.
        duplicates = re.findall(r"Not using device (/\S+) for PV", listing.errors)
        disks |= backing.intersection(str(Path(name).resolve()) for name in duplicates)
    if exposed := sorted(disks & backing):
        patterns = ", ".join(f'"r|^{disk}$|"' for disk in exposed)
        raise Unsafe(
            f"LVM also finds the volume group {group} on {', '.join(exposed)}, below DRBD: set "
            f"`devices {{ global_filter = [ {patterns} ] }}` in /etc/lvm/lvmlocal.conf, followed by any patterns in use"
        )
    return bool(mirrored) and mirrored == disks


def review(group: str) -> None:
    """Raise OperatorError unless this host may activate the group."""
    _refuse_system_group(group)
    is_mirrored = _review_mirroring(group)
    options = "--readonly", "--foreign", "--shared", "--noheadings", "--binary", "--separator=,", f"--options={_FIELDS}"
    row = _lvm("vgs", group, *options, timeout_s=QUERY_S).output.strip().rpartition("\n")[2].strip().split(",")
    if len(row) != len(_FIELDS.split(",")):
        raise OperatorError(f"vgs does not describe the volume group {group}")
    at_boot, system, is_locked, missing, volumes = row
    if is_locked == "1":
        raise OperatorError(f"the volume group {group} is managed by lvmlockd, which ha-lvm@ does not support")
    if system:
        raise Unsafe(f"only {system} can use the volume group {group}; run there: vgchange --yes --systemid '' {group}")
    if missing != "0":
        # Two hosts could each go on with a different half of a mirror.
        raise OperatorError(f"this host lacks {missing} of the disks of the volume group {group}; see: pvs")
    # A host boots as a Secondary, which cannot read the group.
    if at_boot != "0" and not is_mirrored:
        raise Unsafe(f"every host activates {group} at boot; run on one: vgchange --setautoactivation n {group}")
    if volumes == "0":
        raise OperatorError(f"the volume group {group} has no volume; create one with lvcreate")


def identity(group: str) -> str:
    return _lvm("vgs", group, "--readonly", "--noheadings", "--options=vg_uuid", timeout_s=QUERY_S).output.strip()


def start(group: str) -> None:
    require_service("lvm", group)
    review(group)
    _lvm("vgchange", group, "--activate=y", "--activationmode=complete")
    if not active_volumes(group):
        raise OperatorError(f"LVM has activated no volume of {group}: check volume_list in lvm.conf")


def stop(group: str) -> None:
    _refuse_system_group(group)
    for pause_s in STOP_PAUSES_S:
        if not active_volumes(group):
            return
        time.sleep(pause_s)
        try:
            _lvm("vgchange", group, "--activate=n")
        except OperatorError as error:
            print(error, file=sys.stderr)
        # LVM cannot deactivate a group whose disk is gone. The kernel refuses to remove a device that is in use.
        for name in active_volumes(group).values():
            programs.run(["dmsetup", "remove", name], CHANGE_S)
    if left := remains(group):
        raise OperatorError(left)
