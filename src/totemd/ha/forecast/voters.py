"""Whether the cluster keeps quorum and writable files without some of its nodes."""

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cache

from totemd.client.records import Status, WitnessStatus
from totemd.ha.forecast.results import FilesForecast, Obstacle, QuorumForecast
from totemd.ids import NodeId
from totemd.managed.witness import can_count_on_vote
from totemd.record import record


@record
class Replica:
    """A replica of the shared files."""

    nodeid: NodeId
    here: bool
    damaged: bool = False
    disk_fails: bool = False
    """Whether it could not store the next change. Its node still reads and writes through the others."""


class Voters:
    """The members, the witness and the replicas, as one node sees them."""

    def __init__(
        self,
        ring: Status,
        witness_views: Mapping[NodeId, WitnessStatus],
        label: Callable[..., str] = str,
        replicas: Sequence[Replica] = (),
        read_only: str = "",
    ) -> None:
        """`label` names nodes. `read_only` says why the shared files cannot be written now, if that is so."""
        self._ring = ring
        self._label = label
        self._witness_views = witness_views
        """How the other members see the witness."""
        self._replicas = replicas
        self._read_only = read_only
        self.after_failure = cache(self._files_after_failure)
        self.obstacle_without = cache(self._obstacle_without)
        """Each service asks these two about its owner."""

    # Quorum

    def quorum_without(self, lost: Collection[NodeId]) -> QuorumForecast:
        ring = self._ring
        needed = ring.votes.quorum
        left = self._votes_without(lost)
        if not ring.quorate:
            return QuorumForecast(False, left, needed, False, "there is no quorum")
        has_members = any(member.nodeid not in lost for member in ring.members)
        if ring.provider is None:
            text = "quorum is kept, because there is no quorum provider" if has_members else "no node is left"
            return QuorumForecast(has_members, left, needed, False, text)
        if has_members and left >= needed:
            return QuorumForecast(True, left, needed, False, f"quorum is kept ({self._tally(left)})")
        voter = self._witness_voter(lost)
        if voter and self._gets_witness_vote(voter):
            text = f"quorum is kept, because the witness votes for {self._label(voter)}"
            return QuorumForecast(True, left, needed, True, text)
        if voter:
            text = f"there is no quorum: {self._label(voter)} cannot count on the witness's vote"
            return QuorumForecast(False, left, needed, False, text)
        return QuorumForecast(False, left, needed, False, f"there is no quorum ({self._tally(left)})")

    def _tally(self, left: int) -> str:
        votes = self._ring.votes
        return f"{left} of {votes.expected} votes, {votes.quorum} needed"

    def _votes_of(self, nodeids: Collection[NodeId]) -> int:
        return sum(member.votes for member in self._ring.members if member.nodeid in nodeids)

    def _votes_without(self, lost: Collection[NodeId]) -> int:
        ring = self._ring
        # The total has the votes of a quorum device, which stay. But it also has the witness's, which may not.
        total = ring.votes.total
        if ring.witness is not None:
            total = sum(member.votes for member in ring.members)
        return max(0, total - self._votes_of(lost))

    def _witness_voter(self, lost: Collection[NodeId]) -> NodeId:
        """Return the node that would ask the witness for its vote; 0 if none."""
        if self._ring.witness is None:
            return 0
        return next((member.nodeid for member in self._ring.members if member.votes and member.nodeid not in lost), 0)

    def _gets_witness_vote(self, voter: NodeId) -> bool:
        seen = self._ring.witness
        assert seen is not None
        is_own = voter == self._ring.nodeid
        reported = self._witness_views.get(voter)
        # A report can still be about a witness that has been replaced.
        if not is_own and reported is not None and reported.id == seen.id:
            seen = reported
            is_own = True
        return can_count_on_vote(seen.state, is_holder=seen.holder == voter, is_own=is_own)

    # The shared files

    def files_without(self, lost: Collection[NodeId]) -> FilesForecast:
        quorum = self.quorum_without(lost)
        online = [one for one in self._replicas if one.here and one.nodeid not in lost]
        working = sum(not (one.damaged or one.disk_fails) for one in online)
        total = len(self._replicas)
        if self._read_only or not quorum.kept:
            return FilesForecast(False, working, total, (), "the shared files are read-only")
        alone = self._lone_writer(quorum, lost)
        if not _may_begin(online, total, alone):
            intact = sum(not one.damaged for one in online)
            text = f"the shared files are read-only ({intact} of {total} replicas online and intact)"
            return FilesForecast(False, working, total, (), text)
        storing = [one.nodeid for one in online if not one.disk_fails]
        if alone not in storing and 2 * len(storing) <= total:
            failing = tuple(one.nodeid for one in online if one.disk_fails)
            text = f"the shared files cannot be written, as the disk of {self._label(*failing)} fails"
            return FilesForecast(False, working, total, failing, text)
        text = f"the shared files stay writable ({working} of {total} replicas work)"
        return FilesForecast(True, working, total, (), text)

    def _files_after_failure(self, nodeid: NodeId) -> FilesForecast:
        return self.files_without([nodeid])

    def _lone_writer(self, quorum: QuorumForecast, lost: Collection[NodeId]) -> NodeId:
        """Return the node whose replica the witness lets continue alone (FIL-22); 0 if none."""
        if not quorum.by_witness or len(self._replicas) != 2:
            return 0
        voter = self._witness_voter(lost)
        seen = self._witness_views.get(voter, self._ring.witness)
        assert seen is not None
        return voter if seen.covers_files else 0

    # Takeovers

    def present_obstacle(self) -> Obstacle | None:
        """Return what rules out every takeover, whichever node fails."""
        if self._ring.quorum_overlap:
            # This covers every option under which quorum is not a plain majority.
            return Obstacle("safety", self._ring.quorum_overlap)
        if not self._ring.quorate:
            return Obstacle("votes", "this node has no quorum")
        if self._read_only:
            return Obstacle("replicas", "the shared files are read-only")
        return None

    def _obstacle_without(self, nodeid: NodeId) -> Obstacle | None:
        """Return why no node could record a claim after this one has failed."""
        ring = self._ring
        without = f"without {self._label(nodeid)}"
        quorum = self.quorum_without([nodeid])
        if not quorum.kept:
            is_by_design = not ring.witness and ring.votes.expected - self._votes_of([nodeid]) < ring.votes.quorum
            return Obstacle("voters" if is_by_design else "votes", f"{without} {quorum.text}")
        files = self.after_failure(nodeid)
        if not files.writable:
            is_by_design = len(self._replicas) == 2 and not ring.witness
            return Obstacle("voters" if is_by_design else "replicas", f"{without} {files.text}")
        return None


def _may_begin(online: Sequence[Replica], total: int, alone: NodeId) -> bool:
    """Return whether these replicas are known to have all committed changes."""
    intact = [one.nodeid for one in online if not one.damaged]
    if alone in intact:
        return True
    return 2 * len(online) > total and 2 * len(intact) >= total
