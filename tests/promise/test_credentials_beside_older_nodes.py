"""Derived credentials and renewed keys in a cluster with a node of release 0.4.0."""

import pytest

from totemd.admin.errors import CommandError
from totemd.admin.nodes import tokens
from totemd.admin.session import Session
from totemd_lab.loopback import LoopbackCluster
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]


def test_an_older_node_follows_revocations_blocks_a_renewal_and_runs_after_one(fifth_release, tmp_path_factory):
    def restart(python):
        old.stop()
        old.python = python
        old.start()
        lab.wait_quorate()

    def states():
        with old.client() as client:
            return {token.name: token.state for token in client.token_list()}

    with LoopbackCluster(tmp_path_factory.mktemp("c")) as lab:
        lab.provision(2, token_ms=1000)
        new, old = lab.nodes
        old.python = fifth_release.python
        lab.start()
        lab.wait_quorate()
        with new.client() as client, Session(str(new.socket), token=client.token_create("a", "admin")) as session:
            tokens.create_token(session, "b")
        wait_for("both tokens", lambda: states() == {"a": "valid", "b": "valid"}, 10)
        with Session(str(old.socket), token=None) as session:
            with pytest.raises(CommandError, match="too old"):
                tokens.revoke_token(session, "a", descendants=True)
            tokens.revoke_token(session, "a")
        assert new.json("token", "revoke", "a")["remaining"] == ["b"]
        new.ctl("token", "revoke", "a", "--descendants")
        wait_for("both revocations", lambda: states() == {"a": "revoked", "b": "revoked"}, 10)
        assert "repeat this command there" in new.run("invite", "--revoke", old.ask("invite")["id"], status=1)
        assert "held at 0.4" in new.run("rotate-key", "--node-keys", status=1)

        restart(new.python)
        new.run("rotate-key", "--node-keys")
        restart(fifth_release.python)
        assert old.ask("rotate-key")["accepted"]
