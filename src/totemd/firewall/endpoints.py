"""The TCP ports at which clients reach the running services and the web UI, and which of them the firewall closes."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from ipaddress import ip_address
from urllib.parse import urlsplit

from totemd.client._files import Files
from totemd.client.errors import ProtocolError, Refused
from totemd.client.records import Node, as_map
from totemd.client.requests import Request
from totemd.documents import InvalidDocument, decode
from totemd.errors import OperatorError, printable
from totemd.firewall.published import published_ports
from totemd.firewall.status import Opening, Shared
from totemd.ha.core.model.definitions import Resources
from totemd.ha.core.model.paths import GUESTS
from totemd.ha.core.model.reports import Fitness, Listener, Mirror
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.model.templates import instance_of
from totemd.host.web.settings import SETTINGS, Settings
from totemd.ids import NodeId
from totemd.ownership.states import State
from totemd.record import record


@record
class Endpoint:
    """A TCP port on one node. `service` is empty for the web UI."""

    service: str
    nodeid: NodeId
    version: int
    address: str
    """Empty for any address of the host."""
    port: int
    inner_port: int = 0
    """The container's port, if the host forwards the connections."""
    is_checked: bool = False
    """Whether the service's check names this address and port."""

    @property
    def hook(self) -> str:
        return "forward" if self.inner_port else "input"

    @property
    def match(self) -> str:
        """nft's match for the packets to this port."""
        return f"meta l4proto tcp ct original proto-dst {self.port}" if self.inner_port else f"tcp dport {self.port}"

    def lies_in(self, opening: Opening) -> bool:
        first, last = map(ip_address, opening.addresses)
        return (
            opening.ports[0] <= self.port <= opening.ports[1]
            and opening.inner_ports[0] <= self.inner_port <= opening.inner_ports[1]
            and first.version == self.version
            and (not self.address or int(first) <= int(ip_address(self.address)) <= int(last))
        )


@record
class CutOff:
    """A service, or with "" the web UI, that no other host can reach on a node. `rule` on `hook` admits clients."""

    service: str
    nodeid: NodeId
    ports: tuple[int, ...]
    rule: str
    hook: str
    resource: str = ""
    """The service's DRBD resource, if the ports are those of its mirroring."""


def cut_off(files: Files, shared: Shared, nodes: Sequence[Node], snapshot: Snapshot | None) -> tuple[CutOff, ...]:
    """Return what the members' tables close to all clients: a service's checked port, all its ports, or DRBD's."""
    if not shared.is_enabled:
        return ()
    groups: dict[tuple[str, NodeId], list[Endpoint]] = {}
    # The status of its service names a container's definition that cannot be decoded.
    for one in endpoints(files, nodes, snapshot, skip_undecodable=True):
        groups.setdefault((one.service, one.nodeid), []).append(one)
    openings: dict[NodeId, Sequence[Opening]] = {}
    for node in nodes:
        report = shared.report(node.nodeid)
        if report is not None and report.openings and report.version == shared.version:
            openings[node.nodeid] = report.openings
    found = []
    for (service, nodeid), group in groups.items():
        if nodeid not in openings:
            continue
        needed = [one for one in group if one.is_checked] or group
        if not any(one.lies_in(opening) for one in needed for opening in openings[nodeid]):
            hook = needed[0].hook
            rule = "; ".join(dict.fromkeys(f"{one.match} accept" for one in needed if one.hook == hook))
            found.append(CutOff(service, nodeid, tuple(sorted({one.port for one in needed})), rule, hook))
    if snapshot is not None:
        for nodeid, open_ports in openings.items():
            found.extend(_closed_mirrors(nodeid, open_ports, snapshot))
    return tuple(found)


def _closed_mirrors(nodeid: NodeId, openings: Sequence[Opening], snapshot: Snapshot) -> Iterator[CutOff]:
    """Yield the resources that cannot connect in either direction. The peer has the same ruleset."""
    for service, mirror in _mirrors_of(nodeid, snapshot):
        try:
            ends = [
                Endpoint(service, nodeid, ip_address(end.address).version, end.address, end.port) for end in mirror.ends
            ]
        except ValueError:
            continue
        if ends and not any(end.lies_in(opening) for end in ends for opening in openings):
            ports = tuple(sorted({end.port for end in ends}))
            yield CutOff(service, nodeid, ports, mirror_rules(mirror), "input and output", mirror.resource)


def mirror_rules(mirror: Mirror) -> str:
    """Return the rules that let a DRBD resource connect. They suit input and output chains."""
    ports = ", ".join(map(str, sorted({end.port for end in mirror.ends})))
    addresses = printable(", ".join(end.address for end in mirror.ends))
    sources = f"{'ip6' if ':' in addresses else 'ip'} saddr {{ {addresses} }}"
    return "; ".join(f"{sources} tcp {field} {{ {ports} }} accept" for field in ("dport", "sport"))


def endpoints(
    files: Files, nodes: Sequence[Node], snapshot: Snapshot | None, *, skip_undecodable: bool = False
) -> Iterator[Endpoint]:
    """Yield the known ports of the web UI and of the running services, on the members."""
    skipped = (Refused, OperatorError) if skip_undecodable else (Refused,)
    members = [node.nodeid for node in nodes if node.state == "member"]
    with suppress(Refused, InvalidDocument):
        port = decode(Settings, files.get(SETTINGS).data or b"").port
        yield from (Endpoint("", nodeid, version, "", port) for nodeid in members for version in (4, 6))
    if snapshot is None:
        return
    for name, definition in snapshot.definitions.items():
        held = snapshot.owners.get(name)
        if held and held.owner.instance and held.state == State.RUNNING and held.owner.nodeid in members:
            fitness = snapshot.fitness.get(held.owner.nodeid, {}).get(name, Fitness(name))
            with suppress(*skipped):
                ports = dict.fromkeys(fitness.exposure.listeners, 0) | dict(_published(files, definition.resources))
                yield from _of_service(name, held.owner.nodeid, definition.resources, ports)


def mirrors(nodes: Sequence[Node], snapshot: Snapshot) -> Iterator[Mirror]:
    """Yield the DRBD resources as each node has last reported them. They mirror while their service is stopped, too."""
    for node in nodes:
        yield from (mirror for _, mirror in _mirrors_of(node.nodeid, snapshot))


def _mirrors_of(nodeid: NodeId, snapshot: Snapshot) -> Iterator[tuple[str, Mirror]]:
    for service, fitness in snapshot.fitness.get(nodeid, {}).items():
        if service in snapshot.definitions:
            yield from ((service, mirror) for mirror in fitness.exposure.mirrors)


def _of_service(name: str, nodeid: NodeId, resources: Resources, ports: dict[Listener, int]) -> Iterator[Endpoint]:
    floating = [ip_address(address.partition("/")[0]) for address in resources.addresses]
    check, checked = urlsplit(resources.check), []
    with suppress(ValueError):
        if (host := ip_address(check.hostname or "")) in floating:
            checked.append(Listener(str(host), check.port or (443 if check.scheme == "https" else 80)))
    # podman also listens on a published port, only to reserve it.
    inner = {listener.port: port for listener, port in ports.items() if port}
    for listener in (*ports, *checked):
        with suppress(ValueError):
            bound, port = ip_address(listener.address), listener.port
            places = [] if bound.is_loopback else [(bound.version, str(bound))]
            if bound.is_unspecified:
                places = [(one.version, str(one)) for one in floating] or [(4, ""), (6, "")]
            for version, address in places:
                # A socket on :: may also take IPv4.
                if version <= bound.version:
                    yield Endpoint(name, nodeid, version, address, port, inner.get(port, 0), listener in checked)


def _published(files: Files, resources: Resources) -> Iterator[tuple[Listener, int]]:
    """Yield the ports that the service's containers publish, each with the container's port."""
    for instance in filter(None, map(instance_of, resources.units)):
        if instance.kind != "podman":
            continue
        for address, port, inner_port in _ports_of(files, f"{GUESTS}/{instance.name}.podman"):
            yield Listener(address, port), inner_port


def _ports_of(files: Files, path: str) -> list[tuple[str, int, int]]:
    # Release 0.6 lacks the request, but lets other users read the file.
    try:
        return published_ports(files.get(path).data or b"", path)
    except Refused as refusal:
        if refusal.code != "access":
            raise
    return files.call(Request("files_ports", {"path": path}, _decode_ports))


def _decode_ports(value: object) -> list[tuple[str, int, int]]:
    try:
        return [(str(address), int(port), int(inner_port)) for address, port, inner_port in as_map(value)["ports"]]
    except (KeyError, TypeError, ValueError) as error:
        raise ProtocolError(f"invalid list of published ports: {error}") from None
