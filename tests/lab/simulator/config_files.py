"""The corosync.conf files of the simulated nodes, and the edits that a simulation can make to them."""

from collections.abc import Callable
from dataclasses import replace
from functools import lru_cache
from random import Random

from simulator.device import device_lines
from simulator.host import Host
from simulator.links import link_address
from simulator.schedules.schedule import Schedule
from simulator.witness.configuration import identity_lines, key_line, witness_lines
from totemd.config.loader import load
from totemd.config.model import Configuration
from totemd.ids import NodeId
from totemd.knet.cipher import KEY_SIZE_MIN
from totemd.managed.editing.provisional import with_addresses


def address(nodeid: NodeId) -> str:
    """Return the IP address of a simulated node on its first link."""
    return link_address(nodeid, 0)


def configuration_text(
    votes: tuple[int, ...],
    totem: tuple[tuple[str, str], ...],
    quorum: tuple[tuple[str, str], ...],
    listed: tuple[NodeId, ...] | None = None,
    renumbered: tuple[NodeId, NodeId] = (0, 0),
    links: int = 0,
    has_identities: bool = False,
) -> str:
    """Return the text of a corosync.conf for a simulated cluster with one node for each entry of `votes`.

    - `totem`, `quorum`: the (key, value) settings of those sections.
    - `listed`: the nodes to include in the nodelist; None for all.
    - `renumbered`: a pair (real id, false id), to list one node under a false id.
    - `links`: the number of knet links; 0 selects the udp transport.
    - `has_identities`: whether the nodes have names and uuids.
    """
    keys = {i: key_line(i) if "witness" in dict(quorum) else "" for i in range(1, len(votes) + 1)}
    if has_identities:
        keys = {i: identity_lines(i) for i in keys}
    sections: dict[str, Callable[[int], str]] = {"device": device_lines, "witness": witness_lines}
    ids = {renumbered[0]: renumbered[1]}
    nodes = "".join(
        f"node {{\n{_addresses(i, links)} nodeid: {ids.get(i) or i}\n quorum_votes: {n}\n{keys[i]}}}\n"
        for i, n in enumerate(votes, 1)
        if listed is None or i in listed
    )
    totem_lines = "".join(f" {key}: {value}\n" for key, value in totem)
    quorum_lines = "".join(
        sections[key](int(value)) if key in sections else f" {key}: {value}\n" for key, value in quorum
    )
    transport = "knet" if links else "udp"
    return (
        f"totem {{\n version: 2\n cluster_name: simulation\n transport: {transport}\n{totem_lines}}}\n"
        f"nodelist {{\n{nodes}}}\nquorum {{\n provider: corosync_votequorum\n{quorum_lines}}}\n"
    )


def _addresses(nodeid: NodeId, links: int) -> str:
    if not links:
        return f" ring0_addr: {address(nodeid)}\n"
    lines = "".join(f" ring{number}_addr: {link_address(nodeid, number)}\n" for number in range(links))
    return f" name: node{nodeid}\n{lines}"


@lru_cache(maxsize=512)
def configuration(text: str, nodeid: NodeId, addresses: tuple[str, ...] = ()) -> Configuration:
    """Parse a configuration file for node `nodeid`. Raise ConfigError if it is invalid."""
    local = addresses or (address(nodeid),)
    return load(text, file="simulation", resolve=lambda name, version: [name], local_addresses=local)


class ConfigFiles:
    """The current corosync.conf of each simulated node."""

    def __init__(self, schedule: Schedule) -> None:
        self._schedule = schedule
        self._nodes = range(1, schedule.nodes + 1)
        self._totem = {nodeid: dict(schedule.totem) for nodeid in self._nodes}
        self._device_votes: dict[NodeId, str] = {}
        # A node without an entry here lists all nodes.
        self._listed: dict[NodeId, tuple[NodeId, ...]] = {}
        """The node ids in the nodelist of each node's corosync.conf."""
        self._renumbered: dict[NodeId, tuple[NodeId, NodeId]] = {}

    def configuration(self, nodeid: NodeId) -> Configuration:
        """Return the parsed contents of a simulated node's current corosync.conf."""
        return self.load(self.text(nodeid), nodeid)

    def text(self, nodeid: NodeId) -> str:
        """Return a simulated node's corosync.conf. If the cluster replicates that file, return its initial text."""
        schedule = self._schedule
        listed = tuple(range(1, schedule.founders + 1)) or self._listed.get(nodeid)
        renumbered = self._renumbered.get(nodeid, (0, 0))
        totem = tuple(self._totem[nodeid].items())
        quorum = dict(schedule.quorum)
        if nodeid in self._device_votes:
            quorum["device"] = self._device_votes[nodeid]
        return configuration_text(
            schedule.votes, totem, tuple(quorum.items()), listed, renumbered, schedule.links, bool(schedule.founders)
        )

    def load_on(self, host: Host, text: str) -> Configuration:
        """Parse a managed cluster's configuration on a host. Raise ConfigError if it is invalid there."""
        return configuration(with_addresses(text, host.provisional), host.nodeid, host.addresses)

    def load(self, text: str, nodeid: NodeId) -> Configuration:
        """Parse a configuration file for a node. Raise ConfigError if it is invalid."""
        loaded = configuration(text, nodeid)
        return self._with_key(loaded) if self._schedule.links else loaded

    def _with_key(self, configuration: Configuration) -> Configuration:
        """Return `configuration` with a knet key, derived from the simulation's seed and the key file's name."""
        transport = configuration.transport
        assert transport.knet is not None
        name = f"{self._schedule.seed} knet key {transport.knet.keyfile}"
        key = b"" if transport.knet.hash == "none" else Random(name).randbytes(KEY_SIZE_MIN)
        return replace(configuration, transport=replace(transport, knet=replace(transport.knet, key=key)))

    def set_totem(self, nodeid: NodeId, key: str, value: str) -> None:
        """Set an option of the `totem` section in the node's file."""
        self._totem[nodeid][key] = value

    def set_device_votes(self, nodeid: NodeId, votes: int) -> None:
        """Set the quorum device's votes in the node's file; 0 removes the device."""
        self._device_votes[nodeid] = str(votes)

    def set_nodelist(self, nodeid: NodeId, listed: tuple[NodeId, ...], version: int) -> None:
        """Edit a node's corosync.conf to list only that node and `listed`, and set config_version to `version`."""
        self._listed[nodeid] = tuple(sorted({nodeid, *listed}))
        self._totem[nodeid]["config_version"] = str(version)

    def set_nodeid(self, nodeid: NodeId, other: NodeId, new_id: NodeId) -> None:
        """Change the id of node `other` to `new_id` in the corosync.conf of node `nodeid`. A `new_id` of 0 undoes
        this.
        """
        self._renumbered[nodeid] = other, new_id

    @property
    def apart(self) -> frozenset[NodeId]:
        """The nodes that may be unable to join the ring because the simulated nodes' nodelists differ.

        A node is included if its own nodelist is not the most common one, or if any nodelist omits it.
        """
        lists = {
            nodeid: (self._listed.get(nodeid, tuple(self._nodes)), self._renumbered.get(nodeid, (0, 0))[1])
            for nodeid in self._nodes
        }
        common = max(lists.values(), key=list(lists.values()).count)
        odd = {nodeid for nodeid, listed in lists.items() if listed != common}
        return frozenset(odd.union(*(set(self._nodes).difference(listed) for listed, _ in lists.values())))
