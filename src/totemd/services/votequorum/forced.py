"""An operator's temporary override of the expected votes, which gives quorum to the nodes that survive an outage.

The override ends when its time is up, or when enough nodes have returned to have quorum without it. Every member knows
of the override and tells joining nodes, so any node can restore the configured value (protocol/, chapter "Services").
"""

from collections.abc import Callable
from math import ceil
from typing import Final, Protocol

from totemd.ids import NodeId
from totemd.record import record
from totemd.services.base import Host
from totemd.services.votequorum.electorate import Electorate
from totemd.wire.votequorum import (
    RECONFIGURE_FORCED,
    Reconfigure,
    encode_reconfigure,
)

FORCED_S_MAX: Final = 86_400
"""The longest time for which an operator may force the expected votes: one day. A longer override belongs in the
configuration."""

TIMER: Final = "votequorum.forced"
# The message can be lost in a membership change.
_RESTORE_RETRY_S: Final = 2.0
"""Interval for resending the message that ends an operator's override of the expected votes."""
# Because the timers are staggered, usually only one member multicasts the end of the override.
_STAGGER_S: Final = 0.2
"""Seconds by which the members stagger their timers for ending an operator's temporary override of expected votes.

Every member runs such a timer, and each waits this much longer than the member before it.
"""


@record
class Forced:
    """An operator's override of the expected votes, as status shows it: the forced value, the configured value and the
    remaining time."""

    votes: int
    configured: int
    seconds_left: float
    timed: bool = True
    """Whether the operator's override of the expected votes has a time limit. If not, `seconds_left` is 0."""


class Owner(Protocol):
    """The interface through which this module calls the votequorum service, its owner.

    The calls restore the configured expected votes when an operator's override ends.
    """

    @property
    def electorate(self) -> Electorate: ...

    def configured_expected_message(self) -> bytes:
        """Return the message that makes all members reset their expected votes to the configured value."""

    def expects_as_configured(self) -> None:
        """Recompute quorum from the configured expected votes, when an operator's override is no longer needed."""
        # The number of votes needed for quorum may decrease.

    def send(self, kind: str, build: Callable[[], bytes]) -> None:
        """Multicast a votequorum message as soon as the send queue has room.

        `build()` is called at that time to encode the message. A newer message replaces an unsent one of the same
        `kind`.
        """


class ForcedExpectation:
    """Tracks an operator's temporary override of the expected votes, and decides when the override ends."""

    def __init__(self, host: Host, owner: Owner) -> None:
        self._host = host
        self._owner = owner
        self._until: float | None = None
        self._lowered = True
        self._original_members: frozenset[NodeId] = frozenset()
        """The ring's members at the time when an operator temporarily overrode the expected votes.

        Any other node that joins counts as back from an outage, which may make the override unnecessary.
        """
        # Every override is sent a second time in a format that corosync understands. totemd must ignore that copy.
        self._echoes: dict[NodeId, int] = {}
        """The temporary overrides of expected votes whose duplicate message has yet to arrive, as {sender: votes}.

        A node multicasts an operator's override twice: first with its time limit, and then as a plain RECONFIGURE
        message for corosync members.
        """
        # Members announce the duration during synchronization.
        self._announced_left_s: int | None = None
        """The seconds left on an operator's temporary override of the expected votes, as reported by the members.

        Members report this while a new ring synchronizes. The lowest value is kept; None if no member has reported one.
        """

    @property
    def now(self) -> Forced | None:
        """The current time-limited override of the expected votes; None if there is none."""
        if self._until is None:
            return None
        electorate = self._owner.electorate
        left_s = max(0.0, self._until - self._host.now)
        return Forced(electorate.own.expected_votes, electorate.settings.expected_votes, left_s)

    @property
    def reported(self) -> Forced | None:
        """The operator's override of the expected votes, for status output, or None if there is no override.

        An override can be temporary or indefinite; both kinds are reported.
        """
        if self._until is not None:
            return self.now
        electorate = self._owner.electorate
        expected, configured = electorate.own.expected_votes, electorate.settings.expected_votes
        if expected >= configured or expected == electorate.passing:
            return None
        # A node that joined later has only adopted the lower value, which other files or last_man_standing can also
        # cause.
        adopted = electorate.agreed and not electorate.settings.last_man_standing
        return (
            Forced(expected, configured, 0.0, timed=False)
            if electorate.expected_barrier < configured or adopted
            else None
        )

    def repeats(self, sender: NodeId, votes: int) -> bool:
        """Return whether `sender`'s RECONFIGURE message, which sets the expected votes to `votes`, is a duplicate.

        A temporary override of the expected votes is multicast twice: first with its time limit, and then as a plain
        RECONFIGURE for corosync members. totemd must ignore the second message.
        """
        # corosync members do not understand time limits.
        return self._echoes.pop(sender, None) == votes

    def expected_votes_set(self, votes: int) -> None:
        """End any time-limited override of the expected votes, because they have now been set permanently to
        `votes`.
        """
        self._end(f"they were set to {votes}")
        if (forced := self.reported) is not None:
            self._host.log(
                "warning",
                f"expected votes forced to {forced.votes} instead of {forced.configured}, without a time limit; "
                "nodes outside this partition may also have quorum",
            )

    def forced(self, sender: NodeId, votes: int, seconds: int) -> None:
        """Start the expiry timer for an operator's override of the expected votes, received from node `sender`.

        The caller must already have set the expected votes to `votes`.
        """
        # There are two special cases. A message with 0 votes only reports the time left of an existing override. A
        # message with the configured value ends the override.
        seconds = min(seconds, FORCED_S_MAX)
        electorate = self._owner.electorate
        if votes == 0:
            if self._host.sync_in_progress:
                self._announced_left_s = (
                    seconds if self._announced_left_s is None else min(seconds, self._announced_left_s)
                )
        elif electorate.own.expected_votes == electorate.settings.expected_votes:
            self._end("the expected votes were set to the configured value")
        else:
            self._echoes[sender] = votes
            self._begin(seconds, electorate)

    def announcement(self) -> bytes | None:
        """Encode the time left on the operator's override of the expected votes, to send to a new ring's members.

        Return None if no time-limited override is active.
        """
        self._announced_left_s = None
        if self._until is None:
            return None
        left_s = min(FORCED_S_MAX, max(1, ceil(self._until - self._host.now)))
        return encode_reconfigure(Reconfigure(0, left_s, RECONFIGURE_FORCED))

    def activated(self) -> None:
        """Re-evaluate an operator's temporary override of the expected votes, after a new ring has synchronized.

        The override ends if enough nodes have rejoined for a normal quorum. If this node has no override, it adopts any
        override that the other members have announced.
        """
        electorate, announced_left_s, self._announced_left_s = self._owner.electorate, self._announced_left_s, None
        if self._until is not None and self._lowered and set(electorate.members) - self._original_members:
            self._end_if_quorate(electorate)
        self.check()
        # This also applies if a different override has just ended here.
        differs = electorate.own.expected_votes != electorate.settings.expected_votes
        if self._until is None and announced_left_s is not None and differs:
            self._begin(announced_left_s, electorate)

    def check(self) -> None:
        """End an operator's temporary override of the expected votes if it is no longer needed.

        For example, an override from 5 down to 3 ends once corosync.conf itself expects 3 votes or fewer. Call this
        after any event that may affect the expected votes, such as a reload.
        """
        if self._until is not None and _is_redundant(self._owner.electorate, lowered=self._lowered):
            self._end("the expected votes in corosync.conf now make the forced value unnecessary")
            self._owner.expects_as_configured()

    def outlives(self, configured: int) -> bool:
        """Return whether an operator's temporary override of the expected votes stays in effect after a reload.

        `configured` is the value in the reloaded corosync.conf. An override that lowered the expected votes stays if it
        is still below that value. One that raised them stays if it is still above.
        """
        if self._until is None:
            return False
        expected = self._owner.electorate.own.expected_votes
        return expected < configured if self._lowered else expected > configured

    def _begin(self, seconds: int, electorate: Electorate) -> None:
        expected, configured = electorate.own.expected_votes, electorate.settings.expected_votes
        self._until = self._host.now + seconds
        self._lowered = expected < configured
        self._original_members = frozenset(electorate.members)
        text = f"expected votes forced to {expected} instead of {configured} for {seconds} s"
        risk = "with the expected votes lowered, nodes outside this partition may also have quorum"
        self._host.log("warning", f"{text}; {risk}" if self._lowered else text)
        self._end_in(seconds)

    def _end(self, why: str) -> None:
        if self._until is not None:
            self._until = None
            self._host.cancel_timer(TIMER)
            self._host.log("notice", f"expected votes are no longer forced: {why}")

    def _end_if_quorate(self, electorate: Electorate) -> None:
        total = sum(voter.votes for voter in electorate.present())
        if total >= electorate.settings.expected_votes // 2 + 1:
            self._host.log("notice", "a node has rejoined, so this partition has quorum without forced expected votes")
            self._end_in(0)

    def _end_in(self, seconds: float) -> None:
        members = self._owner.electorate.members
        turn = members.index(self._host.nodeid) if self._host.nodeid in members else 0
        self._host.set_timer(TIMER, seconds + turn * _STAGGER_S, self._revert)

    def _revert(self) -> None:
        self._host.set_timer(TIMER, _RESTORE_RETRY_S, self._revert)
        if not self._host.sync_in_progress:
            self._owner.send("forced", self._owner.configured_expected_message)


def _is_redundant(electorate: Electorate, *, lowered: bool) -> bool:
    expected, configured = electorate.own.expected_votes, electorate.settings.expected_votes
    return expected >= configured if lowered else expected <= configured
