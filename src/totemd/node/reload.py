"""Reloads the configuration file and publishes its keys in the cmap."""

from collections.abc import Callable
from functools import partial

from totemd.config.model import CmapType, Configuration
from totemd.config.reload import compare
from totemd.errors import ServiceError
from totemd.node.context import NodeContext
from totemd.node.effects import ReadConfiguration
from totemd.node.settings import LiveSettings
from totemd.node.timeout_changes import TimeoutChanges
from totemd.services.cmap import Cmap
lazy from totemd.node.reporting.reporter import Reporter

ReloadDone = Callable[[str | None], None]


def is_granted(cmap: Cmap, key: str) -> bool:
    """Return whether a uidgid.* key in the cmap is set to 1, which gives that user or group access to the daemon."""
    entry = cmap.find(key)
    return entry is not None and entry.type is CmapType.U8 and entry.value == 1


class Reloads:
    """Queues requests to reload corosync.conf, has the file read, and applies the result."""

    def __init__(
        self,
        context: NodeContext,
        cmap: Cmap,
        settings: LiveSettings,
        reporter: Reporter | None,
        activate: Callable[[Configuration], None],
        timeouts: TimeoutChanges,
    ) -> None:
        self._context = context
        self._cmap = cmap
        self._settings = settings
        self._reporter = reporter
        self._activate = activate
        self._timeouts = timeouts
        self._waiting: list[ReloadDone] = []
        # Requests that arrive during the read wait for another one, because the file may have changed since it began.
        self._reading: list[ReloadDone] | None = None
        """The callbacks that wait for the current read of the configuration file; None if no read is running."""

    def request(self, done: ReloadDone) -> None:
        """Reload the configuration file, then call `done` with the error, or with None once it is in force."""
        self._waiting.append(done)
        self._begin()

    def _begin(self) -> None:
        if self._waiting and self._reading is None:
            self._reading, self._waiting = self._waiting, []
            self._context.emit(ReadConfiguration())

    def read(self, configuration: Configuration | str) -> None:
        """Finish a reload once corosync.conf has been read: apply `configuration`, and notify the requesters.

        If the file could not be read, `configuration` is the error text, and the running configuration is kept.
        """
        done, self._reading = self._reading or [], None
        error = self._refused(configuration) if isinstance(configuration, str) else self.apply(configuration)
        for callback in done:
            if error is None:
                self._timeouts.when_in_force(partial(callback, None))
            else:
                callback(error)
        self._begin()

    def publish(self, configuration: Configuration) -> None:
        """Write the settings of corosync.conf, and the runtime.* keys derived from them, to the cmap. May raise
        ServiceError.
        """
        entries = configuration.entries
        self._cmap.replace_configuration({key: e for key, e in entries.items() if not key.startswith("runtime.")})
        for key, entry in entries.items():
            if key.startswith("runtime."):
                self._cmap.publish(key, entry)
        self._settings.forget()

    def apply(self, configuration: Configuration) -> str | None:
        """Make `configuration` the running configuration. Return None on success, or the reason why it was rejected."""
        context = self._context
        members = context.members
        plan = compare(context.configuration, configuration, members)
        for warning in plan.warnings:
            context.log("warning", "CONFIG", str(warning))
        if plan.errors:
            return self._refused("; ".join(map(str, plan.errors)))
        try:
            self.publish(plan.configuration)
        except ServiceError as error:
            return self._refused(str(error))
        self._activate(plan.configuration)
        for change in plan.effective:
            context.log("info", "CONFIG", f"reloaded {change}")
        context.log("notice", "CONFIG", f"the configuration was reloaded: {len(plan.effective)} changes")
        if self._reporter is not None:
            self._reporter.configured([change.key for change in plan.effective])
        return None

    def _refused(self, why: str) -> str:
        self._context.log("err", "CONFIG", f"the configuration was not reloaded: {why}")
        if self._reporter is not None:
            self._reporter.reload_rejected(why)
        return why
