"""The running daemon's private keys, which change when the cluster renews them."""

import os
from collections.abc import Callable
from pathlib import Path

import trio

from totemd.daemon.managed.node_files import load_identity, store_identity
from totemd.host.shortage.threads import in_thread
from totemd.managed.identity import Identity, new_identity


class OwnIdentity:
    """Owns this node's identity, in memory and on disk. `current` is None in a cluster without identities."""

    def __init__(self, state_dir: Path) -> None:
        """Raises MachineError or OperatorError if the identity cannot be read."""
        self.current = load_identity(state_dir)
        self.observers: list[Callable[[Identity], None]] = []
        self._stored = self.current
        self._state_dir = state_dir
        self._storing = trio.Lock()

    def follow(self, listed_key: bytes | None) -> None:
        """Use the private key that belongs to the public key in the nodelist."""
        if self.current is not None:
            self._change(self.current.using(listed_key))

    async def add_key(self) -> bytes:
        """Generate a spare key, and return its public half once it is on disk. Raises MachineError."""
        assert self.current is not None
        fresh = new_identity(os.urandom)
        self._change(self.current.with_spare(fresh.private_key))
        await self.store()
        return fresh.public_key

    async def erase_spare_keys(self) -> None:
        """Keep only the key in use. Raises MachineError."""
        assert self.current is not None
        self._change(Identity(self.current.uuid, self.current.private_key))
        await self.store()

    async def store(self) -> None:
        """Write the identity if it has changed. Raises MachineError."""
        async with self._storing:
            identity = self.current
            if identity is not None and identity != self._stored:
                await in_thread(store_identity, self._state_dir, identity)
                self._stored = identity

    def is_on_disk(self) -> bool:
        """Return whether the next start would find the key in use. Blocks, and raises like the constructor."""
        identity = self.current
        stored = load_identity(self._state_dir)
        if identity is None or stored is None:
            return identity is stored
        return stored.uuid == identity.uuid and identity.private_key in stored.private_keys

    def _change(self, identity: Identity) -> None:
        self.current = identity
        for observer in self.observers:
            observer(identity)
