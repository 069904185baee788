"""The knet transport's links, keys and options, from the sections totem and totem.interface (corosync.conf(5))."""

from collections.abc import Mapping
from typing import Final

from totemd.config.document import Document, Table
from totemd.config.model import KnetSettings, LinkMode, LinkSettings, NodeEntry
from totemd.config.sealing import DEFAULT_KEYFILE

DEFAULT_PORT: Final = 5405
"""The default UDP port of knet link 0. Link N defaults to this port plus N."""

# The same minimum as for Totem timeouts. With an interval of zero, a node would do nothing but ping.
_PING_MIN_MS: Final = 30
"""Minimum interval between knet pings, in ms."""
_PONG_COUNT: Final = 2
_PRECISION: Final = 2048
_PMTUD_INTERVAL_S: Final = 30
_CIPHERS: Final = ("none", "aes128", "aes192", "aes256")


def read_knet(document: Document, local: NodeEntry, times: Mapping[str, int]) -> KnetSettings:
    """Read the knet settings. Raise ConfigError if they are invalid."""
    totem = document.table("totem")
    if "nozzle" in document.tables:
        text = "totemd does not create a nozzle interface; remove this section"
        raise document.tables["nozzle"].error("", text)
    cipher, hash_name = _cipher_and_hash(document, totem)
    keyfile, key = _key(document, cipher, hash_name)
    links = tuple(_link(document, number, times["token"], ipv6=":" in address) for number, address in local.links)
    _check_distinct_sockets(document, local, links)
    return KnetSettings(
        links=links,
        mode=LinkMode(totem.text("link_mode") or "passive"),
        cipher=cipher,
        hash=hash_name,
        keyfile=keyfile,
        key=key,
        compression=totem.text("knet_compression_model") or "none",
        compression_threshold=totem.number("knet_compression_threshold") or 0,
        compression_level=totem.number("knet_compression_level") or 0,
    )


def _check_distinct_sockets(document: Document, local: NodeEntry, links: tuple[LinkSettings, ...]) -> None:
    taken: dict[tuple[str, int], int] = {}
    for link in links:
        address = local.bind_addresses[link.number]
        other = taken.setdefault((address, link.port), link.number)
        if other != link.number:
            text = f"links {other} and {link.number} both use {address} port {link.port}; give each its own mcastport"
            raise document.nodes[local.position].error(f"ring{link.number}_addr", text)


def _link(document: Document, number: int, token_ms: int, *, ipv6: bool) -> LinkSettings:
    totem, section = document.table("totem"), document.table(f"totem.interface.{number}")
    if section.text("knet_transport") == "sctp":
        text = 'totemd does not support "sctp", and knet is phasing it out; write udp, or remove this setting'
        raise section.error("knet_transport", text)
    port = section.number("mcastport")
    if port == 0:
        raise section.error(
            "mcastport", f"invalid port 0; give a port from 1 to 65535, or leave it out for {DEFAULT_PORT}"
        )
    pongs = section.number("knet_pong_count") or _PONG_COUNT
    priority = section.number("knet_link_priority")
    mtu, least = totem.number("knet_mtu") or 0, 1280 if ipv6 else 576
    if mtu and not least <= mtu <= 65535:
        raise totem.error(
            "knet_mtu", f"invalid MTU {mtu}: expected {least} to 65535 bytes, or 0 for automatic discovery"
        )
    return LinkSettings(
        number=number,
        port=DEFAULT_PORT + number if port is None else port,
        ping_interval_s=_ping_time(document, section, "knet_ping_interval", token_ms // (2 * pongs), _PING_MIN_MS),
        ping_timeout_s=_ping_time(document, section, "knet_ping_timeout", token_ms // pongs, 2 * _PING_MIN_MS),
        priority=1 if priority is None else priority,
        pong_count=pongs,
        precision=section.number("knet_ping_precision") or _PRECISION,
        mtu_bytes=mtu,
        mtu_interval_s=totem.number("knet_pmtud_interval") or _PMTUD_INTERVAL_S,
    )


def _ping_time(document: Document, section: Table, key: str, derived_ms: int, least_ms: int) -> float:
    """Read the option `key`, a knet ping interval or timeout, and return it in seconds.

    If it is unset, use `derived_ms`, which is derived from the token timeout. If it is below `least_ms`, warn and use
    `least_ms`.
    """
    # A low value is not an error, because corosync accepts any value.
    found = section.number(key) or derived_ms
    if found < least_ms:
        if section.number(key):
            text = f"{found} ms is too short; using the minimum of {least_ms} ms"
        else:
            text = (
                f"the default of {found} ms, derived from token and knet_pong_count, is too short; "
                f"using the minimum of {least_ms} ms"
            )
        document.warn(section.warning(key, text))
    return max(found, least_ms) / 1000


def _cipher_and_hash(document: Document, totem: Table) -> tuple[str, str]:
    """Return the names of the cipher and the hash that protect knet's packets. Raise ConfigError if
    they are unusable."""
    secure = totem.text("secauth") == "on"
    cipher = totem.text("crypto_cipher") or ("aes256" if secure else "none")
    hash_name = totem.text("crypto_hash") or ("sha256" if secure else "none")
    if cipher not in _CIPHERS:
        allowed = ", ".join(_CIPHERS[:-1])
        raise totem.error("crypto_cipher", f'knet does not support the cipher "{cipher}"; use {allowed} or aes256')
    if cipher != "none" and hash_name == "none":
        text = f"with transport knet, the cipher {cipher} needs a hash algorithm; write crypto_hash: sha256"
        raise totem.error("crypto_hash" if "crypto_hash" in totem.values else "crypto_cipher", text)
    if totem.values.keys().isdisjoint(("secauth", "crypto_cipher", "crypto_hash")):
        text = (
            "secauth is not set, so the ring is NOT encrypted. Versions of corosync after 3.1.10 encrypt by "
            "default and cannot join such a ring. To encrypt, run corosync-keygen and write secauth: on. "
            "To stay unencrypted, write secauth: off"
        )
        document.warn(totem.warning("secauth", text))
    if cipher == "none" and hash_name != "none":
        text = (
            "with a hash but without a cipher, nodes that run corosync 3.1.7 (libknet 1.25) sometimes stop "
            "communicating; write crypto_cipher: aes256"
        )
        document.warn(totem.warning("crypto_hash", text))
    return cipher, hash_name


def _key(document: Document, cipher: str, hash_name: str) -> tuple[str | None, bytes]:
    """Return where knet's encryption key comes from, as (key file path, inline totem.key). At most one of the two is
    set; neither is if no key is used.
    """
    totem = document.table("totem")
    if hash_name == "none":
        for key in ("keyfile", "key"):
            if key in totem.values:
                text = (
                    "the key is ignored because encryption and authentication are off; write secauth: on, or remove "
                    "this setting"
                )
                document.warn(totem.warning(key, text))
        return None, b""
    if "key" in totem.values:
        return None, totem.octets("key")
    keyfile = totem.text("keyfile") or DEFAULT_KEYFILE
    if not keyfile.startswith("/"):
        raise totem.error("keyfile", f'"{keyfile}" is not an absolute path; give a path that begins with /')
    return keyfile, b""
