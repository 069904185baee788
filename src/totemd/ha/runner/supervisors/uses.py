"""Finds evidence that a unit uses docker, podman or libvirt, and suggests names for its payload (OWN-42).

Evidence is a command line of the unit, or what one of its own processes does. When something else has started is none.
A suggestion is only printed: it never makes the runner stop or guard anything.
"""

import os
import re
import shlex
import socket
import struct
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from totemd.errors import OperatorError, printable
from totemd.ha import programs
from totemd.ha.agents import resource as agents
from totemd.ha.core.model.payload_names import PayloadName, parse_valid
from totemd.ha.core.model.templates import Payload, instance_of
from totemd.ha.runner import cgroups
from totemd.ha.runner.supervisors import engines, guards
from totemd.ha.runner.supervisors.state_files import names_in, text_of
from totemd.ha.runner.units import Unit
from totemd.host import netlink
from totemd.host.bounded_files import read_bounded
from totemd.host.processes import cgroup_processes

_DOMAIN_BYTES_MAX: Final = 4 * 1024 * 1024
"""The size of a libvirt guest's XML file. libvirt accepts no longer text."""

SOCKETS: Final = {
    "/run/docker.sock": "docker",
    "/run/podman/podman.sock": "podman",
    "/run/libvirt/libvirt-sock": "libvirt",
    "/run/libvirt/virtqemud-sock": "libvirt",
}
CHOICES_MAX: Final = 5

_DAEMONS: Final = ("docker.service", "libvirtd.service", "virtqemud.service")
_CLIENT: Final = r"(?P<client>(?:docker|podman)(?:-compose|-remote)?|virsh)"
_STARTS: Final = re.compile(
    rf"""(?<![\w.:-]){_CLIENT}[)"']*(?P<options>(?: +[^\s;&|]+){{0,12}}?)"""
    r""" +["']?(?P<verb>run|start|restart|up|play|create)(?![\w./:-])(?P<arguments>[^;&|]*)"""
)
_STAYS_IN_UNIT: Final = re.compile(r"""--cgroups[= ]+["']?(split|disabled)(?![\w-])""")
_RESTARTS: Final = re.compile(r"--restart[= ]+(?!no\b)")
_CONNECTED_NAMES_AND_PEERS: Final = struct.pack("=B3xIII8x", socket.AF_UNIX, 1 << 1, 0, 0b101)
_UNIX_HEADER_BYTES: Final = 16
_NAME: Final = 0
_PEER: Final = 2


class Use(NamedTuple):
    """Why a unit counts as using an engine. The evidence quotes no command line, which may have a password."""

    evidence: str
    """Follows the unit's name in a sentence."""
    suggestions: tuple[PayloadName, ...] = ()


class Reading(NamedTuple):
    """What a unit's configuration tells."""

    use: Use | None = None
    named: frozenset[PayloadName] = frozenset()
    """What the parameters of a resource agent name. That is no guess."""


def has_engine() -> bool:
    """Return whether this host has an engine. Looks only at /run and the system's programs."""
    return any(map(os.path.exists, SOCKETS)) or programs.is_installed("podman")


def evident_use(unit: Unit) -> Use | None:
    """Return what a unit's start commands and dependencies show. totemd's own templates need no name."""
    if unit.payload:
        return None
    if use := _use_in(unit.engine_lines, unit.directory):
        return use
    daemon = next((name for name in _DAEMONS if name in unit.requires), "")
    return Use(f"requires {daemon}") if daemon else None


def unnameable_use(unit: Unit) -> str:
    """Return the evidence that a unit starts what no name can cover, or ""."""
    return f"uses {unit.other_engine}, for which totemd has no guard" if unit.other_engine else ""


def _use_in(lines: Iterable[str], directory: str) -> Use | None:
    calls = [call for line in lines for call in _STARTS.finditer(line) if _hands_over(call)]
    if not calls:
        return None
    suggestions = parse_valid(_suggestion(call, directory) for call in calls)
    return Use(f"runs `{calls[0]['client']} {calls[0]['verb']}`", tuple(dict.fromkeys(suggestions)))


def _hands_over(call: re.Match[str]) -> bool:
    if call["verb"] == "create":
        return call["client"] == "virsh"
    is_local = call["client"] == "podman" and not re.search(r" (-[rc]|--remote|--url|--connection)\b", call["options"])
    return not (is_local and _STAYS_IN_UNIT.search(call["arguments"]) and not _RESTARTS.search(call["arguments"]))


def _suggestion(call: re.Match[str], directory: str) -> str:
    def option(names: str, text: str) -> str:
        found = re.search(rf""" (?:{names})[= ]+["']?([^\s"']+)""", text)
        return found[1] if found else ""

    if "compose" in call["client"] or "compose" in call["options"].split():
        folder = os.path.dirname(option("-f|--file", call["options"]))
        project = os.path.basename(os.path.normpath(os.path.join(directory, folder))).lower()
        return f"compose:{option('-p|--project-name', call['options']) or project}"
    kind = "libvirt" if call["client"] == "virsh" else call["client"]
    if call["verb"] in ("start", "restart"):
        operands = (word.strip("\"'") for word in call["arguments"].split() if not word.startswith("-"))
        name = next(operands, "")
        return "" if "$" in name else f"{kind}:{name}"
    return f"{kind}:{option('--name', call['arguments'])}"


def read(unit: Unit) -> Reading:
    """Blocks only for a resource agent. Raises OSError, and OperatorError if its parameters cannot be read."""
    instance = instance_of(unit.name)
    if instance is None or unit.payload is not Payload.FOREIGN:
        return Reading(evident_use(unit))
    resource = agents.read(instance.name)
    values = resource.values
    kind = resource.agent.removeprefix("heartbeat:")
    names = []
    if kind in ("docker", "podman"):
        names = [f"{kind}:{values.get('name', resource.name)}"]
    elif kind == "VirtualDomain" and values.get("hypervisor", "") in ("", "qemu:///system"):
        # A missing file may be on the service's disk, and must not cost an earlier claim.
        domain = read_bounded(Path(values.get("config", "")), _DOMAIN_BYTES_MAX).decode(errors="replace")
        text = re.sub(r"(?s)<!--.*?(?:-->|\Z)", "", domain)
        names = [f"libvirt:{name}" for name in re.findall(r"<name>([^<]+)</name>", text)[:1]]
    elif kind not in ("VirtualDomain", "docker-compose"):
        return Reading()
    named = frozenset(parse_valid(names))
    return Reading(None if named else Use(f"has the agent {kind}"), named)


def observed_uses(units: Collection[str]) -> dict[str, Use]:
    """Return those of the units that have a process which is using an engine right now. Blocks, and raises OSError."""
    connections = _connections()
    uses = {}
    for cgroup, unit in cgroups.find(units).items():
        for pid in cgroup_processes(cgroup):
            with suppress(FileNotFoundError, ProcessLookupError, PermissionError):
                if use := _use_by(pid, connections):
                    uses[unit] = use
    return uses


def _use_by(pid: int, connections: dict[str, str]) -> Use | None:
    words = text_of(f"/proc/{pid}/cmdline").split("\0")
    # A script's interpreter comes first.
    if any(re.fullmatch(_CLIENT, os.path.basename(word)) for word in words[:2]):
        # Its command line tells more than its connection: `docker ps` starts nothing.
        return _use_in([" ".join(words)], os.readlink(f"/proc/{pid}/cwd"))
    for descriptor in names_in(f"/proc/{pid}/fd") if connections else ():
        with suppress(FileNotFoundError):
            if engine := connections.get(os.readlink(f"/proc/{pid}/fd/{descriptor}")):
                return Use(f"has connected to {engine}")
    return None


def _connections() -> dict[str, str]:
    """Return the engine of each client's socket. The engine's end of a connection has its path, and knows its peer."""
    found = {}
    # Without the kernel's unix_diag, the clients' command lines still count.
    with suppress(FileNotFoundError):
        for body in netlink.dump(netlink.SOCK_DIAG_BY_FAMILY, _CONNECTED_NAMES_AND_PEERS, protocol=netlink.SOCK_DIAG):
            if b"sock" in body:
                values = netlink.attributes(body[_UNIX_HEADER_BYTES:])
                path = os.fsdecode(values.get(_NAME, b"")).rstrip("\0").removeprefix("/var")
                if path in SOCKETS and _PEER in values:
                    found[f"socket:[{netlink.U32.unpack(values[_PEER])[0]}]"] = SOCKETS[path]
    return found


def advice(use: Use) -> str:
    """Return the evidence with the suggestions, and with what else runs here. Blocks."""
    text = use.evidence
    if use.suggestions:
        text += "; probably " + " ".join(f"--payload {shlex.quote(str(name))}" for name in use.suggestions)
    with suppress(OSError, OperatorError):
        if others := sorted(set(_unclaimed()) - set(map(str, use.suggestions))):
            more = ", ..." if others[CHOICES_MAX:] else ""
            text += f"; running here, but maybe somebody else's: {', '.join(others[:CHOICES_MAX])}{more}"
    return printable(text)


def _unclaimed() -> Iterator[str]:
    claimed = {name for unit, names in guards.read_claims().items() if guards.service_of(unit) for name in names}
    for guest in engines.running():
        if claimed.isdisjoint(guest.names) and guest.names:
            yield str(guest.names[0])
