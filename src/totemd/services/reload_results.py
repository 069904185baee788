"""Collects the results of a cluster-wide reload of corosync.conf.

Each member reports success or failure to the node that requested the reload (protocol/, chapter "Services", section
cfg).
"""

from collections.abc import Callable
from typing import Final, TypeAlias

from totemd.ids import NodeId
from totemd.record import record
from totemd.services.base import Host
from totemd.wire.cfg import ReloadResult, decode_reload_result, encode_reload_result

# The clients' own timeout is twice as long.
RESULT_TIMEOUT_S: Final = 5.0
"""How long to wait for the members' results of a cluster-wide configuration reload."""
UNSENT_MAX: Final = 100
_TIMER: Final = "cfg.reload."


@record
class ReloadOutcome:
    """The result of a cluster-wide reload of corosync.conf: which nodes failed, and which did not report."""

    error: str | None
    """The error from reloading this node's configuration file; None if the reload succeeded."""
    refused: tuple[tuple[NodeId, str], ...]
    """The other nodes on which the configuration reload failed, as (node id, error text) pairs."""
    silent: tuple[NodeId, ...]
    """The members whose reload result is unknown: they timed out, left, or do not support reporting it."""


OutcomeDone: TypeAlias = Callable[[ReloadOutcome], None]


class _Request:
    """A cluster-wide reload of corosync.conf that this node requested, with the results received so far."""

    def __init__(self, done: OutcomeDone) -> None:
        self.done = done
        self.ended_here = False
        self.error: str | None = None
        self.waits_for: set[NodeId] = set()
        self.silent: set[NodeId] = set()
        self.refused: dict[NodeId, str] = {}


class ReloadResults:
    """Exchanges the results of cluster-wide configuration reloads: every member reports to the requesting node."""

    def __init__(self, host: Host, tells: Callable[[NodeId], bool]) -> None:
        """Set up the exchange of reload results. `tells(nodeid)` returns whether that member supports the exchange."""
        self._host = host
        self._tells = tells
        self._members: tuple[NodeId, ...] = ()
        self._rounds: dict[int, _Request] = {}
        self._unsent: list[bytes] = []

    def begin(self, cookie: int, done: OutcomeDone) -> None:
        """Start tracking a cluster-wide reload that this node has requested.

        `cookie` is the request's id. The callback `done` gets the results of all members.
        """
        self._rounds[cookie] = _Request(done)

    def ordered(self, cookie: int) -> None:
        """Start waiting for the members to report whether they have reloaded corosync.conf.

        Call this when the ring delivers this node's own request for a cluster-wide reload. `cookie` is the request's
        id.
        """
        request = self._rounds.get(cookie)
        if request is None:
            return
        others = {member for member in self._members if member != self._host.nodeid}
        request.waits_for = {member for member in others if self._tells(member)}
        request.silent = others - request.waits_for
        self._host.set_timer(f"{_TIMER}{cookie}", RESULT_TIMEOUT_S, lambda: self._give_up(cookie))

    def ended_here(self, cookie: int, error: str | None) -> None:
        """Record this node's own result for the reload request with the id `cookie`. `error` is None on success."""
        request = self._rounds.get(cookie)
        if request is not None:
            request.ended_here, request.error = True, error
            self._finish_if_complete(cookie, request)

    def tell(self, asker: NodeId, cookie: int, error: str | None) -> None:
        """Tell node `asker` the result of the corosync.conf reload that it requested.

        `cookie` is the request's id, and `error` is None on success.
        """
        if self._tells(asker) and len(self._unsent) < UNSENT_MAX:
            self._unsent.append(encode_reload_result(ReloadResult(asker, cookie, error)))
            self.retry_pending()

    def retry_pending(self) -> bool:
        """Retry multicasting this node's unsent configuration reload results. Return True once all have been sent."""
        while self._unsent and not self._host.sync_in_progress and self._host.multicast(self._unsent[0]):
            del self._unsent[0]
        return not self._unsent

    def receive(self, sender: NodeId, message: bytes) -> None:
        """Handle a member's report of its configuration reload. Raise BadPacket if the message is invalid."""
        result = decode_reload_result(message)
        request = self._rounds.get(result.cookie) if result.asker == self._host.nodeid else None
        if request is not None and sender in request.waits_for:
            request.waits_for.remove(sender)
            if result.error is not None:
                request.refused[sender] = result.error
            self._finish_if_complete(result.cookie, request)

    def members_changed(self, members: tuple[NodeId, ...]) -> None:
        """Stop waiting for reload results from nodes that have left the ring."""
        self._members = members
        for cookie, request in list(self._rounds.items()):
            gone = request.waits_for.difference(members)
            request.waits_for -= gone
            request.silent |= gone
            self._finish_if_complete(cookie, request)

    def _give_up(self, cookie: int) -> None:
        request = self._rounds.get(cookie)
        if request is not None:
            request.silent |= request.waits_for
            request.waits_for = set()
            self._finish_if_complete(cookie, request)

    def _finish_if_complete(self, cookie: int, request: _Request) -> None:
        if request.ended_here and not request.waits_for:
            del self._rounds[cookie]
            self._host.cancel_timer(f"{_TIMER}{cookie}")
            refused = tuple(sorted(request.refused.items()))
            request.done(ReloadOutcome(request.error, refused, tuple(sorted(request.silent))))
