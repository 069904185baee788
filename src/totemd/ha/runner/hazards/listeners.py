"""Finds running services whose programs do not listen on their floating addresses, and so refuse the clients."""

import os
import socket
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from ipaddress import ip_address, ip_interface
from typing import Final

from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.definitions import Resources
from totemd.ha.core.model.warning_kinds import NOT_LISTENING, UNVERIFIED
from totemd.ha.runner import cgroups
from totemd.ha.runner.audits import reachability
from totemd.ha.runner.audits.reachability import Bound
from totemd.ha.runner.audits.survey import check_target
from totemd.ha.runner.sources.source import HostSource, Watched
from totemd.host.address_monitor import LOOPBACK_INDEX
from totemd.host.clock import clock
from totemd.host.processes import EXAMINED_MAX, cgroup_processes
from totemd.host.shortage.failures import unless_shortage
from totemd.ownership.states import State
from totemd.record import record

CONFIRM_S: Final = 9.0
"""How long a finding must hold. A program may open its ports one by one, or close them for a reload."""
NAMED_MAX: Final = 4
DOCKER: Final = "docker.service"
WEB_PORTS: Final = (80, 443)


@record
class Server:
    """What the configuration says about a running service."""

    resources: Resources
    units: tuple[str, ...]
    socket_ports: frozenset[int] = frozenset()
    """The ports of its socket units, on which systemd listens for it."""
    handing_over: str = ""
    """A unit whose payload runs outside its cgroup."""
    uses_docker: bool = False
    """Whether such a unit depends on docker."""

    @property
    def ips(self) -> list[str]:
        return [str(ip_interface(address).ip) for address in self.resources.addresses]

    @property
    def all_units(self) -> tuple[str, ...]:
        """The units whose sockets may be the service's."""
        units = (*self.units, *self.resources.shared)
        return (*units, DOCKER) if self.uses_docker else units


@record
class Sight:
    """The sockets that are known to work for a service."""

    own: tuple[Bound, ...] = ()
    of_helpers: tuple[Bound, ...] = ()
    """Those of its shared units, such as a proxy that runs on every node."""
    blind_spot: str = ""
    """Why it may have further ones."""
    of_docker: tuple[Bound, ...] = ()
    """The published ports of all containers, among which are the service's."""


def _receives(bound: Bound, ip: str) -> bool:
    wildcard = "::" if ":" in ip else "0.0.0.0"
    return bound.address in (ip, wildcard) and bound.interface != LOOPBACK_INDEX


def _is_for_replies(bound: Bound, ephemeral: range) -> bool:
    """Return whether a socket may be a client's. With UDP, only the port hints at that."""
    return bound.protocol == socket.IPPROTO_UDP and bound.port in ephemeral


def _are_all_open(sockets: Collection[Bound], ip: str) -> bool:
    ports = {(bound.protocol, bound.port) for bound in sockets}
    open_ports = {(bound.protocol, bound.port) for bound in sockets if _receives(bound, ip)}
    return bool(ports) and open_ports == ports


def _proof(ip: str, server: Server, sight: Sight, servers: Collection[Bound]) -> tuple[Bound, ...] | None:
    """Return the sockets that are enough to show that an address is served, whatever others there are."""
    url = server.resources.check
    checked_ip, checked_port = check_target(url) if url else ("", 0)
    if checked_ip == ip:
        return ()
    for bound in servers:
        if not _receives(bound, ip):
            continue
        if bound in sight.own or bound in sight.of_helpers:
            return (bound,)
        # Such a socket is a proxy's, as for a container's published port. Time servers bind UDP on every address.
        if bound.protocol == socket.IPPROTO_TCP and (bound.address == ip or bound.port == checked_port):
            return (bound,)
    return None


def _is_served(ip: str, server: Server, sight: Sight, servers: Collection[Bound]) -> bool:
    return _are_all_open(sight.of_docker, ip) or _proof(ip, server, sight, servers) is not None


def _listed(sockets: Collection[Bound]) -> str:
    names = set()
    for bound in sockets:
        address = f"[{bound.address}]" if ":" in bound.address else bound.address
        suffix = "/udp" if bound.protocol == socket.IPPROTO_UDP else ""
        names.add(f"{address}:{bound.port}{suffix}")
    more = " and others" if len(names) > NAMED_MAX else ""
    return ", ".join(sorted(names)[:NAMED_MAX]) + more


def _doubt(ip: str, sight: Sight, servers: Collection[Bound], served: Collection[str]) -> str:
    """Return why a service may be in order although it listens only on other addresses, or ""."""
    if any(_receives(bound, ip) for bound in sight.own):
        return "apart from a UDP port that may be for replies"
    if any(ip_address(other).version == ip_address(ip).version for other in served):
        return "which may be meant, as on a router"
    if any(bound.port in WEB_PORTS and _receives(bound, ip) for bound in servers):
        return "which a web server on this host may forward to"
    return ""


def judge(server: Server, sight: Sight, sockets: Collection[Bound], ephemeral: range) -> Iterator[Condition]:
    """Yield a condition for each floating address on which nothing is seen to take the service's clients.

    `sockets` are all of the host's. A service that is seen to have none is no server, such as a router or a worker.
    """
    servers = [bound for bound in sockets if not _is_for_replies(bound, ephemeral)]
    own = [bound for bound in sight.own if bound in servers and not ip_address(bound.address).is_multicast]
    ips = server.ips
    served = [ip for ip in ips if _is_served(ip, server, sight, servers)]
    for ip in ips:
        if ip in served:
            continue
        blind_spot = sight.blind_spot
        if own and not blind_spot and (doubt := _doubt(ip, sight, servers, served)):
            blind_spot = f"it listens only on {_listed(own)}, {doubt}"
        if blind_spot:
            evidence = f"nothing is seen to listen on {ip}, and {blind_spot}"
            yield Condition(UNVERIFIED, ip, evidence, is_certain=False)
        elif own:
            wildcard = "::" if ":" in ip else "0.0.0.0"
            evidence = f"nothing listens on {ip}: the service listens only on {_listed(own)}"
            remedy = f"configure it on all nodes to listen on {wildcard} or {ip}"
            yield Condition(NOT_LISTENING, ip, evidence, remedy=remedy, harms_clients=True)


def _has_own_network(pids: Collection[int]) -> bool:
    ours = os.readlink("/proc/self/ns/net")
    for pid in sorted(pids)[:EXAMINED_MAX]:
        with unless_shortage():
            if os.readlink(f"/proc/{pid}/ns/net") != ours:
                return True
    return False


def look_at(server: Server, pids: Mapping[str, set[int]], sockets: Collection[Bound], *, is_thorough: bool) -> Sight:
    """Find a service's sockets, given the processes of each unit. Raises OSError."""

    def held_by(processes: set[int]) -> set[int]:
        if is_thorough:
            return set(reachability.socket_inodes(processes, None))
        return set(reachability.socket_inodes(sorted(processes)[:EXAMINED_MAX]))

    processes = {pid for unit in server.units for pid in pids.get(unit, ())}
    held = held_by(processes)
    shared = held_by({pid for unit in server.resources.shared for pid in pids.get(unit, ())})
    own = tuple(bound for bound in sockets if bound.inode in held or bound.port in server.socket_ports)
    blind_spot = ""
    if server.handing_over:
        blind_spot = f"the payload of {server.handing_over} runs outside its unit"
    elif not own and _has_own_network(processes):
        # podman would hold each published port on the host.
        blind_spot = "the service has a network of its own, to which the host may forward the address"
    published = set()
    # A quick search might miss the port of the service's own container.
    if server.uses_docker and is_thorough:
        published = held_by(pids.get(DOCKER, set()))
    return Sight(
        own,
        of_helpers=tuple(bound for bound in sockets if bound.inode in shared),
        blind_spot=blind_spot,
        of_docker=tuple(bound for bound in sockets if bound.inode in published),
    )


@record
class _Acquittal:
    """A service that had no condition. Its processes need no search while the reason for that holds."""

    server: Server
    proof: frozenset[Bound] | None
    """The sockets that take its clients. None if any change of the host's sockets may matter."""

    def holds(self, server: Server, sockets: frozenset[Bound], *, have_changed: bool) -> bool:
        if server != self.server:
            return False
        if self.proof is None:
            return not have_changed
        return self.proof <= sockets


def _acquit(server: Server, sight: Sight, servers: Collection[Bound]) -> _Acquittal:
    sockets: set[Bound] = set()
    for ip in server.ips:
        proof = _proof(ip, server, sight, servers)
        if proof is None:
            return _Acquittal(server, None)
        sockets.update(proof)
    return _Acquittal(server, frozenset(sockets))


class Listeners(HostSource):
    topic = "listeners"

    def __init__(self) -> None:
        self._sockets: frozenset[Bound] = frozenset()
        self._acquittals: dict[str, _Acquittal] = {}
        self._found_at: dict[tuple[str, str], float] = {}
        """Since when each service has had each condition, by its id."""

    def concerns(self, service: Watched) -> bool:
        resources = service.definition.resources
        # With a followed check, the server runs on every node, and is none of the units.
        has_server = resources.addresses and resources.units and not service.definition.follow
        return service.state is State.RUNNING and bool(has_server)

    async def examine(self, services: Sequence[Watched]) -> dict[str, list[Condition]]:
        servers = {service.name: await _describe(service) for service in services}
        found = await self.in_thread(self._find, servers)
        now = clock()
        keys = [(name, condition.id) for name in found for condition in found[name]]
        self._found_at = {key: self._found_at.get(key, now) for key in keys}
        confirmed = {key for key, at in self._found_at.items() if now >= at + CONFIRM_S}
        return {name: [one for one in found[name] if (name, one.id) in confirmed] for name in found}

    def _find(self, servers: Mapping[str, Server]) -> dict[str, list[Condition]]:
        ephemeral = reachability.ephemeral_ports()
        sockets = [*reachability.bound_sockets(socket.IPPROTO_TCP), *reachability.bound_sockets(socket.IPPROTO_UDP)]
        lasting = frozenset(bound for bound in sockets if not _is_for_replies(bound, ephemeral))
        have_changed = lasting != self._sockets
        acquittals = {}
        due = {}
        for name, server in servers.items():
            last = self._acquittals.get(name)
            if last and last.holds(server, lasting, have_changed=have_changed):
                acquittals[name] = last
            else:
                due[name] = server
        pids: dict[str, set[int]] = defaultdict(set)
        units = {unit for server in due.values() for unit in server.all_units}
        for cgroup, unit in cgroups.find(units).items():
            pids[unit] |= cgroup_processes(cgroup)
        found = {}
        for name, server in due.items():
            # Servers open their ports early, so a few descriptors usually clear them.
            for is_thorough in (False, True):
                sight = look_at(server, pids, sockets, is_thorough=is_thorough)
                found[name] = list(judge(server, sight, sockets, ephemeral))
                if sight.own and not found[name]:
                    break
            if not found[name]:
                acquittals[name] = _acquit(server, sight, lasting)
        self._sockets = lasting
        self._acquittals = acquittals
        return found


async def _describe(service: Watched) -> Server:
    members = service.scope.members
    resources = service.definition.resources
    ports = set()
    for name in (*members, *resources.shared):
        if name.endswith(".socket") and "@." not in name:
            for kind, place in await service.systemd.get(name, "Socket", "Listen"):
                port = place.partition("%")[0].rpartition(":")[2]
                if kind in ("Stream", "Datagram") and port.isdecimal() and not place.startswith(("/", "@", "vsock")):
                    ports.add(int(port))
    handing_over = next((name for name, member in members.items() if member.unit.handover), "")
    units = (member.unit for member in members.values())
    uses_docker = any(unit.handover and DOCKER in (*unit.pulls, *unit.after) for unit in units)
    return Server(resources, tuple(members), frozenset(ports), handing_over, uses_docker)


SOURCE = Listeners
