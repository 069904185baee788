"""Identifies a disk, so that its other names, also on other hosts, can be recognized.

A disk has several keys, and one common key suffices. A key that means something only on one host has that host's id.
"""

import fcntl
import hashlib
import os
import re
import socket
import stat
import struct
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.ha.host_files import HOST_ID
from totemd.host.mounts import Mount, device_text, each_mount
from totemd.host.paths import find_paths, path_exists
from totemd.host.resources import read_boot_id

SYS: Final = Path("/sys")
PART: Final = "\n"
"""Separates the key of a disk from the name of a part of it, such as a partition or a logical volume."""

_SHARED_FILE_SYSTEM: Final = re.compile(
    r"nfs4?|cifs|smb3|ceph|gfs2|ocfs2|lustre|gpfs|beegfs|virtiofs|9p|fuse\.(glusterfs|ceph.*|mfs|juicefs|sshfs)"
)
_RBD_FILES: Final = {"pool": "pool", "namespace": "pool_ns", "image": "name"}
_WHOLE_MAPPINGS: Final = ("mpath-", "CRYPT-")
_NO_UUID: Final = "00000000-0000-0000-0000-000000000000"
"""That of each RAID whose metadata the kernel does not read, such as a firmware's."""
_FS_IOC_GETVERSION: Final = 0x80007601 | struct.calcsize("l") << 16
_URL: Final = re.compile(r"(\w+)(?:\+\w+)?://(?:[^/]*@)?([^/?]*)/?([^?]*)(?:\?(?:.*&)?socket=([^&]*))?")
_SHORT_NBD: Final = re.compile(r"nbd:(?:unix:)?(.*?)(?::exportname=(.*))?$")
_DEFAULT_PORT: Final = re.compile(r":(10809|22|24007|2049|0)?$")
_LOCAL_SERVER: Final = re.compile(r"/|localhost\b|127\.|\[?::1\b")
_SERVERS: Final = ("nbd", "nfs", "ssh")


def overlap(first: Iterable[str], second: Iterable[str]) -> bool:
    """Return whether two disks are the same, or one is a part of the other."""
    others = [key + PART for key in second]
    return any(other.startswith(key + PART) or key.startswith(other) for key in first for other in others)


def of_path(path: str) -> tuple[str, ...]:
    """Return the keys of a file or device; none if it is missing, or holds no data. Raises OSError."""
    try:
        found = os.stat(path)
    except FileNotFoundError, NotADirectoryError, ValueError:
        return ()
    if stat.S_ISREG(found.st_mode):
        return tuple(_of_file(os.path.realpath(path), found))
    number = device_text(found.st_rdev)
    if stat.S_ISCHR(found.st_mode):
        return tuple(_of_hardware(SYS / "dev/char" / number))
    if not stat.S_ISBLK(found.st_mode):
        return ()
    device = (SYS / "dev/block" / number).resolve()
    if keys := tuple(_of_device(device)):
        return keys
    # A guest that fails over needs its device under one name on all hosts. The kernel's name may differ.
    return f"device {os.path.normpath(path)}", f"device {_host()} {read_boot_id()} {number} {_read(device / 'diskseq')}"


def _host() -> str:
    return _read(HOST_ID) or socket.gethostname()


def _read(path: Path) -> str:
    # sysfs has several errors for an attribute that a device lacks.
    with suppress(OSError):
        return path.read_text(errors="replace").strip()
    return ""


def _of_file(path: str, found: os.stat_result) -> Iterator[str]:
    """Go by the path too, because a restore may replace the file while its guest is stopped."""
    mount = _mount_of(path)
    if _SHARED_FILE_SYSTEM.fullmatch(mount.kind):
        # The hosts may have different names for the server or the device, or different mount points.
        yield f"shared {path} {found.st_ino}"
        yield f"shared {_remote_path(mount, path)}"
        return
    yield f"file {_host()} {path}"
    # A file system can pass to another host. But the root file systems of cloned hosts only look the same.
    place = _host() if found.st_dev == os.stat("/").st_dev else ""
    with suppress(OSError), open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
        generation = fcntl.ioctl(file, _FS_IOC_GETVERSION, bytes(8)).hex()
        yield f"inode {place} {os.fstatvfs(file.fileno()).f_fsid} {found.st_ino} {generation}"


def _mount_of(path: str) -> Mount:
    above = [mount for mount in each_mount() if f"{path}/".startswith(f"{mount.path.rstrip('/')}/")]
    if not above:
        raise OSError(f"the table of mounts has no entry for {path}")
    return max(reversed(above), key=lambda mount: len(mount.path))


def _remote_path(mount: Mount, path: str) -> str:
    source = mount.source
    if mount.kind.startswith("nfs") and (address := re.search(r"\baddr=([^,]+)", mount.super_options)):
        source = f"{address[1]}:/{source.partition(':/')[2]}"
    elif mount.disk:
        source = next(_of_device((SYS / "dev/block" / mount.disk).resolve()), source)
    return os.path.normpath(f"{source}/{mount.root}/{os.path.relpath(path, mount.path)}")


def _of_device(device: Path) -> Iterator[str]:
    if number := _read(device / "partition"):
        yield from (f"{key}{PART}{number}" for key in _of_device(device.parent))
    elif backing := _read(device / "loop/backing_file"):
        offset = _read(device / "loop/offset")
        yield from (key if offset == "0" else f"{key}{PART}at {offset}" for key in _of_backing(backing))
    elif device.name.startswith("drbd"):
        yield device.name
    elif device.name.startswith("rbd"):
        image = SYS / "bus/rbd/devices" / device.name.removeprefix("rbd")
        yield from of_network({"driver": "rbd", **{key: _read(image / file) for key, file in _RBD_FILES.items()}})
    elif uuid := _read(device / "dm/uuid") or _read(device / "md/uuid").replace(_NO_UUID, ""):
        yield f"uuid {uuid}"
        yield from _of_mapping(device, uuid)
    else:
        yield from _of_hardware(device)


def _of_mapping(device: Path, uuid: str) -> Iterator[str]:
    part = f"{PART}{uuid}"
    if uuid.startswith(_WHOLE_MAPPINGS):
        part = ""
    elif partition := re.match(r"part(\d+)-", uuid):
        part = f"{PART}{partition[1]}"
    below = {key for slave in find_paths(device, "slaves/*") for key in _of_device(slave.resolve())}
    return (key + part for key in sorted(below))


def _of_backing(path: str) -> tuple[str, ...]:
    device = SYS / "class/block" / os.path.basename(path)
    if path.startswith("/dev/") and path_exists(device):
        return tuple(_of_device(device.resolve()))
    # The file may be in another mount namespace.
    return of_path(path) or (f"loop {path}",)


def _of_hardware(device: Path) -> Iterator[str]:
    if wwid := _read(device / "wwid") or _read(device / "device/wwid"):
        yield f"wwid {' '.join(wwid.split())}"
    elif serial := _read(device / "serial"):
        yield f"serial {serial}"


def of_url(url: str) -> tuple[str, ...]:
    """Return the keys of a network disk that QEMU names by a URL."""
    if url.startswith("rbd:"):
        return _network_key("rbd", "", re.split("[:@]", url)[1])
    if parts := _URL.match(url):
        driver, server, resource, local_socket = parts.groups()
        if driver in ("iscsi", "iser"):
            return _network_key("iscsi", "", resource)
        if driver == "gluster":
            return _network_key(driver, "", resource)
        return _network_key(driver, local_socket or server, resource) if driver in _SERVERS else ()
    if parts := _SHORT_NBD.match(url):
        return _network_key("nbd", parts[1], parts[2] or "")
    return ()


def of_network(given: Mapping[str, object]) -> tuple[str, ...]:
    """Return the keys of a network disk that is named by its driver's options, such as "server.host"."""

    def joined(*keys: str) -> str:
        return "/".join(str(given[key]).strip("/") for key in keys if given.get(key) not in (None, ""))

    driver = given.get("driver")
    if driver == "rbd":
        return _network_key("rbd", "", joined("pool", "namespace", "image"))
    if driver in ("iscsi", "iser"):
        return _network_key("iscsi", "", f"{joined('target')}/{joined('lun') or 0}")
    if driver == "gluster":
        return _network_key("gluster", "", joined("volume", "path"))
    if driver in _SERVERS:
        server = given.get("server.path") or f"{joined('server.host', 'host')}:{joined('server.port', 'port')}"
        return _network_key(str(driver), str(server), joined("export", "path"))
    return ()


def _network_key(driver: str, server: str, resource: str) -> tuple[str]:
    """`server` is empty if several servers offer the same disk."""
    place = _host() if _LOCAL_SERVER.match(server) else ""
    server = re.sub(r"[][]", "", _DEFAULT_PORT.sub("", server)).lower()
    # The name of an export may be all that protects it.
    digest = hashlib.sha256(f"{place} {server} {resource}".encode(errors="replace"))
    return (f"{driver} {digest.hexdigest()[:32]}",)
