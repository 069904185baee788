"""A managed cluster on loopback with file stores and a web service, for the tests of the HTTP API and the web UI."""

import re
import time
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

from anyio.from_thread import start_blocking_portal

from service_site import FakeHost
from totemd.client import blocking
from totemd.limits import API_ROLES
from totemd_lab.loopback import LoopbackCluster
from totemd_lab.waiting import wait_for
from web_service import web_service


@contextmanager
def web_cluster(directory, *names):
    """The web service runs on the first node. A token of each role is created on the last one."""
    with ExitStack() as opened:
        lab = opened.enter_context(LoopbackCluster(directory))
        nodes = lab.form(*names)
        with blocking.connect(nodes[-1].socket) as client:
            # A busy test host must not cause evictions.
            text = re.sub(r"\btoken: \d+", "token: 10000", client.config_show().text)
            assert client.config_propose(text).accepted
            tokens = {role: client.token_create(f"the-{role}", role) for role in API_ROLES}
        replicas = lab.start_stores()
        web = opened.enter_context(web_service(directory, nodes[0].socket, replicas[0].socket))
        wait_for("the node is ready", lambda: web.ask("GET", "/readyz").status == 200, 60)

        def api(method, path, body=None, *, role="admin", status=200, **headers):
            # 503 means that nothing was changed, and is the right answer while a busy test host stalls the daemon.
            for _ in range(1 if status in (None, 503) else 10):
                response = web.ask(method, f"/api/v1{path}", tokens.get(role, role), body, **headers)
                if response.status != 503:
                    break
                time.sleep(0.5)
            assert status in (None, response.status), (method, path, response.status, response.body)
            return response

        yield SimpleNamespace(lab=lab, nodes=nodes, stores=replicas, web=web, tokens=tokens, api=api)


@contextmanager
def service_runners(cluster):
    """Run a service runner with in-memory units on each node, and yield their hosts."""
    with start_blocking_portal() as portal, ExitStack() as running:
        hosts = [FakeHost(portal, node, node.store) for node in cluster.nodes]
        for host in hosts:
            host.boot()
            running.callback(host.halt)
        yield hosts
