"""The order of the steps by which a node leaves the cluster or gives up its vote (protocol/, chapter "Joining").

The replicas of the shared files follow the votes. So a running node gives up its votes, waits until its replica has
stopped counting, and is then unlisted. Each step is chosen from the current state alone, so a departure can be
interrupted anywhere and repeated. The daemon and the simulator run the same procedure.
"""

from collections.abc import Collection
from enum import Enum, auto
from typing import Final

from totemd.config.model import Configuration
from totemd.ids import NodeId
from totemd.managed.editing.nodelist import mark_leaving, remove_node, set_votes
from totemd.managed.node_status import is_leaving
from totemd.record import record
from totemd.wire.replicas import ReplicaSet


class Passing(str):
    """A reason for waiting that normally passes by itself."""

    __slots__ = ()


CHANGING: Final = Passing(
    "the replicas of the shared files are still changing or catching up; see: totemctl files status"
)


@record
class Stores:
    """What a daemon knows about the replicas of the shared files."""

    running: frozenset[NodeId] = frozenset()
    """The nodes whose stores are in the process group `totemd.files`."""
    report: ReplicaSet = ReplicaSet()
    """The local store's latest report. If that store is not running, only `counted` is used."""
    is_current: bool = False
    """Whether the store that sent `report` is still running."""

    @property
    def ready(self) -> frozenset[NodeId]:
        return self.running.intersection(self.report.ready) if self.is_current else self.running

    @property
    def are_writable(self) -> bool:
        """Whether the local store runs, and accepts writes or is about to."""
        return self.is_current and not self.report.is_blocked

    def may_have_only_copy(self, nodeid: NodeId) -> bool:
        """Return whether the local store is empty, and that of `nodeid` is not known to be empty too.

        An empty store does not know the replicas, and starts a new file system once all listed stores are empty.
        """
        if self.report.is_uninitialized:
            return self.is_current and nodeid not in self.running
        return self.is_current and not self.report.counted

    def are_waiting_for(self, nodeid: NodeId) -> bool:
        """Return whether the files may need the replica of the absent node `nodeid` to become writable."""
        if self.is_current:
            # A store that accepts no writes may be new or behind, so its list of replicas proves nothing.
            is_overtaken = not self.running.issuperset(self.report.ready)
            return (is_overtaken or not self.ready) and not self.report.is_uninitialized
        return nodeid in self.report.counted and not self.running


NO_STORES: Final = Stores()


class Action(Enum):
    LOWER_VOTES = auto()
    """Take away one vote, so that the majorities before and after overlap."""
    MARK = auto()
    """Take away the last vote, and mark the node as leaving."""
    WAIT = auto()
    """Look again soon. A caller that gives up reports the step's `reason`."""
    UNLIST = auto()
    """Remove the node from the nodelist. The node itself stops instead, and `completion` then unlists it."""
    DONE = auto()


@record
class Step:
    """What to do next for a node's departure. `votes` is what the node has after LOWER_VOTES."""

    action: Action
    nodeid: NodeId
    votes: int = 0
    reason: str = ""

    def edit(self, text: str, version: int) -> str:
        """Return the corosync.conf `text` after this step, which is to become `version`."""
        if self.action is Action.LOWER_VOTES:
            return set_votes(text, self.nodeid, self.votes)
        if self.action is Action.MARK:
            return mark_leaving(text, self.nodeid)
        assert self.action is Action.UNLIST
        return remove_node(text, self.nodeid, version)


def next_step(
    configuration: Configuration,
    members: Collection[NodeId],
    stores: Stores,
    nodeid: NodeId,
    *,
    is_forced: bool = False,
) -> Step:
    """Return the next step in the departure of node `nodeid`. `is_forced` says whether quorum is forced."""
    node = configuration.node(nodeid)
    if node is None:
        reason = disagreement(configuration, stores, nodeid)
        return Step(Action.WAIT if reason else Action.DONE, nodeid, reason=reason)
    runs = nodeid in members
    if runs:
        reason = _departure_obstacle(configuration, stores, nodeid)
    else:
        reason = loss_obstacle(configuration, members, stores, nodeid, is_forced=is_forced)
    if reason:
        return Step(Action.WAIT, nodeid, reason=reason)
    if node.quorum_votes > 1:
        return Step(Action.LOWER_VOTES, nodeid, node.quorum_votes - 1)
    if runs and (node.quorum_votes or not is_leaving(configuration, node)):
        return Step(Action.MARK, nodeid)
    if nodeid in stores.running and (reason := disagreement(configuration, stores, nodeid)):
        return Step(Action.WAIT, nodeid, reason=reason)
    return Step(Action.UNLIST, nodeid)


def disagreement(configuration: Configuration, stores: Stores, nodeid: NodeId) -> str:
    """Return why the replica of `nodeid` does not match the node's votes yet; "" if it does, or no store can fix it."""
    node, report = configuration.node(nodeid), stores.report
    if not stores.are_writable or (report.outdated and node is not None):
        return ""
    counts, runs = nodeid in report.counted, nodeid in stores.running
    if node is not None and node.quorum_votes:
        agrees = counts or not runs
    else:
        # Until its store has announced the loss of the vote, a change that adds the replica may be in flight.
        agrees = not counts and (not runs or node is None or nodeid in report.abstaining)
    if agrees and report.is_settled:
        return ""
    stopped = configuration.voter_keys.keys() - stores.running
    if counts and report.is_settled and stopped:
        return f"the shared files still need the replica on {_names(configuration, [nodeid])}; " + _start(
            configuration, stores, stopped
        )
    return CHANGING


def vote_obstacle(configuration: Configuration, stores: Stores, nodeid: NodeId) -> str:
    """Return why the replica of `nodeid` could not stop counting if the node lost its vote; "" if it could."""
    counted, ready = stores.report.counted, stores.ready
    if stores.may_have_only_copy(nodeid) and nodeid != configuration.local.nodeid:
        return _only_copy(configuration, stores, nodeid)
    if nodeid not in counted:
        return ""
    voters = configuration.voter_keys.keys() - {nodeid}
    remaining = voters & {*counted, *ready}
    # The witness's vote does not help: it ends with the second node's vote.
    if not _is_majority(ready, counted):
        missing = set(counted) - ready
    elif not _is_majority(ready, remaining):
        missing = (remaining or voters) - ready
    else:
        return ""
    return (
        f"without the replica on {_names(configuration, [nodeid])}, too few replicas of the shared files would be "
        f"running, and the files would be read-only; {_start(configuration, stores, missing)}"
    )


def loss_obstacle(
    configuration: Configuration, members: Collection[NodeId], stores: Stores, nodeid: NodeId, *, is_forced: bool
) -> str:
    """Return why the absent node `nodeid` must not be removed or replaced; "" if it may.

    While the files are read-only, its replica may be the only way back, or hold the only copy of some writes.
    """
    if stores.may_have_only_copy(nodeid):
        return _only_copy(configuration, stores, nodeid)
    votes, counted = configuration.votes, stores.report.counted
    seems_needed = not stores.is_current and nodeid in counted and not _is_majority(stores.running, counted)
    if not (stores.are_waiting_for(nodeid) or seems_needed):
        return ""
    # With forced quorum or an option such as two_node, an operator may remove nodes first and forget replicas later.
    is_minority = 2 * sum(votes.get(member, 0) for member in members) <= sum(votes.values())
    if is_forced or (is_minority and configuration.quorum.witness is None):
        return ""
    if stores.are_writable:
        return CHANGING
    name = _names(configuration, [nodeid])
    if stopped := set(counted).intersection(members) - stores.running:
        advice = _start(configuration, stores, stopped)
    else:
        advice = f"start {name} or, if it is lost for good, run: totemctl cluster recover"
    return f"the shared files are read-only, and may need the replica on {name}; {advice}"


def witness_obstacle(configuration: Configuration, stores: Stores) -> str:
    """Return why removing the witness would make the files read-only; "" if it would not."""
    counted = stores.report.counted
    if not stores.running or not counted or _is_majority(stores.ready, counted):
        return ""
    if stores.is_current and stores.report.is_blocked:
        return ""
    advice = _start(configuration, stores, set(counted) - stores.ready)
    return f"the shared files are writable only with the witness's vote; {advice}"


def read_only_advice(configuration: Configuration, stores: Stores) -> str:
    """Return what to do if the files are read-only because replicas are missing; otherwise ""."""
    counted = stores.report.counted
    if not stores.is_current or stores.are_writable or not counted or _is_majority(stores.running, counted):
        return ""
    return f"The shared files are read-only; {_start(configuration, stores, set(counted) - stores.running)}"


def _departure_obstacle(configuration: Configuration, stores: Stores, nodeid: NodeId) -> str:
    """Return why the files may become read-only if the member `nodeid` departs; "" if they will not."""
    report, me = stores.report, configuration.local.nodeid
    if nodeid not in stores.running:
        return vote_obstacle(configuration, stores, nodeid)
    name = _names(configuration, [nodeid])
    if not stores.is_current:
        if me in stores.running:
            return "totemd-files on this node does not report its replicas; run: systemctl restart totemd-files"
        return (
            f"totemd-files is not running on this node, so it is unknown whether the shared files need the replica on "
            f"{name}; on {name}, run: totemctl cluster leave"
        )
    if report.outdated:
        older = _names(configuration, report.outdated)
        return f"a store is too old; upgrade totemd on {older}, and run there: systemctl restart totemd totemd-files"
    if not report.is_settled and not report.is_blocked:
        return CHANGING
    return vote_obstacle(configuration, stores, nodeid)


def _only_copy(configuration: Configuration, stores: Stores, nodeid: NodeId) -> str:
    if not stores.report.is_blocked:
        return CHANGING
    name = _names(configuration, [nodeid])
    advice = (
        "see: totemctl files status"
        if nodeid in stores.running
        else f"start totemd-files on {name} or, if that node is lost for good, run: totemctl cluster recover"
    )
    return f"this node has no copy of the shared files, and {name} may have the only one; {advice}"


def _start(configuration: Configuration, stores: Stores, missing: Collection[NodeId]) -> str:
    """Return the advice for files that need some of the replicas on the nodes in `missing`."""
    listed = {nodeid for nodeid in missing if configuration.node(nodeid) is not None}
    counted = stores.report.counted
    if stores.is_current and counted and not _is_majority(stores.running | listed, counted):
        return "to go on without the replicas of removed nodes, run: totemctl cluster recover"
    if stopped := listed - stores.running:
        return f"on {_names(configuration, stopped)}, run: systemctl start totemd-files"
    return "a replica is catching up, hung or damaged; see: totemctl files status"


def _is_majority(nodes: Collection[NodeId], replicas: Collection[NodeId]) -> bool:
    # A node with a new disk can have two replicas for a moment, of which only one runs.
    return 2 * len(set(nodes).intersection(replicas)) > len(replicas)


def _names(configuration: Configuration, nodeids: Collection[NodeId]) -> str:
    nodes = ((nodeid, configuration.node(nodeid)) for nodeid in sorted(nodeids))
    return ", ".join(node.name if node is not None and node.name else f"node {nodeid}" for nodeid, node in nodes)
