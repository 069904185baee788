"""Disk writes and validation for the replicated configuration, and detection of manual edits to corosync.conf.

One task performs the writes in the order requested. It uses threads, so a slow disk never delays the token. Proposed
configurations are parsed in separate tasks, because that may involve name lookups.
"""

from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import replace
from math import inf
from typing import Final

import trio

from totemd.config.model import Configuration
from totemd.daemon.managed.configuration_files import ConfigurationFiles, FileState
from totemd.daemon.witness.client import WitnessClient
from totemd.daemon.witness.objections import witness_objection
from totemd.errors import MachineError, TotemdError
from totemd.host.file_watch import FileWatch
from totemd.host.logs import Logger
from totemd.host.shortage.threads import in_thread
from totemd.host.ticks import next_tick
from totemd.node import Node
from totemd.node.effects import CheckConfiguration, StoreChange, WriteConfiguration

FILE_CHECK_S: Final = 2.0
"""How soon the daemon notices that corosync.conf was edited by hand or removed, unless `FileWatch` misses that."""
UNCHANGED_CHECK_S: Final = 30.0
"""How long the daemon relies on the kernel to report such a change."""

RETRY_S: Final = 1.0
"""The delay before the first retry of a failed write of corosync.conf or the key file."""
RETRY_MAX_S: Final = 30.0
"""The longest delay between attempts to write corosync.conf and the key file; the delay doubles up to this limit."""

WAITING_MAX: Final = 1000
"""Maximum number of queued disk writes. The same limit applies separately to queued validations of corosync.conf."""

type ConfigurationEffect = CheckConfiguration | StoreChange | WriteConfiguration

type ParseText = Callable[[str], Configuration | None]
"""The type of a function that parses the text of a corosync.conf for this node.

It returns None if the node is not in the text's nodelist, and raises TotemdError or OSError on failure.
"""


class ConfigurationWriter:
    """Writes the replicated configuration to disk, validates proposed changes and detects manual edits.

    `files` gives access to the configuration files on disk, and must already be open. The callback `changed` runs
    whenever the active configuration may have changed.
    """

    def __init__(
        self,
        node: Node,
        files: ConfigurationFiles,
        parse: ParseText,
        logger: Logger,
        *,
        changed: Callable[[], None],
        pump: Callable[[], None],
        witness: WitnessClient | None = None,
    ) -> None:
        self.state = FileState(str(files.file), edited=False, problem="")
        """Whether corosync.conf on disk still matched the cluster's agreed version when it was last checked."""
        self._node = node
        self._files = files
        self._parse = parse
        self._logger = logger
        self._changed = changed
        self._pump = pump
        self._witness = witness
        self._send, self._receive = trio.open_memory_channel[StoreChange | WriteConfiguration](WAITING_MAX)
        self._send_check, self._receive_check = trio.open_memory_channel[CheckConfiguration](WAITING_MAX)
        self._disk_lock = trio.Lock()
        self._until_write = trio.CancelScope()
        """The wait for a change of corosync.conf. A failed write changes no file, but makes it outdated."""
        self._pending = 0
        """The number of writes queued for the disk, including the one in progress."""
        self._failed_write: WriteConfiguration | None = None
        """The failed write of corosync.conf or the key file that must be retried, or None."""
        self._delay_s = RETRY_S

    def perform(self, effect: ConfigurationEffect) -> None:
        """Queue a request to write the configuration to disk, or to validate a proposed configuration.

        Writes are done in order. Validations run independently of them.
        """
        if isinstance(effect, WriteConfiguration):
            self._changed()
        try:
            if isinstance(effect, CheckConfiguration):
                self._send_check.send_nowait(effect)
            else:
                self._send.send_nowait(effect)
                self._pending += 1
        except trio.WouldBlock:
            self._log(
                "err",
                "this node dropped a configuration change: the disk is not responding, "
                "and the queue of pending disk operations is full",
            )
            if isinstance(effect, StoreChange):
                # Report the failure from another task, because the node must not be re-entered while it emits.
                trio.lowlevel.spawn_system_task(self._refuse, effect)

    @property
    def busy(self) -> bool:
        """Whether any configuration write is still pending."""
        return self._pending > 0 or self._failed_write is not None

    async def run(self) -> None:
        """Carry out the queued writes and configuration checks, and watch corosync.conf, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch)
            nursery.start_soon(self._write_queued)
            async for effect in self._receive_check:
                nursery.start_soon(self._check, effect)

    async def _write_queued(self) -> None:
        while True:
            effect = None
            with trio.move_on_after(inf if self._failed_write is None else self._delay_s):
                effect = await self._receive.receive()
            async with self._disk_lock:
                if isinstance(effect, StoreChange):
                    await self._store(effect)
                else:
                    await self._write(effect)
            self._until_write.cancel()
            self._pending -= effect is not None

    async def _check(self, effect: CheckConfiguration) -> None:
        found = await in_thread(self._checked, effect.text, abandon_on_cancel=True)
        if isinstance(found, Configuration) and self._witness is not None:
            found = replace(found, witness_objection=await witness_objection(self._node, self._witness, found))
        self._node.configuration_checked(effect.ident, found, trio.current_time())
        self._pump()

    def _checked(self, text: str) -> Configuration | str | None:
        try:
            configuration = self._parse(text)
            if configuration is None:
                return None
            return replace(configuration, objections=self._files.objections(configuration))
        except (TotemdError, OSError) as error:
            return str(error)

    async def _store(self, effect: StoreChange) -> None:
        """Write a file that records proposed or committed changes of corosync.conf.

        `effect` gives the file's name and content. Success or failure is reported to `Node.change_stored`.
        """
        # A failed write of corosync.conf or the key file must be repeated successfully first. The stored version may
        # hold keys that are not in the key file yet, and replacing it with a newer version would lose them.
        error = "" if self._failed_write is None else await self._write(None)
        try:
            if not error:
                await in_thread(self._files.store, effect.name, effect.data)
        except (TotemdError, OSError) as problem:
            error = str(problem)
        self._node.change_stored(effect.ident, error or None, trio.current_time())
        self._pump()

    async def _refuse(self, effect: StoreChange) -> None:
        self._node.change_stored(effect.ident, "the disk is not responding", trio.current_time())
        self._pump()

    async def _write(self, effect: WriteConfiguration | None) -> str:
        """Write the cluster's agreed configuration and encryption keys to the local corosync.conf and key file.

        `effect` holds the text and keys to write, or is None to retry the last failed write. Return "" on success. On
        failure, schedule a retry and return the error message.
        """
        failed = self._failed_write
        wanted = effect or failed
        assert wanted is not None, "a retry needs a failed write"
        if failed is not None and wanted.key_ring is None:
            wanted = replace(wanted, key_ring=failed.key_ring)
        try:
            backup = await in_thread(self._files.write, wanted.text, wanted.key_ring)
        except (MachineError, OSError) as error:
            if failed is None:
                self._log("err", f"saving the configuration failed: {error}; retrying until the write succeeds")
            self._delay_s = RETRY_S if failed is None else min(2 * self._delay_s, RETRY_MAX_S)
            self._failed_write = wanted
            return str(error)
        self._failed_write = None
        if failed is not None:
            self._log("notice", "the configuration has now been written to disk, after earlier attempts failed")
        if self._files.keys.warning:
            self._log("warning", self._files.keys.warning)
        if backup is not None:
            self._log(
                "warning",
                "manual edits of the local corosync.conf were overwritten by the cluster's configuration; "
                f"the edited file is saved as {backup}",
            )
        return ""

    async def _watch(self) -> None:
        with closing(FileWatch(self._files.file)) as watch:
            while True:
                self._until_write = trio.CancelScope()
                if await self._check_file(watch):
                    with self._until_write, trio.move_on_after(UNCHANGED_CHECK_S):
                        await watch.wait()
                # Not at once: an editor may have removed the file to write it anew, and the check would restore it.
                await trio.sleep_until(next_tick(FILE_CHECK_S))

    async def _check_file(self, watch: FileWatch) -> bool:
        """Compare corosync.conf with the agreed version. Return whether all is well, and `watch` will see a change."""

        def check() -> tuple[bool, FileState]:
            return watch.renew(), self._files.check_file()

        async with self._disk_lock:
            watch.forget()
            with suppress(MachineError, OSError, MemoryError):
                is_watched, found = await in_thread(check, abandon_on_cancel=True)
                self._compare(found)
                return is_watched and not found.problem
        return False

    def _compare(self, found: FileState) -> None:
        before, self.state = self.state, found
        if found == before:
            return
        if found.edited:
            self._log(
                "warning",
                f"{found.path} {found.problem}: this node keeps using the current version of the cluster's "
                "configuration (`totemctl cluster config show`). Compare the two with `totemctl cluster config diff`, "
                "or propose the file to the cluster with `totemctl cluster config apply`",
            )
        elif found.problem:
            self._log("notice", f"{found.path} {found.problem}")
        elif before.edited:
            self._log("notice", f"{found.path} matches the cluster's current configuration again")

    def _log(self, level: str, text: str) -> None:
        self._logger.log(level, "CONFIG", text)
