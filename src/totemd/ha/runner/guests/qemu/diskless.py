"""Turns a definition into the command line of a receiver, and the steps that complete it on the guest's next owner.

A receiver has the guest's devices, but a placeholder of the same size for each image, and no file on the service's own
mounts. Unlike a trial it will run the guest, so nothing may be left out for good.
"""

import json
import os
import re
import zlib
from pathlib import Path
from typing import Any, Final

from totemd.errors import OperatorError
from totemd.ha.runner.guests.qemu import options
from totemd.ha.runner.guests.qemu.options import Option
from totemd.ha.runner.guests.qemu.process import Qemu
from totemd.ha.runner.guests.qemu.settings import Settings
from totemd.ha.runner.guests.qemu.trial import Provided
from totemd.record import record, replace

PLACEHOLDER: Final = "null-co"
OWN_FILES: Final = "files"
"""The subdirectory of a receiver that stands in for the unit's runtime directory."""
DRIVE_BYTES_MAX: Final = 980
"""QEMU's monitor silently cuts an argument off after 1023 bytes."""

_PLACEHOLDER_KEYS: Final = rf"{options.DEVICE_KEYS}|media|cache(\..*)?"
_IMAGE_KEYS: Final = f"(?!({options.DEVICE_KEYS})$).*"
_TEXTS: Final = ("append", "name")
"""Options whose values name nothing on the host."""
_CHARDEV_KEYS: Final = {"backend", "id", "path", "append", "logfile", "logappend"}
_SOCKET_KEYS: Final = {"host", "port", "server", "wait", "nowait", "telnet"}

_TEMPORARY: Final = "writes to a temporary image on this node"
_CONFINED: Final = "keeps QEMU from opening the disks after its start"
_UNSUPPORTED: Final = {
    "snapshot": _TEMPORARY,
    "runas": _CONFINED,
    "chroot": _CONFINED,
    "readconfig": "may define disks; write its options into the definition",
}


class Immovable(OperatorError):
    """The text completes "the guest cannot move live, because"."""


class Unforeseen(Immovable):
    """Neither the dry run nor health looks for this obstacle, so it must not lead to a cold boot (MIG-4)."""


@record
class Slot:
    """A drive of a QEMU process."""

    name: str
    """The id of its -drive; empty with -blockdev."""
    device: str
    """The device's path in QEMU's object model; empty if no device has the drive."""
    node: str = ""
    """The name of the top block node; empty without a medium."""
    size: int = 0
    is_read_only: bool = False
    geometry: tuple[int, ...] = ()
    """An IDE disk's heads and sectors, which QEMU may have guessed from the partition table."""

    @property
    def placeholder(self) -> str:
        """The options of a block node that stands in for the medium."""
        return (
            f"driver={PLACEHOLDER},size={self.size:d},read-zeroes=on,read-only={'on' if self.is_read_only else 'off'}"
        )


@record
class Layout:
    """What a receiver must know about the source. The slots of -drive come in the order of the command line."""

    slots: tuple[Slot, ...] = ()


@record
class Medium:
    """How to fill a slot: with these options of -drive, or else with the -blockdev that the slot names."""

    slot: Slot
    drive: str = ""


@record
class Chardev:
    """A character device that writes to /dev/null until it gets `backend`, the JSON for chardev-change."""

    ident: str
    backend: str


@record
class Plan:
    """How to launch a receiver in `directory`, and what to add before it runs the guest."""

    directory: str
    runtime_directory: str
    command: tuple[str, ...]
    blockdevs: tuple[str, ...]
    media: tuple[Medium, ...]
    chardevs: tuple[Chardev, ...]
    scripts: tuple[tuple[str, ...], ...]


def describe(qemu: Qemu) -> Layout:
    """Return the drives of a guest or a receiver. Raises OSError."""
    return Layout(tuple(_slot(qemu, block) for block in qemu.ask("query-block")))


def _slot(qemu: Qemu, block: dict[str, Any]) -> Slot:
    device = block.get("qdev", "")
    if device:
        device = os.path.join("/machine/peripheral", device)
    medium = block.get("inserted")
    if not medium:
        return Slot(block["device"], device)
    geometry: tuple[int, ...] = ()
    if device and qemu.ask("qom-get", {"path": device, "property": "type"}) == "ide-hd":
        geometry = tuple(qemu.ask("qom-get", {"path": device, "property": key}) for key in ("heads", "secs"))
    return Slot(block["device"], device, medium["node-name"], medium["image"]["virtual-size"], medium["ro"], geometry)


def obstacle(wanted: Settings, provided: Provided, layout: Layout | None = None) -> str:
    """Return why a definition cannot move live, or "". Without a layout, the drives are taken to match it."""
    try:
        _Planner(wanted, provided, layout).arguments()
    except Immovable as cause:
        return str(cause)
    return ""


def plan(wanted: Settings, provided: Provided, layout: Layout, directory: Path, runtime_directory: Path) -> Plan:
    """Plan a receiver for a guest whose unit has `runtime_directory`. Raises Immovable."""
    planner = _Planner(wanted, provided, layout)
    runtime_path = re.compile(f"(/var)?{re.escape(str(runtime_directory))}/")
    arguments = [runtime_path.sub(lambda _: f"{directory / OWN_FILES}/", word) for word in planner.arguments()]
    return Plan(
        str(directory),
        str(runtime_directory),
        (wanted.command[0], *arguments),
        tuple(planner.blockdevs),
        tuple(planner.media),
        tuple(planner.chardevs),
        tuple(planner.scripts),
    )


def _path_below(directories: tuple[str, ...], value: str) -> str:
    """Return the first path in an option's value that is in one of the directories, or ""."""
    for path in re.findall(rf'(?:^|[=:",])(/{options.VALUE})', value):
        if f"{os.path.normpath(path)}/".replace(",,", ",").startswith(directories):
            return str(path)
    return ""


def _fault(name: str, value: str) -> str:
    """Return why no receiver can have this option, or ""."""
    given = options.properties(value, "driver")
    if name == "drive" and options.is_on(given.get("snapshot")):
        return _TEMPORARY
    if name == "run-with" and ("user" in given or "chroot" in given):
        return _CONFINED
    if name == "set" and value.startswith(("drive.", "chardev.")):
        return "changes another option; write the property there"
    is_scsi_of_host = name == "device" and given.get("driver") in ("scsi-block", "scsi-generic")
    is_vhost = name in ("netdev", "nic") and re.search("vhost-(user|vdpa)", value)
    is_client = name in options.CHARACTER_DEVICES and options.PEER.search(value) and not options.SERVER.search(value)
    if options.is_exclusive(name, value) or is_scsi_of_host or is_vhost or (is_client and name != "gdb"):
        return "connects it to a device or a program of its host"
    is_memory_shared = name == "object" and "mem-path" in given and options.is_on(given.get("share"))
    if is_memory_shared and not str(given["mem-path"]).startswith(("/dev/hugepages", "/dev/shm")):
        return "keeps memory in a file that the copy could overwrite"
    return _UNSUPPORTED.get(name, "")


def _backend(given: dict[str, Any]) -> dict[str, object] | None:
    """Translate the properties of -chardev for chardev-change. Return None if one would be lost."""
    kind = given.get("backend")
    if "id" not in given or not set(given) <= _CHARDEV_KEYS | _SOCKET_KEYS:
        return None
    data: dict[str, object] = {}
    if "logfile" in given:
        data = {"logfile": given["logfile"], "logappend": True}
    if kind == "file":
        data |= {"out": given.get("path"), "append": True}
    elif kind == "socket":
        address = {"type": "inet", "data": {"host": given.get("host"), "port": given.get("port")}}
        if "path" in given:
            address = {"type": "unix", "data": {"path": given["path"]}}
        data |= {"addr": address, "server": True, "wait": False, "telnet": options.is_on(given.get("telnet"))}
    elif kind not in ("null", "pty") or "path" in given:
        return None
    return {"type": kind, "data": data}


def _as_defined(slot: Slot, wanted: Settings) -> Slot:
    """Give a CD that was inserted through the monitor the name of its node in the receiver."""
    for change in wanted.hardware.media:
        if slot.node and not slot.name and slot.device == os.path.join("/machine/peripheral", change.device):
            return replace(slot, node=change.node)
    return slot


class _Planner:
    """Rewrites the options once, and collects what it has postponed."""

    def __init__(self, wanted: Settings, provided: Provided, layout: Layout | None) -> None:
        self._wanted = wanted
        self._provided = provided
        self._has_layout = layout is not None
        self._slots_left = [_as_defined(slot, wanted) for slot in layout.slots] if layout else []
        self._shared = provided.mounts
        if wanted.state_directory:
            self._shared += (f"{os.path.normpath(wanted.state_directory)}/",)
        self.blockdevs: list[str] = []
        self.media: list[Medium] = []
        self.chardevs: list[Chardev] = []
        self.scripts: list[tuple[str, ...]] = []

    def arguments(self) -> list[str]:
        words = []
        for option in options.split(self._wanted.command[1:]):
            if fault := _fault(option.name, option.value or ""):
                raise Immovable(f"its option {option.word} {fault}")
            rewritten = self._rewrite(option)
            if option.name not in _TEXTS:
                self._check_independence(option.word, ",".join(rewritten))
            words += rewritten
        for slot in self._slots_left:
            if slot.node:
                raise Immovable(f"its definition has no -drive or -blockdev for {slot.name or slot.node}")
        return words

    def _check_independence(self, word: str, value: str) -> None:
        if path := _path_below(self._provided.mounts, value):
            raise Immovable(
                f"its option {word} needs {path} before the target can mount it; use a path that each node always has"
            )
        # The source would delete the receiver's socket as it ends.
        is_socket = "unix:" in value or options.SERVER.search(value)
        if is_socket and (path := _path_below(self._shared, re.sub(f"logfile={options.VALUE}", "", value))):
            raise Immovable(f"its socket {path} is on the shared storage; use a path in /run")
        for address in self._provided.addresses:
            if re.search(rf"(?<![\w.]){re.escape(address)}(?![\w.])", value):
                raise Immovable(f"its option {word} needs the service's address {address} before the target has it")

    def _rewrite(self, option: Option) -> list[str]:
        if not option.name:
            return self._rewrite(Option("-hda", option.word))
        value = option.value
        if value is None:
            return [option.word]
        if option.name in options.SHORT_DRIVES:
            return ["-drive", self._drive(f"{options.SHORT_DRIVES[option.name]},file={options.escaped(value)}")]
        if option.name == "blockdev":
            return self._blockdev(value)
        if option.name in options.CHARACTER_DEVICES and value.startswith("file:"):
            # The device of -debugcon looks for that id.
            ident = "debugcon" if option.name == "debugcon" else f"{option.name}-{zlib.crc32(value.encode()):x}"
            chardev = self._chardev(f"file,id={ident},path={options.escaped(value.removeprefix('file:'))}")
            return ["-chardev", chardev, option.word, f"chardev:{ident}"]
        if option.name == "drive":
            value = self._drive(value)
        elif option.name == "chardev":
            value = self._chardev(value)
        elif option.name in ("netdev", "nic", "net") and options.is_scripted_tap(value):
            value = self._tap(value)
        if option.name in options.CHARACTER_DEVICES and options.SERVER.search(value):
            value += ",wait=off"
        return [option.word, value]

    def _drive(self, value: str) -> str:
        given = options.properties(value)
        has_image = given.get("file") or "driver" in given or any(key.startswith("file.") for key in given)
        slot = Slot("", "")
        if self._has_layout:
            slot = next((candidate for candidate in self._slots_left if candidate.name), slot)
            is_same_drive = slot.name and given.get("id", slot.name) == slot.name
            if not is_same_drive or bool(has_image) != bool(slot.node):
                raise Immovable("its drives or media have changed since its start")
            if has_image and not slot.device:
                raise Immovable(f"no device has the property drive={slot.name}")
            self._slots_left.remove(slot)
        if not has_image:
            return value
        self.media.append(Medium(slot, _short_enough(options.with_backend("if=none", value, _IMAGE_KEYS))))
        return options.with_backend(slot.placeholder, value, _PLACEHOLDER_KEYS)

    def _blockdev(self, value: str) -> list[str]:
        self.blockdevs.append(value if value.startswith("{") else _short_enough(value))
        name = options.properties(value, "driver").get("node-name")
        users = [slot for slot in self._slots_left if slot.node == name and not slot.name]
        for slot in users:
            self._slots_left.remove(slot)
            self.media.append(Medium(slot))
        if not users:
            return []
        return ["-blockdev", f"{users[0].placeholder},node-name={name}"]

    def _chardev(self, value: str) -> str:
        given = options.properties(value, "backend")
        if _path_below(self._provided.mounts, value) and (backend := _backend(given)):
            self.chardevs.append(Chardev(given["id"], json.dumps(backend)))
            return options.with_backend(f"file,path={os.devnull}", value, "id")
        # The source may be writing to the same files.
        if given.get("backend") == "file":
            value += ",append=on"
        if "logfile" in given:
            value += ",logappend=on"
        return value

    def _tap(self, value: str) -> str:
        """Postpone a script, which could draw the guest's traffic here. QEMU's default one only joins a bridge."""
        given = options.properties(value, "type")
        if given.get("script", "no") in ("no", ""):
            return value
        interface = given.get("ifname") or f"tap{self._wanted.digest[:9]}{len(self.scripts)}"
        self.scripts.append((given["script"], interface))
        return options.with_backend(f"tap,ifname={interface},script=", value, "(?!(tap|type|ifname|script)$).*")


def _short_enough(value: str) -> str:
    if len(value.encode()) > DRIVE_BYTES_MAX:
        raise Immovable(f"the options of a disk have over {DRIVE_BYTES_MAX} bytes; write them as -blockdev with JSON")
    return value
