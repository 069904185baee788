"""Released clients of the files, the metrics and the web UI get the same answers from the present code.

The reference is what the released client is told by a released managed cluster. The present client asks the same
cluster. Then the cluster is upgraded and both clients ask again.
"""

import json
import re
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from kept_answers import MEASURED, Kept, changed_json
from managed import check_equal, cluster_with_files, start_daemons, start_stores, stop_all
from totemd.client import blocking
from totemd_lab.loopback import LoopbackCluster
from totemd_lab.places import SLOWNESS, Machine, Process
from totemd_lab.released import PRESENT, Ended, Installed
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.gate, pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

FREE = ("version", "ident", "mtime_ns", "ctime_ns", "until_ns", "time_ns", "token", "digest", "status")

STORE_COMMANDS = (
    "files mkdir -p /cli/d",
    "files put /cli/a {directory}/corosync.conf",
    "files put /cli/a {directory}/corosync.conf --if-version 0",
    "files ln a /cli/link",
    "files mv /cli/link /cli/moved",
    "files ls -lr /cli",
    "files get /cli/a",
    "files get /cli/none",
    "files rm /cli/a",
    "files old /cli/a",
    "files backup {directory}/backup.tar.gz",
    "files import {directory}/backup.tar.gz --replace",
    "files rm -r /cli",
    "files status",
    "files verify",
    "files limits",
    "files log",
    "lock cli -- false",
)
DAEMON_COMMANDS = (
    "history --limit 1 --kind quorum_gained",
    "why --config {directory}/corosync.conf --state-dir {directory}/state",
    "top --once",
    "cluster status",
    "cluster config show",
    "cluster config history",
    "cluster link list",
    "cluster invite --ttl 600",
    "cluster invite --list",
)
COMMANDS = (*STORE_COMMANDS, *DAEMON_COMMANDS)
FAILING = {words for words in COMMANDS if words.endswith(("--if-version 0", "/none", "false"))}
"""The commands that are meant to fail."""

VIEWS = ("/", "/node?id=1", "/history", "/configuration", "/files", "/commands")
"""The doctor's view is left out, because it examines the host."""
STATIC = (*VIEWS, "/doctor", "/page.css", "/page.js", "/icon.svg")


@dataclass(frozen=True)
class Answers:
    """What one version of the client got from one version of the cluster."""

    tour: Any
    commands: list[Ended]
    series: dict[str, Any]


@dataclass(frozen=True)
class Web:
    """What the web server answered: status and content type by request, and the series of /metrics."""

    routes: dict[str, tuple[int, str | None]]
    series: dict[str, Any]


def series(text: str) -> dict[str, Any]:
    """Type and label names of each metric in Prometheus' text format. The labels are None while there is no sample."""
    types = re.findall(r"^# TYPE (\w+) (\w+)", text, re.MULTILINE)
    found = {name: {"type": kind, "labels": None} for name, kind in types}
    for name, labels in re.findall(r"^(\w+)(\{.*\})? ", text, re.MULTILINE):
        found[name]["labels"] = dict.fromkeys(re.findall(r'(\w+)="', labels))
    return found


def check_series(before: dict[str, Any], now: dict[str, Any]) -> None:
    assert {"totemd_up", "totemd_ring_orf_token_tx_total", "ha_cluster_corosync_quorate"} <= set(before)
    broken = Kept(optional=("labels",)).missing(before, now)
    assert not broken, "\n".join(broken)


def ask(cluster: LoopbackCluster, client: Installed) -> Answers:
    node = cluster.nodes[0]
    daemon, store = str(node.socket), str(cluster.stores[0].socket)
    tour = json.loads(client.script("probes/files_tour.py", daemon, store))
    lines = [
        ["--json", "--socket", socket, *command.format(directory=node.directory).split()]
        for socket, commands in ((store, STORE_COMMANDS), (daemon, DAEMON_COMMANDS))
        for command in commands
    ]
    *commands, metrics = client.run("totemctl", [*lines, ["--socket", daemon, "stats", "--prometheus"]])
    return Answers(tour, commands, series(metrics.out))


def browse(cluster: LoopbackCluster, installed: Installed, directory: Path) -> Web:
    """Start the web server of `installed` on loopback, and request every route with and without credentials."""
    command = ["env", f"TOTEMD_FILES_SOCKET={cluster.stores[0].socket}", installed.program("totemctl")]
    command += [f"--socket={cluster.nodes[0].socket}", "web", "serve", "--port=0"]
    command += [f"--state-dir={directory}", f"--run-dir={directory}"]
    with closing(Process(Machine(), command, directory / "log")):
        control = directory / "login.sock"
        wait_for(f"the web server starts: see {directory}/log", control.exists, 20)
        lines = [["web", word, "--json", f"--socket={control}"] for word in ("login", "token")]
        login, token = (json.loads(ended.out) for ended in installed.run("totemctl", lines))
        link, routes = urlsplit(login["link"]), {}

        def request(path: str, secret: str = "", body: str | None = None) -> str:
            method = "GET" if body is None else "POST"
            with closing(HTTPConnection(link.netloc, timeout=20 * SLOWNESS)) as connection:
                headers = {"Origin": f"http://{link.netloc}", "Authorization": f"Bearer {secret}"}
                connection.request(method, path, body, headers)
                response = connection.getresponse()
                name = f"{method} {path}{' authorized' if secret else ''}"
                routes[name] = response.status, response.getheader("Content-Type")
                return response.read().decode()

        session = json.loads(request("/login", body=link.fragment.removeprefix("login=")))["session"]
        for path in (*STATIC, "/metrics", "/view/"):
            request(path)
        for path in VIEWS:
            request(f"/view{path}", session)
        request("/run", session, json.dumps({"command": "status", "nodeid": None}))
        request("/logout", session, "")
        return Web(routes, series(request("/metrics", token["token"])))


@dataclass(frozen=True)
class Recorded:
    answers: dict[str, Answers]
    """By the versions of client and cluster, such as "released on present"."""
    web: dict[str, Web]


@pytest.fixture(scope="module")
def recorded(previous_release: Installed, tmp_path_factory: pytest.TempPathFactory) -> Recorded:
    versions = {"released": previous_release, "present": PRESENT}
    found = Recorded({}, {})
    with cluster_with_files(tmp_path_factory.mktemp("a"), previous_release, "hake", "ling") as cluster:
        for name, installed in versions.items():
            if installed == PRESENT:
                stop_all(cluster)
                start_daemons(cluster, PRESENT)
                start_stores(cluster.stores, PRESENT)
            check_equal(cluster.stores)
            with blocking.connect(cluster.nodes[0].socket) as daemon:
                wait_for("the latest configuration is confirmed", lambda: daemon.config_show().confirmed, 30)
            found.answers[f"released on {name}"] = ask(cluster, previous_release)
            found.answers[f"present on {name}"] = ask(cluster, PRESENT)
            found.web[name] = browse(cluster, installed, tmp_path_factory.mktemp("w"))
    return found


Compared = tuple[Answers, dict[str, Answers]]


@pytest.fixture
def compared(recorded: Recorded) -> Compared:
    """The reference, and the answers of the other combinations of client and cluster."""
    others = dict(recorded.answers)
    reference = others.pop("released on released")
    return reference, others


def test_the_python_client_gets_the_same_answers(compared: Compared) -> None:
    before, others = compared
    for pair, now in others.items():
        broken = Kept(FREE).missing(before.tour, now.tour)
        assert not broken, "\n".join([pair, *broken])


def test_scripts_get_the_same_json_and_exit_statuses(compared: Compared) -> None:
    """Names and types are compared; the values are those of another moment."""
    before, others = compared
    failing = {words for words, old in zip(COMMANDS, before.commands, strict=True) if old.status}
    assert failing == FAILING
    for pair, now in others.items():
        broken = []
        for words, old, new in zip(COMMANDS, before.commands, now.commands, strict=True):
            broken += changed_json(words, old, new, Kept(optional=MEASURED, opaque=("evidence",)), free=True)
        assert not broken, "\n".join([pair, *broken])


def test_prometheus_gets_the_same_series(compared: Compared) -> None:
    before, others = compared
    for now in others.values():
        check_series(before.series, now.series)


def test_the_web_server_has_the_same_routes_and_series(recorded: Recorded) -> None:
    before, now = recorded.web["released"], recorded.web["present"]
    assert {before.routes[f"GET /view{path} authorized"][0] for path in VIEWS} == {200}
    assert now.routes == before.routes
    check_series(before.series, now.series)
