"""Loads corosync.conf from disk, using this host's name resolver, user database and IP addresses."""

import grp
import pwd
import socket
from dataclasses import replace
from pathlib import Path
from typing import Final

from totemd.config import Configuration, load
from totemd.config.addresses import needs_zone
from totemd.config.encoding import decode
from totemd.config.model import ConfigWarning
from totemd.errors import AddressAway, ConfigError, MachineError
from totemd.host.architecture import is_virtual_machine
from totemd.host.bounded_files import TooLarge, read_bounded
from totemd.host.paths import path_is_file
lazy from totemd.host.addresses import interfaces_with, machine_addresses

DEFAULT_FILE: Final = "/etc/corosync/corosync.conf"
FIRST_STEPS: Final = (
    "To set up a cluster, run totemctl cluster create NAME on the first host and totemctl cluster join on the others "
    "(with pcs: pcs cluster setup)"
)

FILE_SIZE_MAX: Final = 1024 * 1024

NAMES_MAX: Final = 1000
"""The maximum number of host names whose last DNS result is remembered."""

# DNS may return the same addresses in a different order. Later lookups are sorted to match the earlier result.
_looked_up: Final[dict[tuple[str, str], list[str]]] = {}
"""The addresses that the last DNS lookup returned for each (host name, IP version)."""


def read_configuration(
    path: str,
    node: str | None,
    more_addresses: tuple[str, ...] = (),
    keyfile: str | None = None,
    text: str | None = None,
    running_at: str | None = None,
) -> Configuration:
    """Read and validate corosync.conf. Raise ConfigError or MachineError if it is unusable.

    - `node` selects this host's nodelist entry, overriding automatic detection.
    - `more_addresses` are extra addresses to treat as local, such as the address of an interface that is down.
    - `keyfile` overrides the configured key file.
    - `text`, if given, is parsed instead of the file at `path`.
    - `running_at` is the daemon's current ring address. Pass it when reloading.
    """
    file = Path(path)
    try:
        text = read_text(file) if text is None else text
    except OSError as error:
        setup_hint = f". {FIRST_STEPS}" if isinstance(error, FileNotFoundError) else ""
        raise MachineError(
            f"cannot read the configuration {path}: {error.strerror}; choose one with -c FILE{setup_hint}"
        ) from error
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
    """Check that each IPv6 link-local address of this node names the right interface in its %INTERFACE suffix.

    Return the configuration, with a warning added for each wrong or ambiguous interface.

    `running` is False while the daemon is starting. In that case, raise AddressAway if every address of this node names
    a wrong interface.
    """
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
            text = (
                f"interfaces {', '.join(found)} all have the address {bare}, and {found[0]} is used; "
                f"to choose the interface, write {bare}%INTERFACE"
            )
        elif having and not found:
            text = f"interface {zone} does not have the address {bare}, but {having[0]} does; write {bare}%{having[0]}"
            misplaced.append(address)
        else:
            continue
        key = f"nodelist.node.{local.position}.ring{number}_addr"
        warnings.append(ConfigWarning(configuration.file, lines.get(key, 0), key, text))
    if misplaced and len(misplaced) == len(local.links) and not running:
        first = warnings[0]
        raise AddressAway(ConfigError(first.text, file=first.file, line=first.line, key=first.key), misplaced[0])
    return replace(configuration, warnings=(*configuration.warnings, *warnings)) if warnings else configuration


def read_text(file: Path) -> str:
    """Return the text of a configuration file. Raise ConfigError if it is too large, OSError if unreadable."""
    try:
        return decode(read_bounded(file, FILE_SIZE_MAX))
    except TooLarge:
        text = f"the configuration file is too large: the limit is {FILE_SIZE_MAX} bytes"
        raise ConfigError(text, file=str(file)) from None


def resolve(name: str, ip_version: str) -> list[str]:
    """Return the numeric addresses of `name`, in the families and order given by totem.ip_version."""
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
            failure = OSError(f"{name} is not a valid host name")
            continue
        except OSError as error:
            failure = error
            continue
        addresses += [str(entry[4][0]).partition("%")[0] for entry in found]
    if not addresses:
        raise failure or OSError(f"{name} has no address")
    # Keep the previous order, so that round-robin DNS does not change a node's address.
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
            # Skip editors' temporary and backup files: a backup may still grant access that was revoked.
            continue
        try:
            if path_is_file(entry):
                files[str(entry)] = read_text(entry)
        except OSError as error:
            raise ConfigError(f"cannot be read: {error.strerror}", file=str(entry)) from error
    return files
