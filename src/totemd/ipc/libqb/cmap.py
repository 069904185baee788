"""Serves the configuration map and the statistics map to libcmap clients (protocol/, chapter "Library messages").

A connection uses one of the two maps at a time, and can switch only while it has no iterators or trackers. Read-only
users cannot see keys that other clients have stored, which may hold secrets.
"""

from collections.abc import Callable, Iterator
from struct import Struct
from typing import Final, Protocol

from totemd.config.model import CmapEntry
from totemd.errors import Code, ServiceError
from totemd.ipc.libqb.api import Port, QbService
from totemd.ipc.libqb.cmap_values import NAME, decode_name, decode_value, encode_name, encode_value, value_size
from totemd.ipc.libqb.codec import REQUEST_HEADER, response
from totemd.ipc.libqb.handling import demand_size
from totemd.ipc.native.access import Level
from totemd.ipc.native.services import Services
from totemd.limits import QB_ITERATORS_MAX, QB_REPLY_VALUE_MAX, QB_TRACKERS_MAX, READER_SUBSCRIPTIONS_MAX
from totemd.record import record
from totemd.services.base import Listener, ServiceId
from totemd.services.cmap import CmapChanged, TrackKind
from totemd.services.cmap.rules import is_public

# The other flag bits of a track request are those of `TrackKind`.
TRACK_PREFIX: Final = 8
"""The flag with which a libcmap client tracks all keys that start with a given prefix, instead of one exact key."""

NOTIFY: Final = 9
"""The message id of the event that tells a libcmap client that a tracked key has changed."""

_NAME_AT: Final = REQUEST_HEADER.size
_FIELDS_AT: Final = _NAME_AT + NAME.size
_HANDLE: Final = Struct("=Q")
_SET: Final = Struct("=QB7x")
_SIZE: Final = Struct("=Q")
_STEP: Final = Struct("=i4x")
_TRACK: Final = Struct("=i4xQ")
_MAP: Final = Struct("=i4x")
_VALUE_HEADER: Final = Struct("=QB7x")
_NOTIFIED: Final = Struct("=i4xB7xB7xQQ")


class Map(Protocol):
    """The interface for reading, changing and tracking keys, common to cmap's configuration map and statistics map."""

    def get(self, key: str) -> CmapEntry: ...

    def check_writable(self, key: str) -> None: ...

    def set(self, key: str, entry: CmapEntry) -> None: ...

    def delete(self, key: str) -> None: ...

    def adjust(self, key: str, step: int) -> None: ...

    def walk(self, prefix: str = "") -> Iterator[tuple[str, CmapEntry]]: ...

    def track(self, listener: Listener, key: str, kinds: TrackKind = ..., *, prefix: bool = False) -> int: ...

    def untrack(self, handle: int) -> None: ...


class _Tracker:
    """A client's subscription to changes of cmap keys. Each notification carries the handle that the client chose."""

    def __init__(self, port: Port, client_handle: int) -> None:
        self._port = port
        self.client_handle = client_handle

    def push(self, event: object) -> None:
        """Notify the client that a cmap key has changed, provided that the client may read the key."""
        if type(event) is CmapChanged and _may_read(self._port, event.key):
            self._port.send_event(encode_notification(self.client_handle, event))


def _may_read(port: Port, key: str) -> bool:
    """Return whether the client may read a cmap key. Keys that could hold secrets need full access."""
    return port.level is Level.FULL or is_public(key)


def encode_notification(client_handle: int, change: CmapChanged) -> bytes:
    """Encode the libcmap event for a changed key. If the key has no old or no new value, that value has type 0 and
    length 0.
    """
    new = b"" if change.new is None else encode_value(change.new)
    old = b"" if change.old is None else encode_value(change.old)
    new_type = 0 if change.new is None else change.new.type.value
    old_type = 0 if change.old is None else change.old.type.value
    fields = _NOTIFIED.pack(change.kind, new_type, old_type, len(new), len(old))
    return response(NOTIFY, Code.OK, _HANDLE.pack(client_handle) + encode_name(change.key) + fields + new + old)


class CmapFront:
    """The handler for one libcmap client's requests, which owns that client's iterators and key trackers."""

    def __init__(self, services: Services, port: Port) -> None:
        self._port = port
        self._access = services.access
        self._maps: tuple[Map, ...] = (services.cmap, services.cmap.statistics)
        self._map = self._maps[0]
        self._handles = 0
        self._iterators: dict[int, Iterator[tuple[str, CmapEntry]]] = {}
        # Each value holds the cmap service's own handle for the subscription, and the tracker.
        self._trackers: dict[int, tuple[int, _Tracker]] = {}
        """This client's subscriptions to cmap key changes, keyed by the handle that the client was given."""

    def handle(self, function: int, message: bytes) -> bytes | None:
        """Serve a libcmap request and return its response."""
        # An error response is padded with zeros to the size of the request's normal response structure.
        request = _REQUESTS[function]
        try:
            demand_size(message, request.size_min)
            body = request.serve(self, message)
        except ServiceError as error:
            return response(request.response_id, error.code, bytes(request.body_size))
        return response(request.response_id, Code.OK, body)

    def close(self) -> None:
        """Release the client's iterators and trackers."""
        self._iterators.clear()
        for service_handle, _ in self._trackers.values():
            self._map.untrack(service_handle)
        self._trackers.clear()

    def _set(self, message: bytes) -> bytes:
        size, kind = _SET.unpack_from(message, _FIELDS_AT)
        start = _FIELDS_AT + _SET.size
        if size > len(message) - start:
            raise ServiceError(
                Code.INVALID_PARAM, f"truncated cmap set request: it declares a {size}-byte value, but contains less"
            )
        key = self._writable_key(message)
        self._map.check_writable(key)  # a read-only key must be reported before an invalid value
        self._map.set(key, decode_value(kind, message[start : start + size]))
        return b""

    def _delete(self, message: bytes) -> bytes:
        self._map.delete(self._writable_key(message))
        return b""

    def _writable_key(self, message: bytes) -> str:
        """Return the cmap key that a request wants to change. Raise ServiceError (ACCESS) if the client may not change
        it."""
        key = decode_name(message, _NAME_AT)
        self._access.check_library_key(self._port.credentials, key)
        return key

    def _get(self, message: bytes) -> bytes:
        (buffer_size,) = _SIZE.unpack_from(message, _FIELDS_AT)
        key = decode_name(message, _NAME_AT)
        if not _may_read(self._port, key):
            raise ServiceError(Code.ACCESS, f"read-only users may not read cmap key {key}")
        entry = self._map.get(key)
        value = encode_value(entry)
        if buffer_size == 0:  # the client wants only the type and length
            return _VALUE_HEADER.pack(len(value), entry.type.value)
        if buffer_size < len(value):
            raise ServiceError(
                Code.INVALID_PARAM,
                f"buffer of {buffer_size} bytes is too small for cmap key {key}: {len(value)} needed",
            )
        return _VALUE_HEADER.pack(len(value), entry.type.value) + value.ljust(
            min(buffer_size, QB_REPLY_VALUE_MAX), b"\0"
        )

    def _adjust(self, message: bytes) -> bytes:
        (step,) = _STEP.unpack_from(message, _FIELDS_AT)
        self._map.adjust(self._writable_key(message), step)
        return b""

    def _iterator_init(self, message: bytes) -> bytes:
        if len(self._iterators) >= QB_ITERATORS_MAX:
            raise ServiceError(Code.NO_SECTIONS, f"too many cmap iterators: the limit is {QB_ITERATORS_MAX}")
        iterator = self._map.walk(decode_name(message, _NAME_AT))
        if self._port.level is not Level.FULL:
            # Not a generator expression: when compiled, that would read all keys eagerly.
            iterator = filter(lambda pair: is_public(pair[0]), iterator)
        handle = self._new_handle()
        self._iterators[handle] = iterator
        return _HANDLE.pack(handle)

    def _iterator_next(self, message: bytes) -> bytes:
        key, entry = next(self._iterator(message), (None, None))
        if key is None or entry is None:
            raise ServiceError(Code.NO_SECTIONS, "the cmap iterator has no more keys")
        return encode_name(key) + _VALUE_HEADER.pack(value_size(entry), entry.type.value)

    def _iterator_finalize(self, message: bytes) -> bytes:
        self._iterator(message)
        del self._iterators[_handle_of(message)]
        return b""

    def _iterator(self, message: bytes) -> Iterator[tuple[str, CmapEntry]]:
        iterator = self._iterators.get(_handle_of(message))
        if iterator is None:
            raise ServiceError(Code.BAD_HANDLE, f"unknown cmap iterator handle {_handle_of(message)}")
        return iterator

    def _track_add(self, message: bytes) -> bytes:
        bits, client_handle = _TRACK.unpack_from(message, _FIELDS_AT)
        if bits & ~(TRACK_PREFIX | 7):
            raise ServiceError(Code.INVALID_PARAM, f"invalid cmap track type {bits:#x}: unknown flags are set")
        limit = QB_TRACKERS_MAX if self._port.level is Level.FULL else READER_SUBSCRIPTIONS_MAX
        if len(self._trackers) >= limit:
            raise ServiceError(Code.NO_RESOURCES, f"too many cmap trackers: the limit is {limit}")
        key = decode_name(message, _NAME_AT)
        tracker = _Tracker(self._port, client_handle)
        kinds = TrackKind(bits & ~TRACK_PREFIX)
        service_handle = self._map.track(tracker, key, kinds, prefix=bool(bits & TRACK_PREFIX))
        handle = self._new_handle()
        self._trackers[handle] = service_handle, tracker
        return _HANDLE.pack(handle)

    def _track_delete(self, message: bytes) -> bytes:
        handle = _handle_of(message)
        if handle not in self._trackers:
            raise ServiceError(Code.BAD_HANDLE, f"unknown cmap tracker handle {handle}")
        service_handle, tracker = self._trackers.pop(handle)
        self._map.untrack(service_handle)
        return _HANDLE.pack(tracker.client_handle)

    def _set_current_map(self, message: bytes) -> bytes:
        if self._iterators or self._trackers:
            raise ServiceError(
                Code.BUSY, "cannot switch cmap maps: close this connection's iterators and trackers first"
            )
        (number,) = _MAP.unpack_from(message, _NAME_AT)
        if not 0 <= number < len(self._maps):
            raise ServiceError(Code.NOT_EXIST, f"unknown cmap map {number}: expected 0 (icmap) or 1 (stats)")
        self._map = self._maps[number]
        return b""

    def _new_handle(self) -> int:
        self._handles += 1
        return self._handles


def _handle_of(message: bytes) -> int:
    handle: int = _HANDLE.unpack_from(message, _NAME_AT)[0]
    return handle


@record
class _Request:
    size_min: int
    response_id: int
    body_size: int
    """The number of zero bytes that follow the response header when this type of libcmap request fails."""
    serve: Callable[[CmapFront, bytes], bytes]
    for_readers: bool = False


_BY_HANDLE: Final = REQUEST_HEADER.size + _HANDLE.size
_REQUESTS: Final = (
    _Request(_FIELDS_AT + _SET.size, 0, 0, CmapFront._set),
    _Request(_FIELDS_AT, 1, 0, CmapFront._delete),
    _Request(_FIELDS_AT + _SIZE.size, 2, _VALUE_HEADER.size, CmapFront._get, for_readers=True),
    _Request(_FIELDS_AT + _STEP.size, 3, 0, CmapFront._adjust),
    _Request(_FIELDS_AT, 4, _HANDLE.size, CmapFront._iterator_init, for_readers=True),
    _Request(_BY_HANDLE, 5, NAME.size + _VALUE_HEADER.size, CmapFront._iterator_next, for_readers=True),
    _Request(_BY_HANDLE, 6, 0, CmapFront._iterator_finalize, for_readers=True),
    _Request(_FIELDS_AT + _TRACK.size, 7, _HANDLE.size, CmapFront._track_add, for_readers=True),
    _Request(_BY_HANDLE, 8, _HANDLE.size, CmapFront._track_delete, for_readers=True),
    _Request(REQUEST_HEADER.size + _MAP.size, 10, 0, CmapFront._set_current_map, for_readers=True),
)

SERVICE: Final[QbService] = QbService(
    name="cmap",
    service_id=ServiceId.CMAP,
    functions=len(_REQUESTS),
    flow_controlled=frozenset(),
    unanswered=frozenset(),
    make=CmapFront,
    for_readers=frozenset(ident for ident, request in enumerate(_REQUESTS) if request.for_readers),
)
