"""Reaches the limits of docs/limits.md at their real size, and exceeds them. test_limits.py runs this under a cap."""

import json
import os
import resource
from contextlib import ExitStack, suppress
from types import SimpleNamespace

import pytest
import trio
from starlette.requests import Request as HttpRequest

import capped
from lonely_files import LonelyFiles
from totemd import limits
from totemd.alerts import programs
from totemd.client import blocking, open_files
from totemd.client import files as file_requests
from totemd.client.errors import Refused, TotemdClientError
from totemd.client.requests import Request
from totemd.config.model import AccessSettings
from totemd.documents import InvalidDocument
from totemd.errors import BadPacket, ConfigError
from totemd.files.core import entry, leased_files, locks, pending, quotas
from totemd.files.core.errors import FileError
from totemd.files.core.operations import Acquire, Change
from totemd.files.core.rights import RECURSIVE_ENTRIES_MAX, ROOT_CALLER, Caller
from totemd.files.core.steps import MakeDirectory, Put, Remove
from totemd.files.core.tree import Limits, Rights
from totemd.files.store import interface, outbox, server, watching
from totemd.files.store.locks import requests as lock_requests
from totemd.files.store.locks import waits
from totemd.ha.service_file.reading import parse
from totemd.host.configuration import read_configuration
from totemd.services.cpg.processes import ProcessTable
from totemd.testing import Cluster
from totemd.web.api import limits as api_limits
from totemd.web.api.arguments import _read_body, read_arguments
from totemd.web.api.services import ServiceSettings
from totemd_lab.waiting import wait_until
from worlds.file_steps import new_state
from worlds.ipc_world import World

MIB = 1 << 20
ALICE = Caller("alice", ("alice",))


def accepted(attempt, limit, excess=1000):
    """Return how many attempts succeed, of some more than `limit`. `attempt` returns or raises a refusal."""
    count = 0
    for number in range(limit + min(limit, excess)):
        with suppress(Refused, BadPacket, FileError):
            count += not attempt(number)
    return count


# The daemon


@pytest.fixture
def world():
    world = World(access=AccessSettings())
    world.form(1)
    return world


def refusal(client, request, /, **arguments):
    return client.reply(request, **arguments).get("error")


def test_group_name(world):
    client = world.client()
    assert not refusal(client, "cpg_join", group=bytes([65]) * limits.CPG_NAME_MAX)
    for size in (limits.CPG_NAME_MAX + 1, MIB):
        assert len(refusal(client, "cpg_join", group=b"g" * size)["message"]) < 1000


def test_cmap_key_and_value(world):
    client = world.client()
    assert not refusal(client, "cmap_set", key="k" * limits.CMAP_KEY_MAX, value=bytes(limits.CMAP_VALUE_MAX))
    for key, value in ((limits.CMAP_KEY_MAX + 1, 1), (MIB, 1), (9, limits.CMAP_VALUE_MAX + 1), (9, MIB)):
        assert len(refusal(client, "cmap_set", key="k" * key, value=bytes(value))["message"]) < 1000


def test_cmap_keys(world):
    cmap, value = world.services.cmap, world.services.cmap.get
    client = world.client()
    client.ok("cmap_set", key="app.first", value=1)
    stored = value("app.first")
    for number in range(limits.CMAP_KEYS_MAX - 1000):
        cmap.set(f"app.{number}", stored)
    count = accepted(lambda number: refusal(client, "cmap_set", key=f"more.{number}", value=1), 1000)
    assert 0 < count < 1000


def test_cmap_bytes(world):
    client, value = world.client(), bytes(limits.CMAP_VALUE_MAX)
    fitting = limits.CMAP_BYTES_MAX // len(value)
    count = accepted(lambda number: refusal(client, "cmap_set", key=f"app.{number}", value=value), fitting)
    assert fitting - 10 < count < fitting


def test_cmap_trackers(world):
    clients = [world.client() for _ in range(20)]
    count = accepted(lambda number: refusal(clients[number % 20], "cmap_track", prefix="abc"), limits.CMAP_TRACKERS_MAX)
    assert count == limits.CMAP_TRACKERS_MAX


@pytest.mark.parametrize(
    ("name", "maximum"),
    [("ttl_s", limits.TICKET_TTL_MAX_S), ("votes", limits.VOTES_MAX), ("uses", limits.TICKET_USES_MAX)],
    ids=["ttl_s", "votes", "uses"],
)
def test_ticket(world, name, maximum):
    client = world.client()
    # This cluster is not managed, which is checked after the arguments.
    assert refusal(client, "cluster_invite", **{name: maximum})["code"] == "not_supported"
    for value in (maximum + 1, 2**63 - 1):
        assert refusal(client, "cluster_invite", **{name: value})["code"] == "bad_request"


def test_memberships_of_a_node():
    table, maximum = ProcessTable(), limits.CPG_PROCESSES_PER_NODE_MAX
    assert accepted(lambda pid: not table.add(b"g", 1, maximum - pid), maximum) == maximum


def test_memberships_of_a_cluster():
    table, maximum = ProcessTable(), limits.CPG_PROCESSES_MAX
    assert accepted(lambda pid: not table.add(b"%0128d" % pid, 1 + pid % 32, pid), maximum) == maximum


@pytest.fixture
def daemon():
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    with Cluster(1) as cluster:
        yield cluster.nodes[0]


def test_native_clients(daemon):
    def connect(_):
        stack.enter_context(blocking.connect(daemon.socket))

    capped.cap_process(daemon.daemon.pid)
    with ExitStack() as stack:
        # The store has connections too.
        assert limits.CLIENTS_MAX - 10 < accepted(connect, limits.CLIENTS_MAX + 100, excess=0) <= limits.CLIENTS_MAX


def test_alert_handlers(tmp_path):
    for number in range(100 * programs.PROGRAMS_MAX):
        (tmp_path / f"handler{number}").touch(0o700)
    found = programs.programs(tmp_path, os.geteuid())
    assert sum(not program.problem for program in found) == programs.PROGRAMS_MAX
    assert "too many alert handlers" in found[-1].problem


# The state of the shared files


def apply(state, operation):
    return state.apply(b"12345678", state.count + 1, 0, operation)[0]


def change(state, steps, caller=ROOT_CALLER):
    return apply(state, Change(tuple(steps), caller)).code


def put_thousands(state, count, directory=""):
    for first in range(0, count, 1000):
        steps = (Put(f"{directory}/{number}", b"") for number in range(first, min(first + 1000, count)))
        assert change(state, steps) == ""


def test_total_size():
    state, size = new_state(), Limits().file_bytes
    fitting = Limits().total_bytes // size
    assert accepted(lambda number: change(state, [Put(f"/{number}", bytes(size))]), fitting) == fitting


@pytest.fixture
def nearly_full():
    """Hundreds of transactions are not one input, so only their memory counts."""
    state = new_state()
    put_thousands(state, Limits().entries - 10)
    return state


def test_entries(nearly_full):
    state = nearly_full
    assert 0 < accepted(lambda number: change(state, [Put(f"/more{number}", b"")]), 100) <= 10


def test_entries_of_a_removal():
    state = new_state()
    change(state, [MakeDirectory(path, rights=Rights(0o755, "alice", "alice")) for path in ("/home", "/home/d")])
    put_thousands(state, RECURSIVE_ENTRIES_MAX + 1, "/home/d")
    assert change(state, [Remove("/home/d", whole=True)], ALICE) == "too_big"
    assert change(state, [Remove(f"/home/d/{number}") for number in range(3)]) == ""
    assert change(state, [Remove("/home/d", whole=True)], ALICE) == ""


def test_locks():
    state = new_state()
    assert accepted(lambda number: apply(state, Acquire(f"{number:0255}", 1, 500)).code, locks.LOCKS_MAX) == 10_000


def lease_files(state, name, count=leased_files.FILES_PER_LEASE_MAX):
    token = apply(state, Acquire(name, 1, 500)).token
    return change(state, (Put(f"/{name}-{number}", b"", lock=name, token=token) for number in range(count)))


@pytest.fixture
def room_for_two_leases():
    state = new_state()
    for number in range(leased_files.LEASED_FILES_MAX // leased_files.FILES_PER_LEASE_MAX - 2):
        assert lease_files(state, str(number)) == ""
    return state


def test_leased_files(room_for_two_leases):
    assert lease_files(room_for_two_leases, "large", leased_files.FILES_PER_LEASE_MAX + 1) == "full"
    assert [lease_files(room_for_two_leases, name) for name in "abcd"] == ["", "", "full", "full"]


@pytest.mark.parametrize("size", [0, MIB])
def test_queued_writes(size):
    queue, write = pending.PendingOperations(lambda _: None), Change((Put("/a", b""),))
    fitting = pending.PENDING_BYTES_MAX // size if size else pending.PENDING_MAX

    def add(_):
        queue.add(bytes(size), write, 9, pending.Writer(1))

    assert fitting - 1 <= accepted(add, fitting) <= fitting


def test_unread_changes():
    waiting = outbox.Outbox()
    subscription = outbox.Subscription(7, lambda: {"what": "all"})
    for number in range(100_000):
        waiting.tell(subscription, {"what": "put", "path": f"/{number:04000}"}, 4000)
    told, _ = trio.run(waiting.take)
    assert b"all" in told
    assert len(told) <= outbox.EVENTS_BYTES_MAX


# The store's socket


@pytest.fixture
def lonely(tmp_path):
    with LonelyFiles(tmp_path) as lonely:
        yield lonely


@pytest.fixture
def files(lonely):
    with open_files(lonely.socket) as files:
        yield files


@pytest.fixture
def as_user(lonely, files, monkeypatch):
    """Return a function that opens a connection of an ordinary user."""
    monkeypatch.setattr(server, "peer_credentials", lambda _: (1000, 1000))
    monkeypatch.setattr(server, "caller_with", lambda uid, gid: ALICE)
    with ExitStack() as stack:
        yield lambda: stack.enter_context(open_files(lonely.socket))


def ask(files, request, /, **arguments):
    files.call(Request(request, arguments, lambda value: value))


def is_refused(call, *arguments):
    with pytest.raises(TotemdClientError) as caught:
        call(*arguments)
    return 0 < len(str(caught.value)) < 2 * entry.PATH_BYTES_MAX


def test_file_size(files):
    files.put("/largest", bytes(Limits().file_bytes))
    assert is_refused(files.put, "/a", bytes(Limits().file_bytes + 1))
    assert is_refused(files.put, "/a", bytes(32 * MIB))


def make_directories(files, names):
    paths = ["/" + "/".join(names[:depth]) for depth in range(1, len(names) + 1)]
    files.change([{"do": "directory", "path": path} for path in paths])
    return paths[-1]


def test_path_length(files):
    longest = make_directories(files, ["n" * entry.NAME_BYTES_MAX] * 15 + ["n" * 254])
    assert len(longest) == entry.PATH_BYTES_MAX
    for path in (f"{longest}n", "/" + "n" * 256, "/" + "n" * 1_000_000, "/nnnnnnnnn" * 100_000):
        assert is_refused(files.put, path, b"")


def test_depth(files):
    deepest = make_directories(files, ["d"] * entry.DEPTH_MAX)
    for path in (f"{deepest}/d", "/d" * 500_000):
        assert is_refused(files.make_directory, path)


def test_steps(files):
    def steps(count, size):
        return [{"do": "put", "path": f"/{number}", "data": bytes(size)} for number in range(count)]

    files.change(steps(limits.FILES_STEPS_MAX, 1000))
    for count in (limits.FILES_STEPS_MAX + 1, 30_000, 100_000):
        assert is_refused(files.change, steps(count, 0))


def test_catching_up(files):
    first = files.put("/first", b"")
    for _ in range(3 * watching.EVENTS_MAX // 1000):
        files.change([{"do": "put", "path": f"/{number}", "data": b""} for number in range(1000)])
    with files.watch("/", since=first) as watch:
        assert watch.next_change(30).what == "all"


def test_quotas():
    lines = b"".join(b"10 3 /d%d\n" % number for number in range(60_000))
    assert len(quotas.parse(lines)) == quotas.QUOTAS_MAX


def test_lock_name_and_lease(files):
    def acquire(size, lease_ms):
        return files.call(file_requests.lock_acquire("n" * size, lease_ms))

    longest_ms = locks.LEASE_MS[1]
    assert acquire(locks.NAME_BYTES_MAX, longest_ms)
    for size, lease_ms in ((locks.NAME_BYTES_MAX + 1, 500), (1_000_000, 500), (1, longest_ms + 1), (1, 2**62)):
        assert is_refused(acquire, size, lease_ms)


def test_connections_of_a_user(as_user):
    assert accepted(lambda _: as_user().open(), server.USER_CONNECTIONS_MAX) == server.USER_CONNECTIONS_MAX


@pytest.mark.parametrize(
    ("connections", "maximum"),
    [(1, interface.SUBSCRIPTIONS_MAX), (4, interface.USER_SUBSCRIPTIONS_MAX)],
    ids=["connection", "user"],
)
def test_watches(as_user, connections, maximum):
    users = [as_user() for _ in range(connections)]
    assert accepted(lambda number: ask(users[number % connections], "files_watch"), maximum) == maximum


def test_locks_of_a_user(as_user):
    user, maximum = as_user(), lock_requests.USER_LOCKS_MAX
    assert accepted(lambda n: ask(user, "lock_acquire", name=f"alice/{n}", lease_ms=600_000), maximum) == maximum


def test_lock_requests_of_a_user(as_user):
    # Each request stores its lock's whole queue. Queues of 1000 would more than double the time.
    user, queue = as_user(), 100
    names = [f"alice/{number}" for number in range(waits.USER_REQUESTS_MAX // queue)]
    for name in names:
        user.call(file_requests.lock_acquire(name, 600_000))
    for name in names * queue:
        user._connected()._begin(file_requests.lock_acquire(name, 600_000, wait_s=600))
    with pytest.raises(TotemdClientError, match="too many lock requests"):
        user.call(file_requests.lock_acquire("alice/other", 600_000))
    assert wait_until(lambda: sum(lock.waiting for lock in user.locks()) == waits.USER_REQUESTS_MAX, 60, 0.2)


# Services


def service(**settings):
    lines = [f"{key} = {json.dumps(value, indent=0)}" for key, value in {"unit": "a.service", **settings}.items()]
    return "\n".join(["[service.a]", *lines])


def names(pattern):
    return lambda count: [pattern.format(number) for number in range(count)]


SERVICES = {
    "services": (lambda n: "".join(f'[service.s{i}]\nunit = "s{i}.service"\n' for i in range(n)), limits.SERVICES_MAX),
    "name": (lambda n: service().replace("service.a", "service." + "a" * n, 1), 63),
    "units": (lambda n: service(unit=names("u{}.service")(n)), limits.SERVICE_PARTS_MAX),
    "shared": (lambda n: service(shared=names("u{}.service")(n)), limits.SERVICE_PARTS_MAX),
    "payloads": (lambda n: service(payload=names("docker:c{}")(n)), limits.SERVICE_PARTS_MAX),
    "after": (lambda n: service(after=names("s{}")(n)), limits.SERVICE_RELATIONS_MAX),
    "apart": (lambda n: service(apart_from=names("s{}")(n)), limits.SERVICE_RELATIONS_MAX),
    "acknowledged": (lambda n: service(acknowledge=names("unfenced:u{}.service")(n)), limits.SERVICE_ACKNOWLEDGED_MAX),
    "command": (lambda n: service(check_command="c" * n), limits.SERVICE_COMMAND_MAX),
    "interval": (lambda n: service(check_command="true", check_interval=n), 3600),
    "timeout": (lambda n: service(check_command="true", check_timeout=n), 3600),
    "failures": (lambda n: service(check_command="true", check_failures=n), 1000),
    "startup": (lambda n: service(startup_time=n), 86_400),
    "stop": (lambda n: service(stop_limit=n), 86_400),
    "restart": (lambda n: service(restart_wait=n), 86_400),
    "stall": (lambda n: service(stall_timeout=n), 86_400),
}


@pytest.mark.parametrize("case", SERVICES)
def test_service(case):
    text, maximum = SERVICES[case]
    assert parse(text(maximum), "file").services
    for count in (maximum + 1, max(25_000, 10 * maximum)):
        with pytest.raises(InvalidDocument, match=r"^file, line \d+: "):
            parse(text(count), "file")


@pytest.mark.parametrize("key", ["[service.s{0}]\n", "service.s{0}."])
def test_largest_files_of_services(key):
    settings = {"unit": [f"s{{0}}-{number}.service" for number in range(20)], "check-command": "c" * 200}
    settings |= dict.fromkeys(("grace", "startup-time", "stop-limit", "restart-wait", "check-interval"), 60)
    lines = [f"{name} = {json.dumps(value)}\n" for name, value in settings.items()]
    table = key + "".join(lines) if key.endswith("\n") else "".join(key + line for line in lines)
    text = "".join(table.format(number) for number in range(limits.SERVICES_MAX))
    assert len(parse(text, "file").services) == limits.SERVICES_MAX


def test_many_services_with_long_lists():
    nodes = json.dumps([f"n{number}" for number in range(32)])
    settings = f"allow = {nodes}\nprefer = {nodes}\n"
    shared = json.dumps([f"{number}.mount" for number in range(32)])
    table = f'[service.s{{0}}]\nunit = "s{{0}}.service"\nshared = {shared}\n{settings}'
    text = "".join(table.format(number) for number in range(limits.SERVICES_MAX))
    assert len(text) < MIB
    assert len(parse(text, "file").services) == limits.SERVICES_MAX


# corosync.conf


@pytest.mark.parametrize(
    "line",
    [
        "\n",
        "a {{\n",
        "s{0} {{\n}}\n",
        "k{0}: 1\n",
        "totem {{\ntokn{0}: 1\n}}\n",
        "nodelist {{\nnode {{\nnodeid: {0}\n}}\n}}\n",
    ],
    ids=["empty", "nested", "sections", "keys", "typos", "nodes"],
)
def test_configuration(line, tmp_path):
    text = "".join(line.format(number) for number in range(MIB // len(line.format(999_999))))
    (tmp_path / "corosync.conf").write_text(text)
    with pytest.raises(ConfigError):
        read_configuration(str(tmp_path / "corosync.conf"), None)


# The HTTP API


@pytest.mark.parametrize("is_endless", [False, True])
def test_request_body(is_endless):
    async def receive():
        return {"type": "http.request", "body": bytes(api_limits.JSON_BYTES_MAX), "more_body": is_endless}

    def read():
        return trio.run(_read_body, HttpRequest({"type": "http"}, receive), api_limits.JSON_BYTES_MAX)

    assert is_refused(read) if is_endless else len(read()) == api_limits.JSON_BYTES_MAX


@pytest.mark.parametrize(
    "body", [b"[" * MIB, b'{"a":' * (MIB // 5), b"[" + b"{}," * (MIB // 3 - 1) + b"1]"], ids=range(3)
)
def test_nested_request_body(body):
    async def receive():
        return {"type": "http.request", "body": body}

    parameter = SimpleNamespace(location="body", name="body", type=ServiceSettings)
    request = HttpRequest(
        {"type": "http", "raw_path": b"/", "query_string": b"", "headers": [], "path_params": {}}, receive
    )
    assert is_refused(trio.run, read_arguments, SimpleNamespace(parameters=[parameter]), request)
