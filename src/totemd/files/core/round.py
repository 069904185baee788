"""Decides after a membership change whether writes to the shared files can resume, and which replica is the newest.

All nodes receive the same state reports from the replicas, and so reach the same decision.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from hashlib import blake2b
from itertools import islice
from typing import Final

from totemd.files.core.marks import damaged_among
from totemd.files.core.messages import PROTOCOL, Hello, Member
from totemd.files.core.state import REPLICAS_MAX, VotingReplica
from totemd.record import record
from totemd.releases import PREVIOUS
from totemd.wire.epochs import EPOCH_MAX, is_takeover, next_epoch

_OTHERWISE: Final = "If you cannot, see `totemctl why`"
"""Only the diagnosis may advise giving up an absent replica: a store cannot tell whether that node still runs."""

REASONS: Final = {
    "apart": "totemd-files is not connected to totemd on this node: start totemd, or restart it after an upgrade",
    "comparing": "the replicas are determining which has the newest state",
    "no_quorum": "the cluster has no quorum",
    "no_majority": "too few replicas are present: a majority is required. "
    f"Start totemd-files on the other nodes. {_OTHERWISE}",
    "damaged": "a replica has lost writes (a damaged journal, or a disk that was rolled back). Those writes may now "
    f"exist only on absent replicas. Start the missing nodes. {_OTHERWISE}",
    "no_witness_vote": "the other replica is absent, and this node does not have the witness's vote: the witness is "
    f"unreachable, or the other replica may have newer writes. Start totemd-files on the other node. {_OTHERWISE}",
    "stale": "the witness reports that this replica is missing recent writes: the replica was offline, or a disk was "
    f"rolled back. To recover the writes, start totemd-files on the other node. {_OTHERWISE}",
    "no_store": "the shared files are not initialized yet: start all nodes, or run `totemd-files serve --init` on one",
    "other_store": "this node's replica belongs to another cluster or was initialized separately: "
    "move the replica's database elsewhere, so that this node can copy the files from the cluster",
    "upgrade": "totemd-files on some nodes is too old for the others: upgrade totemd there, and restart totemd-files",
    "exhausted": "the shared files have used up their version numbers: copy the files to a new cluster with "
    "`totemctl files get -r --stale` and `put -r`, and reset whatever checks fencing tokens",
}
"""Maps each code for why writes to the shared files are blocked to the explanation shown to users."""

_LOST_EVERYWHERE: Final = (
    "all replicas are present, but acknowledged writes may be missing from all of them: their disks were rolled back, "
    "or their journals are damaged. To continue from the newest replica and accept the loss, "
    "run `totemctl cluster recover`"
)

OVERRIDABLE: Final = "no_majority", "damaged", "no_witness_vote", "stale"
"""The reasons for blocked writes that an operator can override by accepting the loss of writes."""

WITNESSED_REPLICAS: Final = 2
"""The number of replicas in a cluster with a witness."""

FEW_STORES: Final = 4
"""Up to this many stores answer each other directly, which takes the fewest hops."""


def explain(reason: str, *, all_present: bool) -> str:
    """Return the text for a reason code; "" for none. `all_present` says that no replica is missing."""
    return _LOST_EVERYWHERE if all_present and reason in ("damaged", "stale") else REASONS.get(reason, "")


def outdated_among(hellos: Mapping[Member, Hello]) -> dict[Member, str]:
    """Return the node name of each store that is older than the previous release."""
    # The hello of another protocol may be unreadable.
    readable = {member: hello for member, hello in hellos.items() if hello.protocol == PROTOCOL}
    return {member: hello.name for member, hello in readable.items() if hello.release < PREVIOUS}


def upgrade_advice(names: Collection[str]) -> str:
    """Return what to do about the outdated stores on the nodes `names`."""
    return (
        f"totemd-files on {', '.join(names)} is older than {PREVIOUS}, and this release does not work beside it: "
        "stop totemd-files there, or upgrade totemd and restart both"
    )


class Peer:
    """One replica as this node sees it: the state that it last reported, and the writes it has acknowledged since."""

    __slots__ = ("applied", "hello", "lags", "promised", "slow", "stored", "synced")

    def __init__(self, hello: Hello) -> None:
        self.hello = hello
        self.promised = False
        self.synced = False
        """Whether this replica has the current shared files, rather than still having to fetch them from another."""
        self.slow = False
        """Whether this replica has been declared slow, so that writes are acknowledged without waiting for it."""
        self.lags = False
        """Whether this replica's disk seems stuck, judging by its reports of which writes it has applied and saved.

        True if the latest report shows unsaved writes, and nothing newly saved since the report before.
        """
        self.applied = 0
        self.stored = 0

    @property
    def is_awaited(self) -> bool:
        """Whether writes wait for this replica: it has caught up, and has not been declared slow."""
        return self.synced and not self.slow


@record
class Decision:
    """The plan for resuming replication after a membership change: which replicas take part, and which are current."""

    # The plan starts a new epoch (like a Raft term). It takes effect once a majority of the replicas has recorded that
    # epoch on disk.

    store: bytes
    # A member is left out if its disk holds a different file system, one that was created independently.
    members: frozenset[Member]
    """The totemd-files processes that take part in replication, as (node id, pid)."""
    epoch: int
    """The first version of the new epoch."""
    source: Member
    """The replica that sends its files to any replica that is out of date."""
    synced: frozenset[Member]
    copies: frozenset[bytes]
    """The ids of the replicas that vote on resuming replication. A majority of them must agree."""
    founded: Mapping[bytes, VotingReplica] | None = None
    """The initial replicas, by id, if the replicated file system is being created now; otherwise None."""
    left: Mapping[bytes, VotingReplica] | None = None
    """The replicas that remain after the operator has declared all absent replicas permanently lost, by replica id.

    None if the operator has not done so.
    """
    gives_up_writes: bool = False
    """Whether the operator has accepted that the newest state here may lack acknowledged writes."""

    def is_promised(self, peers: Mapping[Member, Peer]) -> bool:
        """Return whether a majority of the replicas has accepted this plan for resuming file replication.

        Each plan has an epoch number, like a ballot number in Paxos. A replica accepts the plan by promising to reject
        all lower epochs.
        """
        return self.is_majority({peer.hello.copy for peer in peers.values() if peer.promised})

    def is_majority(self, copies: set[bytes]) -> bool:
        """Return whether the promises of these replicas are enough."""
        return _is_majority(copies, self.copies)


def combines_answers(peers: Mapping[Member, Peer]) -> bool:
    """Return whether a round of these stores combines their answers ([FIL-42]). Only the hellos decide that."""
    # With a witness, each of the two replicas times the other's own reports.
    return len(peers) > FEW_STORES and not any(peer.hello.witness.ident for peer in peers.values())


def _is_majority(present: set[bytes], replicas: frozenset[bytes]) -> bool:
    return 2 * len(present & replicas) > len(replicas)


def decide(peers: Mapping[Member, Peer], round_: bytes) -> Decision | str:
    """Decide how file replication resumes after a change of membership or quorum.

    `peers` holds each replica's state report, and `round_` is the id of this exchange of reports. Return the
    `Decision`, or a reason code such as "no_majority" if replication cannot resume.
    """
    hellos = {member: peer.hello for member, peer in sorted(peers.items())}
    # Ignoring such a store is unsafe: it would take the others' promises for answers to its own decision. To stores
    # that do go on with it, this one has merely fallen silent after its hello.
    if outdated_among(hellos) or any(hello.protocol != PROTOCOL for hello in hellos.values()):
        return "upgrade"
    if not all(hello.quorate for hello in hellos.values()):
        return "no_quorum"
    epoch = next_epoch(max(hello.promised for hello in hellos.values()), narrow=True)
    # A file system at version 0 does not count: its creation never completed.
    versions: dict[bytes, list[int]] = {}
    for hello in hellos.values():
        if hello.version:
            versions.setdefault(hello.store, []).append(hello.version)
    if not versions:
        return _decide_initialization(hellos, round_, epoch)
    store = max(versions, key=lambda one: (len(versions[one]), max(versions[one]), one))
    known = {member: hello for member, hello in hellos.items() if hello.store == store}
    newest = max(hello.version for hello in known.values())
    # Equal versions imply equal states. If a disk or memory fault has broken that, the most common digest wins.
    digests = Counter(hello.digest for hello in known.values() if hello.version == newest)
    digest = min(digests, key=lambda one: (-digests[one], one))
    synced = frozenset(m for m, hello in known.items() if (hello.version, hello.digest) == (newest, digest))
    replicas = frozenset(hellos[min(synced)].copies)
    survivors, floor = None, 0
    empty = [hello for hello in hellos.values() if hello.store != store and not hello.version]
    obstacle = _blocking_reason(hellos, known.values(), empty, replicas)
    if any(hello.witness.ident for hello in hellos.values()):
        floor = max(hello.witness.floor for hello in known.values())
        epoch = max(epoch, next_epoch(floor, narrow=True))
        obstacle, replicas = _with_witness(known, replicas, floor, obstacle)
    if obstacle:
        if not any(hello.goes_on for hello in (*known.values(), *empty)):
            return obstacle
        # The store that asks has raised its promise beyond the lost replicas.
        survivors = _replicas_of(hellos, sorted(synced))
        replicas = frozenset(survivors)
    if epoch > EPOCH_MAX:
        return "exhausted"
    members = frozenset(member for member, hello in hellos.items() if hello.store == store or not hello.version)
    gives_up_writes = survivors is not None or newest < floor
    return Decision(store, members, epoch, min(synced), synced, replicas, None, survivors, gives_up_writes)


def _blocking_reason(
    hellos: Mapping[Member, Hello], known: Collection[Hello], empty: Collection[Hello], replicas: frozenset[bytes]
) -> str:
    """Check that the replicas in `known` are sure to hold every acknowledged write between them.

    Return "" if so, meaning that writes can resume. Otherwise return a reason code:

    - "no_majority": too few replicas are present.
    - "damaged": a majority is present, but too many replicas have lost data.
    """
    present = {hello.copy for hello in known}
    # An emptied replica can promise like a damaged one, unless it may have written alone with a witness's vote.
    emptied = set() if any(hello.witness.covers for hello in known) else {hello.copy for hello in empty}
    if not _is_majority(present | emptied, replicas):
        return "no_majority"
    # A write is on a majority of the disks, so it is safe unless the absent and damaged replicas together form a
    # majority.
    return "damaged" if _is_majority(set(replicas - present | damaged_among(hellos)), replicas) else ""


def _with_witness(
    hellos: Mapping[Member, Hello], replicas: frozenset[bytes], floor: int, obstacle: str
) -> tuple[str, frozenset[bytes]]:
    """Decide whether file writes can resume in a cluster that has a witness (an external tie-breaker).

    With the witness's vote, one of two replicas may write alone.

    - `hellos` are the replicas' state reports.
    - `floor` is a version of the files that the witness knows to be committed. If no replica present has reached it,
      writes normally stay blocked.
    - `obstacle` is the reason that would block writes if there were no witness.

    Return two values:

    - The reason why writes stay blocked, or "" if writes can resume.
    - The ids of the replicas that count towards a write majority.
    """
    newest, is_pair = max(hello.version for hello in hellos.values()), len(replicas) == WITNESSED_REPLICAS
    if newest < floor and not (is_pair and is_takeover(floor)):
        return "stale", replicas
    if not is_pair:
        return obstacle, replicas
    present = {hello.copy: hello.witness for hello in hellos.values() if hello.copy in replicas}
    if any(copy in present and mark > newest for hello in hellos.values() for copy, mark in hello.marks):
        # The lost writes may have been committed with the witness's vote, and so on no other disk.
        return "damaged", replicas
    voters = frozenset(copy for copy, witness in present.items() if witness.has_vote)
    if len(voters) == 1:
        return "", voters
    if obstacle == "no_majority" and any(witness.covers for witness in present.values()):
        return "no_witness_vote", replicas
    return obstacle, replicas


def _replicas_of(hellos: Mapping[Member, Hello], members: Iterable[Member]) -> dict[bytes, VotingReplica]:
    """Return a `VotingReplica` for each totemd-files process in `members`, keyed by replica id.

    `hellos` holds each process's state report. Only the first REPLICAS_MAX members are included.
    """
    return {hellos[one].copy: VotingReplica(one[0], hellos[one].name) for one in islice(members, REPLICAS_MAX)}


def _decide_initialization(hellos: Mapping[Member, Hello], round_: bytes, epoch: int) -> Decision | str:
    """Decide whether to create the replicated file system, given that no connected node has it yet."""
    # It is created on the operator's request. It is also created if all configured nodes are connected, because then no
    # absent node can have a file system already.
    founders = [member for member, hello in hellos.items() if hello.founds][:1]
    listed = max(hello.listed for hello in hellos.values())
    if not founders and 0 < listed <= len({nodeid for nodeid, _ in hellos}):
        founders = list(hellos)
    if not founders:
        return "no_store"
    replicas = _replicas_of(hellos, founders)
    store = blake2b(round_, digest_size=16).digest()
    members = frozenset(hellos)
    return Decision(store, members, epoch, min(hellos), members, frozenset(replicas), replicas)
