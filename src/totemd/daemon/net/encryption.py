"""What a sealed ring needs of the machine: the key file, and random bytes. Imported for sealed rings alone."""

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
    """The keys in a file, and what is doubtful about it. MachineError or ConfigError name the file and what to do."""
    make = "'totemctl cluster keygen FILE' makes one for a new ring; of a ring that there is, copy another node's"
    try:
        with path.open("rb") as file:
            mode = stat.S_IMODE(os.fstat(file.fileno()).st_mode)
            data = file.read(FILE_SIZE_MAX + 1)
    except FileNotFoundError:
        raise MachineError(f"the ring is sealed, but there is no key file {path}; {make}") from None
    except PermissionError as error:
        raise MachineError(
            f"cannot read the key file {path}: {error.strerror}; it is for root and the daemon's user alone: try again "
            "as one of them"
        ) from error
    except OSError as error:
        raise MachineError(f"cannot read the key file {path}: {error.strerror}; {make}") from error
    try:
        keys = KeyRing.parse(data)
    except OperatorError as error:
        raise ConfigError(str(error), file=str(path)) from None
    weak = weakness(keys.sending.secret)
    if weak:
        raise ConfigError(f"this is no key, for it {weak}: whoever guesses it is a member; {make}", file=str(path))
    if mode & 0o077:
        return keys, f"{path}: others than its owner have access to the key (mode {mode:04o}); do: chmod 600 {path}"
    return keys, None


def seal_maker(settings: SealSettings, keys: KeyRing) -> SealMaker:
    """What makes the node's seal. The session is new, so that no counter is ever used twice under one key; and it is
    renewed whenever this machine has been put back or cloned, if that is told."""
    session = new_session()
    generation = open_generation()

    def renewal() -> bytes | None:
        assert generation is not None
        return new_session() if generation.has_changed() else None

    # The library takes its time to load: now, and not when the daemon can be seen already, and yet hears no signals.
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
    """A session that nobody has had."""
    # A machine that was put back twice has the same random numbers for a while, if its kernel is not told; and another
    # time.
    return sha256(os.urandom(32) + time.time_ns().to_bytes(8, "little")).digest()[:SESSION_SIZE]
