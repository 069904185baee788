"""The cfg service: killing nodes, shutting down with the clients' consent, and reloading (chapter "Services").

Its messages use safe delivery, and it takes no part in synchronization.

Before a shutdown, the other local clients that track cfg events are asked for approval. A client that disconnects
counts as agreeing, and one that times out as objecting. A request with the flag REGARDLESS waits for the replies, but
shuts down even if a client objects.
"""

from collections.abc import Callable
from enum import IntEnum
from itertools import count
from typing import ClassVar, Final

from totemd.config.model import CmapEntry, CmapType
from totemd.errors import BadPacket, Code, ServiceError
from totemd.ids import NodeId
from totemd.naming import mention, say
from totemd.record import record
from totemd.services.base import Host, Listener, ServiceId
from totemd.services.cmap import Cmap
from totemd.services.links import LinkStatus, Network, NodeStatus, NoNetwork
from totemd.services.questions.service import Questions
from totemd.services.reload_results import OutcomeDone, ReloadResults
from totemd.totem.api import RingMembership
from totemd.wire import cfg as wire
from totemd.wire.cfg import CfgFunction

SHUTDOWN_TIMEOUT_KEY: Final = "cfg.shutdown_timeout"
SHUTDOWN_TIMEOUT_MS: Final = 5000
_TIMER: Final = "cfg.shutdown"
_KILLED_STATUS: Final = 255
_RELOAD_ERROR_KEY: Final = "config.reload_error_message"
_ERROR_TEXT_MAX: Final = 4000

RELOAD_REFUSED: Final = Code.INVALID_PARAM
"""The error code that clients get for a failed reload. The details are in the error text."""

type ReloadDone = Callable[[str | None], None]
"""Callback for the result of a configuration reload on this node: None on success, otherwise the error text."""

type ShutdownDone = Callable[[Code], None]
"""Callback for the result of a shutdown request: OK if the node is shutting down, or BUSY if a client objects."""


class ShutdownKind(IntEnum):
    """The kind of a shutdown request, which determines whether clients can veto it; numbered as in
    corosync_cfg_try_shutdown(3)."""

    REQUEST = 0
    REGARDLESS = 1
    IMMEDIATE = 2


@record
class ShutdownTested:
    """The event that asks a client to approve this node's shutdown.

    If `cancelled` is true, the request is withdrawn.
    """

    kind: ShutdownKind
    cancelled: bool
    caller_gone: bool = False
    """Whether the shutdown request was cancelled because the requesting client disconnected."""


class _Vote:
    """A shutdown request that is waiting for the approval of local clients."""

    def __init__(self, kind: ShutdownKind, caller: Listener, done: ShutdownDone) -> None:
        self.kind = kind
        self.caller = caller
        self.done = done
        self.answers: dict[int, bool | None] = {}
        """Each client's reply to the shutdown request: True to agree, False to object, or None if it has not replied.

        The key is the `id()` of the client's listener. Disconnected clients keep their entry.
        """

    def ask(self, voter: Listener) -> None:
        self.answers[id(voter)] = None
        voter.push(ShutdownTested(self.kind, cancelled=False))

    def settled(self) -> bool:
        return None not in self.answers.values()

    def passed(self) -> bool:
        return self.kind is ShutdownKind.REGARDLESS or all(self.answers.values())


class Cfg:
    """The cfg service (id 1): reports link status, kills nodes, shuts down with the clients' consent, and reloads
    the configuration.
    """

    # The node must call `retry_pending` after synchronization, and whenever the send queue has room again.

    service_id: ClassVar[int] = ServiceId.CFG
    name: ClassVar[str] = "cfg"
    message_kinds: ClassVar[int] = len(wire.CfgFunction)

    def __init__(
        self,
        host: Host,
        cmap: Cmap,
        questions: Questions,
        network: Network | None = None,
    ) -> None:
        """Create the cfg service.

        `network` supplies the link status; pass None to report no links.
        """
        self._host = host
        self._cmap = cmap
        self._network = NoNetwork() if network is None else network
        self._trackers: dict[int, Listener] = {}
        self._vote: _Vote | None = None
        self._shutdown_unsent = False
        self._cookies = count(1)
        self.rounds = ReloadResults(questions)
        self.on_crypto_reconfig: Callable[[NodeId, wire.CryptoReconfig], None] = _ignore_crypto_reconfig
        """Called with the sender and the message when a member announces a step in replacing the encryption key."""
        self._collectors: dict[int, OutcomeDone] = {}
        self._reload_callers: dict[int, ReloadDone] = {}
        """The result callbacks of this node's requests to reload corosync.conf on all nodes, by request id (cookie).

        An entry exists from the multicast of the request until the ring delivers it to this node.
        """
        self._reloading: list[ReloadDone] | None = None
        """The callbacks that wait for the configuration reload in progress; None if no reload is running."""
        # When the running reload ends, one more reload serves all of these requests.
        self._reload_again: list[ReloadDone] | None = None
        """The callbacks of reload requests that arrived while a reload was running; None if there are none."""
        self._handlers: Final[dict[int, Callable[[NodeId, bytes], None]]] = {
            CfgFunction.RING_REENABLE: self._receive_ring_reenable,
            CfgFunction.KILL_NODE: self._receive_kill_node,
            CfgFunction.SHUTDOWN: self._receive_shutdown,
            CfgFunction.RELOAD_CONFIG: self._receive_reload_config,
            CfgFunction.CRYPTO_RECONFIG: self._receive_crypto_reconfig,
        }

    # requests

    @property
    def local_nodeid(self) -> NodeId:
        """This node's id."""
        return self._host.nodeid

    def links(self) -> tuple[LinkStatus, ...]:
        """Return the status of each of this node's network links."""
        return self._network.links()

    def addresses(self, nodeid: NodeId) -> tuple[str, ...]:
        """Return the IP addresses of node `nodeid`, one per link. Node id 0 means this node.

        Raise ServiceError (NOT_EXIST) if the node is not in the nodelist.
        """
        addresses = self._network.addresses(nodeid or self._host.nodeid)
        if not addresses:
            raise ServiceError(Code.NOT_EXIST, f"node {nodeid} is not in the nodelist")
        return addresses

    def node_status(self, nodeid: NodeId) -> NodeStatus:
        """Return the status of the links to node `nodeid`.

        With transport knet, raise ServiceError (FAILED_OPERATION) if the node is not in the nodelist.
        """
        status = self._network.status(nodeid)
        if status is None:
            raise ServiceError(Code.FAILED_OPERATION, f"node {nodeid} is not in the nodelist")
        return status

    def reopen_logs(self) -> None:
        """Reopen the log file, for example after rotation."""
        self._host.reopen_logs()

    def kill_node(self, nodeid: NodeId, reason: str) -> None:
        """Make a member's daemon exit immediately, without leaving the ring cleanly.

        On failure, raise ServiceError with one of these codes:

        - NOT_EXIST: the node is not a member.
        - NAME_TOO_LONG: `reason` is too long.
        - TRY_AGAIN: the send queue is full, or the ring is synchronizing.
        """
        if not self._cmap.is_joined(nodeid):
            raise ServiceError(Code.NOT_EXIST, f"node {nodeid} is not in the ring")
        if len(reason.encode("utf-8", "replace")) > wire.KILL_REASON_MAX:
            raise ServiceError(
                Code.NAME_TOO_LONG, f"the reason for killing the node is too long: at most {wire.KILL_REASON_MAX} bytes"
            )
        self._multicast(wire.encode_kill_node(wire.KillNode(nodeid, reason)))

    def try_shutdown(self, kind: ShutdownKind, caller: Listener, done: ShutdownDone) -> None:
        """Request a clean shutdown of this node. `kind` determines whether local clients may veto the shutdown.

        `done` is called with the decision, possibly before this method returns. On failure, raise ServiceError with one
        of these codes:

        - EXIST: another shutdown request is pending.
        - TRY_AGAIN (IMMEDIATE requests only): the send queue is full, or the ring is synchronizing.
        """
        if kind is ShutdownKind.IMMEDIATE:
            self._multicast(wire.encode_shutdown())
            done(Code.OK)
            return
        if self._vote is not None:
            raise ServiceError(Code.EXIST, "another shutdown request is still waiting for the clients' approval")
        self._vote = vote = _Vote(kind, caller, done)
        for voter in self._trackers.values():
            if voter is not caller:
                vote.ask(voter)
        self._host.set_timer(_TIMER, self._shutdown_timeout_s(), self._vote_timed_out)
        self._count_votes()

    def track_start(self, listener: Listener) -> None:
        """Register a client to be asked for approval of shutdown requests, including one that is already pending."""
        if id(listener) in self._trackers:
            return
        self._trackers[id(listener)] = listener
        if self._vote is not None and listener is not self._vote.caller:
            self._vote.ask(listener)

    def track_stop(self, listener: Listener) -> None:
        """Stop asking a client to approve shutdowns.

        If a shutdown is still waiting for this client's answer, the client counts as agreeing.
        """
        if self._trackers.pop(id(listener), None) is not None:
            self._answer(listener, agreed=True)

    def reply_to_shutdown(self, listener: Listener, *, agreed: bool) -> None:
        """Record whether a client agrees to the pending shutdown. Only the client's first answer counts.

        Raise ServiceError (ACCESS) if the client was not asked.
        """
        if self._vote is None or id(listener) not in self._vote.answers:
            raise ServiceError(
                Code.ACCESS, "unexpected reply: this client has no pending request to approve a shutdown"
            )
        self._answer(listener, agreed=agreed)

    def disconnect(self, listener: Listener) -> None:
        """Update the pending shutdown request after a client has disconnected.

        If this client made the request, the shutdown is cancelled. If this client had yet to approve the shutdown, it
        counts as agreeing.
        """
        if self._vote is not None and self._vote.caller is listener:
            vote, self._vote = self._vote, None
            self._host.cancel_timer(_TIMER)
            self._notify_cancelled(vote, caller_gone=True)
        self.track_stop(listener)

    def reload(self, done: ReloadDone) -> None:
        """Reload the configuration file on every node, and call `done` with this node's result.

        Raise ServiceError (TRY_AGAIN) if the send queue is full or the ring is synchronizing.
        """
        self._reload_callers[self._ask_for_reload()] = done

    def reload_everywhere(self, done: OutcomeDone) -> None:
        """Reload the configuration file on every node, and call `done` with the results of all members."""
        self._collectors[self._ask_for_reload()] = done

    def _ask_for_reload(self) -> int:
        cookie = next(self._cookies)
        self._multicast(wire.encode_reload_config(wire.ReloadConfig(self._host.nodeid, cookie)))
        return cookie

    def reload_here(self, done: ReloadDone) -> None:
        """Reload the configuration file on this node only. Works without a ring."""
        self._begin_reload([done])

    def retry_pending(self) -> bool:
        """Try again to queue an unsent shutdown notice. Return True if none is left."""
        if self._shutdown_unsent and not self._host.sync_in_progress:
            self._shutdown_unsent = not self._host.multicast(wire.encode_shutdown(), safe=True)
        return not self._shutdown_unsent

    def _multicast(self, message: bytes) -> None:
        if self._host.sync_in_progress:
            raise ServiceError(Code.TRY_AGAIN, "cannot send the request while the ring is synchronizing; try again")
        if not self._host.multicast(message, safe=True):
            raise ServiceError(Code.TRY_AGAIN, "cannot send the request: the send queue is full; try again")

    # the vote

    def _shutdown_timeout_s(self) -> float:
        entry = self._cmap.find(SHUTDOWN_TIMEOUT_KEY)
        if entry is not None and entry.type is CmapType.U32 and isinstance(entry.value, int):
            return entry.value / 1000
        return SHUTDOWN_TIMEOUT_MS / 1000

    def _answer(self, listener: Listener, *, agreed: bool) -> None:
        if self._vote is not None and self._vote.answers.get(id(listener), agreed) is None:
            self._vote.answers[id(listener)] = agreed
            self._count_votes()

    def _count_votes(self) -> None:
        if self._vote is not None and self._vote.settled():
            self._end_vote(self._vote)

    def _vote_timed_out(self) -> None:
        if self._vote is None:
            return
        vote = self._vote
        vote.answers = {voter: bool(answer) for voter, answer in vote.answers.items()}
        self._notify_cancelled(vote)
        self._end_vote(vote)

    def _notify_cancelled(self, vote: _Vote, *, caller_gone: bool = False) -> None:
        for listener in self._trackers.values():
            if id(listener) in vote.answers:
                listener.push(ShutdownTested(vote.kind, cancelled=True, caller_gone=caller_gone))

    def _end_vote(self, vote: _Vote) -> None:
        self._vote = None
        self._host.cancel_timer(_TIMER)
        if vote.passed():
            self._shutdown_unsent = True
            self.retry_pending()
            vote.done(Code.OK)
        else:
            vote.done(Code.BUSY)

    # messages in the total order

    def receive(self, function: int, sender: NodeId, message: bytes) -> None:
        """Dispatch a cfg message from the ring, such as a kill or reload request. Raise BadPacket if it is invalid."""
        handler = self._handlers.get(function)
        if handler is None:
            raise BadPacket("cfg unknown function", str(function))
        handler(sender, message)

    def _receive_ring_reenable(self, sender: NodeId, message: bytes) -> None:
        wire.decode_ring_reenable(message)

    def _receive_crypto_reconfig(self, sender: NodeId, message: bytes) -> None:
        self.on_crypto_reconfig(sender, wire.decode_crypto_reconfig(message))

    def _receive_kill_node(self, sender: NodeId, message: bytes) -> None:
        kill = wire.decode_kill_node(message)
        reason = "".join(character if character.isprintable() else "?" for character in kill.reason)
        if kill.nodeid == self._host.nodeid:
            text = say("killed by {}: {}", mention(sender), reason)
            self._host.log("crit", text)
            self._host.shut_down(text, status=_KILLED_STATUS, at_once=True)
        else:
            self._host.log("notice", f"node {sender} kills node {kill.nodeid}: {reason}")

    def _receive_shutdown(self, sender: NodeId, message: bytes) -> None:
        wire.decode_shutdown(message)
        self._host.log("notice", f"node {sender} was shut down by its administrator")
        if sender == self._host.nodeid:
            self._host.shut_down("shut down by the administrator")

    def _receive_reload_config(self, sender: NodeId, message: bytes) -> None:
        reload = wire.decode_reload_config(message)
        self._host.log("notice", f"node {sender} requested a configuration reload on all nodes")
        if sender == self._host.nodeid:
            done = self._reload_callers.pop(reload.cookie, None)
            if collector := self._collectors.pop(reload.cookie, None):
                done = self.rounds.collect(reload.cookie, collector)
            self._begin_reload([done] if done is not None else [])
        else:
            self._begin_reload([self.rounds.keep(sender, reload.cookie)])

    def _begin_reload(self, callers: list[ReloadDone]) -> None:
        if self._reloading is None:
            self._start_reload(callers)
        else:
            # The file may have changed since the running reload read it, so later requests share one more reload.
            self._reload_again = (self._reload_again or []) + callers

    def _start_reload(self, callers: list[ReloadDone]) -> None:
        self._reloading = callers
        self._publish_reloading(1)
        self._host.request_reload(self._reload_ended)

    def _reload_ended(self, error: str | None) -> None:
        callers, self._reloading = self._reloading or [], None
        status = Code.OK if error is None else RELOAD_REFUSED
        self._cmap.publish("config.reload_status", CmapEntry(CmapType.I32, int(status)))
        if error is None:
            self._cmap.withdraw(_RELOAD_ERROR_KEY)
        else:
            text = error.replace("\0", "?").encode("utf-8", "replace")[:_ERROR_TEXT_MAX].decode("utf-8", "ignore")
            self._cmap.publish(_RELOAD_ERROR_KEY, CmapEntry(CmapType.STRING, text))
        self._publish_reloading(0)
        for done in callers:
            done(error)
        again, self._reload_again = self._reload_again, None
        if again is not None:
            self._start_reload(again)

    def _publish_reloading(self, flag: int) -> None:
        # Clients of the map expect this order, and wait for both keys to return to 0 even after a failure.
        for key in ("config.totemconfig_reload_in_progress", "config.reload_in_progress"):
            self._cmap.publish(key, CmapEntry(CmapType.U8, flag))

    def membership_changed(self, change: RingMembership) -> None:
        """Do nothing: this service keeps no state about members."""


def _ignore_crypto_reconfig(sender: NodeId, reconfig: wire.CryptoReconfig) -> None:
    """Ignore a member's request to switch encryption keys. This is the default for `Cfg.on_crypto_reconfig`."""
