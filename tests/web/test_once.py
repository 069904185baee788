"""A change happens once, on the node that it names, and spares quorum: three nodes, each with a web service."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import product
from uuid import uuid4

import pytest
from web_cluster import web_cluster

from totemd.admin.nodes.quorum_guard import spare_quorum
from totemd.admin.session import Session
from totemd_lab.loopback import LoopbackCluster
from totemd_lab.loopback.programs import Witness, wait_for_state
from totemd_lab.waiting import wait_for
from web_service import web_service

pytestmark = [pytest.mark.realtime, pytest.mark.slow, pytest.mark.forked]

NAMES = ("hake", "ling", "tope")


@pytest.fixture(scope="module")
def started(tmp_path_factory):
    with web_cluster(tmp_path_factory.mktemp("once"), *NAMES) as cluster, ExitStack() as opened:
        others = (web_service(tmp_path_factory.mktemp("w"), one.socket, one.store.socket) for one in cluster.nodes[1:])
        webs = [cluster.web, *map(opened.enter_context, others)]

        def via(index, request, body=None, key=None, role="admin", **headers):
            method, path = request.split()
            headers["Idempotency-Key"] = key or str(uuid4())
            return webs[index].ask(method, f"/api/v1{path}", cluster.tokens[role], body, **headers)

        cluster.via = via
        yield cluster


@pytest.fixture
def cluster(started):
    for node in started.nodes:
        if not node.running():
            node.start()
    started.lab.wait_quorate()
    wait_for("the stores are writable", lambda: all(store.is_writable() for store in started.stores), 60)
    return started


def ctl(node, *words, status=0):
    done = node.ctl(*words, check=status)
    return done.stdout + done.stderr


def assert_stopped(cluster, *indexes):
    for index in indexes:
        cluster.nodes[index].wait_end(30)
    assert [not node.running() for node in cluster.nodes] == [index in indexes for index in range(3)]


@pytest.mark.parametrize(
    ("request_line", "body"),
    [
        ("POST /tickets", None),
        ("POST /tokens", {"name": "once"}),
        ("PUT /files/a", b"\xff"),
        ("POST /rotate-key", None),
    ],
)
def test_concurrent_repeats_get_one_result(cluster, request_line, body):
    key = str(uuid4())
    with ThreadPoolExecutor(6) as pool:
        replies = list(pool.map(lambda index: cluster.via(index % 3, request_line, body, key), range(6)))
    assert [(each.status, each.body) for each in replies] == [(200, replies[0].body)] * 6
    assert sum("Idempotent-Replayed" not in each.headers for each in replies) == 1


def test_a_key_belongs_to_one_token_and_one_request(cluster):
    first = cluster.via(0, "PUT /files/b", b"1", "k")
    assert cluster.via(1, "PUT /files/b", b"1", '"k"').headers["ETag"] == first.headers["ETag"]
    assert cluster.via(1, "PUT /files/b", b"2", "k").status == cluster.via(1, "PUT /files/c", b"1", "k").status == 422
    assert cluster.via(1, "GET /tasks/k", role="operator").status == 404
    assert cluster.via(1, "PUT /files/b", b"1", "k", "viewer").status == 403
    assert cluster.via(1, "POST /reload", None, "k", "operator").status == 200
    assert [cluster.via(0, "POST /reload", key=key).status for key in ("a b", "x" * 129, "\xe9", '""')] == [400] * 4


def test_operations_on_a_node_work_through_another(cluster):
    ticket = cluster.via(0, "POST /nodes/tope/tickets").body["id"]
    assert cluster.via(1, f"DELETE /nodes/tope/tickets/{ticket}").status == 204
    assert {each["id"]: each["state"] for each in cluster.via(2, "GET /tickets").body}[ticket] == "revoked"
    assert ticket in ctl(cluster.nodes[0], "cluster", "invite", "--list", "--issuer", "tope")
    assert cluster.via(0, "POST /nodes/ling/pause", {"seconds": 1}, role="operator").status == 204
    wait_for("ling has announced it", lambda: cluster.nodes[2].logged("node 2 announced a pause"), 20)
    assert cluster.via(0, "POST /nodes/3/reload").status == 200
    assert "of tope was reloaded" in ctl(cluster.nodes[0], "reload", "--node", "tope")
    assert cluster.via(0, "POST /nodes/ling/shutdown", role="operator").status == 403


def test_the_released_routes_take_a_node_as_a_precondition(cluster):
    for path, body in (("shutdown", None), ("pause", {"seconds": 1}), ("tickets", None), ("reload", None)):
        assert cluster.via(1, f"POST /{path}?nodeid=hake", body).status == 412
    assert cluster.via(1, "POST /pause?nodeid=2", {"seconds": 1}).status == 204
    assert_stopped(cluster)


@pytest.mark.parametrize(
    ("first", "path"), [(0, "/shutdown"), *product((0, 1), ("/nodes/hake/shutdown", "/nodes/1/kill"))]
)
def test_a_repeated_stop_ends_one_node(cluster, first, path):
    key = str(uuid4())
    assert cluster.via(first, f"POST {path}", key=key, Prefer="respond-async").status == 202
    assert [cluster.via(index, f"POST {path}", key=key).status for index in (1, 2)] == [204, 204]
    wait_for("the first node has the result", lambda: cluster.via(first, f"GET /tasks/{key}").status == 204, 20)
    assert_stopped(cluster, 0)


@pytest.mark.parametrize("asked", [(0, 1), (1, 0), (2, 2)])
@pytest.mark.parametrize("verb", ["shutdown", "kill"])
def test_of_two_concurrent_stops_only_one_happens(cluster, asked, verb):
    """[SRV-22]"""
    with ThreadPoolExecutor(2) as pool:
        replies = list(pool.map(cluster.via, asked, ("POST /nodes/hake/shutdown", f"POST /nodes/ling/{verb}")))
    (winner,) = (index for index, each in enumerate(replies) if each.status == 204)
    # The loser's own daemon may be the one that has stopped.
    assert asked == (1, 0) or replies[1 - winner].body["code"] == "loses_quorum"
    assert_stopped(cluster, winner)


def test_a_removal_counts_a_stop_that_is_under_way(cluster):
    with Session(str(cluster.nodes[0].socket), token=None) as session:
        spare_quorum(session, 1, force=False)
        assert cluster.via(2, "DELETE /nodes/ling?force=true").body["code"] == "loses_quorum"
        assert "a stop of hake" in ctl(cluster.nodes[1], "cluster", "leave", status=1)
    assert_stopped(cluster)


def test_commands_run_once_and_need_force_to_end_quorum(cluster):
    """[SRV-21]"""
    hake, ling, tope = cluster.nodes
    for ident, words in (("a", ["token", "create", "by-command", "--role=viewer"]), ("b", ["node", "shutdown"])):
        first = ctl(hake, "--change-id", ident, *words)
        assert first.splitlines()[0] in ctl(ling, f"--change-id={ident}", *words)
    assert "different request" in ctl(ling, "--change-id", "a", "node", "shutdown", status=1)
    assert "loses quorum without ling" in ctl(tope, "node", "shutdown", "ling", status=1)
    assert_stopped(cluster, 0)
    ctl(tope, "node", "shutdown", "ling", "--force")
    assert_stopped(cluster, 0, 1)
    assert cluster.via(2, "POST /tickets", key="later").status == 503
    assert cluster.via(2, "DELETE /nodes/hake").status == 503
    assert cluster.via(2, "PATCH /nodes/hake", {"name": "cod"}).status == 503
    addresses = {node.name: f"127.9.0.{number + 1}" for number, node in enumerate(cluster.nodes)}
    assert cluster.via(2, "POST /configuration/links", {"addresses": addresses}).status == 503
    words = "--change-id=c", "cluster", "config", "set", "totem.token", "4000"
    assert "repeating" not in ctl(tope, *words, status=2) + ctl(tope, *words, status=2)
    ling.start()
    wait_for("the refusal was not final", lambda: cluster.via(2, "POST /tickets", key="later").status == 200, 60)


def test_a_witness_lets_one_of_two_nodes_stop(tmp_path):
    with LoopbackCluster(tmp_path) as lab, Witness(tmp_path) as witness:
        hake, ling = lab.form("hake", "ling")
        assert "loses quorum" in ctl(hake, "node", "shutdown", "ling", status=1)
        witness.enrol(hake.socket, ling.socket)
        wait_for_state("ready", hake.socket, ling.socket)
        ctl(hake, "node", "shutdown", "ling")
        wait_for_state("holding", hake.socket)
