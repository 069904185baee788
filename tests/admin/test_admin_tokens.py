"""A token that revokes itself loses its connection. Only a refusal by the daemon proves the revocation."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from totemd import __version__
from totemd.admin.nodes import tokens
from totemd.admin.session import Session
from totemd.client import protocol
from totemd.client.errors import ConnectionLost


class LostDaemon:
    welcome = SimpleNamespace(version=__version__)

    def nodes(self):
        return ()

    def call(self, request):
        raise ConnectionLost("closed")


def refusal(detail, code="security"):
    return protocol._error({"code": code, "message": "any words", "detail": detail})


@pytest.mark.parametrize(
    ("at_next_login", "is_revoked"),
    [
        (refusal("revoked"), True),
        (refusal("unknown"), True),
        (refusal("expired"), False),
        (refusal("", "access"), False),
        (ConnectionLost("the daemon is gone"), False),
        (None, False),
    ],
)
def test_a_lost_connection_is_no_proof_of_a_revocation(monkeypatch, at_next_login, is_revoked):
    def connect():
        if at_next_login:
            raise at_next_login

    monkeypatch.setattr(tokens, "_valid_descendants", lambda *_: ())
    session = Session(token="secret")
    session.daemon = LostDaemon()
    session.identity = SimpleNamespace(name="own")
    session.connect = connect
    with nullcontext() if is_revoked else pytest.raises(ConnectionLost):
        assert tokens.revoke_token.function(session, "own").name == "own"
