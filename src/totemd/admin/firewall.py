"""The operations on the cluster-wide firewall."""

import os
import time
from typing import Final

from totemd.admin.errors import CommandError
from totemd.admin.given_files import read_given
from totemd.admin.operation import Declaration, Timeout, operation
from totemd.admin.session import Session
from totemd.client.errors import Refused
from totemd.client.protocol import TOTEMD, socket_path
from totemd.firewall import node
from totemd.firewall.endpoints import Endpoint, endpoints, mirrors
from totemd.firewall.review import Review
from totemd.firewall.ruleset import FirewallError, compile_ruleset
from totemd.firewall.shared import ENABLED, ROOT, RULESET
from totemd.firewall.status import NodeFirewall, Shared, read_shared
from totemd.ha.core.model.paths import OWNERS
from totemd.ha.core.model.reports import SURVEY_S
from totemd.host.paths import path_exists
from totemd.naming import abbreviated
from totemd.record import record
from totemd.written import decode_text, plain_spaces

RULESET_MAX_BYTES: Final = 1024 * 1024
POLL_S: Final = 0.1
PORT_REPORT_S: Final = 2 * SURVEY_S + 2
"""How long after a service's start its runner has reported the ports: two of its surveys."""

_LOCAL: Final = "It decides who can reach the hosts, and nft checks the ruleset as root."
_ON_HOST: Final = "It changes this host's nftables."
_NOTES: Final = {"behind": "see `journalctl -u totemd-firewall` there", "absent": "follows when it returns"}


@record
class Firewall:
    """The state of the firewall. `version` is that of the stored ruleset; 0 if there is none."""

    enabled: bool
    version: int
    nodes: tuple[NodeFirewall, ...]

    def __str__(self) -> str:
        lines = [f"The firewall is {'enabled' if self.enabled else 'disabled'}."]
        if not self.enabled:
            lines[0] += " A ruleset is stored." if self.version else " No ruleset is stored."
        width = max((len(each.name) for each in self.nodes), default=0)
        for each in self.nodes:
            if self.enabled or each.state != "off":
                note = each.error or _NOTES.get(each.state)
                lines.append(f"  {each.name:{width}}  {each.state}{f': {note}' if note else ''}")
        return "\n".join(lines)


@record
class LocalTable:
    """The result of an operation on this host's table."""

    changed: bool
    summary: str

    def __str__(self) -> str:
        return self.summary


@operation(Declaration("Firewall", "firewall status", route="GET /firewall", right="files_read"))
def firewall_status(session: Session) -> Firewall:
    """Show whether the firewall is enabled, and whether each node has applied the ruleset."""
    shared = read_shared(session.store)
    return Firewall(shared.is_enabled, shared.version, tuple(map(shared.of_node, session.daemon.nodes())))


@operation(Declaration("Set the ruleset", "firewall set FILE", "It can cut clients off from all nodes.", local=_LOCAL))
def set_ruleset(session: Session, file: str, timeout_s: Timeout = 10.0) -> Firewall:
    """Check a ruleset and store it. If the firewall is enabled, all nodes apply it."""
    shared = _current(session, "/")
    data = read_given(file, RULESET_MAX_BYTES)
    _check(session, data)
    data = plain_spaces(decode_text(data, file)).encode()
    return _change(session, _put(shared, RULESET, data), timeout_s)


@operation(Declaration("Enable the firewall", "firewall enable", "It can cut clients off.", local=_LOCAL))
def enable_firewall(session: Session, timeout_s: Timeout = 10.0) -> Firewall:
    """Apply the stored ruleset on all nodes, now and at every boot."""
    shared = _current(session, "/", ROOT, RULESET)
    if not shared.version:
        raise CommandError("no ruleset is stored: run totemctl firewall set FILE first", "not_exist")
    _check(session, shared.ruleset)
    # Even if it is enabled already, the new file makes all nodes look again.
    return _change(session, _put(shared, ENABLED, b"Remove this file to disable the firewall.\n"), timeout_s)


@operation(Declaration("Disable the firewall", "firewall disable", "All ports become reachable.", local=_LOCAL))
def disable_firewall(session: Session, timeout_s: Timeout = 10.0) -> Firewall:
    """Remove the table from all nodes. The ruleset stays stored."""
    shared = _current(session, "/", ROOT)
    return _change(session, [{"do": "remove", "path": ENABLED, "whole": True}] if shared.is_enabled else [], timeout_s)


@operation(Declaration("Apply the firewall here", "firewall apply", local=_ON_HOST, needs_id=False))
def apply_firewall(session: Session, keep_unloaded: bool = False) -> LocalTable:
    """Bring this host's table in line with the shared files."""
    _require_root()
    try:
        error = node.synchronize(keep_unloaded=keep_unloaded)
    except (OSError, FirewallError) as failure:
        error = str(failure)
    if error:
        raise CommandError(error)
    return LocalTable(
        True, "This host's table is up to date." if path_exists(node.SCRIPT) else "This host has no table."
    )


@operation(
    Declaration(
        "Unload the firewall here", "firewall unload", "All ports become reachable.", local=_ON_HOST, needs_id=False
    )
)
def unload_firewall(session: Session, purge: bool = False) -> LocalTable:
    """Remove this host's table until the next `apply` or boot. This needs no quorum."""
    _require_root()
    try:
        was_used = node.unload(purge=purge)
    except (OSError, FirewallError) as error:
        raise CommandError(f"cannot remove the firewall's table: {error}") from None
    return LocalTable(was_used, "This host's table is removed." if was_used else "This host has no table.")


def unload_after_leaving(session: Session) -> None:
    """Remove the table from a host that has left the cluster, and warn if that fails."""
    if socket_path(session.socket) == TOTEMD.socket:
        try:
            node.unload(purge=True)
        except (OSError, FirewallError) as error:
            session.warn(f"the firewall is still in force ({error}): run totemctl firewall unload --purge as root")


def _require_root() -> None:
    if os.geteuid():
        raise CommandError("only root may change the firewall: use sudo", "access")


def _current(session: Session, *trusted: str) -> Shared:
    _require_root()
    try:
        session.store.barrier()
    except Refused as refusal:
        hint = "To turn the firewall off on this host only, run totemctl firewall unload"
        raise CommandError(f"{refusal.message}. {hint}", refusal.code) from None
    shared = read_shared(session.store)
    if problem := shared.exposed(trusted):
        raise CommandError(problem, "access")
    return shared


def _check(session: Session, data: bytes) -> None:
    traffic = node.local_traffic()
    try:
        compiled = compile_ruleset(data, traffic)
    except FirewallError as error:
        raise CommandError(f"nothing was changed: {error}", "invalid") from None
    services, found = _services_and_ports(session)
    view = session.services.view()
    for warning in Review(compiled, traffic, found).warnings(services, mirrors(view.nodes, view.snapshot)):
        session.warn(warning)


def _services_and_ports(session: Session) -> tuple[set[str], list[Endpoint]]:
    """Return the services that should run, and the known ports. Wait for those of a service that has just started."""
    deadline = time.monotonic() + PORT_REPORT_S
    while True:
        view = session.services.view()
        services = {name for name, one in view.snapshot.definitions.items() if one.started}
        found = list(endpoints(session.store, view.nodes, view.snapshot))
        unknown = services - {one.service for one in found}
        if time.monotonic() > deadline or not any(_has_just_changed(session, name) for name in unknown):
            return services, found
        time.sleep(5 * POLL_S)


def _has_just_changed(session: Session, service: str) -> bool:
    try:
        return time.time() - session.store.get(f"{OWNERS}/{service}").mtime_ns / 1e9 < PORT_REPORT_S
    except Refused:
        return False


def _put(shared: Shared, path: str, data: bytes) -> list[dict[str, object]]:
    steps: list[dict[str, object]] = [
        {"do": "directory", "path": ROOT, "may_exist": True},
        {"do": "rights", "path": ROOT, "owner": "root", "mode": 0o755},
    ]
    if shared.exposed([path]):
        steps.append({"do": "remove", "path": path, "whole": True})
    return [*steps, {"do": "put", "path": path, "data": data, "mode": 0o644}]


def _change(session: Session, steps: list[dict[str, object]], timeout_s: float) -> Firewall:
    """Commit `steps`, and wait for the members' reports. Raise CommandError if one has not followed."""
    if steps:
        session.store.change(steps)
    deadline = time.monotonic() + timeout_s
    while _in_state(status := firewall_status(session), "behind") and time.monotonic() < deadline:
        time.sleep(POLL_S)
    if timeout_s and (names := _in_state(status, "behind", "failed")):
        raise CommandError(f"the change is stored, but not in force on {abbreviated(names)}. {status}", "open")
    if timeout_s and status.enabled and node.is_unwrapped():
        session.warn(
            "systemd cannot run totemd's wrapper for nft on this host, so a reload or stop of nftables.service can "
            "remove the table for some seconds; totemctl firewall apply brings it back at once"
        )
    return status


def _in_state(status: Firewall, *states: str) -> list[str]:
    return [each.name for each in status.nodes if each.state in states]
