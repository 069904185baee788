"""A node's identity: a random uuid and an X25519 key pair (protocol/, chapter "Joining").

A node gets its identity when it creates or joins a cluster, and keeps it in STATE_DIR/identity. The nodelist has the
uuid and the public key. After a removal neither is ever accepted again, so a returning node needs a new identity.
"""

import base64
import binascii
import json
from collections.abc import Callable
from typing import Final

lazy from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from totemd.errors import OperatorError
from totemd.record import record

UUID_SIZE: Final = 16
KEY_SIZE: Final = 32
"""Bytes of an X25519 key, private or public."""

IDENTITY_FILE: Final = "identity"
"""The name of the file in the state directory that holds the node's uuid and private key. It has mode 0600."""

FILE_SIZE_MAX: Final = 4096
SPARE_KEYS_MAX: Final = 4


class BadIdentity(OperatorError):
    """The file with this node's uuid and private key is invalid. The error message says how to recover."""


@record
class Identity:
    """The UUID (16 bytes) and X25519 private key (32 bytes) that identify a node to the rest of the cluster."""

    uuid: bytes
    private_key: bytes
    spare_keys: tuple[bytes, ...] = ()
    """During a renewal: the private keys that the nodelist has had, or may get. The newest is first."""

    @property
    def private_keys(self) -> tuple[bytes, ...]:
        """The key in use, and then the spare ones."""
        return (self.private_key, *self.spare_keys)

    def with_spare(self, private_key: bytes) -> Identity:
        """Return this identity with another spare key, which may displace the oldest."""
        return Identity(self.uuid, self.private_key, (private_key, *self.spare_keys)[:SPARE_KEYS_MAX])

    def using(self, public_key: bytes | None) -> Identity:
        """Return this identity with the spare key for `public_key` in use; unchanged if it has none."""
        for spare in self.spare_keys:
            if Identity(self.uuid, spare).public_key == public_key:
                return Identity(self.uuid, spare, tuple(key for key in self.private_keys if key != spare))
        return self

    @property
    def public_key(self) -> bytes:
        """The X25519 public key, 32 bytes."""
        return X25519PrivateKey.from_private_bytes(self.private_key).public_key().public_bytes_raw()

    def to_bytes(self) -> bytes:
        """Return the content of the identity file."""
        fields = {"uuid": self.uuid.hex(), "private_key": base64.b64encode(self.private_key).decode()}
        if self.spare_keys:
            fields["spare_keys"] = " ".join(base64.b64encode(key).decode() for key in self.spare_keys)
        return json.dumps(fields, indent=2).encode() + b"\n"

    @staticmethod
    def parse(data: bytes) -> Identity:
        """Parse the content of an identity file. Raise BadIdentity if it is invalid."""
        try:
            if len(data) > FILE_SIZE_MAX:
                raise ValueError(f"the identity file has more than {FILE_SIZE_MAX} bytes")
            fields = json.loads(data)
            if not isinstance(fields, dict):
                raise ValueError("the identity file's content is not a JSON object")
            uuid = bytes.fromhex(_text(fields, "uuid"))
            key = base64.b64decode(_text(fields, "private_key"), validate=True)
            if len(uuid) != UUID_SIZE or uuid == bytes(UUID_SIZE):
                raise ValueError("the node's uuid is not 32 hexadecimal digits")
            if len(key) != KEY_SIZE:
                raise ValueError("the node's private_key is not the base64 encoding of 32 bytes")
            spare_keys = _spare_keys(fields)
        except (ValueError, RecursionError, binascii.Error) as error:
            raise BadIdentity(f"the identity file cannot be used: {error}") from None
        return Identity(uuid, key, spare_keys)


def new_identity(random_bytes: Callable[[int], bytes]) -> Identity:
    """Generate a random uuid and private key for a node.

    `random_bytes` must be cryptographically secure, like os.urandom.
    """
    return Identity(random_bytes(UUID_SIZE), random_bytes(KEY_SIZE))


def _spare_keys(fields: dict[str, object]) -> tuple[bytes, ...]:
    if "spare_keys" not in fields:
        return ()
    keys = tuple(base64.b64decode(word, validate=True) for word in _text(fields, "spare_keys").split())
    if len(keys) > SPARE_KEYS_MAX or any(len(key) != KEY_SIZE for key in keys):
        raise ValueError(f"spare_keys must be at most {SPARE_KEYS_MAX} keys of 32 bytes")
    return keys


def _text(fields: dict[str, object], name: str) -> str:
    value = fields.get(name)
    if not isinstance(value, str):
        raise ValueError(f"{name} is missing")
    return value
