"""Says where the loaded table differs from a ruleset's text, and whom it shuts out."""

from collections.abc import Iterable, Iterator
from functools import cache, partial
from ipaddress import IPv4Address, IPv6Address, ip_address, summarize_address_range
from itertools import islice, product
from typing import Final

from totemd.errors import printable
from totemd.firewall.endpoints import Endpoint, mirror_rules
from totemd.firewall.regions import Algebra, Region, Span, TooComplex, box, boxes
from totemd.firewall.ruleset import Compiled, Objects
from totemd.firewall.status import Opening
from totemd.firewall.traffic import MIGRATION, Traffic, open_ports
from totemd.firewall.verdicts import ADDRESS, CLIENT, INNER_PORT, PORT, Verdict, judge
from totemd.ha.core.model.reports import Listener, Mirror

OPENINGS_MAX: Final = 200
NETWORKS_SHOWN: Final = 4

_FAMILIES: Final[dict[int, type[IPv4Address | IPv6Address]]] = {4: IPv4Address, 6: IPv6Address}


def openings(table: Objects) -> tuple[Opening, ...]:
    """Return the TCP ports that some client may reach, or nothing if the table is too complex."""
    found = []
    for (version, family), is_forwarded in product(_FAMILIES.items(), (False, True)):
        try:
            admitted = judge(table, version, is_forwarded=is_forwarded).admitted
            admitted = Algebra().both(admitted, box({INNER_PORT: (1, 65535) if is_forwarded else (0, 0)}))
        except TooComplex:
            return ()
        for ports, inner_ports, addresses in islice(boxes(admitted, ADDRESS + 1), OPENINGS_MAX + 1):
            found.append(Opening(ports, inner_ports, tuple(str(family(each)) for each in addresses)))
    return tuple(found) if len(found) <= OPENINGS_MAX else ()


class Review:
    """Compares a ruleset with its table, and the table with what clients use."""

    def __init__(self, compiled: Compiled, traffic: Traffic, endpoints: Iterable[Endpoint]) -> None:
        self._compiled, self._traffic, self._endpoints = compiled, traffic, list(endpoints)
        self._written, self._loaded = cache(partial(judge, compiled.written)), cache(partial(judge, compiled.table))
        self._sets = Algebra()

    def warnings(self, services: Iterable[str] = (), mirrors: Iterable[Mirror] = ()) -> Iterator[str]:
        """Yield what the administrator has to know before relying on the ruleset. `services` should run."""
        for port in self._compiled.filtered_ssh_ports:
            yield f"the ruleset filters ssh on port {port}: try a new login before you close this one"
        try:
            yield from dict.fromkeys(filter(None, map(self._mirror_warning, mirrors)))
            yield from self._closed()
            unknown = ", ".join(sorted(set(services) - {one.service for one in self._endpoints}))
            if unknown and any(self._loaded(*each).refused for each in product(_FAMILIES, ("tcp", "udp"))):
                yield f"the ruleset may cut off these services, of which no TCP port is known: {unknown}"
            yield from self._kept_open()
            yield from self._forwarded()
        except TooComplex:
            yield "the ruleset is too complex to tell which ports are open: try them from a client"

    def _connection(self, client: Listener, server: Listener) -> Verdict:
        """Judge a connection between two nodes, which both have the table. Raise ValueError for a bad address."""
        source = ip_address(client.address)
        target = Endpoint("", 0, source.version, server.address, server.port)
        place = self._sets.both(_at(target), box({CLIENT: (int(source), int(source))}))
        leaving = self._loaded(source.version, is_outgoing=True)
        arriving = self._loaded(source.version)
        admitted = self._sets.both(place, leaving.admitted, arriving.admitted)
        refused = self._sets.both(place, self._sets.either(leaving.refused, arriving.refused))
        return Verdict(admitted, refused)

    def _mirror_warning(self, mirror: Mirror) -> str:
        """Return "" if DRBD can connect again. Its present connection may last, and hide that it cannot."""
        label = f"the mirroring of DRBD resource {printable(mirror.resource)}"
        try:
            first, second = mirror.ends
            verdicts = self._connection(first, second), self._connection(second, first)
        except ValueError:
            return f"the ruleset may cut off {label}, whose addresses are not known"
        # Both hosts try to connect, and one direction is enough.
        if any(verdict.admitted and not verdict.refused for verdict in verdicts):
            return ""
        ports = ", ".join(map(str, sorted({first.port, second.port})))
        rules = mirror_rules(mirror)
        effect = "may cut off" if any(verdict.admitted for verdict in verdicts) else "cuts off"
        return f"the ruleset {effect} {label} (TCP {ports}): begin each input and output chain with `{rules}`"

    def _closed(self) -> Iterator[str]:
        groups = {
            f"ssh (TCP {port})": [Endpoint("", 0, version, "", port) for version in _FAMILIES]
            for port in self._compiled.filtered_ssh_ports
        }
        for one in self._endpoints:
            groups.setdefault(_label(one), []).append(one)
        unsure = []
        for label, group in groups.items():
            clients: dict[int, list[Span]] = {}
            is_sure = False
            for version, inner_port, place in dict.fromkeys((one.version, one.inner_port, _at(one)) for one in group):
                verdict = self._loaded(version, is_forwarded=bool(inner_port))
                if admitted := self._sets.both(verdict.admitted, place):
                    sources = self._sets.either(*(box({0: each[CLIENT]}) for each in boxes(admitted, CLIENT + 1)))
                    clients[version] = [span for (span,) in boxes(sources, 1)]
                    refused = self._sets.both(verdict.refused, place)
                    is_sure |= bool(self._sets.both(admitted, self._sets.outside(refused)))
            if not clients:
                remedy = f"begin each {group[0].hook} chain with `{group[0].match} accept`"
                if any(chain.get("hook") == "output" for chain in self._compiled.written["chain"]):
                    remedy += ", and let the replies out"
                yield f"the ruleset cuts off {label}: to admit clients, {remedy}"
            elif networks := _few_networks(clients):
                yield f"the ruleset admits clients to {label} only from {networks}"
            elif not is_sure:
                unsure.append(label)
        if unsure:
            yield f"access to {', '.join(unsure)} depends on more than addresses and ports: try it from a client"

    def _is_kept_open(self, protocol: str, ports: Span) -> bool:
        for version in _FAMILIES:
            written, loaded = self._written(version, protocol), self._loaded(version, protocol)
            for more, fewer in ((loaded.admitted, written.admitted), (written.refused, loaded.refused)):
                if self._sets.both(box({PORT: ports}), more, self._sets.outside(fewer)):
                    return True
        return False

    def _kept_open(self) -> Iterator[str]:
        for port in self._traffic.ssh_ports:
            if self._is_kept_open("tcp", (port, port)):
                whom = (
                    "addresses that only the policy drops" if port in self._compiled.filtered_ssh_ports else "everyone"
                )
                yield (
                    f"ssh (TCP {port}) stays open to {whom}: to restrict it, add `tcp dport {port} drop` after the "
                    "rules that admit it"
                )
        kept = [
            f"{protocol.upper()} {first}" + (f"-{last}" if last > first else "")
            for protocol, first, last in open_ports(self._traffic)
            if self._is_kept_open(protocol, (first, last))
        ]
        if kept:
            yield f"the cluster's ports stay open to everyone: {', '.join(kept)}"
        if self._traffic.peers and self._is_kept_open("udp", (1, 65535)):
            yield "all UDP ports stay open to the nodes"
        if self._is_kept_open("tcp", (MIGRATION.first, MIGRATION.last)):
            yield f"TCP {MIGRATION.span('-')} stays open to the nodes and the services' migration networks"

    def _forwarded(self) -> Iterator[str]:
        """Name the published ports that the input chains would refuse to someone, while nothing else does."""
        policies = [(chain.get("hook"), chain.get("policy")) for chain in self._compiled.written["chain"]]
        if ("forward", "drop") in policies:
            return
        for one in self._endpoints:
            if one.inner_port:
                direct, forwarded = self._written(one.version), self._loaded(one.version, is_forwarded=True)
                if self._sets.both(_at(one), direct.refused) and not self._sets.both(_at(one), forwarded.refused):
                    yield (
                        f"{_label(one)} stays open to everyone, because a published port bypasses the input chain: "
                        f"to close it, begin a chain on the forward hook with `{one.match} ct status dnat drop`"
                    )
        if ("input", "drop") in policies and ("forward", "accept") not in policies:
            yield "ports that containers publish are not filtered, because no chain has the forward hook"


def _at(one: Endpoint) -> Region:
    values = {PORT: one.port, INNER_PORT: one.inner_port}
    if one.address:
        values[ADDRESS] = int(ip_address(one.address))
    return box({coordinate: (value, value) for coordinate, value in values.items()})


def _label(one: Endpoint) -> str:
    name = f"the service {one.service}" if one.service else "the web UI"
    return f"{name} (TCP {one.port}{one.address and f' on {one.address}'})"


def _few_networks(clients: dict[int, list[Span]]) -> str:
    """List the clients' networks, unless they are most of the world."""
    networks: list[str] = []
    for version, spans in clients.items():
        family = _FAMILIES[version]
        if sum(last - first for first, last in spans) > 2 ** (family(0).max_prefixlen - 1):
            return ""
        for first, last in spans:
            networks += map(str, summarize_address_range(family(first), family(last)))
    more = len(networks) - NETWORKS_SHOWN
    return ", ".join(networks[:NETWORKS_SHOWN]) + (f" and {more} more" if more > 0 else "")
