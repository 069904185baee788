"""A managed cluster on loopback with file stores and a web service, for the tests of the HTTP API and the web UI."""

import json
import os
import re
import subprocess
import time
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from types import SimpleNamespace

from anyio.from_thread import start_blocking_portal

from service_site import FakeHost
from store_process import stores
from totemd.client import blocking
from totemd_lab.machines import PYTHON, Machines, cluster_of, wait_until


class WebService:
    def __init__(self, port, directory):
        self.port, self.directory = port, directory
        self.url = f"http://127.0.0.1:{port}"

    @contextmanager
    def open(self, method, path, token="", body=None, **headers):
        """Send a request, and yield the response before its body is read."""
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=120)) as connection:
            body = json.dumps(body) if isinstance(body, dict) else body
            connection.request(method, path, body, {"Authorization": f"Bearer {token}", **headers})
            with connection.getresponse() as response:
                yield response

    def ask(self, *request, **headers):
        with self.open(*request, **headers) as response:
            data = response.read()
        is_json = data and response.headers["Content-Type"] == "application/json"
        return SimpleNamespace(
            status=response.status, headers=response.headers, body=json.loads(data) if is_json else data
        )


@contextmanager
def web_service(directory, daemon_socket, store_socket=None):
    command = [PYTHON, "-m", "totemd.cli.ctl", f"--socket={daemon_socket}", "web", "serve", "--port=0"]
    command += [f"--run-dir={directory}", f"--state-dir={directory}"]
    environment = {**os.environ, "TOTEMD_FILES_SOCKET": str(store_socket or "")}
    log = directory / "web.log"
    with log.open("w") as output, subprocess.Popen(command, stderr=output, env=environment) as process:
        try:
            wait_until(lambda: "/\n" in log.read_text(), 60, f"the web service starts: see {log}")
            yield WebService(int(re.search(r":(\d+)/", log.read_text())[1]), directory)
        finally:
            process.terminate()
    assert "Traceback" not in log.read_text(), log.read_text()


@contextmanager
def web_cluster(directory, *names):
    """The web service runs on the first node. A token of each role is created on the last one."""
    with ExitStack() as opened:
        nodes = cluster_of(opened.enter_context(closing(Machines(directory))), *names)
        with blocking.connect(nodes[-1].socket) as client:
            # A busy test host must not cause evictions.
            text = re.sub(r"\btoken: \d+", "token: 10000", client.config_show().text)
            assert client.config_propose(text).accepted
            tokens = {role: client.token_create(f"the-{role}", role) for role in ("viewer", "operator", "admin")}
        replicas = opened.enter_context(stores([node.socket for node in nodes], directory))
        web = opened.enter_context(web_service(directory, nodes[0].socket, replicas[0].socket))
        wait_until(lambda: web.ask("GET", "/readyz").status == 200, 60, "the node is ready")

        def api(method, path, body=None, *, role="admin", status=200, **headers):
            # 503 means that nothing was changed, and is the right answer while a busy test host stalls the daemon.
            for _ in range(1 if status in (None, 503) else 10):
                response = web.ask(method, f"/api/v1{path}", tokens.get(role, role), body, **headers)
                if response.status != 503:
                    break
                time.sleep(0.5)
            assert status in (None, response.status), (method, path, response.status, response.body)
            return response

        yield SimpleNamespace(nodes=nodes, stores=replicas, web=web, tokens=tokens, api=api)


@contextmanager
def service_runners(cluster):
    """Run a service runner with in-memory units on each node, and yield their hosts."""
    with start_blocking_portal() as portal, ExitStack() as running:
        hosts = []
        for nodeid, (node, store) in enumerate(zip(cluster.nodes, cluster.stores, strict=True), 1):
            hosts.append(FakeHost(portal, SimpleNamespace(nodeid=nodeid, name=node.name, socket=node.socket), store))
            hosts[-1].boot()
            running.callback(hosts[-1].halt)
        yield hosts
