"""API tokens: replication through partitions and restarts, and the roles on the daemon's socket."""

from contextlib import suppress
from hashlib import sha256
from itertools import count
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.client import protocol
from totemd.errors import Code, ServiceError
from totemd.ipc.native.requests import REQUESTS
from totemd.ipc.native.token_requests import authorize
from totemd.limits import API_ROLES
from totemd.services import api_tokens
from totemd.services.api_tokens import ApiTokens
from totemd.services.history.event import SERVICE_KINDS
from totemd.web.callers import ends_session
from worlds.histories import Histories, Host, Releases
from worlds.ipc_world import World

NODES = (1, 2, 3)
_numbers = count()


def digest(name):
    return sha256(name.encode()).digest()


class TokenTables(Histories):
    name = b"sea"
    releases = Releases(committed=True, daemons=True)

    def start(self, nodeid):
        super().start(nodeid)
        host = Host(self, nodeid)
        host.has_quorum = True
        tokens = self.nodes[nodeid] = ApiTokens(host, self.name, lambda: self.now, self.releases)
        tokens.host, tokens.synchronized = host, tokens.retry_pending

    def create(self, nodeid, name, role="admin", ttl_s=None, session=False):
        replies = []
        self.nodes[nodeid].create(digest(name), name, role, ttl_s, replies.append, session=session)
        return replies

    def valid(self, nodeid):
        return {each.name for each in self.nodes[nodeid].all() if self.nodes[nodeid].state(each) == "valid"}


@given(
    st.lists(st.tuples(st.sampled_from(["create", "revoke", "isolate", "restart", "merge"]), st.sampled_from(NODES)))
)
def test_tables_converge_and_a_revoked_token_never_returns(steps):
    """[SRV-9]"""
    cluster, expected = TokenTables(NODES), set()
    cluster.form(NODES)
    for number, (step, nodeid) in enumerate([*steps, ("merge", 1)]):
        replies = [None]
        if step == "create":
            replies = cluster.create(nodeid, f"t{number}", API_ROLES[number % len(API_ROLES)])
            expected.add(f"t{number}")
        elif step == "revoke" and cluster.valid(nodeid):
            name, replies = min(cluster.valid(nodeid)), []
            cluster.nodes[nodeid].revoke(name, replies.append)
            expected.discard(name)
        elif step == "merge":
            cluster.form(NODES)
        else:
            if step == "restart":
                cluster.start(nodeid)
            cluster.form([nodeid], set(NODES) - {nodeid})
        cluster.settle()
        assert replies == [None]
    assert [cluster.valid(nodeid) for nodeid in NODES] == [expected] * 3
    for name in expected:
        roles = {tokens.verify(digest(name)).role for tokens in cluster.nodes.values()}
        assert roles == {API_ROLES[int(name[1:]) % len(API_ROLES)]}


def churn(cluster, nodeid, count):
    """Create and revoke `count` tokens."""
    for _ in range(count):
        name = f"c{next(_numbers)}"
        replies = cluster.create(nodeid, name)
        cluster.settle()
        cluster.nodes[nodeid].revoke(name, replies.append)
        cluster.settle()
        assert replies == [None, None]


@given(st.integers(0, 15), st.integers(0, 15), st.booleans(), st.booleans(), st.sampled_from([0, 1, -1]))
def test_revoked_tokens_stop_counting_and_do_not_return(before, after, restart, via_new_node, tick_s):
    """[SRV-9]"""
    with patch.multiple(api_tokens, API_TOKENS_MAX=4, REVOKED_KEPT=3):
        cluster = TokenTables((*NODES, 4))
        cluster.now += 1000
        cluster.form(NODES, [4])
        for name in ("kept", "leaked"):
            cluster.create(1, name)
        churn(cluster, 2, before)
        cluster.settle()
        cluster.form([1, 2], [3], [4])
        cluster.nodes[1].revoke("leaked", lambda _: None)
        for number in range(after):
            cluster.now += tick_s
            churn(cluster, 1 + number % 2, 1)
        cluster.create(2, "new")
        cluster.settle()
        for nodeid in NODES if restart else ():
            cluster.start(nodeid)
        # Node 4 has never seen the revocation, and may be the only one to meet node 3.
        for rings in ([[1, 2, 4], [3]], [[1, 2], [3, 4]]) if via_new_node else ([[1, 2, 3, 4]],):
            cluster.form(*rings)
            cluster.settle()
        for nodeid, tokens in cluster.nodes.items():
            assert cluster.valid(nodeid) == {"kept", "new"}
            assert len(tokens.all()) <= 2 * 4 + 3


def test_tokens_stay_in_their_cluster_and_sessions_on_their_node():
    cluster = TokenTables(NODES)
    cluster.form(NODES)
    cluster.create(1, "login", session=True)
    cluster.create(1, "shared")
    cluster.settle()
    assert (cluster.valid(1), cluster.valid(2)) == ({"login", "shared"}, {"shared"})
    cluster.name = b"other"
    cluster.start(1)
    assert cluster.valid(1) == set()


def test_a_revocation_spreads_although_the_disk_hangs():
    cluster, replies = TokenTables(NODES), []
    cluster.form(NODES)
    cluster.create(1, "a")
    cluster.settle()
    cluster.nodes[1].revoke("a", replies.append)
    cluster.deliver(NODES)
    assert (cluster.valid(2), replies) == (set(), [])
    cluster.disks[1].write()
    assert replies == [None]


def test_a_full_disk_and_a_stalled_ring_are_reported():
    cluster = TokenTables(NODES)
    unsaved = cluster.create(1, "a")
    cluster.disks[1].write("no space")
    unsent = cluster.create(1, "b")
    cluster.disks[1].write()
    cluster.nodes[1].host.timers["replication"]()
    assert [error.code for error in unsaved + unsent] == [Code.FAILED_OPERATION, Code.TIMEOUT]


@pytest.fixture
def world():
    world = World()
    world.ring = TokenTables((1,))
    world.services.tokens, world.services.history = world.ring.nodes[1], Histories((1,)).nodes[1]
    for role in API_ROLES:
        world.ring.create(1, role, role, ttl_s=60)
    return world


def test_each_role_may_send_exactly_its_requests(world):
    """[NAT-26]"""
    added = {
        "viewer": " ".join(name for name, each in REQUESTS.items() if each.for_readers and name != "cpg_join")
        + " ask task_begin task_update task_get",
        "operator": "config_validate readmit pause reload token_announce",
        "oncall": "",
        "admin": "kill shutdown cluster_invite cluster_tickets cluster_revoke cluster_remove config_propose "
        "cluster_invite_witness cluster_invite_replacement cluster_set_node token_create token_list token_revoke "
        "config_rollback config_rotate_key cluster_add_link cluster_remove_link cluster_remove_witness token_export "
        "cmap_list cluster_shutdown stop_intent config_renew_keys cluster_revoke_later",
    }
    expected = set()
    for role, names in added.items():
        client, allowed = world.client(), set()
        assert client.ok("authenticate", secret=role)["full_role"] == role
        for name, request in REQUESTS.items():
            with suppress(ServiceError):
                authorize(world.services, client.session, request, {each.name: 1 for each in request.arguments})
                allowed.add(name)
        expected |= set(names.split())
        assert allowed == expected
        assert client.refused("cpg_multicast", group=b"g", data=b"")[0] == "access"
        assert client.refused("authenticate", secret="admin")[0] == "bad_request"


def test_a_token_only_reads_without_quorum_and_ends_with_its_lifetime(world):
    client, host = world.client(), world.services.tokens.host
    assert client.refused("authenticate", secret="guess")[0] == "security"
    client.ok("authenticate", secret="admin")
    host.has_quorum = False
    assert client.refused("shutdown")[0] == "busy"
    assert client.ok("history")["events"] == []
    world.ring.now = 60
    assert client.refused("history")[0] == "security"
    host.timers["expiry"]()
    assert "expired" in client.session.closing


def test_only_an_expired_token_keeps_its_web_session_whatever_the_words(world):
    world.services.tokens.revoke("viewer", lambda _: None)
    world.ring.settle()
    world.ring.now = 60
    for secret, ends in (("guess", True), ("viewer", True), ("admin", False)):
        error = world.client().reply("authenticate", secret=secret)["error"]
        assert ends_session(protocol._error({**error, "message": "other words"})) == ends


@pytest.mark.parametrize("kinds", [("token_write",), SERVICE_KINDS])
def test_a_busy_token_or_failing_service_does_not_displace_other_events(kinds):
    cluster = Histories((1, 2))
    cluster.form([1], [2])
    cluster.nodes[1].note("started", "first")
    for number in range(200):
        cluster.nodes[1].note(kinds[number % len(kinds)], f"{number:400}")
    cluster.settle()
    cluster.form([1, 2])
    cluster.settle()
    first, *_, last = cluster.nodes[2].find(limit=1000)
    assert (first.text, int(last.text)) == ("first", 199)
