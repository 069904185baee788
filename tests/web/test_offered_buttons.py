"""The console offers a role exactly those buttons whose requests the API accepts from it."""

import json
import re

import pytest
from rows_data import RUNNING, store
from web_cluster import web_cluster

from totemd.limits import API_ROLES
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

PAGES = "/ /nodes /node?id=1 /node?id=2 /services /history /configuration /configuration?version=1 /network /commands"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with web_cluster(tmp_path_factory.mktemp("b"), "hake", "ling") as cluster:
        web = cluster.web
        cluster.logins = {
            role: web.ask("POST", "/login", body=token, Origin=web.url).body["session"]
            for role, token in cluster.tokens.items()
        }
        yield cluster


def buttons(cluster, role, page):
    """Return the requests of a page's buttons."""
    response = cluster.web.ask("GET", f"/view{page}", cluster.logins[role])
    assert response.status == 200
    found = {}
    for kind, text in re.findall(r"data-(action|edit)='([^']*)'", response.body.decode()):
        one = json.loads(text)
        if kind == "edit":
            path = f"{one['directory']}{{file}}" if "directory" in one else one.get("file")
            one["request"] = f"PUT /files{path}" if path else "PUT /configuration"
        found[re.sub(r"\{\w+\*?\}", "new", one["request"])] = one.get("body") or {}
    return found


def test_the_buttons_of_operations(cluster):
    def is_accepted(role, request, body):
        # The failing precondition leaves the cluster as it is, and 403 takes precedence over it.
        method, path = request.split()
        path += "?unit=totemd.service" * path.endswith("/log")
        sent = body if method not in ("GET", "DELETE") else None
        return cluster.api(method, path, sent, role=role, status=None, If_Match='"999999"').status != 403

    with RUNNING(cluster):
        wait_for(
            "the service is shown", lambda: "POST /services/app/move" in buttons(cluster, "admin", "/services"), 30
        )
        offered = {
            role: {request: body for page in PAGES.split() for request, body in buttons(cluster, role, page).items()}
            for role in API_ROLES
        }
        assert len(offered["admin"]) > 20
        for role in API_ROLES:
            accepted = {request for request, body in offered["admin"].items() if is_accepted(role, request, body)}
            assert offered[role].keys() == accepted, role
    added = {re.findall(r"/(\w+)", request)[-1] for request in offered["oncall"].keys() - offered["operator"].keys()}
    assert added == {"restart", "move", "rebalance", "drain", "log"}


@pytest.mark.parametrize("role", API_ROLES)
@pytest.mark.parametrize("top", ["/plain", "/guests"])
def test_the_buttons_of_files(cluster, role, top):
    owners = ({}, {"owner": "totemd-operator"}, {"group": "totemd-oncall", "mode": 0o775})
    requests = (
        ("d", "PUT /files{}/new"),
        ("d", "PUT /directories{}/new"),
        ("f", "PUT /files{}"),
        ("f", "DELETE /files{}?recursive=true"),
        ("d", "DELETE /files{}?recursive=true"),
    )
    with store(cluster) as files:
        for outer, inner, (name, request) in ((a, b, c) for a in owners for b in owners for c in requests):
            files.change(
                [
                    {"do": "directory", "path": top, **outer},
                    {"do": "directory", "path": f"{top}/d", **inner},
                    *({"do": "put", "path": f"{top}/{one}", "data": b"x", **inner} for one in ("f", "d/f")),
                ]
            )
            wanted = request.format(f"{top}/{name}")
            is_offered = wanted in buttons(cluster, role, f"/files?path={top}/{name}")
            status = cluster.api(*wanted.split(), b"", role=role, status=None).status
            files.remove(top, whole=True)
            assert status == (200 if is_offered else 403), (outer, inner, wanted)
