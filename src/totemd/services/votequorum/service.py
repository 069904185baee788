"""The votequorum service (5): exchanges votes with the members, computes quorum, and notifies clients of changes."""

from collections.abc import Callable, Collection, Mapping
from struct import Struct
from typing import ClassVar, Final

from totemd.config.model import CmapEntry, CmapType, QuorumSettings, TieBreaker
from totemd.errors import BadPacket, Code, ServiceError
from totemd.ids import NO_RING, NodeId, RingId
from totemd.record import replace
from totemd.services.base import Host, Listener, ServiceId
from totemd.services.quorum import QuorumView
from totemd.services.votequorum.arithmetic import (
    awaited_survivors,
    calculate_quorum,
    may_expect,
    may_give_device,
    may_have_votes,
    meets_rules,
    recalculate,
    tally,
)
from totemd.services.votequorum.device import QuorumDevice
from totemd.services.votequorum.electorate import Electorate, VoterState, configured_device_votes, first_electorate
from totemd.services.votequorum.events import (
    FLAG_WORDS,
    ExpectedVotesChanged,
    NodeInfoReply,
    NodelistChanged,
    NodeVotes,
    QuorumChanged,
)
from totemd.services.votequorum.forced import FORCED_S_MAX, ForcedExpectation
from totemd.services.votequorum.report import node_info, runtime_keys
from totemd.services.votequorum.rules import (
    BY_FILES,
    activate_configuration,
    apply_listed,
    apply_nodeinfo,
    apply_reconfigure,
    apply_settings,
    enter_configuration,
    expects_quorum,
    opens_window,
    tracks_more,
    window_expired,
)
from totemd.services.votequorum.tie_agreement import TieAgreement, load_ties
from totemd.services.votequorum.ties import Ties
from totemd.totem.api import MembershipKind, RingMembership
from totemd.wire.votequorum import (
    DEVICE_NODEID,
    FUNCTION_NODEINFO,
    FUNCTION_QDEVICE_RECONFIGURE,
    FUNCTION_QDEVICE_REG,
    FUNCTION_RECONFIGURE,
    NODE_LEAVING,
    NODE_QDEVICE_ALIVE,
    NODE_QDEVICE_CAST_VOTE,
    NODE_QUORATE,
    QDEVICE_REGISTER,
    RECONFIGURE_CANCEL_WAIT_FOR_ALL,
    RECONFIGURE_EXPECTED_VOTES,
    RECONFIGURE_FORCED,
    RECONFIGURE_NODE_VOTES,
    RECONFIGURE_RULE_STORED,
    RECONFIGURE_WINDOW_OVER,
    U32_MAX,
    NodeInfo,
    QdeviceReg,
    Reconfigure,
    decode_nodeinfo,
    decode_qdevice_reconfigure,
    decode_qdevice_reg,
    decode_reconfigure,
    encode_nodeinfo,
    encode_qdevice_reg,
    encode_reconfigure,
)

EV_TRACKING_FILE: Final = "ev_tracking"
"""The name of the file that keeps the expected votes across restarts, for quorum.expected_votes_tracking."""

_EV_TRACKING: Final = Struct("=I")  # corosync's file has the host's byte order
_WINDOW_TIMER: Final = "votequorum.window"
_RETRY_TIMER: Final = "votequorum.retry"
_RETRY_DELAY_S: Final = 0.1
_EXPECTED: Final = "expected"

_VERDICTS_MAX: Final = 16
"""How many answers of `would_be_quorate` are kept."""


def encode_ev_tracking(expected_votes: int) -> bytes:
    """Encode `expected_votes` for the ev_tracking file, which keeps the value across restarts."""
    return _EV_TRACKING.pack(min(expected_votes, U32_MAX))


def decode_ev_tracking(data: bytes) -> int:
    """Return the expected votes from the ev_tracking file; 0 if it is too short."""
    return int(_EV_TRACKING.unpack_from(data)[0]) if len(data) >= _EV_TRACKING.size else 0


def _cannot_expect(votes: int, present: int) -> ServiceError:
    text = (
        f"cannot set expected votes to {votes}: the value must be at least the {present} votes present, "
        "and low enough to keep quorum"
    )
    return ServiceError(Code.INVALID_PARAM, text)


class VoteQuorum:
    """The votequorum service (id 5), which counts the members' votes and decides whether this node has quorum.

    Call `start` once the ring accepts messages. Results are reported through the callback `quorum_changed`.
    """

    # Unsent messages are retried by a timer. The node may call `retry_pending` to send them sooner.

    service_id: ClassVar[int] = ServiceId.VOTEQUORUM
    name: ClassVar[str] = "votequorum"
    message_kinds: ClassVar[int] = 4

    def __init__(
        self,
        host: Host,
        settings: QuorumSettings,
        *,
        quorum_changed: Callable[[QuorumView], None],
        keys_changed: Callable[[], None] = lambda: None,
        listed: Mapping[NodeId, int] | None = None,
        unlisted_votes: Callable[[tuple[NodeId, ...]], int] = lambda members: 0,
        tie_entries: Callable[[], Mapping[NodeId, bytes]] = dict,
    ) -> None:
        """Create the votequorum service.

        - `keys_changed` is called when the runtime.votequorum cmap keys may have changed.
        - `listed` is None if corosync.conf is maintained by hand. Otherwise it maps node ids to their configured votes,
          which override the votes that nodes announce.
        - `unlisted_votes(members)` returns the total votes of the nodes that are missing from the local nodelist. It
          finds those nodes in the nodelists of `members`.
        - `tie_entries()` returns what the members of the installed ring have given from `tie_agreement.entry`.
        """
        self._host = host
        self._keys_changed = keys_changed
        self._reconfigured = False
        self._listed = listed
        self._unlisted_votes = unlisted_votes
        self._unlisted = 0
        """The total votes of the nodes that other members list in their corosync.conf, but this node does not.

        They are added to the configured expected votes, so that differing files cannot give two partitions a majority.
        """
        self._expected_in_flight: tuple[NodeId, int] | None = None
        """This node's pending multicast that resets all members' expected votes to the configured value, or None.

        It is kept as (this node's id, the value sent) until the ring delivers the message.
        """
        self._quorum_changed = quorum_changed
        stored = host.load(EV_TRACKING_FILE)
        tracked_expected = None if stored is None else decode_ev_tracking(stored)
        first = first_electorate(settings, host.nodeid, tracked_expected or 0)
        self._electorate = recalculate(replace(first, ties=load_ties(host, settings)))
        self._verdicts_for = self._electorate
        self._verdicts: dict[frozenset[NodeId], bool] = {}
        self._most_device_votes = self._electorate.device_votes
        """The highest number of votes that the quorum device has had since corosync.conf was last loaded.

        The next reload compares the file's value with this one, to detect that the device's votes change.
        """
        self._listeners: list[Listener] = []
        self._ring = NO_RING
        self._to_synchronize: list[bytes] = []
        self._nodelist_pushed = False
        self._announced_expected = 0
        """The expected votes that this node announced in this ring."""
        self._announcements: dict[NodeId, NodeInfo] = {}
        """Each member's latest NODEINFO in this ring."""
        self._largest_ring: tuple[NodeId, ...] = ()
        """The members of the ring with the most votes since the files last changed or differed."""
        self._window_is_over = False
        self._lease_lapsed = False
        """Whether this node must report no quorum because its quorum lease has expired.

        The lease lasts as long as enough members keep promising not to vote in a ring without this node.
        """
        self._barred = ""
        """Why this node must report no quorum, whatever the votes. It is handled like an expired lease."""
        self._withdrawn = False
        """Whether this node is stopping. That is a bar which nothing lifts."""
        self._ring_lacks_votes = False
        """Whether a ring that is still synchronizing has too few votes for the previous ring's verdict to stand."""
        self._granted: Collection[NodeId] | None = None
        # Each of these members has promised its vote to that node for a limited time (a lease).
        self._withheld: Collection[NodeId] = ()
        """The members whose votes do not count in this ring yet, because they are bound by an earlier quorum lease.

        A lease is a time-limited promise to another node not to vote in a ring without it. These members gave one to a
        node that is now outside the ring.
        """
        self._formed: tuple[RingId, tuple[NodeId, ...]] = NO_RING, ()
        """The id and members of the newest ring, set as soon as it forms, before the services have synchronized."""
        self._published = QuorumView(False, *self._formed)
        """The ring, members and quorum state last reported to clients."""
        # A message is built only when it is sent, so that it carries current values.
        self._unsent: dict[str, Callable[[], bytes]] = {}
        """Functions that build the votequorum messages waiting for room in the send queue, one per kind of message."""
        self.device = QuorumDevice(host, self)
        self.forced = ForcedExpectation(host, self)
        self.tie_agreement = TieAgreement(host, self, tie_entries)
        if settings.expected_votes_tracking and self._electorate.tracked_expected != tracked_expected:
            self._persist()

    @property
    def quorate(self) -> bool:
        """Whether this node has quorum.

        If the ring uses time-limited votes (quorum leases), a vote counts only while its member keeps renewing it.
        """
        return self._electorate.quorate and not self._lease_lapsed

    @property
    def claims_quorum(self) -> bool:
        """Whether clients were last told that this node has quorum."""
        return self._published.quorate

    def would_be_quorate(self, members: Collection[NodeId]) -> bool:
        """Return whether these members would have quorum by themselves."""
        # The failure detector asks the same few questions with every heartbeat of a stalled ring.
        if self._verdicts_for is not self._electorate or len(self._verdicts) >= _VERDICTS_MAX:
            self._verdicts_for, self._verdicts = self._electorate, {}
        asked = frozenset(members)
        if asked not in self._verdicts:
            self._verdicts[asked] = self._would_be_quorate(asked)
        return self._verdicts[asked]

    def _would_be_quorate(self, members: Collection[NodeId]) -> bool:
        electorate, me = self._electorate, self._host.nodeid
        alone = enter_configuration(electorate, tuple(sorted({me, *members})))
        if me in members:
            return alone.quorate
        if alone.shares_ties:
            return alone.quorate and meets_rules(alone, without=me)
        own_votes = electorate.own.votes + (alone.witness_votes if electorate.witness_holder == me else 0)
        return alone.quorate and tally(alone).votes - own_votes >= alone.quorum

    def set_witness_holder(self, holder: NodeId) -> None:
        """Record that the witness server has given its vote to node `holder`, or to no node if that is 0.

        The witness's vote counts towards quorum whenever that node's own vote does.
        """
        self._electorate = replace(self._electorate, witness_holder=holder)
        if not (holder and self._host.sync_in_progress):
            self._recount()

    def count_only(self, granted: Collection[NodeId] | None, withheld: Collection[NodeId]) -> None:
        """Limit which members' votes count towards quorum, so that no vote counts in two rings at once.

        To that end, each member gives the others a lease: a time-limited promise not to vote in a ring without them.

        - `granted`: the members from which this node holds a lease, or None for all members. Their votes count.
        - `withheld`: the members whose lease to a departed node has not expired yet. Their votes count only if the
          settings allow two quorate partitions anyway, as two_node does.
        """
        self._granted, self._withheld = granted, tuple(withheld)
        self._review_lease()

    def confine_to(self, members: Mapping[NodeId, int]) -> None:
        """Give up the previous ring's quorum at once, unless the new ring has the votes for it.

        Call this after `sync_init`. `members` maps the new ring's members to their configured votes. A quorum device
        decides on its vote only during the synchronization, so with one the previous verdict stands until that ends.
        """
        if self.claims_quorum and not self.device.registered and not expects_quorum(self._electorate, members):
            self._ring_lacks_votes = True
            self._push_nodelist_once()
            self._review_lease()

    def bar(self, reason: str) -> None:
        """Report no quorum from now on, even with forced expected votes. An empty `reason` lifts the bar."""
        if not self._withdrawn:
            self._barred = reason
            self._review_lease()

    def withdraw(self) -> None:
        """Report no quorum for good, because this node is stopping. The other members still count its votes."""
        self.bar("the daemon is stopping")
        self._withdrawn = True

    def _review_lease(self) -> None:
        if self._update_lease_state():
            if not self._host.sync_in_progress:
                self._publish()
            elif self._lease_lapsed:
                self._publish_quorum_loss()

    def lease_suffices(self, granted: Collection[NodeId]) -> bool:
        """Return whether this node would have quorum with leases from only these members."""
        if 2 * self._electorate.quorum <= self._expected and not self._electorate.shares_ties:
            # With two_node or lowered votes, two sides can have quorum anyway: withholding would protect nothing.
            granted = {*granted, *self._withheld}
        return self.would_be_quorate(granted)

    def _update_lease_state(self) -> bool:
        """Recheck whether this node holds enough quorum leases to keep quorum. Return True if the answer changed.

        A quorum lease is a member's time-limited promise not to vote in a ring without this node.
        """
        has_other_cause = bool(self._barred) or self._ring_lacks_votes
        granted, lapsed = self._granted, has_other_cause
        if granted is not None and not lapsed and (self._electorate.quorate or self._host.sync_in_progress):
            lapsed = not self.lease_suffices(granted)
        if lapsed == self._lease_lapsed:
            return False
        self._lease_lapsed = lapsed
        if lapsed and self._published.quorate and not has_other_cause:
            self._host.log(
                "warning",
                "quorum lost: too few members confirmed their votes before this node's quorum lease expired; "
                "the other nodes may continue without this node",
            )
        return True

    def _publish_quorum_loss(self) -> None:
        """Tell clients at once that quorum is lost, without waiting for synchronization to finish."""
        if self._published.quorate:
            self._published = QuorumView(False, *self._formed)
            self._quorum_changed(self._published)
            # Some members may not have announced their votes yet.
            here, known = self._published.members, {node.nodeid: node for node in self.nodes()}
            found = (known.get(each, NodeVotes(each, VoterState.DEAD, 0)) for each in sorted({*here, *known}))
            states = (VoterState.DEAD, VoterState.MEMBER)
            self._push(QuorumChanged(False, tuple(replace(node, state=states[node.nodeid in here]) for node in found)))

    @property
    def electorate(self) -> Electorate:
        """The current vote count: each node's votes, the expected votes, and the number of votes needed for quorum.

        The number needed for quorum may be out of date while a new ring synchronizes.
        """
        return self._electorate

    # --- callers

    def start(self) -> None:
        """Multicast this node's votes and votequorum flags for the first time."""
        self.announce()

    def get_info(self, nodeid: NodeId = 0) -> NodeInfoReply:
        """Return the cluster's vote counts and the state of node `nodeid`, where 0 means this node.

        Raise ServiceError (NOT_EXIST) if the node has never been seen.
        """
        return node_info(self._electorate, nodeid, self.device.name, quorate=self.quorate)

    def nodes(self) -> tuple[NodeVotes, ...]:
        """Return the state and votes of all nodes ever seen, ascending, without the quorum device."""
        return tuple(NodeVotes(voter.nodeid, voter.state, voter.votes) for voter in self._electorate.voters)

    def flags(self) -> tuple[str, ...]:
        """Return the names of the votequorum flags that are set, such as 2Node and Quorate, in display order."""
        flags = self.get_info().flags
        return tuple(word for flag, word in FLAG_WORDS if flags & flag)

    def set_expected(self, votes: int) -> None:
        """Ask all members to set the expected votes. The change takes effect when the ring delivers the request.

        Raises ServiceError with one of these codes:

        - INVALID_PARAM: `votes` is below the votes present, or would make a quorate cluster lose quorum.
        - NO_RESOURCES: the send queue is full.
        """
        if votes > U32_MAX or not may_expect(self._electorate, votes):
            raise _cannot_expect(votes, self.get_info().total_votes)
        self._request(Reconfigure(self._host.nodeid, votes, RECONFIGURE_EXPECTED_VOTES))

    def force_expected(self, votes: int, seconds: int, *, yes: bool) -> None:
        """Set the expected votes to `votes` on all members, for `seconds` or until the absent nodes return.

        Going below the configured value risks split brain, and so requires `yes=True`. Raises ServiceError with one of
        these codes:

        - ACCESS: `yes=True` is required but was not given.
        - INVALID_PARAM: `seconds` is out of range, or `set_expected` would reject `votes`.
        - NO_RESOURCES: the send queue is full.
        """
        if not 1 <= seconds <= FORCED_S_MAX:
            raise ServiceError(
                Code.INVALID_PARAM,
                f"cannot override the expected votes for {seconds} s: the duration must be 1 to {FORCED_S_MAX} s",
            )
        if votes > U32_MAX or not may_expect(self._electorate, votes):
            raise _cannot_expect(votes, self.get_info().total_votes)
        configured = self._expected
        if votes < configured and not yes:
            raise ServiceError(
                Code.ACCESS,
                f"lowering the expected votes from the configured {configured} to {votes} risks split brain "
                "and requires confirmation",
            )
        self._request(Reconfigure(votes, seconds, RECONFIGURE_FORCED))
        # Repeat the value for corosync members. totemd members already have it by then.
        again = Reconfigure(self._host.nodeid, votes, RECONFIGURE_EXPECTED_VOTES)
        self.send(_EXPECTED, lambda: encode_reconfigure(again))

    def set_votes(self, nodeid: NodeId, votes: int) -> None:
        """Set the votes of node `nodeid`, or of the quorum device if `nodeid` is 0.

        Raises ServiceError with one of these codes:

        - NAME_NOT_FOUND: the node has never been seen.
        - NOT_SUPPORTED: totemd replicates corosync.conf, so the votes must be changed in that file.
        - INVALID_PARAM: `votes` is out of range, or would leave too few votes for quorum.
        - NO_RESOURCES: the send queue is full.
        """
        if nodeid == DEVICE_NODEID:
            self._set_device_votes(votes)
            return
        if self._listed is not None:
            text = "in a managed cluster, a node's votes come from the configuration: change quorum_votes instead"
            raise ServiceError(Code.NOT_SUPPORTED, text)
        voter = self._electorate.voter(nodeid)
        if voter is None:
            raise ServiceError(
                Code.NAME_NOT_FOUND, f"node {nodeid} is unknown to votequorum: it was never seen in this node's ring"
            )
        if not 0 <= votes <= U32_MAX or not may_have_votes(self._electorate, replace(voter, votes=votes)):
            raise ServiceError(
                Code.INVALID_PARAM,
                f"cannot set the votes of node {nodeid} to {votes}: the value is out of range, or the current "
                "members would have too few votes for quorum",
            )
        self._request(Reconfigure(nodeid, votes, RECONFIGURE_NODE_VOTES))

    def _set_device_votes(self, votes: int) -> None:
        if not 0 <= votes <= U32_MAX or not may_give_device(self._electorate, votes):
            raise ServiceError(
                Code.INVALID_PARAM, f"cannot give the quorum device {votes} votes: the cluster would lose quorum"
            )
        self._request(Reconfigure(DEVICE_NODEID, votes, RECONFIGURE_NODE_VOTES))

    def cancel_wait_for_all(self) -> None:
        """Cancel wait_for_all on all members, until the next loss of quorum.

        Raise ServiceError (NO_RESOURCES) if the send queue is full.
        """
        self._request(Reconfigure(self._host.nodeid, 0, RECONFIGURE_CANCEL_WAIT_FOR_ALL))

    def track_start(self, listener: Listener, *, current: bool, changes: bool) -> None:
        """Subscribe a listener to votequorum events.

        With `current`, send the current state at once. With `changes`, send later changes.

        Raise ServiceError (EXIST) if the listener is already subscribed. `current` is honoured even then.
        """
        if current:
            listener.push(self._nodelist_event())
            listener.push(self._quorum_event())
        if any(known is listener for known in self._listeners):
            raise ServiceError(Code.EXIST, "this client is already tracking votequorum changes")
        if changes:
            self._listeners.append(listener)

    def track_stop(self, listener: Listener) -> None:
        """Unsubscribe a listener from votequorum events. Raise ServiceError (NOT_EXIST) if it is not subscribed."""
        kept = [known for known in self._listeners if known is not listener]
        if len(kept) == len(self._listeners):
            raise ServiceError(Code.NOT_EXIST, "this client is not tracking votequorum changes")
        self._listeners = kept

    def reconfigure(self, settings: QuorumSettings, listed: Mapping[NodeId, int] | None = None) -> None:
        """Apply the quorum settings of a reloaded configuration.

        If the cluster replicates its configuration, `listed` must map every node to its votes.
        """
        # Changed votes are normally multicast and take effect on delivery. The votes in `listed` take effect at once,
        # because all nodes make this call at the same point in the total order.
        before, expected = self._electorate.settings, self._expected
        self._reconfigured = True
        if listed is not None:
            self._reconfigure_listed(settings, listed)
            return
        self._unlisted = self._unlisted_votes(self._electorate.members)
        after = apply_settings(self._electorate, settings)
        expects = self._expects(after)
        # Other nodes may have given the device more votes, which raised the expected votes here; that ends now. The
        # current value may also match neither file, for example an override, which ends when the file agrees with it.
        changed = expects != expected or settings.expected_votes != before.expected_votes
        changed = changed or after.own.device_votes != self._most_device_votes
        self._most_device_votes = after.device_votes
        if changed:
            self._largest_ring = ()
        alone = self._electorate.members == (self._host.nodeid,) and self.forced.now is None
        if changed and alone:
            # A lone node need not wait for delivery. New options with old votes could briefly lose quorum.
            after = after.with_own(votes=settings.votes)
            after = apply_reconfigure(after, Reconfigure(BY_FILES, expects, RECONFIGURE_EXPECTED_VOTES))
        elif changed and after.own.expected_votes == expected:
            # No operator set this value, so it is temporary until the files' new value has been delivered.
            after = replace(after, passing=expected)
        self._adopt(after)
        self._keys_changed()
        self.announce(device=True)
        if settings.votes != before.votes:
            self.send("votes", self._votes_message)
        if self.forced.now is not None:
            # An override lasts until it expires, even if a node is removed from the nodelist meanwhile.
            self.forced.check()
        if changed and not alone:
            self._expect_as_configured()

    @property
    def _expected(self) -> int:
        """The expected votes according to the members' configuration files.

        This is the local value, plus the votes of any node or quorum device that is configured only on other members.
        """
        return self._expects(self._electorate)

    @property
    def keeps_device_votes(self) -> bool:
        """Whether this node counts more votes for the quorum device than its corosync.conf now specifies.

        This happens after a reload has lowered the device's votes, for as long as other nodes may use the old number.
        """
        # The reduction is delayed while other nodes may still count the old number of votes.
        return self._electorate.own.device_votes > configured_device_votes(self._electorate.settings)

    def _expects(self, electorate: Electorate) -> int:
        settings = electorate.settings
        counted = max(configured_device_votes(settings), settings.uncast_votes)
        return settings.expected_votes + self._unlisted + max(0, electorate.device_votes - counted)

    def _expect_as_configured(self) -> None:
        """Multicast a message that resets the expected votes on all members to the configured value.

        During an operator's temporary override of the expected votes, the reset is postponed until the override ends.
        """
        if self.forced.now is None:
            self.send(_EXPECTED, self.configured_expected_message)

    def nodelists_changed(self) -> None:
        """Recompute the expected votes after a member's nodelist has changed."""
        # Nodes that only other members list are expected too. The expected votes are lowered only if no node still
        # relies on the higher value.
        before = self._unlisted
        self._unlisted = self._unlisted_votes(self._electorate.members)
        # The node whose file raised the expected votes may have left before lowering them again.
        passed = self._electorate.passing and self._electorate.own.expected_votes > self._expected
        passed = passed and not self._has_seen_extra_votes()
        if (self._unlisted != before or passed) and self.forced.now is None:
            self._expect_unlisted()
            self._expect_as_configured()

    def _expect_unlisted(self) -> None:
        """Raise the expected votes to include nodes that are only in other members' nodelists.

        This prevents two partitions with different nodelists from both having a majority.
        """
        if self._electorate.own.expected_votes < self._expected:
            raised = replace(self._electorate, passing=self._expected).with_own(expected_votes=self._expected)
            self._adopt(recalculate(raised))

    def _reconfigure_listed(self, settings: QuorumSettings, listed: Mapping[NodeId, int]) -> None:
        self._listed = listed
        same = settings.expected_votes == self._electorate.settings.expected_votes
        keeps_expected = same if self.forced.now is None else self.forced.outlives(settings.expected_votes)
        self._adopt(apply_listed(self._electorate, settings, listed, keeps_expected=keeps_expected))
        self.forced.check()
        if self._to_synchronize:
            # Rebuild the unsent messages: with the old votes in them, the others would mix both configurations.
            self._to_synchronize = self._sync_messages()
        self._keys_changed()
        self.announce(device=True)

    def set_agreed(self, agreed: bool) -> None:
        """Record whether every node's corosync.conf has the same nodelist and quorum options.

        While `agreed` is False, two_node and auto_tie_breaker are switched off.
        """
        before = self._electorate
        if agreed == before.agreed:
            return
        lower = agreed and (before.settings.two_node or before.unsure_of_ties)
        after = replace(before, agreed=agreed, broke_ties=before.broke_ties and not agreed)
        device_votes = configured_device_votes(before.settings)
        fewer = agreed and before.own.device_votes > device_votes
        if fewer:
            after = after.with_voter(replace(after.own, device_votes=device_votes))
        self._adopt(recalculate(after, allow_decrease=lower))
        if fewer:
            self.announce(device=True)
            self._expect_as_configured()
        for option, configured in (
            ("auto_tie_breaker", before.settings.tie_breaker is not TieBreaker.NONE),
            ("two_node", before.settings.two_node),
        ):
            if configured:
                self._host.log(
                    "notice" if agreed else "warning",
                    f"{option} is in effect: all nodes have the same nodelist and quorum options"
                    if agreed
                    else f"{option} is off until all nodes have the same nodelist and quorum options",
                )

    def retry_pending(self) -> bool:
        """Send the messages that could not be queued. Return False if the queue is full; a timer then retries."""
        for kind, build in list(self._unsent.items()):
            if kind == _EXPECTED and self._host.between_rings:
                # The value depends on the membership, so wait until that is known.
                continue
            if not self._host.multicast(build()):
                self._host.set_timer(_RETRY_TIMER, _RETRY_DELAY_S, self._retry)
                return False
            del self._unsent[kind]
        return True

    def leaving(self) -> None:
        """Announce a clean leave, so that with allow_downscale the others stop expecting this node."""
        if self._electorate.settings.allow_downscale:
            self.change_own_flags(set_=NODE_LEAVING)
            self.announce()

    def runtime_keys(self) -> dict[str, CmapEntry]:
        """Return the current runtime.votequorum keys of the cmap."""
        keys = runtime_keys(self._electorate, reconfigured=self._reconfigured)
        if self._electorate.settings.device_model is not None:
            keys["runtime.votequorum.qdevice_can_operate"] = CmapEntry(CmapType.U8, 1)
        return keys

    # --- the ring

    def receive(self, function: int, sender: NodeId, message: bytes) -> None:
        if sender not in self._electorate.members:
            raise BadPacket(
                "votequorum sender is no member", text=f"node {sender} sent a votequorum message but is not in the ring"
            )
        match function:
            case f if f == FUNCTION_NODEINFO:
                self._nodeinfo_delivered(sender, decode_nodeinfo(message))
            case f if f == FUNCTION_RECONFIGURE:
                self._reconfigure_delivered(sender, decode_reconfigure(message))
            case f if f == FUNCTION_QDEVICE_REG:
                self.device.registration_delivered(sender, decode_qdevice_reg(message))
            case f if f == FUNCTION_QDEVICE_RECONFIGURE:
                self.device.renamed(decode_qdevice_reconfigure(message))
            case _:
                raise BadPacket(
                    "votequorum function unknown",
                    text=f"node {sender} sent a votequorum message of unknown type {function}",
                )

    def membership_changed(self, change: RingMembership) -> None:
        """Record the new ring's id and members."""
        # They are needed only if a loss of quorum must be reported before synchronization ends.
        if change.kind is MembershipKind.REGULAR:
            self._formed = change.ring, change.members

    def sync_init(self, transitional: tuple[NodeId, ...], members: tuple[NodeId, ...], ring: RingId) -> None:
        if not self._electorate.synchronizing:
            self._note_largest_ring()
        self._ring = ring
        with_ties = self.tie_agreement.enter(self._electorate, members, ring)
        self._adopt(enter_configuration(with_ties, tuple(sorted(members)), transitional))
        unlisted = self._unlisted_votes(self._electorate.members)
        if self.forced.now is None and (unlisted > self._unlisted or self._electorate.passing):
            # The files' votes may also have increased, with the ring breaking before all members learned of it.
            self._unlisted = max(unlisted, self._unlisted)
            self._expect_unlisted()
        if opens_window(self._electorate):
            self._window_is_over = False
            delay_s = self._electorate.settings.last_man_standing_window_s
            self._host.set_timer(_WINDOW_TIMER, delay_s, self._window_expired)
        self.device.enter_configuration(ring)
        # NODEINFO must carry the state at this point in the total order, not when the queue has room.
        self._to_synchronize = self._sync_messages()
        self._announced_expected = self._electorate.own.expected_votes
        self._announcements = {}
        self._nodelist_pushed = False

    def sync_process(self) -> bool:
        while self._to_synchronize:
            if not self._host.multicast(self._to_synchronize[0]):
                return False
            del self._to_synchronize[0]
        self._push_nodelist_once()
        return not self.device.holds_sync

    def sync_activate(self) -> None:
        self._ring_lacks_votes = False
        self._adopt(activate_configuration(self._electorate))
        if self._window_is_over:
            self._window_is_over = False
            self._end_window()
        self._keys_changed()
        self.forced.activated()
        self.nodelists_changed()
        if self._expects_too_many():
            self._expect_as_configured()
        elif self._members_may_disagree():
            self._reconcile_expected()
        self._update_lease_state()
        self._publish()
        if self._electorate.ends_waiting:
            self.announce()

    def _expects_too_many(self) -> bool:
        """Return whether the expected votes are needlessly high, and should be reset to the configured value.

        For example, they may have been raised for a member with a longer nodelist, which has since left. Call this
        after a new ring has synchronized.
        """
        # Checked after synchronization. If so, they need a reset to the configured value.
        electorate = self._electorate
        if electorate.settings.expected_votes_tracking and electorate.own.expected_votes < self._announced_expected:
            return True
        if electorate.expected_barrier != electorate.settings.expected_votes or self.forced.now is not None:
            return False
        if self._has_seen_extra_votes():
            return False
        stated = Reconfigure(BY_FILES, self._expected, RECONFIGURE_EXPECTED_VOTES)
        return apply_reconfigure(electorate, stated).quorum < electorate.quorum

    def _has_seen_extra_votes(self) -> bool:
        """Return whether the expected votes exceed the configured ones because that many votes really exist.

        An operator may have given a node more votes. If a partition forgot them, both sides could have quorum.
        """
        return self._expected < self._electorate.own.expected_votes <= self._votes_seen()

    def _reconcile_expected(self) -> None:
        """Make all members expect the configured votes, or more if this node knows that more exist."""
        votes = min(self._electorate.own.expected_votes, self._votes_seen())
        if votes <= self._expected:
            self._expect_as_configured()
            return
        # Not BY_FILES: a member that has not seen these votes would retract them in its next ring.
        message = encode_reconfigure(Reconfigure(self._host.nodeid, votes, RECONFIGURE_EXPECTED_VOTES))
        self.send(_EXPECTED, lambda: message)

    def _votes_seen(self) -> int:
        return self._votes_of_largest_ring() + self._electorate.device_votes

    def _votes_of_largest_ring(self) -> int:
        return sum(voter.votes for voter in self._electorate.voters if voter.nodeid in self._largest_ring)

    def _note_largest_ring(self) -> None:
        electorate = self._electorate
        if self._unlisted or not electorate.agreed:
            self._largest_ring = ()
        elif electorate.voters.votes >= self._votes_of_largest_ring():
            self._largest_ring = electorate.members

    def _members_may_disagree(self) -> bool:
        """Return whether the members brought different expected votes into this ring, and this node must reset them.

        It does not matter where a value came from: an operator, last_man_standing, or a member of an earlier ring.
        """
        electorate = self._electorate
        announcements = self._announcements.values()
        if self.forced.now is not None or len({info.expected_votes for info in announcements}) < 2:
            return False
        of_quorate = [info.expected_votes for info in announcements if info.flags & NODE_QUORATE]
        if not of_quorate:
            # Nobody has adopted another's value.
            return electorate.own.expected_votes not in (self._expected, electorate.passing)
        if electorate.settings.expected_votes_tracking:
            return False  # every member has counted the highest value
        # A node that reaches quorum before it hears a quorate member keeps its own value.
        return electorate.quorum > calculate_quorum(electorate, allow_decrease=True, max_expected=max(of_quorate))

    def sync_abort(self) -> None:
        self._to_synchronize = []

    # --- interface for the quorum device and forced votes

    def change_own_flags(self, *, set_: int = 0, clear: int = 0) -> bool:
        """Set and clear bits in this node's votequorum flags. Return True if the flags changed."""
        before = self._electorate.own.flags
        self._electorate = self._electorate.with_own_flags(set_=set_, clear=clear)
        if self._electorate.own.flags == before:
            return False
        self._keys_changed()
        if before & ~self._electorate.own.flags & NODE_QDEVICE_CAST_VOTE:
            self._recount()
        return True

    def _recount(self) -> None:
        """Recompute quorum after a quorum device or witness changed its vote. Report a loss of quorum at once."""
        # Do not wait for the ring to deliver this node's NODEINFO: the device may already vote for another partition.
        if not self._host.sync_in_progress:
            self._adopt(recalculate(self._electorate))
        elif not recalculate(self._electorate).quorate or (self._update_lease_state() and self._lease_lapsed):
            self._publish_quorum_loss()

    def adopt_ties(self, ties: Ties) -> None:
        """Recompute quorum with a new state of the tie breaker."""
        self._adopt(recalculate(replace(self._electorate, ties=ties)))

    def announce(self, *, device: bool = False) -> None:
        """Multicast this node's votes and flags (NODEINFO). With `device`, first multicast the quorum device's votes.
        Retry later if the queue is full."""
        if device:
            self.send("device nodeinfo", self._device_nodeinfo)
        self.send("nodeinfo", lambda: self._own_nodeinfo(self._ring))

    def expects_as_configured(self) -> None:
        """Recompute quorum when an operator's override ends and the configured expected votes apply again.

        The number of votes needed for quorum may decrease.
        """
        # The lower bound of the expected votes (ev_barrier) returns to the configured value too.
        barrier = self._electorate.settings.expected_votes
        self._adopt(recalculate(replace(self._electorate, expected_barrier=barrier), allow_decrease=True))

    def configured_expected_message(self) -> bytes:
        """Return the message that ends an operator's override of the expected votes on all members.

        The message carries the value to restore, which this node computes from the members' corosync.conf files.
        """
        self._expected_in_flight = self._host.nodeid, self._expected
        return encode_reconfigure(Reconfigure(BY_FILES, self._expected, RECONFIGURE_EXPECTED_VOTES))

    def send(self, kind: str, build: Callable[[], bytes]) -> None:
        """Multicast a votequorum message as soon as the send queue has room.

        `build()` is called at that time to encode the message. A newer message replaces an unsent one of the same
        `kind`.
        """
        self._unsent[kind] = build
        self.retry_pending()

    # --- internals

    def _nodeinfo_delivered(self, sender: NodeId, info: NodeInfo) -> None:
        if info.nodeid not in (sender, DEVICE_NODEID):
            raise BadPacket(
                "votequorum nodeinfo for another node",
                text=f"node {sender} sent a votequorum nodeinfo message with the votes of node {info.nodeid} "
                "instead of its own",
            )
        if self._listed is not None and info.nodeid != DEVICE_NODEID:
            # The message may have been queued before the configuration was activated, and so carry the old votes.
            info = replace(info, votes=self._listed.get(info.nodeid, 0))
        device_votes = self._electorate.device_votes
        # Ignore a NODEINFO that was queued in an earlier ring: synchronization has superseded it.
        if info.ring_seq in (NO_RING.seq, self._ring.seq):
            if info.nodeid == sender:
                self._announcements[sender] = info
            self._adopt(apply_nodeinfo(self._electorate, sender, info))
        if self._electorate.device_votes < device_votes and not self._host.sync_in_progress:
            self._expect_as_configured()
        own = self._electorate.own
        if info.nodeid == own.nodeid and (info.votes, info.expected_votes) != (own.votes, own.expected_votes):
            # A change overtook this message in the queue, so the others now have stale values.
            self.announce()

    def _reconfigure_delivered(self, sender: NodeId, change: Reconfigure) -> None:
        if change.param == RECONFIGURE_EXPECTED_VOTES and change.value == 0:
            raise BadPacket(
                "votequorum expects no votes",
                text=f"node {sender} tried to set the expected votes to 0; the minimum is 1",
            )
        if change.param == RECONFIGURE_EXPECTED_VOTES and self.forced.repeats(sender, change.value):
            # Ignore the repeat: another value may have been set in between, and must stay.
            return
        if change.param == RECONFIGURE_RULE_STORED:
            self.tie_agreement.report_delivered(sender, change)
            return
        if change.param == RECONFIGURE_WINDOW_OVER:
            # A message from an earlier ring does not account for nodes that have left since.
            if change.value == self._ring.seq & U32_MAX and not self._electorate.synchronizing:
                self._adopt(window_expired(self._electorate))
            return
        expected = self._electorate.own.expected_votes
        self._adopt(apply_reconfigure(self._electorate, change))
        if change.param == RECONFIGURE_EXPECTED_VOTES and self._electorate.own.expected_votes == expected:
            self._push(ExpectedVotesChanged(expected))
        if change.param == RECONFIGURE_EXPECTED_VOTES and tracks_more(self._electorate, change.value):
            # All members must use the same expected votes.
            self.send(_EXPECTED, self._tracked_expected_message)
        if change.param == RECONFIGURE_EXPECTED_VOTES:
            self.forced.expected_votes_set(change.value)
            if self._electorate.ends_waiting and not self._host.sync_in_progress:
                # With its former expected votes, a member may have gone back to waiting for all.
                self.announce()
        elif change.param == RECONFIGURE_FORCED:
            self.forced.forced(sender, change.nodeid, change.value)
        if change.param == RECONFIGURE_EXPECTED_VOTES and (sender, change.value) == self._expected_in_flight:
            self._expected_in_flight = None
            if change.value != self._expected:
                # A change overtook this message in the queue, so it has overwritten newer values.
                self._expect_as_configured()

    def _adopt(self, after: Electorate) -> None:
        before, self._electorate = self._electorate, after
        if after is before:
            return
        self._most_device_votes = max(self._most_device_votes, after.device_votes)
        if after != before and not self._host.sync_in_progress:
            # During synchronization the keys are published once, at the end.
            self._keys_changed()
        if after.tracked_expected != before.tracked_expected:
            self._persist()
        if before.last_man_standing and not after.last_man_standing:
            self._host.cancel_timer(_WINDOW_TIMER)
            self._host.log("warning", "last_man_standing is now disabled: it requires one vote per node")
        if after.own.expected_votes != before.own.expected_votes:
            self._push(ExpectedVotesChanged(after.own.expected_votes))
        if not self._host.sync_in_progress and (self._update_lease_state() or after.quorate != before.quorate):
            self._publish()
        self.tie_agreement.review()

    def _publish(self) -> None:
        electorate = self._electorate
        if electorate.waiting_for_all:
            info = self.get_info()
            self._host.log(
                "notice",
                f"waiting for all cluster members: {info.total_votes} of {info.expected_votes} votes are present",
            )
        elif survivors := awaited_survivors(electorate):
            self._host.log(
                "warning",
                f"no quorum despite a majority: last_man_standing counts only nodes {' '.join(map(str, survivors))}, "
                "which may still have quorum; start them, or force quorum if they are off",
            )
        self._published = QuorumView(self.quorate, self._ring, electorate.members)
        self._quorum_changed(self._published)
        self._push(self._quorum_event())

    def _window_expired(self) -> None:
        if self._host.sync_in_progress:
            self._window_is_over = True  # applied at activation, when the electorate is complete again
        else:
            self._end_window()

    def _end_window(self) -> None:
        """Lower the expected votes when last_man_standing_window expires, and tell the other members."""
        # A member that saw no node leave has no such timer running, so it depends on this node's message.
        expected = self._electorate.own.expected_votes
        self._adopt(window_expired(self._electorate))
        if self._electorate.own.expected_votes < expected and len(self._electorate.members) > 1:
            over = Reconfigure(self._host.nodeid, self._ring.seq & U32_MAX, RECONFIGURE_WINDOW_OVER)
            self.send("window", lambda: encode_reconfigure(over))

    def _persist(self) -> None:
        self._host.persist(EV_TRACKING_FILE, encode_ev_tracking(self._electorate.tracked_expected))

    def _push(self, event: object) -> None:
        for listener in list(self._listeners):
            listener.push(event)

    def _push_nodelist_once(self) -> None:
        if not self._nodelist_pushed:
            self._nodelist_pushed = True
            self._push(self._nodelist_event())

    def _nodelist_event(self) -> NodelistChanged:
        return NodelistChanged(self._ring, self._electorate.members)

    def _quorum_event(self) -> QuorumChanged:
        nodes = self.nodes()
        if self.device.registered:
            alive = bool(self._electorate.own.flags & NODE_QDEVICE_ALIVE)
            state = VoterState.MEMBER if alive else VoterState.DEAD
            nodes = (NodeVotes(DEVICE_NODEID, state, self._electorate.device_votes), *nodes)
        return QuorumChanged(self.quorate, nodes)

    def _sync_messages(self) -> list[bytes]:
        """Return the messages that this node sends during synchronization."""
        messages = [self._own_nodeinfo(), self._device_nodeinfo()]
        forced = self.forced.announcement()
        if forced is not None:
            messages.append(forced)
        if self.device.name:
            messages.append(encode_qdevice_reg(QdeviceReg(QDEVICE_REGISTER, self.device.name)))
        return messages

    def _own_nodeinfo(self, ring: RingId = NO_RING) -> bytes:
        own = self._electorate.own
        return encode_nodeinfo(NodeInfo(own.nodeid, own.votes, own.expected_votes, own.flags, ring.seq))

    def _device_nodeinfo(self) -> bytes:
        return encode_nodeinfo(NodeInfo(DEVICE_NODEID, self._electorate.own.device_votes, 0, 0))

    def _tracked_expected_message(self) -> bytes:
        expected = self._electorate.own.expected_votes
        return encode_reconfigure(Reconfigure(self._host.nodeid, expected, RECONFIGURE_EXPECTED_VOTES))

    def _votes_message(self) -> bytes:
        votes = self._electorate.settings.votes
        return encode_reconfigure(Reconfigure(self._host.nodeid, votes, RECONFIGURE_NODE_VOTES))

    def _request(self, change: Reconfigure) -> None:
        if not self._host.multicast(encode_reconfigure(change)):
            raise ServiceError(
                Code.NO_RESOURCES, "cannot send the votequorum request: the send queue is full; try again"
            )

    def _retry(self) -> None:
        self.retry_pending()
