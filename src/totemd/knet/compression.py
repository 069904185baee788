"""Compression of the ring's packets (protocol/, chapter "knet", section "Compression").

Each sender chooses its own algorithm (knet_compression_model), and every receiver must support that algorithm.
"""

import importlib
from typing import Final, Protocol

from totemd.errors import BadPacket
from totemd.knet.packets import PACKET_SIZE_MAX

MODELS: Final = ("none", "zlib", "lz4", "lz4hc", "lzo2", "lzma", "bzip2", "zstd")
"""The values of `totem.knet_compression_model`, indexed by their code in datagrams."""

PACKAGES: Final = {"lz4": "lz4", "lz4hc": "lz4", "lzo2": "python-lzo"}
"""The Python package to install for each compression algorithm that the standard library lacks."""

THRESHOLD_DEFAULT: Final = 100
"""Default compression threshold in bytes. Shorter packets are sent uncompressed."""

_LEVELS: Final = {"zlib": (1, 9), "lzma": (0, 9), "bzip2": (1, 9), "zstd": (1, 22), "lz4hc": (1, 12)}


class Compression(Protocol):
    """The interface of a compression algorithm (a "model" in knet's terms)."""

    def compress(self, data: bytes, level: int, /) -> bytes:
        """Compress `data`. The result is usually, but not always, shorter."""

    def expand(self, data: bytes, /) -> bytes:
        """Decompress a packet.

        If the data is corrupt or expands beyond PACKET_SIZE_MAX, an exception of any type may be raised.
        """


class _Decompressor(Protocol):
    """The interface of the standard library's streaming decompressors."""

    @property
    def eof(self) -> bool: ...

    def decompress(self, data: bytes, max_length: int, /) -> bytes: ...


def _expand(decompressor: _Decompressor, data: bytes) -> bytes:
    expanded = decompressor.decompress(data, PACKET_SIZE_MAX + 1)
    if len(expanded) > PACKET_SIZE_MAX:
        raise ValueError(f"the packet decompresses to more than {PACKET_SIZE_MAX} bytes")
    if not decompressor.eof:
        raise ValueError("the compressed packet is truncated")
    return expanded


class _Zlib:
    def __init__(self) -> None:
        import zlib

        # Store the functions, because an attribute of a compiled class cannot be a module.
        self._compress = zlib.compress
        self._decompressor = zlib.decompressobj

    def compress(self, data: bytes, level: int) -> bytes:
        return self._compress(data, level)

    def expand(self, data: bytes) -> bytes:
        return _expand(self._decompressor(), data)


class _Lzma:
    MEMORY_MAX = 128 * 1024 * 1024

    def __init__(self) -> None:
        import lzma

        self._compress = lzma.compress
        self._decompressor = lzma.LZMADecompressor
        self._format = lzma.FORMAT_XZ

    def compress(self, data: bytes, level: int) -> bytes:
        return self._compress(data, preset=level)

    def expand(self, data: bytes) -> bytes:
        return _expand(self._decompressor(self._format, self.MEMORY_MAX), data)


class _Bzip2:
    def __init__(self) -> None:
        import bz2

        self._compress = bz2.compress
        self._decompressor = bz2.BZ2Decompressor

    def compress(self, data: bytes, level: int) -> bytes:
        return self._compress(data, level)

    def expand(self, data: bytes) -> bytes:
        return _expand(self._decompressor(), data)


class _Zstd:
    def __init__(self) -> None:
        from compression import zstd

        self._compress = zstd.compress
        self._decompressor = zstd.ZstdDecompressor

    def compress(self, data: bytes, level: int) -> bytes:
        return self._compress(data, level)

    def expand(self, data: bytes) -> bytes:
        return _expand(self._decompressor(), data)


class _Lz4:
    def __init__(self, mode: str) -> None:
        self._lz4 = importlib.import_module("lz4.block")
        self._mode = mode

    def compress(self, data: bytes, level: int) -> bytes:
        how = {"acceleration": level} if self._mode == "fast" else {"compression": level}
        made: bytes = self._lz4.compress(data, mode=self._mode, store_size=False, **how)
        return made

    def expand(self, data: bytes) -> bytes:
        made: bytes = self._lz4.decompress(data, uncompressed_size=PACKET_SIZE_MAX)
        return made


class _Lzo:
    def __init__(self) -> None:
        self._lzo = importlib.import_module("lzo")

    def compress(self, data: bytes, level: int) -> bytes:
        made: bytes = self._lzo.compress(data, 1, False)
        return made

    def expand(self, data: bytes) -> bytes:
        made: bytes = self._lzo.decompress(data, False, PACKET_SIZE_MAX)
        return made


def load(model: str) -> Compression:
    """Load the compression algorithm named `model`, which must not be "none". Raise ImportError if its Python
    package is not installed.
    """
    if model == "zlib":
        return _Zlib()
    if model == "lzma":
        return _Lzma()
    if model == "bzip2":
        return _Bzip2()
    if model == "zstd":
        return _Zstd()
    if model == "lzo2":
        return _Lzo()
    return _Lz4("fast" if model == "lz4" else "high_compression")


def clamp_level(model: str, level: int) -> int:
    """Clamp a compression `level` to the usable range of the algorithm `model`, such as 1 to 9 for zlib."""
    least, most = _LEVELS.get(model, (1, 65537))
    return min(max(level, least), most)


class Expander:
    """Decompresses received packets, loading each compression algorithm when it is first needed."""

    def __init__(self) -> None:
        self._loaded: dict[int, Compression | None] = {}

    def expand(self, data: bytes, model: int) -> bytes:
        """Decompress a packet. Raise BadPacket if its compression algorithm is unavailable, or the data is corrupt
        or too long.
        """
        if model not in self._loaded and 0 < model < len(MODELS):
            try:
                self._loaded[model] = load(MODELS[model])
            except ImportError:
                self._loaded[model] = None
        compression = self._loaded.get(model)
        if compression is None:
            name = MODELS[model] if model < len(MODELS) else str(model)
            raise BadPacket(
                f"compressed by {name}, which this node cannot read",
                text=f"this node cannot read a packet compressed by {name}: install that compression library "
                "on this node, or change the sender's knet_compression_model",
            )
        try:
            return compression.expand(data)
        except Exception as error:
            # Each library raises its own exception types.
            raise BadPacket(
                "compressed, and damaged or too long",
                text=f"invalid knet packet: {MODELS[model]} decompression failed: {error}",
            ) from None


class CompressionStats:
    """Compression statistics: the number of packets, and their total size before and after."""

    __slots__ = ("count", "original_bytes", "size_bytes")

    def __init__(self) -> None:
        self.count = self.original_bytes = self.size_bytes = 0

    def add(self, original: int, size: int) -> None:
        """Record a packet that was compressed from `original` to `size` bytes."""
        self.count += 1
        self.original_bytes += original
        self.size_bytes += size
