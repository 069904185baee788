"""Bars this daemon from quorum, and from the others' ring, while it may not act for its node.

The event handlers only record what happened, and `review` decides. See protocol/, chapter "Identity".
"""

from collections.abc import Iterator
from contextlib import suppress
from hashlib import blake2b
from ipaddress import ip_address
from math import inf
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.managed.change import Change
from totemd.managed.editing.provisional import written_addresses
from totemd.node.context import NodeContext
from totemd.node.files import Files
from totemd.node.links.admission import Admission
from totemd.node.links.encryption import EncryptedEnvelope, cluster_id_of
from totemd.node.links.gate import Gate
from totemd.node.nodelist.report import RingWarning
from totemd.node.standing.clones import Clones
from totemd.node.standing.removal import Removal, RemovedPeers
from totemd.node.standing.seniority import Seniority
from totemd.node.voting import NodeVoting
from totemd.node.witness.exchange import Exchange
from totemd.seal.messages import Credentials, Run, decode_credentials
from totemd.seal.notice import Notice
from totemd.seal.verdict import Reason, Verdict
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.ring import Ring
from totemd.wire.witness import DAEMON_SIZE, HOST_SIZE, Result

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
        envelope: EncryptedEnvelope | None,
        voting: NodeVoting,
        incarnation: str,
        machine: str,
    ) -> None:
        self._context = context
        self._ring = ring
        self._gate = gate
        self._envelope = envelope
        self._voting = voting
        host = blake2b(machine.encode(), digest_size=HOST_SIZE).digest() if machine else bytes(HOST_SIZE)
        self.daemon = host + blake2b(incarnation.encode(), digest_size=DAEMON_SIZE - HOST_SIZE).digest()
        """The id of this run of the daemon."""
        configuration = context.configuration
        admission = Admission(configuration, cluster_id_of(configuration)) if envelope is None else envelope.admission
        self._admission = admission
        self._removal = Removal(context, files, admission)
        self._removed_peers = RemovedPeers(context)
        self._clones = Clones(context)
        self._seniority = Seniority(context, files, admission.credentials().uuid)
        self._former_address = ""
        """The address that the cluster lists for this node, if this host uses another one provisionally."""
        self._asks_until = self._awaits_witness_until = -inf
        self._quorate_since = inf
        self._is_aside = False
        self._held: Notice | None = None
        """A notice of removal that arrived while this daemon was still asking."""
        self._stored_ring_seq = ring.core.membership.stored.durable
        self._member_daemons: dict[NodeId, bytes] = {}
        if envelope is not None:
            admission.run = self._run
            self._next_refused, self._next_judged = envelope.seal.on_refused, envelope.seal.on_judged
            envelope.seal.on_refused, envelope.seal.on_judged = self._refused, self._judged
            envelope.seal.twins.on_proven = lambda shown: self._met_twin(shown, "and has answered this one")
            envelope.seal.delay_admission(self._may_enter)
            envelope.on_twin_heard = lambda source: self._clones.heard(source, self._now)

    # Inputs

    def start(self, text: str, latest: Change) -> None:
        """Begin to ask the other nodes and the witness, before the ring starts. `text` is the active corosync.conf."""
        context, configuration = self._context, self._context.configuration
        self._seniority.configured(latest)
        until = context.now + self._timeout_s
        if configuration.quorum.witness is not None and configuration.local.quorum_votes:
            self._awaits_witness_until = until
        if self._envelope is not None:
            self._asks_until = until
            # A host name is left alone: this node cannot resolve it.
            with suppress(ValueError):
                listed = ip_address(written_addresses(text).get((context.nodeid, 0), ""))
                self._former_address = "" if listed == ip_address(configuration.local.address) else str(listed)
            context.timers.set(
                _HELLO, context.now + (0 if self._former_address else self._timeout_s / HELLOS), self._say_hello
            )
        self.review()

    def configured(self, latest: Change) -> None:
        """Handle the activation of another corosync.conf. `latest` is the newest committed one."""
        self._seniority.configured(latest)
        self.review_soon()

    def witness_answered(self, exchange: Exchange) -> None:
        """Handle the witness's reply to the latest request, or the failure of that request."""
        result, record, context = exchange.result, exchange.record, self._context
        self._awaits_witness_until = -inf
        self._clones.witness_says(result)
        if result is Result.REMOVED and record is not None:
            for node in context.configuration.nodes:
                if node.public_key in record.nodes and node.nodeid != context.nodeid:
                    self._removal.take(self._removal.notice_from(node.nodeid))
        self.review()

    def holder_is_elsewhere(self, holder: tuple[NodeId, bytes] | None) -> None:
        """Admit no other daemon of the node whose daemon `holder` has the witness's vote outside this node's ring."""
        if self._envelope is not None and holder != self._admission.holder:
            self._admission.holder = holder
            self._envelope.seal.recheck()

    def ring_formed(self) -> None:
        if self._envelope is not None:
            shown = filter(None, map(self._envelope.seal.shown_by, self._context.members))
            runs = {each.nodeid: each.run for each in shown if each.run is not None}
            self._member_daemons = {nodeid: run.daemon for nodeid, run in runs.items()}
            for run in runs.values():
                if run.progress is not None:
                    self._seniority.met(run.progress)
        self.review()

    def _may_enter(self, shown: Credentials) -> bool:
        """Keep a member's successor out until the ring has ended, if its disk is older than the ring.

        It could form a ring with the same id, and its messages would be taken for its predecessor's.
        """
        membership, run = self._context.membership, shown.run
        if run is None or membership is None or self._member_daemons.get(shown.nodeid, run.daemon) == run.daemon:
            return True
        if run.stored_ring_seq >= membership.ring.seq:
            return True
        # The ring will not end by itself if this daemon is the member, and had not been heard here when it formed.
        cause = Cause(CauseKind.NODE_HEARD, (shown.nodeid,), ("handshake",))
        self._context.timers.set("successor", self._now, lambda: self._ring.gather_again(cause, self._now))
        return False

    def quorum_changed(self, *, quorate: bool) -> None:
        self._quorate_since = min(self._quorate_since, self._context.now) if quorate else inf
        self._seniority.quorum_changed(quorate=quorate)

    def taken_out(self) -> None:
        """Mark this node as removed, because it has seen the change that removes it."""
        # A node without votes needs no mark, and may be allowed to join again with the same identity.
        local = self._context.configuration.local
        if local.quorum_votes and local.uuid is not None:
            self._removal.take(self._removal.own_notice())

    def _refused(self, nodeid: NodeId, verdict: Verdict) -> None:
        self._next_refused(nodeid, verdict)
        if verdict.reason is Reason.DUPLICATE and verdict.evidence:
            with suppress(BadPacket):
                self._met_twin(decode_credentials(verdict.evidence), f"as node {nodeid} has reported")
        if verdict.reason is not Reason.REMOVED:
            return
        if verdict.evidence:
            with suppress(BadPacket):
                self._receive(Notice.decode(verdict.evidence))
        self.review_soon()

    def _receive(self, notice: Notice) -> None:
        if self._asks_until == -inf:
            self._removal.take(notice)
        elif self._removal.accepts(notice):
            # The sender may be a copy of the origin, which this node has not met yet.
            self._held = notice

    def _review_held(self) -> None:
        """Drop the held notice if its origin has turned up with this node's configuration, or take it in the end."""
        held = self._held
        if held is None or self._envelope is None:
            return
        if self._envelope.seal.admitted(held.origin.nodeid):
            self._held = None
        elif self._context.now >= self._asks_until:
            self._held = None
            self._removal.take(held)

    def _met_twin(self, shown: Credentials, evidence: str) -> None:
        if shown.run is not None and shown.uuid == self._admission.credentials().uuid:
            self._clones.compare(self._run(), shown.run, evidence)
            self.review_soon()

    def _judged(self, nodeid: NodeId, shown: Credentials, verdict: Verdict) -> None:
        self._next_judged(nodeid, shown, verdict)
        if self._admission.has_removed(shown):
            self._removed_peers.heard(shown, self._now)
        if self._held is not None:
            self.review_soon()

    # Facts

    @property
    def has_given_up(self) -> bool:
        """Whether this daemon knows that its node was removed, or that it is a copy."""
        return self._removal.is_removed or bool(self._clones.evidence)

    @property
    def _now(self) -> float:
        # A handshake message does not advance the node's clock.
        return max(self._context.now, -inf if self._envelope is None else self._envelope.opened_at)

    @property
    def _timeout_s(self) -> float:
        totem = self._context.configuration.totem
        return totem.silence_s or totem.token_timeout_s

    def _run(self) -> Run:
        now = self._now
        quorate_s = max(0.001, now - self._quorate_since) if self._quorate_since < inf else 0.0
        uptime_ms, quorate_ms = round((now - self._context.started_at) * 1000), round(quorate_s * 1000)
        return Run(self.daemon, uptime_ms, quorate_ms, self._stored_ring_seq, self._seniority.progress(now))

    def _has_answers(self) -> bool:
        """Return whether every listed node is a member, or one member has finished asking for itself."""
        context = self._context
        assert self._envelope is not None
        for shown in filter(None, map(self._envelope.seal.shown_by, context.members)):
            if shown.run is None or shown.run.quorate_ms or shown.run.uptime_ms >= self._timeout_s * 1000:
                return True
        # The original of a copy would be at the former address.
        return not self._former_address and all(context.in_ring(node.nodeid) for node in context.configuration.nodes)

    def warnings(self) -> Iterator[RingWarning]:
        """Yield the reason why this daemon has given up, or else the hosts that should not be running."""
        if self._removal.is_removed:
            yield self._removal.warning()
        elif self._clones.evidence:
            yield self._clones.warning()
        elif self._clones.doubted_until > self._context.now:
            yield self._clones.doubt()
        else:
            yield from self._removed_peers.warnings()
            yield from self._clones.warnings()

    # Decisions

    def review_soon(self) -> None:
        """Call `review` when the current event has been handled."""
        self._context.timers.set(_REVIEW, self._context.now, self.review)

    def review(self) -> None:
        """Apply what is known."""
        context = self._context
        self._admission.configuration = context.configuration
        if context.stopping:
            # The shutdown has given up quorum, and releases the grants when the clients know that.
            return
        self._review_held()
        if context.now >= self._asks_until or (self._held is None and self._has_answers()):
            self._asks_until = -inf
        waits = self._asks_until, self._awaits_witness_until, self._clones.doubted_until
        asks, awaits_witness, is_doubted = (until > context.now for until in waits)
        if asks or awaits_witness or is_doubted:
            context.timers.set(_REVIEW, min(until for until in waits if until > context.now), self.review)
        if self.has_given_up:
            reason = next(self.warnings()).text
        else:
            reason = self._clones.doubt().text if is_doubted else _ASKING if asks or awaits_witness else ""
        if reason != context.barred:
            self._voting.bar(reason)
            if self.has_given_up:
                context.log("err", "MAIN", reason)
                self._plan_hello()
        self._pass_on(self._removal.notice if self._removal.is_removed else None)
        self._stand_aside(self.has_given_up or awaits_witness or is_doubted or self._held is not None)
        if self._envelope is not None:
            self._envelope.is_deaf = bool(self._clones.evidence)

    def _pass_on(self, notice: Notice | None) -> None:
        """Reject the other nodes that `notice` names, so that they learn of their removal too."""
        if self._envelope is not None and notice != self._admission.notice:
            self._admission.notice = notice
            self._envelope.seal.recheck()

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

    def _addresses_to_greet(self) -> list[str]:
        """Return where to send a hello by unicast: multicast may not work, and udpu knows only the nodelist."""
        context, former = self._context, [self._former_address] if self._former_address else []
        if self.has_given_up or context.configuration.transport.mcast_address is None:
            return former
        others = (node for node in context.configuration.nodes if node.nodeid != context.nodeid)
        return [*former, *(node.address for node in others if not context.in_ring(node.nodeid))]

    def _say_hello(self) -> None:
        if self._envelope is not None and (self._asks_until > -inf or self.has_given_up):
            self._envelope.start(self._context.now)
            for address in self._addresses_to_greet():
                self._envelope.greet(address)
            self._plan_hello()
