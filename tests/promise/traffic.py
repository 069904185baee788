"""Ordered messages and file writes that run in the background while a test restarts or disconnects other nodes."""

import time
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from threading import Event
from uuid import uuid4

from totemd.client import Delivered, Refused, Undecided, blocking, open_files
from totemd_lab.clients import wait_members
from totemd_lab.places import SLOWNESS
from totemd_lab.waiting import wait_for

INTERVAL_S = 0.02
TIMEOUT_S = 20.0
DURATION_MAX_S = 300.0


class Traffic:
    """One group member for each daemon and one writer for each store; see `traffic`."""

    def __init__(self, daemons: int, stores: int) -> None:
        self.sent = [[] for _ in range(daemons)]
        self.delivered = [[] for _ in range(daemons)]
        self.written = [{} for _ in range(stores)]
        """The acknowledged writes of each writer: content by path."""
        self.stop_sending, self.stop_receiving = Event(), Event()
        self.workers: list[Future[None]] = []

    def run_member(self, index: int, group: blocking.BlockingGroup) -> None:
        """Send numbered messages, agreed and safe, and record all deliveries."""
        sent = self.sent[index]
        for _ in _rounds(self.stop_sending):
            message = f"{index}:{len(sent)} ".encode() * (500 if len(sent) % 5 == 0 else 1)
            group.multicast(message, safe=len(sent) % 2 == 1, timeout_s=TIMEOUT_S * SLOWNESS)
            sent.append(message)
            self._receive(index, group)
        sent.append(f"{index}:last".encode())
        group.multicast(sent[-1], timeout_s=TIMEOUT_S * SLOWNESS)
        for _ in _rounds(self.stop_receiving):
            self._receive(index, group)

    def _receive(self, index: int, group: blocking.BlockingGroup) -> None:
        while (event := group.next_event(0.001)) is not None:
            if isinstance(event, Delivered):
                self.delivered[index].append(event.data)

    def run_writer(self, index: int, store: Path) -> None:
        """Create files. A write may be refused, or have an unknown outcome, during a membership change."""
        with open_files(store) as files:
            for number in _rounds(self.stop_sending):
                path, data = f"/traffic-{uuid4().hex}", b"%d " % number * 100
                with suppress(Refused, Undecided):
                    files.put(path, data)
                    self.written[index][path] = data

    def wait_progress(self) -> None:
        """Wait until every member has received more messages and every writer has had more writes acknowledged."""
        records = [*self.delivered, *self.written]
        goals = [len(record) + 3 for record in records]
        self._wait(lambda: all(len(one) >= goal for one, goal in zip(records, goals, strict=True)), "progress")

    def finish(self) -> None:
        """Stop sending. Check that all members received every message once, in one total and FIFO order."""
        self.stop_sending.set()
        last = {f"{index}:last".encode() for index in range(len(self.sent))}
        self._wait(lambda: all(last <= set(delivered) for delivered in self.delivered), "the last messages")
        self.stop_receiving.set()
        for worker in self.workers:
            worker.result()
        order, *others = self.delivered
        assert all(other == order for other in others)
        for index, sent in enumerate(self.sent):
            assert [message for message in order if message.startswith(b"%d:" % index)] == sent

    def check_stored(self, store: Path) -> None:
        """Check that a replica has every acknowledged write."""
        with open_files(store) as files:
            files.barrier()
            for written in self.written:
                assert {path: files.get(path).data for path in written} == written

    def _wait(self, condition, what: str) -> None:
        def reached() -> bool:
            for worker in self.workers:
                if worker.done():
                    # Raises the worker's exception.
                    worker.result()
            return condition()

        wait_for(what, reached, TIMEOUT_S)


@contextmanager
def traffic(daemons: Sequence[Path], stores: Sequence[Path] = ()) -> Iterator[Traffic]:
    """Run traffic through these sockets, whose nodes must stay in one ring. It must flow at the start and the end."""
    running = Traffic(len(daemons), len(stores))
    with ExitStack() as opened:
        clients = [opened.enter_context(blocking.connect(daemon)) for daemon in daemons]
        groups = [opened.enter_context(client.join("traffic")) for client in clients]
        for group in groups:
            wait_members(group, len(groups), TIMEOUT_S)
        pool = opened.enter_context(ThreadPoolExecutor(len(daemons) + len(stores)))
        opened.callback(running.stop_receiving.set)
        opened.callback(running.stop_sending.set)
        running.workers += [pool.submit(running.run_member, *member) for member in enumerate(groups)]
        running.workers += [pool.submit(running.run_writer, *writer) for writer in enumerate(stores)]
        running.wait_progress()
        yield running
        running.wait_progress()
        running.finish()


def _rounds(stop: Event) -> Iterator[int]:
    """Count at a steady pace until `stop` is set."""
    deadline, number = time.monotonic() + DURATION_MAX_S, 0
    while not stop.wait(INTERVAL_S):
        assert time.monotonic() < deadline, "the traffic was never stopped"
        yield number
        number += 1
