"""What a unit that gives no hint of a payload may start on this host (OWN-42)."""

import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.errors import OperatorError
from totemd.ha import programs
from totemd.ha.accounts import Account
from totemd.ha.core.model.payload_names import PayloadKind, PayloadName
from totemd.ha.runner.supervisors import engines, guards
from totemd.ha.runner.supervisors.boot import starts_at_boot
from totemd.ha.runner.supervisors.claims import Claim, Supervisor, claims_of
from totemd.ha.runner.supervisors.listing import covered
from totemd.ha.runner.supervisors.state_files import names_in
from totemd.ha.runner.supervisors.survey import names_of, parse_all
from totemd.host.portability import require_attribute

SOCKETS: Final = (
    Path("/run/docker.sock"),
    Path("/run/podman/podman.sock"),
    Path("/run/libvirt/libvirt-sock"),
    Path("/run/libvirt/virtqemud-sock"),
)
_ALL_CONTAINERS: Final = [Claim(engine, ('"Name":"/.*"',)) for engine in (Supervisor.DOCKER, Supervisor.PODMAN)]


def has_engine() -> bool:
    """Return whether root could use an engine. Looks only at /run and the system's programs."""
    return can_use_engine(Account())


def can_use_engine(account: Account) -> bool:
    """Return whether a unit could start something on the system-wide docker, podman or libvirt. May block."""
    # podman needs no daemon.
    if not account.user and programs.is_installed("podman"):
        return True
    return any(_may_connect(account, path) for path in SOCKETS)


def _may_connect(account: Account, path: Path) -> bool:
    """Judge by the socket's mode, because a connection would start its daemon."""
    try:
        found = path.stat()
    except OSError:
        return False
    if not account.user or found.st_mode & stat.S_IWOTH:
        return True
    # An access list may admit anybody.
    with suppress(OSError):
        require_attribute(str(path), "system.posix_acl_access")
        return True
    groups = []
    with suppress(OperatorError):
        # A dynamic user does not exist before its start.
        groups = account.named_gids()
        credentials = account.resolve()
        groups = credentials.groups
        if credentials.uid in (0, found.st_uid):
            return True
    return bool(found.st_mode & stat.S_IWGRP) and found.st_gid in groups


def unguarded_at_boot() -> set[PayloadName]:
    """Return everything that a boot would start here, and that is no service's. Blocks, and raises OSError."""
    guarded = {claim for claims in guards.read_claims().values() for claim in claims}
    try:
        guests = engines.find(_ALL_CONTAINERS).guests
    except OperatorError as error:
        raise OSError(f"cannot tell what an interrupted start has left: {error}") from None
    returning = (guest for guest in guests if starts_at_boot(guest) and not covered(guarded, guest))
    names = {name for guest in returning for name in names_of(guest)[:1]}
    links = names_in(engines.LIBVIRT_AUTOSTART)
    autostarting = parse_all(f"{PayloadKind.LIBVIRT}:{link.removesuffix('.xml')}" for link in links)
    return names | {name for name in autostarting if guarded.isdisjoint(claims_of([name]))}
