"""Tells local processes whether they may keep running a highly available service or acting as elected leader.

These processes, called contenders, poll the daemon. See protocol/, chapter "Service ownership".
"""

from collections.abc import Callable
from itertools import count

from totemd.ids import NodeId
from totemd.ipc.native.access import FILES
from totemd.node.context import NodeContext
from totemd.node.going import GoingNodes
from totemd.node.nodelist.in_force import Nodelists
from totemd.node.presence import Presence, expect_keepalive
from totemd.node.reporting.detector_report import without_lease
from totemd.ownership.runners import RUNNER_ENTRY, RUNNERS
from totemd.services.base import Listener
from totemd.services.cpg import Cpg, EndpointState
from totemd.services.votequorum.service import VoteQuorum
from totemd.totem.core import Core
from totemd.totem.membership.state import State


class Contenders:
    """Answers the polls of local clients that run highly available services or take part in leader elections.

    Each client must ask regularly whether it may stay active. A client that stops asking is disconnected.
    """

    def __init__(
        self,
        context: NodeContext,
        core: Core,
        cpg: Cpg,
        votequorum: VoteQuorum | None,
        presence: Presence,
        nodelists: Nodelists,
        incarnation: str,
        going: GoingNodes,
    ) -> None:
        self._going = going
        self._context = context
        self._core = core
        self._cpg = cpg
        self._votequorum = votequorum
        self._presence = presence
        self._nodelists = nodelists
        self._incarnation = incarnation
        self._next_serial = count(1)
        self._serials: dict[Listener, int] = {}
        """A unique serial number for each cpg endpoint whose client has called `poll`."""

    def poll(
        self, endpoint: Listener, prefix: bytes, timeout_s: float, evict: Callable[[], None], marks: int | None = None
    ) -> dict[str, object]:
        """Answer a `lease_poll` request from a client that competes to run a service or to be elected leader.

        The reply says whether this node has quorum and which competitors are present. From this, the client decides
        whether it may be active. Competitors are the members of cpg groups whose names begin with `prefix`.

        The client must poll again within `timeout_s`; otherwise `evict` is called to disconnect it. A runner
        passes its `marks` for shutdowns.
        """
        context, presence = self._context, self._presence
        serial = self._watch(endpoint, timeout_s, evict)
        joined = self._cpg.state(endpoint) is EndpointState.JOIN_COMPLETED and not context.stopping
        quorate = joined and self._core.detector.voting.claims_quorum()
        settled = quorate and self._core.membership.state is State.OPERATIONAL and not context.synchronizing
        if prefix == RUNNERS and marks is not None:
            self._going.announce(marks)
        return {
            "term": f"{self._incarnation}.{serial}.{presence.lapses}" if joined and presence.holds_lease() else "",
            "quorate": quorate,
            "overlap": self.overlap(),
            "present": self.present(prefix) if settled else None,
            "members": list(context.members),
            "paused": list(presence.paused()),
            "entries": list(self._core.records.values(RUNNER_ENTRY).values()) if prefix == RUNNERS else [],
            **(self._for_runners() if prefix == RUNNERS else {}),
        }

    def _for_runners(self) -> dict[str, object]:
        stores = {member.nodeid for member in self._cpg.members(FILES)}
        without_store = [nodeid for nodeid in self._context.members if nodeid not in stores]
        return {
            **self._going.report(),
            "without_store": without_store,
            "listed": sorted(self._nodelists.in_force.votes),
        }

    def present(self, prefix: bytes) -> dict[str, NodeId]:
        """Return {instance id: node id} for the connected processes that compete for one service or leader election.

        Each such process is in a cpg group whose name is `prefix` followed by its instance id.
        """
        groups = [one for one in self._cpg.groups() if one.group.startswith(prefix)]
        return {one.group[len(prefix) :].decode(errors="replace"): one.members[0].nodeid for one in groups}

    def _watch(self, endpoint: Listener, timeout_s: float, evict: Callable[[], None]) -> int:
        if endpoint not in self._serials:
            self._forget_departed()
            self._serials[endpoint] = next(self._next_serial)

        def expired() -> None:
            self._forget_departed()
            if self._serials.pop(endpoint, 0):
                text = (
                    "a local high-availability or leader election client "
                    f"was unresponsive for {timeout_s:g} s; disconnecting it"
                )
                self._context.log("warning", "MAIN", text)
                evict()

        expect_keepalive(self._context, f"contender {self._serials[endpoint]}", timeout_s, expired)
        return self._serials[endpoint]

    def _forget_departed(self) -> None:
        for endpoint in [each for each in self._serials if self._cpg.state(each) is EndpointState.UNJOINED]:
            self._context.timers.cancel(f"contender {self._serials.pop(endpoint)}")

    def overlap(self) -> str:
        """Return why two partitions could both have quorum (docs/guarantees.md, "Exceptions"), or "" if they cannot."""
        if self._votequorum is None:
            return "no quorum provider is configured"
        electorate, votes = self._votequorum.electorate, self._nodelists.in_force.votes
        settings, total = electorate.settings, sum(votes.values())
        changed = any(voter.votes > votes.get(voter.nodeid, voter.votes) for voter in electorate.present())
        # In a managed cluster, a node that has missed a change of the nodelist cannot form a second majority (CHG-12).
        unmanaged = self._context.configuration.cluster_id is None
        reasons = {
            "two_node is set": settings.two_node,
            "last_man_standing is set": settings.last_man_standing,
            "allow_downscale is set": settings.allow_downscale,
            "auto_tie_breaker is set": settings.breaks_ties,
            "the cluster uses a quorum device": settings.device_model is not None,
            "the configuration has no nodelist": not votes,
            "heartbeat failure detection is off, as a member runs corosync "
            "or has totem.silence set to 0": without_lease(self._core),
            "the nodes' nodelists may differ": unmanaged and (self._nodelists.waits_for or not electorate.agreed),
            "an operator has overridden the expected votes": self._votequorum.forced.reported is not None,
            "the expected votes are below the sum of all votes": settings.expected_votes < total
            or 0 < 2 * electorate.quorum <= total,
            "a node currently has more votes than the nodelist gives it": changed,
        }
        return next((reason for reason, applies in reasons.items() if applies), "")
