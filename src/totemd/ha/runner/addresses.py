"""Keeps the floating addresses of all services: follows the host's network, renews, announces and finds conflicts."""

import os
from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from ipaddress import ip_address, ip_interface
from math import ceil, inf
from typing import Final

import trio

from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.entries import as_caveats
from totemd.ha.core.model.inquiries import Assessment
from totemd.ha.core.model.warning_kinds import ADDRESS_CONFLICT, NO_CARRIER, NO_UPLINK
from totemd.ha.runner.address_removal import marker_path, read_marker, remove_floating
from totemd.ha.runner.floating import FloatingAddress
from totemd.ha.runner.interfaces import Harmful, Interfaces, Link, NoCarrier, Unusable, gateways
from totemd.ha.runner.neighbours import Arp, Discovery
from totemd.ha.runner.uplinks import Flaps, Uplink, Wiring, flapping, no_uplink
from totemd.host import netlink
from totemd.host.address_monitor import AddressMonitor
from totemd.host.clock import clock
from totemd.host.shortage.failures import SHORTAGES

ANNOUNCE_AFTER_S: Final = (0.0, 0.2, 0.6, 2.0, 5.0)
PROBE_WAITS_S: Final = (0.3, 0.3, 0.4)
"""The wait for an answer after each probe of a new address."""
WATCH_S: Final = 15.0
"""The interval of the owner's probes, which find hosts that use an address without announcing it."""
WATCHED_MAX: Final = 32
"""With more services in the cluster, that interval grows, because every host receives each probe."""
CONFLICT_WATCH_S: Final = 2.0
CONFLICT_PROBES: Final = 3
"""A conflict ends after this many unanswered probes."""
RECONFIGURE_WAIT_S: Final = 10.0
"""How long an address may be unusable before its service fails. A lost carrier is for the core to judge (OWN-40)."""
RETRY_S: Final = 1.0
SETTLE_S: Final = 0.01
"""The delay before a reaction to the kernel. `ip address flush` fails if addresses keep coming back at once."""
BATCH_S: Final = 0.05
"""The pause after reading notifications or packets, which limits the cost of a flood."""


class Network:
    """The floating addresses of one runner."""

    def __init__(self, acting: Callable[[], AbstractContextManager[None]] = nullcontext) -> None:
        self._acting = acting
        self._groups: list[AddressGroup] = []
        self._monitor = AddressMonitor(routing=True)
        self._renewals = netlink.open_socket()
        """Kept open, so that no address expires for lack of a descriptor."""
        self._view: Interfaces | None = None
        self._wiring = Wiring(())
        """That of the last view."""
        self._reconciled: Interfaces | None = None
        self._reconcile_at = inf
        self._sleep = trio.CancelScope()
        self._holders: dict[bytes, AddressGroup] = {}
        self._inquiries: dict[object, dict[tuple[int, bytes], bytes]] = {}
        """For each running assessment: the MAC address that has answered, by interface index and address."""
        self._protocols: dict[int, Arp | Discovery] = {}
        """By address size. A host may lack IPv6, or a container the right to use raw sockets."""
        with suppress(OSError):
            self._protocols[4] = Arp()
        with suppress(OSError):
            self._protocols[16] = Discovery()

    def group(self, addresses: Sequence[str], interface: str, changed: Callable[[], object]) -> AddressGroup:
        """Return the manager for one service's addresses. Only `run` calls `changed`."""
        group = AddressGroup(self, addresses, interface, changed)
        if addresses:
            self._groups.append(group)
            group._reconcile()
            # The caller has yet to read it.
            group._published = group._state()
        return group

    def announce_all(self) -> None:
        for group in self._groups:
            if group._added:
                group._announce()

    async def run(self) -> None:
        """Work until cancelled. Addresses then stay until they expire or are removed."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_read, self._monitor.fileno(), self._read_changes)
                for protocol in self._protocols.values():
                    nursery.start_soon(_read, protocol.socket.fileno(), self._read_claims)
                while True:
                    with trio.CancelScope() as self._sleep:
                        with self._acting():
                            next_at = self._step()
                        await trio.sleep(max(0, next_at - clock()))
        finally:
            self._monitor.close()
            self._renewals.close()
            for protocol in self._protocols.values():
                protocol.socket.close()

    def _step(self) -> float:
        """Do what is due, and return the time of the next step."""
        self._read_changes()
        if clock() >= self._reconcile_at:
            self._reconcile_at, self._view = inf, None
            self._reconcile_all()
        now = clock()
        live = [group for group in self._groups if group._added and now < group._deadline]
        lifetimes = [(group, address.lifetime) for group in live for address in group._addresses if address.link]
        if any(now >= lifetime.due for _, lifetime in lifetimes):
            self._renew({group for group, lifetime in lifetimes if now >= lifetime.early})
        times = [lifetime.due for _, lifetime in lifetimes] + [group._send_due(now) for group in live]
        for group in tuple(self._groups):
            group._publish()
        return min([self._reconcile_at, *times])

    def _reconcile_all(self) -> None:
        try:
            view = self._interfaces()
        except OSError:
            view = None
        before = self._reconciled
        self._reconciled = view
        # During a failover, each added address causes a notification that means nothing to the other services.
        is_same_host = view and before and (view.links, view.own) == (before.links, before.own)
        floating = view.floating if view else {}
        for group in self._groups:
            is_here = any(address.packed in floating for address in group._addresses)
            if is_here or group._added or group._stray or group.problem or group._flapping or not is_same_host:
                group._reconcile()

    def _wake(self) -> None:
        self._sleep.cancel()

    def _reconcile_by(self, time: float) -> None:
        if time < self._reconcile_at:
            self._reconcile_at = time
            self._wake()

    def _read_changes(self) -> None:
        if self._monitor.forget():
            self._view = None
            self._reconcile_by(clock() + SETTLE_S)

    def _interfaces(self) -> Interfaces:
        if self._view is None:
            self._view = Interfaces()
            self._wiring = Wiring(self._view.links.values())
        return self._view

    def _renew(self, groups: Collection[AddressGroup]) -> None:
        # A renewal also creates an address, so first find out whether it is still wanted.
        if self._reconcile_at < inf:
            for group in groups:
                group._reconcile()
        requests, now = [], clock()
        for group in groups:
            requests += [address.renewal(group._deadline, now) for address in group._addresses if address.link]
        # After a failure the address expires, which causes a notification.
        with suppress(OSError):
            netlink.change(requests, self._renewals)

    def _send(self, link: Link | None, packed: bytes, *, probe: bool) -> bool:
        """Send a probe or an announcement. Return whether that was possible."""
        protocol = self._protocols.get(len(packed))
        if protocol and link and link.is_ethernet:
            with suppress(OSError):
                (protocol.probe if probe else protocol.announce)(link, packed)
                return True
        return False

    def _read_claims(self) -> None:
        with suppress(OSError):
            for protocol in self._protocols.values():
                for index, packed, mac in protocol.claims():
                    holder = self._holders.get(packed)
                    # A second interface of this host on the same LAN answers too.
                    if not (holder or self._inquiries) or mac in self._interfaces().macs:
                        continue
                    if holder:
                        holder._claimed(index, packed, mac)
                    for answers in self._inquiries.values():
                        if (index, packed) in answers:
                            answers[index, packed] = mac

    def _link_warnings(self, link: Link, packed: bytes) -> list[Condition]:
        if link.is_ethernet and len(packed) in self._protocols:
            return []
        ip = str(ip_address(packed))
        cause = "raw sockets are not available" if link.is_ethernet else f"{link.name} is not Ethernet with ARP"
        text = f"{ip} is neither announced nor probed, because {cause}: clients may be slow to find a new owner"
        return [Condition("unannounced", ip, text)]

    async def assess(self, addresses: Sequence[str], interface: str, known: Collection[str]) -> Assessment:
        """Find out what adding `addresses` would do. Those in `known` are the service's already, and are not probed."""
        ips = [ip_interface(text).ip for text in addresses]
        new = set(ips) - {ip_interface(text).ip for text in known}
        problem, objections, warnings, targets = "", [], [], {}
        try:
            routers = await gateways() if new else set()
            self._read_changes()
            view = self._interfaces()
        except OSError as error:
            return Assessment(problem=f"cannot read the host's network configuration: {error}")
        for ip in ips:
            if ip in new and ip.packed in routers:
                objections.append(f"{ip} is in use as the host's gateway")
            if ip in new and view.is_network_address(ip.packed):
                objections.append(f"{ip} is the network address of one of the host's subnets")
            try:
                link, _ = view.choose(ip.packed, interface)
                link.require_carrier()
                warnings += (unannounced := self._link_warnings(link, ip.packed))
                if ip in new and ip.packed not in routers and not unannounced:
                    targets[ip.packed] = link
                view.require_removable(link, ip.packed)
            except OSError as error:
                problem = problem or str(error)
                if ip in new and isinstance(error, Harmful):
                    objections.append(str(error))
        answers = await self._probe(targets)
        for packed, link in targets.items():
            ip = ip_address(packed)
            if (link.index, packed) not in answers:
                warnings.append(
                    Condition("unprobed", str(ip), f"{ip} may be in use: cannot send a probe on {link.name}")
                )
            elif mac := answers[link.index, packed]:
                objections.append(f"{ip} is already in use by the host with MAC address {mac.hex(':')}")
        return Assessment(problem=problem, objections=tuple(objections), warnings=as_caveats(warnings))

    async def _probe(self, targets: dict[bytes, Link]) -> dict[tuple[int, bytes], bytes]:
        """Return the answering MAC address, or b"", for each target to which a probe could be sent."""
        self._read_claims()
        key = object()
        answers = self._inquiries.setdefault(key, {})
        try:
            for wait_s in PROBE_WAITS_S if targets else ():
                for packed, link in targets.items():
                    if self._send(link, packed, probe=True):
                        answers.setdefault((link.index, packed), b"")
                await trio.sleep(wait_s)
                self._read_claims()
        finally:
            del self._inquiries[key]
        return answers


async def _read(descriptor: int, read: Callable[[], None]) -> None:
    while True:
        await trio.lowlevel.wait_readable(descriptor)
        read()
        await trio.sleep(BATCH_S)


class AddressGroup:
    """The floating addresses of one service. It shares its private members with `Network`."""

    def __init__(
        self, network: Network, addresses: Sequence[str], interface: str, changed: Callable[[], object]
    ) -> None:
        self._network, self._interface, self._changed = network, interface, changed
        self._addresses = [FloatingAddress(text, interface) for text in addresses]
        self.ips = tuple(address.ip for address in self._addresses)
        self.problem = ""
        """Why this host cannot take the addresses."""
        self.interruption = ""
        """Why an added address is unusable at the moment."""
        self.failure = ""
        """The interruption, once it has lasted too long."""
        self.warnings: tuple[Condition, ...] = ()
        self.ruled_out: tuple[str, ...] = ()
        """As in `Exposure`."""
        self._unplugged: dict[str, Link] = {}
        """By address, the interfaces that have a carrier although their uplink is lost."""
        self._flaps = {ip: Flaps() for ip in self.ips}
        self._lacks_carrier = False
        self._added = self._stray = False
        self._deadline = -inf
        self._interrupted_at = inf
        self._announcements: list[float] = []
        self._probe_at = inf
        self._conflicts: dict[str, tuple[bytes, int]] = {}
        """By address: the other host's MAC address, and the number of probes since its last answer."""
        self._link_warnings: list[Condition] = []
        self._published = self._state()

    def add(self, deadline: float) -> None:
        """Add or adopt the addresses, and announce them. After an OSError, none of them is left."""
        if not self._addresses:
            return
        network = self._network
        # The previous owner's announcements are no conflict.
        network._read_claims()
        network._read_changes()
        try:
            if clock() >= deadline:
                raise OSError(f"cannot add {self.ips[0]}: the service's deadline has passed")
            view = network._interfaces()
            for address in self._addresses:
                address.claim(view)
                address.place(view, deadline)
                network._holders[address.packed] = self
        except OSError:
            self.remove()
            raise
        self._added, self._stray, self._deadline = True, False, deadline
        self._note_errors([])
        self._update_warnings()
        self._announce()
        self._send_due(clock())

    def change(self, addresses: Sequence[str]) -> None:
        """Manage these addresses from now on. `add` must follow for new ones. An OSError leaves the list as it was."""
        network = self._network
        known = {address.ip: address for address in self._addresses}
        wanted = [FloatingAddress(text, self._interface) for text in addresses]
        ips = tuple(address.ip for address in wanted)
        for ip in ips:
            if ip not in known and read_marker(ip):
                raise OSError(f"{ip} is still assigned for another service")
        dropped = [address for address in self._addresses if address.ip not in ips]
        # The server goes on running, so it would not close their connections.
        remove_floating([address.ip for address in dropped], resets=True)
        for address in dropped:
            if read_marker(address.ip):
                raise OSError(f"cannot remove {address.ip}")
        for address in dropped:
            self._conflicts.pop(address.ip, None)
            network._holders.pop(address.packed, None)
        self._addresses = [known.get(address.ip, address) for address in wanted]
        self.ips = ips
        self._flaps = {ip: self._flaps.get(ip) or Flaps() for ip in ips}
        if not ips:
            self.close()
            self._reconcile()
        elif self not in network._groups:
            network._groups.append(self)
        network._reconcile_by(clock())

    def expire_at(self, deadline: float) -> None:
        """Have the kernel remove the addresses by `deadline`. An earlier deadline is in force on return."""
        before, self._deadline = self._deadline, deadline
        if not self._added or deadline == before:
            return
        now = clock()
        if now >= before:
            self._network._reconcile_by(now)
        if not (before < deadline < inf or all(address.lifetime.fits(deadline, now) for address in self._addresses)):
            self._network._read_changes()
            with self._network._acting():
                # The dead man's switch may have removed the addresses, and a renewal would bring them back.
                if clock() < deadline:
                    self._network._renew([self])
            self._network._wake()

    def remove(self, *, resets: bool = False) -> None:
        """Remove the addresses, also those of an earlier runner. `remains` tells whether it has worked.

        `resets` first resets their TCP connections, for a server that is still running and so has not closed them.
        """
        self._release()
        remove_floating(self.ips, resets=resets)

    def remains(self) -> str:
        """Return which floating address the kernel still has, as a message; "" if none."""
        try:
            markers = {address.packed: marker for address in self._addresses if (marker := read_marker(address.ip))}
            for found in netlink.assignments() if markers else ():
                if found.packed in markers and markers[found.packed].covers(found):
                    return f"{ip_address(found.packed)} is still assigned"
        except OSError as error:
            return f"cannot list the host's addresses: {error}"
        return ""

    def close(self) -> None:
        """Stop managing the addresses, without removing them."""
        self._release()
        with suppress(ValueError):
            self._network._groups.remove(self)

    def _release(self) -> None:
        if self._added:
            self._network._reconcile_by(clock() + BATCH_S)
        self.problem = self.interruption or self.problem
        self._added, self.interruption, self.failure = False, "", ""
        self._probe_at = inf
        self._conflicts.clear()
        self._update_warnings()
        for address in self._addresses:
            address.release()
            if self._network._holders.get(address.packed) is self:
                del self._network._holders[address.packed]

    def _reconcile(self) -> None:
        """Follow a change of the host's network configuration."""
        errors: list[OSError] = []
        self._link_warnings, self._stray = [], False
        self._unplugged = {}
        self.ruled_out = ()
        for address in self._addresses:
            self._flaps[address.ip].expire(clock())
            try:
                view = self._network._interfaces()
                if self._added:
                    self._restore(address, view)
                elif address.packed in view.floating:
                    self._stray = True
                link = address.link or view.choose(address.packed, self._interface)[0]
                self._link_warnings += self._network._link_warnings(link, address.packed)
                link.require_carrier()
                self._examine_uplink(address.ip, link)
            except OSError as error:
                if isinstance(error, Unusable):
                    self._flaps[address.ip].update(clock(), is_lost=isinstance(error, NoCarrier))
                is_wanted = address.link and clock() < self._deadline and os.path.exists(marker_path(address.ip))
                if SHORTAGES.explain(error) and is_wanted:
                    # This says nothing about the address, whose renewals go on.
                    self._network._reconcile_by(clock() + RETRY_S)
                else:
                    errors.append(error)
        for ip in self._flapping:
            self._network._reconcile_by(self._flaps[ip].steady_at)
        self._note_errors(errors)
        self._update_warnings()

    @property
    def _flapping(self) -> list[str]:
        return [ip for ip, flaps in self._flaps.items() if flaps.is_flapping]

    def _examine_uplink(self, ip: str, link: Link) -> None:
        try:
            uplink = self._network._wiring.uplink_of(link)
        except OSError as error:
            # That proves nothing either way, and the address works as before.
            SHORTAGES.explain(error)
            self._network._reconciled = None
            self._network._reconcile_by(clock() + RETRY_S)
            return
        flaps = self._flaps[ip]
        flaps.update(clock(), is_lost=uplink is Uplink.LOST)
        if flaps.is_flapping:
            return
        if uplink is Uplink.LOST:
            self._unplugged[ip] = link
        elif uplink is Uplink.CONNECTED:
            self.ruled_out += (f"{NO_UPLINK}:{ip}",)

    def _restore(self, address: FloatingAddress, view: Interfaces) -> None:
        if clock() < self._deadline:
            if address.place(view, self._deadline):
                self._announce()
        elif address.packed not in view.floating:
            address.link = None
            raise OSError(f"{address.ip} has expired")

    def _note_errors(self, errors: list[OSError]) -> None:
        text, now = str(errors[0]) if errors else "", clock()
        if errors and (self._added or self._network._view is None):
            self._network._reconcile_by(now + RETRY_S)
        if not (errors and self._added):
            self.problem, self.interruption, self.failure = text, "", ""
            self._interrupted_at = inf
            return
        self.interruption = text
        self._lacks_carrier = any(isinstance(error, NoCarrier) for error in errors)
        if self._lacks_carrier:
            # The network manager gets its full time once the carrier is back.
            self._interrupted_at = inf
        else:
            self._interrupted_at = min(self._interrupted_at, now)
        if self.failure or now >= self._interrupted_at + RECONFIGURE_WAIT_S:
            self.problem = self.failure = text
        else:
            self._network._reconcile_by(self._interrupted_at + RECONFIGURE_WAIT_S)

    def _announce(self) -> None:
        now = clock()
        self._announcements = [now + delay_s for delay_s in ANNOUNCE_AFTER_S]
        self._probe_at = min(self._probe_at, now + CONFLICT_WATCH_S)
        self._network._wake()

    def _send_due(self, now: float) -> float:
        """Send the probes and announcements that are due. Return the time of the next ones."""
        if now >= self._probe_at:
            self._age_conflicts()
            for address in self._addresses:
                self._network._send(address.link, address.packed, probe=True)
            # All groups probe at the same moments, and so share a wake-up.
            watch_s = WATCH_S * ceil(len(self._network._groups) / WATCHED_MAX)
            self._probe_at = now + (CONFLICT_WATCH_S if self._conflicts else watch_s - now % watch_s)
        if self._announcements and now >= self._announcements[0] - BATCH_S:
            del self._announcements[0]
            for address in self._addresses:
                self._network._send(address.link, address.packed, probe=False)
        return min([self._probe_at, *self._announcements[:1]])

    def _claimed(self, index: int, packed: bytes, mac: bytes) -> None:
        for address in self._addresses:
            if address.packed == packed and address.link and address.link.index == index:
                # Keep the first MAC address, or two other hosts would change the warning with every packet.
                self._conflicts[address.ip] = self._conflicts.get(address.ip, (mac, 0))[0], 0
                self._probe_at = min(self._probe_at, clock() + CONFLICT_WATCH_S)
                self._update_warnings()

    def _age_conflicts(self) -> None:
        for ip, (mac, probes) in tuple(self._conflicts.items()):
            self._conflicts[ip] = mac, probes + 1
            if probes >= CONFLICT_PROBES:
                del self._conflicts[ip]
                self._update_warnings()
                # Clients may still be sending to the other host.
                self._announce()

    def _update_warnings(self) -> None:
        conflicts = [
            Condition(
                ADDRESS_CONFLICT,
                ip,
                f"{ip} is also in use by the host with MAC address {mac.hex(':')}",
                harms_clients=True,
            )
            for ip, (mac, _) in self._conflicts.items()
        ]
        losses = [no_uplink(ip, link, is_owner=self._added) for ip, link in self._unplugged.items()]
        losses += [flapping(ip, is_owner=self._added) for ip in self._flapping]
        if self.interruption and self._lacks_carrier:
            losses.append(Condition(NO_CARRIER, "", self.interruption, Effect.LEAVES))
        self.warnings = (*losses, *conflicts, *self._link_warnings)
        if self._state() != self._published:
            self._network._wake()

    def _state(self) -> tuple[object, ...]:
        return self.problem, self.interruption, self.failure, self.warnings, self.ruled_out, self._stray

    def _publish(self) -> None:
        if (state := self._state()) != self._published:
            self._published = state
            self._changed()
