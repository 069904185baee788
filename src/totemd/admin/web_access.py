"""Enables and disables remote access to the web UI on all nodes."""

import socket
import ssl
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import Final

from cryptography import x509

from totemd.admin.background import BackgroundCall
from totemd.admin.errors import CommandError
from totemd.admin.operation import Declaration, Timeout, operation
from totemd.admin.session import Session
from totemd.client.errors import Refused
from totemd.client.files import FileEntry
from totemd.client.records import Node
from totemd.config.uidgid import WEB_USER
from totemd.documents import InvalidDocument, decode, encode
from totemd.files.trust import root_only
from totemd.firewall.advice import how_to_open
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.host.addresses import machine_addresses
from totemd.host.web.authority import PEM, Authority, fingerprint_text, scope_of, widened
from totemd.host.web.migrations import add_published
from totemd.host.web.settings import (
    AUTHORITY,
    KEY,
    PORT,
    ROOT,
    SESSIONS,
    SETTINGS,
    Settings,
    as_host,
    as_hosts,
    is_address,
    link_to,
)
from totemd.record import record

PROBE_TIMEOUT_S: Final = 2.0
PROBE_INTERVAL_S: Final = 0.3

_LOCAL: Final = "It decides who can reach the API, and handles the key of the certificate authority."


@record
class NodeAccess:
    """What a node serves at `link`.

    `state` is "ready", "absent" (not a member), "other_certificate", or "closed" if it does not answer with TLS.
    """

    name: str
    link: str
    state: str


@record
class RemoteAccess:
    """Where the web UI is, and how to trust it. `authority` is "created", "widened" or "kept"."""

    changed: bool
    nodes: tuple[NodeAccess, ...]
    links: tuple[str, ...]
    """The links that are not tied to one node: further names, and floating addresses."""
    authority: str
    authority_file: str
    """The path of the authority's certificate in the shared files."""
    certificate: str
    fingerprint: str
    scope: tuple[str, ...]

    def __str__(self) -> str:
        notes = {"absent": "follows when it returns", "closed": "no answer", "other_certificate": "other certificate"}
        lines = ["Remote access is enabled on all nodes. Open the web UI at:"]
        lines += [f"  {link}" for link in self.links]
        for node in self.nodes:
            lines.append(f"  {node.link}  ({node.name}{f': {notes[node.state]}' if node.state in notes else ''})")
        trust = {
            "created": "The cluster has a new certificate authority. Import it into your browser:",
            "widened": "The certificate authority now covers more names. For those, import it again:",
            "kept": "To trust the nodes' certificates, import the cluster's authority into your browser:",
        }
        return "\n".join(
            [
                *lines,
                trust[self.authority],
                f"  totemctl files get {self.authority_file} > totemd-ca.crt",
                f"  SHA-256 fingerprint: {self.fingerprint}",
                "Log in with an API token. To create one: totemctl token create NAME --role admin",
            ]
        )


@record
class LocalAccess:
    """The result of `disable_remote_access`."""

    changed: bool
    nodes: tuple[NodeAccess, ...]

    def __str__(self) -> str:
        if not self.changed:
            return "Remote access is already disabled."
        return "Remote access is disabled. The certificate authority is kept for the next totemctl web enable."


def node_hosts(nodes: Iterable[Node], domains: Sequence[str]) -> list[str]:
    """Return the addresses and names of nodes, starting with the address of the first one."""
    hosts = []
    for node in nodes:
        hosts += [node.address, *(link.address for link in node.links), node.name]
        hosts += [f"{node.name}.{domain}" for domain in domains if "." not in node.name]
    return as_hosts(hosts)


def floating_addresses(definitions: Sequence[FileEntry]) -> list[str]:
    """Return the addresses in the entries of the services' definitions, whether or not the services run."""
    addresses: list[str] = []
    for entry in root_only(definitions):
        with suppress(InvalidDocument):
            addresses += decode(Definition, entry.data or b"").resources.addresses
    return as_hosts(address.partition("/")[0] for address in addresses)


@operation(
    Declaration("Enable remote access", "web enable", "Anyone on the network can reach the login page.", local=_LOCAL)
)
def enable_remote_access(
    session: Session,
    names: Sequence[str] | None = None,
    domains: Sequence[str] | None = None,
    port: int | None = None,
    new_authority: bool = False,
    timeout_s: Timeout = 30.0,
) -> RemoteAccess:
    """Serve the web UI and the HTTP API over HTTPS on all nodes, with certificates from the cluster's authority.

    Arguments that are None keep their values.
    """
    names, domains = _checked(names, is_domain=False), _checked(domains, is_domain=True)
    files = _current_files(session)
    if not session.store.status()["sealed"]:
        raise CommandError(
            "remote access needs an encrypted ring, because anyone on the network could read the authority's key and "
            "forge API tokens: set totem.secauth, or make this a managed cluster with totemctl cluster adopt"
        )
    trusted = {entry.path: entry.data or b"" for entry in root_only(list(files.values()))}
    before = Settings("", (), (), PORT)
    with suppress(InvalidDocument):
        before = decode(Settings, trusted.get(SETTINGS, b""))
    names = before.names if names is None else names
    domains = before.domains if domains is None else domains
    nodes, floating = session.daemon.nodes(), floating_addresses(_tree(session, DEFINITIONS))
    own = [each for each in machine_addresses() if not each.startswith(("fe80:", "169.254."))]
    hosts = as_hosts([*node_hosts(nodes, domains), *names, *floating, socket.gethostname(), *own])
    authority, certificate, how = _authority(session, {} if new_authority else trusted, hosts, domains)
    settings = Settings(
        fingerprint_text(certificate),
        scope_of(certificate),
        scope_of(authority.first),
        port or before.port,
        tuple(names),
        tuple(domains),
    )
    try:
        settings.validate()
    except InvalidDocument as error:
        raise CommandError(str(error), "usage") from None
    pem = certificate.public_bytes(PEM)
    # Equal settings are no change, although release 0.5 has encoded them differently.
    document = trusted[SETTINGS] if settings == before else encode(settings)
    changed = _write(session, files, {KEY: authority.encode(), AUTHORITY: pem, SETTINGS: document})

    session.progress("waiting for the nodes to serve the web UI")
    found = wait_for_access(nodes, settings.port, pem, timeout_s, "ready")
    for node in found if timeout_s else ():
        if node.state == "closed":
            session.warn(
                f"{node.name} does not answer at {node.link}: check `systemctl status totemd-web` and its firewall "
                f"({how_to_open('tcp', settings.port)})"
            )
        elif node.state == "other_certificate":
            session.warn(
                f"{node.name} serves another certificate. Unless it has --certificate, see `journalctl -u totemd-web`"
            )
    links = tuple(link_to(host, settings.port) for host in as_hosts([*names, *floating]))
    return RemoteAccess(changed, found, links, how, AUTHORITY, pem.decode(), settings.authority, settings.scope)


@operation(
    Declaration("Disable remote access", "web disable", "Remote browsers and scripts are cut off.", local=_LOCAL)
)
def disable_remote_access(session: Session, timeout_s: Timeout = 30.0) -> LocalAccess:
    """Return the web UI and the HTTP API of all nodes to local access, and end the sessions that the nodes share."""
    files = _current_files(session)
    if SETTINGS not in files:
        return LocalAccess(False, ())
    port = PORT
    with suppress(InvalidDocument):
        port = decode(Settings, files[SETTINGS].data or b"").port
    _change(session, [{"do": "remove", "path": path, "whole": True} for path in (SETTINGS, SESSIONS) if path in files])
    session.progress("waiting for the nodes to close the port")
    pem = files[AUTHORITY].data if AUTHORITY in files else None
    found = wait_for_access(session.daemon.nodes(), port, pem or b"", timeout_s, "closed")
    for node in found if timeout_s else ():
        if node.state == "absent":
            session.warn(f"{node.name} is absent, and may be reachable until it rejoins")
        elif node.state == "ready":
            session.warn(f"{node.name} still answers at {node.link}: see `totemctl files status` there")
        elif node.state == "other_certificate":
            session.warn(f"{node.name} still answers at {node.link}: look for --listen in `systemctl cat totemd-web`")
    return LocalAccess(True, found)


def _checked(texts: Sequence[str] | None, *, is_domain: bool) -> Sequence[str] | None:
    for text in filter(None, texts or ()):
        host = as_host(text)
        if is_domain and (host is None or is_address(host)):
            raise CommandError(f"invalid domain {text!r}: expected a name such as cluster.example.org", "usage")
        if host is None:
            raise CommandError(f"invalid name {text!r}: expected a host name or an IP address, without a port", "usage")
    return None if texts is None else as_hosts(texts)


def _current_files(session: Session) -> dict[str, FileEntry]:
    """Return the entries of remote access, including all changes made on any node. This needs root and quorum."""
    try:
        session.store.barrier()
        return {entry.path: entry for path in (ROOT, KEY) for entry in _tree(session, path)}
    except Refused as refusal:
        raise _explained(refusal) from None


def _explained(refusal: Refused) -> CommandError:
    texts = {
        "access": "only root may change remote access: use sudo",
        "conflict": "someone else has just changed remote access: run the command again",
    }
    return CommandError(texts.get(refusal.code, refusal.message), refusal.code)


def _tree(session: Session, path: str) -> tuple[FileEntry, ...]:
    try:
        return session.store.read_tree(path).entries
    except Refused as refusal:
        if refusal.code == "not_found":
            return ()
        raise


def _authority(
    session: Session, files: dict[str, bytes], hosts: Sequence[str], domains: Sequence[str]
) -> tuple[Authority, x509.Certificate, str]:
    """Return the authority, a certificate of it that covers `hosts` and `domains`, and how it came about."""
    now = datetime.now(UTC)
    if KEY not in files:
        authority = Authority.create(session.daemon.status().cluster_name, widened((), hosts, domains), now)
        return authority, authority.first, "created"
    try:
        authority = Authority.decode(files[KEY])
    except ValueError:
        raise CommandError(f"{KEY} is damaged: replace it with totemctl web enable --new-authority") from None
    add_published(authority, files.get(AUTHORITY, b""))
    current = authority.latest()
    scope = widened(scope_of(current), hosts, domains)
    if set(scope) == set(scope_of(current)):
        return authority, current, "kept"
    return authority, authority.certificate(scope, now), "widened"


def _write(session: Session, files: dict[str, FileEntry], contents: dict[str, bytes]) -> bool:
    """Store `contents` with the right owners and modes, in one transaction. Return whether anything changed."""
    rights = {ROOT: ("root", 0o755), SESSIONS: (WEB_USER, 0o700), AUTHORITY: ("root", 0o644), SETTINGS: ("root", 0o644)}
    steps: list[dict[str, object]] = [{"do": "directory", "path": one} for one in (ROOT, SESSIONS) if one not in files]
    for path, data in contents.items():
        if path not in files or files[path].data != data:
            steps.append({"do": "put", "path": path, "data": data})
    for path, (owner, mode) in rights.items():
        if path not in files or (files[path].owner, files[path].mode) != (owner, mode):
            steps.append({"do": "rights", "path": path, "owner": owner, "mode": mode})
    if steps:
        _change(session, steps, {path: files[path].version if path in files else 0 for path in contents})
    return bool(steps)


def _change(session: Session, steps: list[dict[str, object]], if_versions: dict[str, int] | None = None) -> None:
    try:
        # The store accepts `caller` only from root.
        session.store.change(steps, caller=("root", "root"), if_versions=if_versions)
    except Refused as refusal:
        raise _explained(refusal) from None


def wait_for_access(
    nodes: Sequence[Node], port: int, authority: bytes, timeout_s: float, wanted: str
) -> tuple[NodeAccess, ...]:
    """Connect to each member as a browser would, until it is in the `wanted` state or the time is up."""
    deadline = time.monotonic() + timeout_s
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with suppress(ssl.SSLError, ValueError):
        context.load_verify_locations(cadata=authority.decode())

    def follow(node: Node) -> NodeAccess:
        host = as_host(node.address) or node.name
        # 127.0.0.1 stays open for local access. Another loopback address answers only while all addresses do.
        address = "127.0.0.2" if (wanted, node.address) == ("closed", "127.0.0.1") else node.address
        probe = partial(_probe, address, port, as_host(node.address) or node.address, context)
        state = probe() if node.state == "member" else "absent"
        while state not in ("absent", wanted) and time.monotonic() < deadline:
            time.sleep(PROBE_INTERVAL_S)
            state = probe()
        return NodeAccess(node.name or str(node.nodeid), link_to(host, port), state)

    calls = [BackgroundCall(partial(follow, node)) for node in nodes]
    return tuple(call.result() for call in calls)


def _probe(address: str, port: int, host: str, context: ssl.SSLContext) -> str:
    try:
        with (
            socket.create_connection((address, port), PROBE_TIMEOUT_S) as connection,
            context.wrap_socket(connection, server_hostname=host),
        ):
            return "ready"
    except ssl.SSLCertVerificationError:
        return "other_certificate"
    except OSError, ValueError:
        return "closed"
