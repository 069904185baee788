"""Asks the daemon to confirm this store's presence (docs/locks.md), over a connection of its own: while the ring is
stalled, requests on the main connection wait behind its multicasts."""

from math import inf

import trio

from totemd.client import requests
from totemd.client.errors import TotemdClientError
from totemd.files.core.extensions import POLLS, Extensions
from totemd.files.store.daemon import Daemon
from totemd.files.store.readiness import Readiness


class Presence:
    """Polls the daemon for the lifetime of one connection. All clients share one request in flight."""

    def __init__(self, extensions: Extensions) -> None:
        self.extensions = extensions
        self._wanted = trio.Event()
        self._answered = trio.Event()
        """Set when the next request, which has not been sent yet, is answered."""
        self._under_way = trio.Event()

    async def confirm(self) -> None:
        """Update `extensions` with the answer to a request that is sent after this call."""
        self._wanted.set()
        await self._answered.wait()

    async def run(self, main: Daemon, path: str | None, readiness: Readiness) -> None:
        """Poll periodically and on demand until cancelled. A failure ends the `main` connection too."""
        try:
            async with Daemon(path, readiness, lambda event: None, lambda: None) as line:
                await self._ask(line)
        except TotemdClientError as error:
            main.end(error)
        finally:
            self.extensions.confirmed(0, ())
            # The main connection ends with this one, so later calls of `confirm` do not wait.
            self._answered.set()
            self._under_way.set()

    async def _ask(self, line: Daemon) -> None:
        extensions = self.extensions
        reviewed_at = -inf
        while True:
            if reviewed_at + extensions.timeout_s / POLLS <= trio.current_time():
                reviewed_at = trio.current_time()
                extensions.review(reviewed_at)
            self._under_way, self._answered, self._wanted = self._answered, trio.Event(), trio.Event()
            extensions.confirmed(*await line.ask(requests.presence_confirm(extensions.timeout_s)))
            self._under_way.set()
            with trio.move_on_at(reviewed_at + extensions.timeout_s / POLLS):
                await self._wanted.wait()
