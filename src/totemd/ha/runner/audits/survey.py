"""Finds what keeps clients from a service, now or after a failover. The results are only warnings.

The owner reports the ports on which the service listens. A standby looks whether it has them free, and tries the
floating addresses from its side.
"""

import random
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from ipaddress import ip_address, ip_interface
from typing import Final
from urllib.parse import urlsplit

from totemd.ha.core.model.definitions import Resources
from totemd.ha.core.model.reports import Caveat, Exposure, Listener
from totemd.ha.core.model.warning_kinds import CUT_OFF, NO_ANSWER, NO_GATEWAY, PACKET_SIZE, PORT_TAKEN, UNREACHABLE
from totemd.ha.runner import cgroups
from totemd.ha.runner.audits import reachability
from totemd.ha.runner.interfaces import Interfaces, Link, Unusable
from totemd.host.processes import EXAMINED_MAX, cgroup_processes
from totemd.limits import SERVICES_MAX
from totemd.record import record

CONFIRMATIONS: Final = 3
"""The number of consecutive surveys that must find a fault. The other nodes' reports may be one survey old."""
LISTENERS_MAX: Final = 16
TRIED_PORTS_MAX: Final = 4
TRIALS_PER_ROUND: Final = 16
"""How many services all standbys together try in each subnet without a suspicion. Each tries at least one."""
REMOTE_FAULTS: Final = frozenset((UNREACHABLE, NO_ANSWER, PACKET_SIZE))
"""The kinds of warning from one standby that make all of them try the service."""

type Result = tuple[Exposure, tuple[Caveat, ...]]

_ANY: Final = {4: "0.0.0.0", 6: "::"}


@record
class Subject:
    """A service as this node knows it."""

    resources: Resources
    units: tuple[str, ...] = ()
    """Its units, if it runs here."""
    owner: int = 0
    """The node that runs it, if this one is a standby."""
    listeners: tuple[Listener, ...] = ()
    """Those of `owner`."""
    default_routes: frozenset[int] = frozenset()
    """The IP versions for which any node that may run it has a default route."""
    standbys: int = 1
    is_doubted: bool = False
    """Whether a node reports one of REMOTE_FAULTS."""


class Survey:
    """Examines the services every SURVEY_S."""

    def __init__(self) -> None:
        self._rounds = 0
        self._counts: dict[tuple[str, int, str], int] = {}
        """How often in a row a fault was found, by service, owner and warning."""
        self._examined: object = None
        self._own: dict[str, tuple[Listener, ...]] = {}
        self.routes: set[int] = set()
        self._sockets: list[tuple[str, int, int]] = []
        self._subjects: Mapping[str, Subject] = {}
        self._results: dict[str, Result] = {}
        self._tried_at: dict[str, float] = {}
        """The round of each service's last trial, plus a random fraction, so that the standbys differ."""

    def examine(self, subjects: Mapping[str, Subject]) -> dict[str, Result]:
        """Return what to report about each service. Blocks for seconds, and raises OSError.

        A result is the same object as last time if its subject is, and nothing has happened to it.
        """
        sockets = sorted(reachability.listeners())
        routes = reachability.default_routes()
        running = {name: subject for name, subject in subjects.items() if subject.units}
        if (sockets, running) != self._examined:
            self._own = _own_listeners(running, sockets)
            self._examined = sockets, running
        self._rounds += 1
        suspects = {name for name, _, _ in self._counts}
        remote, connected = self._try(subjects, suspects)
        known = self._subjects if (sockets, routes) == (self._sockets, self.routes) else {}
        counts: dict[tuple[str, int, str], int] = {}
        results = {}
        for name, subject in subjects.items():
            if subject is known.get(name) and not (name in suspects or name in remote):
                results[name] = self._results[name]
                continue
            versions = {version for _, version in _addresses(subject.resources)}
            faults = [*taken_ports(subject, sockets), *remote.get(name, ())]
            for version in sorted((versions & subject.default_routes) - routes):
                text = f"there is no IPv{version} default route, although another node has one"
                faults.append(Caveat(f"{NO_GATEWAY}:ipv{version}", text))
            for fault in faults:
                key = name, subject.owner, fault.id
                counts[key] = self._counts.get(key, 0) + 1
            confirmed = tuple(fault for fault in faults if counts[name, subject.owner, fault.id] >= CONFIRMATIONS)
            routed = tuple(sorted(versions & routes))
            is_sure = bool(confirmed) and name in connected
            results[name] = Exposure(self._own.get(name, ()), routed, reaches_gateway=is_sure), confirmed
        self._subjects = dict(subjects)
        self._sockets = sockets
        self.routes = routes
        self._counts = counts
        self._results = results
        return results

    def _try(self, subjects: Mapping[str, Subject], suspects: set[str]) -> tuple[dict[str, list[Caveat]], set[str]]:
        """Try the suspects and, in every other round, a sample. Return as `_try_addresses` does."""
        remote = {name: subject for name, subject in subjects.items() if subject.owner and subject.resources.addresses}
        due = remote.keys() & suspects
        if self._rounds % 2:
            due |= self._sample(remote)
        faults, connected = _try_addresses({name: remote[name] for name in due})
        if faults.keys() - suspects:
            # The fault may be this node's or the owner's, and then concerns more services.
            further, also_connected = _try_addresses({name: remote[name] for name in remote.keys() - due})
            faults |= further
            connected |= also_connected
        return faults, connected

    def _sample(self, remote: Mapping[str, Subject]) -> set[str]:
        """Choose this node's share of each subnet's services, beginning with those that have waited longest."""
        self._tried_at = {name: self._tried_at.get(name) or random.random() for name in remote}
        spent: dict[object, int] = defaultdict(int)
        chosen = set()
        for name in sorted(remote, key=self._tried_at.__getitem__):
            subject = remote[name]
            network = subject.resources.interface, _subnets(subject.resources.addresses)
            if subject.is_doubted:
                chosen.add(name)
            elif spent[network] < TRIALS_PER_ROUND:
                spent[network] += subject.standbys
                self._tried_at[name] = self._rounds + random.random()
                chosen.add(name)
        return chosen


def first_exposure(resources: Resources, routes: set[int]) -> Exposure:
    """Return what a survey will say about a stopped service on a host with these default routes."""
    versions = {version for _, version in _addresses(resources)}
    return Exposure(default_routes=tuple(sorted(versions & routes)))


@lru_cache(2 * SERVICES_MAX)
def _subnets(addresses: tuple[str, ...]) -> frozenset[str]:
    return frozenset(str(ip_interface(address).network) for address in addresses)


@lru_cache(2 * SERVICES_MAX)
def _addresses(resources: Resources) -> list[tuple[str, int]]:
    return [(str(address.ip), address.version) for address in map(ip_interface, resources.addresses)]


@lru_cache(2 * SERVICES_MAX)
def check_target(url: str) -> tuple[str, int]:
    """Return the host and port of a URL check."""
    parts = urlsplit(url)
    host = parts.hostname or ""
    with suppress(ValueError):
        host = str(ip_address(host))
    return host, parts.port or (443 if parts.scheme == "https" else 80)


def _own_listeners(
    running: Mapping[str, Subject], sockets: Collection[tuple[str, int, int]]
) -> dict[str, tuple[Listener, ...]]:
    inodes: dict[str, set[int]] = defaultdict(set)
    services = {unit: name for name, one in running.items() for unit in one.units}
    for cgroup, unit in cgroups.find(services).items():
        inodes[services[unit]].update(reachability.socket_inodes(sorted(cgroup_processes(cgroup))[:EXAMINED_MAX]))
    own, ephemeral = {}, reachability.ephemeral_ports()
    for name, held in inodes.items():
        _, checked = check_target(running[name].resources.check)
        found = {
            (port, ip) for ip, port, inode in sockets if inode in held and (port == checked or port not in ephemeral)
        }
        own[name] = tuple(Listener(ip, port) for port, ip in sorted(found)[:LISTENERS_MAX])
    return own


def taken_ports(subject: Subject, sockets: Collection[tuple[str, int, int]]) -> list[Caveat]:
    """Return a warning for each of the owner's ports that the service could not bind here."""
    # Such a unit listens on every node, and hands its socket to the service.
    if any(unit.endswith(".socket") for unit in subject.resources.shared):
        return []
    ports = {
        port
        for wanted in subject.listeners
        for ip, port, _ in sockets
        if port == wanted.port and (":" in ip) == (":" in wanted.address)
        if ip == wanted.address or ip in _ANY.values() or wanted.address in _ANY.values()
    }
    return [Caveat(f"{PORT_TAKEN}:{port}", f"another program listens on its TCP port {port}") for port in sorted(ports)]


def client_ports(subject: Subject, ip: str, version: int) -> Sequence[int]:
    """Return the ports of a floating address of which at least one should be open. Firewalls often close the rest."""
    host, checked = check_target(subject.resources.check)
    if host == ip:
        return [checked]
    ports = {one.port for one in subject.listeners if one.address in (ip, _ANY[version]) and 0 < one.port < 1 << 16}
    return sorted(ports, key=lambda port: (port != checked, port))[:TRIED_PORTS_MAX]


def _neighbours(subjects: Mapping[str, Subject]) -> Iterator[tuple[str, str, int, Link]]:
    """Yield the service, address, IP version and interface of each floating address in one of this host's subnets."""
    view = None
    for name, one in subjects.items():
        for ip, version in _addresses(one.resources):
            view, address = view or Interfaces(), ip_address(ip)
            with suppress(Unusable):
                link, is_foreign = view.choose(address.packed, one.resources.interface)
                link.require_carrier()
                if not (is_foreign or address.is_link_local):
                    yield name, ip, version, link


def _try_addresses(subjects: Mapping[str, Subject]) -> tuple[dict[str, list[Caveat]], set[str]]:
    """Return the faults by service, and the unreachable services whose gateway answers."""
    found = defaultdict(list)
    targets = {}
    lost: dict[tuple[int, int, Link], int] = {}
    for name, ip, version, link in _neighbours(subjects):
        targets[name, ip, link] = client_ports(subjects[name], ip, version)
        if (path := (subjects[name].owner, version, link)) not in lost:
            lost[path] = reachability.lost_packet_size(ip)
        if lost[path]:
            text = f"{ip} answers small pings, but not those of {lost[path]} bytes"
            found[name].append(Caveat(f"{PACKET_SIZE}:{ip}", text))
    closed = reachability.closed_ports([(ip, port) for (_, ip, _), ports in targets.items() for port in ports])
    doubts = {key: ports for key, ports in targets.items() if all((key[1], port) in closed for port in ports)}
    places = {ip: (link, ip_address(ip).packed) for _, ip, link in doubts if link.is_ethernet}
    silent = reachability.silent_neighbours(places.values())
    faults = {key: ports for key, ports in doubts.items() if ports or places.get(key[1]) in silent}
    gateways = {
        ip: {(link, one) for one in reachability.gateways(*places[ip])} for _, ip, link in faults if ip in places
    }
    silent |= reachability.silent_neighbours({one for each in gateways.values() for one in each})
    connected = set()
    for (name, ip, link), ports in faults.items():
        if answering := gateways.get(ip, set()) - silent:
            connected.add(name)
        if places.get(ip) not in silent:
            text = f"connections to {ip} fail on TCP port {', '.join(map(str, ports))} ({closed[ip, ports[0]]})"
            found[name].append(Caveat(f"{UNREACHABLE}:{ip}", text))
        elif gateways[ip] and not answering:
            found[name].append(Caveat(f"{CUT_OFF}:{ip}", f"neither {ip} nor the gateway answers on {link.name}"))
        else:
            found[name].append(Caveat(f"{NO_ANSWER}:{ip}", f"no host on the network answers for {ip}"))
    return found, connected
