"""The challenge-response handshake by which the nodes of an encrypted ring authenticate each other.

Each run of a daemon is a session with a random id. Its packets are accepted only after it has echoed a fresh nonce and
its credentials have been approved. Challenges are tracked per node, not per session, so that replayed packets of old
sessions cannot block the running daemon's handshake.

See protocol/, chapter "Sealed datagrams", sections "The handshake" and "Admission".
"""

from collections import Counter
from collections.abc import Callable, Collection
from math import inf
from typing import Final, Protocol

from totemd.errors import printable
from totemd.ids import NodeId
from totemd.seal.datagram import Header
from totemd.seal.handshake_log import HandshakeLog, who
from totemd.seal.limiter import Limiter
from totemd.seal.messages import (
    NONCE_SIZE,
    Body,
    Challenge,
    Credentials,
    Hello,
    Message,
    Response,
    Ruling,
    encode_credentials,
)
from totemd.seal.peers import HandshakeState, Peer, Peers, Session
from totemd.seal.verdict import Reason, Verdict, refused

# A later attempt may succeed, because the peer's configuration or ours may have changed since.
ASK_REFUSED_INTERVAL_S: Final = 1.0
"""Interval between attempts to authenticate a peer daemon that this node has rejected."""
NONCE_LIFETIME_S: Final = 2.0
"""Time within which a peer must answer an authentication request by echoing its nonce."""
TAKEOVER_S: Final = 0.3
"""Time that an authenticated peer daemon has to prove that it is alive when another daemon claims the same node id."""
# The check is repeated so that one lost packet does not evict a live daemon.
PROBE_INTERVAL_S: Final = 0.06
"""Interval between liveness checks of an authenticated peer daemon while another daemon claims its node id."""
NONCES_ANSWERED: Final = 4
# The peer drops our packets. If we still accepted the peer's, traffic would flow in only one direction, and the
# membership would never stabilize. The period ends early if the peer admits this node.
SHUNNED_S: Final = 5.0
"""The longest time for which this node ignores a peer's packets after that peer has rejected this node's handshake."""
# After this time, this node accepts the packets of the peer that had rejected it. It cannot wait for the peer's success
# message, which is sent only once and may be lost.
RULING_S: Final = 0.1
"""Seconds to wait for another rejection after repeating the handshake with a peer that rejected this node.

If none arrives, this node assumes that it has been accepted, and stops ignoring the peer's packets.
"""


class Environment(Protocol):
    """The callbacks through which the handshake sends messages and updates the encryption layer (`Seal`)."""

    def send_message(self, target: NodeId | None, message: Message, key_ident: bytes) -> None:
        """Encrypt a control message with the key whose id is `key_ident`, and queue the message for sending.

        `target` is the receiving node, or None for all nodes.
        """

    def sending_key(self) -> bytes:
        """Return the id of the key that encrypts the ring's packets."""

    def session_lost(self, session: Session) -> None:
        """Stop accepting packets from `session`, which is one run of another node's daemon."""


class Handshake:
    """The handshake state machine, which authenticates peer daemons and decides whose packets are accepted."""

    def __init__(
        self,
        environment: Environment,
        session: bytes,
        cluster_id: bytes,
        credentials: Callable[[], Credentials],
        judge: Callable[[Credentials], Verdict],
        random_bytes: Callable[[int], bytes],
        log: Callable[[str, str], None],
        counters: Counter[str],
    ) -> None:
        self.peers = Peers()
        self.on_refused: Callable[[NodeId, Verdict], None] = _ignore_refusal
        self.on_judged: Callable[[NodeId, Credentials, Verdict], None] = _ignore_judgement
        self.on_admitted: Callable[[], None] = _ignore_admission
        self.may_enter: Callable[[Credentials], bool] = _always
        self._environment = environment
        self._session = session
        self._cluster_id = cluster_id
        self._credentials = credentials
        self._judge = judge
        self._random_bytes = random_bytes
        self._logger = HandshakeLog(log)
        self._counters = counters
        self._waiting: dict[NodeId, Peer] = {}
        """The peers whose node id is claimed by two daemons: one already admitted, and a newcomer. Keyed by node id.

        The newcomer replaces the admitted daemon unless that daemon proves in time that it is still alive.
        """
        self._budgets = (Limiter(1000, 500), Limiter(50, 50))
        """Two rate limiters for the handshake messages that this node sends to unauthenticated nodes.

        The first covers all nodes that use a current cluster key. The second covers those that use an old key, which a
        key rotation has replaced.
        """

    # Sending challenges

    def ask(
        self, nodeid: NodeId, session: bytes, key_ident: bytes, retired: bool, now: float, *, eager: bool = False
    ) -> None:
        """Challenge a node to authenticate itself, so that it can be admitted. Challenges are rate-limited.

        - `session` is the random id of the node's current daemon process.
        - `key_ident` is the id of the cluster key to encrypt with.
        - `retired` is true if a key rotation has replaced that key.
        - `eager` skips the extra delay before challenging a daemon that was rejected earlier.
        """
        # The node has already shown that it has the cluster key.
        peer = self.peers.remember(nodeid)
        if peer is None:
            self._counters["too many nodes"] += 1
            return
        dealings = peer.dealings[retired]
        if session == dealings.refused and not eager and now - dealings.asked_s < ASK_REFUSED_INTERVAL_S:
            return
        if dealings.asks.allow(now) and self._budgets[retired].allow(now):
            self._challenge(nodeid, dealings, key_ident, now)

    def _challenge(self, nodeid: NodeId, dealings: HandshakeState, key_ident: bytes, now: float) -> None:
        if dealings.nonce is None or now - dealings.made_s >= NONCE_LIFETIME_S:
            dealings.nonce = self._random_bytes(NONCE_SIZE)
            dealings.made_s = now
        dealings.asked_s = now
        self._environment.send_message(nodeid, Challenge(dealings.nonce), key_ident)

    # Receiving control messages

    def hear(
        self, header: Header, message: Message, session: Session | None, retired: bool, now: float
    ) -> tuple[bytes, Credentials] | None:
        """Handle a decrypted control message from another daemon.

        If the message carries a piece of corosync.conf, return (data, sender's credentials). If it is a handshake
        message, process it and return None.

        - `session` is the sender's authentication state, or None if the sender is not authenticated.
        - `retired` is true if the message was encrypted with a key that has since been replaced.

        If the sender is authenticated, the caller must first check that the message is not a replay.
        """
        if isinstance(message, Response):
            self._handle_response(header, message, session, retired, now)
        elif isinstance(message, Ruling):
            self._handle_ruling(header, message, retired, now)
        elif isinstance(message, Challenge):
            self._handle_challenge(header, message, session, retired, now)
            if session is None:
                self._ask_sender(header, retired, now)
        elif session is None:
            if isinstance(message, Body):
                self._counters["unknown session"] += 1
            self._ask_sender(header, retired, now)
        elif isinstance(message, Body):
            session.key_ident = header.key_ident
            self._note_last_heard(session)
            return message.data, session.credentials
        elif isinstance(message, Hello) and not session.verdict.admitted:
            self._ask_sender(header, retired, now, eager=True)
        return None

    def _ask_sender(self, header: Header, retired: bool, now: float, *, eager: bool = False) -> None:
        self.ask(header.sender, header.session, header.key_ident, retired, now, eager=eager)

    def _handle_challenge(
        self, header: Header, challenge: Challenge, session: Session | None, retired: bool, now: float
    ) -> None:
        peer = self.peers.remember(header.sender)
        if peer is None:
            self._counters["too many nodes"] += 1
            return
        dealings = peer.dealings[retired]
        limiter = dealings.answers_to_unknown if session is None else dealings.answers_to_known
        if not limiter.allow(now) or (session is None and not self._budgets[retired].allow(now)):
            self._counters["too many challenges"] += 1
            return
        if challenge.nonce not in dealings.answered:
            dealings.answered = [*dealings.answered[1 - NONCES_ANSWERED :], challenge.nonce]
            if session is not None and session is peer.full:
                peer.shunned_until_s = min(peer.shunned_until_s, now + RULING_S)
        response = Response(challenge.nonce, self._credentials())
        self._environment.send_message(header.sender, response, header.key_ident)

    def _handle_ruling(self, header: Header, ruling: Ruling, retired: bool, now: float) -> None:
        peer = self.peers.get(header.sender)
        if ruling.session != self._session or peer is None or ruling.nonce not in peer.dealings[retired].answered:
            self._counters["ruling on something else"] += 1
            return
        peer.dealings[retired].answered.remove(ruling.nonce)
        # It is expected that other nodes reject a key that this node no longer sends with.
        if header.key_ident != self._environment.sending_key():
            self._counters["ruling under a former key"] += 1
            return
        reason = ruling.verdict.reason
        if peer.full is None or peer.full.ident == header.session or reason is None:
            peer.shunned_until_s = -inf if reason is None else now + SHUNNED_S
            if peer.full is not None and reason is not None:
                self._environment.session_lost(peer.full)
        elif reason is not Reason.DUPLICATE:
            # A copy of the admitted node must not speak for it. A restarted node repeats the ruling once it is known.
            return
        if reason is not None:
            given = ruling.verdict
            verdict = refused(reason, printable(given.text), printable(given.remedy), given.evidence)
            self._logger.refused(peer, verdict, f"node {peer.nodeid} refuses this node", now, here=False)
            self.on_refused(peer.nodeid, verdict)

    def _handle_response(
        self, header: Header, response: Response, session: Session | None, retired: bool, now: float
    ) -> None:
        peer = self.peers.get(header.sender)
        dealings = peer.dealings[retired] if peer is not None else None
        if peer is None or dealings is None or not _is_answered(dealings, response, now):
            self._counters["answer to no challenge"] += 1
            return
        presented = response.credentials
        if presented.nodeid != header.sender or presented.cluster_id != self._cluster_id:
            self._counters["credentials of another node"] += 1
            return
        if peer.candidate is not None and not retired and peer.candidate.ident == header.session:
            return  # Keep the challenge open: it is meant for the admitted session.
        # A second daemon may have caused the challenge, and must be able to answer it after the admitted one.
        if session is None or session is not peer.full or peer.candidate is not None:
            dealings.nonce = None
        verdict = self._judge(presented)
        if retired and verdict.admitted:
            verdict = refused(
                Reason.STALE,
                "uses a retired encryption key",
                f"wait for node {peer.nodeid} to fetch the newer configuration automatically",
            )
        is_second = peer.full is not None and session is not peer.full and not retired and _contends(presented, verdict)
        if not is_second:
            self.on_judged(peer.nodeid, presented, verdict)
        if session is None:
            session = Session(peer.nodeid, header.session, presented, verdict, header.key_ident, header.counter)
        session.credentials, session.verdict, session.key_ident = presented, verdict, header.key_ident
        if is_second:
            self._contest(peer, session, response.nonce, now)
        elif not verdict.admitted:
            self._refuse(peer, dealings, session, response.nonce, now)
        elif session is peer.full:
            self._settle_duplicate(peer, presented, now)
        else:
            self._accept(peer, session, response.nonce, now)

    # Admission

    def _contest(self, peer: Peer, session: Session, nonce: bytes, now: float) -> None:
        """Let a second daemon of a node wait, and probe whether the admitted one is still alive."""
        assert peer.full is not None
        if peer.candidate is None:
            peer.candidate, peer.candidate_nonce = session, nonce
            peer.candidate_until_s, peer.probed_counter = now + TAKEOVER_S, peer.full.window.highest
            self._waiting[peer.nodeid] = peer
            self._probe(peer, now)

    def _end_contest(self, peer: Peer, session: Session, now: float) -> None:
        """Treat the second daemon as a restart, unless the admitted one still sends."""
        former = peer.full
        assert former is not None
        if former.window.highest > peer.probed_counter:
            # A copy at the same address may be getting the probes.
            peer.candidate_until_s, peer.probed_counter = now + TAKEOVER_S, former.window.highest
            return
        self._forget_candidate(peer)
        self._environment.session_lost(former)
        peer.full = None
        self.on_judged(peer.nodeid, session.credentials, session.verdict)
        if session.verdict.admitted:
            self._accept(peer, session, peer.candidate_nonce, now)
        else:
            self._refuse(peer, peer.dealings[False], session, peer.candidate_nonce, now)

    def _accept(self, peer: Peer, session: Session, nonce: bytes, now: float) -> None:
        assert peer.full is None
        if not self.may_enter(session.credentials):
            # The daemon's next packet starts another handshake.
            return
        peer.full = peer.talking = session
        peer.dealings[False].limited = None
        peer.dealings[False].refused = b""
        peer.told = {what: logged_s for what, logged_s in peer.told.items() if not what[1]}
        self._send_verdict(session, nonce)
        self._logger.admitted(session, now)
        self.on_admitted()

    def _refuse(self, peer: Peer, dealings: HandshakeState, session: Session, nonce: bytes, now: float) -> None:
        """Reject a peer daemon, send it the reason, and log the rejection."""
        # If the reason is an older or newer configuration, the two nodes can still exchange configuration updates.
        self._demote(peer, dealings, session)
        self._send_verdict(session, nonce)
        self._logger.refused(peer, session.verdict, f"{who(session)} is refused", now, here=True)

    def _demote(self, peer: Peer, dealings: HandshakeState, session: Session) -> None:
        """Record that a peer daemon is rejected, and stop accepting its ring packets if it had been admitted."""
        if session is peer.full:
            self._environment.session_lost(session)
            peer.full = None
            self._forget_candidate(peer)
        reason = session.verdict.reason
        self._counters[f"refused: {reason}"] += 1
        dealings.refused = session.ident
        dealings.limited = session if reason is not None and reason.may_catch_up else None
        if dealings.limited is not None:
            self._note_last_heard(session)

    def _send_verdict(self, session: Session, nonce: bytes) -> None:
        """Finish a handshake by telling the peer daemon whether this node admits or rejects it.

        `session` holds the peer's identity and the decision. `nonce` is the random value that this node challenged the
        peer with, and identifies the handshake.
        """
        self._environment.send_message(session.nodeid, Ruling(session.ident, nonce, session.verdict), session.key_ident)

    def _settle_duplicate(self, peer: Peer, first: Credentials, now: float) -> None:
        """Reject a new daemon that claims `peer`'s node id, because the daemon that has the id is still alive."""
        other, nonce = peer.candidate, peer.candidate_nonce
        if other is None:
            return
        other.verdict = refused(
            Reason.DUPLICATE,
            "has the same node id as a daemon that is already connected",
            "stop one of the two daemons, or give it another node id",
            b"" if first.run is None else encode_credentials(first),
        )
        self.on_judged(peer.nodeid, other.credentials, other.verdict)
        self._counters[f"refused: {Reason.DUPLICATE}"] += 1
        self._forget_candidate(peer)
        peer.dealings[False].refused = other.ident
        if peer.dealings[False].limited is other:
            peer.dealings[False].limited = None
        self._send_verdict(other, nonce)
        self._logger.refused(peer, other.verdict, f"another {who(other)} is refused", now, here=True)

    def _forget_candidate(self, peer: Peer) -> None:
        peer.candidate, peer.candidate_until_s, peer.probe_at_s = None, inf, inf
        self._waiting.pop(peer.nodeid, None)

    def _note_last_heard(self, session: Session) -> None:
        peer = self.peers.get(session.nodeid)
        if peer is not None:
            peer.talking = session

    # Local changes

    def recheck(self, activated: Collection[NodeId]) -> None:
        """Decide again which authenticated peers may be in the ring, after this node's corosync.conf has changed.

        Peers that the new file does not allow are rejected. `activated` lists the peers that are known to have switched
        to the new file too, although their handshakes named the old version.
        """
        # The credentials of those peers predate the change, so they are treated as having this node's configuration.
        mine = self._credentials()
        self.forget_rejections()
        for peer in self.peers:
            if peer.nodeid in activated:
                for each in filter(None, (peer.full, peer.candidate)):
                    each.credentials = _with_configuration(each.credentials, mine)
            # Keep a candidate that is still acceptable: it may send nothing for a long time that would trigger a
            # challenge.
            if peer.candidate is not None and not self._judge(peer.candidate.credentials).admitted:
                self._forget_candidate(peer)
            for dealings in peer.dealings:
                dealings.refused = b""
            session = peer.full
            if session is None:
                continue
            session.verdict = self._judge(session.credentials)
            if not session.verdict.admitted:
                self._demote(peer, peer.dealings[False], session)

    def renew(self, session: bytes) -> None:
        """Discard all peers' authentication state, as a restart would, so that every handshake must be repeated.

        `session` is the new random id by which the peers will identify this run of the daemon.
        """
        self._session = session
        for peer in list(self.peers):
            self.forget(peer.nodeid)

    def forget_rejections(self) -> None:
        """Forget which peers have rejected this node, so that it can retry with its new keys or configuration."""
        for peer in self.peers:
            peer.shunned_until_s = -inf

    def forget(self, nodeid: NodeId) -> None:
        """Discard a node's authentication state, so that it must repeat the handshake."""
        peer = self.peers.get(nodeid)
        if peer is not None:
            self._forget_candidate(peer)
            for session in peer.sessions():
                self._environment.session_lost(session)
            self.peers.forget(nodeid)

    # Timers

    def next_deadline(self) -> float:
        """Return the time at which `handle_timer` is due."""
        if not self._waiting:
            return inf
        return min(min(peer.candidate_until_s, peer.probe_at_s) for peer in self._waiting.values())

    def handle_timer(self, now: float) -> None:
        """Continue the liveness checks that start when a new daemon claims a node id that is in use.

        If the old daemon's time to answer is up, admit the new one in its place. Otherwise probe the old one again.
        """
        for peer in list(self._waiting.values()):
            if peer.candidate is not None and now >= peer.candidate_until_s:
                self._end_contest(peer, peer.candidate, now)
            elif now >= peer.probe_at_s:
                self._probe(peer, now)

    def _probe(self, peer: Peer, now: float) -> None:
        self._challenge(peer.nodeid, peer.dealings[False], self._environment.sending_key(), now)
        peer.probe_at_s = now + PROBE_INTERVAL_S


def _contends(shown: Credentials, verdict: Verdict) -> bool:
    """Return whether a daemon would act for its node, now or once the configurations agree."""
    # A daemon that only asks for its address presents version 0.
    differs = verdict.reason in (Reason.STALE, Reason.NEWER, Reason.CONFLICT) and shown.config_version > 0
    return verdict.admitted or differs


def _is_answered(dealings: HandshakeState, response: Response, now: float) -> bool:
    return dealings.nonce == response.nonce and now - dealings.made_s < NONCE_LIFETIME_S


def _with_configuration(credentials: Credentials, other: Credentials) -> Credentials:
    """Return a copy of `credentials` whose config_version and config_digest are taken from `other`."""
    return Credentials(
        credentials.cluster_id, credentials.uuid, credentials.nodeid, credentials.name,
        other.config_version, other.config_digest, credentials.features, credentials.run,
    )  # fmt: skip


def _always(credentials: Credentials) -> bool:
    return True


def _ignore_admission() -> None:
    pass


def _ignore_refusal(nodeid: NodeId, verdict: Verdict) -> None:
    pass


def _ignore_judgement(nodeid: NodeId, credentials: Credentials, verdict: Verdict) -> None:
    pass
