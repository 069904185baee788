"""Loading of the key file, and generation of random session ids, for totemd's own ring encryption.

Imported only for encrypted rings.
"""

import os
import stat
import time
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path

from totemd.config.model import SealSettings
from totemd.errors import ConfigError, MachineError, OperatorError
from totemd.host.generation import open_generation
from totemd.ids import NodeId
from totemd.node.links.encryption import SealMaker
from totemd.seal.datagram import SESSION_SIZE
from totemd.seal.keys import FILE_SIZE_MAX, KeyRing, weakness
from totemd.seal.messages import Credentials
from totemd.seal.seal import Seal
from totemd.seal.suite import Suite
from totemd.seal.verdict import Verdict


def read_keys(path: Path) -> tuple[KeyRing, str | None]:
    """Return the keys in a file, and a warning if its permissions are too open.

    Raises MachineError or ConfigError with the file name. The remedy depends on the cluster: see
    `diagnosis.startup`.
    """
    try:
        with path.open("rb") as file:
            mode = stat.S_IMODE(os.fstat(file.fileno()).st_mode)
            data = file.read(FILE_SIZE_MAX + 1)
    except FileNotFoundError:
        raise MachineError(f"encryption is enabled, but there is no key file {path}") from None
    except PermissionError as error:
        raise MachineError(
            f"cannot read the key file {path}: {error.strerror}; only root and the daemon's user may read it: retry "
            "as one of them"
        ) from error
    except OSError as error:
        raise MachineError(f"cannot read the key file {path}: {error.strerror}") from error
    try:
        keys = KeyRing.parse(data)
    except OperatorError as error:
        raise ConfigError(str(error), file=str(path)) from None
    key_flaw = weakness(keys.sending.secret)
    if key_flaw:
        text = f"the key is too weak (it {key_flaw}): anyone who guesses it can join the cluster"
        raise ConfigError(text, file=str(path))
    if mode & 0o077:
        return keys, f"{path}: users other than its owner can access the key (mode {mode:04o}); run: chmod 600 {path}"
    return keys, None


def seal_maker(settings: SealSettings, keys: KeyRing) -> SealMaker:
    """Return a function that creates a `Seal`, which encrypts and decrypts this node's udp or udpu packets."""
    # The layer gets a new random session id, so that no packet counter is ever reused under one key. The id is replaced
    # whenever the hypervisor reports a snapshot restore or a clone.
    session = new_session()
    generation = open_generation()

    def renewal() -> bytes | None:
        assert generation is not None
        return new_session() if generation.has_changed() else None

    # Load the slow crypto library now, not later when the daemon is visible but does not handle signals yet.
    Suite(settings.suite, bytes(16))

    def make(
        *,
        cluster_id: bytes,
        nodeid: NodeId,
        credentials: Callable[[], Credentials],
        judge: Callable[[Credentials], Verdict],
        log: Callable[[str, str], None],
    ) -> Seal:
        seal = Seal(
            keys=keys,
            suite=settings.suite,
            cluster_id=cluster_id,
            nodeid=nodeid,
            session=session,
            credentials=credentials,
            judge=judge,
            random_bytes=os.urandom,
            log=log,
        )
        if generation is not None:
            seal.renewal = renewal
        return seal

    return make


def new_session() -> bytes:
    """Return a new random session id for ring encryption."""
    # Each session has its own keys, so packet counters need to be unique only within a session.
    # Mix in the time: a VM restored twice from one snapshot repeats its random numbers for a while, unless its kernel
    # is notified.
    return sha256(os.urandom(32) + time.time_ns().to_bytes(8, "little")).digest()[:SESSION_SIZE]
