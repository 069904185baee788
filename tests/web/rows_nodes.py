"""The rows for the operations on nodes, daemons, tickets and API tokens."""

import itertools
from contextlib import ExitStack, contextmanager, suppress
from types import SimpleNamespace

from operation_rows import Row
from web_cluster import service_runners

from totemd.client import blocking, open_files
from totemd.client.errors import Refused
from totemd.ha.admin.defining import Proposal
from totemd.ha.admin.operations import Admin
from totemd_lab.loopback import settled, ticket
from totemd_lab.waiting import wait_for, wait_until

_numbers = itertools.count(10)


def ask(cluster, method, *arguments, node=0, **keywords):
    with blocking.connect(cluster.nodes[node].socket) as client:
        return getattr(client, method)(*arguments, **keywords)


@contextmanager
def service_admin(cluster, node=1):
    with blocking.connect(cluster.nodes[node].socket) as daemon, open_files(cluster.stores[node].socket) as files:
        yield Admin(daemon, files)


def recover(cluster):
    for node in cluster.nodes:
        if not node.running():
            node.start()
    settled(cluster.nodes, 60)
    wait_for("the files are writable", lambda: all(store.is_writable() for store in cluster.stores), 60)


@contextmanager
def restarting(cluster):
    try:
        yield {}
    finally:
        recover(cluster)


@contextmanager
def third_node(cluster):
    """Add a node with a replica, and a secret file."""
    number = next(_numbers)
    node = cluster.lab.add(f"tope{number}", number)
    node.join(ticket(cluster.nodes[0]))
    settled([*cluster.nodes, node], 60)
    try:
        node.store.start()
        wait_for("the third replica works", node.store.is_writable, 60)
        cluster.api("PUT", "/files/private/password", b"x")
        three = SimpleNamespace(nodes=[*cluster.nodes, node], stores=[*cluster.stores, node.store])
        yield {"node": node.name, "nodeid": node.status()["nodeid"], "three": three}
    finally:
        node.store.stop()
        node.stop()
        if not cluster.nodes[0].running():
            cluster.nodes[0].start()
        wait_for("the third node is removed", lambda: is_removed(cluster, node.name), 60)
        recover(cluster)
        cluster.api("DELETE", "/files/private/password")


def is_removed(cluster, name):
    with suppress(Refused):
        ask(cluster, "cluster_remove", name, node=1)
    return name not in [node.name for node in ask(cluster, "nodes", node=1)]


@contextmanager
def dead_node(cluster):
    with third_node(cluster) as values:
        values["three"].nodes[2].stop()
        wait_for("the third node has left", lambda: len(ask(cluster, "status").members) == 2, 60)
        yield values


def service_on(index, *, only=False):
    """Return a scene with three nodes, and a service that runs on one of them."""

    @contextmanager
    def scene(cluster):
        with ExitStack() as stack:
            values = stack.enter_context(third_node(cluster))
            stack.enter_context(service_runners(values["three"]))
            admin = stack.enter_context(service_admin(cluster))
            nodeid = (1, 2, values["nodeid"])[index]
            settings = {"units": ("app.service",), "prefer": (nodeid,), "allow": (nodeid,) if only else ()}
            admin.wait(admin.define(Proposal("app", settings)), 60)
            admin.wait(admin.move("app", nodeid), 60)
            try:
                yield values
            finally:
                admin.wait(admin.stop("app"), 60)
                admin.remove("app")

    return scene


@contextmanager
def hosts_with_power(cluster):
    """Runners with in-memory units. The poweroff of the second one ends its daemon, and with it quorum."""
    with restarting(cluster), service_runners(cluster) as hosts:
        hosts[1].power_off = cluster.nodes[1].stop
        yield {}


def has_moved(cluster, away_from):
    """A failover would take longer than the operation, so the service must have its new owner already."""
    with service_admin(cluster) as admin:
        view = admin.view()
    assert view.service("app").nodeid not in (None, away_from), view.service("app")
    assert not view.snapshot.policy.drained
    return True


def removed(cluster, values, result):
    # A daemon that was stopped stays in the ring for a moment, without a name.
    names = [node.name for node in ask(cluster, "nodes") if node.name]
    wait_for("the removed node is gone", lambda: len(ask(cluster, "nodes")) == 2, 30)
    assert names == ["hake", "ling"]
    return result["secrets"] == ["/private/password"]


def stopped(index):
    def effect(cluster, values, result):
        wait_for("the daemon exits", lambda: not cluster.nodes[index].running(), 30)
        return True

    return effect


@contextmanager
def open_ticket(cluster):
    try:
        yield ask(cluster, "cluster_invite", 600)
    finally:
        ask(cluster, "cluster_revoke", "all")


def ticket_has(**expected):
    def effect(cluster, values, result):
        ident = (result or {}).get("id") or values["id"]
        (found,) = [each for each in ask(cluster, "cluster_tickets")["tickets"] if each["id"] == ident]
        return expected.items() <= found.items()

    return effect


def ticket_is_listed(cluster, values, result):
    return values["id"] in [each["id"] for each in (result["tickets"] if isinstance(result, dict) else result)]


@contextmanager
def token(cluster):
    name = f"ci{next(_numbers)}"
    ask(cluster, "token_create", name, "viewer")
    yield {"name": name, "unused": f"{name}b"}


def token_is_revoked(cluster, values, result):
    return [each.state for each in ask(cluster, "token_list", node=1) if each.name == values["name"]] == ["revoked"]


@contextmanager
def node_settings(cluster):
    try:
        yield {}
    finally:
        ask(cluster, "cluster_set_node", "2", name="ling", votes=1)
        recover(cluster)


def second_node_has(**expected):
    return lambda cluster, *_: all(getattr(ask(cluster, "nodes")[1], key) == it for key, it in expected.items())


UNKNOWN = "is not a node of this cluster"

# fmt: off
ROWS = (
    Row("invite", "admin", "cluster invite --node-name tope --votes 2", "POST /tickets",
        {"node_name": "tope", "votes": 2}, open_ticket, ticket_has(node_name="tope", votes=2, state="open")),
    Row("invite", "admin", "cluster invite --uses 3", "POST /tickets", {"uses": 3},
        open_ticket, ticket_has(max_uses=3)),
    Row("invite", "admin", "cluster invite --witness", "POST /tickets", {"witness": True},
        open_ticket, ticket_has(witness=True)),
    Row("invite", "admin", "cluster invite --uses 2 --node-name a", "POST /tickets", {"uses": 2, "node_name": "a"},
        refusal=(64, 422, "node names are unique")),
    Row("list_tickets", "admin", "cluster invite --list", "GET /tickets", None, open_ticket, ticket_is_listed),
    Row("revoke_ticket", "admin", "cluster invite --revoke {id}", "DELETE /tickets/{id}", None,
        open_ticket, ticket_has(state="revoked")),
    Row("replace_node", "admin", "cluster invite --replace ling", "POST /nodes/ling/replace", refusal=(1, 409, "ling")),
    Row("replace_node", "admin", "cluster invite --replace {node}", "POST /nodes/{node}/replace", None, dead_node,
        lambda *given: ticket_has(replaces=given[1]["nodeid"])(*given), warning="may still hold the secret", slow=True),
    Row("remove_node", "admin", "node remove ling", "DELETE /nodes/ling", refusal=(1, 409, "--force")),
    Row("remove_node", "admin", "node remove {nodeid}", "DELETE /nodes/{nodeid}", None, dead_node, removed,
        slow=True),
    Row("remove_node", "admin", "node remove {node} --force", "DELETE /nodes/{node}?force=true", None, service_on(2),
        lambda *given: removed(*given) and has_moved(given[0], given[1]["nodeid"]), slow=True),
    Row("set_node", "admin", "node set ling --name cod", "PATCH /nodes/ling", {"name": "cod"},
        node_settings, second_node_has(name="cod"), slow=True),
    Row("set_node", "admin", "node set 2 --votes 2", "PATCH /nodes/2", {"votes": 2},
        node_settings, second_node_has(votes=2), warning="alone would have quorum", slow=True),
    Row("set_node", "admin", "node set 2", "PATCH /nodes/2", refusal=(64, 422, "nothing to change")),
    Row("readmit_node", "operator", "node readmit ling", "POST /nodes/ling/readmit",
        refusal=(1, 404, "not quarantined")),
    *(Row("kill_node", "admin", f"node kill {name}", f"POST /nodes/{name}/kill", refusal=(1, 404, UNKNOWN))
      for name in ("cod", "7", "2e0", "192.0.2.1", "true")),
    Row("kill_node", "admin", "node kill ling", "POST /nodes/ling/kill", {"force": True}, restarting, stopped(1),
        warning="loses quorum", slow=True),
    Row("shut_down", "admin", "node shutdown", "POST /shutdown", None, service_on(0),
        lambda *given: has_moved(given[0], 1) and stopped(0)(*given), slow=True),
    Row("shut_down", "admin", "node shutdown ling", "POST /nodes/ling/shutdown", refusal=(1, 409, "loses quorum")),
    Row("shut_down", "admin", "node shutdown", "POST /shutdown", None, service_on(0, only=True),
        refusal=(1, 409, "cannot shut down before its services have moved"), slow=True),
    Row("shut_down_cluster", "admin", "cluster shutdown --yes", "POST /cluster/shutdown", None, hosts_with_power,
        lambda *given: given[2]["nodes"] == ["ling", "hake"] and stopped(1)(*given), slow=True),
    Row("pause", "operator", "node pause 1", "POST /pause", {"seconds": 1},
        effect=lambda cluster, *_: wait_until(lambda: cluster.nodes[1].logged("pause"), 20)),
    Row("reload", "operator", "reload", "POST /reload",
        effect=lambda cluster, values, result: not result["refused"] and result["silent"] == []),
    Row("create_token", "admin", "token create {unused} --role operator", "POST /tokens",
        {"name": "{unused}", "role": "operator"}, token,
        lambda cluster, values, result: cluster.api("GET", "/whoami", role=result["token"]).body["role"] == "operator"),
    Row("create_token", "admin", "token create the-viewer", "POST /tokens", {"name": "the-viewer"},
        refusal=(1, 409, "exists")),
    Row("list_tokens", "admin", "token list", "GET /tokens",
        effect=lambda cluster, values, result: result["tokens"][:3]),
    Row("revoke_token", "admin", "token revoke {name}", "DELETE /tokens/{name}", None, token, token_is_revoked),
    Row("revoke_token", "admin", "token revoke nobody", "DELETE /tokens/nobody", refusal=(1, 404, "no API token")),
)
# fmt: on
