"""One process's part in a leader election: waiting to become the leader, staying the leader, and resigning."""

import logging
import os
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from math import inf
from typing import Final

import anyio

from totemd.client._background import in_background, run_to_end
from totemd.client._contending import Follower, poll_lease
from totemd.client._election.state import CLIENT_NAME, ElectionState
from totemd.client._files_async import files_async_at
from totemd.client._plans import ANSWER_S, RELEASE_TIMEOUT_S
from totemd.client.errors import LeadershipLost, ProtocolError, Refused, TotemdClientError
from totemd.client.sockets import this_process
from totemd.documents import encode, padded
from totemd.host.clock import clock, sleep_s
from totemd.ids import NodeId
from totemd.ownership.rules import (
    AUTOMATIC,
    MANUAL,
    RETRY_S,
    Contender,
    Done,
    LeaseState,
    OwnerRecord,
    Ownership,
    Terms,
)
from totemd.record import replace

FATAL_CODES: Final = frozenset(
    {"access", "invalid", "exists", "is_a_directory", "not_a_directory", "not_supported", "too_big", "full"}
)
"""The error codes on which a process gives up trying to become the leader, because retrying would not help."""

_log: Final = logging.getLogger("totemd.election")


class Leadership:
    """The leader's role in an election, as returned by `campaign`. It may be used from any thread."""

    def __init__(self, path: str, grace_s: float) -> None:
        self.token = 0
        """The fencing token: larger than that of every earlier leader, so a resource can reject stale leaders."""
        self._path = path
        self._grace_s = grace_s
        self._until = inf
        self._lost = ""
        self._process: object = this_process()

    def is_held(self) -> bool:
        """Return whether this process is still the leader.

        True guarantees that no other process becomes the leader in the next `stop_s` seconds. `stop_s` is the
        election's setting for how long a leader may take to stop its work.
        """
        if self._process is not this_process():
            self._end("the leader is the process from which this one was forked, or this object was copied")
        if clock() >= self._until:
            self._end(
                f"quorum was not confirmed for {self._grace_s:g} s: "
                "this node is cut off, its daemon is down, or this process was stalled"
            )
        return not self._lost

    def check(self) -> None:
        """Raise LeadershipLost unless `is_held()`."""
        if not self.is_held():
            raise LeadershipLost(f"no longer the leader of {self._path}: {self._lost}")

    def _end(self, reason: str) -> None:
        self._lost = self._lost or reason


class Candidate:
    """One attempt by this process to become the leader of an election, and to remain the leader.

    This class does the IO with totemd and totemd-files. The state machine `Ownership` makes the decisions.
    """

    def __init__(self, state: ElectionState, nodeid: NodeId, terms: Terms, value: str) -> None:
        self._state = state
        self._me = Contender(os.urandom(16).hex(), nodeid)
        self._terms = terms
        self._value = value
        self._ownership = Ownership(self._me, self._write)
        self._follower = Follower(state.files_socket, state.path, self._observe, self._failed, name=CLIENT_NAME)
        self._lease = LeaseState()
        self._leadership = Leadership(state.path, terms.grace_s)
        self._failure: Exception | None = None
        self._has_written = False
        self._warned_version = 0
        self._decided, self._ended = anyio.Event(), anyio.Event()

    @asynccontextmanager
    async def campaign(self, timeout_s: float | None, *, cancels: bool) -> AsyncIterator[Leadership]:
        """Wait up to `timeout_s` to become the leader, run the `async with` block, and then resign.

        If `cancels` is true, the block is cancelled when this process loses the leadership.
        """
        leadership = self._leadership
        try:
            async with in_background(self._run, until=self._ended.wait if cancels else anyio.sleep_forever):
                # `_ended` is set only after the block was entered, so its cancellation cannot skip the `yield`.
                await self._win(timeout_s)
                yield leadership
            leadership.check()
        finally:
            retries = leadership.is_held()
            leadership._end("the campaign's block has ended")
            if self._has_written and leadership._process is this_process():
                await run_to_end(partial(self._resign_in_time, retries=retries))

    async def _resign_in_time(self, *, retries: bool) -> None:
        with anyio.move_on_after(min(self._terms.takeover_s, ANSWER_S if retries else RELEASE_TIMEOUT_S)):
            while not await self._resign() and retries:
                await anyio.sleep(RETRY_S)

    async def _win(self, timeout_s: float | None) -> None:
        with anyio.move_on_after(timeout_s):
            while not self._owns(clock()):
                if self._failure is not None:
                    raise self._failure
                await self._decided.wait()
                self._decided = anyio.Event()
            self._leadership.token, self._leadership._until = self._ownership.token, self._ownership.stop_at
            return
        raise TimeoutError(f"not elected leader of {self._state.path} within {timeout_s:g} s: {self._obstacle()}")

    def _owns(self, now: float) -> bool:
        return bool(self._ownership.token) and now < self._ownership.stop_at and self._leadership.is_held()

    async def _run(self) -> None:
        try:
            await self._contend()
        except Exception as error:
            # Only the end of the caller's block may resign, and a blocking caller is still inside it.
            _log.exception("election %s: internal error", self._state.path)
            self._failure = error
            self._leadership._end(f"internal error: {error!r}")
            self._decided.set()
        if self._leadership.token:
            self._ended.set()

    async def _contend(self) -> None:
        state, terms = self._state, self._terms
        poll = partial(poll_lease, state.socket, state.prefix, self._me.instance, lambda: terms.poll_s, terms.grace_s)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._follower.run)
            tasks.start_soon(poll, self._polled, self._failed)
            # One timer could fire too late, because the event loop's clock may stop during a host suspend.
            while self._leadership.is_held():
                with anyio.move_on_after(min(terms.poll_s, max(0.0, sleep_s(self._leadership._until - clock())))):
                    await self._ended.wait()
            # Disconnecting lets the other candidates begin to take over.
            tasks.cancel_scope.cancel()

    def _observe(self, files: Mapping[str, tuple[int, bytes]], read_at: float, now: float) -> None:
        found, version = self._state.parse(files)
        if found is None and files:
            self._failed(self._state.foreign_file())
        self._ownership.observe(found, version, found.terms if found else self._terms, read_at, now)
        self._step(now)

    def _polled(self, lease: LeaseState, sent_at: float, now: float) -> None:
        self._lease = lease
        self._ownership.polled(lease, sent_at, now)
        if self._needs_administrator() and self._warned_version != self._ownership.version:
            self._warned_version = self._ownership.version
            _log.warning("election %s: %s", self._state.path, self._obstacle())
        self._step(now)

    def _failed(self, error: TotemdClientError) -> None:
        _log.debug("election %s: %s", self._state.path, error)
        if isinstance(error, ProtocolError) or (isinstance(error, Refused) and error.code in FATAL_CODES):
            self._failure = error
            self._decided.set()

    def _step(self, now: float) -> None:
        ownership, leadership = self._ownership, self._leadership
        if leadership.token and ownership.token != leadership.token and leadership.is_held():
            leadership._end("the shared file that records the leader was removed or overwritten")
        if not leadership.is_held():
            self._ended.set()
            return
        if ownership.token or ownership.may_claim(now):
            terms = replace(self._terms, mode=MANUAL if self._lease.overlap else AUTOMATIC)
            ownership.hold(OwnerRecord(self._me, terms, value=self._value), now)
        if leadership.token:
            leadership._until = ownership.stop_at
        elif self._owns(now):
            self._decided.set()

    def _write(self, wanted: OwnerRecord, done: Done) -> None:
        def written(version: int, now: float) -> None:
            done(version, now)
            self._step(now)

        self._has_written = True
        self._follower.write(self._state.path, padded(encode(wanted)), wanted.previous, written)

    async def _resign(self) -> bool:
        """Give up the leadership, so that a successor can take over without waiting.

        This updates the replicated file that names the leader. Return True if the file no longer names this process, or
        False if a request failed.
        """
        # A cancellation has already closed the campaign's own connection, possibly with a claim still under way.
        with suppress(TotemdClientError):
            async with files_async_at(self._state.files_socket, CLIENT_NAME) as store:
                await store.barrier(timeout_s=RELEASE_TIMEOUT_S)
                found, version = await self._state.read(store)
                if found is not None and found.owner == self._me:
                    released = OwnerRecord(Contender(), found.terms, previous=version)
                    await store.put(self._state.path, padded(encode(released)), if_version=version)
                return True
        return False

    def _needs_administrator(self) -> bool:
        """Return whether the leader election is blocked until an administrator intervenes.

        This happens when the leader has disconnected but could still be running in another partition with quorum.
        """
        # The rule is OWN-8 in the specification.
        found, lease = self._ownership.record, self._lease
        if found is None or lease.present is None or found.owner.instance in ("", *lease.present):
            return False
        return bool(lease.overlap) or found.terms.mode != AUTOMATIC

    def _obstacle(self) -> str:
        found = self._ownership.record
        if not self._lease.quorate:
            return "this node has no quorum, or its daemon is down"
        if found is None or found.owner.instance in ("", self._me.instance):
            return (
                "this process cannot record itself as the leader yet: either the shared files are not writable, "
                "or the election file was just removed and the previous leader is being given time to stop"
            )
        if not self._needs_administrator():
            return f"a process on node {found.owner.nodeid} is the leader"
        return (
            f"the elected leader on node {found.owner.nodeid} has disconnected, but may still be running in another "
            "partition. There is no automatic takeover because "
            f"{self._lease.overlap or 'that partition could also have quorum'}. "
            f"If the leader has died, allow a new election with: totemctl files rm {self._state.path}"
        )
