"""Launches a receiver, gives it the guest's images and files, and takes them away again.

Each device is switched from one block node to another by its property `drive`. No extra layer remains, so the block
graph is that of an ordinary start. Only the human monitor's drive_add understands all that -drive does.
The functions raise OSError.
"""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

from totemd.errors import OperatorError
from totemd.ha.runner.guests.qemu import options, trial
from totemd.ha.runner.guests.qemu.diskless import OWN_FILES, PLACEHOLDER, Immovable, Plan, Slot, describe
from totemd.ha.runner.guests.qemu.drives import UNATTACHED
from totemd.ha.runner.guests.qemu.process import Qemu, QemuError
from totemd.ha.runner.guests.qemu.settings import Settings
from totemd.host.paths import find_paths
from totemd.record import replace

SCRIPT_S: Final = 60.0

_CARRIER: Final = "totemd-carrier"
"""The id of a drive that holds a new node until a device has it."""
_NO_OUTPUT: Final = {"type": "file", "data": {"out": os.devnull}}


def launch(plan: Plan) -> Qemu:
    """Start a receiver as a child of this process, with the same output. Raises Immovable too."""
    directory = Path(plan.directory)
    (directory / OWN_FILES).mkdir(0o700, exist_ok=True)
    with ExitStack() as undo:
        qemu = Qemu.launch(directory, plan.command, incoming=True)
        undo.callback(qemu.close)
        undo.callback(qemu.end)
        try:
            verify(qemu, plan)
        except QemuError:
            undo.close()
            _raise_complaint(plan)
            raise
        undo.pop_all()
    return qemu


def _raise_complaint(plan: Plan) -> None:
    """Repeat a failed launch to read its messages, which have gone to the journal. Raises Immovable."""
    try:
        trial.build_machine(Path(plan.directory), plan.command, (), Settings(plan.command))
    except OperatorError as complaint:
        raise Immovable(str(complaint)) from None


def verify(qemu: Qemu, plan: Plan) -> None:
    """Raise Immovable unless a new receiver has no image open, and can become the same machine as the source."""
    if has_images(qemu):
        raise Immovable("it has a disk that neither -drive nor -blockdev defines")
    slots = {slot.device: slot for slot in describe(qemu).slots}
    for medium in _located(qemu, plan).media:
        source = medium.slot
        if source.device not in slots or slots[source.device].name != source.name:
            raise Immovable(f"the target's QEMU gives the drive {source.name or source.node} to another device")
        if slots[source.device].geometry != source.geometry:
            raise Immovable(
                f"QEMU has guessed the geometry of {source.name or source.node} from its partition table; "
                "define it with -device ide-hd and the properties cyls, heads and secs"
            )
    for chardev in plan.chardevs:
        try:
            qemu.ask("chardev-change", {"id": chardev.ident, "backend": _NO_OUTPUT})
        except QemuError:
            raise Immovable(
                f"its character device {chardev.ident} needs a file before the target can mount it; "
                "use a path that each node always has"
            ) from None


def _located(qemu: Qemu, plan: Plan) -> Plan:
    """Return the plan with this QEMU's paths for the devices that it numbers by itself."""
    if not any(medium.slot.device.startswith(UNATTACHED) for medium in plan.media):
        return plan
    paths = {block["device"]: block.get("qdev", "") for block in qemu.ask("query-block") if block["device"]}
    media = []
    for medium in plan.media:
        slot = medium.slot
        path = paths.get(slot.name, "")
        is_numbered = slot.device.startswith(UNATTACHED) and path.startswith(UNATTACHED)
        media.append(replace(medium, slot=replace(slot, device=path)) if is_numbered else medium)
    return replace(plan, media=tuple(media))


def has_images(qemu: Qemu) -> bool:
    """Return whether any block node is more than a placeholder."""
    return any(node["drv"] != PLACEHOLDER for node in qemu.ask("query-named-block-nodes"))


def attach(qemu: Qemu, plan: Plan) -> None:
    """Make a receiver that has the memory ready to run the guest. After a failure it is detached."""
    # An earlier call may have been killed, and the first placeholders have the names that -blockdev needs.
    if plan.blockdevs or has_images(qemu):
        detach(qemu, plan)
    require_stopped_guest(qemu)
    try:
        _open_images(qemu, _located(qemu, plan))
        for chardev in plan.chardevs:
            # An old socket at the same path would delete the new one.
            qemu.ask("chardev-change", {"id": chardev.ident, "backend": _NO_OUTPUT})
            qemu.ask("chardev-change", {"id": chardev.ident, "backend": json.loads(chardev.backend)})
        _link_files(plan)
        for script in plan.scripts:
            _run_script(script)
    except OSError:
        with suppress(OSError):
            detach(qemu, plan)
        raise


def detach(qemu: Qemu, plan: Plan) -> None:
    """Close whatever `attach` has opened. The guest must not have run since."""
    require_stopped_guest(qemu)
    for medium in _located(qemu, plan).media:
        with _carried(qemu, f"if=none,{medium.slot.placeholder}") as node:
            _insert(qemu, medium.slot, node)
    names = {node["node-name"] for node in qemu.ask("query-named-block-nodes")}
    for blockdev in reversed(plan.blockdevs):
        name = options.properties(blockdev, "driver").get("node-name")
        if name in names:
            qemu.ask("blockdev-del", {"node-name": name})
    for chardev in plan.chardevs:
        qemu.ask("chardev-change", {"id": chardev.ident, "backend": _NO_OUTPUT})
    if has_images(qemu):
        raise QemuError("QEMU keeps an image open")


def require_stopped_guest(qemu: Qemu) -> None:
    """Raise QemuError unless a receiver is in a state in which it can be given the images."""
    status = qemu.status()
    if status not in ("paused", "postmigrate", "io-error"):
        raise QemuError(f"the receiver's state in QEMU is {status}")


def _open_images(qemu: Qemu, plan: Plan) -> None:
    for blockdev in plan.blockdevs:
        given = options.properties(blockdev, "driver")
        if blockdev.startswith("{"):
            qemu.ask("blockdev-add", given)
        else:
            _drive_add(qemu, "-n", ",".join(f"{key}={options.escaped(value)}" for key, value in given.items()))
    for medium in plan.media:
        if medium.drive:
            with _carried(qemu, medium.drive) as node:
                _insert(qemu, medium.slot, node)
        else:
            _insert(qemu, medium.slot, medium.slot.node)
    slots = {slot.device: slot for slot in describe(qemu).slots}
    for medium in plan.media:
        source = medium.slot
        size = slots[source.device].size
        # QEMU does not notice when a file or volume grows under it. The guest has used only the size that it knew.
        if size < source.size:
            raise QemuError(f"the drive {source.name or source.node} has {size} bytes here, but had {source.size}")


@contextmanager
def _carried(qemu: Qemu, drive: str) -> Iterator[str]:
    """Open an image as -drive does, and yield its node's name. It stays open only if a device takes it."""
    # A killed command may have left the carrier behind.
    _type(qemu, f"drive_del {_CARRIER}")
    _drive_add(qemu, "", f"id={_CARRIER},{drive}")
    try:
        blocks = {block["device"]: block for block in qemu.ask("query-block")}
        yield blocks[_CARRIER]["inserted"]["node-name"]
    finally:
        _type(qemu, f"drive_del {_CARRIER}")


def _drive_add(qemu: Qemu, flags: str, value: str) -> None:
    quoted = value.replace("\\", "\\\\").replace('"', '\\"')
    output = _type(qemu, f'drive_add {flags} 0 "{quoted}"')
    complaint = options.complaint((), output.encode())
    if complaint and output.split()[-1] != "OK":
        raise QemuError(complaint.removeprefix("Error: "))


def _type(qemu: Qemu, line: str) -> str:
    return str(qemu.ask("human-monitor-command", {"command-line": line}))


def _insert(qemu: Qemu, slot: Slot, node: str) -> None:
    change = {"path": slot.device, "property": "drive", "value": node}
    try:
        qemu.ask("qom-set", change)
    except QemuError as error:
        if "aio context" not in str(error):
            raise
        # The node must be in the device's IO thread already, and QEMU does not say which that is.
        for thread in qemu.ask("query-iothreads"):
            qemu.ask("x-blockdev-set-iothread", {"node-name": node, "iothread": thread["id"], "force": True})
            with suppress(QemuError):
                qemu.ask("qom-set", change)
                return
        raise


def _link_files(plan: Plan) -> None:
    directory = Path(plan.directory)
    for path in (directory / "qmp", *find_paths(directory / OWN_FILES, "*")):
        link = Path(plan.runtime_directory, path.name)
        link.unlink(missing_ok=True)
        link.hardlink_to(path)


def _run_script(command: tuple[str, ...]) -> None:
    try:
        subprocess.run(command, stdin=subprocess.DEVNULL, timeout=SCRIPT_S, check=True)
    except subprocess.SubprocessError:
        raise QemuError(f"the network script {command[0]} has failed") from None
