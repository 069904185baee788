"""Ensures that at most one process in the cluster, the owner, runs a given service or leads an election.

A process becomes the owner by writing its identity to a shared file with compare-and-swap. It then polls its daemon,
and must stop if the daemon no longer confirms that the node has quorum.

Comments refer to the safety rules as OWN-1, OWN-2 and so on. The rules and their proof are in protocol/, chapter
"Service ownership".
"""

from collections.abc import Callable, Mapping
from math import inf
from typing import Final, TypeAlias

from totemd.documents import InvalidDocument
from totemd.ids import NodeId
from totemd.ownership.migration import NO_MIGRATION, Migration
from totemd.ownership.states import State
from totemd.record import record, replace

AUTOMATIC: Final = "automatic"
"""The normal mode: an owner stops when it loses quorum, and another node takes over."""
MANUAL: Final = "manual"
"""The mode without automatic failover. A service stops without quorum, and only an administrator reassigns it."""
FROZEN: Final = "frozen"
"""The mode during maintenance: an owner keeps running without quorum, and no node takes over."""
FOLLOWING: Final = "following"
UNFENCED: Final = "unfenced"
"""These two stand for AUTOMATIC in stored definitions. No owner record has them."""

RESERVED: Final = "reserved"
"""The instance id in a record that keeps a service for whichever runner is on the record's node."""

TIME_MIN_S: Final = 0.5
TIME_MAX_S: Final = 3600.0
DRIFT: Final = 1.02
SOFTDOG_RATE: Final = 0.9
"""NTP can slow a watchdog that is a kernel timer to this rate."""
KILL_MARGIN_S: Final = 0.5
"""The time allowed for killed processes to exit before another node takes over."""
SETTLE_S: Final = 5.0
"""How long a fence device may still act after its agent has failed or was killed."""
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
    def allows_takeover(self) -> bool:
        return self.mode in (AUTOMATIC, UNFENCED, FOLLOWING)

    @property
    def takeover_s(self) -> float:
        """How long other nodes must wait before they take over a service or leader role whose owner has disappeared."""
        if not self.allows_takeover:
            return inf
        # The kernel feeds a watchdog once more when its process dies, which can double the timeout.
        return DRIFT * (self.grace_s + max(self.stop_s, 2 * self.watchdog_s / SOFTDOG_RATE)) + KILL_MARGIN_S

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
        if self.mode not in (AUTOMATIC, MANUAL, FROZEN, FOLLOWING, UNFENCED):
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
class Blame:
    """That a service's failed stop may cost a host a reset or its power, or has done so (OWN-30)."""

    nodeid: NodeId = 0
    """That host; 0 if there is nothing to blame the service for."""
    cause: str = ""
    request: int = 0
    """The number of the administrator's last request before it."""
    is_final: bool = False
    """Whether the host has been lost since."""
    suspends: bool = True
    """False if this setup has run before, so that the fault may be the host's. Only then is the host fenced for it."""


@record
class Setup:
    """Identifies what a service was started with."""

    parts: int = 0
    """A checksum of its units and addresses."""
    versions: tuple[int, ...] = ()
    """See `Workload.started_versions`."""


@record
class UnitPayload:
    """A container or guest that release 0.6 has seen to start with one of a service's units. See `migrations`."""

    unit: str
    name: str
    """As in --payload."""
    is_confirmed: bool = False
    """False if it was only suspected."""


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
    """The value of one of `states.PUBLISHED`; empty without an owner, and for an election."""
    reason: str = ""
    """Why the service is on this node, or why it was stopped."""
    request: int = 0
    """The number of the last `service move` or `service start` command that has been carried out."""
    value: str = ""
    """The text that the leader of an election publishes, such as its address."""
    tenure: int = 0
    """Numbers the owner's periods of ownership, so that it can end one without a write."""
    examined: int = 0
    """The last revision of the definition for which the wait for the other nodes' reports was over."""
    boot_id: str = ""
    escapes: bool = False
    """Whether the mode is manual because a unit lacks fencing (OWN-14)."""
    ran_on: NodeId = 0
    """The node on which the service last ran. It returns there if its start on the next one fails."""
    failbacks: int = 0
    """The number of automatic moves to a better node since the last one that has lasted."""
    failback_to: NodeId = 0
    power_fenced: bool = False
    """Whether the mode is manual because a takeover needs the owner's power to be off (OWN-22)."""
    fencer: Contender = Contender()
    """The runner that intends to power the owner off, within `fencer_s` of writing this (OWN-24)."""
    fencer_s: float = 0.0
    unfenced_disk: bool = False
    """Stands for `escapes` in a record of release 0.6. Only `migrations` reads it."""
    blame: Blame = Blame()
    may_return: bool = False
    """Whether the owner's next boot would start the payload, so that even fencing frees nothing (OWN-14)."""
    pinned_to: NodeId = 0
    """The node on which such a payload may return, also after a release. No other node takes the service."""
    pinned_by: tuple[str, ...] = ()
    """The units that have such a payload there."""
    payloads: tuple[UnitPayload, ...] = ()
    """Only carried on, until the definition has names."""
    ran_with: Setup = Setup()
    """What last ran on `ran_on`."""
    is_unproven: bool = False
    """Whether the service is blocked with a setup that has never run. Without fencing, no blame says so."""
    left_for_shutdown: bool = False
    """Whether the last owner has released the service for a shutdown, so that a cold start brings it back."""
    migration: Migration = NO_MIGRATION
    """Directs placement and informs people. It gives no right to run the service."""
    awaits_job: bool = False
    """Whether a planned move waits for a running job. `reason` names it, and the limit."""

    def followed_by(self, owner: Contender, terms: Terms, reason: str) -> "OwnerRecord":
        """Return the next record, with what outlasts an owner."""
        return replace(
            OwnerRecord(owner, terms, reason=reason, request=self.request, examined=self.examined),
            ran_on=self.ran_on,
            ran_with=self.ran_with,
            failbacks=self.failbacks,
            failback_to=self.failback_to,
            blame=self.blame,
            pinned_to=self.pinned_to,
            pinned_by=self.pinned_by,
            payloads=self.payloads,
            migration=self.migration,
        )

    def for_backup(self) -> "OwnerRecord | None":
        return self.bequeathed("restored from a backup")

    def bequeathed(self, reason: str) -> "OwnerRecord | None":
        """Return a released record with only the pin and the payloads, or None if there are none (OWN-42)."""
        if not (self.pinned_by or self.payloads):
            return None
        released = OwnerRecord(Contender("", self.owner.nodeid), self.terms, reason=reason)
        return replace(released, pinned_to=self.pinned_to, pinned_by=self.pinned_by, payloads=self.payloads)

    def has_ended(self, ended: Mapping[str, int]) -> bool:
        """Return whether the owner has given up this record. `ended` has the last ended tenure by instance (OWN-10)."""
        return 0 < self.tenure <= ended.get(self.owner.instance, 0)


def reservation(nodeid: NodeId, terms: Terms, previous: int = 0) -> OwnerRecord:
    """Return the first owner record of a service whose units already run on a node (OWN-11)."""
    # That copy has no deadline yet, so no wait would make a takeover safe.
    return OwnerRecord(
        Contender(RESERVED, nodeid), replace(terms, watchdog_s=0, mode=MANUAL), previous, state=State.STARTING.value
    )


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
    entries: tuple[bytes, ...] = ()
    """The runners' entries in the member records; empty for an election."""
    marks: tuple[int, ...] | None = None
    """The marks for shutdowns of each of `members`; None for an election."""
    loses_quorum: bool = False
    """Whether the members that are not going would lack quorum."""
    dispensable: tuple[NodeId, ...] = ()
    """Those of them without which the rest would still have quorum."""
    paused: tuple[NodeId, ...] = ()
    """The nodes that have left the ring during an announced pause. They do not count as absent yet."""
    without_store: tuple[NodeId, ...] = ()
    """The members whose store is not connected, so that their runners can claim nothing."""
    listed: tuple[NodeId, ...] = ()
    """The nodes in the nodelist, present or not; empty for an election."""


Done: TypeAlias = Callable[[int, float], None]
"""The callback for a finished write of a shared file. It receives the new file version and the current time.

The version is 0 if the write was not acknowledged.
"""


class _Promise:
    """A promise to stop within `terms`. It was made in the lease term `term`, and last confirmed at the time `at`."""

    def __init__(self, terms: Terms, term: str, at: float) -> None:
        self.terms = terms
        self.term = term
        self.at = at


class Ownership:
    """Ensures that only one process in the cluster runs a given service, or acts as an application's leader.

    Each candidate process has an instance, which tells it when it may start and when it must stop.
    """

    def __init__(
        self, me: Contender, write: Callable[[OwnerRecord, Done], None], next_tenure: Callable[[], int] = lambda: 0
    ) -> None:
        """Track the ownership of one service or leader role on behalf of this process (`me`).

        The callback `write(record, done)` starts writing `record` to the shared file that names the owner. The write
        must be a compare-and-swap, which succeeds only if the file's version is still `record.previous`.

        A process that signals its ended tenures needs a `next_tenure` that rises for as long as the process lives.
        """
        self._me = me
        self._write = write
        self.record: OwnerRecord | None = None
        """The last known content of the shared file that names the owner; None if it is missing or invalid."""
        self.version = 0
        self.token = 0
        """The fencing token while this process owns the service or leader role, otherwise 0."""
        self.has_deadline = False
        """Whether a promise to stop binds this process. Otherwise the next two times never come."""
        self.stop_at = inf
        """When this process must begin to stop the service, or step down, unless quorum is confirmed again first."""
        self.stopped_by = inf
        """When it must have stopped, so that another node can safely take over."""
        self.watchdog_s = 0
        """The watchdog timeout that other nodes rely on when they time a takeover; 0 if none."""
        self.unrecorded_since: float | None = None
        """Since when the record may say something outdated about this process; None if it does not."""
        self.ended_tenure = 0
        """The last tenure that this process has ended."""
        self.ended_elsewhere: Mapping[str, int] = {}
        """The same for other processes, by instance, as far as they signal it. The caller sets this."""
        self._next_tenure = next_tenure
        self._tenure = 0
        self._promises: dict[Terms, _Promise] = {}
        self._submitted: _Promise | None = None
        self._lease = LeaseState()
        self._polled_at = self._read_at = self._written_at = self._failed_at = self._retry_at = -inf
        self._has_read = self._is_writing = False
        self._seen_at = self._locked_until = -inf
        self._absent_at: float | None = None
        """When a poll first showed that the owner in this version of the record is absent."""
        self._distrust_until = -inf
        self._longest_wait_s = 0.0

    # Input

    def observe(self, found: OwnerRecord | None, version: int, terms: Terms, read_at: float, now: float) -> bool:
        """Update the known owner, after reading the shared file that says which process owns the service.

        - `found` and `version`: the file's content and version. They must come from a writable replica.
        - `terms`: the configured failover timeouts, which limit how long an owner may take to stop.
        - `read_at`: the time at which the read began.

        Deleting or overwriting the file may erase the name of an owner that is still running. In that case, takeovers
        are delayed to give that owner time to stop.

        Return whether the caller may have something new to do.
        """
        if read_at < self._written_at:
            return False
        awaited = self._read_at < self._written_at or self._read_at < self._failed_at
        first, self._has_read, self._read_at = not self._has_read, True, read_at
        if awaited or version != self.version:
            is_final = not self._is_writing and read_at >= self._failed_at
            if is_final and (found is None or found.owner != self._me):
                self.unrecorded_since = None
        if version == self.version and not first:
            return awaited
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
            promises, self._promises = self._promises, {}
            # Of two promises that differ only in their mode, the one that ends first remains.
            for promise in sorted(promises.values(), key=lambda one: -one.at):
                binding = replace(promise.terms, mode=AUTOMATIC)
                self._promises[binding] = _Promise(binding, "", min(promise.at, now - binding.grace_s))
            self._set_deadlines()
        return True

    def _adopt(self, found: OwnerRecord | None, version: int, now: float) -> None:
        self.record, self.version, self._seen_at, self._absent_at = found, version, now, None
        self._locked_until = -inf
        if found is not None and found.fencer.instance:
            # The agent's deadline is on a clock that NTP can slow.
            self._locked_until = now + DRIFT * (found.fencer_s / SOFTDOG_RATE + SETTLE_S)

    def polled(self, lease: LeaseState, sent_at: float, now: float) -> bool:
        """Record totemd's reply to a quorum query that was sent at `sent_at`.

        `lease` is the reply. If the connection to totemd is lost, pass an empty `LeaseState`, which means no quorum.

        Return False if `lease` is the same object as last time, and at most the deadlines have moved.
        """
        changed, self._lease, self._polled_at = lease is not self._lease, lease, sent_at
        if self._promises:
            for promise in self._promises.values():
                if self._confirms(promise.terms, promise.term):
                    promise.at = sent_at
            self._set_deadlines()
        if self._submitted is not None and self._confirms(self._submitted.terms, self._submitted.term):
            self._submitted.at = sent_at
        owner = self.record.owner if self.record and self.record.owner.nodeid not in lease.paused else None
        is_absent = owner and lease.present is not None and owner.instance not in lease.present
        # OWN-5: only a poll that was sent after this version was read says anything about its owner.
        if is_absent and lease.term and not lease.overlap and sent_at >= self._seen_at and self._absent_at is None:
            self._absent_at = now
            return True
        return changed

    def _set_deadlines(self) -> None:
        """Derive the strictest deadlines from the promises (OWN-3)."""
        self.has_deadline, self.stop_at, self.stopped_by, self.watchdog_s = False, inf, inf, 0
        for terms, promise in self._promises.items():
            if terms.mode != FROZEN:
                self.has_deadline = True
                self.stop_at = min(self.stop_at, promise.at + terms.grace_s)
                self.stopped_by = min(self.stopped_by, promise.at + terms.grace_s + terms.stop_s)
                if terms.watchdog_s:
                    self.watchdog_s = min(self.watchdog_s or terms.watchdog_s, terms.watchdog_s)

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
    def grace_s(self) -> float:
        """The shortest grace period that binds this process, or will once its write is acknowledged."""
        promised = [*self._promises, self._submitted.terms] if self._submitted else self._promises
        return min((terms.grace_s for terms in promised if terms.mode != FROZEN), default=inf)

    @property
    def claims(self) -> bool:
        """Whether this process is the owner, or has begun a write that would make it so."""
        return bool(self.token) or self._submitted is not None

    @property
    def may_overlap(self) -> bool:
        """Whether two partitions can have quorum."""
        return bool(self._lease.overlap)

    @property
    def write_failed(self) -> bool:
        """Whether a write has failed, and the record could not be read since."""
        return self._read_at < self._failed_at

    @property
    def locked_until(self) -> float:
        """When the record's intent to fence can no longer take effect."""
        return self._locked_until

    def is_locked(self, now: float) -> bool:
        """Return whether the record has an intent to fence that may still take effect (OWN-24)."""
        return now < self._locked_until

    def moments(self) -> tuple[float, ...]:
        """Return the times at which a claim or a write becomes possible without further input."""
        moments = self._retry_at, self._distrust_until, self._locked_until, self._takeover_at()
        return tuple(moment for moment in moments if moment is not None)

    def _takeover_at(self) -> float | None:
        if self.record is None or self._absent_at is None or not self.record.terms.allows_takeover:
            return None
        return self._absent_at + self.record.terms.takeover_s

    @property
    def reread(self) -> bool:
        """Whether this process has reread the shared files since it last recorded who owns the service.

        Until then, its copy of the service's definition may be outdated.
        """
        return self._read_at >= self._written_at

    def may_claim(self, now: float) -> bool:
        """Return whether it is safe to take over the service or leader role: no other owner can still be running."""
        # Implements rule OWN-5.
        if not self._has_read or now < self._distrust_until:
            return False
        if self.record is None or not self.record.owner.instance or self.record.owner == self._me:
            return True
        if self.record.has_ended(self.ended_elsewhere):
            return True
        takeover_at = self._takeover_at()
        return not self._lease.overlap and takeover_at is not None and now >= takeover_at

    def may_inherit(self, now: float) -> bool:
        """Return whether this process may take over the service at once, because the recorded owner is on this host.

        This is the case after a restart. The usual failover delay is unnecessary, because the new process can see for
        itself whether the service is still running.
        """
        if self.record is None or (owner := self.record.owner).nodeid != self._me.nodeid:
            return False
        same_host = owner.machine == self._me.machine or owner.instance == RESERVED
        return bool(owner.instance) and same_host and now >= self._distrust_until

    # Writes. The caller repeats them at every step; they do nothing while an earlier one is in progress.

    def _may_write(self, now: float) -> bool:
        return now >= self._retry_at and not (self._is_writing or self.write_failed or self.is_locked(now))

    def hold(self, wanted: OwnerRecord, now: float) -> None:
        """Claim or keep ownership of the service, by writing `wanted` to the shared file that names the owner.

        `wanted` names this process and its failover timeouts. An unchanged record is rewritten only after an
        interruption of quorum, to verify that no other node has taken over.
        """
        assert wanted.owner == self._me
        assert self.token or self.may_claim(now) or self.may_inherit(now), "another owner may still be running"
        terms, term = wanted.terms, self._lease.term
        if wanted.power_fenced:
            # OWN-22: after an absence, only a write shows that no intent stands.
            terms = replace(terms, mode=AUTOMATIC)
        if not self._may_write(now) or not self._confirms(terms, term):
            return
        # OWN-15: after the deadline, nodes whose writes are now lost may have had an owner with a larger token.
        token = 0 if self.token and now >= self.stop_at else self.token or wanted.token
        if self.token:
            assert self.record is not None
            same = replace(self.record, previous=wanted.previous, token=wanted.token, tenure=wanted.tenure) == wanted
            if same and list(self._promises) == [terms] and self._confirms(terms, self._promises[terms].term):
                self.unrecorded_since = None
                return
            # OWN-7: shorter deadlines apply at once, because the write may succeed without an acknowledgement.
            self._promises.setdefault(terms, _Promise(terms, term, self._polled_at))
            self._set_deadlines()
        self._submitted = _Promise(terms, term, self._polled_at)
        self._tenure = self._tenure or self._next_tenure()
        self._submit(replace(wanted, token=token, tenure=self._tenure), now)

    def release(self, reason: str, now: float, last: OwnerRecord | None = None, *, for_shutdown: bool = False) -> None:
        """Mark the service or leader role as free. Call this only when its last owner is known to have stopped.

        `last` replaces the stored record as the source of what outlasts an owner.
        """
        # Implements rule OWN-6.
        assert self.token or self.may_claim(now) or self.may_inherit(now)
        assert self.record is not None
        if self._may_write(now):
            self.end_tenure(now)
            nobody = replace(self._me, instance="")
            released = (last or self.record).followed_by(nobody, self.record.terms, reason)
            self._submit(replace(released, left_for_shutdown=for_shutdown), now)

    def end_tenure(self, now: float) -> None:
        """Give up whatever this process's writes so far have won, or may yet win. It must have stopped (OWN-10)."""
        self.ended_tenure, self._tenure = self._tenure or self.ended_tenure, 0
        self.token, self._submitted = 0, None
        self._note_unrecorded(now)
        self.stopped()

    def _note_unrecorded(self, now: float) -> None:
        if self.unrecorded_since is None:
            self.unrecorded_since = now

    def stopped(self) -> None:
        """Record that this process has stopped the service or, in a leader election, has stopped leading."""
        # An owner may start the service again, so its deadlines for stopping stay in force.
        if not self.token:
            self._promises = {}
            self._set_deadlines()

    def _submit(self, wanted: OwnerRecord, now: float) -> None:
        written = replace(wanted, previous=self.version)

        def done(version: int, now: float) -> None:
            submitted, self._submitted = self._submitted, None
            self._is_writing, self._retry_at = False, now if version else now + RETRY_S
            if not version:
                self._failed_at = now
                return
            self._written_at, self.unrecorded_since = now, None
            self._adopt(written, version, now)
            # OWN-1: only an acknowledged write makes an owner.
            if submitted is not None:
                self.token = written.token or version
                self._promises = {submitted.terms: submitted}
                self._set_deadlines()

        self._is_writing = True
        self._note_unrecorded(now)
        self._write(written, done)
