"""Scripts that use `totemctl service`, `totemctl token` or the HTTP API of the previous release keep working.

The reference is what the previous release's programs answer on its own cluster, which is then upgraded node by node.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from typing import Any

import pytest
from runners import released_site

from kept_answers import MEASURED, Kept, changed_json
from totemd_lab.released import PRESENT, Ended, Installed
from web_service import web_service

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

KEPT = Kept(
    free=("reason", "advice", "no_takeover", "problem", "error", "token", "revision", "request"), growing=("warnings",)
)
"""Texts for people and serial numbers may differ, and warnings may be added. States, owners, settings and error codes
may not differ."""
SHAPE = Kept(optional=MEASURED, opaque=("service_runners",))
"""The keys of `service_runners` are random."""

ADD = "service add web --unit nginx --address 192.0.2.10/24 --prefer hake,ling --grace 60"
COMMANDS = (
    (0, "service list"),
    (0, ADD),
    (0, ADD),
    (0, "service status web"),
    (0, "service move web tope"),
    (0, "service move web"),
    (0, "service stop web"),
    (3, "service status web"),
    (0, "service status"),
    (0, f"{ADD} --unit b.timer --interface eth1 --check http://127.0.0.1/up --allow 1,2 --stop-timeout 3 --replace"),
    (0, "service start web --timeout 1m"),
    (0, "service start web --no-wait"),
    (1, "service move web tope"),
    (0, "node drain hake"),
    (1, "node drain ling"),
    (0, "node undrain hake"),
    (0, "service maintenance on"),
    (1, "service stop web"),
    (0, "service maintenance off"),
    (0, "service takeover web --yes"),
    (1, "service add web --unit other"),
    (1, "service add db --unit nginx"),
    (1, "service add db --address 192.0.2.11"),
    (64, "service add db"),
    (1, "service status db"),
    (0, "service remove web"),
    (0, "service remove web"),
    (0, "token create ci --role viewer --ttl 1h"),
    (1, "token create ci --role viewer"),
    (0, "token list"),
    (0, "token revoke ci"),
)
"""Each command with the release's exit status. Together they leave nothing behind."""

WEB = {"units": ["nginx.service"], "addresses": ["192.0.2.10/24"], "prefer": [1, 2], "grace_s": 60}
EXACT_REQUESTS = (
    (200, "viewer GET /whoami", None),
    (200, "operator GET /whoami", None),
    (401, "revoked GET /whoami", None),
    (403, "operator PUT /services/web", WEB),
    (200, "admin PUT /services/web", WEB),
    (200, "admin PUT /services/web?wait_s=0", WEB),
    (200, "viewer GET /services", None),
    (200, "viewer GET /services/web", None),
    (404, "viewer GET /services/db", None),
    (422, "admin PUT /services/db", WEB),
    (200, "admin POST /services/web/move", {"nodeid": 3}),
    (200, "admin POST /nodes/3/drain", None),
    (200, "admin POST /nodes/3/undrain", None),
    (200, "admin PUT /maintenance", None),
    (422, "admin POST /services/web/stop", None),
    (200, "admin DELETE /maintenance", None),
    (422, "admin DELETE /services/web", None),
    (200, "admin POST /services/web/stop", None),
    (200, "admin PUT /services/web", {**WEB, "check": "tcp://127.0.0.1:80", "allow": [1, 2], "stop_s": 3}),
    (200, "admin POST /services/web/start", None),
    (200, "admin POST /services/web/stop", None),
    (200, "admin DELETE /services/web", None),
)
"""The release's status, "TOKEN METHOD PATH", and the body."""
VARYING_REQUESTS = (
    (200, "admin PUT /files/motd", b"hello"),
    (200, "viewer GET /files/motd", None),
    (200, "admin POST /tickets", {}),
    *(
        (200, f"admin GET /{path}", None)
        for path in ("status", "nodes", "configuration", "configuration/versions", "files", "locks", "tickets")
    ),
)
"""Requests whose replies keep only their names and types."""
REQUESTS = (*EXACT_REQUESTS, *VARYING_REQUESTS)


UPGRADED = {"released": 0, "mixed": 1, "present": 3}
"""The number of nodes with the present version in each kind of cluster."""


@dataclass(frozen=True)
class Answers:
    commands: list[Ended]
    replies: list[Any]
    openapi: Any


Said = Callable[[str], Answers]


@contextmanager
def asking(release: Installed, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Said]:
    """Run a cluster of `release`, and get the answers of a pair of programs and cluster: "released on present"."""
    with released_site(tmp_path_factory.mktemp("h"), release) as site:
        roles = {"viewer": "viewer", "operator": "operator", "admin": "admin", "revoked": "admin"}
        created = site.ask(release, *(f"token create {name} --role {role}" for name, role in roles.items()))
        tokens = {name: one["token"] for name, one in zip(roles, created, strict=True)}
        site.ask(release, "token revoke revoked")
        sockets = site.cluster.nodes[0].socket, site.cluster.stores[0].socket

        def ask(pair: str) -> Answers:
            programs, cluster = pair.split(" on ")
            for index, node in enumerate(site.cluster.nodes):
                wanted = PRESENT if index < UPGRADED[cluster] else release
                if node.python != wanted.python:
                    site.restart(index, wanted)
            by = release if programs == "released" else PRESENT
            commands, replies = site.run(by, *(words for _, words in COMMANDS)), []
            with web_service(tmp_path_factory.mktemp("w"), *sockets, by.python) as web:
                for _, request, body in REQUESTS:
                    token, method, path = request.split()
                    replies.append(web.ask(method, f"/api/v1{path}", tokens[token], body))
                openapi = web.ask("GET", "/api/v1/openapi.json", tokens["viewer"])
            return Answers(commands, replies, openapi.body)

        yield ask


@pytest.fixture(scope="module")
def said(previous_release: Installed, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Said]:
    """Ask once for each pair."""
    with asking(previous_release, tmp_path_factory) as ask:
        yield cache(ask)


# In the order of an upgrade, which cannot be undone once it is complete.
each_pair = pytest.mark.parametrize(
    "pair",
    [
        "present on released",
        "present on mixed",
        "released on present",
        pytest.param("present on present", marks=pytest.mark.gate),
    ],
)


@each_pair
def test_scripts_get_the_same_json_and_exit_statuses(said: Said, pair: str) -> None:
    before, broken = said("released on released").commands, []
    for (status, words), old, new in zip(COMMANDS, before, said(pair).commands, strict=True):
        assert old.status == status, (words, old)
        broken += changed_json(words, old, new, KEPT, free=words.startswith("token"))
    assert not broken, "\n".join(broken)


@each_pair
def test_released_tokens_and_requests_get_the_same_replies(said: Said, pair: str) -> None:
    before, broken = said("released on released").replies, []
    for request, old, new in zip(REQUESTS, before, said(pair).replies, strict=True):
        status, words, _ = request
        assert (old.status, new.status) == (status, status), (words, old.body, new.body)
        assert old.headers["Content-Type"] == new.headers["Content-Type"], words
        if request in EXACT_REQUESTS:
            broken += KEPT.missing(old.body, new.body, words)
        else:
            broken += SHAPE.missing(old.body, new.body, words, free=True)
    assert not broken, "\n".join(broken)


def operations(document: dict[str, Any]) -> dict[str, Any]:
    """Return the role, mandatory input and schemas of each operation in an OpenAPI document."""

    def resolved(value: Any) -> Any:
        if isinstance(value, list):
            return [resolved(each) for each in value]
        if not isinstance(value, dict):
            return value
        if "$ref" in value:
            *_, kind, name = value["$ref"].split("/")
            return resolved(document["components"][kind][name])
        prose = [key for key in ("description", "summary", "title") if isinstance(value.get(key), str)]
        return {key: resolved(each) for key, each in value.items() if key not in prose}

    found = {}
    for path, methods in document["paths"].items():
        for method, described in methods.items():
            one = resolved(described)
            for parameter in one.get("parameters", ()):
                # Release 0.6 lists the one id that it takes.
                if parameter["name"] == "acknowledge":
                    del parameter["schema"]
            body = one.get("requestBody", {}).get("content", {}).get("application/json", {}).get("schema", {})
            mandatory = [each["name"] for each in one.get("parameters", ()) if each["required"]]
            found[f"{method} {path}"] = one | {
                "role": described.get("description", "").rpartition("Role: ")[2],
                "mandatory": sorted(mandatory + body.get("required", [])),
            }
    return found


@pytest.mark.gate
def test_every_operation_keeps_its_role_parameters_and_schemas(said: Said) -> None:
    before, now = (operations(said(pair).openapi) for pair in ("released on released", "present on present"))
    assert before["put /api/v1/services/{name}"]["role"] == "admin."
    broken = Kept(growing=("parameters", "required", "enum", "anyOf")).missing(before, now)
    assert not broken, "\n".join(broken)
