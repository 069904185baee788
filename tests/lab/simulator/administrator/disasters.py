"""What the simulated administrator does at a risk: forced quorum, recovery, rolled-back disks and clones.

The administrator meets the conditions that docs/guarantees.md states for each.
"""

from math import inf

from simulator.administrator.commands import Commands
from simulator.administrator.hosts import Hosts
from simulator.administrator.outsiders import Outsiders
from simulator.administrator.recovery import Recovery, force_quorum
from simulator.administrator.terminal import Command, Terminal, changes_of
from simulator.host import Host
from simulator.incarnation import Incarnation
from simulator.schedules.timeouts import timeouts_of
from simulator.stores import Disk
from totemd.errors import ConfigError
from totemd.ids import NodeId
from totemd.managed.editing.provisional import ProvisionalAddress
from totemd.managed.node_status import is_leaving, joining_votes
from totemd.services.changes.listed import lists_node

OWN_ADDRESS, SAME_ADDRESS, OTHER_NETWORK = range(3)


class Disasters:
    """The risky commands. Forced quorum and recovery exclude all other commands while they last."""

    def __init__(self, terminal: Terminal, hosts: Hosts, commands: Commands, outsiders: Outsiders) -> None:
        self._terminal = terminal
        self._world = terminal.world
        self._hosts = hosts
        self._commands = commands
        self._outsiders = outsiders
        assert self._world.file_checker is not None
        self._files = self._world.file_checker
        self._snapshots: dict[NodeId, tuple[Host, Disk]] = {}
        self.is_exclusive = False

    # Lost majorities

    def force(self, nodeid: NodeId, others: float, seconds: float) -> None:
        """All hosts but the node and some others fail. Quorum is forced for `seconds`, and then they return."""
        if survivors := self._lose_all_but(nodeid, int(others), is_stale_allowed=False):
            self._terminal.run(self._force(survivors, max(1, int(seconds))), inf)

    def recover(self, nodeid: NodeId, others: float, loses_witness: float) -> None:
        """All hosts but the node and some others are lost, and the survivors are made a working cluster."""
        if survivors := self._lose_all_but(nodeid, int(others), is_stale_allowed=True):
            self._give_up(survivors)
            self._terminal.run(self._recover(survivors, bool(loses_witness)), inf)

    def _lose_all_but(self, nodeid: NodeId, others: int, *, is_stale_allowed: bool) -> set[NodeId]:
        """Power the other hosts off and return the survivors; none if these are in the middle of a change."""
        world, hosts = self._world, self._hosts
        life = world.lives.get(nodeid)
        if life is None or not life.alive:
            return set()
        survivors = {nodeid, *[each for each in life.node.context.members if each != nodeid][:others]}
        newest, configuration = hosts.newest(), life.node.configuration
        if (
            not all(self._is_steady(world.lives[each], life) and lists_node(newest.text, each) for each in survivors)
            or not configuration.votes[nodeid]
            or not (is_stale_allowed or (newest == changes_of(life).current() and self._terminal.is_idle))
            or not all(self._files.disks[each].store for each in survivors)
        ):
            return set()
        self._terminal.interrupt()
        self._outsiders.power_off()
        self.is_exclusive = True
        hosts.waiting.clear()
        for each in sorted(world.hosts.keys() - survivors):
            hosts.kept_off.add(each)
            hosts.power_off(each)
        return survivors

    def _is_steady(self, life: Incarnation, model: Incarnation) -> bool:
        changes, configuration = changes_of(life), life.node.configuration
        return (
            self._terminal.answers(life)
            and changes.settled
            and (changes.accepted is None or changes.accepted.change is None)
            and changes.current() == changes_of(model).current()
            and not any(
                is_leaving(configuration, node) or joining_votes(configuration, node) is not None
                for node in configuration.nodes
            )
        )

    def _gather(self, survivors: set[NodeId]) -> Command:
        """Wait until the survivors are in one ring of their own, and the others' leases have ended."""
        yield from self._terminal.wait(timeouts_of(self._world.schedule).lease_s)
        while not all(self._is_among(self._world.lives[nodeid], survivors) for nodeid in survivors):
            yield
        return None

    def _is_among(self, life: Incarnation, survivors: set[NodeId]) -> bool:
        return self._terminal.answers(life) and set(life.node.context.members) == survivors

    def _force(self, survivors: set[NodeId], seconds: int) -> Command:
        yield from self._gather(survivors)
        life = self._world.lives[min(survivors)]
        if not life.node.has_quorum and life.node.configuration.quorum.witness is None:
            force_quorum(life, sum(life.node.configuration.votes[each] for each in survivors), seconds)
        yield from self._terminal.wait(seconds)
        while any(life.has_forced_votes for life in self._world.living):
            yield
        absent, self._hosts.kept_off, self.is_exclusive = self._hosts.kept_off, set(), False
        for nodeid in sorted(absent - self._hosts.retired):
            self._hosts.power_on(nodeid)
        return None

    def _recover(self, survivors: set[NodeId], loses_witness: bool) -> Command:
        server = self._world.witness_server
        assert server is not None
        if loses_witness:
            server.stop(inf, 0)
        recovery = Recovery(self._terminal, self._commands, survivors)
        while True:
            yield from self._gather(survivors)
            if (yield from recovery.run()):
                break
        if loses_witness:
            server.stop(0, 0)
        self._hosts.kept_off, self.is_exclusive = set(), False
        return None

    def _give_up(self, survivors: set[NodeId]) -> None:
        """Forget the writes and configuration versions that only the lost hosts have."""
        world, hosts = self._world, self._hosts
        for nodeid, host in world.hosts.items():
            if host.changes and nodeid not in survivors | hosts.retired:
                hosts.set_aside(nodeid)
                hosts.retired.add(nodeid)
        self._files.give_up_all_but(survivors)
        hosts.omissions.give_up_versions_above(changes_of(world.lives[min(survivors)]).current().version)

    # Copied disks

    def snapshot(self, nodeid: NodeId) -> None:
        """Take a snapshot of the host's disk."""
        if nodeid in self._files.disks:
            self._snapshots[nodeid] = self._hosts.image(nodeid), self._hosts.replica_image(nodeid)

    def roll_back(self, nodeid: NodeId) -> Command:
        """Restore the snapshot and boot, as soon as the other nodes have all that the host loses."""
        hosts = self._hosts
        while nodeid in self._snapshots and not self._is_redundant(*self._snapshots[nodeid]):
            yield from self._terminal.wait(1.0)
        if nodeid in self._snapshots:
            hosts.power_off(nodeid)
            hosts.restore(*self._snapshots.pop(nodeid))
            hosts.power_on(nodeid)
        return None

    def _is_redundant(self, image: Host, replica: Disk) -> bool:
        world, nodeid = self._world, image.nodeid
        life, host = world.lives[nodeid], world.hosts[nodeid]
        if not (life.alive and world.whole() and (image.identity, image.addresses) == (host.identity, host.addresses)):
            return False
        now = life.node.configuration
        if {each.nodeid for each in world.living} != now.votes.keys():
            return False
        stores, state = self._files.current_stores(), replica.state()
        newest = max(store.replica.state.version for store in stores)
        if not all(self._is_steady(each, life) for each in world.living) or any(
            not store.alive or store.replica.reason or self._files.disks[store.nodeid].version < newest
            for store in stores
        ):
            return False
        try:
            then = self._hosts.stored(image)
        except ConfigError:
            return False
        # Every majority that the host believes in must contain a node that knows better.
        kept = {node.nodeid for node in then.nodes if node in now.nodes or node.public_key in now.voter_keys.values()}
        kept.discard(nodeid)
        present = {store.identity.copy for store in stores if store.nodeid != nodeid}
        return (
            2 * sum(then.votes[each] for each in kept) >= sum(then.votes.values())
            and 2 * sum(now.votes[each] for each in now.votes if each != nodeid) >= sum(now.votes.values())
            and all(
                2 * len(present & each.keys()) >= len(each) for each in (state.copies, stores[0].replica.state.copies)
            )
            and self._witness_knows(life, then.config_version, replica.version, newest)
        )

    def _witness_knows(self, life: Incarnation, config_version: int, version: int, newest: int) -> bool:
        """Return whether the witness, if there is one, can tell that these versions are outdated ([WIT-4])."""
        server, configuration = self._world.witness_server, life.node.configuration
        if server is None or configuration.quorum.witness is None:
            return True
        record = server.records[configuration.quorum.witness.ident]
        return (
            not record.holder
            and (config_version < record.config_version or config_version == configuration.config_version)
            and (version < record.floor or version == newest)
        )

    def clone(self, nodeid: NodeId, place: float, seconds: float) -> None:
        """Boot a copy of a running host: with an address of its own, with the same one, or on another network."""
        life = self._world.lives.get(nodeid)
        if life is None or not life.alive:
            return
        twin = self._hosts.image(nodeid)
        if place == OWN_ADDRESS:
            twin.addresses = (self._hosts.new_address(nodeid),)
            twin.provisional = (ProvisionalAddress(nodeid, 0, life.node.configuration.local.address, *twin.addresses),)
        self._outsiders.boot_clone(twin, seconds, is_on_network=place != OTHER_NETWORK, is_idle=self._terminal.is_idle)
