"""Tokens and tickets end with the token that made them, through partitions and restarts."""

import pytest
import trio
from hypothesis import example, given
from hypothesis import strategies as st
from test_api_tokens import NODES, TokenTables, digest

from totemd.daemon.managed.invitations import Invitations
from totemd.services.derived_credentials import TICKET_REVOCATIONS_MAX, DerivedCredentials, ticket_revocation

STEPS = st.tuples(
    st.sampled_from(["create", "revoke", "isolate", "restart", "merge"]), st.sampled_from(NODES), st.integers(0, 9)
)


@given(st.lists(STEPS, max_size=20))
@example([("isolate", 3, 0), ("revoke", 1, 1), ("create", 3, 1), ("create", 3, 2), ("restart", 3, 0)])
def test_exactly_the_descendants_of_a_revoked_token_end(steps):
    """[SRV-9]"""
    cluster = TokenTables(NODES)
    cluster.form(NODES)
    lineage = {"a": {"a"}, "b": {"b"}}
    revoked = set()
    for name in lineage:
        cluster.create(1, name)
    for number, (step, nodeid, choice) in enumerate([*steps, ("merge", 1, 0)]):
        cluster.settle()
        valid = sorted(cluster.valid(nodeid))
        chosen = valid[choice % len(valid)] if valid else None
        if step == "create" and chosen:
            name = f"t{number}"
            cluster.nodes[nodeid].create(
                digest(name), name, "admin", None, lambda _: None, session=False, parent=digest(chosen)
            )
            lineage[name] = {name, *lineage[chosen]}
        elif step == "revoke" and chosen:
            cluster.nodes[nodeid].revoke(chosen, lambda _: None)
            revoked.add(chosen)
        elif step == "merge":
            cluster.form(NODES)
        else:
            if step == "restart":
                cluster.start(nodeid)
            cluster.form([nodeid], set(NODES) - {nodeid})
    cluster.settle()
    expected = {name for name in lineage if not lineage[name] & revoked}
    assert [cluster.valid(nodeid) for nodeid in NODES] == [expected] * 3


@pytest.mark.parametrize("how", ["token", "id", "all"])
def test_an_absent_issuer_revokes_a_ticket_when_it_returns(tmp_path, how):
    """[JOIN-21]"""
    cluster = TokenTables(NODES)
    cluster.form(NODES)

    def issuer():
        return Invitations(
            tmp_path,
            where=lambda: ("127.0.0.1", 0),
            new_sponsor=None,
            carry=None,
            log=lambda *_: None,
            unix_now=lambda: int(cluster.now),
            tokens=cluster.nodes[3],
        )

    def invite(parent=b""):
        return trio.run(lambda: issuer().invite("sea", 9000, None, 1, parent=parent))

    if how == "token":
        cluster.create(1, "visitor", ttl_s=700)
        cluster.settle()
        ticket = invite(digest("visitor"))
        assert ticket.expires == cluster.nodes[1].verify(digest("visitor")).expires
    else:
        ticket = invite()
    invite()
    invitations = issuer()
    cluster.form([1, 2], [3])
    replies = []
    if how == "token":
        cluster.nodes[1].revoke("visitor", replies.append)
    else:
        cluster.nodes[1].revoke_ticket(ticket.ident if how == "id" else "all", replies.append)
    cluster.settle()
    assert replies == [None]
    for nodeid in (1, 2):
        cluster.start(nodeid)
    cluster.form(NODES)
    cluster.settle()
    assert [issued.revoked for issued in invitations.tickets.all()] == [True, how == "all"]
    invite()
    assert [issued.revoked for issued in issuer().tickets.all()] == [True, how == "all", False]


def test_the_bound_on_revocations_revives_no_ticket():
    derived = DerivedCredentials()
    serials = range(1, TICKET_REVOCATIONS_MAX + 20)
    for serial in serials:
        derived.learn(ticket_revocation(f"{serial:08x}", serial))
    assert len(derived.facts()) == TICKET_REVOCATIONS_MAX + 1
    assert all(derived.revokes_ticket(f"{serial:08x}", serial - 1) for serial in serials)
    assert not derived.revokes_ticket("ffffffff", derived.serial)
