"""Decides when a cluster lock expires. The rules and the safety argument are in protocol/20-files.md.

Normally only the lock holder's node runs an expiry timer for the lock. If totemd-files on that node disappears, every
other node starts an expiry timer of its own. A membership change does not reset these timers; only a renewal or a new
holder does.
"""

from collections.abc import Callable, Collection, Mapping
from heapq import heapify, heappop, heappush, nsmallest
from math import ceil, inf
from typing import Final

import msgpack

from totemd.errors import BadPacket
from totemd.files.core.effects import Effect, ShareCountdowns
from totemd.files.core.locks import LEASE_MS, Lock
from totemd.files.core.messages import Member
from totemd.files.core.operation_bytes import unpack
from totemd.files.core.operations import Expire
from totemd.ids import NodeId
from totemd.record import record

GRACE: Final = 1.02
"""The factor by which a lock's lease is lengthened before the lock is expired, to allow for clocks that run fast."""

GRACE_S: Final = 0.2
"""A safety margin, in seconds, that is added to a lock's lease before the lock is expired."""

RETURN_S: Final = 5.0
"""The time that a node gets after its announced pause, to rejoin and renew its locks."""

STALE_MAX: Final = 1000
"""The heap of lock expiry times is rebuilt when its size exceeds 2 * (valid entries) + this number.

Rebuilding drops the obsolete entries that renewed or released locks leave behind.
"""

SHARED_MAX: Final = 1000
"""Maximum number of locks whose remaining lease times are sent in one message. Those expiring first have priority."""


@record
class Countdown:
    """A lock's expiry timer. At the time `end`, this node submits the operation `expire` to free the lock."""

    end: float
    expire: Expire
    is_own: bool
    holder: bytes = b""
    """The id of the holder's store. Empty in another node's countdown that has not been adopted yet."""


class Leases:
    """This node's timers for freeing the locks that are not renewed within their lease."""

    # `life` identifies this run of the process. It is a random id, chosen at startup.

    def __init__(self, life: bytes, emit: Callable[[Effect], None]) -> None:
        self._incarnation = life
        self._emit = emit
        self._countdowns: dict[str, Countdown] = {}
        self._members: frozenset[Member] = frozenset()
        self._incarnations: dict[Member, bytes] = {}
        """The incarnation of each store that has announced it."""
        # A process that has left the group stays in the map for as long as its clients hold locks.
        self._member_by_incarnation: dict[bytes, Member] = {}
        """The (node id, pid) of each incarnation."""
        self._round = b""
        """The id of the current round, or empty between rounds."""
        self._stagger_s = 0.0
        self._due: dict[str, float] = {}
        """When this node will ask the cluster to expire each lock, by name. Empty between rounds."""
        self._spared: dict[NodeId, float] = {}
        """Until when the locks of each paused node do not expire."""
        self._heap: list[tuple[float, str]] = []
        self._deferred: list[tuple[bytes, Countdown]] = []
        """Other nodes' countdowns, saved until the lock table is up to date. The round's id reveals obsolete ones."""

    # Membership

    def set_members(self, members: Collection[Member]) -> None:
        """Record which totemd-files processes are present, that is, in the cpg group `totemd.files`."""
        self._members = frozenset(members)
        self._incarnations = {
            member: incarnation for member, incarnation in self._incarnations.items() if member in self._members
        }

    def note_incarnation(self, member: Member, life: bytes) -> None:
        """Record the incarnation `life` of the store `member`."""
        self._incarnations[member], self._member_by_incarnation[life] = life, member

    def _may_extend(self, incarnation: bytes) -> bool:
        """Return whether the totemd-files process with id `incarnation` might still be renewing cluster locks.

        The answer is yes while the process may still be in the cpg group `totemd.files`.
        """
        # A process renews locks without telling the other nodes, so a lack of renewal messages proves nothing. A member
        # that has not announced its incarnation yet could be the process in question, and so counts too.
        known_member = self._member_by_incarnation.get(incarnation)
        for member in self._members if known_member is None else self._members & {known_member}:
            if self._incarnations.get(member, incarnation) == incarnation:
                return True
        return False

    # Rounds

    def round_ended(self) -> None:
        """Postpone releasing timed-out locks until the next round."""
        # The timers in `_countdowns` keep running meanwhile.
        self._round, self._due, self._heap = b"", {}, []

    def fell_behind(self) -> None:
        """Discard all lock expiry timers, because this node has missed updates to the cluster's locks.

        Its table of locks is about to be replaced with a copy from an up-to-date node.
        """
        self._countdowns = {}
        self._member_by_incarnation = {incarnation: member for member, incarnation in self._incarnations.items()}

    def begin(
        self, round_: bytes, locks: Mapping[str, Lock], later_s: float, now: float, *, shares: bool = True
    ) -> None:
        """Resume releasing timed-out locks, once the local replica is up to date in the round `round_`.

        For locks held on other nodes, this node waits `later_s` extra seconds, so that the nodes do not all request the
        same release at once. With `shares`, it tells the others its countdowns.
        """
        self._round, self._stagger_s = round_, later_s
        self._countdowns = {name: one for name, one in self._countdowns.items() if name in locks}
        relevant = {lock.holder.life for lock in locks.values()}.union(self._incarnations.values())
        self._member_by_incarnation = {
            incarnation: member
            for incarnation, member in self._member_by_incarnation.items()
            if incarnation in relevant
        }
        if shares:
            self._share(now)
        for countdown in list(self._countdowns.values()):
            self._set(countdown)
        for name, lock in locks.items():
            self.follow(name, lock, now)
        deferred, self._deferred = self._deferred, []
        for sent_in, countdown in deferred:
            if sent_in == round_:
                self._adopt(countdown, locks)

    # Locks

    def follow(self, name: str, lock: Lock | None, now: float) -> None:
        """Update this node's expiry timer for the lock `name`. `lock` is its new state, or None if free."""
        known = self._countdowns.get(name)
        if lock is not None and known is not None and known.expire == _expiry(name, lock):
            return
        self._countdowns.pop(name, None)
        self._due.pop(name, None)
        if lock is not None and (lock.holder.life == self._incarnation or not self._may_extend(lock.holder.life)):
            self.restart(name, lock, now)

    def restart(self, name: str, lock: Lock, now: float) -> None:
        """Restart the expiry timer of the lock `name`, with its full lease."""
        holder = lock.holder.life
        self._set(Countdown(now + _wait_s(lock.lease_ms), _expiry(name, lock), holder == self._incarnation, holder))

    def spare(self, paused: Mapping[NodeId, float], now: float) -> None:
        """Keep the locks of absent nodes for the remaining seconds of their announced pauses."""
        self._spared = {nodeid: min(until, now + RETURN_S) for nodeid, until in self._spared.items() if until > now}
        for nodeid, left_s in paused.items():
            self._spared[nodeid] = now + left_s + RETURN_S

    def _spared_until(self, holder: bytes) -> float:
        member = self._member_by_incarnation.get(holder)
        if member is None:
            # After a restart or a catch-up, this store does not know where an absent store ran.
            return max(self._spared.values(), default=-inf)
        return self._spared.get(member[0], -inf)

    def _set(self, countdown: Countdown) -> None:
        name = countdown.expire.name
        self._countdowns[name] = countdown
        if self._round:
            due = self._due[name] = countdown.end + (0.0 if countdown.is_own else self._stagger_s)
            heappush(self._heap, (due, name))
            if len(self._heap) > 2 * len(self._due) + STALE_MAX:
                self._heap = [(at, other) for other, at in self._due.items()]
                heapify(self._heap)

    def next_deadline(self) -> float:
        """Return the time at which the next lock expiry is due; infinity if there is none."""
        while self._heap:
            due, name = self._heap[0]
            if self._due.get(name) == due:
                return due
            heappop(self._heap)
        return inf

    def take_expired(self, now: float) -> list[Expire]:
        """Find the cluster locks that timed out since the last call. Return an `Expire` operation to free each."""
        # A lock is returned again only after replication was suspended, which drops pending `Expire` operations.
        found = []
        while self.next_deadline() <= now:
            _, name = heappop(self._heap)
            del self._due[name]
            countdown = self._countdowns[name]
            spared_until = self._spared_until(countdown.holder)
            if spared_until > now:
                # The node may return sooner, so look again.
                end = min(spared_until, now + RETURN_S)
                self._set(Countdown(end, countdown.expire, countdown.is_own, countdown.holder))
            else:
                found.append(countdown.expire)
        return found

    # Stores that have restarted, or have caught up, take over the countdowns of the others.

    def _share(self, now: float) -> None:
        others = [(one.end, name) for name, one in self._countdowns.items() if not one.is_own]
        rows: list[list[object]] = []
        for end, name in nsmallest(SHARED_MAX, others):
            expire = self._countdowns[name].expire
            rows.append([name, expire.token, expire.renewals, ceil(max(0.0, end - now) * 1000)])
        if rows:
            self._emit(ShareCountdowns(msgpack.packb([self._round, rows])))

    def shared(self, data: bytes, locks: Mapping[str, Lock], now: float) -> None:
        """Update this node's lock expiry timers from `data`, a message in which another node lists its own timers.

        Timers are only added or shortened, never extended. Raise BadPacket if the message is malformed.
        """
        round_, countdowns = _decode_countdowns(data, now)
        if round_ == self._round:
            for countdown in countdowns:
                self._adopt(countdown, locks)
        elif not self._round:
            self._deferred = [one for one in self._deferred[-SHARED_MAX:] if one[0] == round_]
            self._deferred += [(round_, countdown) for countdown in countdowns]

    def _adopt(self, countdown: Countdown, locks: Mapping[str, Lock]) -> None:
        name = countdown.expire.name
        lock, known = locks.get(name), self._countdowns.get(name)
        if lock is None or lock.holder.life == self._incarnation or countdown.expire != _expiry(name, lock):
            return
        if known is None or countdown.end < known.end:
            self._set(Countdown(countdown.end, countdown.expire, False, lock.holder.life))


def _expiry(name: str, lock: Lock) -> Expire:
    return Expire(name, lock.token, lock.renewals)


def _wait_s(lease_ms: int) -> float:
    return GRACE * lease_ms / 1000 + GRACE_S


def _decode_countdowns(data: bytes, now: float) -> tuple[bytes, list[Countdown]]:
    match unpack(data):
        case [bytes(round_), list(rows), *_] if round_ and len(rows) <= SHARED_MAX:
            return round_, [_decode_countdown(row, now) for row in rows]
        case _:
            raise BadPacket(
                "lock countdowns",
                text=f"malformed lock lease message: expected an id and a list of up to {SHARED_MAX} leases",
            )


def _decode_countdown(row: object, now: float) -> Countdown:
    match row:
        case [str(name), int(token), int(renewals), int(left_ms)] if 0 <= left_ms <= 2 * LEASE_MS[1]:
            return Countdown(now + left_ms / 1000, Expire(name, token, renewals), False)
        case _:
            raise BadPacket(
                "lock countdowns",
                text="malformed lock lease: expected lock name, fencing token, renewal count and remaining time in ms",
            )
