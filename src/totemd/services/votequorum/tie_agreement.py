"""Exchanges the tie breaker's state when a ring forms, and changes the rule in two steps (see `ties`)."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final, Protocol
from zlib import crc32

from totemd.config.model import QuorumSettings, TieBreaker
from totemd.errors import BadPacket
from totemd.ids import NodeId, RingId
from totemd.record import replace
from totemd.services.base import Host
from totemd.services.votequorum.arithmetic import tally
from totemd.services.votequorum.electorate import Electorate
from totemd.services.votequorum.ties import VOTERS_MAX, Rule, Ties, decode_ties, encode_rule, encode_ties, merge
from totemd.wire.votequorum import RECONFIGURE_RULE_STORED, U32_MAX, Reconfigure, encode_reconfigure

TIES_FILE: Final = "tie_breaker"
_RETRY_TIMER: Final = "votequorum.tie_breaker"
_RETRY_S: Final = 30.0


class Owner(Protocol):
    """The votequorum service, as the agreement needs it."""

    @property
    def electorate(self) -> Electorate: ...

    def adopt_ties(self, ties: Ties) -> None: ...

    def send(self, kind: str, build: Callable[[], bytes]) -> None: ...


def load_ties(host: Host, settings: QuorumSettings) -> Ties:
    """Return the state with which a node starts."""
    if (stored := host.load(TIES_FILE)) is not None:
        try:
            return decode_ties(stored)
        except BadPacket:
            host.log("warning", f"the state file {TIES_FILE} is damaged; the other nodes will supply the tie breaker")
    listed = settings.tie_breaker_nodes if settings.tie_breaker is TieBreaker.LIST else ()
    return Ties(Rule((0, 0), listed[0])) if listed else Ties()


class TieAgreement:
    """This node's part in the agreement. The state itself is `Electorate.ties`."""

    def __init__(self, host: Host, owner: Owner, records: Callable[[], Mapping[NodeId, bytes]]) -> None:
        """`records` returns the entries that the members of the installed ring have given."""
        self._host = host
        self._owner = owner
        self._records = records
        self._ring_seq = 0
        self._epoch = 0, 0
        """The epoch of the latest proposal in this ring. It is later than every rule that the ring began with."""
        self._proposal: Rule | None = None
        self._stored: dict[NodeId, int] = {}
        """The checksum of the proposal that each member has reported as stored."""

    def entry(self) -> bytes | None:
        """Return this node's entry for the member record, or None if it decides ties by itself."""
        electorate = self._owner.electorate
        return encode_ties(electorate.ties) if electorate.can_share_ties else None

    def enter(self, electorate: Electorate, members: tuple[NodeId, ...], ring: RingId) -> Electorate:
        """Return `electorate` with the state on which the members of a new ring agree, if they all have given one."""
        self._ring_seq, self._proposal, self._stored = ring.seq, None, {}
        records, ties, shared = self._records(), electorate.ties, False
        with suppress(KeyError, BadPacket):
            ties, shared = merge(decode_ties(records[each]) for each in members), True
        # Ring numbers begin again if the ringid files are deleted.
        self._epoch = max((ring.seq, 0), *(_after(rule.epoch) for rule in ties.rules))
        if not shared and electorate.can_share_ties and 2 * len(members) > electorate.own.expected_votes:
            # Other members may begin to use this tie breaker, even if the ring breaks before this node does.
            unasked = Rule(self._epoch, _breaker(electorate.settings, members), ties.settled.voters)
            ties = ties if unasked.says_the_same(ties.settled) else merge((ties, Ties(proposed=(unasked,))))
        return replace(electorate, ties=ties, ties_are_shared=shared)

    def review(self) -> None:
        """Make the rule follow the ring, if that has a majority."""
        electorate = self._owner.electorate
        if electorate.synchronizing or electorate.tie_breaker is TieBreaker.NONE:
            return
        if not (self._ring_seq and electorate.quorate and electorate.quorum <= tally(electorate).votes):
            return
        ties, epoch = replace(electorate.ties, has_had_majority=True), _after(self._epoch)
        rule = Rule(epoch, _breaker(electorate.settings, electorate.members), _voters(electorate))
        if not ties.proposed and rule.says_the_same(ties.settled):
            if ties != electorate.ties:
                self._owner.adopt_ties(ties)
        elif not electorate.shares_ties:
            # corosync changes the tie breaker at once.
            self._epoch, self._proposal = epoch, None
            self._keep(Ties(rule, (), True))
        elif self._proposal is None:
            self._epoch, self._proposal = epoch, rule
            self._propose(rule, ties)

    def _propose(self, rule: Rule, ties: Ties) -> None:
        if rule == self._proposal:
            self._keep(merge((ties, Ties(proposed=(rule,)))), lambda error: self._report(rule, error))

    def _keep(self, ties: Ties, stored: Callable[[str | None], None] | None = None) -> None:
        self._host.persist(TIES_FILE, encode_ties(replace(ties, has_had_majority=False)), stored)
        self._owner.adopt_ties(ties)

    def _report(self, rule: Rule, error: str | None) -> None:
        if rule != self._proposal:
            return
        if error is None:
            report = Reconfigure(crc32(encode_rule(rule)), self._ring_seq & U32_MAX, RECONFIGURE_RULE_STORED)
            self._owner.send("tie breaker", lambda: encode_reconfigure(report))
        else:
            # Until the write succeeds, the rule stays a proposal, so a tie needs both tie breakers.
            self._host.set_timer(_RETRY_TIMER, _RETRY_S, lambda: self._propose(rule, self._owner.electorate.ties))

    def report_delivered(self, sender: NodeId, report: Reconfigure) -> None:
        """Handle a member's report that it has stored a proposal."""
        if report.value != self._ring_seq & U32_MAX:
            return
        self._stored[sender], rule = report.nodeid, self._proposal
        if rule is not None and all(
            self._stored.get(nodeid) == crc32(encode_rule(rule)) for nodeid in self._owner.electorate.members
        ):
            self._proposal = None
            self._keep(Ties(rule, (), True))


def _after(epoch: tuple[int, int]) -> tuple[int, int]:
    return epoch[0], min(epoch[1] + 1, U32_MAX)


def _breaker(settings: QuorumSettings, members: tuple[NodeId, ...]) -> NodeId:
    if settings.tie_breaker is TieBreaker.LIST:
        return next((nodeid for nodeid in settings.tie_breaker_nodes if nodeid in members), 0)
    return min(members) if settings.tie_breaker is TieBreaker.LOWEST else max(members)


def _voters(electorate: Electorate) -> tuple[NodeId, ...]:
    """Return the nodes that last_man_standing still counts; none if that is all of them."""
    expected, settled = electorate.own.expected_votes, electorate.ties.settled.voters
    if (
        not (electorate.last_man_standing and electorate.can_share_ties)
        or expected >= electorate.settings.expected_votes
    ):
        return ()
    voters = {voter.nodeid for voter in electorate.present() if voter.votes}
    if len(voters) < expected:
        # The absent nodes count until the window ends.
        voters = {*voters, *settled} if settled else set()
    return tuple(sorted(voters)) if len(voters) <= VOTERS_MAX else ()
