"""The cmap keys that list the daemon's services and count their messages (cmap_keys(7)).

To keep message handling fast, each message only increments counters. The keys are built when a client reads them.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from totemd.config.model import CmapEntry, CmapType
from totemd.services.base import Service
from totemd.services.cmap import Cmap, LiveKeys

BLACKBOX_PREFIX: Final = "runtime.blackbox."
_BLACKBOX_KEYS: Final = (f"{BLACKBOX_PREFIX}dump_flight_data", f"{BLACKBOX_PREFIX}dump_state")

_TRAFFIC_PREFIX: Final = "runtime.services."


class Traffic:
    """Counts of delivered and sent messages since startup, per service and message type."""

    def __init__(self) -> None:
        self._names: dict[int, str] = {}
        self._received: dict[int, int] = {}
        self._sent: dict[int, int] = {}

    def add(self, service: Service) -> None:
        """Create the counters for each message type of a service."""
        for function in range(service.message_kinds):
            kind = service.service_id << 16 | function
            self._names[kind] = f"{_TRAFFIC_PREFIX}{service.name}.{function}"
            self._received[kind] = self._sent[kind] = 0

    def received(self, service: int, function: int, count: int = 1) -> None:
        """Add `count` to the number of delivered messages of this service and message type (`function`)."""
        kind = service << 16 | function
        if kind in self._received:  # ignore unknown kinds, whose number is unbounded
            self._received[kind] += count

    def sent(self, message: bytes, count: int = 1) -> None:
        """Count `count` sent messages. Their service and message type are read from the header of `message`."""
        kind = int.from_bytes(message[:4], "little")
        if kind in self._sent:
            self._sent[kind] += count

    def entries(self) -> Mapping[str, CmapEntry]:
        """Return the per-service message counters as cmap keys under runtime.services."""
        keys = {}
        for word, counts in (("rx", self._received), ("tx", self._sent)):
            for kind, count in counts.items():
                keys[f"{self._names[kind]}.{word}"] = CmapEntry(CmapType.U64, count)
        return keys


def publish_knet_defaults(cmap: Cmap, token_ms: int) -> None:
    """Publish default knet settings in the cmap although knet is not in use. corosync does the same, and clients may
    read these keys.
    """
    prefix = "runtime.config.totem"
    numbers = {"knet_compression_threshold": 0, "knet_mtu": 0, "knet_pmtud_interval": 30}
    numbers |= {"interface.0.knet_ping_interval": token_ms // 4, "interface.0.knet_ping_timeout": token_ms // 2}
    for key, number in numbers.items():
        cmap.publish(f"{prefix}.{key}", CmapEntry(CmapType.U32, number))
    cmap.publish(f"{prefix}.knet_compression_level", CmapEntry(CmapType.I32, 0))
    cmap.publish(f"{prefix}.knet_compression_model", _text("none"))


def publish_services(cmap: Cmap, services: Iterable[Service], traffic: Traffic) -> None:
    """Publish the list of services in the cmap, and register their message counters as keys that are computed when
    read."""
    for service in services:
        ident, name = int(service.service_id), service.name
        cmap.publish(f"internal_configuration.service.{ident}.name", _text(f"corosync_{name}"))
        cmap.publish(f"internal_configuration.service.{ident}.ver", CmapEntry(CmapType.U32, 0))
        cmap.publish(f"{_TRAFFIC_PREFIX}{name}.service_id", CmapEntry(CmapType.U16, ident))
    cmap.add_live(LiveKeys(_TRAFFIC_PREFIX, traffic.entries))
    for key in _BLACKBOX_KEYS:
        cmap.publish(key, _text("no"))


def _text(text: str) -> CmapEntry:
    return CmapEntry(CmapType.STRING, text)
