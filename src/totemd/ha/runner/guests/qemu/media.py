"""The CDs that were ejected, inserted or changed since a guest's boot, and the options that reproduce them."""

import os
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from enum import StrEnum
from typing import Any, Final

from totemd.ha.runner.guests.qemu import drives, options
from totemd.ha.runner.guests.qemu.options import Option
from totemd.ha.runner.guests.qemu.process import Qemu
from totemd.record import record

_CD_DEVICES: Final = ("ide-cd", "scsi-cd")
_DEFAULT_DRIVE: Final = re.compile(r"ide\d-cd0")
_KEPT_KEYS: Final = rf"{options.DEVICE_KEYS}|media"


class Origin(StrEnum):
    """What defines a CD drive."""

    DRIVE = "drive"
    """An option -drive, or one of its short forms."""
    DEVICE = "device"
    """An option -device, with a -blockdev or without a medium."""
    DEFAULT = "default"
    """QEMU adds it, unless it gets -nodefaults."""


@record
class Change:
    """What a CD drive has in place of the medium in the definition. `image` is empty if it has none."""

    origin: Origin
    number: int
    """Counts the options of that origin."""
    device: str
    """As in `Drive`."""
    image: str = ""
    format: str = ""

    @property
    def node(self) -> str:
        """The name of the -blockdev that a new QEMU gets for it."""
        return f"totemd-cd{self.number}"


def _is_drive(option: Option) -> bool:
    return not option.name or option.name == "drive" or option.name in options.SHORT_DRIVES


def _cd_devices(given: Sequence[Option]) -> list[int]:
    """Return the places of the CD drives that have no -drive, in the order in which QEMU creates them."""
    ids = {options.properties(option.value or "").get("id") for option in given if option.name == "drive"}
    places = []
    for place, option in enumerate(given):
        device = options.properties(option.value or "", "driver") if option.name == "device" else {}
        if device.get("driver") in _CD_DEVICES and device.get("drive", "") not in ids:
            places.append(place)
    return sorted(places, key=lambda place: (given[place].value or "").startswith("{"))


def _is_cd_drive(qemu: Qemu, block: Mapping[str, Any]) -> bool:
    if not (block["removable"] and block.get("qdev")):
        return False
    path = os.path.join("/machine/peripheral", block["qdev"])
    return qemu.ask("qom-get", {"path": path, "property": "type"}) in _CD_DEVICES


def _change(origin: Origin, number: int, block: Mapping[str, Any]) -> Iterator[Change]:
    """Yield nothing for a medium that is more than a file and its format."""
    medium = block.get("inserted")
    if medium is None:
        yield Change(origin, number, block["qdev"])
        return
    name = medium["file"]
    if medium["ro"] and not (drives.is_url(name) or name.startswith("/dev/")):
        image_format = "raw" if medium["drv"] == "file" else medium["drv"]
        yield Change(origin, number, block["qdev"], drives.parse(block).images[0], image_format)


def read(qemu: Qemu, command: Sequence[str], first: Sequence[drives.Drive], known: Collection[Change]) -> list[Change]:
    """Return the changes. This QEMU began with the drives `first`, which had the changes `known`. Raises OSError."""
    given = list(options.split(command[1:]))
    blocks = qemu.ask("query-block")
    first_images = {drive.device: drive.images for drive in first}
    changed = {(change.origin, change.number) for change in known}
    changes: list[Change] = []

    drive_count = sum(map(_is_drive, given))
    for number, block in enumerate(block for block in blocks if block["device"]):
        if number >= drive_count and not _DEFAULT_DRIVE.fullmatch(block["device"]):
            continue
        origin = Origin.DRIVE if number < drive_count else Origin.DEFAULT
        images = drives.parse(block).images if "inserted" in block else None
        is_changed = (origin, number) in changed or images != first_images.get(block.get("qdev"))
        if is_changed and _is_cd_drive(qemu, block):
            changes += _change(origin, number, block)

    unnamed = [block for block in blocks if not block["device"] and _is_cd_drive(qemu, block)]
    # The lists differ after a hot-plug, which rules out a move anyway.
    for number, (place, block) in enumerate(zip(_cd_devices(given), unnamed, strict=False)):
        node = options.properties(given[place].value or "", "driver").get("drive")
        if (Origin.DEVICE, number) in changed or block.get("inserted", {}).get("node-name") != node:
            changes += _change(Origin.DEVICE, number, block)
    return changes


def with_changes(command: Sequence[str], changes: Collection[Change]) -> tuple[str, ...]:
    """Return the command with the present media."""
    given = list(options.split(command[1:]))
    places = {
        Origin.DRIVE: [place for place, option in enumerate(given) if _is_drive(option)],
        Origin.DEVICE: _cd_devices(given),
    }
    added = []
    replaced_nodes = []
    for change in changes:
        if change.origin is Origin.DEFAULT:
            added.append(_drive(options.SHORT_DRIVES["cdrom"], change))
            continue
        # After a live snapshot, the definition is an edited one. The comparison of the images then objects.
        if change.number >= len(places[change.origin]):
            continue
        place = places[change.origin][change.number]
        option = given[place]
        value = option.value or ""
        if change.origin is Origin.DRIVE:
            given[place] = _drive(options.SHORT_DRIVES.get(option.name, value), change)
            continue
        replaced_nodes.append(options.properties(value, "driver").get("drive", ""))
        given[place] = Option(option.word, options.with_property(value, "drive", change.image and change.node))
        if change.image:
            added.append(_blockdev(change))
    kept = _without_nodes([*given, *added], replaced_nodes)
    return (command[0], *(word for option in kept for word in (option.word, option.value) if word is not None))


def _drive(value: str, change: Change) -> Option:
    medium = f",file={options.escaped(change.image)},format={change.format}" if change.image else ""
    return Option("-drive", options.with_backend(f"readonly=on{medium}", value, _KEPT_KEYS))


def _blockdev(change: Change) -> Option:
    file = f"file.driver=file,file.filename={options.escaped(change.image)}"
    return Option("-blockdev", f"driver={change.format},node-name={change.node},read-only=on,{file}")


def _without_nodes(given: list[Option], names: list[str]) -> list[Option]:
    """Leave out these -blockdev and those below them, unless they have another user. Their images may be gone."""
    while names:
        name = names.pop()
        users = [option for option in given if name in _references(option)]
        for option in () if users else tuple(given):
            if option.name == "blockdev" and options.properties(option.value or "", "driver").get("node-name") == name:
                given.remove(option)
                names += _references(option)
    return given


def _references(option: Option) -> list[str]:
    if option.name not in ("blockdev", "device"):
        return []
    given = options.properties(option.value or "", "driver")
    return [given[key] for key in ("drive", "file", "backing") if isinstance(given.get(key), str)]
