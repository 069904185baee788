"""The knet settings that corosync publishes in the cmap, including defaults (cmap_keys(7), runtime.config)."""

from totemd.config.model import CmapEntry, CmapType, KnetSettings


def knet_keys(knet: KnetSettings) -> dict[str, CmapEntry]:
    """Return the cmap entries under runtime.config.totem that show knet's MTU, ping and compression settings."""
    first = knet.links[0]
    numbers = {
        "knet_compression_threshold": knet.compression_threshold,
        "knet_mtu": first.mtu_bytes,
        "knet_pmtud_interval": round(first.mtu_interval_s),
    }
    for link in knet.links:
        numbers[f"interface.{link.number}.knet_ping_interval"] = round(link.ping_interval_s * 1000)
        numbers[f"interface.{link.number}.knet_ping_timeout"] = round(link.ping_timeout_s * 1000)
    keys = {f"runtime.config.totem.{name}": CmapEntry(CmapType.U32, number) for name, number in numbers.items()}
    keys["runtime.config.totem.knet_compression_level"] = CmapEntry(CmapType.I32, knet.compression_level)
    keys["runtime.config.totem.knet_compression_model"] = CmapEntry(CmapType.STRING, knet.compression)
    return keys
