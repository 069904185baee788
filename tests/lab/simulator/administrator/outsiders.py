"""Daemons that must not serve: clones, and hosts that boot again after they were replaced or given up.

Their events stay out of the cluster's history. What they may do depends on whom they can reach, so they are checked
here.
"""

from dataclasses import dataclass, replace
from math import inf
from typing import Final

from simulator.administrator.terminal import changes_of
from simulator.cluster import Cluster
from simulator.health import HealthLog
from simulator.history import End, Event, QuorumChanged
from simulator.host import Host
from simulator.incarnation import Environment, Incarnation
from simulator.schedules.timeouts import timeouts_of
from totemd.errors import ConfigError
from totemd.ids import NodeId, RingId

NOTICE_S: Final = 10.0
"""How long a removed node that is quorate may take to learn of its removal, once it can reach a member."""


class Outsider(Incarnation):
    """A daemon on a host outside the cluster. It has no file store."""

    def __init__(self, world: Cluster, env: Environment, host: Host, number: int) -> None:
        self.is_quorate = False
        self.is_on_network = True
        """False if the host reaches only the witness."""
        super().__init__(world, env, host, number)

    def note(self, event: Event) -> None:
        if isinstance(event, QuorumChanged):
            self.is_quorate = event.quorate


@dataclass
class _Clone:
    daemon: Outsider
    original: Incarnation
    until: float
    ring: RingId
    circumstances: object
    """What was true of the cluster when the clone started, or None if the cluster was changing."""


@dataclass
class _Returned:
    daemon: Outsider
    contact_since: float


class Outsiders:
    """Starts such daemons and checks them."""

    def __init__(self, world: Cluster) -> None:
        self._world = world
        self._clones: list[_Clone] = []
        self._returned: list[_Returned] = []
        self._failure_s = timeouts_of(world.schedule).failure_s
        self.witness_fault_until = 0.0

    @property
    def running(self) -> list[Outsider]:
        """The daemons that are running."""
        daemons = [clone.daemon for clone in self._clones] + [returned.daemon for returned in self._returned]
        return [daemon for daemon in daemons if daemon.alive]

    def _boot(self, host: Host) -> Outsider | None:
        world = self._world
        unused = HealthLog(world, {}, world.networks, world.impairments, None)
        world.life_count += 1
        try:
            env = replace(world.environment(), health=unused, file_checker=None)
            return Outsider(world, env, host, world.life_count)
        except ConfigError:
            return None

    def boot_clone(self, host: Host, seconds: float, *, is_on_network: bool, is_idle: bool) -> None:
        """Run a copy of a running node for `seconds`, or for as long as it can be told from a restart."""
        world = self._world
        original = world.lives[host.nodeid]
        if self._is_in_contact(original, is_on_network) and (daemon := self._boot(host)) is not None:
            daemon.is_on_network = is_on_network
            circumstances = self._circumstances(original) if is_idle and world.settled() else None
            self._clones.append(_Clone(daemon, original, world.now + seconds, original.node.ring.ring, circumstances))
            daemon.start()

    def boot_former(self, host: Host) -> None:
        """Boot a host that was replaced or given up, unless it runs."""
        if all(daemon.host is not host for daemon in self.running) and (daemon := self._boot(host)) is not None:
            self._returned.append(_Returned(daemon, -inf))
            daemon.start()

    def power_off(self) -> None:
        """End all of these daemons."""
        for daemon in self.running:
            daemon.end(End.CRASH, "switched off")

    def check(self) -> None:
        """Check that none of them is quorate when it could know better."""
        self._clones = [clone for clone in self._clones if clone.daemon.alive]
        self._returned = [returned for returned in self._returned if returned.daemon.alive]
        for clone in self._clones:
            self._check_clone(clone)
        for returned in self._returned:
            self._check_returned(returned)

    def _check_clone(self, clone: _Clone) -> None:
        world, daemon, original = self._world, clone.daemon, clone.original
        if world.now > clone.until or not self._is_in_contact(original, daemon.is_on_network):
            daemon.end(End.CRASH, "switched off")
        elif daemon.is_quorate:
            world.violated("a clone is refused", "IDENT-10", f"a clone of node {daemon.nodeid} is quorate")
        elif clone.circumstances == self._circumstances(original) and original.node.ring.ring != clone.ring:
            world.violated("a clone is refused", "IDENT-10", f"a clone of node {daemon.nodeid} caused a new ring")

    def _circumstances(self, original: Incarnation) -> object:
        """Return a value that changes with everything else that can cause a new ring."""
        world = self._world
        all_healthy = all(self._is_healthy(life.nodeid) for life in world.living)
        return len(world.health.changes), changes_of(original).current().version, all_healthy or world.now

    def _is_in_contact(self, original: Incarnation, is_on_network: bool) -> bool:
        node = original.node
        if not self._is_healthy(original.nodeid) or not original.alive or not self._network_works():
            return False
        if node.configuration.quorum.witness is not None and self._world.now < self.witness_fault_until:
            return False
        has_peer = any(self._is_healthy(nodeid) for nodeid in node.context.members if nodeid != original.nodeid)
        return (has_peer and is_on_network) or (node.configuration.quorum.witness is not None and node.has_quorum)

    def _check_returned(self, returned: _Returned) -> None:
        world, daemon = self._world, returned.daemon
        informed = (self._can_inform(life, daemon) for life in world.living)
        if not (self._network_works() and daemon.nodeid not in world.impairments.nodes and any(informed)):
            returned.contact_since = world.now
        elif daemon.is_quorate and world.now > returned.contact_since + NOTICE_S + self._failure_s:
            text = f"node {daemon.nodeid} was removed, and is quorate with {daemon.node.context.members}"
            world.violated("removal is final", "IDENT-5", text)

    def _can_inform(self, member: Incarnation, daemon: Outsider) -> bool:
        """Return whether a member could tell the daemon of its removal: they know each other, and share a key."""
        known, envelope = daemon.node.configuration.node(member.nodeid), member.node.encrypted_envelope
        assert envelope is not None
        assert daemon.node.encrypted_envelope is not None
        return (
            self._is_healthy(member.nodeid)
            and known is not None
            and (known.uuid, known.address) == (member.host.identity.uuid.hex(), member.host.addresses[-1])
            and any(removed.nodeid == daemon.nodeid for removed in member.node.configuration.removed)
            and envelope.seal.keys.find(daemon.node.encrypted_envelope.seal.keys.sending.ident) is not None
        )

    def _is_healthy(self, nodeid: NodeId) -> bool:
        changes = self._world.health.changes
        return bool(changes) and nodeid in changes[-1].nodes

    def _network_works(self) -> bool:
        network = self._world.network
        return not (network.blocked or network.no_unicast or network.path.loss or network.path.late)
