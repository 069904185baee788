"""Carries out the orders to erase older versions, and publishes how far it has got ([FIL-41])."""

from contextlib import suppress
from typing import Final

import trio

from totemd.errors import printable
from totemd.files.core.entry import FILE, Entry
from totemd.files.core.errors import FileError
from totemd.files.erasures import PROGRESS, Erasure, erasure_from
from totemd.files.reserved import ERASURES
from totemd.files.store.database import Database
from totemd.files.store.store import FileStore
from totemd.files.store.watching import follow_paths
from totemd.record import replace

AGAIN_S: Final = 60.0


class Eraser:
    """Follows the committed orders."""

    def __init__(self, store: FileStore) -> None:
        self._store = store
        self._changed = trio.Event()
        self._done = 0
        follow_paths(store, [ERASURES], lambda: self._changed.set())

    async def run(self) -> None:
        """Work until cancelled."""
        while True:
            self._changed = trio.Event()
            try:
                await self._catch_up()
            except OSError as error:
                self._store.log("error", f"cannot erase older versions of secrets, and will try again: {error}")
            with trio.move_on_after(AGAIN_S):
                await self._changed.wait()

    async def _catch_up(self) -> None:
        disk = self._store.disk
        if not self._done and self._new_orders():
            self._done = await disk.ask(Database.erased_version)
        files = self._new_orders()
        if not files:
            return
        version = max(file.version for file in files)
        orders: dict[Erasure, set[int]] = {}
        for file in files:
            if erasure := erasure_from(file.data):
                orders[replace(erasure, version=min(erasure.version, file.version))] = self._idents_at(erasure.path)
        await disk.wipe_journal(version)
        await disk.ask(Database.erase, orders, version)
        self._done = version
        for erasure in orders:
            self._store.log("notice", f"erased the older versions of {printable(erasure.path)}")
        with suppress(FileError):
            self._store.notes.set(PROGRESS, str(version).encode())

    def _new_orders(self) -> list[Entry]:
        tree = self._store.view.tree
        directory = tree.find(ERASURES)
        if directory is None or directory.owner != "root" or directory.mode != 0o700:
            return []
        files = tree.names_in(directory.ident).values()
        return [file for file in files if file.kind == FILE and file.owner == "root" and file.version > self._done]

    def _idents_at(self, path: str) -> set[int]:
        tree = self._store.view.tree
        try:
            return {entry.ident for entry in tree.below(tree.at(path))}
        except FileError:
            return set()
