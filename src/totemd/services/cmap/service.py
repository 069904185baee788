"""The cmap service: the key/value map of a node, and the check of config_version between nodes (chapter "Services").

Every node announces its totem.config_version during synchronization. A node that joins other nodes for the first time
shuts down if any of them has a newer version, because its own nodelist may be incomplete. Unlike in corosync, a node
whose own version is newer may join. As in corosync, the check never stops existing members.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import ClassVar, Final

from totemd.config.model import CmapEntry, CmapType, CmapValue
from totemd.errors import BadPacket, Code, ServiceError
from totemd.ids import NodeId, RingId
from totemd.limits import CMAP_BYTES_MAX, CMAP_KEYS_MAX
from totemd.services.base import Host, Listener, ServiceId
from totemd.services.cmap import rules
from totemd.services.cmap.live import POLL_S, LiveKeys
from totemd.services.cmap.statistics import Statistics
from totemd.services.cmap.store import Store
from totemd.services.cmap.tracking import ALL_KINDS, CmapChanged, Trackers, TrackKind
from totemd.totem.api import MembershipKind, RingMembership
from totemd.wire import cmap as wire
from totemd.wire.cmap import CmapReason

_CONFIGURATION_PREFIXES: Final = ("logging.", "totem.", "nodelist.", "quorum.", "uidgid.config.", "nozzle.")
"""Prefixes of the cmap keys that mirror corosync.conf. A reload deletes such keys if the file no longer has them."""

_DAEMON_PREFIXES: Final = ("runtime.", "internal_configuration.", "config.")
"""Prefixes of keys that the configuration file cannot set."""

_STALE_STATUS: Final = 1

_LIVE_TIMER: Final = "live keys"


class Cmap:
    """The cmap service (id 0): the typed key/value map that a node's daemon and clients share.

    The callback `addresses_of` returns a node's known IP addresses, one per link.
    """

    # The node must call `retry_pending` after synchronization, and whenever the send queue has room again.

    service_id: ClassVar[int] = ServiceId.CMAP
    name: ClassVar[str] = "cmap"
    message_kinds: ClassVar[int] = 1

    def __init__(self, host: Host, addresses_of: Callable[[NodeId], Sequence[str]]) -> None:
        self._host = host
        self._addresses_of = addresses_of
        self._store = Store()
        self._trackers = Trackers()
        self._live: list[LiveKeys] = []
        self.statistics = Statistics(host)
        """The stats.* keys. They form a separate, read-only map, which libcmap clients select with CMAP_MAP_STATS."""
        self._file_keys: frozenset[str] = frozenset()
        self._members: tuple[NodeId, ...] = ()
        self._versions: dict[NodeId, int] = {}
        """The config_version that each other member has announced during the current synchronization."""
        self._version_sent = False
        self._version_unsent = False
        """Whether a new config_version still has to be multicast."""
        self._checked = False
        """Whether this node has checked that no other member has a newer totem.config_version.

        A node checks only once, in its first ring with other nodes, and shuts down if its own version is outdated.
        """

    # requests of clients

    def get(self, key: str) -> CmapEntry:
        """Return the key's entry. Raise ServiceError (NOT_EXIST) if there is no such key."""
        self._refresh_live(key)
        entry = self._store.find(key)
        if entry is None:
            raise ServiceError(Code.NOT_EXIST, rules.why_missing(key))
        return entry

    def set(self, key: str, entry: CmapEntry) -> None:
        """Add or modify a key, possibly changing its type. Subscribers are notified only of an actual change.

        Raises ServiceError with one of these codes:

        - ACCESS: the key is read-only.
        - NAME_TOO_LONG: the key's name is invalid.
        - INVALID_PARAM: the value does not fit its type.
        - NO_MEMORY: the map is full.
        """
        self.check_writable(key)
        rules.check_key(key)
        entry = rules.checked(entry)
        self._check_capacity(key, entry)
        self._put(key, entry)

    def set_value(self, key: str, value: CmapValue) -> None:
        """Set a cmap key to `value`. An existing key keeps its type; a new key's type is inferred from `value`.

        Raise ServiceError if the key is read-only, its name is invalid, the value does not fit the type, or the map is
        full.
        """
        rules.check_key(key)
        old = self._store.find(key)
        self.set(key, rules.entry_of(value) if old is None else CmapEntry(old.type, value))

    def delete(self, key: str) -> None:
        """Delete a key. Raise ServiceError if it is read-only (ACCESS) or missing (NOT_EXIST)."""
        self.check_writable(key)
        self.get(key)
        self.withdraw(key)

    def adjust(self, key: str, step: int) -> None:
        """Add the signed 32-bit `step` to the integer value of `key`, wrapping around at the limits of its type.

        Raise ServiceError if the key is read-only (ACCESS), missing (NOT_EXIST) or not an integer (INVALID_PARAM).
        """
        if not -(1 << 31) <= step < 1 << 31:
            raise ServiceError(Code.INVALID_PARAM, f"the increment {step} does not fit in a signed 32-bit integer")
        self.check_writable(key)
        self._put(key, rules.adjusted(self.get(key), step))

    def iterate(self, prefix: str = "") -> list[tuple[str, CmapEntry]]:
        """Return a snapshot of all keys that start with `prefix`, in ASCII order.

        Raise ServiceError (NAME_TOO_LONG) if the prefix is invalid.
        """
        rules.check_prefix(prefix)
        self._refresh_live(prefix)
        return self._store.with_prefix(prefix)

    def walk(self, prefix: str = "") -> Iterator[tuple[str, CmapEntry]]:
        """Iterate lazily over the keys that start with `prefix`, in ASCII order, reading each when it is reached."""
        self._refresh_live(prefix)
        return self._store.walk(prefix)

    def track(self, listener: Listener, key: str, kinds: TrackKind = ALL_KINDS, *, prefix: bool = False) -> int:
        """Subscribe a client to changes of a cmap key, and return a handle for unsubscribing.

        If `prefix` is true, all keys that start with `key` are tracked. `kinds` selects additions, modifications or
        deletions. An invalid key name or empty `kinds` is accepted, but never produces an event.

        Raise ServiceError if `kinds` has an unknown bit (INVALID_PARAM) or there are too many subscriptions
        (NO_RESOURCES).
        """
        self._refresh_live(key)
        handle = self._trackers.add(listener, key, kinds, prefix)
        self._poll_live()
        return handle

    def untrack(self, handle: int) -> None:
        """Cancel a subscription to cmap changes. Raise ServiceError (NOT_EXIST) if the handle is unknown."""
        self._trackers.remove(handle)

    def disconnect(self, listener: Listener) -> None:
        """Cancel all of a disconnected client's subscriptions to cmap changes."""
        self._trackers.forget(listener)

    def check_writable(self, key: str) -> None:
        """Raise ServiceError (ACCESS) if only the daemon may change the key."""
        if rules.is_read_only(key):
            raise ServiceError(Code.ACCESS, f"{key} is read-only")

    def _check_capacity(self, key: str, entry: CmapEntry) -> None:
        old = self._store.find(key)
        if old is None and len(self._store) >= CMAP_KEYS_MAX:
            raise ServiceError(
                Code.NO_MEMORY, f"cannot add {key}: cmap already has the maximum of {CMAP_KEYS_MAX} keys"
            )
        growth = rules.size_of(key, entry) - (0 if old is None else rules.size_of(key, old))
        if growth > 0 and self._store.bytes + growth > CMAP_BYTES_MAX:
            raise ServiceError(
                Code.NO_MEMORY, f"cannot set {key}: cmap would exceed its limit of {CMAP_BYTES_MAX} bytes"
            )

    # for the daemon itself

    def add_live(self, keys: LiveKeys) -> None:
        """Register cmap keys whose values are computed when read. Clients that track them see changes within 1.5 s."""
        self._live.append(keys)
        self._write(keys)

    def _refresh_live(self, prefix: str) -> None:
        for keys in self._live:
            if keys.concern(prefix):
                self._write(keys)

    def _write(self, keys: LiveKeys) -> None:
        for key, entry in keys.read().items():
            self._put(key, entry)

    def _poll_live(self) -> None:
        tracked = [keys for keys in self._live if self._trackers.want_any_of(keys.prefix)]
        for keys in tracked:
            self._write(keys)
        if tracked:
            self._host.set_timer(_LIVE_TIMER, POLL_S, self._poll_live)

    def find(self, key: str) -> CmapEntry | None:
        """Return the key's entry, or None."""
        return self._store.find(key)

    def publish(self, key: str, entry: CmapEntry) -> None:
        """Set a key on behalf of the daemon, even a read-only one. Raise ServiceError for an invalid name or value."""
        rules.check_key(key)
        self._put(key, rules.checked(entry))

    def withdraw(self, key: str) -> None:
        """Delete a key, if there is one, on behalf of the daemon."""
        change = self._store.drop(key)
        if change is not None:
            self._changed(change)

    def replace_configuration(self, entries: Mapping[str, CmapEntry]) -> None:
        """Atomically replace the cmap keys that come from corosync.conf with `entries`.

        Configuration keys that are missing from `entries` are deleted, even if a client set them. The daemon's own
        keys, such as runtime.*, are never changed. If ServiceError is raised, the map is unchanged.
        """
        # Trackers are notified once all changes are applied: first of deletions, then of the rest, each in key order.
        new = {}
        for key, entry in sorted(entries.items()):
            if key.startswith(_DAEMON_PREFIXES):
                self._host.log("warning", f"{key} in the configuration file is ignored: the daemon itself sets it")
                continue
            rules.check_key(key)
            new[key] = rules.checked(entry)
        changes = [self._store.drop(key) for key in self._configuration_keys() if key not in new]
        changes += [self._store.put(key, entry) for key, entry in new.items()]
        self._file_keys = frozenset(new)
        for change in changes:
            if change is not None:
                self._changed(change)

    def _configuration_keys(self) -> list[str]:
        return [
            key
            for key, _ in self._store.with_prefix("")
            if key in self._file_keys or key.startswith(_CONFIGURATION_PREFIXES)
        ]

    def is_joined(self, nodeid: NodeId) -> bool:
        """Return whether the runtime.members keys in cmap show the node as a member of the ring."""
        status = self._store.find(f"runtime.members.{nodeid}.status")
        return status is not None and status.value == "joined"

    def _put(self, key: str, entry: CmapEntry) -> None:
        change = self._store.put(key, entry)
        if change is not None:
            self._changed(change)

    def _changed(self, change: CmapChanged) -> None:
        if change.key == wire.CONFIG_VERSION_KEY:
            self._version_unsent = True
            self.retry_pending()
        self._trackers.tell(change)

    # config_version between the nodes

    def _own_version(self) -> int | None:
        entry = self._store.find(wire.CONFIG_VERSION_KEY)
        if entry is None or entry.type is not CmapType.U64 or not isinstance(entry.value, int):
            return None
        return entry.value

    def retry_pending(self) -> bool:
        """Retry announcing this node's new config_version to the members, if the announcement is still unsent.

        Return True if nothing is left to send.
        """
        if not self._version_unsent:
            return True
        if self._host.sync_in_progress:
            return False
        if self._host.multicast(wire.encode_config_version(CmapReason.NEW_CONFIG_VERSION, self._own_version())):
            self._version_unsent = False
        return not self._version_unsent

    def receive(self, function: int, sender: NodeId, message: bytes) -> None:
        """Record the config_version that node `sender` has multicast. Raise BadPacket if the message is invalid."""
        if function != wire.CMAP_MCAST:
            raise BadPacket("cmap unknown function", str(function))
        version = wire.config_version_of(wire.decode_cmap_values(message))
        if version is None:
            return
        if sender != self._host.nodeid:
            self._versions[sender] = version
        self.publish(f"runtime.members.{sender}.config_version", CmapEntry(CmapType.U64, version))

    def membership_changed(self, change: RingMembership) -> None:
        """Update each node's status and join count under runtime.members."""
        for nodeid in change.left:
            if self.is_joined(nodeid):
                self.publish(f"runtime.members.{nodeid}.status", CmapEntry(CmapType.STRING, "left"))
        if change.kind is MembershipKind.REGULAR:
            for nodeid in change.members:
                if nodeid in change.joined or not self.is_joined(nodeid):
                    self._publish_joined(nodeid)

    def publish_addresses(self, nodeid: NodeId) -> None:
        """Write a member's current IP addresses to runtime.members.NODEID.ip."""
        addresses = self._addresses_of(nodeid)
        # As in corosync, addresses are numbered by position, not by link number, and each is followed by a space.
        text = "".join(f"r({count}) ip({address}) " for count, address in enumerate(addresses))
        if text:
            self.publish(f"runtime.members.{nodeid}.ip", CmapEntry(CmapType.STRING, text))

    def _publish_joined(self, nodeid: NodeId) -> None:
        prefix = f"runtime.members.{nodeid}"
        self.publish_addresses(nodeid)
        count = self._store.find(f"{prefix}.join_count")
        joins = count.value if count is not None and count.type is CmapType.U32 else 0
        assert isinstance(joins, int)
        self.publish(f"{prefix}.join_count", CmapEntry(CmapType.U32, min(joins + 1, 0xFFFFFFFF)))
        self.publish(f"{prefix}.status", CmapEntry(CmapType.STRING, "joined"))

    def sync_init(self, transitional: tuple[NodeId, ...], members: tuple[NodeId, ...], ring: RingId) -> None:
        """Start synchronizing a new ring, discarding the config_version values announced earlier."""
        self._members = members
        self._versions = {}
        self._version_sent = False

    def sync_process(self) -> bool:
        """Multicast this node's config_version, once per synchronization. Return False if the send queue is full."""
        if not self._version_sent:
            if not self._host.multicast(wire.encode_config_version(CmapReason.SYNC, self._own_version())):
                return False
            self._version_sent = True
            self._version_unsent = False
        return True

    def sync_activate(self) -> None:
        """Shut down if another member has a newer config_version than this node.

        The check runs only the first time that this node synchronizes with other nodes. It is skipped if the local
        corosync.conf sets no config_version.
        """
        if self._checked or len(self._members) < 2:
            return
        self._checked = True
        own = self._own_version() or 0
        others = {nodeid: version for nodeid, version in self._versions.items() if nodeid in self._members}
        newest = max(others, key=lambda nodeid: others[nodeid], default=self._host.nodeid)
        version = others.get(newest, 0)
        if own and version > own:
            reason = (
                f"this node's configuration has config_version {own}, but node {newest} has {version}: "
                "copy the newer configuration file to this node, then start again"
            )
            self._host.log("crit", reason)
            self._host.shut_down(reason, status=_STALE_STATUS)
        elif own and version < own:
            self._host.log(
                "warning",
                f"this node's configuration has config_version {own}, but the other members have at most {version}: "
                "copy the newer configuration file to them, then reload",
            )

    def sync_abort(self) -> None:
        """Abort synchronization after another membership change. The next synchronization starts from scratch."""
        self._version_sent = False
