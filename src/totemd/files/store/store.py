"""Connects the file replication state machine to the outside: the totemd daemon, the disk and local clients."""

import os
import time
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import asdict
from hashlib import blake2b
from math import inf
from typing import Final

import trio

from totemd import __version__
from totemd.client import MembersChanged, Membership, QuorumStatus, requests
from totemd.client.errors import Refused, TotemdClientError
from totemd.client.records import CmapChanged, Event
from totemd.client.requests import Request
from totemd.errors import BadPacket
from totemd.files.core import VERSION_ENTRY
from totemd.files.core.effects import (
    Announce,
    Answer,
    Committed,
    Effect,
    LogMessage,
    Promise,
    ReadReady,
    SaveConflictCopies,
    Send,
    SendUnicast,
    ShareCountdowns,
    Store,
)
from totemd.files.core.errors import FileError, OutcomeUnknown
from totemd.files.core.extensions import TIMEOUT_S, Extensions
from totemd.files.core.fragments import has_more_fragments
from totemd.files.core.messages import INCARNATION_BYTES, NODE_NAME_MAX
from totemd.files.core.notes import Notes
from totemd.files.core.operations import REPLICA_ID_BYTES, Change, Operation
from totemd.files.core.pending import ANYONE, PENDING_BYTES_MAX, Writer
from totemd.files.core.reads.committed import Scope
from totemd.files.core.replica import Identity, Replica
from totemd.files.core.rewrites import Rewrites
from totemd.files.core.round import REASONS
from totemd.files.core.state import Outcome, State, Stored
from totemd.files.core.survey import Flood, Mounts, Report, Survey
from totemd.files.core.witness import WITNESS_KEYS
from totemd.files.core.writes.progress import UNICAST_ACK_S
from totemd.files.exposed_ring import check_not_exposed
from totemd.files.store.audit import Audit
from totemd.files.store.daemon import Countdowns, Daemon, GroupMessage, SurveyMessage
from totemd.files.store.database import Database
from totemd.files.store.disk import Disk
from totemd.files.store.locks.presence import Presence
from totemd.files.store.marks_file import MarkItems, MarksFile
from totemd.files.store.readiness import Readiness
from totemd.files.store.reads.freshness import Freshness
from totemd.files.store.reads.subtrees import Subtrees
from totemd.files.store.secrets.copies import Copies
from totemd.files.store.tables.schema import FORMAT, FORMAT_SINCE
from totemd.files.store.unwritten import Unwritten
from totemd.host.shortage.memory import memory_bytes
from totemd.host.shortage.tracebacks import format_traceback
from totemd.ids import HASH_ONLY_SUFFIX
from totemd.ipc.native.reserved_groups import FILES, LOCKS, SURVEY
from totemd.measures import ConnectionUsage, LockUser, SlowOperations
from totemd.record import replace
from totemd.wire.epochs import REQUESTED_MAX
from totemd.wire.replicas import ReplicaSet
from totemd.wire.witness import StoreReport, StoreView

AGAIN_S: Final = 0.5
"""The interval between attempts to connect to the daemon."""

BUFFER_SHARE: Final = 16
"""No buffer takes more than one in so many bytes of the host's memory."""
BUFFER_BYTES_MIN: Final = 8 * 1024 * 1024

JOIN_WAIT_S: Final = 2.0

MIGRATE_EVERY_S: Final = 2.0
"""How often a store with a database of the previous format asks whether the cluster version is committed."""

MIGRATE_AGAIN_S: Final = 60.0

FLOOR_KEY: Final = "totem.files_above"
CIPHER_KEY: Final = "totem.crypto_cipher"
SECAUTH_KEY: Final = "totem.secauth"

REPLICAS_REPORT_S: Final = 0.05
"""How long after an event the store checks whether the daemon must be told about the replicas."""

Follower = Callable[[Stored], None]
Ready = Callable[[FileError | None], None]


class FileStore:
    """This node's replica of the shared files, together with its disk storage and its connection to totemd.

    It runs in one trio nursery and is not thread-safe.
    """

    def __init__(self, disk: Disk, socket: str | None, log: Callable[[str, str], None], *, founds: bool) -> None:
        self.readiness = Readiness()
        """The epoll loop that runs callbacks when a socket is ready or a disk write has finished."""
        self.disk = disk
        self.state: State = disk.loaded.state
        self.view: Final = disk.view
        """The committed part of `state`. Clients may see nothing else."""
        self.buffer_bytes: Final = max(BUFFER_BYTES_MIN, memory_bytes() // BUFFER_SHARE)
        """The most that one of the large buffers may hold on this host."""
        self.view.queued_bytes_max = min(self.view.queued_bytes_max, self.buffer_bytes)
        self.subtrees = Subtrees(self.buffer_bytes)
        self.freshness: Final = Freshness()
        self.audit = Audit(self._send_note, socket)
        self.copies = Copies()
        self.sealed = False
        """Whether the ring is encrypted, not just authenticated. Writes to the root-only directory /private require
        this.
        """
        self.followers: list[Follower] = []
        """The callbacks that are called with each change applied to this node's replica."""
        self.commit_followers: list[Follower] = []
        """The callbacks that are called with each change when `view` begins to show it."""
        self.refused = 0
        """The number of malformed messages received from other replicas."""
        self.nodes: dict[int, str] = {}
        """A display name for every node that the daemon knows, by node id. A node without a name appears as "node
        N".
        """
        # Status output prefers these to the possibly outdated names in the replicated list of replicas.
        self.listed_names: dict[int, str] = {}
        """The names from corosync.conf's nodelist, by node id. Unlike `nodes`, this omits nodes that have no name."""
        self.nodeid = 0
        self._clock: Callable[[], float] = trio.current_time
        self.socket = socket
        self.log = log
        self._initializes = founds
        self._marks_file = MarksFile(disk.path)
        self._outbox: deque[Send] = deque()
        self._daemon: Daemon | None = None
        """The connection to the totemd daemon; None while disconnected, and until the process group is joined."""
        self._asked_daemon: Daemon | None = None
        """The same connection, for requests about the witness, which begin before the join."""
        self._may_migrate = trio.Event()
        self._nodes_changed = trio.Event()
        self._reported_replicas: ReplicaSet | None = None
        self._replicas_changed = trio.Event()
        self._replicas_check_at = inf
        self._wakes_at = inf
        """When `_run_timers` will next be called."""
        self._is_busy = False
        """Whether the replica has handled an event since the alarm was set."""
        self._waiting: dict[int, Callable[[int, Outcome], None]] = {}
        """The callbacks that await the results of submitted operations, by ticket."""
        self._waiting_reads: dict[int, tuple[int, Ready]] = {}
        """The connection and the callback of each waiting read, by number."""
        self._has_tried_to_join = trio.Event()
        self.replica: Replica | None = None
        """The replication state machine; None until the daemon has reported this node's id."""
        # Renewing locks locally requires a quorum lease, which nodes with a majority of the votes must keep granting.
        self.presence: Presence | None = None
        """Polls totemd to learn whether this node may renew cluster locks without asking the other nodes.

        None if totemd is disconnected.
        """
        self._survey: Survey | None = None
        """Collects health reports from the file replicas on all nodes; None while totemd is disconnected."""
        self.mounts = Mounts()
        self.connection_usage: Callable[[], ConnectionUsage | None] = lambda: None
        self.flood: Callable[[], Flood | None] = lambda: None
        self.lock_users: Callable[[], tuple[LockUser, ...]] = lambda: ()
        self._rewrites = Rewrites()
        self._writes = SlowOperations()

    # Clients

    async def wait_until_readable(self) -> None:
        """After a start, wait until reads can wait for a round. The changes that are hidden may have returned."""
        if not self.view.is_current:
            with trio.move_on_after(JOIN_WAIT_S):
                await self._has_tried_to_join.wait()

    def survey(self, *, routine: bool = False) -> dict[str, object]:
        """Ask all nodes for the health of their file replicas and disks, and return the reports received so far.

        The request is skipped if any node has made the same request very recently.
        """
        now = self._clock()
        rewritten = [asdict(each) for each in self._rewrites.heaviest(self.view.tree, now)]
        if self._survey is None:
            return {"undelivered_s": None, "stores": [], "rewritten": rewritten}
        self._survey.start(now, routine=routine)
        return {**self._survey.results(now), "rewritten": rewritten}

    def _own_report(self) -> Report:
        report, now = self.disk.report(behind=self.replica is not None and self.replica.behind), self._clock()
        slow_us, mounts = round(self._writes.slow_s(now) * 1e6), self.mounts.current(now)
        return replace(
            report,
            slow_writes_us=slow_us,
            mounts=mounts,
            connections=self.connection_usage(),
            flood=self.flood(),
            lock_users=self.lock_users(),
        )

    async def do(
        self,
        operation: Operation,
        timeout_s: float,
        numbered: Callable[[int], None] | None = None,
        writer: Writer = ANYONE,
    ) -> tuple[int, Outcome]:
        """Replicate a file or lock operation, wait until it is committed, and return its sequence number and result.

        Raise FileError if it is rejected, or if its result is still unknown after `timeout_s`.
        """
        is_answered, found = trio.Event(), list[tuple[int, Outcome]]()

        def answer(number: int, outcome: Outcome) -> None:
            found.append((number, outcome))
            is_answered.set()

        ticket = self.begin(operation, timeout_s, answer, numbered, writer)
        try:
            await is_answered.wait()
        finally:
            self._waiting.pop(ticket, None)
        self.check(*found[0])
        return found[0]

    def begin(
        self,
        operation: Operation,
        timeout_s: float,
        answer: Callable[[int, Outcome], None],
        numbered: Callable[[int], None] | None = None,
        writer: Writer = ANYONE,
    ) -> int:
        """Submit a file or lock operation for replication without waiting, and return its ticket.

        `answer` later receives its sequence number and result. Raise FileError if the operation cannot be submitted.
        `numbered` receives the sequence number before the operation leaves this process.
        """
        if self.replica is None:
            raise FileError("no_quorum", REASONS["apart"])
        # The steps of a change were already validated in `arguments`.
        now = self._clock()
        ticket = self.replica.submit(operation, now, timeout_s, writer, numbered, is_good=isinstance(operation, Change))
        self._waiting[ticket] = answer
        if not self._writes.timed and not self.replica.reason:
            self._writes.begin(ticket, now)
        self._schedule()
        return ticket

    def delay_read(self, session: int, scope: Scope, timeout_s: float | None, ready: Ready) -> bool:
        """Return False if a read can be answered from `view` now. Otherwise call `ready` later, with its error if any.

        With `timeout_s` the read is consistent, and may raise FileError.
        """
        replica = self.replica
        if replica is None and timeout_s is not None:
            raise FileError("no_quorum", REASONS["apart"])
        number = 0 if replica is None else replica.read(scope, self._clock(), timeout_s)
        if number:
            self._waiting_reads[number] = session, ready
            self._schedule()
        return number != 0

    def forget_reads(self, session: int) -> None:
        """Drop the waiting reads of a connection that has ended."""
        for number in [number for number, (owner, _) in self._waiting_reads.items() if owner == session]:
            assert self.replica is not None
            del self._waiting_reads[number]
            self.replica.reads.cancel(number)

    def forget_writes(self, session: int) -> None:
        """Drop the unsent changes of a connection that has ended."""
        if self.replica is not None and self.replica.pending.has_unsent:
            self.replica.pending.abandon(session)
            self._send_waiting()

    def check(self, number: int, outcome: Outcome) -> None:
        """Raise FileError if the file or lock operation `number` was rejected, or if its result is still unknown."""
        if outcome.code == "open":
            raise OutcomeUnknown(outcome.text, self.name_of(number))
        if outcome.code:
            raise FileError(outcome.code, outcome.text or f"the change was rejected ({outcome.code})")

    def name_of(self, number: int) -> str:
        """Return the cluster-wide id of the local file operation with sequence number `number`.

        Users pass this id to `totemctl files outcome` to learn whether the operation took effect.
        """
        assert self.replica is not None
        return f"{self.replica.identity.life.hex()}-{number}"

    @property
    def notes(self) -> Notes:
        """The cluster log and the key-value pairs that each node publishes as its status.

        Raises FileError if this process has not yet connected to the daemon.
        """
        if self.replica is None:
            raise FileError("no_quorum", REASONS["apart"])
        return self.replica.notes

    async def note_in_history(self, kind: str, text: str) -> None:
        """Add an event to this node's history of cluster events. Raise FileError if the daemon is unreachable."""
        await self._send_note(requests.history_note(kind, text))

    async def _send_note(self, note: Request[None]) -> None:
        if self._daemon is None:
            raise FileError("no_quorum", REASONS["apart"])
        try:
            await self._daemon.ask(note)
        except TotemdClientError as error:
            raise FileError("no_quorum", f"cannot record the event in the cluster history: {error}") from None

    # The replica

    def _emit(self, effect: Effect) -> None:
        if isinstance(effect, Send):
            if self._outbox or not self._post(effect.data):
                self._outbox.append(effect)
        elif isinstance(effect, SendUnicast):
            if self._outbox or not self._post(effect.data, effect.member[0]):
                self._emit(Send(effect.data, effect.round))
        elif isinstance(effect, Announce):
            self.disk.announce(effect.causes)
        elif isinstance(effect, (Store, Promise)):
            self.disk.put(effect)
            if isinstance(effect, Store):
                self._notify(self.followers, effect.changes)
        elif isinstance(effect, Committed):
            self.disk.committed(effect.changes)
            if self.replica is not None and effect.changes.version == self.replica.committed:
                self.disk.save_commit_point()
            self._notify(self.commit_followers, effect.changes)
            self._rewrites.committed(effect.changes, self._clock())
        elif isinstance(effect, ReadReady):
            self._waiting_reads.pop(effect.number)[1](FileError(effect.code, effect.text) if effect.code else None)
        elif isinstance(effect, Answer):
            if effect.number == self._writes.timed:
                self._writes.end(self._clock())
            answer = self._waiting.pop(effect.number, None)
            if answer is not None:
                answer(effect.sent_as, effect.outcome)
        elif isinstance(effect, SaveConflictCopies):
            text = self.disk.conflict_copies.add(effect.files)
            self.log("warning", text)
            self.notes.say("warning", text)
        elif isinstance(effect, ShareCountdowns) and self._daemon is not None:
            self._daemon.share(effect.data)
        elif isinstance(effect, StoreReport) and self._asked_daemon is not None:
            self._asked_daemon.tell(requests.witness_report(effect))
        elif isinstance(effect, LogMessage):
            self.log(effect.severity, effect.text)

    def _post(self, data: bytes, only: int = 0) -> bool:
        return self._daemon is not None and self._daemon.post(data, only, more=has_more_fragments(data))

    def _notify(self, followers: list[Follower], changes: Stored) -> None:
        for follower in list(followers):
            try:
                follower(changes)
            except Exception as bug:
                # All stores apply the same changes, so an exception here would crash them all at once.
                text = f"internal error in totemd, some watchers were not notified of a change: {format_traceback(bug)}"
                self.log("error", text)

    def _schedule(self) -> None:
        """Start the disk writes and timers that the file replication state machine has just asked for.

        Call this after each event that the state machine has handled.
        """
        self.disk.begin()
        if self.freshness.behind_since != inf:
            self.freshness.review()
        self._is_busy = True
        if self._replicas_check_at == inf:
            self._replicas_check_at = self._clock() + REPLICAS_REPORT_S
        if self._wakes_at < self._clock() + UNICAST_ACK_S:
            # That is soon enough for any new deadline.
            return
        if self.replica is not None and min(self.replica.next_deadline(), self._replicas_check_at) < self._wakes_at:
            self._set_alarm()

    def _set_alarm(self) -> None:
        now = self._clock()
        self._wakes_at = inf if self.replica is None else min(self.replica.next_deadline(), self._replicas_check_at)
        if self._is_busy:
            # Each change moves the deadlines slightly. Polling while busy saves computing them for each.
            self._wakes_at = min(self._wakes_at, now + UNICAST_ACK_S)
            self._is_busy = False
        self.readiness.set_alarm(self._wakes_at - now, self._run_timers)

    # Tasks

    async def run(self) -> None:
        """Run this node's replica until cancelled, reconnecting to totemd as needed. May raise ExposedRing."""
        # The clock is read ten times per change, and `trio.current_time` would look it up each time.
        self._clock = trio.lowlevel.current_clock().current_time
        async with trio.open_nursery() as nursery:
            await nursery.start(self.readiness.run)
            nursery.start_soon(self.disk.run, self.readiness, self._on_written, self.log)
            nursery.start_soon(self._marks_file.keep_saved, self._marks)
            nursery.start_soon(self.audit.run)
            nursery.start_soon(self._migrate)
            last_logged = ""
            while True:
                try:
                    async with Daemon(self.socket, self.readiness, self._on_event, self._flush_outbox) as daemon:
                        last_logged = ""
                        failure = await self._serve(daemon)
                except TotemdClientError as error:
                    failure = error
                finally:
                    self._daemon = self._asked_daemon = self.presence = self._survey = None
                self._has_tried_to_join.set()
                if self.replica is not None:
                    self.replica.apart(self._clock())
                self.freshness.is_starting = False
                self.freshness.review()
                text = f"no connection to the local totemd daemon: {failure}"
                if text != last_logged:
                    # Log each failure only once, because the daemon may be down for days.
                    self.log("warning", text)
                    last_logged = text
                await trio.sleep(AGAIN_S)

    async def _serve(self, daemon: Daemon) -> TotemdClientError:
        """Join the cpg group `totemd.files` and replicate until the connection to totemd fails. Return that failure."""
        self._outbox.clear()
        self.nodeid = daemon.welcome.nodeid
        await self._load_nodes(daemon)
        assert self.replica is not None
        self._asked_daemon = daemon
        await daemon.ask(requests.cmap_track(WITNESS_KEYS))
        self.replica.ask_about_witness(self._clock())
        # Learn the quorum state before joining, or the other members would have to wait for this one.
        self.replica.set_quorate((await daemon.ask(requests.status())).quorate, self._clock())
        self._survey = Survey((self.nodeid, os.getpid()), self._own_report, daemon.report)
        # Other clients may have filled the record. The hello names the release as well.
        with suppress(Refused):
            await daemon.ask(requests.member_entry_set(VERSION_ENTRY, __version__.encode()))
        await daemon.ask(requests.cpg_join(SURVEY))
        await daemon.ask(requests.presence_watch(TIMEOUT_S[1]))
        await daemon.ask(requests.cpg_join(LOCKS))
        # A write is committed by the other replicas' answers, not by its delivery.
        await daemon.ask(requests.cpg_join(FILES, needs_confirmation=False))
        await daemon.ask(requests.track(), self._on_events)
        # A renamed node changes nothing else. Without this the names are updated with the next quorum event.
        with suppress(Refused):
            await daemon.ask(requests.cmap_track("nodelist."))
            await daemon.ask(requests.cmap_track(CIPHER_KEY))
            await daemon.ask(requests.cmap_track(SECAUTH_KEY))
        self._daemon = daemon
        self._flush_outbox()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.freshness.run, daemon)
            nursery.start_soon(self._follow_nodes, daemon)
            nursery.start_soon(self._await_commit, daemon)
            nursery.start_soon(self._report_replicas, daemon, self.replica)
            self.presence = Presence(Extensions(self.replica.identity.life, self.state, self.replica.leases))
            nursery.start_soon(self.presence.run, daemon, self.socket, self.readiness)
            failure = await daemon.ended()
            nursery.cancel_scope.cancel()
        return failure

    async def _await_commit(self, daemon: Daemon) -> None:
        """Allow the migration once this node can no longer go back to the previous release. No event says so."""
        with suppress(TotemdClientError):
            while not self.disk.has_current_format:
                version = (await daemon.ask(requests.status())).cluster_version
                if version is not None and version.is_committed(FORMAT_SINCE):
                    self._may_migrate.set()
                    return
                await trio.sleep(MIGRATE_EVERY_S)

    async def _migrate(self) -> None:
        """Bring the database to the current format. Writes go to the journal meanwhile."""
        await self._may_migrate.wait()
        last_logged = ""
        while True:
            try:
                await self.disk.ask(Database.migrate)
                break
            except OSError as error:
                if str(error) != last_logged:
                    self.log("warning", f"cannot convert the database to format {FORMAT}, and will try again: {error}")
                    last_logged = str(error)
            await trio.sleep(MIGRATE_AGAIN_S)
        self.log("info", f"converted the database to format {FORMAT}, which releases before {FORMAT_SINCE} refuse")

    async def _follow_nodes(self, daemon: Daemon) -> None:
        """Reload the node list after each quorum or configuration event."""
        # Connection errors are reported by `Daemon.ended`.
        with suppress(TotemdClientError):
            while True:
                await self._nodes_changed.wait()
                self._nodes_changed = trio.Event()
                await self._load_nodes(daemon)

    async def _report_replicas(self, daemon: Daemon, replica: Replica) -> None:
        """Tell the daemon whenever the set of replicas or the state of their stores has changed."""
        with suppress(TotemdClientError):
            while True:
                self._replicas_changed = trio.Event()
                self._reported_replicas = current = replica.replica_set()
                await daemon.ask(requests.replicas_report(current))
                await self._replicas_changed.wait()

    def _check_replicas(self) -> None:
        """Wake `_report_replicas` if a check is due and finds news. Waking a task costs more than the check."""
        if self._replicas_check_at <= self._clock():
            self._replicas_check_at = inf
            if self.replica is not None and self.replica.replica_set() != self._reported_replicas:
                self._replicas_changed.set()

    async def _load_nodes(self, daemon: Daemon) -> None:
        status = await daemon.ask(requests.status())
        # A reload may end knet's encryption. One that only removes `secauth: off` must not stop all stores at once.
        if self._daemon is None or self.sealed:
            check_not_exposed(status)
        nodes = await daemon.ask(requests.nodes())
        floor = 0
        if self.replica is None and status.configuration and status.configuration.cluster_id and not self.state.version:
            # A restored cluster must not issue a low fencing token, not even before its files have arrived.
            found = await daemon.ask(requests.cmap_list(FLOOR_KEY))
            floor = max([min(one.value, REQUESTED_MAX) for one in found if isinstance(one.value, int)], default=0)
        suite = None if status.configuration is None else status.configuration.sealed
        # A hash without a cipher authenticates, but does not encrypt.
        self.sealed = suite is not None and not suite.endswith(HASH_ONLY_SUFFIX)
        self.nodes = {node.nodeid: node.name or f"node {node.nodeid}" for node in nodes}
        self.listed_names = {node.nodeid: node.name for node in nodes if node.name}
        if self.replica is None:
            self.replica = self.freshness.replica = self._create_replica(floor)
        self.replica.wants_private = self.sealed
        # The daemon also reports unlisted nodes that it has seen before. Those have no address.
        listed = [node.nodeid for node in nodes if node.address]
        self.replica.set_without_votes([node.nodeid for node in nodes if node.votes == 0], self._clock())
        self.replica.set_listed(listed, self._clock())
        self._schedule()

    def _create_replica(self, floor: int) -> Replica:
        loaded = self.disk.loaded
        name = self.nodes.get(self.nodeid, f"node {self.nodeid}")
        # A disk that was moved or copied to another node counts as a different replica.
        replica_id = blake2b(loaded.copy + self.nodeid.to_bytes(4, "big"), digest_size=REPLICA_ID_BYTES).digest()
        replica = Replica(
            Identity(os.urandom(INCARNATION_BYTES), replica_id, self.nodeid, name[:NODE_NAME_MAX]),
            loaded.state,
            store=loaded.store,
            promised=max(loaded.promised, floor),
            emit=self._emit,
            randbytes=os.urandom,
            wall_ns=time.time_ns,
            now=self._clock(),
            committed_view=self.view,
        )
        replica.founds = self._initializes
        replica.pending.is_backlogged = lambda: self.disk.is_backlogged
        self.disk.on_relief = self._send_waiting
        # A waiting operation is held twice: decoded and encoded.
        replica.pending.bytes_max = min(PENDING_BYTES_MAX, self.buffer_bytes // 2)
        replica.transfers.buffered_bytes_max = min(replica.transfers.buffered_bytes_max, self.buffer_bytes // 2)
        replica.marks.merge(self._marks_file.saved)
        replica.marks.raise_to(replica_id, self.disk.lost_up_to)
        if self.disk.lost_up_to:
            replica.report_damage(f"the journal of {self.disk.path} has a corrupt record: check the disk")
        elif replica.is_damaged:
            replica.report_damage("this replica has older data than before the restart: was its disk rolled back?")
        return replica

    def _marks(self) -> MarkItems:
        return self._marks_file.saved if self.replica is None else self.replica.marks.items()

    def _on_events(self, events: Iterable[Event]) -> None:
        for event in events:
            self._on_event(event)

    def _on_event(self, event: Event | GroupMessage | Countdowns | SurveyMessage | StoreView) -> None:
        assert self.replica is not None
        now = self._clock()
        if isinstance(event, GroupMessage):
            try:
                if event.is_ordered:
                    self.replica.received(event.member, event.data, now)
                else:
                    self.replica.whispered(event.member, event.data, now)
            except BadPacket as error:
                self.refused += 1
                self.log("debug", f"node {event.member[0]} sent an invalid file replication message: {error}")
        elif isinstance(event, MembersChanged):
            members = [(member.nodeid, member.pid) for member in event.members]
            if event.group == SURVEY:
                assert self._survey is not None
                self._survey.set_members(members)
            elif event.group == FILES:
                self._writes.reset()
                self._nodes_changed.set()
                self.replica.view((self.nodeid, os.getpid()), members, now)
                # The daemon must not let a node depart on the strength of a store that has just left.
                self._replicas_changed.set()
                if self.presence is not None:
                    self.presence.members_changed()
                self._has_tried_to_join.set()
        elif isinstance(event, Countdowns):
            try:
                self.replica.leases.shared(event.data, self.state.locks.all(), now)
            except BadPacket:
                self.refused += 1
        elif isinstance(event, SurveyMessage):
            assert self._survey is not None
            try:
                self._survey.received(event.member, event.data, now)
            except BadPacket:
                self.refused += 1
        elif isinstance(event, Membership):
            if event.kind == "transitional":
                self.replica.handle_transitional(event.left, now)
        elif isinstance(event, QuorumStatus):
            self.replica.set_quorate(event.quorate, now)
            self._nodes_changed.set()
        elif isinstance(event, StoreView):
            self.replica.witness_replied(event, now)
        elif isinstance(event, CmapChanged):
            self.replica.ask_about_witness(now)
            self._nodes_changed.set()
        self._schedule()

    def _flush_outbox(self) -> None:
        """Send the file replication messages that were queued because the socket to totemd could not take them.

        Stop if the socket fills up again. Messages made obsolete by a change of membership or quorum are dropped.
        """
        while self._outbox:
            effect = self._outbox[0]
            if self.replica is not None and self.replica.counts(effect) and not self._post(effect.data):
                return
            # Remove the message only now, so that messages emitted in the meantime cannot overtake it.
            self._outbox.popleft()

    def _run_timers(self) -> None:
        if self.replica is not None and self.replica.next_deadline() <= self._clock():
            self.replica.handle_timer(self._clock())
            self._replicas_check_at = min(self._replicas_check_at, self._clock() + REPLICAS_REPORT_S)
            self.disk.begin()
            if self.freshness.behind_since != inf:
                self.freshness.review()
        self._check_replicas()
        self._set_alarm()

    def _send_waiting(self) -> None:
        assert self.replica is not None
        self.replica.send_waiting(self._clock())
        self._schedule()

    def _on_written(self, batch: Unwritten) -> None:
        assert self.replica is not None
        now = self._clock()
        if batch.promise is not None:
            self.replica.promised(batch.promise.epoch, now)
        if batch.version is not None:
            self.replica.stored(batch.version, now)
        self._schedule()
