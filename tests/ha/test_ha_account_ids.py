"""Three hosts whose users and groups may have different ids, and a service with two servers."""

import grp
import pwd
from types import SimpleNamespace

import pytest
import trio
from unit_models import make_unit
from watching import watched

from totemd.documents import decode, encode
from totemd.ha.core.model.conditions import Effect
from totemd.ha.core.model.reports import Fitness
from totemd.ha.runner.hazards import account_ids
from totemd.ha.runner.hazards.account_ids import AccountIds
from totemd.ha.runner.scope import Member, Role
from totemd.ha.runner.sources.source import Exposed
from totemd.ha.runner.watches import block_devices
from totemd.ownership.states import State
from totemd.record import replace

pytestmark = pytest.mark.realtime

DISK = {"What": "/dev/sdb"}
PIDS = {"db.service": 77}


class Hosts:
    """db.service starts as root, and becomes postgres. cache.service has User=redis."""

    def __init__(self, monkeypatch):
        self.users = {node: {"root": 0, "redis": 101, "postgres": 102} for node in (1, 2, 3)}
        self.groups = {node: {"root": 0, "redis": 201, "postgres": 202, "data": 203} for node in (1, 2, 3)}
        self.units = {"srv.mount": DISK, "db.service": {}, "cache.service": {"User": "redis"}}
        self.exposed = {node: Exposed() for node in (1, 2, 3)}
        self.reports = {}
        self.here = 1
        monkeypatch.setattr(pwd, "getpwnam", self._user)
        monkeypatch.setattr(pwd, "getpwuid", lambda uid: self._user(self._name(self.users, uid)))
        monkeypatch.setattr(grp, "getgrnam", self._group)
        monkeypatch.setattr(grp, "getgrgid", lambda gid: self._group(self._name(self.groups, gid)))
        monkeypatch.setattr(account_ids, "os", SimpleNamespace(stat=self._process))

    def _name(self, names, number):
        return {value: name for name, value in names[self.here].items()}[number]

    def _user(self, name):
        return pwd.struct_passwd((name, "", self.users[self.here][name], self.groups[self.here][name], "", "", ""))

    def _group(self, name):
        return grp.struct_group((name, "", self.groups[self.here][name], []))

    def _process(self, path):
        assert path == "/proc/77"
        user = self._user("postgres")
        return SimpleNamespace(st_uid=user.pw_uid, st_gid=user.pw_gid)

    async def get(self, unit, interface, key):
        assert (interface, key) == ("Service", "MainPID")
        assert "@." not in unit
        return PIDS.get(unit, 0)

    def examine(self, node, state):
        self.here = node
        service = watched(state=state, systemd=self)
        for name, properties in self.units.items():
            service.scope.members[name] = Member(make_unit(name, **properties), "", Role.WORKER)
        service = replace(service, exposed=self.exposed[node], reports=lambda: list(self.reports.values()))
        source = AccountIds()
        conditions = trio.run(source.examine, service) if source.concerns(service) else []
        self.reports[node] = decode(Fitness, encode(Fitness("web", exposure=service.exposed.exposure)))
        assert all((one.effect, one.is_certain) == (Effect.LAST_RESORT, False) for one in conditions)
        return conditions

    def settle(self, owner=0, nodes=(1, 2, 3)):
        """Return the nodes' warnings once their reports have gone round."""
        for _ in range(3):
            found = {node: self.examine(node, State.RUNNING if node == owner else State.STOPPED) for node in nodes}
        return {node: [one.id for one in conditions] for node, conditions in found.items() if conditions}


@pytest.fixture
def hosts(monkeypatch):
    return Hosts(monkeypatch)


@pytest.mark.parametrize("name", ["redis", "postgres"])
@pytest.mark.parametrize(
    ("kind", "command", "usual"), [("user", "usermod -u", 100), ("group", "groupmod -g", 200)], ids=["user", "group"]
)
def test_only_the_node_with_another_id_is_told_both_ids_and_the_fix(hosts, name, kind, command, usual):
    usual += 1 + (name == "postgres")
    getattr(hosts, f"{kind}s")[2][name] = 999
    assert hosts.settle() == {}
    assert hosts.settle(owner=1) == {2: [f"other-id:{name}"]}
    (condition,) = hosts.examine(2, State.STOPPED)
    assert condition.evidence == f"the {kind} {name} has the id 999 here, but the data was written with {usual}"
    assert f"`{command} {usual} {name}`" in condition.remedy
    getattr(hosts, f"{kind}s")[2][name] = usual
    assert hosts.settle(owner=1) == {}


def test_each_name_has_one_warning_and_the_user_comes_first(hosts):
    hosts.users[3] |= {"redis": 998, "postgres": 999}
    hosts.groups[3]["redis"] = 997
    assert hosts.settle(owner=2) == {3: ["other-id:postgres", "other-id:redis"]}
    assert all(one.evidence.startswith("the user") for one in hosts.examine(3, State.STOPPED))


def test_a_late_run_with_the_wrong_id_does_not_turn_the_verdict_round(hosts):
    hosts.users[2]["redis"] = 999
    hosts.settle(owner=1)
    assert hosts.settle(owner=2, nodes=(2, 3)) == {2: ["other-id:redis"]}
    assert hosts.settle(owner=2) == {2: ["other-id:redis"]}


@pytest.mark.parametrize("state", [State.STARTING, State.STOPPING])
def test_a_start_that_fails_sets_no_id(hosts, state):
    hosts.users[2]["redis"] = 999
    hosts.examine(2, state)
    assert hosts.settle(owner=1) == {2: ["other-id:redis"]}


def test_the_ids_outlast_a_stop_the_runners_and_the_removal_of_their_first_node(hosts):
    hosts.users[2]["postgres"] = 999
    hosts.settle(owner=1)
    del hosts.reports[1]
    hosts.exposed = {node: Exposed() for node in (2, 3)}
    assert hosts.settle(nodes=(3, 2)) == {2: ["other-id:postgres"]}


def test_an_owner_remembers_its_ids_before_its_report_is_stored(hosts):
    hosts.examine(1, State.RUNNING)
    hosts.reports.clear()
    hosts.users[3]["redis"] = 999
    assert hosts.settle() == {3: ["other-id:redis"]}


def test_an_id_is_forgotten_once_no_host_has_it(hosts):
    hosts.settle(owner=1)
    hosts.users[1]["redis"] = hosts.users[2]["redis"] = 999
    assert set(hosts.settle()) == {1, 2}
    hosts.users[3]["redis"] = 999
    assert hosts.settle(owner=1) == {}
    hosts.users[3]["redis"] = 101
    assert set(hosts.settle(owner=1)) == {3}


@pytest.mark.parametrize("edit", [{}, {"User": "postgres"}, None], ids=["root", "other user", "removed"])
def test_an_id_is_forgotten_with_its_use(hosts, edit):
    hosts.users[2]["redis"] = 999
    hosts.settle(owner=1)
    hosts.units["cache.service"] = edit
    if edit is None:
        del hosts.units["cache.service"]
    assert hosts.settle(owner=1) == {}


@pytest.mark.parametrize(
    ("storage", "is_compared"),
    [
        ({}, False),
        ({"srv.mount": {"What": "tmpfs"}}, False),
        ({"srv.mount": {"What": "/var/lib/x", "Options": "bind"}}, False),
        ({"ha-ocf@ip.service": {}}, False),
        ({"ha-ocf@files.service": {}}, True),
        ({"srv.mount": {"What": "nas:/export"}}, True),
        ({"ha-drbd@r0.service": {}}, True),
    ],
)
def test_ids_matter_only_if_the_data_travels(hosts, monkeypatch, storage, is_compared):
    monkeypatch.setattr(block_devices.ocf, "mount_point", lambda name: "/srv" if name == "files" else "")
    hosts.units = {"cache.service": {"User": "redis"}, **storage}
    hosts.users[2]["redis"] = 999
    assert bool(hosts.settle(owner=1)) == is_compared


@pytest.mark.parametrize(
    ("properties", "names"),
    [
        ({"User": "redis", "DynamicUser": True}, []),
        ({"User": "101"}, []),
        ({"User": "redis", "Group": "203"}, ["redis"]),
        ({"User": "redis", "Group": "data"}, ["data", "redis"]),
        ({"Group": "data"}, ["data"]),
        ({"User": "missing"}, []),
        ({}, []),
    ],
)
def test_only_named_accounts_that_systemd_leaves_alone_are_compared(hosts, properties, names):
    hosts.units = {"srv.mount": DISK, "cache.service": properties, "each@.service": {}}
    hosts.users[2] |= {"redis": 999, "root": 5}
    hosts.groups[2] |= {"data": 999, "root": 5}
    assert hosts.settle(owner=1).get(2, []) == [f"other-id:{name}" for name in names]


def test_a_missing_account_is_not_another_id(hosts):
    del hosts.users[2]["redis"], hosts.groups[2]["redis"]
    assert hosts.settle(owner=1) == {}
