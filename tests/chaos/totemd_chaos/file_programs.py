"""Clients that write files and take locks concurrently on all nodes, and record the results."""

import threading
import time
import traceback
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from hashlib import blake2b
from math import inf
from pathlib import Path
from random import Random
from typing import Any

from totemd.client import Files, Refused, TotemdClientError, Undecided, files, open_files
from totemd.client.requests import Request
from totemd_chaos.file_histories import Clash, Freed, Histories, Kept, Lost, Put, Read, Took
from totemd_chaos.linearizable import Call

FILES = LOCKS = 3
"""Number of files, and of locks, that all clients contend for."""

PAUSE_S = 0.05
"""Maximum pause between a client's operations."""

PATIENCE_S = 3.0
"""Timeout for a change."""

ANSWER_S = 10.0
"""Extra time allowed for a reply from a stalled store."""

LEASE_S = 1.5
SIZES = (*(0,) * 80, *(3_000,) * 19, 300_000)
"""Sizes of the padding that follows each write's unique prefix."""

LOOKS_MAX = 5
"""Maximum attempts to read a file that other clients keep changing."""

SOON = frozenset({"no_quorum", "busy", "locked"})
"""Error codes which guarantee that the request was not applied and never will be."""


class Program(threading.Thread):
    """A client thread that runs operations in a loop until it is stopped."""

    def __init__(self, socket: Path, histories: Histories, tag: str, ends: threading.Event) -> None:
        super().__init__(name=tag, daemon=True)
        self.fault = ""
        """The traceback, if the thread ended early."""
        self._socket = socket
        self._histories = histories
        self._random = Random(tag)
        self._ends = ends

    def run(self) -> None:
        while not self._ends.wait(self._random.uniform(0.0, PAUSE_S)):
            with suppress(TotemdClientError), open_files(self._socket, name=self.name, timeout_s=ANSWER_S) as store:
                try:
                    while not self._ends.wait(self._random.uniform(0.0, PAUSE_S)):
                        self.work(store)
                except TotemdClientError:
                    raise
                except Exception:
                    self.fault = traceback.format_exc()
                    return

    def work(self, store: Files) -> None:
        """Run one operation. Connection errors may propagate."""
        raise NotImplementedError


class Writer(Program):
    """Reads and writes files."""

    def __init__(self, socket: Path, histories: Histories, tag: str, ends: threading.Event) -> None:
        super().__init__(socket, histories, tag, ends)
        self._number = 0
        self._undecided: list[tuple[str, str, float, Put]] = []
        """Writes with an unknown outcome: change id, path, start time and operation."""

    def work(self, store: Files) -> None:
        while self._undecided:
            self._ask(store)
        path = self._random.choice(list(self._histories.files))
        if self._random.random() < 0.5:
            self._put(store, path, None)
        else:
            found = read(store, self._histories, path)
            if found is not None and self._random.random() < 0.7:
                self._put(store, path, found)

    def _put(self, store: Files, path: str, over: Read | None) -> None:
        self._number += 1
        data = f"{self.name} {self._number}".encode() + bytes(self._random.choice(SIZES))
        put = Put(_identity(data), over=None if over is None else over.data)
        note = self._histories.files[path].append
        began = time.monotonic()
        try:
            version = store.put(path, data, if_version=None if over is None else over.version, timeout_s=PATIENCE_S)
        except Undecided as error:
            self._undecided.append((error.change, path, began, put))
        except Refused as error:
            if error.code in ("conflict", "exists") and over is not None:
                note(Call(began, time.monotonic(), Clash(over.data)))
            elif error.code not in SOON:
                raise AssertionError(f"{path}: {error}") from error
        except TotemdClientError:
            note(Call(began, inf, put))
            raise
        else:
            note(Call(began, time.monotonic(), Put(put.data, version, put.over)))

    def _ask(self, store: Files) -> None:
        """Query the outcome of the oldest undecided write."""
        change, path, began, put = self._undecided[0]
        try:
            found = store.outcome(change, timeout_s=PATIENCE_S)
        except Refused:
            if self._ends.wait(PAUSE_S):
                self.give_up()
            return
        del self._undecided[0]
        note = self._histories.files[path].append
        if found.state == "done":
            note(Call(began, time.monotonic(), Put(put.data, found.version, put.over)))
        elif found.state == "refused" and put.over is not None:
            note(Call(began, time.monotonic(), Clash(put.over)))
        elif found.state == "unknown":
            note(Call(began, inf, put))

    def give_up(self) -> None:
        """Stop querying, and record the remaining writes as having an unknown outcome."""
        for _, path, began, put in self._undecided:
            self._histories.files[path].append(Call(began, inf, put))
        self._undecided.clear()


def _identity(data: bytes) -> str:
    """Return a short hash that distinguishes the content from other or truncated content."""
    return blake2b(data, digest_size=6).hexdigest()


def look(store: Files, path: str) -> Read:
    """Read the file from the local replica, without a barrier."""
    try:
        found = store.get(path)
    except Refused as error:
        if error.code != "not_found":
            raise
        return Read("", 0)
    return Read(_identity(found.data or b""), found.version)


def read(store: Files, histories: Histories, path: str) -> Read | None:
    """Do a linearizable read. Return None if that is currently impossible.

    A node may expose a change shortly before it is committed, so the reads before and after a barrier must agree.
    """
    began = time.monotonic()
    before = look(store, path)
    for _ in range(LOOKS_MAX):
        try:
            store.barrier(timeout_s=PATIENCE_S)
        except Refused:
            return None
        found = look(store, path)
        if found == before:
            histories.files[path].append(Call(began, time.monotonic(), found))
            return found
        before = found
    return None


class Locker(Program):
    """Acquires locks, holds them for a while, then releases or abandons them."""

    def work(self, store: Files) -> None:
        name = self._random.choice(list(self._histories.locks))
        note = self._histories.locks[name].append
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
    """Runs a Writer and a Locker on each node until `end` is called."""

    def __init__(self, sockets: Iterable[Path], tag: str) -> None:
        """Prefix file and lock names with `tag`, because the state of existing ones is unknown."""
        self.histories = Histories()
        self.histories.files |= {f"/{tag}-{number}": [] for number in range(FILES)}
        self.histories.locks |= {f"{tag}-{number}": [] for number in range(LOCKS)}
        self._sockets = list(sockets)
        self._ends = threading.Event()
        self._programs: Sequence[Program] = [
            kind(socket, self.histories, f"{tag} {kind.__name__} {number}", self._ends)
            for number, socket in enumerate(self._sockets)
            for kind in (Writer, Locker)
        ]
        for program in self._programs:
            program.start()

    def end(self) -> list[str]:
        """Stop the clients and return the violations in their histories. Call after the cluster has recovered."""
        self._ends.set()
        faults = []
        for program in self._programs:
            program.join(PATIENCE_S + 2 * ANSWER_S)
            if program.is_alive():
                faults.append(f"files: {program.name} waits for an answer")
            elif program.fault:
                faults.append(f"files: {program.name}: {program.fault}")
            if isinstance(program, Writer):
                program.give_up()
        for socket in self._sockets:
            try:
                with open_files(socket, timeout_s=ANSWER_S) as store:
                    unread = [path for path in self.histories.files if read(store, self.histories, path) is None]
                faults += [f"files: {path} cannot be read by {socket}" for path in unread]
            except TotemdClientError as error:
                faults.append(f"files: {error}")
        return [*faults, *self.histories.judge()]
