"""Our unit templates, ha-KIND@NAME.service. `runner.watches.drivers` has the code that examines their instances."""

import re
from collections.abc import Iterable
from enum import Enum, auto
from typing import Final, NamedTuple


class Payload(Enum):
    """What a template's instance sets up."""

    GUEST = auto()
    """Processes, which end with the unit's cgroup."""
    DEVICE = auto()
    """A block device. It needs fencing, starts before the mounts, stops after them, and stays in a local restart."""
    FOREIGN = auto()
    """Anything at all, so it counts as having escaped (OWN-14)."""


TEMPLATES: Final = {
    "nspawn": Payload.GUEST,
    "podman": Payload.GUEST,
    "qemu": Payload.GUEST,
    "drbd": Payload.DEVICE,
    "lvm": Payload.DEVICE,
    "ocf": Payload.FOREIGN,
}
AGENTS_S: Final = 240.0
"""How much longer an inquiry may take if it runs agents, each of which has its own timeouts."""


class Precursors(NamedTuple):
    """What is not there now, but would be by the time an instance starts."""

    units: tuple[str, ...] = ()
    disks: tuple[str, ...] = ()
    """Those of the units that only bring files."""
    addresses: tuple[str, ...] = ()
    has_services: bool = False
    """Whether the service starts after others."""


class Instance(NamedTuple):
    kind: str
    name: str


def unescape(name: str) -> str:
    """Undo `systemd-escape` in an instance's name, but keep each "-", which %I would turn into "/"."""
    return re.sub(r"\\x([2-7][0-9a-f])", lambda match: chr(int(match[1], 16)), name)


def instance_of(unit: str) -> Instance | None:
    """Return None unless the unit is an instance of one of our templates."""
    match = re.fullmatch(r"ha-(\w+)@(.+)\.service", unit)
    return Instance(match[1], unescape(match[2])) if match and match[1] in TEMPLATES else None


def payload_of(unit: str) -> Payload | None:
    instance = instance_of(unit)
    return TEMPLATES[instance.kind] if instance else None


def time_for_agents_s(units: Iterable[str]) -> float:
    """Return what to add to the time limits of an inquiry about these units."""
    return AGENTS_S if Payload.FOREIGN in map(payload_of, units) else 0.0


def cleanup_of(unit: str) -> str:
    """Return the unit that ends an instance's payload while the instance is down."""
    return unit.replace("@", "-cleanup@", 1)
