"""Loading a configuration from text, checking syntax, schema, and the rules between values, in that order.

There is no IO here. The text, the name resolver and the host's addresses are arguments, so that the daemon,
`totemd -t`, tests and simulations all run the same checks.
"""

from collections.abc import Callable, Collection, Mapping
from typing import Final

from totemd.config import timing
from totemd.config.document import Document
from totemd.config.entries import lines_of, read_entries, token_for_libcpg
from totemd.config.identity import read_cluster_id, read_removed
from totemd.config.logs import read_logging, read_system
from totemd.config.model import JOIN_PORT_DEFAULT, Configuration, TimeoutSource, TotemParameters, TransportKind
from totemd.config.nodes import find_local, read_nodes
from totemd.config.quorum import read_quorum
from totemd.config.sealing import read_seal
from totemd.config.transport import check_version, read_transport, transport_kind
from totemd.config.uidgid import read_access
from totemd.config.witness import check_witness_ring
from totemd.limits import NET_MTU_DEFAULT, NET_MTU_DEFAULT_IPV6, NET_MTU_DEFAULT_KNET

NETMTU_MIN = 256
"""The smallest allowed `totem.netmtu` in bytes, which leaves room for the packet headers and a useful payload."""
NETMTU_MAX = 65507
"""The largest `totem.netmtu` for udp and udpu, in bytes. It is the largest UDP payload in IPv4."""

SILENCE_MIN_S: Final = 0.5

_NO_FILES: dict[str, str] = {}


def load(
    text: str,
    *,
    file: str,
    resolve: Callable[[str, str], list[str]],
    local_addresses: Collection[str],
    hostname: str = "",
    local_override: str | None = None,
    running_at: str | None = None,
    uidgid_files: Mapping[str, str] = _NO_FILES,
    resolve_user: Callable[[str], int] | None = None,
    resolve_group: Callable[[str], int] | None = None,
    is_guest: bool = False,
) -> Configuration:
    """Parse and validate `text`, the contents of `file`.

    Raise ConfigError with the file, line and key, what is wrong, and what to do.

    - `resolve(name, ip_version)` returns the numeric addresses of a name (ip_version as in corosync.conf(5)) or raises
      OSError. It is not called for numeric addresses.
    - `local_addresses` are the numeric addresses of this host's interfaces.
    - `local_override` (--node) identifies this node by name, id or address, if it would otherwise be ambiguous.
    - `running_at` is the address of a daemon that is reloading its file. The node with that address, if any, is the
      local node, and errors that would only prevent a start become warnings.
    - `uidgid_files` maps the names of the files in uidgid.d to their contents.
    - `resolve_user` and `resolve_group` return the id for a name or raise KeyError. Without them, only numeric ids are
      accepted.
    - `is_guest` means that this host is a virtual machine, which its hypervisor may pause.
    """
    document = Document(text, file, running=running_at is not None)
    check_version(document)
    kind = transport_kind(document)
    nodes = read_nodes(document, resolve)
    if any(node.address == running_at for node in nodes):
        local_override = running_at
    removed = read_removed(document, nodes, local_override)
    local = find_local(document, nodes, local_addresses, hostname, local_override)
    counted = count_nodes(document)
    usual = _default_netmtu(kind, ipv6=":" in local.address)
    totem, times = _read_totem(document, counted, usual, is_guest=is_guest)
    transport = read_transport(document, kind, local, times)
    seal = None if kind is TransportKind.KNET else read_seal(document)
    if seal is None and len(transport.links) > 1:
        text = "an unencrypted ring uses only its first link; to use all links, enable encryption (secauth: on)"
        document.warn(document.table("totem").warning("crypto_cipher", text))
    quorum = read_quorum(document, nodes, local)
    if quorum.witness is not None:
        check_witness_ring(document, totem)
    access = read_access(document, uidgid_files, resolve_user or _no_lookup, resolve_group or _no_lookup)
    section = document.table("totem")
    return Configuration(
        file=file,
        cluster_name=section.text("cluster_name") or "",
        config_version=section.number("config_version") or 0,
        nodes=nodes,
        local=local,
        totem=totem,
        transport=transport,
        quorum=quorum,
        logging=read_logging(document),
        system=read_system(document),
        access=access,
        entries=read_entries(document, nodes, local, transport, times, access),
        warnings=tuple(document.warnings),
        lines=lines_of(document),
        cluster_id=read_cluster_id(document),
        seal=seal,
        removed=removed,
        token_node_count=counted,
        join_port=section.number("join_port") or JOIN_PORT_DEFAULT,
    )


def _no_lookup(name: str) -> int:
    raise KeyError(name)


def count_nodes(document: Document) -> int:
    """Return the number of nodes used to scale the token timeout by token_coefficient."""
    # To get the same timeout as corosync, copy its way of counting: only nodes on link 0 count, and a node whose
    # section has nothing but an address counts twice.
    bare = [table for table in document.nodes if table.values.keys() == {"ring0_addr"}]
    count = sum("ring0_addr" in table.values for table in document.nodes) + len(bare)
    if bare and count > 2:
        text = (
            "this node entry has only an address. totemd copies a corosync quirk that counts such an entry as "
            "two nodes, which lengthens the token timeout by token_coefficient; "
            "add a nodeid to avoid this"
        )
        document.warn(bare[0].warning("nodeid", text))
    return count


def _default_netmtu(kind: TransportKind, *, ipv6: bool) -> int:
    if kind is TransportKind.KNET:
        return NET_MTU_DEFAULT_KNET
    return NET_MTU_DEFAULT_IPV6 if ipv6 else NET_MTU_DEFAULT


def _read_totem(
    document: Document, node_count: int, default_netmtu: int, *, is_guest: bool
) -> tuple[TotemParameters, dict[str, int]]:
    section = document.table("totem")
    raw = {key: number for key in section.values if (number := section.number(key)) is not None}
    netmtu = raw.get("netmtu", 0) or default_netmtu
    maximum = max(NETMTU_MAX, default_netmtu)
    if not NETMTU_MIN <= netmtu <= maximum:
        text = (
            f"invalid MTU {netmtu}: expected {NETMTU_MIN} to {maximum} bytes, or 0 for the default of {default_netmtu}"
        )
        raise section.error("netmtu", text)
    times = timing.derive(raw, node_count)
    for key, text in timing.problems(times, raw):
        raise section.error(key, text)
    for key, text in timing.warnings(times, min(netmtu, NET_MTU_DEFAULT) if document.is_knet else netmtu, node_count):
        document.warn(section.warning(key, text))
    cancel = section.flag("cancel_token_hold_on_retransmit")
    direct = section.flag("direct_token", default=True)
    silence = section.number("silence")
    if silence is None:
        managed = TimeoutSource.MANAGED_GUEST if is_guest else TimeoutSource.MANAGED
        default = managed if "cluster_id" in section.values else TimeoutSource.TOKEN
        silence_s, source = timing.failure_timeout(times, raw, default)
    else:
        silence_s, source = silence / 1000, TimeoutSource.SILENCE
        if 0 < silence_s < SILENCE_MIN_S:
            text = (
                f"a failure timeout of {silence} ms is too short: use at least {SILENCE_MIN_S * 1000:.0f} ms, "
                "or 0 to turn heartbeat-based failure detection off"
            )
            raise section.error("silence", text)
    # Without a quorum lease, a node that is cut off would still be quorate when it delivers its last submissions.
    direct = direct and silence_s > 0
    usual_wait_ms = 1000 * timing.MANAGED_QUARANTINE_WAIT_S if "cluster_id" in section.values else 0
    parameters = timing.parameters(
        times,
        netmtu=netmtu,
        cancel_hold=cancel,
        direct_token=direct,
        silence_s=silence_s,
        silence_source=source,
        written=raw,
        token_for_libcpg=token_for_libcpg(section),
        quarantine_wait_s=raw.get("quarantine_wait", usual_wait_ms) / 1000,
    )
    return parameters, times
