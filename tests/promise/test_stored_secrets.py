"""What 0.5.0 was the first to store: secrets, erasures, revocations, the cluster version and files of services.

One version's programs write the data, all nodes are stopped, and the other version acts on it.
"""

import json

import pytest
from runners import released_site
from test_stored_additions import ask, on

from managed import check_equal, cluster_with_files, left, start_stores
from totemd.client import open_files
from totemd.releases import release_of
from totemd_lab.loopback import settled, wait_writable
from totemd_lab.released import PRESENT, PREVIOUS_RELEASE, RELEASES, SIXTH_RELEASE
from totemd_lab.waiting import wait_for
from web_service import web_service

pytestmark = [
    pytest.mark.slow,
    pytest.mark.realtime,
    pytest.mark.long,
    pytest.mark.forked,
    pytest.mark.parametrize(
        ("released", "direction"),
        [*((commit, "up") for commit in RELEASES[RELEASES.index(SIXTH_RELEASE) :]), (PREVIOUS_RELEASE, "down")],
        indirect=["released"],
        ids=lambda value: value[:7],
    ),
]

ERASED = b"first-password-51c7"
SERVICES = """\
[service.db]
unit = ["db.service", "srv-db.mount"]
address = ["192.0.2.11/24"]
prefer = ["ling", "hake"]
memory = "1G"
grace = 60
watchdog = 10

[service.web]
unit = ["nginx.service"]
after = ["db"]
prefer = ["hake"]
grace = 60
"""


@pytest.fixture
def old(released, direction):
    return released if direction == "up" else PRESENT


@pytest.fixture
def new(released, direction):
    return PRESENT if direction == "up" else released


@pytest.fixture
def cluster(old, tmp_path_factory):
    with cluster_with_files(tmp_path_factory.mktemp("s"), old, "hake", "ling", "tope") as cluster:
        check_equal(cluster.stores)
        yield cluster


def stop_tope(cluster):
    hake, ling, tope = cluster.nodes
    tope.store.stop_cleanly()
    tope.stop()
    left([hake, ling])
    wait_writable([hake.store, ling.store])


def switch_without_tope(cluster, new):
    present = cluster.nodes[:2]
    for node in present:
        node.store.kill()
    for node in present:
        node.stop()
    for node in cluster.nodes:
        node.python = new.python
    for node in present:
        node.start()
    wait_for("the daemons answer", lambda: all(node.status() for node in present), 30)
    left(present)
    start_stores(cluster.stores[:2], new)
    wait_writable(cluster.stores[:2])


def start_tope(cluster, new):
    cluster.nodes[2].start()
    settled(cluster.nodes)
    start_stores(cluster.stores[2:], new)
    check_equal(cluster.stores)


def test_secrets_stay_secret_and_an_erasure_reaches_an_absent_node(cluster, old, new, tmp_path):
    hake, _, tope = cluster.nodes

    def put(path, data, *options):
        (tmp_path / "data").write_bytes(data)
        on(hake, old, "totemctl", "files", "put", *options, path, tmp_path / "data")

    def has_erased_data():
        return any(ERASED in file.read_bytes() for file in cluster.directory.rglob("files.sqlite*"))

    token = ask(hake, old, "token", "create", "alice", "--role=admin")["token"]
    put("/public", b"public")
    put("/erased", ERASED, "--secret")
    put("/draft", b"earlier")
    with open_files(hake.store.socket) as files:
        earlier = files.stat("/draft").version
        put("/draft", b"secret", "--secret")
        files.rename("/draft", "/secret")
    check_equal(cluster.stores)
    stop_tope(cluster)
    put("/erased", b"second")
    (erasure,) = old.run("totemctl", [["--json", "files", "erase", f"--socket={hake.store.socket}", "/erased"]])
    assert json.loads(erasure.out)["pending_on"] == ["tope"]
    switch_without_tope(cluster, new)
    assert has_erased_data()

    start_tope(cluster, new)
    wait_for("tope has erased", lambda: not has_erased_data(), 20)
    assert on(tope, new, "totemctl", "files", "get", "/secret") == "secret"
    with web_service(tmp_path, hake.socket, hake.store.socket, new.python) as web:
        paths = "public", "secret", "erased", f"draft?version={earlier}"
        assert [web.ask("GET", f"/api/v1/files/{path}", token).status for path in paths] == [200, 403, 403, 403]


def test_revocations_reach_an_absent_node_and_creators_are_remembered(cluster, old, new, tmp_path):
    hake, _, tope = cluster.nodes

    def valid_tokens():
        with tope.client() as daemon:
            return {token.name for token in daemon.token_list() if token.state == "valid"}

    def ticket_states():
        tickets = ask(tope, new, "cluster", "invite", "--list")["tickets"]
        return {one["id"]: one["state"] for one in tickets if one["state"] != "used"}

    with web_service(tmp_path, hake.socket, hake.store.socket, old.python) as web:
        for name in "ab":
            parent = ask(hake, old, "token", "create", name, "--role=admin")["token"]
            assert web.ask("POST", "/api/v1/tokens", parent, {"name": f"{name}-child"}).status == 200
    wait_for("tope has all tokens", lambda: len(valid_tokens()) == 4, 10)
    revoked, kept = (tope.ask("invite")["id"] for _ in range(2))
    stop_tope(cluster)
    ask(hake, old, "token", "revoke", "a", "--descendants")
    # The members do not know the ticket, so the command fails.
    hake.run("invite", "--revoke", revoked, status=1)
    switch_without_tope(cluster, new)

    start_tope(cluster, new)
    wait_for("the tokens are revoked", lambda: valid_tokens() == {"b", "b-child"}, 10)
    wait_for("the ticket is revoked", lambda: ticket_states() == {revoked: "revoked", kept: "open"}, 10)
    ask(tope, new, "token", "revoke", "b", "--descendants")
    assert valid_tokens() == set()


def test_the_release_of_an_absent_node_is_remembered(cluster, old, new):
    hake, ling, tope = cluster.nodes
    release = release_of(tope.status()["version"])
    stop_tope(cluster)
    wait_for("the tables are written", lambda: all(any(node.state.glob("versions_*")) for node in (hake, ling)), 10)
    switch_without_tope(cluster, new)

    with ling.client() as daemon:
        programs = daemon.status().cluster_version.programs
    assert [(one.name, one.version) for one in programs if not one.is_present] == [("tope", str(release))]


def test_a_file_of_services_changes_nothing_in_the_other_version(released, old, new, tmp_path_factory):
    directory = tmp_path_factory.mktemp("f")
    written, exported = directory / "written.toml", directory / "exported.toml"
    written.write_text(SERVICES)
    with released_site(directory, released) as site:
        if old != released:
            site.restart_all(old)
        applied, export = site.ask(old, f"service apply {written}", "service export")
        assert [one["action"] for one in applied["differences"]] == ["add", "add"]
        exported.write_text(export["toml"])
        starts = len(site.starts("web"))
        site.restart_all(new)

        for again in site.ask(new, f"service apply {written}", f"service apply {exported}"):
            assert (again["changed"], again["differences"]) == (False, [])
        wait_for("the services run again", lambda: len(site.starts("web")) > starts, 30)
