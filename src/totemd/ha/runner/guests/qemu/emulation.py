"""Finds a guest that asks for KVM, and gets QEMU's emulation instead."""

import os
from collections.abc import Iterator, Sequence
from typing import Final

from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.warning_kinds import EMULATED
from totemd.ha.runner.guests.qemu import options

DEVICE: Final = "/dev/kvm"
_REMEDY: Final = "enable virtualization in the host's firmware or hypervisor, and load the module kvm_intel or kvm_amd"


def may_fall_back(command: Sequence[str]) -> bool:
    """Return whether a command prefers KVM, and accepts the emulation. With KVM alone, QEMU would not start."""
    # Debian's program `kvm` adds accel=kvm:tcg.
    implied = ["kvm", "tcg"] if os.path.basename(command[0]) == "kvm" else []
    of_machine: list[str] = []
    listed = []
    for option in options.split(command[1:]):
        if option.name == "accel":
            listed.append(options.properties(option.value or "", "accel").get("accel"))
        elif option.name == "enable-kvm":
            of_machine = ["kvm"]
        elif option.name in ("machine", "M") and (names := options.properties(option.value or "", "type").get("accel")):
            of_machine = str(names).split(":")
    accelerators = listed or of_machine or implied
    return accelerators[:1] == ["kvm"] and "tcg" in accelerators


def of_running(name: str, command: Sequence[str], *, has_kvm: bool) -> Iterator[Condition]:
    """Yield the owner's warning, if there is one."""
    if may_fall_back(command) and not has_kvm:
        evidence = f"the guest {name} asks for KVM, but runs emulated, which is many times slower"
        yield Condition(EMULATED, name, evidence, remedy=f"{_REMEDY}, and then restart the guest")


def of_standby(name: str, command: Sequence[str]) -> Iterator[Condition]:
    """Yield a standby's warning, if there is one."""
    if not may_fall_back(command):
        return
    try:
        os.close(os.open(DEVICE, os.O_RDWR))
    except OSError as error:
        evidence = f"the guest {name} asks for KVM, but would run emulated: {DEVICE}: {error.strerror}"
        yield Condition(EMULATED, name, evidence, Effect.LAST_RESORT, _REMEDY, is_certain=False)
