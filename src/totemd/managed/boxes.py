"""Boxes: secrets encrypted for one node, such as the new keys in a configuration change that all nodes see.

    box = 1 | ephemeral public key (32) | AES-256-GCM(data) with its tag (16)

The AES key is derived with HKDF-SHA256 from two X25519 shared secrets: ephemeral with recipient, and sender with
recipient. So only the recipient can open a box, and only the sender (or the recipient) can have made it. The content
stays secret if the sender's private key leaks later, but not if the recipient's does. The nonce is zero, because each
key encrypts only one box (protocol/, chapter "Joining").
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

lazy from cryptography.exceptions import InvalidTag
lazy from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
lazy from cryptography.hazmat.primitives.ciphers.aead import AESGCM
lazy from cryptography.hazmat.primitives.hashes import SHA256
lazy from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.managed.identity import KEY_SIZE, Identity

BOX_VERSION: Final = 1
TAG_SIZE: Final = 16
BOX_OVERHEAD_BYTES: Final = 1 + KEY_SIZE + TAG_SIZE
# Enough for eight cluster keys of the largest size.
BOX_DATA_MAX: Final = 64 * 1024
"""Maximum size in bytes of a secret that is encrypted with a node's public key."""

_NONCE: Final = bytes(12)


def seal_box(
    identity: Identity,
    recipient_public_key: bytes,
    data: bytes,
    context: bytes,
    random_bytes: Callable[[int], bytes],
) -> bytes:
    """Encrypt `data` so that only the owner of `recipient_public_key` can read it, and return the ciphertext (the box).

    `context` states the data's purpose, and must be the same for decryption. Raises BadPacket if the public key is
    invalid, and ValueError if `data` exceeds BOX_DATA_MAX.
    """
    if len(data) > BOX_DATA_MAX:
        raise ValueError(f"cannot encrypt a secret of {len(data)} bytes: the maximum is {BOX_DATA_MAX}")
    ephemeral = Identity(bytes(16), random_bytes(KEY_SIZE))
    shared = _exchange(ephemeral.private_key, recipient_public_key)
    shared += _exchange(identity.private_key, recipient_public_key)
    public = ephemeral.public_key
    cipher = _cipher(shared, identity.public_key, recipient_public_key, public)
    return bytes((BOX_VERSION,)) + public + cipher.encrypt(_NONCE, data, context)


def open_box(identity: Identity, sender_public_key: bytes, box: bytes, context: bytes) -> bytes:
    """Decrypt data that `seal_box` encrypted for any of this node's keys, and return the plaintext.

    Raise BadPacket if `box` is damaged or was made with a different recipient, sender or context.
    """
    if not BOX_OVERHEAD_BYTES <= len(box) <= BOX_DATA_MAX + BOX_OVERHEAD_BYTES or box[0] != BOX_VERSION:
        raise BadPacket(
            "bad box",
            text=f"the encrypted secret has an invalid size ({len(box)} bytes) or is not in format "
            f"version {BOX_VERSION}",
        )
    public = box[1 : 1 + KEY_SIZE]
    for private_key in identity.private_keys:
        shared = _exchange(private_key, public) + _exchange(private_key, sender_public_key)
        cipher = _cipher(shared, sender_public_key, Identity(identity.uuid, private_key).public_key, public)
        with suppress(InvalidTag):
            return bytes(cipher.decrypt(_NONCE, box[1 + KEY_SIZE :], context))
    raise BadPacket(
        "bad box",
        text="the encrypted data is damaged, or was not encrypted by the expected node for this node and request",
    )


def seal_boxes(
    identity: Identity,
    recipients: Mapping[NodeId, bytes],
    data: bytes,
    context: bytes,
    random_bytes: Callable[[int], bytes],
) -> dict[NodeId, bytes]:
    """Encrypt `data` separately for each public key in `recipients`, and return the ciphertexts by node id."""
    boxes = {}
    for nodeid, public_key in recipients.items():
        try:
            boxes[nodeid] = seal_box(identity, public_key, data, context, random_bytes)
        except BadPacket as error:
            raise BadPacket(error.reason, f"node {nodeid}: {error}") from None
    return boxes


def load_key_exchange() -> None:
    """Make the library load what it imports on first use. A lack of descriptors at a key rotation would be fatal."""
    X25519PrivateKey.generate()


def _exchange(private_key: bytes, public_key: bytes) -> bytes:
    try:
        public = X25519PublicKey.from_public_bytes(public_key)
        return X25519PrivateKey.from_private_bytes(private_key).exchange(public)
    except ValueError:
        # The key is not 32 bytes long, or is a low-order point that gives the same secret with every key.
        raise BadPacket(
            "bad public key", f"the public key ({len(public_key)} bytes) is not a usable X25519 key"
        ) from None


def _cipher(shared: bytes, sender: bytes, recipient: bytes, ephemeral: bytes) -> AESGCM:
    info = b"totemd box 1" + sender + recipient + ephemeral
    return AESGCM(HKDF(SHA256(), 32, salt=None, info=info).derive(shared))
