"""Runs a simulated daemon over the knet transport, with simulated networks in place of real sockets."""

from simulator.host import Host
from simulator.incarnation import RELOAD_S, Environment, Incarnation
from simulator.links import INTERFACE_MTU, Links
from simulator.simulation import Simulation
from totemd.ids import NodeId
from totemd.node.effects import LookForKey, NodeEffect, SendNow
from totemd.node.links.envelope import Datagram
from totemd.totem.effects import Broadcast, Unicast


class KnetIncarnation(Incarnation):
    """One run, from start to exit, of a simulated daemon that uses the knet transport."""

    def __init__(self, sim: Simulation, env: Environment, host: Host, number: int, networks: Links) -> None:
        self._networks = networks
        self._unsent: list[bytes] = []
        """The multicast datagrams that are buffered so that they can be sent as one batch."""
        super().__init__(sim, env, host, number, knet=networks.maker(number, env.files.configuration))
        assert self.node.knet is not None
        self.links = self.node.knet
        self._has_interface = True
        self.look_at_interfaces()

    def look_at_interfaces(self) -> None:
        """Poll the simulated network interfaces. Pass their MTU to knet, and tell the node whether any of them is
        up.
        """
        now, networks = self.host.clock(self.sim.now), range(len(self._networks.networks))
        working = [number for number in networks if self._networks.has_interface(self.nodeid, number)]
        for number in working:
            self.links.interface_carries(number, INTERFACE_MTU, now)
        if self._has_interface != bool(working):
            self._has_interface = bool(working)
            self.node.interface_changed(up=self._has_interface, now=now)

    def _open(self, data: bytes, source: str, into: list[Datagram]) -> None:
        number = self._networks.place_of(source)[1]
        opened = self.links.open(data, source, number, self.host.clock(self.sim.now))
        if opened is not None:
            self._networks.given(self, *opened)
            into.append(opened)

    def _perform(self, effect: NodeEffect) -> None:
        if not self.alive:
            return
        if isinstance(effect, Broadcast):
            more = self.node.sends_more or not self._unsent
            # Keep these two statements separate: `_wrap` may send knet's own packets, which flushes `_unsent`.
            datagrams = self._wrap(effect.data, None)
            self._unsent += datagrams
            if not more:
                self._flush()
            return
        if isinstance(effect, Unicast):
            datagrams = self._wrap(effect.data, effect.nodeid)
            self._flush()
            self._send(effect.nodeid, datagrams)
            return
        self._flush()
        if isinstance(effect, SendNow):
            assert effect.address is not None
            self._transmit(effect.link, effect.address, effect.data)
        elif isinstance(effect, LookForKey):
            self.sim.at(self.sim.now + RELOAD_S, self._look_for_key)
        else:
            super()._perform(effect)

    def _look_for_key(self) -> None:
        if self.host.busy_until > self.sim.now:
            self.sim.at(self.host.free_at(self.sim.now), self._look_for_key)
            return
        settings = self.env.files.configuration(self.nodeid).transport.knet
        assert settings is not None
        self.call(lambda: self.node.key_found(settings, self.host.clock(self.sim.now)))

    def _wake(self) -> None:
        self._flush()
        super()._wake()

    def _wrap(self, data: bytes, nodeid: NodeId | None) -> list[bytes]:
        self._networks.said(self.nodeid, nodeid or 0, data)
        return self.links.wrap(data, nodeid, self.host.clock(self.sim.now))

    def _flush(self) -> None:
        """Send the buffered multicast datagrams to all other nodes."""
        datagrams, self._unsent = self._unsent, []
        if datagrams:
            for peer in self.links.knet.others():
                self._send(peer.nodeid, datagrams)

    def _send(self, nodeid: NodeId, datagrams: list[bytes]) -> None:
        if not self.env.transport.drops_leave(self.host, nodeid):
            for link in self.links.knet.ways(nodeid):
                link.counts.add_data(datagrams)
                for data in datagrams:
                    self._transmit(link.number, link.address, data)

    def _transmit(self, number: int, address: str, data: bytes) -> None:
        error = self._networks.transmit(self, number, address, data)
        if error is not None:
            self.links.cannot_send(number, address, error)

    def transmit_will(self, data: bytes) -> None:
        """Send the crash announcement `data` (the daemon's "last will") to the other nodes, on every knet link."""
        self._networks.said(self.nodeid, 0, data)
        knet = self.links.knet
        for number in range(len(self._networks.networks)):
            for datagram in knet.wrap_will(data, number):
                for link in knet.links(number):
                    self._networks.transmit(self, number, link.address, datagram)
