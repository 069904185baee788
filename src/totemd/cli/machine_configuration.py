"""The configuration as this machine has it: its file, who and what the file names, and this machine's addresses."""

import grp
import pwd
import re
import socket
from dataclasses import replace
from pathlib import Path
from typing import Final

from totemd.config import Configuration, load
from totemd.config.addresses import needs_zone
from totemd.config.encoding import decode
from totemd.config.model import ConfigWarning
from totemd.errors import AddressAway, ConfigError, MachineError

DEFAULT_FILE: Final = "/etc/corosync/corosync.conf"
FIRST_STEPS: Final = (
    "To have a cluster: totemctl cluster create NAME on its first machine, totemctl cluster join on each other one "
    "(with pcs: pcs cluster setup)"
)

FILE_SIZE_MAX: Final = 1024 * 1024

NAMES_MAX: Final = 1000
"""Names of which is remembered what they had."""

_looked_up: Final[dict[tuple[str, str], list[str]]] = {}
"""The addresses of names, by totem.ip_version, in the order of the last time."""

CPUINFO_SIZE: Final = 4096
"""Enough for what it says of one processor."""


def read_configuration(
    path: str,
    node: str | None,
    more_addresses: tuple[str, ...] = (),
    keyfile: str | None = None,
    text: str | None = None,
    running_at: str | None = None,
) -> Configuration:
    """Read and check the file. ConfigError or MachineError say what is wrong and what to do.

    `more_addresses` count as this machine's: a running node stays who it is while its interface is down. `keyfile` is
    this node's own, instead of the file's. `text` is read instead of what the file has. `running_at`: as for `load`.
    """
    file = Path(path)
    try:
        text = read_text(file) if text is None else text
    except OSError as error:
        steps = f". {FIRST_STEPS}" if isinstance(error, FileNotFoundError) else ""
        raise MachineError(
            f"cannot read the configuration {path}: {error.strerror}; choose one with -c FILE{steps}"
        ) from error
    from totemd.host.addresses import machine_addresses

    configuration = load(
        text,
        file=path,
        resolve=resolve,
        local_addresses=[*machine_addresses(), *more_addresses],
        hostname=socket.gethostname(),
        local_override=node,
        running_at=running_at,
        uidgid_files=_read_uidgid_files(file.parent / "uidgid.d"),
        resolve_user=lambda name: pwd.getpwnam(name).pw_uid,
        resolve_group=lambda name: grp.getgrnam(name).gr_gid,
        is_guest=is_virtual_machine(),
    )
    configuration = _with_zones_checked(configuration, running=bool(more_addresses))
    if keyfile is None:
        return configuration
    own, transport = str(Path(keyfile).absolute()), configuration.transport
    if transport.knet is not None and transport.knet.keyfile is not None:
        return replace(configuration, transport=replace(transport, knet=replace(transport.knet, keyfile=own)))
    if configuration.seal is None:
        return configuration
    return replace(configuration, seal=replace(configuration.seal, keyfile=own))


def _with_zones_checked(configuration: Configuration, *, running: bool) -> Configuration:
    """Add warnings about this node's link-local addresses. AddressAway: a node that is not `running` has none of its
    addresses, because each zone names an interface that lacks the address."""
    from totemd.host.addresses import interfaces_with

    local, lines = configuration.local, dict(configuration.lines)
    warnings, misplaced = [], []
    for number, address in local.bind_addresses.items():
        if not needs_zone(address):
            continue
        bare, _, zone = address.partition("%")
        try:
            found, having = ([*map(socket.if_indextoname, interfaces_with(each))] for each in (address, bare))
        except OSError:
            continue
        if len(found) > 1:
            text = f"interfaces {', '.join(found)} all have {bare}, and {found[0]} is used; write {bare}%INTERFACE"
        elif having and not found:
            text = f"interface {zone} does not have {bare}, but {having[0]} does; write {bare}%{having[0]}"
            misplaced.append(address)
        else:
            continue
        key = f"nodelist.node.{local.position}.ring{number}_addr"
        warnings.append(ConfigWarning(configuration.file, lines.get(key, 0), key, text))
    if misplaced and len(misplaced) == len(local.links) and not running:
        first = warnings[0]
        raise AddressAway(ConfigError(first.text, file=first.file, line=first.line, key=first.key), misplaced[0])
    return replace(configuration, warnings=(*configuration.warnings, *warnings)) if warnings else configuration


def is_virtual_machine() -> bool:
    """Whether this machine has a host, which may pause it."""
    if Path("/proc/device-tree/hypervisor").exists():
        return True
    try:
        with Path("/proc/cpuinfo").open("rb") as opened:
            first_processor = opened.read(CPUINFO_SIZE)
    except OSError:
        return False
    return re.search(rb"^flags\b.*\bhypervisor\b", first_processor, re.MULTILINE) is not None


def read_text(file: Path) -> str:
    """The file, if it is not larger than any configuration. ConfigError, OSError."""
    with file.open("rb") as opened:
        data = opened.read(FILE_SIZE_MAX + 1)
    if len(data) > FILE_SIZE_MAX:
        raise ConfigError(f"larger than {FILE_SIZE_MAX} bytes, which no configuration is", file=str(file))
    return decode(data, str(file))


def resolve(name: str, ip_version: str) -> list[str]:
    """Numeric addresses of `name`, of the families and in the order that totem.ip_version asks for."""
    families = {
        "ipv4": [socket.AF_INET],
        "ipv6": [socket.AF_INET6],
        "ipv4-6": [socket.AF_INET, socket.AF_INET6],
        "ipv6-4": [socket.AF_INET6, socket.AF_INET],
    }[ip_version]
    addresses: list[str] = []
    failure: OSError | None = None
    for family in families:
        try:
            found = socket.getaddrinfo(name, None, family, socket.SOCK_DGRAM)
        except UnicodeError:
            failure = OSError(f"{name} is no host name")
            continue
        except OSError as error:
            failure = error
            continue
        addresses += [str(entry[4][0]).partition("%")[0] for entry in found]
    if not addresses:
        raise failure or OSError(f"{name} has no address")
    # Name servers give several addresses in turns, and a node is to stay at the one that it has.
    known = [address for address in _looked_up.get((name, ip_version), ()) if address in addresses]
    if len(_looked_up) >= NAMES_MAX:
        _looked_up.clear()
    _looked_up[name, ip_version] = list(dict.fromkeys([*known, *addresses]))
    return _looked_up[name, ip_version]


def _read_uidgid_files(directory: Path) -> dict[str, str]:
    files = {}
    try:
        entries = sorted(directory.iterdir())
    except OSError:
        return {}
    for entry in entries:
        if entry.name.startswith(".") or entry.name.endswith("~"):
            # An editor's: what is being written, or was before somebody was taken out.
            continue
        try:
            if entry.is_file():
                files[str(entry)] = read_text(entry)
        except OSError as error:
            raise ConfigError(f"cannot be read: {error.strerror}", file=str(entry)) from error
    return files
