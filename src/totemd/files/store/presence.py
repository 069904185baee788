"""Polls the daemon to confirm that the cluster still counts this process as present, so that it may extend locks
locally.

The rules are in docs/locks.md. The polls use a connection of their own: while the ring is stalled, requests on the main
connection wait behind its multicasts.
"""

from math import inf

import trio

from totemd.client import requests
from totemd.client.errors import TotemdClientError
from totemd.files.core.extensions import POLLS, Extensions
from totemd.files.store.daemon import Daemon
from totemd.files.store.readiness import Readiness


class Presence:
    """Polls the daemon for confirmation that this process may still extend locks locally.

    An instance lasts for one daemon connection. All clients share one request in flight.
    """

    def __init__(self, extensions: Extensions) -> None:
        self.extensions = extensions
        self._wanted = trio.Event()
        self._answered = trio.Event()
        """An event that is set when the daemon answers the next poll, which has not been sent yet."""
        self._in_flight = trio.Event()

    async def confirm(self) -> None:
        """Poll the daemon now, and wait until `extensions` has the answer to a poll that was sent after this call."""
        self._wanted.set()
        await self._answered.wait()

    async def run(self, main: Daemon, path: str | None, readiness: Readiness) -> None:
        """Poll the daemon periodically and on demand until cancelled. If polling fails, close the `main` connection
        too."""
        try:
            async with Daemon(path, readiness, lambda event: None, lambda: None) as connection:
                await self._poll(connection)
        except TotemdClientError as error:
            main.end(error)
        finally:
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
            extensions.confirmed(*await connection.ask(requests.presence_confirm(extensions.timeout_s)))
            self._in_flight.set()
            with trio.move_on_at(reviewed_at + extensions.timeout_s / POLLS):
                await self._wanted.wait()
