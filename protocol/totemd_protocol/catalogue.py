"""All packet definitions by name, and the format of the golden vectors (protocol/vectors/, one file per kind).

A vector has the bytes (`hex`), the decoded `fields`, its `provenance`, and the `ignored` ranges ([offset, size]):
unused bytes that corosync leaves uninitialized.
"""

from typing import Any

from construct import Construct

from totemd_protocol import groups, knet, native, nodelists, sealed, services, sync, totem

DEFINITIONS: dict[str, Construct] = {
    **dict(totem.PACKETS.values()),
    "announcement": totem.ANNOUNCEMENT,
    "nodelist": nodelists.NODELIST,
    "packed": groups.PACKED,
    "group_message": groups.GROUP_MESSAGE,
    **dict(sync.MESSAGES.values()),
    **dict(services.MESSAGES.values()),
    "native_frame": native.FRAME,
    "sealed": sealed.SEALED,
    **dict(sealed.MESSAGES.values()),
    **dict(knet.DATAGRAMS.values()),
}


def to_json(value: Any) -> Any:
    """Return `value` with every bytes object replaced by {"hex": ...}."""
    if isinstance(value, bytes):
        return {"hex": value.hex()}
    if isinstance(value, dict):
        return {key: to_json(item) for key, item in value.items()}
    return [to_json(item) for item in value] if isinstance(value, list) else value


def from_json(value: Any) -> Any:
    """Return `value` with every {"hex": ...} replaced by its bytes. This is the inverse of `to_json`."""
    if isinstance(value, dict):
        if value.keys() == {"hex"}:
            return bytes.fromhex(value["hex"])
        return {key: from_json(item) for key, item in value.items()}
    return [from_json(item) for item in value] if isinstance(value, list) else value
