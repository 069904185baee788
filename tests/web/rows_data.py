"""The rows for the operations on shared files and services."""
# ruff: noqa: E501

import io
import tarfile
import time
from contextlib import contextmanager, suppress
from datetime import datetime
from tempfile import NamedTemporaryFile

from operation_rows import Row
from rows_nodes import service_admin, third_node
from web_cluster import service_runners

from totemd.client import open_files
from totemd.client.errors import Refused
from totemd.ha.admin.defining import Proposal
from totemd.ha.core.model.paths import OWNERS
from totemd.ha.settings import settings_of
from totemd_lab.waiting import wait_for

# Files

SOURCE = b"new\n"


def store(cluster):
    return open_files(cluster.stores[0].socket)


@contextmanager
def tree(cluster):
    """The directory /t, in which operators may write, with a file that has two versions."""
    source = cluster.nodes[0].directory / "upload"
    source.write_bytes(SOURCE)
    operator = {"owner": "totemd-operator", "group": "totemd-operator"}
    with store(cluster) as files:
        files.change([{"do": "directory", "path": path, **operator} for path in ("/t", "/t/d")])
        old = files.change([{"do": "put", "path": "/t/a", "data": b"old\n", **operator}])
        files.put("/t/a", b"now\n")
        limits = files.status()["limits"]
        try:
            yield {"source": source, "old": old}
        finally:
            files.remove("/t", whole=True)
            files.set_limits(**limits)


def is_tree(**expected):
    """Expect these differences from the scene `tree`, as name=(kind, mode, content), or None for a removed entry."""

    def effect(cluster, values, result):
        with store(cluster) as files:
            entries = [files.get(one.path) if one.kind == "file" else one for one in files.list("/t", whole=True)]
        found = {one.path[3:].replace("/", "_"): (one.kind, one.mode, one.to or one.data) for one in entries}
        wanted = {"a": ("file", 0o644, b"now\n"), "d": ("directory", 0o755, None)} | expected
        return found == {name: facts for name, facts in wanted.items() if facts}

    return effect


@contextmanager
def changed_since(cluster):
    with tree(cluster) as values, store(cluster) as files:
        # --at takes whole seconds.
        second = int(time.time()) + 1
        wait_for("the next second", lambda: time.time() > second, 5)
        files.remove("/t/a")
        body = {"path": "/t", "at_ns": second * 10**9}
        yield values | {"at": datetime.fromtimestamp(second).isoformat(), "body": body}


def in_archive(cluster, values, result):
    data = result if isinstance(result, bytes) else values["source"].read_bytes()
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        return archive.extractfile("t/a").read()


def listed_authors(cluster, values, result):
    return [one["author"] for one in (result["versions"] if isinstance(result, dict) else result)][:1] == [AUTHOR]


@contextmanager
def stopped_replica(cluster):
    with third_node(cluster) as values:
        wait_for("the third replica counts", lambda: len(replicas(cluster)) == 3, 60)
        values["three"].stores[2].stop()
        wait_for("the third replica is absent", lambda: not all(one["here"] for one in replicas(cluster)), 60)
        yield values


def replicas(cluster):
    return cluster.api("GET", "/replicas").body["copies"]


# Services


def service(*, faults=(), before=lambda admin: None, defined=True, **settings):
    """Return a scene with the service app on hake. `before` changes it further."""

    @contextmanager
    def scene(cluster):
        with service_runners(cluster) as hosts, service_admin(cluster, 0) as admin, store(cluster) as files:
            for host in hosts:
                host.faults.update(faults)
            values = {}
            if defined:
                given = {"units": ("app.service",), "prefer": (1, 2), "grace_s": 60.0, **settings}
                admin.wait(admin.define(Proposal("app", given)), 60)
                admin.wait(admin.move("app", 1), 60)
                if change := before(admin):
                    admin.wait(change, 60)
                record = max(files.old_versions(f"{OWNERS}/app"), key=lambda one: one.version, default=None)
                values = {"old": record and record.version}
            try:
                yield values
            finally:
                admin.maintenance(on=False)
                admin.undrain(1)
                with suppress(Refused):
                    admin.maintenance("app", on=False)
                for name in admin.view().names:
                    with suppress(Refused):
                        admin.wait(admin.stop(name), 60)
                    admin.remove(name)

    return scene


def with_file(content, inner):
    """Return the scene `inner` with a local file."""

    @contextmanager
    def scene(cluster):
        with inner(cluster) as values, NamedTemporaryFile(buffering=0) as file:
            file.write(content)
            yield {**values, "file": file.name}

    return scene


def holds(condition):
    """Expect `condition(view, the service's status or None, the scene's values)` right after the operation."""

    def effect(cluster, values, result):
        with service_admin(cluster, 0) as admin:
            view = admin.view()
        app = view.service("app") if "app" in view.names else None
        return condition(view, app, values) and (result["changed"], app and settings_of(app.definition))

    return effect


def runs_on(name):
    return holds(lambda view, app, values: (app.state, app.node) == ("running", name))


def begin_move(admin):
    admin.move("app", 2)


def fates(cluster, values, result):
    rows = result["forecast"]["services"]
    # This cluster has two nodes and no witness.
    return [(row["name"], row["outcome"], row["lack"]) for row in rows] == [("app", "down", "voters")]


AUTHOR = "root on hake"
APP = "/services/app"
ADD, SETTINGS = "service add app --unit app --prefer ling --grace 60", {"units": ["app"], "prefer": ["ling"]}
SETTINGS |= {"grace_s": 60}
TOML = b'[service.app]\nunit = "app"\nprefer = "ling"\ngrace = 60'
OTHER_TOML = TOML.replace(b"app", b"other")
RECORD, LIVE = f"{OWNERS}/app", (1, 403, "on two nodes")
NEW, RUNNING = ("file", 0o600, SOURCE), service()
STOPPED = service(before=lambda admin: admin.stop("app"))
FROZEN = service(before=lambda admin: admin.maintenance("app", on=True))
GUEST = service(units=("ha-qemu@app.service",))
COPYING = service(units=("ha-qemu@app.service",), faults=["busy"], before=begin_move)
IS_GONE = holds(lambda view, app, values: app is None)

FILES = (
    ("put_file", "put --mode 600 /t/a {source}", "PUT /files/t/a?mode=600", SOURCE, is_tree(a=NEW)),
    ("delete_file", "rm /t/a", "DELETE /files/t/a", None, is_tree(a=None)),
    (
        "move_file",
        "mv /t/a /t/d",
        "POST /file-moves",
        {"path": "/t/a", "to": "/t/d"},
        is_tree(a=None, d_a=("file", 0o644, b"now\n")),
    ),
    ("make_directory", "mkdir --mode 700 /t/e", "PUT /directories/t/e?mode=700", None, is_tree(e=("directory", 0o700, None))),
    ("make_link", "ln a /t/l", "POST /file-links", {"path": "/t/l", "to": "a"}, is_tree(l=("link", 0o777, "a"))),
    ("set_file_rights", "chmod 600 /t/a", "PATCH /files/t/a", {"mode": "600"}, is_tree(a=("file", 0o600, b"now\n"))),
)  # fmt: skip

ADMIN_FILES = (
    ("list_file_versions", "old /t/a", "GET /file-versions/t/a", None, listed_authors),
    (
        "diff_file",
        "diff /t/a {old}",
        "GET /file-diff/t/a?version={old}",
        None,
        lambda c, v, result: result["diff"].endswith("-old\n+now\n") and result["to_author"] == AUTHOR,
    ),
    (
        "restore_file",
        "restore --version {old} /t/a",
        "POST /file-versions/t/a?version={old}",
        None,
        is_tree(a=("file", 0o644, b"old\n")),
    ),
    ("backup_files", "backup {source}", "GET /file-backup", None, in_archive),
    (
        "set_file_limits",
        "limits --entries 5000",
        "PATCH /file-limits",
        {"entries": 5000},
        lambda cluster, *_: cluster.api("GET", "/replicas").body["limits"]["entries"] == 5000,
    ),
)

SERVICES = (
    ("put_service", ADD, f"PUT {APP}", SETTINGS, service(defined=False), runs_on("ling"), "there is no quorum"),
    ("put_service", f"{ADD} --dry-run", f"PUT {APP}?dry_run=true", SETTINGS, service(defined=False), IS_GONE),
    ("apply_services", "service apply {file}", "POST /service-file", TOML, with_file(TOML, service(defined=False)), runs_on("ling"), "there is no quorum"),
    ("apply_services", "service apply {file} --dry-run", "POST /service-file?dry_run=true", TOML, with_file(TOML, service(defined=False)), IS_GONE),
    ("rename_service", "service rename app other", f"POST {APP}/rename", {"new_name": "other"}, RUNNING, IS_GONE, "there is no quorum"),
    ("set_service", "service set app --check-failures 7", f"PATCH {APP}", {"check_failures": 7}, RUNNING, holds(lambda _, app, v: app.definition.supervision.check_failures == 7), "there is no quorum"),
    ("start_service", "service start app", f"POST {APP}/start", None, STOPPED, runs_on("hake")),
    ("stop_service", "service stop app", f"POST {APP}/stop", None, RUNNING, holds(lambda _, app, v: app.state == "stopped")),
    ("restart_service", "service restart app", f"POST {APP}/restart", None, RUNNING, holds(lambda _, app, v: app.definition.restart)),
    ("move_service", "service move app ling", f"POST {APP}/move", {"nodeid": "ling"}, RUNNING, runs_on("ling")),
    ("move_service", "service move app --live", f"POST {APP}/move?live=true", {}, GUEST, holds(lambda _, app, v: app.migration.ending == "live")),
    ("move_service", "service move app --dry-run", f"POST {APP}/move?dry_run=true", {}, GUEST, runs_on("hake")),
    ("cancel_move", "service move app --cancel", f"DELETE {APP}/move", None, COPYING, holds(lambda _, app, v: app.definition.manner == "cancel" and app.node == "hake")),
    ("remove_service", "service remove app", f"DELETE {APP}?stop=true", None, RUNNING, IS_GONE),
    ("acknowledge_warnings", "service acknowledge app kill-mode:nginx.service", f"POST {APP}/acknowledge", {"ids": ["kill-mode:nginx.service"]}, service(faults=["lingers"]), holds(lambda _, app, v: app.definition.acknowledged)),
    ("begin_maintenance", "service maintenance on", "PUT /maintenance", None, RUNNING, holds(lambda view, *_: view.snapshot.policy.maintenance)),
    ("end_maintenance", "service maintenance off", "DELETE /maintenance", None, service(before=lambda admin: admin.maintenance(on=True)), holds(lambda view, *_: not view.in_maintenance("app"))),
    ("begin_service_maintenance", "service maintenance on app", f"PUT {APP}/maintenance", None, RUNNING, holds(lambda _, app, v: app.definition.maintenance)),
    ("end_service_maintenance", "service maintenance off app", f"DELETE {APP}/maintenance", None, FROZEN, holds(lambda view, *_: not view.in_maintenance("app"))),
    ("drain_node", "node drain hake", "POST /nodes/hake/drain", None, RUNNING, runs_on("ling")),
    ("rebalance_services", "service rebalance", "POST /rebalance", None, service(before=lambda admin: admin.move("app", 2)), runs_on("hake")),
    ("undrain_node", "node undrain hake", "POST /nodes/1/undrain", None, service(before=lambda admin: admin.drain(1)), holds(lambda view, *_: not view.snapshot.policy.drained)),
)  # fmt: skip

WARNINGS = (
    ("set_service", "service set app --allow ling --prefer 2", f"PATCH {APP}", {"allow": ["ling"], "prefer": [2]}, RUNNING, runs_on("ling"), "no automatic takeover"),
    ("put_service", f"{ADD} --force", f"PUT {APP}?force=true", SETTINGS, service(defined=False, faults=["lingers"]), runs_on("ling"), "leaves processes behind"),
    ("move_service", "service move app", f"POST {APP}/move", {}, service(failback=True), runs_on("ling"), "has failback enabled"),
    ("end_maintenance", "service maintenance off --timeout 9", "DELETE /maintenance", None, FROZEN, runs_on("hake"), "app stays in maintenance"),
)  # fmt: skip

REFUSALS = (
    ("apply_services", "admin", "service apply {file} --prune", "POST /service-file?prune=true", OTHER_TOML, with_file(OTHER_TOML, FROZEN), (1, 422, "cannot remove app")),
    ("apply_services", "admin", f"service apply {{file}} --plan {'0' * 16}", f"POST /service-file?plan={'0' * 16}", TOML, with_file(TOML, service(defined=False)), (1, 412, "the plan is now")),
    ("rename_service", "admin", "service rename app app", f"POST {APP}/rename", {"new_name": "app"}, RUNNING, (1, 409, "exists")),
    ("put_file", "operator", f"files put {RECORD} /dev/null", f"PUT /files{RECORD}", b"", RUNNING, LIVE),
    ("delete_file", "operator", "files rm -r /totemd-services", "DELETE /files/totemd-services?recursive=true", None, RUNNING, LIVE),
    ("restore_file", "admin", f"files restore --version {{old}} {RECORD}", f"POST /file-versions{RECORD}?version={{old}}", None, RUNNING, LIVE),
    ("restore_file", "admin", "files restore --version 1 /t/a", "POST /file-versions/t/a?version=1", None, tree, (1, 404, "is not kept")),
    ("forget_replica", "admin", "files forget ling", "DELETE /replicas/ling", None, tree, (1, 422, "is present")),
    ("put_service", "admin", f"{ADD} --timeout 9", f"PUT {APP}", SETTINGS, service(defined=False, faults=["harms"]), (1, 409, "ssh would stop")),
    ("move_service", "oncall", "service move app cod", f"POST {APP}/move", {"nodeid": "cod"}, RUNNING, (1, 422, "not a node of this cluster")),
    ("drain_node", "oncall", "node drain 1", "POST /nodes/1/drain", None, service(allow=(1,), prefer=()), (1, 422, "no other node can run")),
)  # fmt: skip

STEERING = "restart_service", "move_service", "cancel_move", "drain_node", "undrain_node", "rebalance_services"

ROWS = (
    *(Row(name, "operator", f"files {words}", *request, tree, effect) for name, words, *request, effect in FILES),
    *(Row(name, "admin", f"files {words}", *request, tree, effect) for name, words, *request, effect in ADMIN_FILES),
    Row(
        "restore_files",
        "admin",
        "files restore --at {at} /t",
        "POST /file-restores",
        None,
        changed_since,
        is_tree(),
        slow=True,
    ),
    Row(
        "forget_replica",
        "admin",
        "files forget {node}",
        "DELETE /replicas/{node}",
        None,
        stopped_replica,
        lambda cluster, *_: len(replicas(cluster)) == 2,
        slow=True,
    ),
    Row(
        "export_services",
        "viewer",
        "service export",
        "GET /service-file",
        None,
        RUNNING,
        lambda cluster, values, result: 'prefer = ["hake", "ling"]' in result["toml"],
        slow=True,
    ),
    Row(
        "forecast_node",
        "viewer",
        "node drain hake --dry-run --as-failure",
        "GET /nodes/hake/forecast",
        None,
        RUNNING,
        fates,
        slow=True,
    ),
    *(Row(name, "oncall" if name in STEERING else "admin", *rest, slow=True) for name, *rest in (*SERVICES, *WARNINGS)),
    *(Row(*rest, refusal=refusal, slow=rest[0] != "put_file") for *rest, refusal in REFUSALS),
)
