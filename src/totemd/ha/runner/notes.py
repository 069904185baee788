"""Sends the events of a node's services to the cluster's history, in order."""

from collections import deque
from contextlib import suppress
from typing import Final

import trio

from totemd.client import open_client, requests
from totemd.client.errors import TotemdClientError
from totemd.ha.core.model.urls import without_url_paths
from totemd.limits import SERVICES_MAX

NOTE_TIMEOUT_S: Final = 2.0


class Notes:
    """A burst of events shares one connection. If the daemon does not take them, they are only in the log."""

    def __init__(self, tasks: trio.Nursery) -> None:
        self._tasks = tasks
        self._waiting: deque[tuple[str, str, str]] = deque(maxlen=4 * SERVICES_MAX)
        self._is_sending = False

    def add(self, kind: str, text: str, service: str) -> None:
        # The reason of a failure or a stop can quote the URL of a check.
        self._waiting.append((kind, without_url_paths(text), service))
        if not self._is_sending:
            self._is_sending = True
            self._tasks.start_soon(self._send_all)

    async def _send_all(self) -> None:
        while self._waiting:
            with trio.move_on_after(NOTE_TIMEOUT_S) as patience, suppress(TotemdClientError):
                await self._send_burst(patience)
            if patience.cancelled_caught:
                self._waiting.clear()
        self._is_sending = False

    async def _send_burst(self, patience: trio.CancelScope) -> None:
        kind, text, service = self._waiting.popleft()
        async with open_client(name="services") as client:
            while True:
                await client.call(requests.history_note(kind, text, service))
                patience.deadline = trio.current_time() + NOTE_TIMEOUT_S
                if not self._waiting:
                    return
                kind, text, service = self._waiting.popleft()
