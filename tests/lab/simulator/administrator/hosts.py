"""The hosts as the simulated administrator handles them: installed, powered off, copied and restored."""

from collections.abc import Callable
from copy import copy
from dataclasses import dataclass, replace

from simulator.administrator.omissions import Omissions
from simulator.administrator.terminal import changes_of
from simulator.cluster import Cluster
from simulator.config_files import address
from simulator.host import Host
from simulator.schedules.schedule import Action
from simulator.stores import Disk
from simulator.witness.configuration import identity_of
from totemd.config.model import Configuration
from totemd.ids import NodeId
from totemd.managed.change import Change
from totemd.managed.identity import Identity
from totemd.services.changes.ledger import COMMITTED_FILE


@dataclass(frozen=True)
class NewHost:
    """A freshly installed host that waits to be admitted."""

    identity: Identity
    address: str


def copy_disk(source: Host, target: Host) -> None:
    """Give `target` what the daemon of `source` has stored."""
    target.ring_seq, target.files, target.changes = source.ring_seq, dict(source.files), dict(source.changes)
    target.identity, target.key_file, target.addresses = source.identity, source.key_file, source.addresses


class Hosts:
    """Tracks which hosts may run. `act` carries out a schedule's action, also after the faults have ended."""

    def __init__(self, world: Cluster, act: Callable[[Action], None]) -> None:
        self._world = world
        self._act = act
        self.kept_off: set[NodeId] = set()
        """The hosts that the administrator has powered off and does not let start."""
        self.former: dict[NodeId, Host] = {}
        """Hosts that were replaced or given up, by node id. They can boot again."""
        self.waiting: dict[NodeId, NewHost] = {}
        self.retired: set[NodeId] = set()
        """The nodes that were given up, and have no successor."""
        self.omissions = Omissions(world.history)
        self._issued = 0

    def new_address(self, nodeid: NodeId) -> str:
        """Return an address that no host has had."""
        self._issued += 1
        return f"10.1.{self._issued}.{nodeid}"

    def install(self, nodeid: NodeId) -> NewHost:
        """Set up a host that is to become node `nodeid`."""
        if nodeid not in self.waiting:
            where = self.new_address(nodeid) if self._world.hosts[nodeid].changes else address(nodeid)
            self._issued += 1
            self.waiting[nodeid] = NewHost(identity_of(nodeid + 1000 * self._issued), where)
        return self.waiting[nodeid]

    def admit(self) -> None:
        """Start the waiting hosts that a member's configuration lists, with that member's record and key."""
        world = self._world
        for nodeid, new in list(self.waiting.items()):
            for life in world.living:
                entry, current = life.node.configuration.node(nodeid), changes_of(life).current()
                if entry is None or entry.uuid != new.identity.uuid.hex() or current != changes_of(life).active():
                    continue
                host = world.hosts[nodeid]
                if host.changes:
                    self.set_aside(nodeid)
                    self.omissions.forget_ring_number(host.nodeid)
                host.ring_seq, host.files, host.identity, host.addresses = None, {}, new.identity, (new.address,)
                host.changes = {COMMITTED_FILE: replace(current, boxes={}).encode()}
                host.key_file = life.node.envelope.keys.file_for_joiner()
                self._disks[nodeid] = Disk(new.identity.uuid)
                del self.waiting[nodeid]
                self.kept_off.discard(nodeid)
                self.power_on(nodeid)
                break

    def power_on(self, nodeid: NodeId) -> None:
        """Boot a host, unless it runs or is kept off."""
        self._act(Action(self._world.now, "start", nodeid))

    def power_off(self, nodeid: NodeId) -> None:
        """Cut a host's power."""
        self._world.hosts[nodeid].is_on = False
        self._act(Action(self._world.now, "off", nodeid, ("1",)))

    def set_aside(self, nodeid: NodeId) -> None:
        """Power a host off that no longer belongs to the cluster."""
        self.power_off(nodeid)
        self.former[nodeid] = self.image(nodeid)

    def image(self, nodeid: NodeId) -> Host:
        """Return a new host with a copy of the daemon's state."""
        self._issued += 1
        twin = Host(nodeid, self._world.schedule.seed + self._issued)
        copy_disk(self._world.hosts[nodeid], twin)
        return twin

    def replica_image(self, nodeid: NodeId) -> Disk:
        """Return a copy of the host's replica of the shared files."""
        disk = copy(self._disks[nodeid])
        disk.entries, disk.items = dict(disk.entries), dict(disk.items)
        return disk

    def restore(self, image: Host, replica: Disk) -> None:
        """Roll back the disk of a host that is off."""
        host = self._world.hosts[image.nodeid]
        self.omissions.forget_ring_number(host.nodeid)
        copy_disk(image, host)
        self._disks[image.nodeid], replica.was_rolled_back = replica, True

    def stored(self, host: Host) -> Configuration:
        """Return the configuration with which a host would start."""
        return self._world.files.load_on(host, Change.decode(host.changes[COMMITTED_FILE]).text)

    def newest(self) -> Change:
        """Return the newest configuration that a host of the cluster has committed."""
        hosts = [host for nodeid, host in self._world.hosts.items() if host.changes and nodeid not in self.retired]
        stored = (Change.decode(host.changes[COMMITTED_FILE]) for host in hosts)
        running = (changes_of(life).current() for life in self._world.living)
        return max((*stored, *running), key=lambda change: change.version)

    @property
    def _disks(self) -> dict[int, Disk]:
        assert self._world.file_checker is not None
        return self._world.file_checker.disks
