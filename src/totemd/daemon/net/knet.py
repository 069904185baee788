"""Setup of the knet transport: loading the key file and compression package, and supplying random bytes.

Imported only for knet.
"""

import os
import stat
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Final

from totemd.config.model import Configuration, KnetSettings
from totemd.errors import ConfigError, MachineError
from totemd.ids import NodeId
from totemd.knet import Knet
from totemd.knet.cipher import KEY_SIZE_MAX, KEY_SIZE_MIN, Protection, make_cipher
from totemd.knet.compression import PACKAGES, load
from totemd.knet.link import Link
from totemd.node.links.knet_links import KnetMaker


class RandomBytes:
    """A source of random bytes that reads os.urandom in large blocks, to avoid a costly system call per packet."""

    DRAWN: Final = 4096

    def __init__(self) -> None:
        self._buffer, self._used = b"", 0

    def __call__(self, size: int) -> bytes:
        begin, end = self._used, self._used + size
        if end > len(self._buffer):
            self._buffer = os.urandom(max(self.DRAWN, size))
            begin, end = 0, size
        self._used = end
        return self._buffer[begin:end]


def read_protection(settings: KnetSettings) -> Protection:
    """Return knet's configured cipher, hash algorithm and key, reading the key file if there is one.

    Raises MachineError or ConfigError if the key is unreadable or has an invalid size.
    """
    key = settings.key
    if settings.keyfile is not None:
        key = _read_key(Path(settings.keyfile))
    if settings.hash != "none" and not KEY_SIZE_MIN <= len(key) <= KEY_SIZE_MAX:
        text = (
            f"the cluster key has {len(key)} bytes; {KEY_SIZE_MIN} to {KEY_SIZE_MAX} are allowed. "
            "Generate a valid key with corosync-keygen"
        )
        raise ConfigError(text, file=settings.keyfile or "", key="" if settings.keyfile else "totem.key")
    return Protection(settings.cipher, settings.hash, key)


def _read_key(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
                raise MachineError(
                    f"the key file {path} is not a regular file; "
                    "copy it from another node or, for a new cluster, create it with corosync-keygen"
                )
            return file.read(KEY_SIZE_MAX + 1)
    except FileNotFoundError:
        raise MachineError(
            f"the ring is encrypted, but there is no key file {path}; "
            "copy it from another node or, for a new cluster, create it with corosync-keygen"
        ) from None
    except PermissionError as refusal:
        raise MachineError(
            f"cannot read the key file {path}: {refusal.strerror}; only root and the daemon's user may read it: retry "
            "as one of them"
        ) from refusal
    except OSError as error:
        raise MachineError(
            f"cannot read the key file {path}: {error.strerror}; "
            "copy it from another node or, for a new cluster, create it with corosync-keygen"
        ) from error


def with_key(configuration: Configuration) -> Configuration:
    """Return the configuration with the key loaded from its key file.

    Raises ConfigError or MachineError if the key cannot be read or the compression package is missing.
    """
    transport = configuration.transport
    if transport.knet is None:
        return configuration
    _check_compression(configuration, transport.knet.compression)
    key = read_protection(transport.knet).key
    return replace(configuration, transport=replace(transport, knet=replace(transport.knet, key=key)))


def _check_compression(configuration: Configuration, model: str) -> None:
    if model == "none":
        return
    try:
        load(model)
    except ImportError:
        if package := PACKAGES.get(model):
            text = (
                f'"{model}" compression needs the Python package {package}; use zlib, or add LIBRARIES={package} to '
                f"make deb, make install or make image (in a virtual environment: pip install {package})"
            )
        else:
            text = f'"{model}" compression is missing in this build of Python; install totemd with a Python that has it'
        key = "totem.knet_compression_model"
        line = dict(configuration.lines).get(key, 0)
        raise ConfigError(text, file=configuration.file, line=line, key=key) from None


def knet_maker(settings: KnetSettings) -> KnetMaker:
    """Return a function that creates this node's knet transport, with the cipher, hash and key given in `settings`."""
    protection = Protection(settings.cipher, settings.hash, settings.key)
    # Load the slow crypto library now, not later when the daemon is visible but does not handle signals yet.
    make_cipher(protection, os.urandom)

    def make(nodeid: NodeId, changed: Callable[[Link], None]) -> Knet:
        return Knet(nodeid, protection, RandomBytes(), changed)

    return make
