"""Reloads the configuration file and publishes its keys in the cmap."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from totemd.config.model import CmapType, Configuration
from totemd.config.reload import compare
from totemd.errors import ServiceError
from totemd.node.effects import ReadConfiguration

if TYPE_CHECKING:
    from totemd.node.node import Node

ReloadDone = Callable[[str | None], None]


class Reloads:
    """Queues reload requests and applies the configuration that was read."""

    def __init__(self, node: "Node") -> None:
        self._node = node
        self._waiting: list[ReloadDone] = []
        self._reading: list[ReloadDone] | None = None
        """The callbacks that wait for the current read of the configuration file; None if no read is running. Later
        requests need a new read, as the file may have changed."""

    def request(self, done: ReloadDone) -> None:
        """Reload the configuration file, then call `done` with None or the error."""
        self._waiting.append(done)
        self._begin()

    def _begin(self) -> None:
        if self._waiting and self._reading is None:
            self._reading, self._waiting = self._waiting, []
            self._node.emit(ReadConfiguration())

    def read(self, configuration: Configuration | str) -> None:
        """Apply a reread configuration file and report the result to the waiting callbacks. If reading failed,
        `configuration` is the error text and nothing changes."""
        done, self._reading = self._reading or [], None
        error = self._refused(configuration) if isinstance(configuration, str) else self.apply(configuration)
        for callback in done:
            callback(error)
        self._begin()

    def publish(self, configuration: Configuration) -> None:
        """Publish the file's keys in the cmap, and derived values as daemon-owned keys. May raise ServiceError."""
        node, entries = self._node, configuration.entries
        node.cmap.replace_configuration({key: e for key, e in entries.items() if not key.startswith("runtime.")})
        for key, entry in entries.items():
            if key.startswith("runtime."):
                node.cmap.publish(key, entry)
        node.settings.forget()

    def is_granted(self, key: str) -> bool:
        """Return whether this cmap key grants access to a user or group."""
        entry = self._node.cmap.find(key)
        return entry is not None and entry.type is CmapType.U8 and entry.value == 1

    def apply(self, configuration: Configuration) -> str | None:
        """Make `configuration` the running configuration. Return None on success, or the reason why it was rejected."""
        node = self._node
        members = () if node.membership is None else node.membership.members
        plan = compare(node.configuration, configuration, members)
        for warning in plan.warnings:
            node.log("warning", "CONFIG", str(warning))
        if plan.errors:
            return self._refused("; ".join(map(str, plan.errors)))
        try:
            self.publish(plan.configuration)
        except ServiceError as error:
            return self._refused(str(error))
        node.configuration = plan.configuration
        node.nodelists.configured(plan.configuration)
        node.ring.set_parameters(node.ring_parameters(plan.configuration.totem))
        node.voting.store_bound(plan.configuration.totem.silence_s)
        node.access.settings = plan.configuration.access
        if node.votequorum is not None:
            listed = plan.configuration.votes if node.changes is not None else None
            node.votequorum.reconfigure(plan.configuration.quorum, listed)
        for change in plan.effective:
            node.log("info", "CONFIG", f"reloaded {change}")
        node.log("notice", "CONFIG", f"the configuration was reloaded: {len(plan.effective)} changes")
        if node.reporter is not None:
            node.reporter.configured([change.key for change in plan.effective])
        return None

    def _refused(self, why: str) -> str:
        self._node.log("err", "CONFIG", f"the configuration was not reloaded: {why}")
        if self._node.reporter is not None:
            self._node.reporter.not_configured(why)
        return why
