"""Tickets and tokens end with the token that made them, through partitions and restarts."""

import shutil
from functools import partial
from unittest.mock import Mock

import msgpack
import pytest
import trio
from hypothesis import example, given
from hypothesis import strategies as st
from test_api_tokens import NODES, TokenTables, digest

from totemd.daemon.managed.invitations import Invitations
from totemd.errors import ServiceError
from totemd.ipc.native.management.addressed import _token_of
from totemd.services.derived_credentials import TICKET_REVOCATIONS_MAX, DerivedCredentials, creation, ticket_revocation
from totemd.services.questions.topics import Answer, Caller
from worlds.ipc_world import World

STEPS = st.tuples(
    st.sampled_from(["create", "revoke", "revoke all", "isolate", "restart", "merge"]),
    st.sampled_from(NODES),
    st.integers(0, 9),
)


@given(st.lists(STEPS, max_size=20))
@example([("create", 1, 0), ("revoke", 2, 0)])
@example(
    [
        ("isolate", 3, 0),
        ("revoke all", 1, 1),
        ("restart", 1, 0),
        ("restart", 2, 0),
        ("create", 3, 1),
        ("create", 3, 2),
        ("restart", 3, 0),
    ]
)
def test_the_descendants_of_a_revoked_token_end_unless_they_are_kept(steps):
    """[SRV-9]"""
    cluster = TokenTables(NODES)
    cluster.form(NODES)
    lineage = {"a": {"a"}, "b": {"b"}}
    revoked = set()
    with_descendants = set()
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
            cluster.nodes[nodeid].revoke(chosen, lambda _: None, descendants=False)
            revoked.add(chosen)
        elif step == "revoke all" and chosen:
            cluster.nodes[nodeid].revoke(chosen, lambda _: None)
            with_descendants.add(chosen)
        elif step == "merge":
            cluster.form(NODES)
        else:
            if step == "restart":
                cluster.start(nodeid)
            cluster.form([nodeid], set(NODES) - {nodeid})
    cluster.settle()
    expected = {name for name in lineage if not lineage[name] & with_descendants} - revoked
    assert [cluster.valid(nodeid) for nodeid in NODES] == [expected] * 3


def test_a_revocation_covers_the_descendants_of_each_token_with_that_name():
    cluster = TokenTables(NODES)
    cluster.form(NODES)
    tokens = cluster.nodes[1]
    create = partial(tokens.create, role="admin", ttl_s=None, done=lambda _: None, session=False)
    create(digest("former"), "deploy")
    create(digest("child"), "child", parent=digest("former"))
    tokens.revoke("deploy", lambda _: None, descendants=False)
    create(digest("present"), "deploy")
    create(digest("second child"), "second", parent=digest("present"))
    tokens.revoke("deploy", lambda _: None)
    cluster.settle()
    assert not cluster.valid(2)


def issuer_of(cluster, state_dir, nodeid=3):
    return Invitations(
        state_dir,
        where=lambda: ("127.0.0.1", 0),
        new_sponsor=None,
        carry=None,
        log=lambda *_: None,
        unix_now=lambda: int(cluster.now),
        tokens=cluster.nodes[nodeid],
    )


@pytest.mark.parametrize("how", ["token", "id", "all"])
def test_an_absent_issuer_revokes_a_ticket_when_it_returns(tmp_path, how):
    """[JOIN-21]"""
    cluster = TokenTables(NODES)
    cluster.form(NODES)

    issuer = partial(issuer_of, cluster, tmp_path)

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


def states(issuer, cluster):
    return [issued.state(int(cluster.now)) for issued in issuer.tickets.all()]


@pytest.mark.parametrize("how", ["id", "all"])
def test_a_revoked_ticket_does_not_return_with_its_issuers_old_disk(tmp_path, tmp_path_factory, how):
    cluster = TokenTables(NODES)
    cluster.form(NODES)
    other_issuer = issuer_of(cluster, tmp_path_factory.mktemp("other"), 2)
    trio.run(other_issuer.invite, "sea", 9000, None, 1)
    ticket = trio.run(issuer_of(cluster, tmp_path).invite, "sea", 9000, None, 1)
    old_disk = shutil.copytree(tmp_path, tmp_path / "old")
    trio.run(issuer_of(cluster, tmp_path).revoke, ticket.ident if how == "id" else how)
    cluster.settle()
    # Node 1 knows only what it was told.
    assert states(issuer_of(cluster, old_disk, 1), cluster) == ["revoked"]
    assert states(other_issuer, cluster) == ["open"]


def test_a_ticket_ends_for_good_once_all_its_joins_are_complete(tmp_path):
    cluster = TokenTables(NODES)
    cluster.form(NODES)
    issuer = issuer_of(cluster, tmp_path)
    ticket = trio.run(partial(issuer.invite, "sea", 9000, None, 1, uses=2))
    old_disk = shutil.copytree(tmp_path, tmp_path / "old")
    first, second = b"1" * 16, b"2" * 16
    for uuid in (first, second):
        issuer.tickets.use(ticket.digest, uuid)
    for uuid, on_old_disk in ((first, "open"), (second, "revoked")):
        issuer.tickets.complete(ticket.digest, uuid)
        cluster.nodes[3].watch_clock()
        cluster.settle()
        assert states(issuer, cluster) == ["used"]
        assert states(issuer_of(cluster, old_disk, 1), cluster) == [on_old_disk]


def test_the_bound_on_revocations_revives_no_ticket():
    derived = DerivedCredentials()
    serials = range(1, TICKET_REVOCATIONS_MAX + 20)
    for serial in serials:
        derived.learn(ticket_revocation(f"{serial:08x}", serial))
    assert len(derived.facts()) == TICKET_REVOCATIONS_MAX + 1
    assert all(derived.revokes_ticket(f"{serial:08x}", serial - 1) for serial in serials)
    assert not derived.revokes_ticket("ffffffff", derived.serial)


def test_forgetting_a_token_does_not_hide_its_descendants():
    derived = DerivedCredentials()
    for child, creator in ("ba", "cb", "dc"):
        derived.learn(creation(digest(child), digest(creator)))
    derived.keep_only([digest("a"), digest("d")])
    assert derived.descendants([digest("a")], map(digest, "abcd")) == [digest("d")]


@pytest.fixture
def world():
    world = World()
    world.ring = TokenTables((1,))
    world.services.tokens = world.ring.nodes[1]
    return world


def logged_in(world, name):
    client = world.client()
    client.ok("authenticate", secret=name)
    return client


def test_connections_end_with_their_token_and_a_successor_stays_only_on_request(world):
    world.ring.create(1, "old")
    old = logged_in(world, "old")
    old.ask("token_create", name="new", role="admin", digest=digest("new"))
    new = logged_in(world, "new")
    world.client().ask("token_revoke", name="old", descendants=False)
    assert "revoked" in old.session.closing
    assert [token["name"] for token in new.ok("token_list", descendants_of="old")["tokens"]] == ["new"]
    assert [token["name"] for token in new.ok("token_list")["tokens"] if token["orphan"]] == ["new"]
    world.client().ask("token_revoke", name="old")
    assert not any(token["orphan"] for token in world.client().ok("token_list")["tokens"])
    assert "revoked" in new.session.closing


def test_the_ticket_that_another_node_issues_to_a_login_ends_with_it(world):
    world.ring.create(1, "web-ann", ttl_s=300, session=True)
    questions = world.services.questions = Mock()
    logged_in(world, "web-ann").ask("cluster_invite", on=2, ttl_s=9000)
    _, data, _, _, answered, _ = questions.ask.call_args.args
    assert msgpack.unpackb(data)["ttl_s"] == 300
    answered({2: Answer(2, msgpack.packb({"id": "0123abcd"}))})
    assert not world.services.tokens.derived.revokes_ticket("0123abcd", 0)
    world.client().ask("token_revoke", name="web-ann")
    assert world.services.tokens.derived.revokes_ticket("0123abcd", 0)


def test_an_issuer_tells_a_login_from_a_revoked_token(world):
    world.ring.create(1, "deploy")
    assert _token_of(world.services, Caller(2, "web-ann")) == b""
    assert _token_of(world.services, Caller(2, "deploy")) == digest("deploy")
    world.client().ask("token_revoke", name="deploy")
    with pytest.raises(ServiceError, match="revoked"):
        _token_of(world.services, Caller(2, "deploy"))
