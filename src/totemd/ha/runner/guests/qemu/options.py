"""Reads and rewrites the options of QEMU's command line."""

import json
import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

from totemd.record import record

VALUE: Final = r'(?:[^,"]|,,)+'
CHARACTER_DEVICES: Final = ("chardev", "serial", "parallel", "monitor", "qmp", "qmp-pretty", "debugcon", "gdb")
PEER: Final = re.compile(r"(^|mon:|backend=)(/dev/|(socket|unix|tcp|telnet|udp|pipe|serial|parallel)[,:])")
SERVER: Final = re.compile(r",server(=on|=yes|=true)?(,|$)")
_EXCLUSIVE_DEVICE: Final = re.compile(r"(^|driver\W+)(vfio-|vhost-user-|vhost-scsi|tpm-|usb-host|ivshmem-doorbell)")
OUTPUT: Final = re.compile(rf'(\b(?:file:|unix:|(?:path|logfile|file)(?:=|":\s*")|addr=(?=/)))({VALUE})')
WRITERS: Final = (*CHARACTER_DEVICES, "vnc", "display", "spice", "trace", "audiodev", "audio")
SHORT_DRIVES: Final = {
    **{f"hd{letter}": f"index={index},media=disk" for index, letter in enumerate("abcd")},
    **{f"fd{letter}": f"if=floppy,index={index}" for index, letter in enumerate("ab")},
    "cdrom": "index=2,media=cdrom",
    "pflash": "if=pflash",
    "sd": "if=sd",
    "mtdblock": "if=mtd",
}
DEVICE_KEYS: Final = r"id|if|index|bus|unit|[rw]error|group|(throttling\.|bps|iops|stats-).*"
"""The properties of -drive that stay in force when its image is replaced."""
_PART: Final = re.compile("(?:[^,]|,,)+")
_FLAGS: Final = re.compile(r"enable-.*|no-.*|nodefaults|nographic|usb|snapshot|mem-prealloc|only-migratable|s")
"""Options without a value. The word after one may be an image."""


@record
class Option:
    """An option with its value, if it has one, or a word that is no option."""

    word: str
    value: str | None = None

    @property
    def name(self) -> str:
        """The option without its dashes; empty for another word."""
        return self.word.lstrip("-") if self.word.startswith("-") else ""


def split(words: Sequence[str]) -> Iterator[Option]:
    """Pair QEMU's arguments with their values."""
    rest = list(words)
    while rest:
        option = Option(rest.pop(0))
        takes_value = option.name and not _FLAGS.fullmatch(option.name)
        if takes_value and rest and not rest[0].startswith("-"):
            option = Option(option.word, rest.pop(0))
        yield option


def properties(value: str, first_key: str = "") -> dict[str, Any]:
    """Parse JSON or KEY=VALUE,... where `first_key` may be left out. Invalid JSON has no properties."""
    if value.startswith("{"):
        try:
            return dict(json.loads(value))
        except ValueError, RecursionError:
            return {}
    parsed: dict[str, Any] = {}
    for part in _PART.findall(value):
        key, equals, text = part.replace(",,", ",").partition("=")
        if equals:
            parsed[key] = text
        elif first_key and not parsed:
            parsed[first_key] = key
        else:
            parsed[key] = "on"
    return parsed


def is_on(value: object) -> bool:
    """Return whether a property's value means true."""
    return value in (True, "on", "yes", "true", "y")


def escaped(text: str) -> str:
    """Return text as the value of a property."""
    return text.replace(",", ",,")


def with_backend(backend: str, value: str, kept_keys: str) -> str:
    """Return `backend`, followed by the properties whose keys match the pattern `kept_keys`."""
    kept = [part for part in _PART.findall(value) if re.fullmatch(kept_keys, part.partition("=")[0])]
    return ",".join([backend, *kept])


def with_property(value: str, key: str, text: str) -> str:
    """Return a device's properties with another value for one key, or without that key if the value is empty."""
    if value.startswith("{"):
        others = {other: given for other, given in properties(value).items() if other != key}
        return json.dumps(others | {key: text} if text else others)
    kept = [part for part in _PART.findall(value) if part.partition("=")[0] != key]
    return ",".join([*kept, f"{key}={escaped(text)}"] if text else kept)


def is_exclusive(name: str, value: str) -> bool:
    """Return whether an option takes a device or a program that serves only one QEMU."""
    return name == "tpmdev" or (name == "device" and bool(_EXCLUSIVE_DEVICE.search(value)))


def is_scripted_tap(value: str) -> bool:
    """Return whether QEMU itself opens this network's tap device, and may run scripts for it."""
    return bool(re.search(r"(^|type=)tap(,|$)", value)) and not re.search(r"\b(helper|br|fds?)=", value)


def complaint(command: Sequence[str], output: bytes) -> str:
    """Return why QEMU has rejected a command line, given its output."""
    text = re.sub(r"(?m)^(qemu|kvm)\S*: ", "", output.decode(errors="replace"))
    # QEMU repeats the option's value, which may have a password, and every user can read a node's report.
    for word in command:
        text = text.replace(f" {word}: ", ": ")
    lines = [line for line in text.splitlines() if line[:1].strip() and "warning: " not in line.lower()]
    return "; ".join(lines[-2:])
