"""The interfaces ("ports") through which client request handlers use the rest of the daemon.

Handlers call `NodePort` synchronously, while the node is processing the request. `NodePort` methods return only plain
data (dict, list, str, int, float, bool, bytes, None) in the formats of protocol/, chapter "Native socket".

This module also defines `Credentials`, which identifies a client process.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Protocol

from totemd.errors import ServiceError
from totemd.ids import NodeId, RingId
from totemd.record import record
from totemd.services.base import Listener
from totemd.totem.api import RingMembership
from totemd.wire.replicas import ReplicaSet
from totemd.wire.witness import StoreReport, StoreView


@record
class Credentials:
    """The peer process of a connection, as the kernel reports it (SO_PEERCRED, unix(7))."""

    pid: int
    uid: int
    gid: int


@record
class Synchronized:
    """A notification that the services (cpg, quorum, ...) have finished synchronizing after a membership change.

    `ring` is the new ring's id. Client requests that failed with the error try_again meanwhile may now be retried.
    """

    ring: RingId


class SharedBuffer(Protocol):
    """A shared-memory file that a client has created and can still modify or truncate."""

    def read(self, offset: int, size_bytes: int) -> bytes:
        """Read up to `size_bytes` at `offset`, stopping at the end of the file or at the size that the client
        declared.
        """

    def write(self, offset: int, data: bytes) -> None:
        """Write `data` to the shared-memory file at `offset`. Raise ServiceError (NO_RESOURCES) if memory is
        exhausted.
        """

    def close(self) -> None:
        """Close the shared-memory file. Safe to call twice."""


class SharedBuffers(Protocol):
    """The interface for opening the shared-memory files through which libcpg clients send zero-copy messages."""

    def open(self, path: bytes, size_bytes: int, owner: Credentials) -> SharedBuffer:
        """Open a client's shared-memory file, which must have at least `size_bytes`, and unlink it.

        Raises ServiceError with INVALID_PARAM if the file is missing, too short or outside the allowed directories;
        with ACCESS if `owner` does not own it; and with NO_RESOURCES if too many files are open.
        """


class PresencePort(Protocol):
    """The interface to the daemon's watchdog for totemd-files, the process that serves the replicated file system."""

    # totemd-files reports that it is alive, and checks that a majority of the nodes still counts it as a member.
    # Implemented in `node.presence`.

    def watch(self, pid: int, timeout_s: float, evict: Callable[[], None]) -> bool: ...

    def unwatch(self, pid: int) -> None: ...

    def paused(self) -> dict[NodeId, float]: ...

    def stepping_out(self) -> list[NodeId]: ...

    def confirm(self, pid: int, timeout_s: float) -> tuple[int, tuple[NodeId, ...]]: ...


class ContendersPort(Protocol):
    """The interface for clients that compete to run a highly available service or to win a leader election.

    Through it, they check this node's quorum and list their competitors. Implemented in `node.contenders`.
    """

    def poll(
        self, endpoint: Listener, prefix: bytes, timeout_s: float, evict: Callable[[], None], marks: int | None = None
    ) -> dict[str, object]: ...

    def present(self, prefix: bytes) -> dict[str, NodeId]: ...
    def overlap(self) -> str: ...


class WitnessPort(Protocol):
    """The interface through which client requests reach the witness, the tie-breaker host of a two-node cluster.

    Implemented in `node.witness.service`.
    """

    def report(self, store_report: StoreReport) -> StoreView: ...

    def take_over(self, done: Callable[[str | None], None]) -> None: ...

    def status(self) -> dict[str, object] | None: ...


class NodePort(Protocol):
    """The interface through which client request handlers query the node and subscribe to its membership changes."""

    @property
    def nodeid(self) -> NodeId: ...

    @property
    def cluster_name(self) -> str: ...

    @property
    def version(self) -> str:
        """totemd's version."""

    @property
    def incarnation(self) -> str:
        """A random hexadecimal string, new at each daemon start, by which clients detect restarts."""

    @property
    def now(self) -> float:
        """The node's current monotonic time in seconds, taken when it began to handle the current packet, timer or
        request.
        """

    def log(self, level: str, subsystem: str, text: str) -> None:
        """Write a line to the daemon's log. Repeats of an identical line are rate-limited."""

    def status(self) -> Mapping[str, object]:
        """Return the node's current status, as the reply to a client's `status` request."""

    def nodes(self) -> Sequence[Mapping[str, object]]:
        """Return the status of every node that is in a nodelist or in the ring, sorted by node id."""

    def stats(self) -> Mapping[str, object]:
        """Return the node's statistics, as the reply to a client's `stats` request."""

    def metrics(self) -> Sequence[Mapping[str, object]]:
        """Return the node's statistics as a list of metrics, each with its description."""

    def hosts(self, *, routine: bool = False) -> Sequence[Mapping[str, object]]:
        """Return the members' latest reports on their hosts, and ask for new ones."""

    def link_matrix(self) -> Sequence[Mapping[str, object]]:
        """Return the latency and packet loss between each pair of members."""

    def flight_record(self) -> Sequence[Mapping[str, object]]:
        """Return this node's flight recorder data: a summary of Totem token activity for each recent second."""

    def current_membership(self) -> RingMembership | None:
        """Return the ring's latest regular (not transitional) membership, or None if no ring has formed yet."""

    def subscribe_membership(self, listener: Listener) -> None:
        """Notify `listener` of every future ring membership change, and of the end of each service synchronization."""

    def unsubscribe_membership(self, listener: Listener) -> None:
        """Stop pushing events to `listener`, if it is subscribed."""


type Done = Callable[[Mapping[str, object] | ServiceError], None]
"""A callback that completes a client's request. It is called once, with the reply's value or the error."""


@record
class NodeChange:
    """A request to change the node with the name or id `node`. A value of None leaves that setting as it is."""

    node: str
    address: str | None
    link: int
    name: str | None
    votes: int | None
    force: bool
    """Whether to set the address even if it fails the network test."""


class ClusterPort(Protocol):
    """The interface through which client requests invite or remove nodes and add or remove links.

    Each method passes its result to the callback `done`. A rejected request results in a ServiceError, which is either
    raised or passed to `done`. `who` names the requesting user, for the configuration history.
    """

    def invite(
        self, ttl_s: int, node_name: str | None, votes: int, done: Done, uses: int = 1, parent: bytes = b""
    ) -> None:
        """Create a ticket, a secret that lets `uses` new nodes join the cluster within `ttl_s` seconds.

        Each node may have at most `votes` votes. The callback `done` receives {ticket, id, expires, contacts}.
        A ticket of any kind ends with the API token whose hash is `parent`, if that is given.
        """

    def invite_replacement(self, node: str, ttl_s: int, done: Done, parent: bytes = b"") -> None:
        """Create a join ticket that lets a new host replace a dead node. `node` is that node's name or id."""

    def invite_witness(self, ttl_s: int, done: Done, parent: bytes = b"") -> None:
        """Create a one-time secret (ticket) that lets a host become the cluster's witness within `ttl_s` seconds.

        The witness is the tie-breaker of a two-node cluster. The callback `done` receives {ticket, id, expires,
        contacts}.
        """

    def remove_witness(self, who: str, done: Done) -> None:
        """Remove the witness from the configuration. Reply: {id, address, version}."""

    def tickets(self, done: Done) -> None:
        """List the join tickets that this node has issued, and who used them. The reply has the key `tickets`."""

    def revoke(self, ticket: str, done: Done) -> None:
        """Revoke the join ticket with the id `ticket`. Pass "all" to revoke every unused ticket.

        The callback `done` receives the revoked tickets, under the key `tickets`.
        """

    def remove(self, node: str, force: bool, who: str, done: Done) -> None:
        """Remove another node from the nodelist. `node` is its name or id.

        A node that is currently in the ring is removed only if `force` is true, which also stops its daemon. The reply
        has the node's `nodeid` and `name`, and the configuration `version`.
        """

    def leave(self, who: str, done: Done) -> None:
        """Remove this node from the nodelist, and stop its daemon.

        `who` names the requesting user, for the configuration history. The callback `done` receives the node's `nodeid`
        and `name`, and the new configuration's `version`.
        """

    def set_node(self, change: NodeChange, who: str, done: Done) -> None:
        """Change a node's address, name or votes.

        The reply has the resulting values. Its `changed` flag is false if the node already had those values.
        """

    def replicas_reported(self, report: ReplicaSet, pid: int) -> None:
        """Take note of what the local file store, the process `pid`, knows about the replicas."""

    def add_link(self, addresses: Mapping[str, str], force: bool, who: str, done: Done) -> None:
        """Add a link to all nodes. `addresses` maps each node's name or id to its address on the new link.

        The link is tested first. If it does not work between all nodes, it is added only if `force` is true. The reply
        has the link's `number`, the new configuration `version` and any `problems` that the test found.
        """

    def remove_link(self, number: int, force: bool, who: str, done: Done) -> None:
        """Remove link `number` from all nodes. The reply has that `number` and the new configuration `version`.

        If this node cannot reach every member over the other links, the link is removed only if `force` is true.
        """


class ConfigurationPort(Protocol):
    """The interface through which client requests show or change the cluster's replicated configuration.

    Methods that make a change pass the outcome to the callback `done`. `who` names the requesting user, for the
    configuration history.

    This node may reject a request without asking the other nodes. A ServiceError is then either raised or passed to
    `done`.
    """

    def show(self, version: int | None) -> Mapping[str, object]:
        """Return the text and details of the configuration with this `version`, or of the active one if `version` is
        None."""

    def history(self) -> Mapping[str, object]:
        """Return the latest changes of the cluster's configuration, oldest first."""

    def validate(self, text: str, done: Done) -> None:
        """Check whether every member would accept `text` as the cluster's configuration, without applying it."""

    def propose(
        self, text: str, base_version: int | None, rollback_after_s: int, who: str, what: str, done: Done
    ) -> None:
        """Propose `text` as the next version of the cluster's configuration.

        `base_version` is the version on which `text` is based. `who` and `what` are the change's author and
        description. If the nodes do not reach quorum with the new version within `rollback_after_s`, they try to roll
        back.
        """

    def roll_back(self, version: int | None, who: str, done: Done) -> None:
        """Restore an earlier `version` of corosync.conf, by proposing its text as a new change.

        None selects the version before the active one.
        """

    def rotate_key(self, who: str, done: Done) -> None:
        """Switch the ring's encryption to a new key."""

    def renew_keys(self, without: list[str], forget_removed: bool, who: str, done: Done) -> None:
        """Also renew the members' own keys, and erase all old keys. `without` must name the absent nodes."""
