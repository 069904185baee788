"""Every management operation does the same through totemctl and the HTTP API, and needs its role."""

import argparse
import json
import re
import shlex
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace

import pytest
from rows_data import RUNNING
from web_cluster import web_cluster

from totemd.admin import catalogue
from totemd.admin.session import Session
from totemd.cli import ctl
from totemd.client import blocking, requests
from totemd.client.api_tokens import authenticate, token_create
from totemd.client.errors import Refused
from totemd.limits import API_ROLES
from totemd.presentation.terminal import operations as command_adapter
from totemd.web.api.server import OPERATIONS
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

ROWS = [row for file in sorted(Path(__file__).parent.glob("rows_*.py")) for row in import_module(file.stem).ROWS]
REMOTE = {each.name: each.declared for each in catalogue.operations() if not each.declared.local}

READ_ONLY = """
    status, nodes, watch, top, history, health, why, report, stats, cpg groups, cmap get, cmap list, cmap track,
    cluster status, cluster nodes, cluster wait-quorum, cluster witness, cluster witness status, cluster link,
    cluster link list, cluster config show, cluster config diff, cluster config validate, cluster config history,
    cluster config get, cluster mcast-addr, doctor, service list, service status, files status, files ls,
    files get, files watch, files wait, files old, files outcome, files verify, files log, files locks, web token,
    web status, files cat, alerts, alerts list, alerts follow, witness status, decode, demo,
    service diff,
    service history
"""


def each_of(rows, *, gated=True):
    marks = [pytest.mark.gate] if gated else []
    marked = [pytest.param(row, id=row.command, marks=[] if row.slow else marks) for row in rows]
    return pytest.mark.parametrize("row", marked)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with web_cluster(tmp_path_factory.mktemp("ops"), "hake", "ling") as cluster:
        yield cluster


@pytest.fixture
def by_command(cluster, capsys, monkeypatch):
    monkeypatch.setenv("TOTEMD_SOCKET", str(cluster.nodes[0].socket))
    monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(cluster.stores[0].socket))

    def run(row, values):
        capsys.readouterr()
        status = ctl.main(["--json", *shlex.split(row.command.format_map(values))])
        out, err = capsys.readouterr()
        return outcome(status, json.loads((out or err).splitlines()[-1]))

    return run


def by_api(cluster, row, values, role):
    body = values.get("body", row.body)
    if isinstance(body, dict):
        body = {key: it.format_map(values) if isinstance(it, str) else it for key, it in body.items()}
    headers = values.get("headers", {})
    response = cluster.api(*row.request.format_map(values).split(), body, role=role, status=None, **headers)
    return outcome(response.status, response.body or None, response.headers.get("Totemd-Warnings", "[]"))


def outcome(status, result, warnings_header="[]"):
    fields = result if isinstance(result, dict) else {}
    # totemctl appends the code to a message that comes from the daemon.
    error = re.sub(r" \(\w+\)$", "", fields.get("error") or "")
    warnings = fields.get("warnings", json.loads(warnings_header))
    return SimpleNamespace(status=status, result=result, error=error, warnings=warnings)


def check(cluster, row, values, got, *, is_api):
    """Assert what the row expects. Return what must be equal for totemctl and the API."""
    if row.refusal:
        assert got.status == row.refusal[is_api], got
        assert row.refusal[2] in got.error
        effect = None
    else:
        assert got.status in ((200, 204) if is_api else (row.exit_status(got.result),)), str(got)
        assert row.warning in "\n".join(got.warnings) if row.warning else not got.warnings, got
        effect = row.effect(cluster, values, got.result)
        assert effect, got
    # The first rejection ends a change, so it varies which nodes give the same reason.
    reasons = dict.fromkeys(re.sub("^(hake|ling): ", "", reason) for reason in str(got.error).split("; "))
    # Each scene may have its own node ids, versions and numbered names.
    return effect, re.sub(r"\d+", "0", str([*reasons, got.warnings]))


def test_every_operation_has_a_row_and_an_endpoint():
    assert {row.operation: row.role for row in ROWS} == {name: declared.role for name, declared in REMOTE.items()}
    served = {f"{each.method} {each.path}": each.role for each in OPERATIONS}
    # Locks are a client's tool, and reads for everyone need no declaration.
    undeclared = served.keys() - {route for each in REMOTE.values() for route in (each.route, each.node_route)}
    assert {served[route] for route in undeclared if "/locks/" not in route} == {"viewer"}
    for row in ROWS:
        route = ("/nodes/" in row.request and REMOTE[row.operation].node_route) or REMOTE[row.operation].route
        assert served[route] == row.role
        assert re.fullmatch(re.sub(r"\{.*?\}", ".+", route), row.request.partition("?")[0])


def commands(parser, words=()):
    if parser.get_default("target"):
        yield " ".join(words)
    for action in parser._actions:
        for name, child in action.choices.items() if isinstance(action, argparse._SubParsersAction) else ():
            yield from commands(child, (*words, name))


def test_every_command_that_changes_something_is_in_the_catalogue():
    existing = set(commands(ctl.build_parser(aliases=False)))
    declared = set()
    for each in filter(lambda each: each.command, catalogue.declarations()):
        declared.add(max((name for name in existing if f"{each.command} ".startswith(f"{name} ")), key=len))
    assert existing - declared - {name.strip() for name in READ_ONLY.split(",")} == set()


@pytest.mark.slow
@each_of(ROWS)
def test_totemctl_and_the_api_agree(cluster, by_command, row):
    with row.scene(cluster) as values:
        from_command = check(cluster, row, values, by_command(row, values), is_api=False)
    with row.scene(cluster) as values:
        assert check(cluster, row, values, by_api(cluster, row, values, row.role), is_api=True) == from_command


def one_row_per_operation():
    """Prefer a row that succeeds, then one that is sure to change something, then a quick one."""

    def rank(row):
        return not row.refusal, "--dry-run" not in (row.command or ""), not row.warning, not row.slow

    return {row.operation: row for row in sorted(ROWS, key=rank)}.values()


@pytest.mark.slow
@each_of(one_row_per_operation())
def test_every_role(cluster, by_command, monkeypatch, row):
    lowest = API_ROLES.index(row.role)
    with row.scene(cluster) as values:
        for role in API_ROLES[:lowest]:
            got = by_api(cluster, row, values, role)
            assert (got.status, got.result["code"]) == (403, "access")
            # The daemon or the store refuses too, without the web server's check.
            with monkeypatch.context() as patch:
                secret = cluster.tokens[role]
                patch.setattr(command_adapter, "Session", lambda *a, s=secret, **k: Session(*a, **k | {"token": s}))
                got = by_command(row, values)
            assert got.status, got
            assert row.refusal or re.search(f"has the role {role}|only root|[Pp]ermission", got.error), got
        check(cluster, row, values, by_api(cluster, row, values, row.role), is_api=True)
    for role in API_ROLES[lowest + 1 :]:
        with row.scene(cluster) as values:
            check(cluster, row, values, by_api(cluster, row, values, role), is_api=True)


@pytest.mark.slow
@pytest.mark.parametrize("role", ["operator", "oncall"])
def test_the_store_alone_limits_what_a_role_does_to_services(cluster, role):
    sockets = cluster.nodes[0].socket, cluster.stores[0].socket
    with RUNNING(cluster), Session(*sockets, token=cluster.tokens[role]) as session:
        admin = session.services
        steering = [lambda: admin.restart("app"), lambda: admin.drain(1)]
        refused = [
            lambda: admin.stop("app"),
            lambda: admin.maintenance(on=True),
            lambda: admin.maintenance("app", on=True),
            lambda: session.store.change([{"do": "put", "path": "/x", "data": b""}], caller=("root", "root")),
        ]
        for attempt in refused + steering * (role == "operator"):
            with pytest.raises(Refused, match="only root"):
                attempt()
        for attempt in steering * (role == "oncall"):
            admin.wait(attempt(), 60)


CHANGES = [
    row
    for row in ROWS
    if not (row.refusal or row.request.startswith("GET") or re.search("diff|validate|dry-run", row.command))
]
DRAINING = [row for row in CHANGES if row.scene.__qualname__.startswith("service_on")]


@pytest.mark.slow
@each_of({row.operation: row for row in (*reversed(CHANGES), *DRAINING)}.values(), gated=False)
def test_an_action_is_recorded_once_and_names_its_object(cluster, row):
    def entries():
        with blocking.connect(cluster.nodes[row.operation == "shut_down"].socket) as client:
            return {(one.time, one.text) for one in client.history(limit=1000) if f"token {name}" in one.text}

    # The shared tokens are so busy that their writes are summarized.
    name = f"for-{row.operation}"
    with blocking.connect(cluster.nodes[0].socket) as client:
        token = client.token_create(name, row.role)
    wait_for("the token is recorded", entries, 10)
    with row.scene(cluster) as values:
        before = entries()
        assert by_api(cluster, row, values, token).status in (200, 204)
        wait_for("the action is recorded", lambda: entries() - before, 10)
        texts = [text for _, text in sorted(entries() - before)]
    # An action of several commits, such as a stop and then a removal, has an entry for each.
    assert len(set(texts)) == len(texts), texts
    assert sum("committed a change" not in text for text in texts) <= 1, texts
    text = re.sub(r"^node \d+ committed", "", texts[0])
    route = re.sub(r"\{(\w+)\*?\}", r"(?P<\1>.+)", REMOTE[row.operation].route)
    for key, value in re.fullmatch(route, row.request.format_map(values).partition("?")[0]).groupdict().items():
        assert not re.search(r"node \d", text) if key == "nodeid" and value.isdecimal() else value in text, text


@pytest.mark.slow
@pytest.mark.gate
@pytest.mark.parametrize("role", API_ROLES)
def test_no_role_overrules_quorum(cluster, role):
    with blocking.connect(cluster.nodes[0].socket) as client:
        client.call(authenticate(cluster.tokens[role]))
        for request in (
            requests.expected(1),
            requests.force_expected(1, 60, yes=True),
            requests.set_votes(1, 5),
            requests.cancel_wait_for_all(),
            requests.cmap_set("quorum.expected_votes", 1, "u32"),
            requests.cluster_witness_takeover(),
            # A session token could change the cluster without quorum.
            token_create("login", role, session=True),
        ):
            with pytest.raises(Refused) as refusal:
                client.call(request)
            assert refusal.value.code == "access"


@pytest.mark.slow
@pytest.mark.gate
def test_a_token_does_not_outlive_its_creator_and_can_revoke_itself(cluster):
    def create(name, creator, **more):
        return cluster.api("POST", "/tokens", {"name": name, "role": "admin", **more}, role=creator).body

    parent = create("parent", "admin", ttl_s=3600)["token"]
    for name, more in (("endless", {}), ("longer", {"ttl_s": 7200})):
        assert "expires together with" in create(name, parent, **more)["warnings"][0]
    assert not create("shorter", parent, ttl_s=60)["warnings"]
    expires = {each["name"]: each["expires"] for each in cluster.api("GET", "/tokens").body["tokens"]}
    assert expires["shorter"] < expires["parent"] == expires["endless"] == expires["longer"]
    successor = create("successor", parent)["token"]
    assert "successor" in cluster.api("DELETE", "/tokens/parent?descendants=false", role=parent).body["remaining"]
    cluster.api("GET", "/whoami", role=parent, status=401)
    assert "successor" in cluster.api("DELETE", "/tokens/parent", role=successor).body["also_revoked"]
    cluster.api("GET", "/whoami", role=successor, status=401)
