"""Bars this daemon from quorum, and from the others' ring, while it may not act for its node.

The event handlers only record what happened, and `review` decides. See protocol/, chapter "Identity".
"""

from collections.abc import Iterator
from contextlib import suppress
from hashlib import blake2b
from math import inf
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.node.context import NodeContext
from totemd.node.files import Files
from totemd.node.links.admission import Admission
from totemd.node.links.encryption import EncryptedEnvelope, cluster_id_of
from totemd.node.links.gate import Gate
from totemd.node.nodelist.report import RingWarning
from totemd.node.standing.removal import Removal, RemovedPeers
from totemd.node.voting import NodeVoting
from totemd.seal.messages import DAEMON_SIZE, Credentials, Run
from totemd.seal.notice import Notice
from totemd.seal.verdict import Reason, Verdict
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.ring import Ring

HELLOS: Final = 4
"""How often a starting node greets the absent nodes within one failure timeout."""
ANNOUNCE_S: Final = 2.0
"""Interval between the hellos of a daemon that has given up, by which the others know that it still runs."""

_ASKING: Final = "this node has just started, and is asking the absent nodes whether it still belongs to the cluster"
_REVIEW: Final = "standing"
_HELLO: Final = "standing hello"


class Standing:
    """Decides whether a daemon of a managed cluster may claim quorum and share a ring with others."""

    def __init__(
        self,
        context: NodeContext,
        files: Files,
        ring: Ring,
        gate: Gate,
        sealing: EncryptedEnvelope | None,
        voting: NodeVoting,
        incarnation: str,
    ) -> None:
        self._context = context
        self._ring = ring
        self._gate = gate
        self._sealing = sealing
        self._voting = voting
        self.daemon = blake2b(incarnation.encode(), digest_size=DAEMON_SIZE).digest()
        """The id of this run of the daemon."""
        configuration = context.configuration
        admission = Admission(configuration, cluster_id_of(configuration)) if sealing is None else sealing.admission
        self._admission = admission
        self._removal = Removal(context, files, admission)
        self._removed_peers = RemovedPeers(context)
        self._shown: dict[NodeId, Credentials] = {}
        """The credentials of the listed nodes that have a different configuration."""
        self._asks_until = -inf
        self._quorate_since = inf
        self._is_aside = False
        if sealing is not None:
            admission.run = self._run
            self._next_refused, self._next_judged = sealing.seal.on_refused, sealing.seal.on_judged
            sealing.seal.on_refused, sealing.seal.on_judged = self._refused, self._judged

    # Inputs

    def start(self) -> None:
        """Begin to ask the other nodes. Call this before the ring starts."""
        if self._sealing is not None:
            self._asks_until = self._context.now + self._timeout_s
            self._plan_hello()
        self.review()

    def quorum_changed(self, *, quorate: bool) -> None:
        self._quorate_since = min(self._quorate_since, self._context.now) if quorate else inf

    def taken_out(self) -> None:
        """Mark this node as removed, because it has seen the change that removes it."""
        # A node without votes needs no mark, and may be allowed to join again with the same identity.
        local = self._context.configuration.local
        if local.quorum_votes and local.uuid is not None:
            self._removal.take(self._removal.own_notice())

    def _refused(self, nodeid: NodeId, verdict: Verdict) -> None:
        self._next_refused(nodeid, verdict)
        if verdict.reason is not Reason.REMOVED:
            return
        if verdict.evidence:
            with suppress(BadPacket):
                self._removal.take(Notice.decode(verdict.evidence))
        elif nodeid in self._shown:
            # Earlier releases send no notice. They repeat the ruling until this node has their credentials.
            self._removal.take(Notice(self._shown[nodeid], 0, ()))
        self.review_soon()

    def _judged(self, nodeid: NodeId, shown: Credentials, verdict: Verdict) -> None:
        self._next_judged(nodeid, shown, verdict)
        if self._admission.has_removed(shown):
            self._removed_peers.heard(shown, self._now)
        if self._context.configuration.node(nodeid) is not None:
            self._shown[nodeid] = shown

    # Facts

    @property
    def _now(self) -> float:
        # A handshake message does not advance the node's clock.
        return max(self._context.now, -inf if self._sealing is None else self._sealing.opened_at)

    @property
    def _timeout_s(self) -> float:
        totem = self._context.configuration.totem
        return totem.silence_s or totem.token_timeout_s

    def _run(self) -> Run:
        now = self._now
        quorate_s = max(0.001, now - self._quorate_since) if self._quorate_since < inf else 0.0
        return Run(self.daemon, round((now - self._context.started_at) * 1000), round(quorate_s * 1000))

    def _has_answers(self) -> bool:
        """Return whether every listed node is a member, or one member has finished asking for itself."""
        context = self._context
        assert self._sealing is not None
        for shown in filter(None, map(self._sealing.seal.shown_by, context.members)):
            if shown.run is None or shown.run.quorate_ms or shown.run.uptime_ms >= self._timeout_s * 1000:
                return True
        return all(context.in_ring(node.nodeid) for node in context.configuration.nodes)

    def warnings(self) -> Iterator[RingWarning]:
        """Yield the reason why this daemon has given up, or else the hosts that should not be running."""
        if self._removal.is_removed:
            yield self._removal.warning()
        else:
            yield from self._removed_peers.warnings()

    # Decisions

    def review_soon(self) -> None:
        """Call `review` when the current event has been handled."""
        self._context.timers.set(_REVIEW, self._context.now, self.review)

    def review(self) -> None:
        """Apply what is known. Call this when a ring has formed, and when the configuration has changed."""
        context = self._context
        self._admission.configuration = context.configuration
        if context.now >= self._asks_until or self._has_answers():
            self._asks_until = -inf
        else:
            context.timers.set(_REVIEW, self._asks_until, self.review)
        is_removed = self._removal.is_removed
        reason = self._removal.warning().text if is_removed else _ASKING if self._asks_until > -inf else ""
        if reason != context.barred:
            self._voting.bar(reason)
            if is_removed:
                context.log("err", "MAIN", reason)
        self._pass_on(self._removal.notice if is_removed else None)
        self._stand_aside(is_removed)

    def _pass_on(self, notice: Notice | None) -> None:
        """Reject the other nodes that `notice` names, so that they learn of their removal too."""
        if self._sealing is not None and notice != self._admission.notice:
            self._admission.notice = notice
            self._sealing.seal.recheck()
            self._plan_hello()

    def _stand_aside(self, aside: bool) -> None:
        """Keep to a ring of this node alone, so that no other node counts its vote; or return to the others."""
        if aside == self._is_aside:
            return
        self._is_aside, ring, now = aside, self._ring, self._context.now
        has_ring = self._context.membership is not None
        if aside and has_ring:
            ring.renounce_grants(now)
        self._gate.isolate("standing", aside)
        ring.core.membership.keep_silent(self._gate.shut)
        if has_ring:
            # The ring may be in the middle of a step.
            cause = Cause(CauseKind.STANDING)
            self._context.timers.set("standing ring", now, lambda: ring.gather_again(cause, self._context.now))

    def _plan_hello(self) -> None:
        interval_s = self._timeout_s / HELLOS if self._asks_until > -inf else ANNOUNCE_S
        self._context.timers.set(_HELLO, self._context.now + interval_s, self._say_hello)

    def _say_hello(self) -> None:
        assert self._sealing is not None
        if self._asks_until > -inf or self._removal.is_removed:
            self._sealing.start(self._context.now)
            self._plan_hello()
