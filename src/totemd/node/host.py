"""The adapter through which services use their node's ring, timers, log and state files (`services.base.Host`)."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from totemd.ids import NodeId
from totemd.node.effects import ReopenLogs
from totemd.totem.core import State
from totemd.totem.effects import Log
from totemd.wire.groups import SERVICE_GROUP, Buffer

if TYPE_CHECKING:
    from totemd.node.node import Node


class ServiceHost:
    """A service's view of the node. One instance per service, so that log lines carry the service's name."""

    def __init__(self, node: "Node", subsystem: str) -> None:
        self._node = node
        self._subsystem = subsystem

    @property
    def nodeid(self) -> NodeId:
        return self._node.nodeid

    @property
    def now(self) -> float:
        return self._node.now

    @property
    def sync_in_progress(self) -> bool:
        return self._node.sync_in_progress

    @property
    def sync_at_once(self) -> bool:
        return self._node.sync.at_once

    @property
    def between_rings(self) -> bool:
        return self._node.synchronizing or self._node.ring.state is not State.OPERATIONAL

    def multicast(self, message: bytes, *, safe: bool = False) -> bool:
        # Messages sent while sync collects a service's state belong to the sync; all others wait until it ends.
        node = self._node
        accepted = node.groups.multicast(SERVICE_GROUP, message, safe=safe, after_sync=not node.sync.collecting)
        if accepted:
            node.traffic.sent(message)
        else:
            node.refused = True
        return accepted

    def multicast_all(self, heads: Sequence[bytes], data: Sequence[Buffer], *, fill: bool) -> int:
        node = self._node
        count = node.groups.multicast_all(heads, data, fill=fill)
        if count:
            node.traffic.sent(heads[0], count)
        return count

    def whisper(self, nodeid: NodeId, group: bytes, pid: int, data: bytes) -> bool:
        return self._node.whispers.say(nodeid, group, pid, data)

    def set_timer(self, name: str, delay_s: float, action: Callable[[], None]) -> None:
        self._node.timers.set(f"{self._subsystem} {name}", self._node.now + delay_s, action)

    def cancel_timer(self, name: str) -> None:
        self._node.timers.cancel(f"{self._subsystem} {name}")

    def log(self, level: str, text: str) -> None:
        self._node.emit(Log(level, self._subsystem, text))

    @property
    def has_quorum(self) -> bool:
        return self._node.has_quorum

    def load(self, name: str) -> bytes | None:
        return self._node.files.load(name)

    def persist(self, name: str, data: bytes, stored: Callable[[str | None], None] | None = None) -> None:
        self._node.files.persist(name, data, stored)

    def shut_down(self, reason: str, *, status: int = 0, at_once: bool = False) -> None:
        self._node.shut_down(reason, status=status, at_once=at_once)

    def request_reload(self, done: Callable[[str | None], None]) -> None:
        self._node.request_reload(done)

    def reopen_logs(self) -> None:
        self._node.emit(ReopenLogs())
