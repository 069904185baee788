"""Polls the local daemon to confirm that this totemd-files process is still part of a quorate cluster.

With that confirmation, the process may renew its clients' locks without asking the other nodes [FIL-12]. The
polls have their own connection to the daemon, because the main connection blocks while the ring is stalled.
"""

from contextlib import suppress
from math import inf
from typing import Final

import trio

from totemd.client import requests
from totemd.client.errors import TotemdClientError
from totemd.client.records import as_map
from totemd.files.core.extensions import POLLS, Extensions
from totemd.files.store.daemon import Daemon
from totemd.files.store.readiness import Readiness

LOOK_UP_S: Final = 3.0


class Presence:
    """Polls the local totemd to check that this node has been in continuous contact with a majority.

    Continuous contact lets totemd-files renew its clients' locks locally, without a multicast. Having quorum right now
    is not enough. Losing the connection to totemd also counts as a break in contact.
    """

    # Concurrent renewals share one poll. Each connection to the daemon gets a new instance.

    def __init__(self, extensions: Extensions) -> None:
        self.extensions = extensions
        self._wanted = trio.Event()
        self._answered = trio.Event()
        """An event that is set when totemd answers the next poll to be sent. Lock renewals wait for it.

        A poll that is already in flight does not count, because its reply may be stale.
        """
        self._in_flight = trio.Event()
        self._connection: Daemon | None = None
        self._looking_up = trio.Lock()

    async def has_member(self, group: bytes) -> bool:
        """Return whether totemd confirms within LOOK_UP_S that `group` has a member."""
        with trio.move_on_after(LOOK_UP_S), suppress(TotemdClientError):
            # One at a time, so that clients cannot delay the polls.
            async with self._looking_up:
                if self._connection is not None:
                    return len(await self._connection.ask(requests.cpg_members(group))) > 0
        return False

    def members_changed(self) -> None:
        """Poll at once, to learn whether a node that has left is only paused."""
        self._wanted.set()

    async def confirm(self) -> None:
        """Ask totemd whether this node is still in contact with a majority, and wait until the answer is recorded.

        Call this before renewing a lock without asking the other nodes.
        """
        # A poll that is already in flight does not count, because its reply may describe a time before this call.
        self._wanted.set()
        await self._answered.wait()

    async def run(self, main: Daemon, path: str | None, readiness: Readiness) -> None:
        """Keep asking totemd whether this process is still part of a quorate cluster, until cancelled.

        The polls are sent periodically and on demand, over a second connection to totemd's socket `path`. A failure of
        that connection counts as losing totemd altogether, so it also closes the `main` connection.
        """
        try:
            async with Daemon(path, readiness, lambda event: None, lambda: None) as connection:
                self._connection = connection
                await self._poll(connection)
        except TotemdClientError as error:
            main.end(error)
        finally:
            self._connection = None
            self.extensions.confirmed(0, ())
            # The main connection ends with this one, so later calls of `confirm` do not wait.
            self._answered.set()
            self._in_flight.set()

    async def _poll(self, connection: Daemon) -> None:
        extensions = self.extensions
        reviewed_at = -inf
        while True:
            if reviewed_at + extensions.timeout_s / POLLS <= trio.current_time():
                reviewed_at = trio.current_time()
                extensions.review(reviewed_at)
            self._in_flight, self._answered, self._wanted = self._answered, trio.Event(), trio.Event()
            confirm = requests.presence_confirm(extensions.timeout_s)
            reply = await connection.ask(requests.Request(confirm.do, confirm.arguments, as_map))
            extensions.confirmed(*confirm.decode(reply))
            extensions.spare(dict(reply.get("paused", ())), trio.current_time())
            self._in_flight.set()
            with trio.move_on_at(reviewed_at + extensions.timeout_s / POLLS):
                await self._wanted.wait()
