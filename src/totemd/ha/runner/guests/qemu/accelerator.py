"""Whether a guest runs under KVM or in QEMU's emulation, TCG.

A definition may leave that choice to the host, but only for a boot. The two keep a CPU's state differently, so a guest
hangs if its memory is loaded under the other one.
"""

import os
from collections.abc import Iterator, Sequence
from typing import Final

from totemd.errors import OperatorError
from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.warning_kinds import EMULATED
from totemd.ha.runner.guests.qemu import options
from totemd.ha.runner.guests.qemu.options import Option
from totemd.host.shortage.failures import lacking

KVM: Final = "kvm"
TCG: Final = "tcg"
DEVICE: Final = "/dev/kvm"
_REMEDY: Final = "enable virtualization in the host's firmware or hypervisor, and load the module kvm_intel or kvm_amd"


def _named_by(option: Option) -> str:
    """Return the accelerator of an option -accel, or "" for another option."""
    return options.properties(option.value or "", "accel").get("accel", "") if option.name == "accel" else ""


def choices(command: Sequence[str]) -> list[str]:
    """Return the accelerators that QEMU tries for a command, in their order."""
    given = list(options.split(command[1:]))
    if listed := list(filter(None, map(_named_by, given))):
        return listed
    # QEMU goes by the name of its program, such as Debian's `kvm`.
    names = "kvm:tcg" if command[0].endswith(KVM) else TCG
    for option in given:
        if option.name == "enable-kvm":
            names = KVM
        elif option.name in ("machine", "M"):
            names = options.properties(option.value or "", "type").get("accel", names)
    return str(names).split(":")


def with_only(command: Sequence[str], accelerator: str) -> tuple[str, ...]:
    """Return the command without its other accelerators, if one of its own is given."""
    offered = choices(command)
    if accelerator not in offered or offered == [accelerator]:
        return tuple(command)
    given = list(options.split(command[1:]))
    if not any(map(_named_by, given)):
        # QEMU merges the options, and the last value counts.
        return (*command, "-machine", f"accel={accelerator}")
    kept = [option for option in given if _named_by(option) in ("", accelerator)]
    return (command[0], *(word for option in kept for word in (option.word, option.value) if word is not None))


def _why_no_kvm() -> str:
    try:
        os.close(os.open(DEVICE, os.O_RDWR))
    except OSError as error:
        if lacking(error):
            raise
        return f"this node cannot open {DEVICE} ({error.strerror})"
    return ""


def check_host(accelerator: str) -> None:
    """Raise OperatorError if this host cannot continue a guest that runs with this accelerator. Raises OSError."""
    if accelerator == KVM and (cause := _why_no_kvm()):
        raise OperatorError(f"it runs under KVM, but {cause}: {_REMEDY}")


def _may_fall_back(command: Sequence[str]) -> bool:
    offered = choices(command)
    return offered[0] == KVM and TCG in offered


def of_running(name: str, command: Sequence[str], accelerator: str) -> Iterator[Condition]:
    """Yield the owner's warning, if there is one. Raises OSError."""
    if _may_fall_back(command) and accelerator == TCG:
        evidence = f"the guest {name} asks for KVM, but runs emulated, which is many times slower"
        remedy = f"{_REMEDY}, and then restart the guest" if _why_no_kvm() else "restart the guest to use KVM here"
        yield Condition(EMULATED, name, evidence, remedy=remedy)


def of_standby(name: str, command: Sequence[str]) -> Iterator[Condition]:
    """Yield the warning of a standby on which the next boot would fall back. Raises OSError."""
    if _may_fall_back(command) and (cause := _why_no_kvm()):
        evidence = f"the guest {name} asks for KVM, but would run emulated, because {cause}"
        yield Condition(EMULATED, name, evidence, Effect.LAST_RESORT, _REMEDY, is_certain=False)
