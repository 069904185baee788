"""Clients that use `update` and `cache` on all nodes, and record the results for the checkers of the shared files.

Nodes with odd ids use the blocking client, and the others the async one. Besides the run's faults, some of their
writes or replies are lost on the way.
"""

import tempfile
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from itertools import count
from math import inf
from pathlib import Path
from random import Random
from typing import Any

from anyio.from_thread import start_blocking_portal

from lossy_socket import REPLY, REQUEST, LossySocket
from totemd.client import (
    FileEntry,
    Files,
    NotApplied,
    Snapshot,
    TotemdClientError,
    Undecided,
    open_files,
    open_files_async,
)
from totemd_chaos.file_histories import Histories, Put
from totemd_chaos.file_views import ABSENT, Read, View
from totemd_lab.judges.linearizable import Call
from totemd_lab.waiting import wait_until

PAUSE_S = 0.15
"""Maximum pause between a client's operations."""

LOSSES = (REQUEST, REPLY, REPLY, *(None,) * 37)
STALE_AFTER_S = 1.0
UPDATE_S = 8.0
END_S = 45.0
"""How long the clients may take to end, and the caches to become current."""

EXPECTED = frozenset({"no_quorum", "busy", "conflict", "exists", "not_done", "cannot_connect", "no_resources"})


class RecipePrograms:
    """Runs the clients on each node until `end` is called.

    `update` changes one file. Two others are only ever written together, so that a cache could show half of that.
    """

    def __init__(self, sockets: Mapping[int, Path], top: str) -> None:
        """Work in the directory `top`, which must be new."""
        self.histories = Histories()
        self.tally: Counter[str] = Counter()
        self._sockets = sockets
        self._top = top
        self._updated, *self._pair = (f"{top}/{name}" for name in ("updated", "first", "second"))
        self.histories.files |= {path: [] for path in (self._updated, *self._pair)}
        self._faults: list[str] = []
        self._ends = threading.Event()
        self._opened = ExitStack()
        self._caches: dict[int, Callable[[], Snapshot]] = {}
        self._relays: list[LossySocket] = []
        self._threads: list[threading.Thread] = []
        directory = Path(self._opened.enter_context(tempfile.TemporaryDirectory(prefix="recipes-")))
        with open_files(next(iter(sockets.values()))) as store:
            store.make_directory(top)
        for node, socket in sockets.items():
            lose = partial(Random(f"{top} {node}").choice, LOSSES)
            self._relays.append(self._opened.enter_context(LossySocket(directory / str(node), socket, lose)))
            update, self._caches[node] = self._open(node, self._relays[-1].path)
            self._start(self._update, node, update)
            self._start(self._write_pair, node, self._opened.enter_context(open_files(socket)))
            self._start(self._look, node, self._caches[node])

    def _open(self, node: int, socket: Path) -> tuple[Callable[..., Any], Callable[[], Snapshot]]:
        enter = self._opened.enter_context
        if node % 2:
            store = enter(open_files(socket))
            cache = enter(store.cache(self._top, stale_after_s=STALE_AFTER_S))
            return partial(store.update, timeout_s=UPDATE_S), cache.snapshot
        portal = enter(start_blocking_portal("trio" if node % 4 else "asyncio"))
        client = enter(portal.wrap_async_context_manager(open_files_async(socket)))
        followed = enter(portal.wrap_async_context_manager(client.cache(self._top, stale_after_s=STALE_AFTER_S)))
        return partial(portal.call, partial(client.update, timeout_s=UPDATE_S)), followed.snapshot

    def _start(self, program: Callable[[int, Any], Iterator[None]], node: int, client: object) -> None:
        """Run a program in a thread. It yields between its operations."""
        name = f"{program.__name__} on node {node}"

        def run() -> None:
            random = Random(f"{self._top} {name}")
            try:
                for _ in program(node, client):
                    if self._ends.wait(random.uniform(0.0, PAUSE_S)):
                        return
            except Exception:
                self._faults.append(f"recipes: {name}: {traceback.format_exc()}")

        self._threads.append(threading.Thread(target=run, name=name, daemon=True))
        self._threads[-1].start()

    def _update(self, node: int, update: Callable[..., Any]) -> Iterator[None]:
        """Record one write for each call. If an earlier attempt was applied too, nothing explains its content."""
        numbers, attempts = count(), list[Put]()

        def function(old: bytes | None) -> bytes:
            attempts.append(Put(f"update {node} {next(numbers)}", over=(old or b"").decode()))
            return attempts[-1].data.encode()

        note = self.histories.files[self._updated].append
        while True:
            yield
            began = time.monotonic()
            attempts.clear()
            try:
                version = update(self._updated, function).version
            except NotApplied as error:
                if error.code not in EXPECTED:
                    raise
                self.tally["update, not applied"] += 1
            except Undecided:
                self.tally["update, undecided"] += 1
                note(Call(began, inf, attempts[-1]))
            else:
                self.tally["update"] += 1
                note(Call(began, time.monotonic(), replace(attempts[-1], version=version)))

    def _write_pair(self, node: int, store: Files) -> Iterator[None]:
        scratch = f"{self._top}/scratch {node}"
        for number in count():
            yield
            with suppress(TotemdClientError):
                over = self._read(store)[self._pair[0]]
                data, began = f"pair {node} {number}", time.monotonic()
                steps: list[dict[str, object]] = [
                    {"do": "put", "path": one, "data": data.encode()} for one in self._pair
                ]
                if number % 5 == 0:
                    # A removal makes the caches read the whole subtree.
                    steps[:0] = [{"do": "put", "path": scratch, "data": b""}, {"do": "remove", "path": scratch}]
                try:
                    last = store.change(steps, if_versions={self._pair[0]: over.version}, timeout_s=3.0)
                    ended, versions = time.monotonic(), (last - 1, last)
                except NotApplied:
                    continue
                except TotemdClientError:
                    ended, versions = inf, (0, 0)
                for path, version in zip(self._pair, versions, strict=True):
                    self.histories.files[path].append(Call(began, ended, Put(data, version, over.data)))

    def _read(self, store: Files) -> dict[str, Read]:
        return self._shown({entry.path: entry for entry in store.read_tree(self._top, consistent=True).entries})

    def _shown(self, entries: Mapping[str, FileEntry]) -> dict[str, Read]:
        found = {path: Read((entry.data or b"").decode(), entry.version) for path, entry in entries.items()}
        return {path: found.get(path, ABSENT) for path in self.histories.files}

    def _look(self, node: int, snapshot: Callable[[], Snapshot]) -> Iterator[None]:
        seen, sampled_at = 0, 0.0
        while True:
            yield
            began, found = time.monotonic(), snapshot()
            view = View("cache", node, time.monotonic(), self._shown(found.files), found.version)
            self.histories.views.append(view)
            self.tally[f"cache, {found.stale}" if found.stale else "cache"] += 1
            assert found.version >= seen, f"version {found.version} follows {seen}"
            assert len({view.files[path].data for path in self._pair}) == 1, f"half of a transaction: {view}"
            seen = found.version
            # A current snapshot is a linearizable read that began earlier. Too many at once would stall the checker.
            if not found.stale and began > sampled_at + STALE_AFTER_S:
                sampled_at = began
                for path, read in view.files.items():
                    self.histories.files[path].append(Call(began - 1.02 * STALE_AFTER_S, view.time, read))

    def end(self) -> list[str]:
        """Stop the clients and return the violations in their histories, whether or not the cluster has recovered."""
        self._ends.set()
        with self._opened:
            for thread in self._threads:
                thread.join(END_S)
                if thread.is_alive():
                    self._faults.append(f"recipes: {thread.name} waits for an answer")
            try:
                self._compare_caches()
            except TotemdClientError as error:
                self._faults.append(f"recipes: after the faults: {error}")
        self.tally["lost on the way"] = sum(relay.lost for relay in self._relays)
        self._resolve()
        return [*self._faults, *self.histories.judge()]

    def _compare_caches(self) -> None:
        with open_files(next(iter(self._sockets.values()))) as store:
            store.barrier()
            began, final = time.monotonic(), self._read(store)
        self.histories.views.append(View("consistent read_tree", 0, time.monotonic(), final))
        for path, read in final.items():
            self.histories.files[path].append(Call(began, time.monotonic(), read))
        for node, snapshot in self._caches.items():
            if not wait_until(lambda get=snapshot: (get().stale, self._shown(get().files)) == ("", final), END_S):
                self._faults.append(f"recipes: the cache on node {node} stays at {snapshot()}, not at {final}")

    def _resolve(self) -> None:
        """Give each undecided write the version with which a view showed it, if any did."""
        shown = {(path, read.data): read.version for view in self.histories.views for path, read in view.files.items()}
        for path, calls in self.histories.files.items():
            for place, call in enumerate(calls):
                if call.ended == inf:
                    version = shown.get((path, call.action.data), 0)
                    calls[place] = replace(call, action=replace(call.action, version=version))
