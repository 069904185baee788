"""Clients that write, read and watch files and take locks concurrently on all nodes, and record the results."""

import threading
import time
import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from itertools import cycle, permutations, product
from math import inf
from pathlib import Path
from random import Random
from typing import Any

from totemd.client import Files, NotCurrent, Refused, TotemdClientError, Undecided, blocking, files, open_files
from totemd.client.records import Status
from totemd.client.requests import Request
from totemd_chaos.file_histories import Clash, Doubt, Freed, Histories, Kept, Lost, Put, Took
from totemd_chaos.file_leases import DefaultRead, Standing, absences, judged, violations
from totemd_chaos.file_reads import Reads, identity
from totemd_chaos.file_views import Read, View
from totemd_lab.judges.linearizable import Call

FILES = LOCKS = 3
"""Number of files, and of locks, that all clients contend for."""

PAUSE_S = 0.05
"""Maximum pause between a client's operations."""

PATIENCE_S = 3.0
"""Timeout for a change."""

ANSWER_S = 10.0
"""Extra time allowed for a reply from a stalled store."""

REPORT_S = 0.1
"""The interval at which each daemon is asked for its quorum."""

LEASE_S = 1.5
SIZES = (*(0,) * 80, *(3_000,) * 19, 300_000)
"""Sizes of the padding that follows each write's unique prefix."""

RUN_UP_S = 0.1
"""How long a node writes without a pause before it is cut off."""

SLOW_S = 1.0
"""A write that takes this long may return without a stalled store."""

SOON = frozenset({"no_quorum", "busy", "locked"})
"""Error codes which guarantee that the request was not applied and never will be."""


@dataclass(frozen=True)
class Site:
    """What the clients on one node share."""

    node: int
    socket: Path
    histories: Histories
    reads: Reads
    receipts: str
    """The directory of the files that tell which writes were committed."""
    ends: threading.Event
    may_write: threading.Event
    """Cleared while a node is being cut off, so that only its Racers ask for the token."""
    default_reads: list[DefaultRead] = field(default_factory=list)


class Program(threading.Thread):
    """A client thread that runs operations in a loop until it is stopped."""

    def __init__(self, site: Site, tag: str) -> None:
        super().__init__(name=tag, daemon=True)
        self.fault = ""
        """The traceback, if the thread ended early."""
        self._site = site
        self._random = Random(tag)
        self._ends = site.ends

    def run(self) -> None:
        socket = self._site.socket
        while not self._ends.wait(self._random.uniform(0.0, PAUSE_S)):
            with suppress(TotemdClientError), open_files(socket, name=self.name, timeout_s=ANSWER_S) as store:
                try:
                    while self.pause():
                        self.work(store)
                except TotemdClientError as error:
                    if not isinstance(error, Refused) or error.code in SOON:
                        raise
                    self.fault = traceback.format_exc()
                    return
                except Exception:
                    self.fault = traceback.format_exc()
                    return

    def pause(self) -> bool:
        """Wait until the next operation is due. Return False at the end."""
        return not self._ends.wait(self._random.uniform(0.0, PAUSE_S))

    def work(self, store: Files) -> None:
        """Run one operation. Connection errors and the refusals in SOON may propagate."""
        raise NotImplementedError


class Writer(Program):
    """Writes files, and reads them consistently."""

    def __init__(self, site: Site, tag: str) -> None:
        super().__init__(site, tag)
        self._number = 0
        self._receipts = 0
        self._undecided: list[tuple[str, Doubt]] = []
        """Writes with an unknown outcome, and their change ids."""

    def work(self, store: Files) -> None:
        self._site.may_write.wait(PATIENCE_S)
        while self._undecided:
            self._ask(store)
        path = self._random.choice(list(self._site.histories.files))
        if self._random.random() < 0.5:
            self._put(store, path, None)
            return
        found = read_consistently(self._site, store, self._site.reads.choose(self._random, consistent=True), path)
        if found.data is not None and self._random.random() < 0.7:
            self._put(store, path, found)

    def _put(self, store: Files, path: str, over: Read | None) -> None:
        self._number += 1
        data = f"{self.name} {self._number}".encode() + bytes(self._random.choice(SIZES))
        put = Put(identity(data), over=None if over is None else over.data)
        receipt = f"{self._site.receipts}/{self.name} {self._receipts}"
        steps: list[dict[str, object]] = [
            {"do": "put", "path": receipt, "data": put.data.encode()},
            {"do": "put", "path": path, "data": data, "if_version": None if over is None else over.version},
        ]
        note = self._site.histories.files[path].append
        began = time.monotonic()
        try:
            version = store.change(steps, timeout_s=PATIENCE_S)
        except Undecided as error:
            self._receipts += 1
            self._undecided.append((error.change, Doubt(path, began, put, receipt)))
        except Refused as error:
            if error.code not in ("conflict", "exists") or put.over is None:
                raise
            note(Call(began, time.monotonic(), Clash(put.over)))
        except TotemdClientError:
            self._receipts += 1
            self._site.histories.doubts.append(Doubt(path, began, put, receipt))
            raise
        else:
            note(Call(began, time.monotonic(), Put(put.data, version, put.over)))

    def _ask(self, store: Files) -> None:
        """Query the outcome of the oldest undecided write."""
        change, doubt = self._undecided[0]
        try:
            found = store.outcome(change, timeout_s=PATIENCE_S)
        except Refused:
            if self._ends.wait(PAUSE_S):
                self.give_up()
            return
        del self._undecided[0]
        note, put = self._site.histories.files[doubt.path].append, doubt.put
        if found.state == "done":
            note(Call(doubt.began, time.monotonic(), Put(put.data, found.version, put.over)))
        elif found.state == "refused" and put.over is not None:
            note(Call(doubt.began, time.monotonic(), Clash(put.over)))
        elif found.state == "unknown":
            self._site.histories.doubts.append(doubt)

    def give_up(self) -> None:
        """Stop querying, and record the remaining writes as having an unknown outcome."""
        self._site.histories.doubts += [doubt for _, doubt in self._undecided]
        self._undecided.clear()


class Racer(Writer):
    """Writes without a pause until `until`, a time on the monotonic clock."""

    def __init__(self, site: Site, tag: str) -> None:
        super().__init__(site, tag)
        self.until = 0.0
        self.woken = threading.Event()

    def race(self, until: float) -> None:
        self.until = until
        self.woken.set()

    def pause(self) -> bool:
        while time.monotonic() > self.until and not self._ends.is_set():
            self.woken.wait(PAUSE_S)
            self.woken.clear()
        return not self._ends.is_set()

    def work(self, store: Files) -> None:
        self._put(store, self._random.choice(list(self._site.histories.files)), None)


def read_consistently(site: Site, store: Files, how: str, path: str) -> Read:
    """Do a linearizable read, record all that it shows, and return the state of `path`."""
    began = time.monotonic()
    found, version = site.reads.read(store, how, path, consistent=True)
    view = View(f"consistent {how}", site.node, time.monotonic(), found, version)
    site.histories.views.append(view)
    for shown, read in found.items():
        site.histories.files[shown].append(Call(began, view.time, read))
    return found[path]


class Reader(Program):
    """Reads from the local replica in every way. With `stale` it goes on without quorum."""

    def work(self, store: Files) -> None:
        site = self._site
        how = site.reads.choose(self._random, consistent=False)
        path = self._random.choice(site.reads.paths)
        began = time.monotonic()
        succeeded = True
        try:
            found, version = site.reads.read(store, how, path, consistent=False)
        except NotCurrent:
            succeeded = False
        site.default_reads.append(DefaultRead(how, site.node, began, time.monotonic(), succeeded))
        if not succeeded:
            found, version = site.reads.read(store, how, path, consistent=False, stale=True)
        site.histories.views.append(View(how, site.node, time.monotonic(), found, version))


class QuorumReporter(threading.Thread):
    """Notes a daemon's ring and quorum at short intervals, until `ends` is set."""

    def __init__(self, node: int, socket: Path, ends: threading.Event) -> None:
        super().__init__(name=f"quorum {node}", daemon=True)
        self.standings: list[Standing] = []
        self._node = node
        self._socket = socket
        self._ends = ends

    def run(self) -> None:
        while not self._ends.wait(REPORT_S):
            with suppress(TotemdClientError), blocking.connect(self._socket, timeout_s=ANSWER_S) as daemon:
                while not self._ends.wait(REPORT_S):
                    began = time.monotonic()
                    status = daemon.status()
                    if not status.syncing:
                        self._note(began, status)

    def _note(self, began: float, status: Status) -> None:
        members = frozenset(member.nodeid for member in status.members)
        has_votes = status.votes.total >= status.votes.quorum
        standing = Standing(self._node, began, time.monotonic(), status.ring, members, status.quorate, has_votes)
        self.standings.append(standing)


class Watcher(Program):
    """Follows the changes of the files, across restarts of the store."""

    def work(self, store: Files) -> None:
        site = self._site
        with store.watch(site.reads.directory) as watch:
            while not self._ends.is_set():
                since = watch.version
                change = watch.next_change(PAUSE_S)
                if change is not None and change.what == "put":
                    found = {change.path: Read(None, change.version)}
                    site.histories.views.append(View("watch", site.node, time.monotonic(), found, since=since))


class Locker(Program):
    """Acquires locks, holds them for a while, then releases or abandons them."""

    def work(self, store: Files) -> None:
        self._site.may_write.wait(PATIENCE_S)
        name = self._random.choice(list(self._site.histories.locks))
        note = self._site.histories.locks[name].append
        began = time.monotonic()
        try:
            token = store.call(
                files.lock_acquire(name, round(1000 * LEASE_S), wait_s=self._random.choice((0.0, 1.0))),
                timeout_s=ANSWER_S,
            )
        except Refused:
            return
        note(Call(began, time.monotonic(), Took(token)))
        sure_since = began
        try:
            for _ in range(self._random.randint(0, 5)):
                self._ends.wait(self._random.uniform(0.0, LEASE_S / 2))
                began = time.monotonic()
                told = self._tell(store, note, files.lock_renew(name, token, timeout_s=PATIENCE_S), Kept(token))
                if told == "conflict":
                    return
                if not told:
                    sure_since = began
            if self._random.random() < 0.7:
                self._tell(store, note, files.lock_release(name, token, timeout_s=PATIENCE_S), Freed(token))
        finally:
            # Once the lease expires another client may take the lock; this client never learns whether one did.
            note(Call(sure_since + LEASE_S, inf, Freed(token)))

    def _tell(self, store: Files, note: Callable[[Call], None], request: Request[Any], action: Kept | Freed) -> str:
        """Send a lock request and record the result. Return the error code, or "" on success."""
        began = time.monotonic()
        try:
            store.call(request, timeout_s=ANSWER_S)
        except Refused as error:
            if error.code == "conflict":
                note(Call(began, time.monotonic(), Lost(action.token)))
            elif error.code == "open":
                note(Call(began, inf, action))
            elif error.code not in SOON:
                raise AssertionError(f"{request.do}: {error}") from error
            return error.code
        except TotemdClientError:
            note(Call(began, inf, action))
            raise
        note(Call(began, time.monotonic(), action))
        return ""


class FilePrograms:
    """Runs the clients on each node until `end` is called."""

    def __init__(self, sockets: Mapping[int, Path], tag: str, daemons: Mapping[int, Path], *, has_leases: bool) -> None:
        """Work below `/tag`, which must be new. `sockets` are those of the stores."""
        self.reads_without_quorum = 0
        """The number of default reads that had to fail. `end` sets it."""
        self._has_leases = has_leases
        self.histories = Histories()
        self._top = f"/{tag}"
        self._receipts = f"{self._top}/receipts"
        directory = f"{self._top}/files"
        reads = Reads(directory, tuple(f"{directory}/{number}" for number in range(FILES)))
        self.histories.files |= {path: [] for path in reads.paths}
        self.histories.locks |= {f"{tag}-{number}": [] for number in range(LOCKS)}
        self._ends = threading.Event()
        self._may_write = threading.Event()
        self._may_write.set()
        self._sites = [
            Site(node, socket, self.histories, reads, self._receipts, self._ends, self._may_write)
            for node, socket in sockets.items()
        ]
        with open_files(self._sites[0].socket) as store:
            store.change([{"do": "directory", "path": path} for path in (self._top, self._receipts, directory)])
        self._early = {site.node: Racer(site, f"{tag} early {site.node}") for site in self._sites}
        self._late = {site.node: Racer(site, f"{tag} late {site.node}") for site in self._sites}
        self._programs: list[Program] = [*self._early.values(), *self._late.values()]
        for site, kind in product(self._sites, (Writer, Reader, Watcher, Locker)):
            self._programs.append(kind(site, f"{tag} {kind.__name__} {site.node}"))
        self._reporters = [QuorumReporter(node, socket, self._ends) for node, socket in daemons.items()]
        for program in (*self._programs, *self._reporters):
            program.start()

    @contextmanager
    def writing_on(self, nodes: Iterable[int]) -> Iterator[None]:
        """Write on `nodes` before, during and right after the block, which cuts them off.

        The early writes draw the token to a node, so that it can still order a write that no other node receives.
        The late write has its own client, because the early one is then waiting for a reply.
        """
        self._may_write.clear()
        ours = [node for node in nodes if node in self._early]
        for node in ours:
            self._early[node].race(inf)
        time.sleep(RUN_UP_S)
        try:
            yield
        finally:
            self._may_write.set()
            for node in ours:
                self._early[node].race(0.0)
                self._late[node].race(time.monotonic() + RUN_UP_S)

    def end(self) -> list[str]:
        """Stop the clients and return the violations in their histories, whether or not the cluster has recovered."""
        faults: list[str] = []
        try:
            with ExitStack() as stack:
                stores = [stack.enter_context(open_files(site.socket, timeout_s=ANSWER_S)) for site in self._sites]
                faults += self._stale_reads(stores)
                faults += self._stop()
                for site, store in zip(self._sites, stores, strict=True):
                    for path in site.reads.paths:
                        read_consistently(site, store, "get", path)
                self.histories.resolve(self._read_receipts(stores[0])[1])
        except TotemdClientError as error:
            faults += [*self._stop(), f"files: after the faults: {error}"]
            self.histories.resolve_until(*self._newest_receipts())
        return [*faults, *self.histories.judge(), *self._reads_without_lease()]

    def _reads_without_lease(self) -> Iterator[str]:
        standings = [one for reporter in self._reporters for one in reporter.standings]
        periods = list(absences(standings, [site.node for site in self._sites], has_leases=self._has_leases))
        found = list(judged([read for site in self._sites for read in site.default_reads], periods))
        self.reads_without_quorum = len(found)
        return violations(found)

    def _read_receipts(self, store: Files) -> tuple[int, dict[str, Read]]:
        """Return a version up to which the replica has all writes, and its receipts."""
        entries = store.list(self._receipts, stale=True)
        receipts = [store.get(entry.path, stale=True) for entry in entries]
        version = max((entry.version + 1 for entry in entries), default=0)
        return version, {one.path: Read((one.data or b"").decode(), one.version) for one in receipts}

    def _newest_receipts(self) -> tuple[int, dict[str, Read]]:
        """Like `_read_receipts`, for the most advanced replica that answers. This needs no quorum."""
        found: list[tuple[int, dict[str, Read]]] = [(0, {})]
        for site in self._sites:
            with suppress(TotemdClientError), open_files(site.socket, timeout_s=ANSWER_S) as store:
                found.append(self._read_receipts(store))
        return max(found, key=lambda one: one[0])

    def _stale_reads(self, stores: list[Files]) -> Iterator[str]:
        """While the clients run, check that a write that has returned is readable on each other node at once."""
        path = f"{self._top}/fresh"
        reads = Reads(self._top, (path,))
        pairs = permutations(zip(self._sites, stores, strict=True), 2)
        for ((_, writer), (site, reader)), how in zip(pairs, cycle(("get", "list", "stat"))):
            # Writing on the reading node first shows that it has caught up.
            reader.put(path, b"")
            began = time.monotonic()
            version = writer.put(path, b"")
            took_s = time.monotonic() - began
            found = reads.read(reader, how, path, consistent=False)[0][path]
            if found.version != version and took_s < SLOW_S:
                yield f"returned writes: {how} on node {site.node} shows {found} after version {version} returned"

    def _stop(self) -> Iterator[str]:
        self._ends.set()
        while self._programs:
            program = self._programs.pop()
            program.join(PATIENCE_S + 2 * ANSWER_S)
            if program.is_alive():
                yield f"files: {program.name} waits for an answer"
            elif program.fault:
                yield f"files: {program.name}: {program.fault}"
            if isinstance(program, Writer):
                program.give_up()
