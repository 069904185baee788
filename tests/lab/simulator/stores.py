"""The simulation of the replicated file system, and a checker of its guarantees.

Each node runs a simulated totemd-files process (a "store"), which has its own disk and clients. The store receives the
daemon's events with a small delay, and occasionally stalls while the daemon keeps running.
"""

from collections import deque
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from math import inf
from random import Random
from typing import Final

from simulator.checkers.reads import LEASED_PREFIX, ReadChecker
from simulator.host import Host
from simulator.simulation import Daemon, Simulation
from simulator.witness.server import SimulatedWitness
from totemd import __version__
from totemd.errors import BadPacket, ServiceError
from totemd.files.core import VERSION_ENTRY
from totemd.files.core.effects import (
    Answer,
    Committed,
    Effect,
    Promise,
    ReadReady,
    SaveConflictCopies,
    Send,
    SendUnicast,
    ShareCountdowns,
    Store,
)
from totemd.files.core.entry import ROOT, Entry, entry_from
from totemd.files.core.errors import FileError
from totemd.files.core.extensions import AGAIN_S, POLLS, Extensions
from totemd.files.core.extensions import TIMEOUT_S as PRESENCE_S
from totemd.files.core.locks import Locks
from totemd.files.core.operation_bytes import unpack
from totemd.files.core.operations import Acquire, Change, Operation, Release, Renew
from totemd.files.core.pending import Writer
from totemd.files.core.reads.committed import CommittedView, Overlay, Scope
from totemd.files.core.reads.waiting import PLAIN_WAIT_S
from totemd.files.core.replica import Identity, Replica
from totemd.files.core.rights import targets_of
from totemd.files.core.state import State, Stored
from totemd.files.core.steps import CheckLock, MakeDirectory, Put, Remove, Rename, SetRights, Step
from totemd.files.core.tree import SLICE_ENTRIES, bucket_of
from totemd.files.core.witness import PEER_STUCK_S, WITNESS_KEYS, WitnessVote
from totemd.files.core.writes.portions import PORTION_BYTES_MAX, PORTION_BYTES_MIN
from totemd.ids import NodeId
from totemd.ipc.native.access import FILES, LOCKS
from totemd.services.cmap.tracking import CmapChanged
from totemd.services.cpg import CpgDelivered, CpgMembershipChanged, CpgWhispered
from totemd.services.cpg.run import CpgRun
from totemd.services.quorum import MODEL_NOTIFICATION, QuorumNotification
from totemd.totem.api import MembershipKind, RingMembership
from totemd.wire.cpg import MCAST_OVERHEAD
from totemd.wire.epochs import epoch_of
from totemd.wire.witness import StoreReport, StoreView, WitnessRecord

PID: Final = 2_000_000
"""Simulated file stores get pids from this number upwards, so that they do not collide with other simulated clients."""

IPC_LATENCY_S: Final = 0.00005, 0.0005
"""The minimum and maximum simulated latency between a daemon and the file store process on the same host."""

STALL_PROBABILITY: Final = 0.002
"""The probability that a simulated file store process stalls before it handles an event."""

STALL_RANGE_S: Final = 0.01, 2.5
"""The minimum and maximum duration of a simulated file store's random stall."""
RETRY_S: Final = 0.02
RECONNECT_S: Final = 0.5
TIMEOUT_S: Final = 2.0
"""The timeout for a simulated client's file or lock operation."""

WRITABLE_S: Final = 20.0
"""How long a cluster that has settled may take to acknowledge a write."""

LEASE_S: Final = 0.5

# Renewing a lock locally is safe only with correct clocks. Simulations with these actions therefore replicate every
# renewal.
CLOCK_FAULTS: Final = frozenset({"stall", "jump", "drift"})
"""The names of the simulator actions that make a host's clock wrong."""

_DIRECTORIES: Final = ("", "a", "b", "a/c", "b/c")
_LOCKS: Final = "lm"
_NAMES: Final = ("x", "y", "z", "c")
_WRITERS: Final = Writer(1), Writer(2), Writer(3), Writer(4, is_urgent=True)
_SIZES: Final = (*(0, 10, 10, 10, 100, 100, 3000) * 10, 300_000)


class Disk:
    """The simulated on-disk database of one node's shared files. A batch of writes is atomic."""

    def __init__(self, copy: bytes) -> None:
        self.copy = copy
        self.store = b""
        self.promised = 0
        self.version = 0
        self.entries: dict[int, bytes] = {}
        self.items: dict[str, bytes] = {}
        self.overlay: Overlay | None = None
        self.committed = 0
        self.was_rolled_back = False

    def write(self, batch: list[Store | Promise]) -> None:
        """Write a batch of file changes and replication metadata to the simulated database."""
        for effect in batch:
            if isinstance(effect, Promise):
                self.promised, self.store = effect.epoch, effect.store
                continue
            self.version = effect.changes.version
            for ident, entry in effect.changes.expanded().entries.items():
                self.entries.pop(ident, None)
                if entry is not None:
                    self.entries[ident] = entry.encode()
            for name, value in effect.changes.items.items():
                self.items.pop(name, None)
                if value is not None:
                    self.items[name] = value

    def state(self) -> State:
        """Load the state of the shared files from the simulated database, as totemd-files does at startup."""
        buckets: dict[int, list[Entry]] = {}
        for data in self.entries.values():
            entry = entry_from(unpack(data))
            buckets.setdefault(bucket_of(entry.ident), []).append(entry)
        state = State()
        if self.items:
            state.load(self.version, self.items, buckets)
        return state


class FileChecker:
    """An observer of all simulated file stores, which checks the guarantees of the shared files and locks."""

    def __init__(self, sim: Simulation, witness_server: SimulatedWitness | None = None) -> None:
        self._sim = sim
        self._witness_server = witness_server
        self.answers_alone = 0
        """The number of operations that one replica acknowledged alone, relying on the witness's tie-breaking vote."""
        self.stores: dict[NodeId, SimulatedStore] = {}
        """The most recently started file store of each node."""
        self.disks: dict[int, Disk] = {}
        self._applied: dict[int, tuple[bytes, int]] = {}
        """The operations on the shared files that any replica has applied, kept to check that all use the same order.

        Maps each position in that order to (id of the file store process that submitted it, its request number).
        """
        self._answered: dict[tuple[bytes, int], int] = {}
        self._refused: set[tuple[bytes, int]] = set()
        self._held: dict[str, tuple[int, float]] = {}
        """The most recent acquisition of each lock, as {lock name: (fencing token, expiry time)}."""
        self.aside = 0
        """How many files were set aside as conflict copies because their contents differed between replicas."""
        self.caught_up = 0
        """The number of times that an outdated replica has caught up by a state transfer."""
        self.answers = 0
        self.reads = ReadChecker(sim.violated)
        self._replica_sets: dict[int, frozenset[bytes]] = {}
        """The replicas that counted towards the majority at each version."""

    def current_stores(self) -> list[SimulatedStore]:
        """Return the latest simulated totemd-files process (even if killed) of each running daemon, by node id."""
        return [store for _, store in sorted(self.stores.items()) if store.life.alive]

    def disk(self, host: Host) -> Disk:
        """Return the simulated database of shared files on `host`, creating it on first use."""
        return self.disks.setdefault(host.nodeid, Disk(host.nodeid.to_bytes(16, "big")))

    def applied(self, version: int, life: bytes, number: int) -> None:
        """Record that a replica has applied an operation, and check that all replicas apply operations in one order.

        `version` is the resulting file system version. The operation is identified by the submitting process's id
        (`life`) and a sequence number (`number`).
        """
        if self._applied.setdefault(version, (life, number)) != (life, number):
            self._sim.violated(
                "one order of files",
                "FIL-1",
                f"replicas disagree on which operation produced file system version {version}",
            )

    def answered(self, store: SimulatedStore, number: int, version: int, code: str) -> None:
        """Record a file replica's reply to a client, and check that an acknowledged write is replicated and on disk.

        `number` identifies the operation. `version` is the resulting file system version, or 0 if there is none. `code`
        is the error code of a failed operation.
        """
        # If the operation got a `version`, all synchronized replicas must have applied it, and a majority must have it
        # on disk.
        self.answers += 1
        name = store.identity.life, number
        if code in ("busy", "no_quorum") and not version:
            self._refused.add(name)
        elif version:
            self._answered[name] = version
            late = [other.nodeid for other in store.companions() if other.replica.state.version < version]
            if late:
                text = (
                    f"node {store.nodeid} acknowledged file system version {version} too early, "
                    f"before nodes {late} had applied it"
                )
                self._sim.violated("files are the same everywhere", "FIL-2", text)
            self.check_witness(store)
            durable = self._disks_with(store, version)
            self.answers_alone += durable == 1 and len(store.replica.state.copies) == 2
            if not durable:
                text = (
                    f"node {store.nodeid} acknowledged file system version {version} too early, "
                    "before a majority of the replicas had it on disk"
                )
                self._sim.violated("what was answered stays", "FIL-3", text)

    def reached(self, state: State, before: int) -> None:
        """Record a state that a replica has reached from the version `before`."""
        self._replica_sets.setdefault(state.version, frozenset(state.copies))
        self.reads.applied(state, before)

    def shows(self, store: SimulatedStore) -> None:
        """Check that what a store shows to its clients now is committed."""
        view = store.replica.reads.view
        if view.version > self.reads.newest and not self._disks_with(store, view.version):
            self.reads.not_committed(f"node {store.nodeid} shows version {view.version} before a majority has it")
        self.reads.shows(store.nodeid, view)

    def _disks_with(self, store: SimulatedStore, version: int) -> int:
        """Return how many replicas have `version` on disk, or 0 if they are too few to commit it."""
        # The store that announced the commit may not have applied the latest change of the replicas.
        for copies in (store.replica.state.copies, self._replica_sets.get(version, ())):
            nodes = [nodeid for nodeid, disk in self.disks.items() if disk.copy in copies and disk.version >= version]
            is_alone = len(copies) == 2 and len(nodes) == 1 and self._may_write_alone(self.stores[nodes[0]])
            if is_alone or 2 * len(nodes) > len(copies):
                return len(nodes)
        return 0

    def _witness_record(self, store: SimulatedStore) -> WitnessRecord | None:
        server, settings = self._witness_server, store.life.node.configuration.quorum.witness
        return None if server is None or settings is None else server.records.get(settings.ident)

    def _may_write_alone(self, store: SimulatedStore) -> bool:
        """Return whether the replica in `store` may acknowledge writes without the other node of a two-node cluster.

        It may if its node has the witness's tie-breaking vote, because the other node then cannot continue alone.
        """
        # A write that was committed with the vote may be acknowledged after the store has stopped using the vote.
        record = self._witness_record(store)
        reserved = record is not None and record.files_alone and record.holder == store.life.host.identity.public_key
        return reserved or store.replica.witness.view.has_vote

    def check_witness(self, store: SimulatedStore) -> None:
        """Check that each node that could continue alone has all acknowledged file writes on its disk.

        A node could do so if it is eligible for the vote of the witness, the tie-breaker of a two-node cluster.
        """
        record, settings = self._witness_record(store), store.life.node.configuration.quorum.witness
        if record is None or not record.store:
            return
        configured = [one.life.node.configuration.quorum.witness for one in self.stores.values()]
        if any(one != settings for one in configured):
            # The witness is being removed, and its record may be obsolete.
            return
        newest = max(self._answered.values(), default=0)
        eligible = (record.holder,) if record.holder and record.files_alone else record.nodes
        for nodeid, disk in self.disks.items():
            is_replica = disk.copy in store.replica.state.copies
            # A disk that was rolled back below the floor cannot continue ([FIL-23]).
            is_behind = (record.floor if disk.was_rolled_back else 0) <= disk.version < newest
            if is_replica and self._sim.hosts[nodeid].identity.public_key in eligible and is_behind:
                text = (
                    f"an acknowledged write could be lost: the witness would let node {nodeid} continue alone, "
                    f"but that node's disk lacks the write (file system version {newest})"
                )
                self._sim.violated("what was answered stays", "FIL-22", text)

    def expect_write(self, nodeid: NodeId, seconds: float) -> None:
        """Submit a write on node `nodeid`, and require that it is acknowledged within `seconds`."""
        store = self.stores.get(nodeid)
        if store is None or not store.alive:
            return
        versions: list[int] = []
        store.change(Change((Put("/timed", b""),)), versions.append, seconds)

        def check() -> None:
            if not any(versions):
                text = f"node {nodeid} did not acknowledge a write within {seconds:g} s"
                self._sim.violated("the survivor takes writes", "FIL-22", text)

        self._sim.at(self._sim.now + seconds, check)

    def check_writable(self, settled: Callable[[], bool]) -> None:
        """Check that a quorate cluster accepts a write, if it has a majority of the replicas."""
        sim, stores = self._sim, [store for store in self.current_stores() if store.alive]
        if not stores or not all(store.life.node.has_quorum for store in stores):
            return
        store = max(stores, key=lambda each: each.replica.state.version)
        replicas = {one.nodeid for one in store.replica.state.copies.values()}
        if sim.schedule.founders:
            # An administrator's commands must not leave the files waiting for a node that is no longer listed. The
            # actions `unlist` and `list` skip the steps that ensure this.
            replicas &= store.life.node.configuration.votes.keys()
        if replicas and 2 * len(replicas & {each.nodeid for each in stores}) <= len(replicas):
            return
        # An interrupted creation does not count, and a new one takes all nodes.
        if not store.replica.state.version and len(stores) < len(replicas):
            return
        versions: list[int] = []
        end = sim.now + WRITABLE_S
        while store.replica.store and not any(versions):
            if sim.now >= end:
                text = f"the cluster is quorate, but node {store.nodeid} accepts no write: {store.replica.reason}"
                sim.violated("the files are writable", "FIL-5", text)
                return
            store.change(Change((Put("/writable", b""),)), versions.append)
            sim.run_until(sim.now + TIMEOUT_S, lambda: any(versions))
        sim.run_until(sim.now + WRITABLE_S, settled)

    def give_up_all_but(self, survivors: Collection[NodeId]) -> None:
        """Accept the loss of the operations that no disk of the `survivors` has."""
        state = max((self.disks[nodeid] for nodeid in survivors), key=lambda disk: disk.version).state()

        def counts(version: int) -> bool:
            return state.common_with(version) == version

        self._answered = {name: version for name, version in self._answered.items() if counts(version)}
        self.reads.give_up(counts)

    def holds(self, name: str, token: int, until: float) -> None:
        """Record that a client holds lock `name` up to the time `until`, and check that the lock is exclusive.

        `token` is the client's fencing token.
        """
        # It is a violation if a newer token has already been used, or if the client with an older token still believes
        # that it holds the lock.
        if until <= self._sim.now:
            return
        last, last_until = self._held.get(name, (0, 0.0))
        if token < last or (token > last and self._sim.now < last_until):
            text = (
                f"the fencing token of lock {name} went backwards, from {last} to {token}"
                if token < last
                else f"lock {name} has two holders: it was granted with fencing token {token} "
                f"while the lease with token {last} still had {last_until - self._sim.now:.3f} s to run"
            )
            self._sim.violated("a lock is one's at a time", "FIL-12", text)
        self._held[name] = token, max(until, last_until) if token == last else until

    def lock_released(self, name: str, token: int) -> None:
        """Record that a client has stopped using a lock."""
        if self._held.get(name, (0, 0.0))[0] == token:
            self._held[name] = token, 0.0

    def put_aside(self, effect: SaveConflictCopies) -> None:
        """Count the backups that a diverged replica makes of its files before it adopts the majority's data."""
        self.aside += len(effect.files)

    def check(self) -> None:
        """Check at the end of a simulation that the replicas agree, and contain all acknowledged operations and no
        rejected ones."""
        stores = [store for store in self.current_stores() if store.replica.reason == ""]
        if not stores:
            return
        digests = {store.replica.state.digest() for store in stores}
        if len(digests) > 1:
            self._sim.violated("files are the same everywhere", "FIL-2", "the replicas differ at the end of the run")
        state = stores[0].replica.state

        def counts(version: int) -> bool:
            return state.common_with(version) == version

        lost = [name for name, version in self._answered.items() if not counts(version)]
        if lost:
            self._sim.violated(
                "what was answered stays",
                "FIL-3",
                f"{len(lost)} acknowledged operations were lost, for example {lost[0]}",
            )
        self.reads.check(counts)
        done = {name for version, name in self._applied.items() if counts(version)}
        if done & self._refused:
            self._sim.violated(
                "what was refused is not done",
                "FIL-4",
                f"the rejected operation {min(done & self._refused)} was applied",
            )
        self._check_notes(stores)

    def _check_notes(self, stores: list[SimulatedStore]) -> None:
        if len({store.replica.notes.log for store in stores}) > 1:
            self._sim.violated("notes are everywhere", "FIL-17", "the nodes' cluster logs differ at the end of the run")
        for store in stores:
            own = store.replica.notes.values().get(store.nodeid, {})
            others = [other.nodeid for other in stores if other.replica.notes.values().get(store.nodeid, {}) != own]
            if others:
                text = f"at the end of the run, nodes {others} have an outdated copy of node {store.nodeid}'s status"
                self._sim.violated("notes are everywhere", "FIL-16", text)


class _LocksEndpoint:
    """Forwards the events of the CPG group `totemd.locks` to a simulated totemd-files process."""

    def __init__(self, store: SimulatedStore) -> None:
        self.push = store.push
        self.push_run = store.push_run


_DISCONNECTED: Final = object()
"""The marker event that tells a simulated store that the daemon has closed its connection."""


class SimulatedStore:
    """A simulated totemd-files process, which holds one node's replica of the shared files and locks.

    `restarts` is how often this process has been restarted while the node's daemon kept running.
    """

    def __init__(self, life: Daemon, witness: FileChecker, restarts: int = 0) -> None:
        self.restarts = restarts
        # Only these runs get the traffic that stepping out needs, which would change the course of all other seeds.
        self._follows_pauses = any(one.verb == "stepout" for one in life.sim.schedule.actions)
        self._is_killed = False
        self._is_connected = False
        self._locks_endpoint = _LocksEndpoint(self)
        self.presence: SimulatedPresence | None = None
        number = life.number + (restarts << 20)
        self.life = life
        self._sim = life.sim
        self._file_checker = witness
        self.nodeid = life.nodeid
        self._me = (life.nodeid, PID + number)
        self._random = Random(f"{life.sim.schedule.seed} store {number}")
        self._disk = self._file_checker.disk(life.host)
        self.identity = Identity(number.to_bytes(8, "big"), self._disk.copy, life.nodeid, f"n{life.nodeid}")
        self._inbox: deque[tuple[float, object]] = deque()
        self._stalled_until = 0.0
        self._outbox: deque[Send] = deque()
        self._unwritten: list[Store | Promise] = []
        self._writing: list[Store | Promise] = []
        self._retrying = False
        self._locks: dict[str, int] = {}
        """The fencing tokens of the locks that this node's clients hold, by lock name."""
        self._known_tokens: set[int] = set()
        """The fencing tokens already issued to this store's clients, kept so that each acquisition is handled once."""
        state = self._disk.state()
        # The simulated trees are tiny. Replicas must agree however each one slices its work.
        self._manners = Random(f"{life.sim.schedule.seed} slices {number}")
        state.tree.slice_entries = self._manners.choice((1, 2, SLICE_ENTRIES))
        view = CommittedView(state, self._disk.overlay)
        view.restore(self._disk.committed)
        self._writing_overlay: Overlay | None = None
        self.replica = Replica(
            self.identity,
            state,
            store=self._disk.store,
            promised=self._disk.promised,
            emit=self._emit,
            randbytes=self._random.randbytes,
            wall_ns=lambda: life.sim.wall_ns,
            now=life.sim.now,
            committed_view=view,
        )
        self.replica.pending.is_backlogged = lambda: life.host.full_until > life.sim.now
        self.replica.pending.pace.portion_bytes = self._manners.choice((PORTION_BYTES_MIN, PORTION_BYTES_MAX))
        self.readers = SimulatedReaders(self, witness, Random(f"{life.sim.schedule.seed} readers {number}"))
        self._votes: Mapping[NodeId, int] = {}
        if life.sim.schedule.founders:
            self._follow_nodes()
        else:
            self.replica.set_listed(range(1, len(life.sim.hosts) + 1), life.sim.now)
        self._pending: dict[int, tuple[float, Operation]] = {}
        """The clients' file and lock operations that await a result, as request id -> (submission time, operation)."""
        self._granted: dict[int, Callable[[int], None]] = {}
        """The callbacks to run when pending lock requests succeed, by request id. Each receives the fencing token."""
        self._written_callbacks: dict[int, Callable[[int], None]] = {}
        self._timer_at = inf
        self._file_checker.stores[life.nodeid] = self
        self._file_checker.shows(self)

    @property
    def alive(self) -> bool:
        """Whether this simulated totemd-files process is running. It cannot outlive the node's totemd."""
        return self.life.alive and not self._is_killed

    def start(self) -> None:
        """Connect this simulated totemd-files process to its daemon, and join the cpg groups for files and locks."""
        node = self.life.node
        self._is_connected = True
        self._outbox.clear()
        if self._sim.schedule.has_witness:
            node.cmap.track(self, WITNESS_KEYS, prefix=True)
            self.replica.ask_about_witness(self._sim.now)
        if self._sim.schedule.founders:
            node.cmap.track(self, "nodelist.", prefix=True)
        node.subscribe_membership(self)
        node.quorum.track_start(self, MODEL_NOTIFICATION, current=True, changes=True)
        if self._follows_pauses and (entries := node.api.entries):
            self.life.call(lambda: entries.put(self, VERSION_ENTRY, __version__.encode(), lambda: None))
        self.life.call(lambda: node.presence.watch(self._me[1], PRESENCE_S[1], self._evicted))
        self._join(LOCKS)

    def _join(self, group: bytes) -> None:
        life = self.life
        if not self.alive or not self._is_connected:
            return
        try:
            endpoint = self if group == FILES else self._locks_endpoint
            life.call(lambda: life.node.cpg.join(endpoint, group, self._me[1], needs_confirmation=group != FILES))
        except ServiceError:
            self._sim.at(self._sim.now + RETRY_S, self._join, group)
            return
        if group == LOCKS:
            self._join(FILES)
        else:
            self.presence = SimulatedPresence(self._sim, self)
            self.presence.review()

    def _disconnect(self) -> None:
        node = self.life.node
        if self._is_connected:
            self._is_connected = False
            node.presence.unwatch(self._me[1])
            node.cpg.disconnect(self._locks_endpoint)
            node.cpg.disconnect(self)
            node.unsubscribe_membership(self)
            node.quorum.track_stop(self)
            node.cmap.disconnect(self)
            if self._follows_pauses and node.api.entries:
                node.api.entries.forget(self)

    def _evicted(self) -> None:
        self._disconnect()
        self.push(_DISCONNECTED)

    def kill(self) -> None:
        """Kill this simulated totemd-files process. The node's daemon keeps running."""
        self.life.call(self._disconnect)
        self.ended(survives=self._random.random() < 0.5)
        self._is_killed = True

    def freeze(self, seconds: float) -> None:
        """Stall this simulated totemd-files process for `seconds`."""
        self._stalled_until = max(self._stalled_until, self._sim.now + seconds)

    @property
    def is_frozen(self) -> bool:
        """Whether this process is stalled."""
        return self._stalled_until > self._sim.now

    def when_running(self, time: float, action: Callable[[], None]) -> None:
        """Run `action` at `time`, or later if this simulated process is stalled then. Skip it if the process dies."""

        def run() -> None:
            if self._stalled_until > self._sim.now:
                self._sim.at(self._stalled_until, run)
            elif self.alive:
                action()
                self._set_timer()

        self._sim.at(time, run)

    def confirm(
        self, timeout_s: float, answered: Callable[[tuple[int, tuple[int, ...]], Mapping[NodeId, float]], None]
    ) -> None:
        """Send a heartbeat from this simulated totemd-files process to its daemon, and pass the reply to `answered`."""
        life, sim = self.life, self._sim

        def handle() -> None:
            life.node.set_time(life.node.now)
            answer = life.node.presence.confirm(self._me[1], timeout_s)
            paused = life.node.presence.paused() if self._follows_pauses else {}
            self.when_running(sim.now + self._random.uniform(*IPC_LATENCY_S), lambda: answered(answer, paused))

        def arrive() -> None:
            if life.host.busy_until > sim.now:
                sim.at(life.host.free_at(sim.now), arrive)
            elif self.alive:
                life.call(handle)

        sim.at(sim.now + self._random.uniform(*IPC_LATENCY_S), arrive)

    # Events from the daemon

    def push_run(self, run: CpgRun) -> None:
        """Queue a batch of cpg messages from the daemon for this simulated totemd-files process to handle."""
        for head, body in zip(run.heads, run.bodies, strict=True):
            self.push(CpgDelivered(head.group, run.nodeid, head.pid, body[MCAST_OVERHEAD:]))

    def push(self, event: object) -> None:
        """Queue an event from the daemon, which this file store handles after a small delay."""
        heard = CpgDelivered | CpgWhispered | CpgMembershipChanged | QuorumNotification | RingMembership
        if isinstance(event, heard | CmapChanged | StoreView) or event is _DISCONNECTED:
            at = self._sim.now + self._random.uniform(*IPC_LATENCY_S)
            if self._inbox:
                at = max(at, self._inbox[-1][0])
            self._inbox.append((at, event))
            self._sim.at(at, self._read_inbox)

    def _read_inbox(self) -> None:
        sim = self._sim
        if not self.alive:
            return
        if self._stalled_until > sim.now:
            sim.at(self._stalled_until, self._read_inbox)
            return
        if self._random.random() < STALL_PROBABILITY and not sim.is_calm and not sim.schedule.locks:
            stall_s = self._random.uniform(*STALL_RANGE_S)
            if any(action.verb == "survivor" for action in sim.schedule.actions):
                # Such a run has one fault at a time. A longer stall would give the other node the witness's vote.
                stall_s = min(stall_s, PEER_STUCK_S / 4)
            self._stalled_until = sim.now + stall_s
            sim.at(self._stalled_until, self._read_inbox)
            return
        while self._inbox and self._inbox[0][0] <= sim.now:
            if not self._survives(self._handle, self._inbox.popleft()[1]):
                return
        self._set_timer()

    def _survives(self, handle: Callable[..., None], *arguments: object) -> bool:
        """Call `handle`. If an invariant of the replica fails, report that, end this store, and return False."""
        try:
            handle(*arguments)
        except AssertionError as error:
            self._sim.report_exception(self.nodeid, error)
            self.kill()
        return not self._is_killed

    def _handle(self, event: object) -> None:
        now = self._sim.now
        if self._sim.schedule.founders and isinstance(event, CmapChanged | QuorumNotification):
            self._follow_nodes()
        if event is _DISCONNECTED:
            self.presence = None
            self.replica.apart(now)
            self.when_running(now + RECONNECT_S, self.start)
        elif isinstance(event, CpgDelivered) and event.group == LOCKS:
            self.replica.leases.shared(event.data, self.replica.state.locks.all(), now)
        elif isinstance(event, CpgMembershipChanged) and event.group == LOCKS:
            return
        elif isinstance(event, CpgDelivered):
            was_behind = self.replica.behind
            try:
                self.replica.received((event.nodeid, event.pid), event.data, now)
                self._file_checker.caught_up += was_behind and self.replica.reason == "" and not self.replica.behind
            except BadPacket as error:
                self._sim.violated(
                    "copies understand each other",
                    "FIL-5",
                    f"node {self.nodeid} cannot decode a replica's message: {error}",
                )
        elif isinstance(event, CpgWhispered):
            self.replica.whispered((event.nodeid, event.pid), event.data, now)
        elif isinstance(event, CpgMembershipChanged):
            self.replica.view(self._me, [(member.nodeid, member.pid) for member in event.members], now)
            if self._follows_pauses and self.presence is not None:
                self.presence.members_changed()
        elif isinstance(event, CmapChanged):
            self.replica.ask_about_witness(now)
        elif isinstance(event, StoreView):
            self.replica.witness_replied(event, now)
            self.replica.set_without_votes(self._sim.hosts.keys() - self.life.node.configuration.voter_keys.keys(), now)
        elif isinstance(event, QuorumNotification):
            self.replica.set_quorate(event.quorate, now)
        elif isinstance(event, RingMembership) and event.kind is MembershipKind.TRANSITIONAL:
            self.replica.handle_transitional(event.left, now)

    def _follow_nodes(self) -> None:
        votes, now = self.life.node.configuration.votes, self._sim.now
        if votes != self._votes:
            self._votes = votes
            self.replica.set_without_votes([nodeid for nodeid in votes if not votes[nodeid]], now)
            self.replica.set_listed(votes, now)

    # The replica's effects

    def _emit(self, effect: Effect) -> None:
        if isinstance(effect, Send):
            self._outbox.append(effect)
            if len(self._outbox) == 1 and not self._retrying:
                self._retrying = True
                self._sim.at(self._sim.now + self._random.uniform(*IPC_LATENCY_S), self._flush)
        elif isinstance(effect, SendUnicast):
            self._sim.at(self._sim.now + self._random.uniform(*IPC_LATENCY_S), self._send_unicast, effect)
        elif isinstance(effect, ShareCountdowns):
            self._sim.at(self._sim.now + self._random.uniform(*IPC_LATENCY_S), self._share, effect.data)
        elif isinstance(effect, Store | Promise):
            if isinstance(effect, Store):
                self._applied(effect.changes)
            self._unwritten.append(effect)
            if not self._writing:
                self._write()
        elif isinstance(effect, Committed):
            if epoch_of(effect.changes.version) <= self._disk.version:
                self._disk.committed = effect.changes.version
            self.readers.published(effect.changes)
        elif isinstance(effect, ReadReady):
            self.readers.ready(effect)
        elif isinstance(effect, Answer):
            self._answered(effect)
        elif isinstance(effect, SaveConflictCopies):
            self._file_checker.put_aside(effect)
        elif isinstance(effect, StoreReport):
            self._sim.at(self._sim.now, self._report, effect, self.replica.witness)

    def _report(self, report: StoreReport, sender: WitnessVote) -> None:
        """Send this replica's state to the local daemon, which decides from it whether the witness's vote is needed.

        `sender` is the object that produced `report`. The report is dropped if the replica has since lost its
        connection to the daemon.
        """
        life, service = self.life, self.life.node.witness

        def handle() -> None:
            assert service is not None
            life.node.set_time(life.node.now)
            self.push(service.report(report))

        if life.host.busy_until > self._sim.now:
            self._sim.at(life.host.free_at(self._sim.now), self._report, report, sender)
        elif self.alive and self._is_connected and sender is self.replica.witness:
            life.call(handle)
            self._file_checker.check_witness(self)

    def _applied(self, changes: Stored) -> None:
        self.readers.applied()
        for name, value in changes.items.items():
            if name.startswith("outcome/") and value is not None:
                match unpack(value):
                    case [bytes(life), int(number), int(), int(version), str(), int()]:
                        self._file_checker.applied(version, life, number)
        for name in sorted(set(_LOCKS).intersection(Locks.named(changes.items))):
            lock = self.replica.state.locks.get(name)
            if lock is not None and lock.holder.life == self.identity.life and lock.token not in self._known_tokens:
                # A client that has waited does not know when its lease began, so it renews the lock first.
                self._known_tokens.add(lock.token)
                self._sim.at(self._sim.now + self._random.uniform(*IPC_LATENCY_S), self._take_lock, name, lock.token)

    def _take_lock(self, name: str, token: int) -> None:
        if self.alive:
            self._locks[name] = token
            self.submit(Renew(name, token))
            self._set_timer()

    def _send_unicast(self, whisper: SendUnicast) -> None:
        if self.alive and not self._outbox:
            # If the unicast is rejected, a multicast might be too, so drop the message.
            with suppress(ServiceError):
                self.life.call(lambda: self.life.node.cpg.whisper(self, whisper.member[0], whisper.data))

    def _share(self, data: bytes) -> None:
        if self.alive:
            with suppress(ServiceError):
                self.life.call(lambda: self.life.node.cpg.multicast(self._locks_endpoint, data))

    def _flush(self) -> None:
        life = self.life
        if life.host.busy_until > self._sim.now:
            self._sim.at(life.host.free_at(self._sim.now), self._flush)
            return
        self._retrying = False
        while self._outbox and self.alive and self._is_connected:
            if not self.replica.counts(self._outbox[0]):
                self._outbox.popleft()
                continue
            data = self._outbox[0].data
            try:
                life.call(lambda data=data: life.node.cpg.multicast(self, data, safe=False))  # type: ignore[misc]
            except ServiceError:
                self._retrying = True
                self._sim.at(self._sim.now + RETRY_S, self._flush)
                return
            self._outbox.popleft()

    def _write(self) -> None:
        self._writing, self._unwritten = self._unwritten, []
        self._writing_overlay = self.replica.reads.view.overlay_for(self.replica.state.version)
        self._sim.at(self._sim.now + self.life.host.draw_write_latency_s(), self._written)

    def _written(self) -> None:
        sim, host = self._sim, self.life.host
        if not self.alive:
            return
        if host.full_until > sim.now:
            sim.at(host.full_until, self._written)
            return
        batch, self._writing = self._writing, []
        self._disk.write(batch)
        self._disk.overlay = self._writing_overlay
        for effect in batch:
            if isinstance(effect, Promise):
                self.replica.promised(effect.epoch, sim.now)
            elif not self._survives(self.replica.stored, effect.changes.version, sim.now):
                return
        if self._unwritten and not self._writing:
            self._write()
        self._set_timer()

    def ended(self, *, survives: bool) -> None:
        """Complete or discard the pending disk write when this simulated totemd-files process dies.

        `survives` says whether the write reaches the disk.
        """
        # If the process was killed earlier, kill() has already completed or discarded the write.
        if survives and not self._is_killed:
            self._disk.write(self._writing)
            self._disk.overlay = self._writing_overlay or self._disk.overlay

    def _set_timer(self) -> None:
        deadline = self.replica.next_deadline()
        if deadline < self._timer_at:
            self._timer_at = deadline
            self._sim.at(max(deadline, self._sim.now), self._timer)

    def _timer(self) -> None:
        self._timer_at = inf
        if not self.alive:
            return
        if self._stalled_until > self._sim.now:
            self._timer_at = self._stalled_until
            self._sim.at(self._stalled_until, self._timer)
            return
        if self.replica.next_deadline() <= self._sim.now:
            self.replica.handle_timer(self._sim.now)
        self._set_timer()

    # Clients

    def work(self, count: int) -> None:
        """Submit `count` random operations on the shared files and locks at once."""
        if not self.alive:
            return
        for _ in range(count):
            self.submit(self._random_operation(), writer=self._manners.choice(_WRITERS))
        self.readers.work(self._random_path, self._locks)
        notes, random = self.replica.notes, self._random
        if random.random() < 0.1:
            notes.say("info", f"node {self.nodeid} does something")
        if random.random() < 0.3:
            notes.set(random.choice(_NAMES), random.choice((None, random.randbytes(10))))
        self._set_timer()

    def submit(
        self,
        operation: Operation,
        granted: Callable[[int], None] | None = None,
        timeout_s: float = TIMEOUT_S,
        writer: Writer = _WRITERS[0],
    ) -> int:
        """Submit a client's file or lock operation to the replica. Return its number, or 0 if it is rejected.

        If the operation obtains a lock, `granted` is called with the lock's fencing token.
        """
        if isinstance(operation, Release):
            self._file_checker.lock_released(operation.name, operation.token)
        try:
            number = self.replica.submit(operation, self._sim.now, timeout_s, writer)
        except FileError:
            return 0
        self._pending[number] = self._sim.now, operation
        if granted is not None:
            self._granted[number] = granted
        return number

    def force_writable(self) -> None:
        """Declare the absent replicas lost. Raise FileError if that would not help."""
        self.replica.force_writable(self._sim.now)
        self._set_timer()

    def raise_tokens(self) -> None:
        """Continue above all versions that lost replicas can have reached. Raise FileError if writes are blocked."""
        self.replica.continue_above(0, 0, self._sim.now)
        self._set_timer()

    def change(self, change: Change, done: Callable[[int], None], timeout_s: float = TIMEOUT_S) -> None:
        """Submit a simulated client's file transaction.

        The callback `done` gets the new file system version, or 0 if the write was not acknowledged. There is no
        callback if this totemd-files process dies first.
        """

        def arrive() -> None:
            if number := self.submit(change, timeout_s=timeout_s):
                self._written_callbacks[number] = done
            else:
                done(0)

        self.when_running(self._sim.now, arrive)

    def _random_operation(self) -> Operation:
        random = self._random
        if random.random() < 0.15:
            return Acquire(
                random.choice(_LOCKS), random.randint(1, 3), round(1000 * LEASE_S), waits=random.random() < 0.5
            )
        if self._locks and random.random() < 0.5:
            name = min(self._locks)
            if random.random() < 0.5:
                return Renew(name, self._locks[name])
            return Release(name, self._locks.pop(name))
        return Change(tuple(self._random_step() for _ in range(random.choice((1, 1, 1, 2, 3)))))

    def _random_step(self) -> Step:
        random = self._random
        path = self._random_path()
        match random.choice(("put", "put", "put", "directory", "remove", "rename", "rights")):
            case "put":
                return Put(path, random.randbytes(random.choice(_SIZES)))
            case "directory":
                return MakeDirectory(random.choice(_DIRECTORIES[1:]), may_exist=random.random() < 0.5)
            case "remove":
                return Remove(path, whole=random.random() < 0.5)
            case "rename":
                return Rename(path, self._random_path())
            case _:
                return SetRights(path, mode=random.choice((0o600, 0o644)))

    def _random_path(self, random: Random | None = None) -> str:
        """Return a random path in the shared files, usually in an existing directory."""
        random, tree = random or self._random, self.replica.state.tree
        directory = random.choice(_DIRECTORIES)
        if tree.find(directory) is None and random.random() < 0.8:
            directory = ""
        return f"{directory}/{random.choice(_NAMES)}"

    def _answered(self, answer: Answer) -> None:
        since, operation = self._pending.pop(answer.number)
        outcome = answer.outcome
        self._file_checker.answered(self, answer.sent_as, outcome.version, outcome.code)
        if outcome.version:
            self.readers.returned(operation, outcome.version)
        if answer.number in self._written_callbacks:
            self._written_callbacks.pop(answer.number)(0 if outcome.code else outcome.version)
        granted = self._granted.pop(answer.number, None)
        if granted is not None and outcome.token:
            granted(outcome.token)
        if isinstance(operation, Renew) and self._locks.get(operation.name) == operation.token:
            if outcome.token:
                self._file_checker.holds(operation.name, outcome.token, since + LEASE_S)
            elif outcome.version:
                del self._locks[operation.name]

    # Queries for the simulator

    def companions(self) -> list[SimulatedStore]:
        """Return the totemd-files processes that must apply a write before this one reports success to its client."""
        # These are all stores with an up-to-date replica, except those that have been marked as too slow to wait for.
        return [store for store in self._file_checker.current_stores() if self.replica.awaits(store._me)]

    @property
    def settled(self) -> bool:
        """Whether this simulated file store is idle: it has no pending requests, messages, disk writes or lock
        expiries.
        """
        replica = self.replica
        # With a witness, an idle store keeps polling its daemon.
        unread = any(not isinstance(event, StoreView) for _, event in self._inbox)
        idle = not (self._pending or self._outbox or self._writing or self._unwritten or unread or self.readers.waiting)
        if not idle or not self._is_connected or replica.behind or replica.reason in ("comparing", "apart"):
            return False
        if replica.reason == "no_quorum" and self.life.node.ring.core.detector.lease.withheld:
            # Quorum may come when a restarted node stops withholding its vote.
            return False
        return replica.reason != "" or (replica.committed == replica.state.version and not len(replica.state.locks))


class SimulatedReaders:
    """The clients of one simulated store that read files, watch them, and write leased ones."""

    def __init__(self, store: SimulatedStore, checker: FileChecker, random: Random) -> None:
        self._store = store
        self._checker = checker
        self._random = random
        self._applied = store.replica.state.version
        self._published = store.replica.reads.view.version
        self.promised = 0
        """The newest write that has returned with the promise that this store shows it."""
        self._is_stalled = False
        self.waiting: dict[int, tuple[str, int, bool, float]] = {}
        """By number: a read's path, the version that it must not miss, whether it is consistent, and its start."""

    def applied(self) -> None:
        """Record the state that the replica has just reached."""
        self._checker.reached(self._store.replica.state, self._applied)
        self._applied = self._store.replica.state.version

    def published(self, changes: Stored) -> None:
        """Check a change as a watcher gets it, and all that can be read with it."""
        self._checker.reads.published(self._store.nodeid, changes, self._published)
        self._checker.shows(self._store)
        self._published, self._is_stalled = changes.version, False

    def work(self, draw_path: Callable[[Random], str], locks: Mapping[str, int]) -> None:
        """Read some files, and bind one to each of `locks`."""
        self.read(draw_path(self._random), is_consistent=True)
        self.read(draw_path(self._random), is_consistent=False)
        for name, token in sorted(locks.items()):
            put = Put(draw_path(self._random), LEASED_PREFIX + b"%d" % token, lock=name, token=token)
            self._store.submit(Change(self._random.choice(((put,), (CheckLock(name, token), put)))))

    def returned(self, operation: Operation, version: int) -> None:
        """Read a write back on some node, as soon as it has returned on this one."""
        for other in self._store.companions():
            other.readers.promised = max(other.readers.promised, version)
        targets = targets_of(operation.steps[-1]) if isinstance(operation, Change) else ()
        if targets and isinstance(targets[-1], str) and self._random.random() < 0.5:
            other = self._random.choice(self._checker.current_stores() or [self._store])
            read = partial(other.readers.read, targets[-1], is_consistent=self._random.random() < 0.3)
            other.when_running(self._store.life.sim.now, read)

    def read(self, path: str, *, is_consistent: bool) -> None:
        """Begin a read of the entry at `path`."""
        replica, now = self._store.replica, self._store.life.sim.now
        path = "/" + path.strip("/")
        read = path, self._checker.reads.newest if is_consistent else self.promised, is_consistent, now
        with suppress(FileError):
            if number := replica.read(Scope(ROOT, path.rstrip("/"), 1), now, TIMEOUT_S if is_consistent else None):
                self.waiting[number] = read
                self._checker.reads.waits += 1
            else:
                self._answer(*read)

    def ready(self, effect: ReadReady) -> None:
        """Finish a read that had to wait."""
        read = self.waiting.pop(effect.number)
        if not effect.code:
            self._answer(*read)

    def _answer(self, path: str, floor: int, is_consistent: bool, began: float) -> None:
        store = self._store
        if not is_consistent:
            self._is_stalled |= store.life.sim.now >= began + PLAIN_WAIT_S
            if self._is_stalled or store.replica.reason not in ("", "comparing"):
                floor = 0
        self._checker.reads.read(store.nodeid, store.replica.reads.view, path, floor, is_consistent=is_consistent)


class SimulatedPresence:
    """The keepalive exchange on one connection between a simulated totemd-files process and its daemon."""

    # While the daemon confirms the keepalives, the store may renew its clients' locks locally, without a replicated
    # write. In production, this logic is in `files.store.presence` and `files.store.lock_requests`.

    def __init__(self, sim: Simulation, store: SimulatedStore) -> None:
        self._sim = sim
        self._store = store
        replica = store.replica
        self._extensions = Extensions(store.identity.life, replica.state, replica.leases)
        self._trusts_clocks = not any(
            one.verb in CLOCK_FAULTS or (one.verb == "stepout" and float(one.arguments[2]))
            for one in sim.schedule.actions
        )
        self._review_at = inf

    def review(self) -> None:
        """Send the daemon a keepalive if one is due, so that the daemon does not disconnect this file store."""
        if self._store.presence is self and (self._review_at == inf or self._review_at <= self._sim.now):
            self._review_at = inf
            self._extensions.review(self._sim.now)
            self._confirm(lambda: None)

    def members_changed(self) -> None:
        """Poll at once, to learn whether a node that has left is only paused."""
        self._confirm(lambda: None)

    def _confirm(self, then: Callable[[], None]) -> None:
        store, extensions = self._store, self._extensions

        def answered(answer: tuple[int, tuple[int, ...]], paused: Mapping[NodeId, float]) -> None:
            if store.presence is not self:
                return
            extensions.confirmed(*(answer if self._trusts_clocks else (0, ())))
            extensions.spare(paused, self._sim.now)
            review_at = self._sim.now + extensions.timeout_s / POLLS
            if review_at < self._review_at:
                self._review_at = review_at
                store.when_running(review_at, self.review)
            then()

        store.confirm(extensions.timeout_s, answered)

    def hold(self, operation: Acquire | Renew, lease_s: float, granted: Callable[[int], None]) -> None:
        """Try to acquire or renew a cluster lock for a simulated client.

        On success, call `granted` once with the lock's fencing token. Failures are not reported.
        """
        sim, store, extensions, asked_at = self._sim, self._store, self._extensions, self._sim.now
        done = False

        def finish(token: int) -> None:
            nonlocal done
            if not done:
                done = True
                granted(token)

        def extend() -> None:
            if done or not isinstance(operation, Renew) or sim.now > asked_at + lease_s / 4:
                return
            if extensions.extend(operation.name, operation.token, asked_at, sim.now):
                finish(operation.token)
            elif extensions.may_extend(operation.name, sim.now):
                store.when_running(sim.now + AGAIN_S, lambda: self._confirm(extend))

        def confirmed() -> None:
            extend()
            if not done:
                term, submitted_at = extensions.term, sim.now

                def committed(token: int) -> None:
                    extensions.committed(operation.name, token, term, submitted_at)
                    finish(token)

                store.submit(operation, committed)

        extensions.expect(lease_s)
        self._confirm(confirmed)
