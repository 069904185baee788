"""Builds tests/lab/counting_guest.c, and reads what it prints."""

import os
import re
from ipaddress import IPv4Address
from pathlib import Path
from typing import NamedTuple

from totemd_lab.places import Machine, run

ADDRESS = "198.51.100.10"
ECHO_PORT = 7
RESERVED_MIB = 4
"""The part of the memory that cannot be filled."""

_PAGES_PER_MIB = 256
_SOURCES = [str(Path(__file__).parents[1] / f"counting_guest.{suffix}") for suffix in "sc"]
_COMPILE = (
    "gcc -m32 -O1 -Wall -Werror -ffreestanding -nostdlib -static -fno-pie -mgeneral-regs-only -fno-stack-protector "
    "-fcf-protection=none -fno-asynchronous-unwind-tables "
    "-Wl,-N,-Ttext=0x7c00,-Tbss=0x100000,-e,0x7c00,--oformat=binary,--build-id=none,-z,noexecstack"
)


class Report(NamedTuple):
    """A line from the guest's first serial port."""

    word: str
    boot: int
    step: int


def build_disk(
    path: Path, filled_mib: int = 1, dirty_mib_per_s: float = 0, address: str = ADDRESS, ticks_per_s: int = 100
) -> None:
    """Write a bootable raw image of 1 MiB. The timer needs at least 19 ticks a second."""
    constants = {
        "FILLED_PAGES": filled_mib * _PAGES_PER_MIB,
        "DIRTY_PAGES_PER_S": round(dirty_mib_per_s * _PAGES_PER_MIB),
        "TICKS_PER_S": ticks_per_s,
        "ADDRESS": hex(int(IPv4Address(address))),
        "PORT": ECHO_PORT,
    }
    definitions = [f"-D{name}={value}" for name, value in constants.items()]
    run(Machine(), [*_COMPILE.split(), *definitions, "-o", str(path), *_SOURCES])
    os.truncate(path, 1 << 20)


def memory_option(mib: int) -> str:
    """Return QEMU's option for about this much memory. With a round size, 7.2's emulation can miss dirty pages."""
    return f"-m {mib * 1024 + 8}K"


def parse_reports(text: str) -> list[Report]:
    """Return the complete lines."""
    lines = re.findall(r"^(found|count|stale|wrong|clean) ([0-9a-f]{8}) ([0-9a-f]{8})", text, re.MULTILINE)
    return [Report(word, int(boot, 16), int(step, 16)) for word, boot, step in lines]
