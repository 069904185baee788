"""Clients' subscriptions to ring membership and quorum: the initial state, and an event for each change."""

from typing import Final

from totemd.ipc.native.client import Client
from totemd.ipc.native.events import membership_map, ring_map
from totemd.ipc.native.ports import Synchronized
from totemd.ipc.native.services import Services
from totemd.services.keepalives import Keepalive
from totemd.services.votequorum.electorate import VoterState
from totemd.services.votequorum.events import ExpectedVotesChanged, NodeVotes, QuorumChanged
from totemd.totem.api import RingMembership

_STATE_WORDS: Final = {VoterState.MEMBER: "member", VoterState.DEAD: "dead", VoterState.LEAVING: "leaving"}


class TrackSubscription:
    """A subscription to membership changes and, if there is a quorum provider, to quorum changes."""

    def __init__(self, services: Services, client: Client, ident: int) -> None:
        self._services = services
        self._client = client
        self._ident = ident
        self._keepalive: Keepalive | None = None
        self._quorum: dict[str, object] | None = None

    def start(self) -> None:
        """Subscribe to all future membership changes and, if there is a quorum provider, quorum changes."""
        services = self._services
        services.node.subscribe_membership(self)
        if services.votequorum is not None:
            services.votequorum.track_start(self, current=False, changes=True)

    def disconnect(self) -> None:
        """End the subscription."""
        services = self._services
        services.node.unsubscribe_membership(self)
        if services.keepalives is not None:
            services.keepalives.unsubscribe(self)
        if services.votequorum is not None:
            services.votequorum.track_stop(self)

    def push(self, event: object) -> None:
        """Queue a membership or quorum event for the client."""
        # votequorum's nodelist events are skipped, because they repeat what the membership events say.
        if type(event) is RingMembership:
            self._client.event(self._ident, "membership", membership_map(event))
        elif type(event) is Synchronized:
            self._client.event(self._ident, "synchronized", {"ring": ring_map(event.ring)})
        elif type(event) is QuorumChanged:
            quorum = _quorum_map(self._services, event.quorate, event.nodes)
            # The end of a synchronization may only confirm a loss that was reported when the ring formed.
            if quorum != self._quorum:
                self._quorum = quorum
                self._client.event(self._ident, "quorum", quorum)
        elif type(event) is ExpectedVotesChanged:
            self._client.event(self._ident, "expected_votes", {"expected_votes": event.expected_votes})
        elif type(event) is Keepalive and (event != self._keepalive or not self._client.backlog_bytes):
            # Repeated keepalives must not pile up for a client that does not read.
            self._keepalive = event
            self._client.event(self._ident, "keepalive", {"timeout_s": event.timeout_s})


def quorum_now(services: Services) -> dict[str, object]:
    """Return the current quorum state as a dict for clients. All vote counts are 0 if no quorum provider is
    configured.
    """
    if services.votequorum is not None:
        return _quorum_map(services, services.quorum.get_quorate(), services.votequorum.nodes())
    membership = services.quorum.membership
    return {
        "quorate": services.quorum.get_quorate(),
        "ring": ring_map(membership.ring),
        "expected_votes": 0,
        "total_votes": 0,
        "quorum": 0,
        "nodes": [{"nodeid": nodeid, "state": "member"} for nodeid in membership.members],
    }


def _quorum_map(services: Services, quorate: bool, nodes: tuple[NodeVotes, ...]) -> dict[str, object]:
    assert services.votequorum is not None
    info = services.votequorum.get_info()
    return {
        "quorate": quorate,
        "ring": ring_map(services.quorum.view.ring),
        "expected_votes": info.expected_votes,
        "total_votes": info.total_votes,
        "quorum": info.quorum,
        "nodes": [{"nodeid": node.nodeid, "state": _STATE_WORDS[node.state]} for node in nodes],
    }
