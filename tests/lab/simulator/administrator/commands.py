"""The ordinary commands of the simulated administrator: nodes and witnesses come and go, and nodes change."""

from simulator.administrator.hosts import Hosts
from simulator.administrator.terminal import Command, NotYet, Terminal, changes_of, stores_of
from simulator.incarnation import Incarnation
from simulator.verbs import leave
from simulator.witness.configuration import with_witness
from totemd.errors import OperatorError
from totemd.ids import NodeId
from totemd.managed.departure import Action, disagreement, loss_obstacle, next_step, vote_obstacle, witness_obstacle
from totemd.managed.editing.node_settings import check_plain_majority, find_changeable
from totemd.managed.editing.nodelist import (
    ListedNode,
    add_node,
    replace_host,
    set_votes,
    with_settings,
    withhold_votes,
)
from totemd.managed.editing.witness import drop_witness
from totemd.managed.join.replacement import full_votes, plan_replacement
from totemd.managed.removal import find_listed, plan_leaving
from totemd.services.changes.majorities import next_votes, voting_rights, with_votes


def _text(life: Incarnation) -> str:
    return changes_of(life).current().text


def _is_forced(life: Incarnation) -> bool:
    return life.node.votequorum is not None and life.node.votequorum.forced.reported is not None


def _departure(life: Incarnation, nodeid: NodeId, *wanted: Action) -> str | None:
    """Return the text after the next step of a node's departure, or None if that step is not one of `wanted`."""
    members = life.node.quorum.membership.members
    step = next_step(life.node.configuration, members, stores_of(life), nodeid, is_forced=_is_forced(life))
    if step.action is Action.WAIT:
        raise NotYet
    return step.edit(_text(life), changes_of(life).current().version + 1) if step.action in wanted else None


class Commands:
    """The commands, each with the steps that the daemon takes for it."""

    def __init__(self, terminal: Terminal, hosts: Hosts) -> None:
        self._terminal = terminal
        self._world = terminal.world
        self._hosts = hosts

    def _others(self, nodeid: NodeId) -> set[NodeId]:
        return self._world.hosts.keys() - {nodeid}

    def add(self, nodeid: NodeId, votes: float) -> Command:
        """`cluster join` on a spare host."""
        if self._world.hosts[nodeid].changes or nodeid <= self._world.schedule.founders:
            return None
        new = self._hosts.install(nodeid)
        entry = ListedNode(nodeid, f"n{nodeid}", new.address, new.identity.uuid, new.identity.public_key, 0, int(votes))

        def compose(life: Incarnation) -> str | None:
            return add_node(_text(life), entry) if nodeid in self._hosts.waiting else None

        return (yield from self._terminal.change(self._others(nodeid), "join", compose))

    def replace(self, nodeid: NodeId) -> Command:
        """A host dies, and a new one takes its place: `cluster invite --replace` and `cluster join`."""
        hosts, host = self._hosts, self._world.hosts[nodeid]
        if not host.changes or nodeid in hosts.kept_off:
            return None
        new = hosts.install(nodeid)

        def lower(life: Incarnation) -> str | None:
            configuration = life.node.configuration
            dead = find_listed(configuration, str(nodeid))
            plan_replacement(configuration, dead, ())
            votes = dead.quorum_votes - 1
            return withhold_votes(_text(life), nodeid, votes, full_votes(configuration, dead)) if votes > 0 else None

        def swap(life: Incarnation) -> str | None:
            configuration, identity = life.node.configuration, new.identity
            dead = find_listed(configuration, str(nodeid))
            if dead.uuid == identity.uuid.hex():
                return None
            members = life.node.context.members
            plan_replacement(configuration, dead, members)
            if loss_obstacle(configuration, members, stores_of(life), nodeid, is_forced=_is_forced(life)):
                raise NotYet
            entry = ListedNode(
                nodeid, "", new.address, identity.uuid, identity.public_key, 0, full_votes(configuration, dead)
            )
            return replace_host(_text(life), entry, configuration.config_version + 1)

        hosts.kept_off.add(nodeid)
        try:
            hosts.power_off(nodeid)
            yield from self._wait_absent(nodeid)
            others, key = self._others(nodeid), new.identity.public_key
            if (yield from self._terminal.change(others, "join", lower)):
                yield from self._terminal.change(others, "join", swap, locks_out=nodeid, successor=key)
        finally:
            hosts.kept_off.discard(nodeid)
        return None

    def _wait_absent(self, nodeid: NodeId) -> Command:
        while any(nodeid in life.node.context.members for life in self._world.living):
            yield
        return None

    def retire(self, nodeid: NodeId) -> Command:
        """`cluster leave` on the node."""

        def compose(life: Incarnation) -> str | None:
            plan_leaving(life.node.configuration)
            return _departure(life, nodeid, Action.LOWER_VOTES, Action.MARK)

        if (yield from self._terminal.change({nodeid}, "leave", compose)):
            life = self._world.lives[nodeid]
            while life.alive and not self._terminal.answers(life):
                yield
            leave(self._world, life)
        return None

    def remove(self, nodeid: NodeId, is_running: float = 0) -> Command:
        """`node remove` on another node; with `--force`, or after the host has been powered off."""
        if not is_running and self._world.hosts[nodeid].changes:
            self._hosts.power_off(nodeid)
            yield from self._wait_absent(nodeid)
        return (yield from self.unlist(nodeid, self._others(nodeid)))

    def unlist(self, nodeid: NodeId, on: set[NodeId]) -> Command:
        """Take the votes of a node away, and remove it."""

        def lower(life: Incarnation) -> str | None:
            return _departure(life, nodeid, Action.LOWER_VOTES, Action.MARK)

        def drop(life: Incarnation) -> str | None:
            return _departure(life, nodeid, Action.UNLIST)

        if (yield from self._terminal.change(on, "remove", lower)):
            yield from self._terminal.change(on, "remove", drop, locks_out=nodeid)
        return None

    def set_votes(self, nodeid: NodeId, votes: float) -> Command:
        """`node set --votes`."""

        def compose(life: Incarnation) -> str | None:
            configuration, stores = life.node.configuration, stores_of(life)
            if find_changeable(configuration, str(nodeid)).quorum_votes == votes:
                if disagreement(configuration, stores, nodeid):
                    raise NotYet
                return None
            if not votes and nodeid in stores.running and vote_obstacle(configuration, stores, nodeid):
                raise NotYet
            check_plain_majority(configuration)
            rights = voting_rights(configuration)
            final = with_votes(rights, nodeid, int(votes))
            if final.present(life.node.context.members) < final.quorum:
                raise OperatorError("the running nodes would lose quorum")
            return set_votes(_text(life), nodeid, next_votes(rights, nodeid, int(votes)))

        return (yield from self._terminal.change(self._world.hosts, "edit", compose))

    def move(self, nodeid: NodeId) -> Command:
        """`node set --address` for a member, whose host has both addresses until the change is confirmed."""
        host, new = self._world.hosts[nodeid], self._hosts.new_address(nodeid)
        identity = host.identity

        def compose(life: Incarnation) -> str | None:
            if find_changeable(life.node.configuration, str(nodeid)).address == new:
                return None
            if nodeid not in life.node.context.members or host.identity != identity:
                raise OperatorError("the new address cannot be tested")
            host.addresses = (*(each for each in host.addresses if each != new), new)
            return with_settings(_text(life), nodeid, {"ring0_addr": new})

        if (yield from self._terminal.change(self._world.hosts, "edit", compose)):
            while not (self._world.lives[nodeid].alive and changes_of(self._world.lives[nodeid]).settled):
                yield
            if host.addresses[-1] == new and self._hosts.stored(host).local.address == new:
                host.addresses = (new,)
        return None

    def add_witness(self, nodeid: NodeId) -> Command:
        """`cluster invite --witness` on the node, and `witness join`."""
        server = self._world.witness_server
        assert server is not None

        def compose(life: Incarnation) -> str | None:
            configuration = life.node.configuration
            if configuration.quorum.witness is not None or len(configuration.voter_keys) != 2:
                return None
            return with_witness(_text(life), server.enrol(list(configuration.voter_keys)))

        return (yield from self._terminal.change({nodeid}, "edit", compose))

    def remove_witness(self, nodeid: NodeId) -> Command:
        """`cluster witness remove` on the node."""

        def compose(life: Incarnation) -> str | None:
            if life.node.configuration.quorum.witness is None:
                return None
            if witness_obstacle(life.node.configuration, stores_of(life)):
                raise NotYet
            return drop_witness(_text(life))

        return (yield from self._terminal.change({nodeid}, "edit", compose))
