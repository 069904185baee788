"""The adapter through which services use their node's ring, timers, log and state files (`services.base.Host`)."""

from collections.abc import Callable, Sequence
from typing import Protocol

from totemd.groups.layer import Groups
from totemd.ids import NodeId
from totemd.node.context import NodeContext
from totemd.node.effects import ReopenLogs
from totemd.node.files import Files
from totemd.node.registry import ServiceRegistry
from totemd.node.unicast import UnorderedUnicasts
from totemd.totem.effects import Log
from totemd.totem.membership.state import State
from totemd.totem.ring import Ring
from totemd.wire.groups import SERVICE_GROUP, Buffer


class NodeControl(Protocol):
    """The interface through which a service queries quorum, stops the daemon or reloads the configuration."""

    @property
    def has_quorum(self) -> bool: ...

    def shut_down(self, reason: str, *, status: int = 0, at_once: bool = False) -> None: ...

    def request_reload(self, done: Callable[[str | None], None]) -> None: ...


class ServiceHost:
    """The interface through which a service, such as cpg, multicasts, sets timers, logs and stores files. Each
    service has its own instance, so that log lines carry its name.
    """

    def __init__(
        self,
        context: NodeContext,
        ring: Ring,
        groups: Groups,
        registry: ServiceRegistry,
        unicasts: UnorderedUnicasts,
        files: Files,
        control: NodeControl,
        subsystem: str,
    ) -> None:
        self._context = context
        self._ring = ring
        self._groups = groups
        self._registry = registry
        self._unicasts = unicasts
        self._files = files
        self._control = control
        self._subsystem = subsystem

    @property
    def nodeid(self) -> NodeId:
        return self._context.nodeid

    @property
    def now(self) -> float:
        return self._context.now

    @property
    def sync_in_progress(self) -> bool:
        return self._context.synchronizing

    @property
    def sync_at_once(self) -> bool:
        return self._registry.sync.at_once

    @property
    def between_rings(self) -> bool:
        return self._context.synchronizing or self._ring.state is not State.OPERATIONAL

    def multicast(self, message: bytes, *, safe: bool = False, needs_confirmation: bool = True) -> bool:
        # Messages sent while sync collects a service's state belong to the sync; all others wait until it ends.
        accepted = self._groups.multicast(
            SERVICE_GROUP,
            message,
            safe=safe,
            after_sync=not self._registry.sync.collecting,
            needs_confirmation=needs_confirmation,
        )
        if accepted:
            self._registry.traffic.sent(message)
        else:
            self._registry.needs_retry = True
        return accepted

    def multicast_all(
        self, heads: Sequence[bytes], data: Sequence[Buffer], *, fill: bool, needs_confirmation: bool = True
    ) -> int:
        count = self._groups.multicast_all(heads, data, fill=fill, needs_confirmation=needs_confirmation)
        if count:
            self._registry.traffic.sent(heads[0], count)
        return count

    def whisper(self, nodeid: NodeId, group: bytes, pid: int, data: bytes) -> bool:
        return self._unicasts.say(nodeid, group, pid, data)

    def set_timer(self, name: str, delay_s: float, action: Callable[[], None]) -> None:
        self._context.timers.set(f"{self._subsystem} {name}", self._context.now + delay_s, action)

    def cancel_timer(self, name: str) -> None:
        self._context.timers.cancel(f"{self._subsystem} {name}")

    def log(self, level: str, text: str) -> None:
        self._context.emit(Log(level, self._subsystem, text))

    @property
    def has_quorum(self) -> bool:
        return self._control.has_quorum

    def load(self, name: str) -> bytes | None:
        return self._files.load(name)

    def persist(self, name: str, data: bytes, stored: Callable[[str | None], None] | None = None) -> None:
        self._files.persist(name, data, stored)

    def shut_down(self, reason: str, *, status: int = 0, at_once: bool = False) -> None:
        self._control.shut_down(reason, status=status, at_once=at_once)

    def request_reload(self, done: Callable[[str | None], None]) -> None:
        self._control.request_reload(done)

    def reopen_logs(self) -> None:
        self._context.emit(ReopenLogs())
