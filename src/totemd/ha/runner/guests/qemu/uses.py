"""The disks and MAC addresses that a guest cannot have in common with another one."""

import json
import os
import re
import struct
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from enum import StrEnum
from typing import Any, Final

from totemd.ha.runner.guests.qemu import disk_keys, options
from totemd.ha.runner.guests.qemu.drives import is_url
from totemd.ha.runner.guests.qemu.process import Qemu
from totemd.ha.runner.guests.qemu.settings import Settings
from totemd.record import record, replace

CHAIN_MAX: Final = 16

_PRIVATE_NETWORKS: Final = {"user", "passt", "none"}
"""The guest's MAC address does not leave these."""
_DEFAULT_MACS: Final = tuple(f"52:54:00:12:34:{last:02x}" for last in range(0x56, 0xFF))
_SHORT_DISKS: Final = ("hda", "hdb", "hdc", "hdd", "fda", "fdb", "pflash", "sd", "mtdblock")
_QCOW2_HEADER: Final = struct.Struct(">4s4xQI")


class Manner(StrEnum):
    """How a guest uses something. The values are stored."""

    WRITES = "writes"
    SHARES = "shares"
    """It writes, and its device has share-rw=on."""
    BUILDS_ON = "builds-on"
    """A backing file, which nobody may write."""
    MAC = "mac"


@record
class Use:
    """A disk or a MAC address of a guest."""

    manner: Manner
    name: str
    """A path, a URL or an address. After `identified` it has no password."""
    keys: tuple[str, ...] = ()
    """See `disk_keys`."""
    is_open: bool = True
    """False if the guest has had it since its last boot, but no longer does."""

    def clashes_with(self, other: Use) -> bool:
        if self.manner is other.manner and self.manner in (Manner.SHARES, Manner.BUILDS_ON):
            return False
        return disk_keys.overlap(self.keys, other.keys)

    def includes(self, other: Use) -> bool:
        """Return whether a guest that has this use gains nothing by the other one."""
        return self.manner in (other.manner, Manner.WRITES) and not set(self.keys).isdisjoint(other.keys)


def identified(uses: Iterable[Use]) -> tuple[Use, ...]:
    """Add the keys, and leave out what has none. Asks the file systems, and raises OSError."""
    found = []
    for use in uses:
        if use.manner is Manner.MAC:
            found.append(replace(use, keys=(f"mac {use.name}",)))
        elif not is_url(use.name):
            path = os.path.normpath(os.path.join("/", use.name))
            found.append(replace(use, name=path, keys=disk_keys.of_path(path)))
        elif keys := _network_keys(use.name):
            found.append(replace(use, name=f"on {keys[0].partition(' ')[0]}", keys=keys))
    return tuple(dict.fromkeys(use for use in found if use.keys))


def _network_keys(name: str) -> tuple[str, ...]:
    if not name.startswith("json:"):
        return disk_keys.of_url(name)
    given = _lowest(options.properties(name.removeprefix("json:")))
    return disk_keys.of_network(given) or disk_keys.of_url(str(given.get("filename", "")))


def _lowest(given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options of the node at the bottom of a disk's formats and filters, with dotted keys."""
    flat = dict(_flattened(given))
    while below := {key.removeprefix("file."): value for key, value in flat.items() if key.startswith("file.")}:
        flat = below
    return flat


def _flattened(given: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for key, value in given.items():
        if isinstance(value, dict):
            yield from _flattened(value, f"{prefix}{key}.")
        else:
            yield prefix + key, value


# What a QEMU has


def opened(qemu: Qemu) -> tuple[Use, ...]:
    """Return what a paused or running QEMU has, without keys. Raises OSError."""
    drives = qemu.drives()
    sharing = qemu.sharing_drives()
    written = {_plain(name) for name in qemu.writable_images()}
    shared = {_plain(drive.images[0]) for drive in drives if drive.device in sharing}
    backing = {_plain(image) for drive in drives for image in drive.images[1:]}
    return (
        *(Use(Manner.SHARES if name in shared else Manner.WRITES, name) for name in sorted(written)),
        *(Use(Manner.BUILDS_ON, name) for name in sorted(backing - written)),
        *(Use(Manner.MAC, address) for address in _connected_macs(qemu.networks())),
    )


def _plain(name: str) -> str:
    """Give all nodes of one image the same name."""
    if name.startswith("json:"):
        given = _lowest(options.properties(name.removeprefix("json:")))
        name = str(given.get("filename") or "") or f"json:{json.dumps(given, sort_keys=True)}"
    return name if is_url(name) else os.path.normpath(os.path.join("/", name))


def _connected_macs(listing: str) -> Iterator[str]:
    # A NIC or a hub begins a line, and what is connected to it is indented.
    for network in re.split(r"\n(?=\S)", listing):
        kinds = set(re.findall(r"index=\d+,type=([\w-]+)", network))
        if kinds - _PRIVATE_NETWORKS - {"nic", "hubport"}:
            yield from re.findall(r"type=nic,.*?macaddr=([0-9a-f:]{17})", network)


# What a definition shows


def foreseen(wanted: Settings) -> tuple[Use, ...]:
    """Return what a definition names, with keys. In doubt it says less than QEMU would. Raises OSError."""
    return identified(named(wanted))


def named(wanted: Settings) -> tuple[Use, ...]:
    """Like `foreseen`, but without keys."""
    given = list(options.split(wanted.command[1:]))
    return *_named_disks(given), *(Use(Manner.MAC, address) for address in _named_macs(given))


def _named_disks(given: list[options.Option]) -> Iterator[Use]:
    is_temporary = any(option.name == "snapshot" for option in given)
    may_share = any("share-rw" in (option.value or "") for option in given)
    for drive in _drives(given):
        image = _image(drive)
        if not image or drive.get("media") == "cdrom":
            continue
        if options.is_on(drive.get("snapshot", is_temporary)):
            yield Use(Manner.BUILDS_ON, image)
        elif any(options.is_on(value) for key, value in _flattened(drive) if re.search("read-?only$", key)):
            continue
        else:
            yield Use(Manner.SHARES if may_share else Manner.WRITES, image)
        is_overridden = any(key.startswith("backing") for key in drive)
        if "qcow2" in (drive.get("format"), drive.get("driver")) and not is_overridden:
            yield from (Use(Manner.BUILDS_ON, path) for path in _backing_files(image))


def _drives(given: list[options.Option]) -> Iterator[dict[str, Any]]:
    for option in given:
        if option.name in _SHORT_DISKS:
            yield {"file": option.value}
        elif option.name == "drive":
            yield options.properties(option.value or "")
        elif option.name == "blockdev":
            node = options.properties(option.value or "", "driver")
            # It would be the name of another node. And -snapshot does not apply.
            if not isinstance(node.get("file"), str):
                yield {**node, "snapshot": False}


def _image(drive: Mapping[str, Any]) -> str:
    if isinstance(drive.get("file"), str):
        return drive["file"] and _plain(drive["file"])
    return _plain(f"json:{json.dumps(drive)}")


def _backing_files(image: str) -> Iterator[str]:
    with suppress(OSError, OverflowError, ValueError, struct.error):
        for _ in range(CHAIN_MAX):
            if not os.path.isfile(image):
                return
            with open(image, "rb") as file:
                magic, offset, size = _QCOW2_HEADER.unpack(file.read(_QCOW2_HEADER.size))
                if magic != b"QFI\xfb" or not offset:
                    return
                name = os.pread(file.fileno(), min(size, 1023), offset).decode()
            if not name.isprintable():
                return
            image = name if is_url(name) else os.path.join(os.path.dirname(image), name)
            yield image


def _named_macs(given: list[options.Option]) -> Iterator[str]:
    def all_of(name: str, first_key: str) -> list[dict[str, Any]]:
        return [options.properties(option.value or "", first_key) for option in given if option.name == name]

    kinds = {str(network.get("id")): network.get("type") for network in all_of("netdev", "type")}
    nics = [(nic.get("mac"), nic.get("type", "user")) for nic in all_of("nic", "type") if nic.get("type") != "none"]
    for device in all_of("device", "driver"):
        if "netdev" in device:
            nics.append((device.get("mac"), kinds.get(str(device["netdev"]), "none")))
    defaults = iter(_DEFAULT_MACS)
    for address, kind in nics:
        chosen = str(address or next(defaults, "")).lower().replace("-", ":")
        if kind not in (*_PRIVATE_NETWORKS, "hubport"):
            yield chosen
