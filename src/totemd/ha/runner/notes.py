"""What the runner has to tell people, and keeps across its restarts: events for the history, and warnings."""

import json
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio

from totemd.client import open_client, requests
from totemd.client.errors import Refused, TotemdClientError
from totemd.documents import InvalidDocument, decode, encode
from totemd.ha import host_files
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.urls import without_url_paths
from totemd.host.shortage.threads import in_thread
from totemd.limits import SERVICES_MAX
from totemd.record import record

NOTE_TIMEOUT_S: Final = 2.0
RETRY_S: Final = 1.0


class Notes:
    """Sends events to the cluster's history, in order. Each waits in a file until the daemon has taken it."""

    def __init__(self) -> None:
        self._waiting: deque[tuple[str, str, str]] = deque(maxlen=4 * SERVICES_MAX)
        self._due = trio.Event()
        with suppress(OSError):
            for line in host_files.UNSENT_NOTES.read_bytes().splitlines():
                with suppress(ValueError, TypeError):
                    kind, text, service = map(str, json.loads(line))
                    self._waiting.append((kind, text, service))

    def add(self, kind: str, text: str, service: str) -> None:
        # The reason of a failure or a stop can quote the URL of a check.
        note = kind, without_url_paths(text), service
        self._waiting.append(note)
        self._due.set()
        with suppress(OSError), host_files.UNSENT_NOTES.open("a") as file:
            print(json.dumps(note), file=file)

    async def run(self) -> None:
        """Send until cancelled."""
        while True:
            self._due = trio.Event()
            await self.send()
            await (trio.sleep(RETRY_S) if self._waiting else self._due.wait())

    async def send(self) -> None:
        """Send what is waiting, over one connection, unless the daemon is away or hangs."""
        if not self._waiting:
            return
        try:
            with trio.move_on_after(NOTE_TIMEOUT_S) as patience, suppress(TotemdClientError):
                async with open_client(name="services") as client:
                    while self._waiting:
                        with suppress(Refused):
                            await client.call(requests.history_note(*self._waiting[0]))
                        self._waiting.popleft()
                        patience.deadline = trio.current_time() + NOTE_TIMEOUT_S
        finally:
            with suppress(OSError):
                host_files.update(host_files.UNSENT_NOTES, "".join(f"{json.dumps(one)}\n" for one in self._waiting))


@record
class _Warning:
    service: str
    condition: Condition


@record
class _Warnings:
    warnings: tuple[_Warning, ...] = ()


class StoredWarnings:
    """The services' `DataWarnings`, on this host's disk."""

    def __init__(self, complain: Callable[[object], object]) -> None:
        self._complain = complain
        self._all: tuple[_Warning, ...] = ()
        self._due = trio.Event()
        try:
            self._all = decode(_Warnings, host_files.WARNINGS.read_bytes()).warnings
        except FileNotFoundError:
            pass
        except (OSError, InvalidDocument) as error:
            complain(f"ignoring {host_files.WARNINGS}: {error}")

    def get(self, name: str) -> tuple[Condition, ...]:
        return tuple(one.condition for one in self._all if one.service == name)

    def set(self, name: str, conditions: tuple[Condition, ...]) -> None:
        others = [one for one in self._all if one.service != name]
        self._all = (*others, *(_Warning(name, one) for one in conditions))
        self._due.set()

    async def run(self) -> None:
        """Store each change, until cancelled. A slow disk must not make the runner miss a deadline."""
        while True:
            await self._due.wait()
            self._due = trio.Event()
            try:
                await in_thread(_store, encode(_Warnings(self._all)).decode(), abandon_on_cancel=True)
            except OSError as error:
                self._complain(f"cannot store the services' warnings: {error}")
                self._due.set()
                await trio.sleep(RETRY_S)


def _store(text: str) -> None:
    host_files.update(host_files.WARNINGS, text, durably=True)
