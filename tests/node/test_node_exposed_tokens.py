"""Anyone on its network can forge a token on an unencrypted ring, so tokens need `secauth: off` there."""

from types import SimpleNamespace

import pytest

from simulator.schedules.schedule import decode_schedule
from simulator.world import World
from totemd.errors import ServiceError
from totemd.services.api_tokens import TABLE_FUNCTION
from totemd.services.token_table import StoredToken, TokenTable, encode_table, sha256
from totemd.wire.service import SERVICE_HEADER_SIZE

DIGEST = sha256(b"secret")


def node_with_token(*lines):
    """Return a node that has received an admin's token from the ring."""
    world = World(decode_schedule("\n".join(["seed 1", "nodes 1", "calm 200", "history 1", "at 0 start 1", *lines])))
    world.run_until(2)
    life = world.lives[1]
    table = encode_table(TokenTable((StoredToken(DIGEST, "ops", "admin", 1, 0, False, False),)))
    life.call(lambda: life.node.api.tokens.receive(TABLE_FUNCTION, 1, bytes(SERVICE_HEADER_SIZE) + table))
    return SimpleNamespace(call=life.call, tokens=life.node.api.tokens)


@pytest.mark.parametrize("secauth", ["on", "off"])
def test_a_token_works_with_encryption_or_consent(secauth):
    assert node_with_token(f"totem secauth {secauth}").tokens.verify(DIGEST).name == "ops"


def test_otherwise_only_a_local_login_works():
    node = node_with_token()
    with pytest.raises(ServiceError, match=r"secauth: off.*totemctl reload.*config set totem\.secauth off"):
        node.tokens.verify(DIGEST)
    with pytest.raises(ServiceError, match="secauth: off"):
        node.tokens.create(sha256(b"new"), "new", "viewer", None, print, session=False)
    node.call(lambda: node.tokens.create(sha256(b"login"), "login", "admin", 60, print, session=True))
    assert node.tokens.verify(sha256(b"login")).session
