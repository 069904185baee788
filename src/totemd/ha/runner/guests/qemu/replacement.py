"""Reports a guest whose image has been replaced, deleted or hidden while it runs."""

from collections.abc import Sequence

from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.warning_kinds import REPLACED_IMAGE
from totemd.ha.runner.guests.qemu import open_files
from totemd.ha.runner.guests.qemu.open_files import OpenFile


def conditions(name: str, files: Sequence[OpenFile]) -> tuple[Condition, ...]:
    """Return the finding about the guest `name` with these open files, if any."""
    file = open_files.first_replaced(files)
    if file is None:
        return ()
    evidence = f"{file.replacement}, so the guest cannot move, and would next boot without that file"
    if file.would_be_swapped:
        evidence = f"{file.replacement}, so the guest stays paused"
    place = file.descriptor or "a descriptor of QEMU"
    remedy = f"put that file back, or rescue it from {place} before the guest stops"
    remedy += " (virtual-machines.md, A replaced image)"
    return (Condition(REPLACED_IMAGE, name, evidence, remedy=remedy, harms_clients=True),)
