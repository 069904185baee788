"""The guards that come with a join: what the member lists and sends, and what the new host writes."""

import os
import stat
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import msgpack
import pytest
import trio

from totemd.admin.inviter import JoinFailed
from totemd.cli.cluster import guards
from totemd.cli.cluster import join as cluster_join
from totemd.cli.cluster.files import NodeFiles
from totemd.cli.cluster.guards import GuardedService, GuardList, guarded_services
from totemd.client.errors import Refused as StoreRefused
from totemd.daemon.managed import joiner_guards
from totemd.daemon.managed.join_server import JoinServer
from totemd.documents import encode
from totemd.ha import host_files
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.paths import DEFINITIONS, NODES
from totemd.ha.core.model.reports import Fitness, ManagedUnit, NodeReport
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.model.warning_kinds import OBJECTION
from totemd.managed.join import messages
from totemd.managed.join.joiner import Store
from totemd.managed.join.messages import LENGTH_SIZE, Reservation
from totemd.record import replace
from worlds.joining_world import World, hello_of, identity, introduce, loaded, new_text, report_of

pytestmark = pytest.mark.realtime

WEB = Definition(Resources(("www.service",)), payloads=("docker:web",), revision=7, guards_since=5)
DB = Definition(Resources(("db.service",)), revision=3, guards_since=3)
LISTED = encode(
    GuardList((GuardedService("web", ("www.service", "srv.mount")), GuardedService("db", ("db@.service",))))
)
ONLY_DB = encode(GuardList((GuardedService("db", ("db.service",)),)))


def entry(revision, *units, **more):
    return Fitness("web", revision, units=tuple(map(ManagedUnit, units)), **more)


def snapshot_of(web, *entries):
    """Each entry is another node's. None is an invalid definition."""
    files = {f"{DEFINITIONS}/web": encode(web) if web else b"{", f"{DEFINITIONS}/db": encode(DB)}
    for nodeid, one in enumerate(entries, 1):
        files[f"{NODES}/{nodeid}"] = encode(NodeReport(f"runner{nodeid}", services=(one,)))
    return Snapshot({path: (1, data) for path, data in files.items()})


@pytest.mark.parametrize(
    ("web", "entries", "units"),
    [
        (WEB, [], "www.service"),
        (WEB, [entry(7, "nginx.service"), entry(7, "nginx.service", "srv.mount")], "nginx.service srv.mount"),
        # Only the host that is being replaced has reported on the new units.
        (WEB, [entry(4, "old.service"), entry(5, "nginx.service")], "nginx.service"),
        (WEB, [entry(4, "old.service")], "www.service"),
        (WEB, [entry(7, "nginx.service"), entry(6, "nginx.service", "old.service")], "nginx.service"),
        (WEB, [entry(7, "srv.mount", "...")], "www.service srv.mount"),
        (replace(WEB, is_unchecked=True), [entry(7, "www.service", conditions=(Condition(OBJECTION, "", "no"),))], ""),
        (replace(WEB, is_unchecked=True), [entry(7, "nginx.service")], "nginx.service"),
        (replace(WEB, resources=Resources(addresses=("192.0.2.1/24",)), payloads=()), [entry(7)], ""),
        (None, [entry(7, "nginx.service")], "nginx.service"),
    ],
)
def test_the_member_lists_what_the_nodes_guard(web, entries, units):
    expected = [GuardedService("db", ("db.service",))]
    if units:
        expected.append(GuardedService("web", tuple(units.split()), ("docker:web",) if web else ()))
    assert list(guarded_services(snapshot_of(web, *entries), ["db", "web"])) == expected


@pytest.fixture
def replica(monkeypatch):
    """The member's store. It has the service db, and refuses each barrier."""
    store = MagicMock()
    store.__enter__.return_value = store
    store.barrier.side_effect = StoreRefused("no_quorum", "read-only")
    view = SimpleNamespace(snapshot=snapshot_of(WEB), names=["db"])
    monkeypatch.setattr(guards.blocking, "connect", MagicMock())
    monkeypatch.setattr(guards, "opened", lambda *_: store)
    monkeypatch.setattr(guards, "Access", lambda *_: SimpleNamespace(view=lambda: view))
    return store


@pytest.mark.parametrize("reason", ["comparing", "no_quorum", "other_store"])
def test_a_replica_that_may_lag_is_not_listed(replica, monkeypatch, reason):
    monkeypatch.setattr(guards, "CATCH_UP_S", 0)
    replica.status.return_value = {"reason": reason}
    with pytest.raises(SystemExit, match="read-only"):
        guards.main()


@pytest.mark.parametrize("reason", ["no_majority", "damaged", "no_witness_vote", "stale"])
def test_files_that_await_a_recovery_do_not_keep_a_host_out(replica, capsysbinary, reason):
    replica.status.side_effect = [{"reason": "comparing"}, {"reason": reason}]
    guards.main()
    assert capsysbinary.readouterr().out == ONLY_DB


def test_the_member_outwaits_a_lapse_of_quorum_as_when_another_host_enters_the_ring(replica, capsysbinary):
    replica.status.return_value = {"reason": "no_quorum"}
    replica.barrier.side_effect = [StoreRefused("no_quorum", "read-only"), 7]
    guards.main()
    assert (capsysbinary.readouterr().out, replica.barrier.call_count) == (ONLY_DB, 2)


def test_the_member_sends_the_list_or_refuses_the_host(tmp_path, monkeypatch):
    def admitting():
        """Return a sponsor whose host has just entered the nodelist, and its next actions."""
        world = World()
        sponsor = world.sponsor()
        introduce(sponsor, hello_of(2, world.issue()), identity(2))
        sponsor.receive(report_of(2))
        return sponsor, world.carry(sponsor, "join")

    def sent(script):
        monkeypatch.setattr(joiner_guards, "COMMAND", ("sh", "-c", script))
        stream = AsyncMock()
        server = JoinServer(None, None, None, lambda *line: logged.append(line))
        sponsor, actions = admitting()
        goes_on = trio.run(server._perform, sponsor, stream, actions)
        [call] = stream.send_all.call_args_list
        return messages.decode(call.args[0][LENGTH_SIZE:]), goes_on

    logged = []
    [plain] = admitting()[0].guards_read(b"")
    record, keys = plain.message.record, plain.message.keys
    monkeypatch.setattr(joiner_guards, "FLAG", tmp_path / "flag")
    monkeypatch.setattr(joiner_guards, "UNITS", tmp_path / "units")
    guard = tmp_path / "units/web.service.d" / host_files.DROP_IN
    guard.parent.mkdir(parents=True)
    assert sent("exit 1") == (Reservation(2, record, keys, 300), True)
    guard.touch()
    assert sent("exit 1")[0].code == "guards", "a stopped store has no flag"
    guard.unlink()
    joiner_guards.FLAG.touch()
    assert sent("printf list") == (Reservation(2, record, keys, 300, b"list"), True)
    refusal, goes_on = sent("echo the store is down >&2; exit 1")
    assert (refusal.code, "the store is down" in refusal.reasons[0], goes_on) == ("guards", True, False)
    assert logged[-1] == ("warning", refusal.reasons[0])


def test_the_previous_release_sends_no_list():
    body = msgpack.packb({"do": "reserved", "nodeid": 2, "record": b"record", "keys": b"keys", "patience_s": 300})
    assert messages.decode(body).guards == b""


@pytest.fixture
def store(tmp_path, monkeypatch):
    """Has a new host store a reservation with a list. There, www.service is an alias of nginx.service."""
    files = NodeFiles(tmp_path / "corosync.conf", tmp_path / "state", str(tmp_path / "key"))
    monkeypatch.setattr(files, "check_text", lambda text, node: loaded(new_text()))
    monkeypatch.setattr(cluster_join, "DEFAULT_FILE", str(files.config))
    monkeypatch.setattr(cluster_join, "has_systemd", lambda: True)
    monkeypatch.setattr(host_files, "UNITS", tmp_path / "units")

    def systemctl(*words):
        # It stops at a template.
        shown = "" if "db@.service" in words else "\n\n".join(f"Id={unit}" for unit in words[3:])
        return SimpleNamespace(stdout=shown.replace("www", "nginx"))

    monkeypatch.setattr(guards, "systemctl", systemctl)
    world = World()
    attempt = cluster_join._Attempt(SimpleNamespace(state_dir=None), world.issue(), identity(2), "n2", files)
    return lambda listed: attempt._store(Store(Reservation(1, world.record(), b"", 300, listed)))


def test_the_new_host_guards_the_units_by_their_real_names(store, tmp_path):
    umask = os.umask(0o077)
    try:
        store(LISTED)
    finally:
        assert os.umask(umask) == 0o077
    services = {unit: host_files.guarded_service(text) for unit, text in host_files.read_guards().items()}
    assert services == {"nginx.service": "web", "srv.mount": "web", "db@.service": "db"}
    assert stat.S_IMODE(host_files.guard_path("srv.mount").parent.stat().st_mode) == 0o755
    assert (tmp_path / "corosync.conf").exists()


def test_a_host_that_cannot_write_its_guards_becomes_no_node(store, tmp_path):
    host_files.UNITS.mkdir()
    host_files.guard_path("srv.mount").parent.touch()
    with pytest.raises(JoinFailed, match="cannot guard"):
        store(LISTED)
    assert not (tmp_path / "corosync.conf").exists()


@pytest.mark.parametrize(
    ("name", "units"),
    [("web", ("../x.service",)), ("web", ("totemd.service",)), ("web", ()), ("a\nb", ("a.service",))],
)
def test_an_invalid_list_writes_nothing(store, tmp_path, name, units):
    with pytest.raises(JoinFailed, match="invalid"):
        store(encode(GuardList((GuardedService("db", ("db.service",)), GuardedService(name, units)))))
    assert (host_files.read_guards(), (tmp_path / "corosync.conf").exists()) == ({}, False)


def test_a_daemon_with_another_configuration_leaves_the_units_alone(store, tmp_path, monkeypatch):
    monkeypatch.setattr(cluster_join, "DEFAULT_FILE", str(tmp_path / "other.conf"))
    store(LISTED)
    assert (host_files.read_guards(), (tmp_path / "corosync.conf").exists()) == ({}, True)
