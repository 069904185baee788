"""Ensures that at most one process in the cluster, the owner, runs a given service or leads an election.

A process becomes the owner by writing its identity to a shared file with compare-and-swap. It then polls its daemon,
and must stop if the daemon no longer confirms that the node has quorum.

Comments refer to the safety rules as OWN-1, OWN-2 and so on. The rules and their proof are in protocol/, chapter
"Service ownership".
"""

from collections.abc import Callable, Mapping
from math import inf
from typing import Final, TypeAlias

from totemd.ha.core.documents import InvalidDocument
from totemd.ids import NodeId
from totemd.record import record, replace

AUTOMATIC: Final = "automatic"
"""The normal mode: an owner stops when it loses quorum, and another node takes over."""
MANUAL: Final = "manual"
"""The mode without automatic failover. A service stops without quorum, and only an administrator reassigns it."""
FROZEN: Final = "frozen"
"""The mode during maintenance: an owner keeps running without quorum, and no node takes over."""

TIME_MIN_S: Final = 0.5
TIME_MAX_S: Final = 3600.0
DRIFT: Final = 1.02
KILL_MARGIN_S: Final = 0.5
"""The time allowed for killed processes to exit before another node takes over."""
POLL_MAX_S: Final = 0.2
RETRY_S: Final = 0.1


@record
class Terms:
    """The timeouts for stopping a service (or an elected leader) after its node has lost quorum.

    The service may keep running for `grace_s`, and must then stop within `stop_s`. If it fails to stop, a watchdog with
    the timeout `watchdog_s` resets the host. A `watchdog_s` of 0 means no watchdog.
    """

    grace_s: float = 3.0
    stop_s: float = 2.0
    watchdog_s: int = 0
    mode: str = AUTOMATIC

    @property
    def takeover_s(self) -> float:
        """How long other nodes must wait before they take over a service or leader role whose owner has disappeared."""
        if self.mode != AUTOMATIC:
            return inf
        # The kernel feeds a watchdog once more when its process dies, which can double the timeout.
        return DRIFT * (self.grace_s + max(self.stop_s, 2 * self.watchdog_s)) + KILL_MARGIN_S

    @property
    def poll_s(self) -> float:
        """The interval at which to ask the daemon whether this node still has quorum."""
        return min(POLL_MAX_S, self.grace_s / 5)

    def validate(self) -> None:
        """Raise InvalidDocument if a value is out of range."""
        ranges = [("grace period", self.grace_s, TIME_MIN_S), ("stop timeout", self.stop_s, TIME_MIN_S)]
        if self.watchdog_s:
            ranges.append(("watchdog timeout", self.watchdog_s, self.stop_s + 1))
        for name, value, least in ranges:
            if not least <= value <= TIME_MAX_S:
                raise InvalidDocument(f"invalid {name} {value:g} s: expected {least:g} to {TIME_MAX_S:g} s")
        if self.mode not in (AUTOMATIC, MANUAL, FROZEN):
            raise InvalidDocument(f"invalid mode {self.mode!r}: expected {AUTOMATIC}, {MANUAL} or {FROZEN}")


@record
class Contender:
    """A process that competes to run a service or to lead an election.

    `instance` is a random id of the process, and `machine` identifies its host.
    """

    instance: str = ""
    nodeid: NodeId = 0
    machine: str = ""


@record
class OwnerRecord:
    """The content of the shared file that says which process may run a service or lead an election.

    That process is the owner. An empty process id (`owner.instance`) means that the last owner has stopped.
    """

    owner: Contender
    terms: Terms
    previous: int = 0
    """The version of the file that this record replaced. An outdated value reveals a restore from backup."""
    token: int = 0
    """The owner's fencing token, which is the file version created by the write that made it the owner.

    That write itself stores 0 here, because the version is not known until the write completes.
    """
    state: str = ""
    reason: str = ""
    """Why the service is on this node, or why it was stopped."""
    request: int = 0
    """The number of the last `service move` or `service start` command that has been carried out."""
    value: str = ""
    """The text that the leader of an election publishes, such as its address."""


@record
class LeaseState:
    """The quorum state that the daemon reports to a process that runs services or takes part in an election."""

    term: str = ""
    """Identifies the node's current uninterrupted period of confirmed quorum; empty if quorum is not confirmed.

    The value also changes when the process reconnects to the daemon.
    """
    quorate: bool = False
    overlap: str = ""
    """Why two partitions of this cluster could both have quorum; empty if they cannot."""
    present: Mapping[str, NodeId] | None = None
    """The connected processes that compete to run services or to lead, as {random process id: node id}.

    None without quorum or during a membership change.
    """
    members: tuple[NodeId, ...] = ()


Done: TypeAlias = Callable[[int, float], None]
"""The callback for a finished write of a shared file. It receives the new file version and the current time.

The version is 0 if the write was not acknowledged.
"""


class Ownership:
    """Ensures that only one process in the cluster runs a given service, or acts as an application's leader.

    Each candidate process has an instance, which tells it when it may start and when it must stop.
    """

    def __init__(self, me: Contender, write: Callable[[OwnerRecord, Done], None]) -> None:
        """Track the ownership of one service or leader role on behalf of this process (`me`).

        The callback `write(record, done)` starts writing `record` to the shared file that names the owner. The write
        must be a compare-and-swap, which succeeds only if the file's version is still `record.previous`.
        """
        self._me = me
        self._write = write
        self.record: OwnerRecord | None = None
        """The last known content of the shared file that names the owner; None if it is missing or invalid."""
        self.version = 0
        self.token = 0
        """The fencing token while this process owns the service or leader role, otherwise 0."""
        self._promises: dict[Terms, tuple[str, float]] = {}
        """The timeouts within which this process has promised other nodes to stop after losing quorum.

        Each maps to (period, time). `period` is the id of the uninterrupted period of quorum in which the promise was
        made. `time` is when quorum was last confirmed for it, and the timeouts run from then.
        """
        self._submitted: tuple[Terms, str, float] | None = None
        self._lease = LeaseState()
        self._polled_at = self._read_at = self._written_at = self._retry_at = -inf
        self._seen_at = self._absent_at = inf
        self._distrust_until = -inf
        self._longest_wait_s = 0.0

    # Input

    def observe(self, found: OwnerRecord | None, version: int, terms: Terms, read_at: float, now: float) -> None:
        """Update the known owner, after reading the shared file that says which process owns the service.

        - `found` and `version`: the file's content and version. They must come from a writable replica.
        - `terms`: the configured failover timeouts, which limit how long an owner may take to stop.
        - `read_at`: the time at which the read began.

        Deleting or overwriting the file may erase the name of an owner that is still running. In that case, takeovers
        are delayed to give that owner time to stop.
        """
        if read_at < self._written_at:
            return
        first, self._read_at = self._read_at == -inf, read_at
        if version == self.version and not first:
            return
        for known in (terms, self.record.terms) if self.record else (terms,):
            self._longest_wait_s = max(self._longest_wait_s, replace(known, mode=AUTOMATIC).takeover_s)
        # OWN-9. A missing file is normal before the first election, but not after this process has seen one.
        overwritten = (version or self.version) if found is None else found.previous < self.version
        if overwritten:
            # The erased owner's timeouts are unknown, so assume the longest that this process has seen.
            self._distrust_until = now + self._longest_wait_s
        self._adopt(found, version, now)
        if self.token and (overwritten or found is None or found.owner != self._me):
            self.token, self._submitted = 0, None
            self._promises = {
                replace(promised, mode=AUTOMATIC): ("", min(at, now - promised.grace_s))
                # Of two promises that differ only in their mode, the one that ends first remains.
                for promised, (_, at) in sorted(self._promises.items(), key=lambda item: -item[1][1])
            }

    def _adopt(self, found: OwnerRecord | None, version: int, now: float) -> None:
        self.record, self.version, self._seen_at, self._absent_at = found, version, now, inf

    def polled(self, lease: LeaseState, sent_at: float, now: float) -> None:
        """Record totemd's reply to a quorum query that was sent at `sent_at`.

        `lease` is the reply. If the connection to totemd is lost, pass an empty `LeaseState`, which means no quorum.
        """
        self._lease, self._polled_at = lease, sent_at
        for terms, (term, _) in self._promises.items():
            if self._confirms(terms, term):
                self._promises[terms] = term, sent_at
        if self._submitted is not None and self._confirms(*self._submitted[:2]):
            self._submitted = *self._submitted[:2], sent_at
        # OWN-5: only a poll that was sent after this version was read says anything about its owner.
        conclusive = lease.term and not lease.overlap and sent_at >= self._seen_at
        if conclusive and self.record and lease.present is not None and self.record.owner.instance not in lease.present:
            self._absent_at = min(self._absent_at, now)

    def _confirms(self, terms: Terms, term: str) -> bool:
        """Return whether totemd's latest quorum report allows this process to remain the service's owner.

        `terms` are the failover settings. Without automatic failover, having quorum now is enough. With automatic
        failover, the reported quorum generation must also equal `term`. The generation changes whenever quorum is
        interrupted.
        """
        # Implements rule OWN-2.
        return bool(term) and term == self._lease.term if terms.mode == AUTOMATIC else self._lease.quorate

    # Queries

    @property
    def stop_at(self) -> float:
        """The time at which this node must begin to stop the service, unless quorum is confirmed again first.

        For a leader election, it is the time at which the leader must step down.
        """
        # Implements rule OWN-3.
        return min((at + terms.grace_s for terms, at in self._binding()), default=inf)

    @property
    def stopped_by(self) -> float:
        """The time by which this process must have stopped the service, so that another node can safely take over.

        The deadline moves forward each time totemd confirms that this node still has quorum.
        """
        # Implements rule OWN-3.
        return min((at + terms.grace_s + terms.stop_s for terms, at in self._binding()), default=inf)

    @property
    def watchdog_s(self) -> int:
        """The timeout that this host's watchdog must have, or 0 if no watchdog is required.

        Other nodes rely on this value when they decide how long to wait before taking over.
        """
        return min((terms.watchdog_s for terms, _ in self._binding() if terms.watchdog_s), default=0)

    def _binding(self) -> list[tuple[Terms, float]]:
        return [(terms, at) for terms, (_, at) in self._promises.items() if terms.mode != FROZEN]

    @property
    def reread(self) -> bool:
        """Whether this process has reread the shared files since it last recorded who owns the service.

        Until then, its copy of the service's definition may be outdated.
        """
        return self._read_at >= self._written_at

    def may_claim(self, now: float) -> bool:
        """Return whether it is safe to take over the service or leader role: no other owner can still be running."""
        # Implements rule OWN-5.
        if self._read_at == -inf or now < self._distrust_until:
            return False
        if self.record is None or not self.record.owner.instance or self.record.owner == self._me:
            return True
        return not self._lease.overlap and now >= self._absent_at + self.record.terms.takeover_s

    def may_inherit(self, now: float) -> bool:
        """Return whether this process may take over the service at once, because the recorded owner is on this host.

        This is the case after a restart. The usual failover delay is unnecessary, because the new process can see for
        itself whether the service is still running.
        """
        owner = self.record.owner if self.record else Contender()
        same_host = (owner.nodeid, owner.machine) == (self._me.nodeid, self._me.machine)
        return bool(owner.instance) and same_host and now >= self._distrust_until

    # Writes. The caller repeats them at every step; they do nothing while an earlier one is in progress.

    def hold(self, wanted: OwnerRecord, now: float) -> None:
        """Claim or keep ownership of the service, by writing `wanted` to the shared file that names the owner.

        `wanted` names this process and its failover timeouts. An unchanged record is rewritten only after an
        interruption of quorum, to verify that no other node has taken over.
        """
        assert wanted.owner == self._me
        assert self.token or self.may_claim(now) or self.may_inherit(now), "another owner may still be running"
        terms, term = wanted.terms, self._lease.term
        if now < self._retry_at or not self._confirms(terms, term):
            return
        if self.token:
            assert self.record is not None
            same = replace(self.record, previous=wanted.previous, token=wanted.token) == wanted
            if same and list(self._promises) == [terms] and self._confirms(terms, self._promises[terms][0]):
                return
            # OWN-7: shorter deadlines apply at once, because the write may succeed without an acknowledgement.
            self._promises.setdefault(terms, (term, self._polled_at))
        self._submitted = terms, term, self._polled_at
        self._submit(replace(wanted, token=self.token or wanted.token))

    def release(self, reason: str, now: float) -> None:
        """Mark the service or leader role as free. Call this only when its last owner is known to have stopped."""
        # Implements rule OWN-6.
        assert self.token or self.may_claim(now)
        assert self.record is not None
        if now >= self._retry_at:
            self.token = 0
            self.stopped()
            owner = replace(self._me, instance="")
            self._submit(OwnerRecord(owner, self.record.terms, reason=reason, request=self.record.request))

    def stopped(self) -> None:
        """Record that this process has stopped the service or, in a leader election, has stopped leading."""
        # An owner may start the service again, so its deadlines for stopping stay in force.
        if not self.token:
            self._promises = {}

    def _submit(self, wanted: OwnerRecord) -> None:
        written = replace(wanted, previous=self.version)

        def done(version: int, now: float) -> None:
            submitted, self._submitted = self._submitted, None
            self._retry_at = now if version else now + RETRY_S
            if not version:
                return
            self._written_at = now
            self._adopt(written, version, now)
            # OWN-1: only an acknowledged write makes an owner.
            if submitted is not None:
                self.token = written.token or version
                self._promises = {written.terms: submitted[1:]}

        self._retry_at = inf
        self._write(written, done)
