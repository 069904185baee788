"""Clients' subscriptions to process group and cmap events. Each event carries the id of the request that subscribed.

A service passes each event to the subscription's `push` method, which immediately encodes and queues it for the client.
That method never calls back into a service.
"""

from typing import Final

from totemd.ids import NodeId
from totemd.ipc.native.client import Client
from totemd.ipc.native.client import ShutdownCaller as ShutdownCaller
from totemd.ipc.native.client import Subscription as Subscription
from totemd.ipc.native.events import cmap_map, deliver_head, event_prefix, fragment_map, whisper_map
from totemd.ipc.native.frames import frame_head
from totemd.ipc.native.services import Services
from totemd.limits import FRAME_SIZE_MAX
from totemd.packed import bytes_head
from totemd.services.cmap import Cmap, CmapChanged, Statistics
from totemd.services.cpg import (
    CpgDelivered,
    CpgMembershipChanged,
    CpgPartialDelivered,
    CpgRun,
    CpgWhispered,
)

# Up to this size, the extra copy is cheaper than writing two buffers.
JOINED_BYTES_MAX: Final = 16384
"""Events up to this size are sent as one buffer. Larger ones keep their header and data in separate buffers."""

SENDERS_MAX: Final = 128
"""Maximum number of sending processes for which a subscription caches the encoded start of a delivery event."""

SHARED_BYTES_MIN: Final = 256
"""A CPG membership event larger than this is not copied for each local client. They all share one buffer."""


class GroupSubscription:
    """A client's membership in one process group, which forwards the group's messages and events to that client."""

    def __init__(self, services: Services, client: Client, ident: int, group: bytes, pid: int) -> None:
        self._services = services
        self._client = client
        self._ident = ident
        self.group = group
        self._own_process = (services.node.nodeid, pid)
        self._deliver_prefix = event_prefix("deliver", ident)
        self._sender_prefixes: dict[tuple[NodeId, int], bytes] = {}
        self._members_prefix = event_prefix("members", ident)

    def push(self, event: object) -> None:
        """Queue a process group event for the client. The event that reports the client's own leave ends the
        subscription."""
        if type(event) is CpgDelivered:
            self._deliver(event)
        elif type(event) is CpgMembershipChanged:
            encoded = self._services.group_events.encode(event)
            self._put(self._members_prefix, encoded, joined_max=SHARED_BYTES_MIN)
            if any((change.nodeid, change.pid) == self._own_process for change in event.left):
                self._client.end_group(self._ident, self.group, self)
        elif type(event) is CpgWhispered:
            self._client.event(self._ident, "whisper", whisper_map(event))
        elif type(event) is CpgPartialDelivered:
            self._client.event(self._ident, "fragment", fragment_map(event))

    def push_run(self, run: CpgRun) -> None:
        """Queue one delivery event for the client for each process group message in the batch `run`."""
        parts: list[bytes] = []
        for index, data in enumerate(run.data()):
            prefix, length = self._sender_prefix(run.nodeid, run.heads[index].pid), bytes_head(len(data))
            size_bytes = len(prefix) + len(length) + len(data)
            if not self._fits(size_bytes):
                return
            parts += [frame_head(size_bytes), prefix, length, data]
        self._client.send_chunks(parts if run.heads[0].size > JOINED_BYTES_MAX else [b"".join(parts)])

    def _sender_prefix(self, nodeid: NodeId, pid: int) -> bytes:
        """Return the encoded fields of a delivery event that precede its payload."""
        prefix = self._sender_prefixes.get((nodeid, pid))
        if prefix is None:
            if len(self._sender_prefixes) >= SENDERS_MAX:
                self._sender_prefixes.clear()
            prefix = self._deliver_prefix + deliver_head(self.group, nodeid, pid, 0).removesuffix(bytes_head(0))
            self._sender_prefixes[nodeid, pid] = prefix
        return prefix

    def _fits(self, size_bytes: int) -> bool:
        """Return whether an event of this size fits into a frame. Disconnect the client if it does not."""
        if size_bytes > FRAME_SIZE_MAX:
            self._client.close(f"an event of {size_bytes} bytes exceeds the frame size limit of {FRAME_SIZE_MAX}")
        return size_bytes <= FRAME_SIZE_MAX

    def disconnect(self) -> None:
        """Remove the client from its process group, because its connection has closed."""
        self._services.cpg.disconnect(self)

    def _deliver(self, event: CpgDelivered) -> None:
        self._put(self._deliver_prefix, self._services.group_events.encode(event), joined_max=JOINED_BYTES_MAX)

    def _put(self, prefix: bytes, encoded: bytes, *, joined_max: int) -> None:
        """Queue a process group event for the client, as one frame made of `prefix` followed by `encoded`.

        The two parts are copied into one buffer only if they total at most `joined_max` bytes.
        """
        # Data longer than `joined_max` bytes is queued without copying, so that all clients share one buffer.
        size_bytes = len(prefix) + len(encoded)
        if not self._fits(size_bytes):
            return
        head = frame_head(size_bytes) + prefix
        if size_bytes <= joined_max:
            self._client.send_chunks([head + encoded])
        else:
            self._client.send_chunks([head, encoded])


class CmapSubscription:
    """A client's subscription to change notifications for cmap keys."""

    def __init__(self, client: Client, ident: int, tracked: Cmap | Statistics) -> None:
        self._client = client
        self._ident = ident
        self._tracked = tracked

    def push(self, event: object) -> None:
        """Queue a key's change event."""
        if type(event) is CmapChanged:
            self._client.event(self._ident, "cmap", cmap_map(event))

    def disconnect(self) -> None:
        """End the subscription."""
        self._tracked.disconnect(self)
