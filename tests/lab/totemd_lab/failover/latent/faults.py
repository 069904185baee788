"""The latent faults. A fault's name is `KIND@PLACE`, and `+` joins two. Places are relative to one service."""

import errno
import json
import os
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random

from totemd_lab.booted import BootedNode
from totemd_lab.booted.hardware import Hardware
from totemd_lab.failover.graphs import Service
from totemd_lab.failover.latent.site import ANY_ADDRESS, CLIENTS, HOST_GIB, SERVICE_GIB, Site

PLACES = {"owner": (0,), "standby": (1,), "other": (2,), "standbys": (1, 2), "all": (0, 1, 2)}
"""Indexes into the owner and its two standbys."""

_JOURNAL_MIB = 40
_WRITTEN = ("/var/lib/totemd", "/var/lib/totemd-files", "/var/lib/totemd-services", "/etc/systemd/system")


@dataclass(frozen=True)
class Target:
    site: Site
    names: Sequence[str]
    service: Service

    @property
    def hosts(self) -> list[BootedNode]:
        return [self.site.node(name) for name in self.names]


def _fill(path: Path) -> None:
    """Let a file take all free space."""
    with path.open("wb") as file:
        step = 1 << 30
        while step >= 1024:
            try:
                os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, step)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                step //= 4


def _disk(host: BootedNode) -> Hardware:
    """Return a host's hardware, with a disk that takes writes again after a power cut."""
    assert host.hardware
    if not host.running():
        host.hardware.remount()
    return host.hardware


def _use_up_journal(host: BootedNode) -> None:
    """A replica works on a full disk until its preallocated journal is used up. Make that time pass."""
    # Health would warn of one file that is rewritten so often.
    write = "head -c 1000000 /dev/urandom | totemctl files put /ballast-$$ && totemctl files rm /ballast-$$"
    for _ in range(_JOURNAL_MIB):
        status, _ = host.run("timeout", "10", "sh", "-c", write)
        stalled, report = host.run("totemctl", "files", "status", "--json")
        if status or stalled or json.loads(report)["disk_error"]:
            return


@contextmanager
def _full_disk(target: Target) -> Iterator[None]:
    for host in target.hosts:
        # Delayed writes have reserved more than they need.
        host.flush()
        _fill(_disk(host).outside / "ballast")
    for host in target.hosts:
        _use_up_journal(host)
    yield
    for host in target.hosts:
        (_disk(host).outside / "ballast").unlink(missing_ok=True)


@contextmanager
def _read_only_disk(target: Target) -> Iterator[None]:
    for host in target.hosts:
        _disk(host).protect(_WRITTEN)
    yield
    for host in target.hosts:
        _disk(host).protect(_WRITTEN, is_protected=False)


@contextmanager
def _full_run(target: Target) -> Iterator[None]:
    for host in target.hosts:
        host.must("mount", "-o", "remount,size=96M", "/run")
        _fill(host.path("/run/ballast"))
    yield
    for host in target.hosts:
        if host.running():
            host.path("/run/ballast").unlink()


def _resize_memory(target: Target, gib: int) -> None:
    for name in target.names:
        target.site.set_memory(name, gib)
    for host in target.hosts:
        # A host's memory changes with a reboot, of which only this part matters.
        if host.running():
            host.must("systemctl", "restart", "totemd-services")


@contextmanager
def _little_memory(target: Target) -> Iterator[None]:
    """Leave room for one service, but not for two."""
    _resize_memory(target, SERVICE_GIB + 1)
    yield
    _resize_memory(target, HOST_GIB)


@contextmanager
def _missing_program(target: Target) -> Iterator[None]:
    programs = [host.out / target.service.name for host in target.hosts]
    for program in programs:
        program.rename(program.with_suffix(".removed"))
    yield
    for program in programs:
        program.with_suffix(".removed").rename(program)


@contextmanager
def _listening_on(address: str, target: Target) -> Iterator[None]:
    for host in target.hosts:
        target.site.set_listener(host.name, target.service, address.format(host.nodeid))
    # The program reads its configuration twice a second.
    time.sleep(1)
    yield
    for name in target.names:
        target.site.set_listener(name, target.service, ANY_ADDRESS)


@contextmanager
def _lost_bridge_uplink(target: Target) -> Iterator[None]:
    """The guest's port keeps the bridge up."""
    target.site.set_uplinks(target.names, "down")
    yield
    target.site.set_uplinks(target.names, "up")


@contextmanager
def _lost_uplink(target: Target) -> Iterator[None]:
    """The interface of the floating addresses loses its carrier."""
    for host in target.hosts:
        host.must("ip", "link", "set", "inside0", "down")
    with _lost_bridge_uplink(target):
        yield
    for host in target.hosts:
        if host.running():
            host.must("ip", "link", "set", "inside0", "up")


@dataclass(frozen=True)
class Kind:
    inject: Callable[[Target], AbstractContextManager[None]]
    part: str
    """What it breaks. Two faults of one part do not meet on a host."""

    @property
    def hits_one_service(self) -> bool:
        return self.part in ("program", "listener")

    @property
    def shows_at_once(self) -> bool:
        """Whether health must report it on any host. A standby's program does not listen, and memory may suffice."""
        return self.part not in ("listener", "memory")


KINDS = {
    # First, because its restart moves services.
    "little-memory": Kind(_little_memory, "memory"),
    "full-disk": Kind(_full_disk, "disk"),
    "read-only-disk": Kind(_read_only_disk, "disk"),
    "full-run": Kind(_full_run, "run"),
    "missing-program": Kind(_missing_program, "program"),
    "listens-on-loopback": Kind(partial(_listening_on, "127.0.0.1"), "listener"),
    "listens-on-host": Kind(partial(_listening_on, CLIENTS), "listener"),
    "lost-uplink": Kind(_lost_uplink, "uplink"),
    "lost-bridge-uplink": Kind(_lost_bridge_uplink, "uplink"),
}


def parse(name: str) -> list[tuple[Kind, tuple[int, ...]]]:
    """Return the kinds and places in a name, in the order in which to inject them. Raises ValueError."""
    found = []
    broken: set[tuple[str, int]] = set()
    for word in filter(None, name.split("+")):
        kind, _, place = word.partition("@")
        if kind not in KINDS or place not in PLACES:
            raise ValueError(f"no such fault: {word}")
        parts = {(KINDS[kind].part, index) for index in PLACES[place]}
        if parts & broken:
            raise ValueError(f"two faults break the same part of a host: {name}")
        broken |= parts
        found.append((KINDS[kind], PLACES[place]))
    return sorted(found, key=lambda fault: [*KINDS.values()].index(fault[0]))


def draw(random: Random, chosen: str) -> str:
    """Complete a name: draw the places that it lacks."""
    for _ in range(100):
        words = []
        for word in chosen.split("+"):
            places = ["owner", "owner", "standby", "other", "standbys", "standbys"]
            if word.endswith("uplink"):
                places += ["all", "all"]
            words.append(word if "@" in word else f"{word}@{random.choice(places)}")
        name = "+".join(words)
        try:
            parse(name)
        except ValueError as error:
            failure = error
        else:
            return name
    raise failure
