"""The machine type and CPU that QEMU has chosen for a guest, and the options that make another QEMU choose them too."""

import re
import subprocess
from collections.abc import Sequence
from typing import Final

from totemd.errors import OperatorError
from totemd.ha.runner.guests.qemu import options
from totemd.ha.runner.guests.qemu.process import Qemu, Refusal
from totemd.record import record

_NAME: Final = re.compile(r"[A-Za-z0-9][\w.-]{0,63}", re.ASCII)
_ALIASES: Final = {"pc": "pc-i440fx", "q35": "pc-q35", "virt": "virt", "pseries": "pseries"}
_STREAM_START: Final = b"QEVM\0\0\0\x03\x07"
"""The magic number, the version, and the tag of the configuration section."""
_OPEN_MODELS: Final = ("host", "max")
"""These have whatever the host and its QEMU offer."""
_SIGNATURE: Final = ("family", "model", "stepping")
_UNRECORDED: Final = ("apic", "pcommit", "ht", "cmp-legacy")
"""The guest switches the first. No processor ever had the second, which QEMU has dropped. The rest follow from -smp."""
_NAMED_MAX: Final = 6
_ANSWER_S: Final = 15.0


@record
class Cpu:
    """An x86 CPU as the guest has seen it. For another architecture it is empty."""

    features: tuple[str, ...] = ()
    signature: tuple[int, ...] = ()


def read_machine(qemu: Qemu) -> str:
    """Return the machine type, which is never an alias. Raises OSError."""
    return str(qemu.ask("qom-get", {"path": "/machine", "property": "type"})).removesuffix("-machine")


def machine_in(stream_start: bytes) -> str:
    """Return the machine type that a migration stream names, or ""."""
    if not stream_start.startswith(_STREAM_START):
        return ""
    rest = stream_start.removeprefix(_STREAM_START)
    name = rest[4 : 4 + int.from_bytes(rest[:4], "big")].decode(errors="replace")
    return name if _NAME.fullmatch(name) else ""


def written_machine(command: Sequence[str]) -> str:
    """Return the machine type or alias that a command names, or ""."""
    name = ""
    for option in options.split(command[1:]):
        if option.name in ("machine", "M"):
            name = options.properties(option.value or "", "type").get("type", name)
    return name


def machine_as_of(command: Sequence[str], version: Sequence[int]) -> str:
    """Return what the command's alias means in that version of QEMU, or "". A QEMU rejects the stream of another."""
    default = "pc" if re.search("(x86_64|i386|kvm)$", command[0]) else ""
    family = _ALIASES.get(written_machine(command) or default)
    return f"{family}-{'.'.join(map(str, version))}" if family and version else ""


def with_machine(command: Sequence[str], machine: str) -> tuple[str, ...]:
    """Return the command with this machine type, if one is given."""
    if machine in ("", written_machine(command)):
        return tuple(command)
    # QEMU merges the options, and the last type counts.
    return (*command, "-machine", f"type={options.escaped(machine)}")


def read_cpu(qemu: Qemu) -> Cpu:
    """This takes some hundred questions. Raises OSError."""
    first = qemu.ask("query-cpus-fast")[0]
    if first["target"] not in ("x86_64", "i386"):
        return Cpu()
    path = first["qom-path"]
    expansion = qemu.ask("query-cpu-model-expansion", {"type": "static", "model": {"name": "base"}})
    known = [name for name, value in expansion["model"]["props"].items() if isinstance(value, bool)]
    features = [name for name in known if name not in _UNRECORDED and _has_feature(qemu, path, name)]
    signature = [qemu.ask("qom-get", {"path": path, "property": key}) for key in _SIGNATURE]
    return Cpu(tuple(sorted(features)), tuple(signature))


def _has_feature(qemu: Qemu, path: str, name: str) -> bool:
    try:
        return bool(qemu.ask("qom-get", {"path": path, "property": name}))
    except Refusal:
        return False


def cpu_fault(qemu: Qemu, cpu: Cpu) -> str:
    """Return why a new QEMU cannot continue a guest that has seen this CPU, or "". Raises OSError."""
    if not cpu.features:
        return ""
    path = qemu.ask("query-cpus-fast")[0]["qom-path"]
    lacking = [name for name in cpu.features if not _has_feature(qemu, path, name)]
    if not lacking:
        return ""
    more = f" and {len(lacking) - _NAMED_MAX} more" if len(lacking) > _NAMED_MAX else ""
    return f"the CPU on this node lacks features that the guest has: {', '.join(lacking[:_NAMED_MAX])}{more}"


def written_cpu(command: Sequence[str]) -> str:
    """Return the value of the option -cpu that counts, or ""."""
    values = [option.value or "" for option in options.split(command[1:]) if option.name == "cpu"]
    return values[-1] if values else ""


def has_open_cpu(command: Sequence[str]) -> bool:
    """Return whether the command leaves the CPU's features to the host."""
    return written_cpu(command).partition(",")[0] in _OPEN_MODELS


def with_cpu(command: Sequence[str], cpu: Cpu) -> tuple[str, ...]:
    """Return the command without the features that this host would add. Raises OperatorError or OSError."""
    if not (cpu.features and has_open_cpu(command)):
        return tuple(command)
    parts = [written_cpu(command)]
    parts += (f"{key}={value}" for key, value in zip(_SIGNATURE, cpu.signature, strict=True))
    parts += (f"{name}=off" for name in _known_features(command[0]) if name not in (*cpu.features, *_UNRECORDED))
    # The last -cpu counts.
    return (*command, "-cpu", ",".join(parts))


def _known_features(program: str) -> list[str]:
    try:
        done = subprocess.run([program, "-cpu", "help"], input=b"", capture_output=True, timeout=_ANSWER_S, check=False)
    except subprocess.TimeoutExpired:
        raise OperatorError(f"QEMU has not answered for {_ANSWER_S:g} s") from None
    listed = done.stdout.decode(errors="replace").partition("Recognized CPUID flags:\n")[2]
    if not listed:
        raise OperatorError(f"{program} does not list its CPU features")
    return listed.partition("\n\n")[0].split()
