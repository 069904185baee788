"""Only encryption, or `secauth: off`, lets a ring carry the shared files."""

import pytest

from totemd.config.reload import compare
from worlds.small_configuration import small_configuration

MANAGED = f"cluster_id: {'a1' * 16}"


@pytest.mark.parametrize(
    ("transport", "totem", "is_exposed"),
    [
        ("udpu", "", True),
        ("udpu", "crypto_cipher: none", True),
        ("udpu", f"{MANAGED}\ncrypto_cipher: none", True),
        ("knet", "crypto_hash: sha256", True),
        ("knet", "secauth: on\ncrypto_cipher: none", True),
        ("udpu", "secauth: off", False),
        ("udpu", "secauth: on", False),
        ("udpu", MANAGED, False),
        ("udpu", f"{MANAGED}\ncrypto_cipher: none\nsecauth: off", False),
        ("knet", "crypto_hash: sha256\nsecauth: off", False),
        ("knet", "crypto_hash: sha256\ncrypto_cipher: aes256", False),
    ],
)
def test_which_rings_are_exposed(transport, totem, is_exposed):
    assert small_configuration("127.0.0.1", transport=transport, totem=totem).is_exposed == is_exposed


@pytest.mark.parametrize(("secauth", "is_exposed"), [("off", False), ("on", True)])
def test_a_reload_can_give_consent_but_cannot_encrypt(secauth, is_exposed):
    old, new = (small_configuration("127.0.0.1", transport="udpu", totem=line) for line in ("", f"secauth: {secauth}"))
    assert compare(old, new).configuration.is_exposed == is_exposed
