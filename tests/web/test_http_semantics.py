"""Every route of the OpenAPI document against a small model of RFC 9110, on a real cluster.

The tests know the server only by its document, so they cover a new route by themselves.
"""

import email
import gzip
import itertools
import json
import os
import random
import re
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from email.utils import formatdate, parsedate_to_datetime
from http.client import HTTPConnection
from types import SimpleNamespace

import pytest
from web_cluster import service_runners, web_cluster

from totemd.client import blocking, open_files
from totemd.web.serve import IDLE_S
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.realtime, pytest.mark.long, pytest.mark.forked, pytest.mark.slow]

V1 = "/api/v1"
PAST, FUTURE = formatdate(86400, usegmt=True), formatdate(4e9, usegmt=True)
CONTENT = bytes(range(256)) * 4
SERVICE = {"units": ["nginx.service"], "grace_s": 60}
PATH_VALUES = {"path": "judged", "name": "web", "nodeid": "2", "node": "2", "version": "1", "key": "totem.token"}
OUTSIDE_THE_DOCUMENT = {
    **{path: {"get": {}} for path in ("/", "/page.css", f"{V1}/openapi.json")},
    **{path: {"post": {}} for path in ("/login", "/logout")},
}
SAMPLES = int(os.environ.get("HTTP_SAMPLES", 12))
"""The number of random header combinations for each resource."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with web_cluster(tmp_path_factory.mktemp("rfc"), "hake", "ling") as cluster, service_runners(cluster):
        with blocking.connect(cluster.nodes[0].socket) as client:
            # Each token has its own rate limit.
            cluster.admins = itertools.cycle([client.token_create(f"judge-{n}", "admin") for n in range(8)])
        cluster.api("PUT", "/files/judged", CONTENT)
        cluster.api("PUT", "/directories/folder")
        cluster.api("PUT", "/services/web", SERVICE)
        cluster.document = cluster.api("GET", "/openapi.json").body
        yield cluster


@pytest.fixture
def ask(cluster):
    def send(method, target, headers=(), body=None):
        body = json.dumps(body).encode() if isinstance(body, dict) else body
        with closing(HTTPConnection("127.0.0.1", cluster.web.port, timeout=120)) as connection:
            connection.putrequest(method, target)
            for name, value in (
                ("Authorization", f"Bearer {next(cluster.admins)}"),
                *([] if method in ("GET", "HEAD", "OPTIONS") else [("Origin", cluster.web.url)]),
                *([] if body is None else [("Content-Length", len(body))]),
                *headers,
            ):
                connection.putheader(name, value)
            connection.endheaders(body)
            with connection.getresponse() as response:
                data = b"" if response.headers["Content-Type"] == "text/event-stream" else response.read()
                return SimpleNamespace(status=response.status, headers=response.headers, body=data)

    def ask(*request, **more):
        # After these statuses nothing was changed. A busy test host can cause both.
        for _ in range(20):
            if (response := send(*request, **more)).status not in (429, 503):
                break
            time.sleep(0.25)
        return response

    return ask


def example(schema, document):
    """Return the smallest value that fits a JSON schema."""
    if "$ref" in schema:
        return example(document["components"]["schemas"][schema["$ref"].rpartition("/")[2]], document)
    if "anyOf" in schema:
        return example(schema["anyOf"][0], document)
    if "enum" in schema:
        return schema["enum"][0]
    if schema.get("type") == "object":
        return {name: example(schema["properties"][name], document) for name in schema.get("required", ())}
    number = max(1, schema.get("minimum", 1))
    return {"integer": number, "number": number, "boolean": False, "array": []}.get(schema.get("type"), "1")


def routes(cluster):
    """Yield the method, a well-formed target and body, and the description of each route."""
    document = cluster.document
    for template, methods in (document["paths"] | OUTSIDE_THE_DOCUMENT).items():
        for method, described in methods.items():
            values = PATH_VALUES | ({"path": "folder"} if "/directories/" in template else {})
            path = template.format_map({name: values.get(name, "1") for name in re.findall(r"{(\w+)}", template)})
            required = [one for one in described.get("parameters", ()) if one["in"] == "query" and one["required"]]
            query = "&".join(f"{one['name']}={example(one['schema'], document)}" for one in required)
            content = described.get("requestBody", {}).get("content", {})
            body = b"tail" if content else None
            if "application/json" in content:
                body = example(content["application/json"]["schema"], document)
            yield method.upper(), f"{path}?{query}".rstrip("?"), body, described


def field(headers, name):
    return ", ".join(value for key, value in headers if key == name) or None


def precondition_status(method, headers, current):
    """Section 13.2.2: return 304, 412, or None to go on. `current` is a plain GET's response."""
    exists, tag, modified = current.status == 200, current.headers["ETag"], current.headers["Last-Modified"]

    def listed(name, weak):
        tags = re.findall(r'(?:W/)?"[^"]*"|\*', field(headers, name))
        return exists and any(one in ("*", tag) or (weak and one == f"W/{tag}") for one in tags)

    def changed_after(name):
        return parsedate_to_datetime(modified) > parsedate_to_datetime(field(headers, name))

    is_read = method in ("GET", "HEAD")
    if field(headers, "If-Match"):
        if not listed("If-Match", weak=False):
            return 412
    elif field(headers, "If-Unmodified-Since"):
        # The RFC would ignore a date that cannot be compared. This server refuses it.
        if not modified:
            return 412
        if changed_after("If-Unmodified-Since"):
            return 412
    if field(headers, "If-None-Match"):
        if listed("If-None-Match", weak=True):
            return 304 if is_read else 412
    elif is_read and modified and field(headers, "If-Modified-Since") and not changed_after("If-Modified-Since"):
        return 304
    return None


RANGES = {
    "bytes=0-0": [slice(0, 1)],
    "bytes=1-": [slice(1, None)],
    "bytes=-2": [slice(-2, None)],
    "BYTES=1-99999999999999999999999": [slice(1, None)],
    "bytes=-99999999": [slice(0, None)],
    "bytes=0-0, -1": [slice(0, 1), slice(-1, None)],
    "bytes=0-0,99999999-": [slice(0, 1)],
    "bytes=99999999-": [],
    "bytes=-0": [],
    "bytes=3-1": [],
    "bytes=x": [],
}
"""The parts that each Range selects from content of at least two bytes."""


def choices(current, *, is_read):
    """Return the header lines to try, in groups of which a request takes one at most."""
    tag, dates = current.headers["ETag"] or '"none"', [PAST, FUTURE, current.headers["Last-Modified"] or PAST]
    lists = [["*"], [tag], [f"W/{tag}"], ['"x"'], [f'"a,b", {tag}'], ['"x"', tag], [tag, '"x"'], [f', W/"x" ,{tag},']]
    groups = [[[(name, one) for one in lines] for lines in lists] for name in ("If-Match", "If-None-Match")]
    groups.append([[("If-Unmodified-Since", date)] for date in dates])
    if is_read:
        groups.append([[("If-Modified-Since", date)] for date in dates])
        groups.append([[("Range", one)] for one in RANGES])
        groups.append([[("If-Range", one)] for one in (tag, f"W/{tag}", '"x"', PAST)])
    return groups


def combination(groups, chance):
    return [line for group in groups if chance.random() < 0.4 for line in chance.choice(group)]


def check_read(method, headers, current, response):
    if status := precondition_status(method, headers, current):
        assert response.status == status
        assert status == 412 or (response.body, response.headers["ETag"]) == (b"", current.headers["ETag"])
        return
    wanted, size = field(headers, "Range"), len(current.body)
    if method == "HEAD" or not wanted or field(headers, "If-Range") not in (None, current.headers["ETag"] or ""):
        assert response.status == 200
        if current.headers["ETag"]:
            assert response.body == (b"" if method == "HEAD" else current.body)
            assert response.headers["Content-Length"] == str(size)
    elif current.headers["Accept-Ranges"] != "bytes":
        assert response.status == 400
    elif not RANGES[wanted]:
        assert (response.status, response.headers["Content-Range"]) == (416, f"bytes */{size}")
    else:
        assert response.status == 206
        parts = [(response.headers["Content-Range"], response.body)]
        if len(RANGES[wanted]) > 1:
            head = f"Content-Type: {response.headers['Content-Type']}\r\n\r\n".encode()
            message = email.message_from_bytes(head + response.body)
            parts = [(part["Content-Range"], part.get_payload(decode=True)) for part in message.get_payload()]
        spans = [range(size)[one] for one in RANGES[wanted]]
        assert parts == [(f"bytes {one[0]}-{one[-1]}/{size}", current.body[one.start : one.stop]) for one in spans]


def judge_reads(ask, target, tried):
    """Check the requests that `tried` gives for the current state. Return how many could be judged."""
    judged, current = 0, ask("GET", target)
    for index in range(len(tried(current))):
        method, headers = tried(current)[index]
        response = ask(method, target, headers)
        try:
            check_read(method, headers, current, response)
            judged += 1
        except AssertionError as error:
            before, current = current, ask("GET", target)
            if (before.status, before.headers["ETag"]) == (current.status, current.headers["ETag"]):
                raise AssertionError(f"{method} {target} {headers}: {response.status}") from error
    return judged


def every_read(current):
    groups, chance = choices(current, is_read=True), random.Random(1)
    single = [("GET", lines) for group in groups for lines in group]
    return single + [(chance.choice(["GET", "GET", "HEAD"]), combination(groups, chance)) for _ in range(4 * SAMPLES)]


def test_reads_of_a_file_follow_the_model(ask):
    current = ask("GET", f"{V1}/files/judged")
    assert (current.headers["Accept-Ranges"], bool(current.headers["Last-Modified"])) == ("bytes", True)
    assert judge_reads(ask, f"{V1}/files/judged", every_read) == len(every_read(current))


def test_reads_of_every_route_follow_the_model(cluster, ask):
    for method, target, _, _ in routes(cluster):
        if method != "GET":
            continue
        if (status := ask("GET", target).status) != 200:
            # An error takes precedence over preconditions.
            assert ask("GET", target, [("If-Match", '"x"')]).status == status, target
            continue

        def tried(current, target=target):
            groups, chance = choices(current, is_read=True), random.Random(target)
            fixed = [[("If-Match", '"x"')], [("If-None-Match", "*")], groups[1][1], [("Range", "bytes=1-")]]
            mixed = [combination(groups, chance) for _ in range(SAMPLES)]
            return [("HEAD", []), *(("GET", lines) for lines in fixed + mixed)]

        assert judge_reads(ask, target, tried) >= 2, target


def test_every_path_names_its_methods(cluster, ask):
    methods = {}
    for method, target, _, _ in routes(cluster):
        methods.setdefault(target.partition("?")[0], {"OPTIONS"}).update(
            {method, "HEAD"} if method == "GET" else {method}
        )
    for path, allowed in methods.items():
        for method in ("OPTIONS", *({"GET", "PUT", "POST", "DELETE", "PATCH", "TRACE"} - allowed)):
            response = ask(method, path)
            assert response.status in ((200, 204) if method == "OPTIONS" else (405,)), (method, path)
            assert set(response.headers["Allow"].split(", ")) == allowed, (method, path)
    assert [ask("OPTIONS", path).status for path in ("*", "/nothing", f"{V1}/nothing")] == [204, 404, 404]


def test_no_write_ignores_a_precondition_a_range_or_an_argument(cluster, ask):
    def state():
        files = json.loads(ask("GET", f"{V1}/files?consistent=true").body)["entries"]
        service = json.loads(ask("GET", f"{V1}/services/web").body)["definition"]
        others = [ask("GET", f"{V1}/{path}").body for path in ("configuration", "tickets", "locks")]
        return [one for one in files if one["path"] in ("/judged", "/folder")], service, others

    before = state()
    for method, target, body, described in routes(cluster):
        if method in ("GET", "HEAD", "OPTIONS"):
            continue
        for name, value in (
            ("If-Match", '"999999"'),
            ("If-Match", "nonsense"),
            ("If-None-Match", '"open'),
            ("If-Unmodified-Since", PAST),
            ("If-Unmodified-Since", "yesterday"),
            ("If-Modified-Since", FUTURE),
            ("If-Range", '"x"'),
            ("Range", "bytes=1-"),
            ("Content-Range", "bytes 4-7/8"),
            ("Content-Encoding", "gzip"),
        ):
            response = ask(method, target, [(name, value)], body)
            # The request must fail because of the header, unless it names something that does not exist.
            is_refused = response.status in (400, 412, 415) and re.search(f"{name}|If-Match".encode(), response.body)
            assert is_refused or response.status == 404, (method, target, name, response.status, response.body)
        if described:
            unknown = ask(method, f"{target}{'&' if '?' in target else '?'}dry_rnu=true", body=body)
            assert (unknown.status, b"dry_rnu" in unknown.body) == (400, True), (method, target)
        if described and not isinstance(body, bytes):
            unknown = ask(method, target, [], (body or {}) | {"dry_rnu": True})
            assert unknown.status == 400, (method, target)
    assert state() == before


@pytest.mark.parametrize("kind", ["file", "directory", "service"])
def test_conditional_writes_follow_the_model(ask, kind):
    serial, chance = itertools.count(1), random.Random(kind)
    target = {"file": f"{V1}/files/f", "directory": f"{V1}/directories/g", "service": f"{V1}/services/web"}[kind]

    def write(method, headers):
        number = next(serial)
        if method == "DELETE":
            return ask(method, target.replace("directories", "files"), headers)
        if kind == "service":
            return ask(method, f"{target}?wait_s=0", headers, SERVICE | {"check_failures": 3 + number % 900})
        return ask(
            method, f"{target}?mode={0o700 + number % 64:o}", headers, b"%d" % number if kind == "file" else None
        )

    def stored(response):
        return (
            json.loads(response.body)["definition"] if kind == "service" else (response.headers["ETag"], response.body)
        )

    singles = sum(map(len, choices(ask("GET", target), is_read=False)))
    for index in range(singles + SAMPLES):
        method = chance.choice(["PUT", "PATCH" if kind == "service" else "DELETE"])
        if kind != "service":
            write("PUT" if method == "DELETE" or chance.random() < 0.7 else "DELETE", [])
        current = ask("GET", target)
        groups = choices(current, is_read=False)
        headers = list(itertools.chain(*groups))[index] if index < singles else combination(groups, chance)
        response, after = write(method, headers), ask("GET", target)
        expected = precondition_status(method, headers, current) or 200
        assert response.status == expected, (method, headers, current.headers["ETag"], response.body)
        assert (stored(after) == stored(current)) == (expected == 412)
        if (method, expected) == ("PUT", 200):
            assert write("PUT", [("If-Match", response.headers["ETag"])]).status == 200
            assert write("PUT", [("If-Match", response.headers["ETag"])]).status == 412


@pytest.mark.parametrize(
    ("target", "body"),
    [
        ("files/raced", lambda n: b"%d" % n),
        ("directories/raced.d?mode=750", lambda n: None),
        ("services/raced?wait_s=0", lambda n: {"units": ["raced.service"], "grace_s": 60 + n}),
    ],
)
def test_one_of_several_concurrent_conditional_writes_wins(ask, target, body):
    def race(header, first):
        with ThreadPoolExecutor(6) as pool:
            replies = list(pool.map(lambda n: ask("PUT", f"{V1}/{target}", [header], body(n)), range(first, first + 6)))
        return sorted(one.status for one in replies)

    assert race(("If-None-Match", "*"), 0) == [200] + [412] * 5
    tag = ask("GET", f"{V1}/{target.partition('?')[0]}").headers["ETag"]
    assert race(("If-Match", f'"x", {tag}'), 10) == [200] + [412] * 5
    assert race(("If-Match", "*"), 20) == [200] * 6


def test_a_service_can_be_put_as_it_was_got(cluster):
    api, path = cluster.api, "/services/web"
    got = api("GET", path)
    assert not api("PUT", path, got.body, If_Match=got.headers["ETag"]).body["changed"]
    got.body["definition"]["terms"]["grace_s"] = 70
    got.body["definition"]["supervision"]["startup_s"] = 30
    api("PUT", path, got.body | {"stop_s": 4}, If_Match=got.headers["ETag"])
    api("POST", f"{path}/stop", status=412, If_Match=got.headers["ETag"])
    new = api("GET", path).body["definition"]
    assert (new["terms"]["grace_s"], new["terms"]["stop_s"], new["supervision"]["startup_s"]) == (70, 4, 30)
    for status, change in (
        (409, {"started": False}),
        (409, {"supervision": {"check_command": "true"}}),
        (422, {"perfer": [1]}),
        (422, {"terms": {"grace_s": "long"}}),
    ):
        api("PUT", path, got.body | {"definition": new | change}, status=status)
    assert api("GET", path).body["definition"] == new


def test_a_put_keeps_the_followed_check_and_the_services_to_stay_apart_from(cluster):
    api, path, old = cluster.api, "/services/db", {"addresses": ["192.0.2.77/24"], "grace_s": 60}
    recent = {"follow": "tcp://127.0.0.1:1", "apart_from": ["web"]}
    api("PUT", path, old | recent)
    try:
        got = api("GET", path).body
        assert recent.items() <= got["definition"].items()
        assert [api("PUT", path, body).body["changed"] for body in (got, old)] == [False, False]
        api("PATCH", path, {"follow": "", "apart_from": []})
        assert api("GET", path).body["definition"]["terms"]["mode"] == "automatic"
    finally:
        api("DELETE", f"{path}?stop=true")


def test_a_put_of_a_disk_needs_an_acknowledgement_to_fail_over_and_gets_its_defaults(cluster):
    api, path, body = cluster.api, "/services/db", {"units": ["disk.mount"]}
    assert "unfenced:disk.mount" in str(api("PUT", path, body).body["warnings"])
    assert not api("PUT", path, api("GET", path).body).body["changed"]
    api("PUT", f"{path}?acknowledge=unfenced:disk.mount", body | {"grace_s": 60, "after": ["web"]})
    try:
        assert [api("PUT", path, body).body["changed"] for _ in range(2)] == [True, False]
        found = api("GET", path).body["definition"]
        assert (found["terms"]["grace_s"], found["after"]) == (10, ["web"])
    finally:
        api("DELETE", f"{path}?stop=true")


def test_the_tag_of_a_service_changes_with_its_state(cluster):
    api, path = cluster.api, "/services/web"
    tag = api("GET", path).headers["ETag"]
    api("PUT", "/maintenance")
    try:
        api("GET", path, If_None_Match=tag)
    finally:
        api("DELETE", "/maintenance")
    api("POST", f"{path}/start", If_Match=tag)


@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_rename_needs_the_current_tag(cluster, is_stopped):
    api, path = cluster.api, "/services/web"
    stale = api("GET", path).headers["ETag"]
    api("POST", f"{path}/stop")
    if not is_stopped:
        api("POST", f"{path}/start")
    api("POST", f"{path}/rename", {"new_name": "site"}, If_Match=stale, status=412)
    api("POST", f"{path}/rename", {"new_name": "site"}, If_Match=api("GET", path).headers["ETag"])
    api("GET", path, status=404)
    api("POST", "/services/site/rename", {"new_name": "web"})
    api("POST", f"{path}/start")


def test_parallel_renames_report_no_unfinished_handover(cluster, ask):
    def rename(_):
        headers = [("Content-Type", "application/json")]
        return ask("POST", f"{V1}/services/web/rename", headers, {"new_name": "site"}).status

    with ThreadPoolExecutor(2) as pool:
        statuses = sorted(pool.map(rename, range(2)))
    cluster.api("POST", "/services/site/rename", {"new_name": "web"})
    # A request that arrives after the other has finished finds no such service.
    assert statuses in ([200, 200], [200, 404])


def test_a_mode_applies_to_an_existing_file(cluster):
    with open_files(cluster.stores[0].socket) as files:
        for query, mode in (("", 0o644), ("?mode=600", 0o600), ("", 0o600), ("?mode=666", 0o666)):
            cluster.api("PUT", f"/files/moded{query}", b"x")
            assert files.stat("/moded", consistent=True).mode == mode
        # Only the owner may change the mode, but others may name the one that the file has.
        cluster.api("PUT", "/files/moded?mode=666", b"y", role="operator")
        cluster.api("PUT", "/files/moded?mode=600", b"z", role="operator", status=403)
        assert files.get("/moded", consistent=True).data == b"y"


def test_errors_are_in_plain_words(cluster, ask):
    for method, target, body, described in routes(cluster):
        for parameter in described.get("parameters", ()):
            if parameter["in"] == "query" and parameter["schema"].keys() & {"pattern", "minimum"}:
                response = ask(method, f"{target.partition('?')[0]}?{parameter['name']}=%00", body=body)
                text = json.loads(response.body)["error"]
                assert response.status == 400, (method, target, text)
                assert not re.search(r"regex|[`^$\[\\]|\b(str|int)\b", text), text
    for body, text in (
        ({"lease_ms": "long"}, "invalid lease_ms: expected a whole number, got a string"),
        ({"wait_s": 61}, "invalid wait_s: expected a number of at most 60"),
        ({"wiat_s": 1}, "invalid body: unknown field wiat_s"),
    ):
        assert cluster.api("POST", "/locks/x", body, status=400).body["error"] == text


def test_curl_resumes_compares_and_uploads(cluster, tmp_path):
    def curl(path, *options):
        command = ["curl", "-s", "-w", "%{http_code}", "--oauth2-bearer", cluster.tokens["admin"], "--noproxy", "*"]
        command += [*([] if "-o" in options else ["-o", "reply"]), *options, f"{cluster.web.url}{V1}{path}"]
        return int(subprocess.run(command, cwd=tmp_path, capture_output=True, timeout=60, check=False).stdout)

    data = random.Random(1).randbytes(700_000)
    (tmp_path / "whole").write_bytes(data)
    (tmp_path / "packed").write_bytes(gzip.compress(data))
    (tmp_path / "huge").write_bytes(data * 3)
    assert curl("/files/big", "-T", "whole", "-H", "Expect: 100-continue") == 200
    assert curl("/files/big", "-T", "whole", "-C", "1000") == 400
    assert curl("/files/big", "-T", "whole", "-C", "-") == 400
    assert curl("/files/big", "-T", "packed", "-H", "Content-Encoding: gzip") == 415
    assert curl("/files/big", "-T", "packed", "-H", "If-None-Match: *", "-H", "Expect: 100-continue") == 412
    assert curl("/files/big", "-T", "huge", "-H", "Expect: 100-continue") == 413
    assert curl("/files/big", "-T", "packed", "-z", "-Jan 1 2001") == 412
    (tmp_path / "part").write_bytes(data[:1234])
    assert [curl("/files/big", "-C", "-", "-o", "part") for _ in range(2)] == [206, 416]
    assert (tmp_path / "part").read_bytes() == data
    assert curl("/files/big", "--etag-save", "tag") == 200
    assert curl("/files/big", "--etag-compare", "tag") == 304
    assert curl("/files/big", "-z", FUTURE) == 304
    assert curl("/files/big", "-T", "packed") == 200
    assert curl("/files/big", "--etag-compare", "tag") == 200
    # Each report is another archive, so two halves do not make one.
    assert curl("/report", "-r", "10-") == 400


@pytest.mark.parametrize("size", [200_000, 2**20, 5 * 2**20])
def test_a_refusal_reaches_a_client_that_sends_its_whole_body_first(ask, size):
    for _ in range(3):
        for status, method, path, headers in (
            (400, "PUT", "/files/judged", [("Content-Range", "bytes 0-1/2")]),
            (405, "POST", "/files/judged", []),
            (404, "PUT", "/nothing", []),
            (413 if size > 2**20 else 412, "PUT", "/files/judged", [("If-None-Match", "*")]),
        ):
            assert ask(method, V1 + path, headers, bytes(size)).status == status


def test_without_quorum_reads_are_marked_and_writes_have_one_code(cluster, ask):
    """This test comes last, because it stops a node."""
    reads = [f"/{path}" for path in ("files/judged", "files/none", "files", "locks", "services", "configuration")]
    assert not [path for path in reads if "Totemd-Stale" in cluster.api("GET", path, status=None).headers]
    cluster.nodes[1].stop()
    wait_for("quorum is lost", lambda: not cluster.api("GET", "/status").body["quorate"], 60)
    wait_for("the store knows", lambda: cluster.api("GET", "/replicas").body["reason"] == "no_quorum", 60)
    assert {cluster.api("GET", path, status=None).headers["Totemd-Stale"] for path in reads} == {"no_quorum"}
    for path in ("/files/judged?allow_stale=true", "/files", "/services", "/service-file?allow_stale=true"):
        assert cluster.api("GET", path, status=503).body["code"] == "no_quorum"
    refused = set()
    for method, target, body, described in routes(cluster):
        if described and method not in ("GET", "OPTIONS") and "shutdown" not in target:
            token = next(cluster.admins)
            required = any(one["name"] == "If-Match" and one["required"] for one in described["parameters"])
            response = cluster.web.ask(method, target, token, body, **({"If_Match": "*"} if required else {}))
            if response.status >= 409 and response.status != 422:
                refused.add((response.status, response.body["code"], method, target))
    assert len(refused) > 20
    assert [one for one in refused if one[:2] != (503, "no_quorum")] == []
    # HAProxy's default health check is OPTIONS.
    wait_for("the probe fails", lambda: cluster.web.ask("OPTIONS", "/readyz").status == 503, 30)


def test_a_connection_that_the_client_has_closed_frees_its_descriptor(cluster):
    with closing(HTTPConnection("127.0.0.1", cluster.web.port, timeout=IDLE_S - 1)) as connection:
        connection.request("GET", f"{V1}/status")
        connection.getresponse().read()
        connection.sock.shutdown(socket.SHUT_WR)
        assert connection.sock.recv(1) == b""
