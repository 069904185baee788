"""Which of the mounts that a unit uses count as its disk."""

import os
import subprocess
from types import SimpleNamespace

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from unit_models import make_unit

from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.reports import Fitness, ManagedUnit
from totemd.ha.mounts import table
from totemd.ha.runner import cgroups
from totemd.ha.runner.scope import Member, Scope
from totemd.ha.runner.watches import used_disks
from totemd.ownership.states import State

BOOTED_US = 100
REQUIRES = {"After": ["srv-data.mount"]}


def mount(path, device="8:16", options="rw,relatime", kind="ext4"):
    return table.Mount(1, 0, device, "/", path, options, kind, "/dev/sdb", "rw")


ROOT = mount("/", "8:0")
DATA = mount("/srv/data")
UNRELATED = mount("/srv/data2", "8:32")


@pytest.fixture
def found(monkeypatch):
    """Return a function that examines a service of two units. The second one uses only the root."""

    def examine(
        app,
        mounts=(DATA,),
        *,
        name="app.service",
        pids=(),
        member="",
        shared=(),
        reported=(),
        source=None,
        state=State.RUNNING,
        **of_mount,
    ):
        properties = {"ActiveState": "active", "ActiveEnterTimestampMonotonic": BOOTED_US + 1, **of_mount}

        async def get(name, _interface, key):
            return BOOTED_US if name == "basic.target" else properties[key]

        async def describe(name):
            return make_unit(name, **of_mount)

        monkeypatch.setattr(table, "read", lambda: [ROOT, UNRELATED, *mounts])
        monkeypatch.setattr(cgroups, "processes", lambda unit: set(pids if unit == name else ()))
        scope = Scope()
        units = {"plain.service": {"ExecStart": [("/bin/true", ["true"])]}, name: app}
        for unit, settings in (units | ({member: {}} if member else {})).items():
            scope.members[unit] = Member(make_unit(unit, **settings), "")
        service = SimpleNamespace(
            definition=Definition(Resources(tuple(units), shared=shared)),
            scope=scope,
            state=state,
            is_active=state is State.RUNNING,
            systemd=SimpleNamespace(get=get, describe=describe),
            reports=lambda: [Fitness("web"), Fitness("web", units=reported)],
        )
        source = source or used_disks.UsedDisks()
        if source.concerns(service):
            trio.run(source.examine, service)
        return source.found

    return examine


def starts(argument):
    return {"ExecStart": [("/bin/sh", ["sh", "-c", argument])]}


@pytest.mark.parametrize("app", [REQUIRES, starts("db --data=/srv/data/db/"), starts("date >>/srv/data; sync")])
def test_a_mount_that_a_unit_names_counts_until_the_stop(found, app):
    changes = []
    source = used_disks.UsedDisks(lambda: changes.append(dict(source.found)))
    assert found(starts("curl http://a/srv/data >/srv/database"), source=source) == {}
    for state in (State.RUNNING, State.RUNNING, State.STOPPED):
        found(app, source=source, state=state)
    assert changes == [{"app.service": "/srv/data"}, {}]
    assert source.pause_s() < used_disks.PAUSE_MAX_S


@pytest.mark.parametrize("use", ["file", "directory", "namespace", "nothing"])
def test_a_mount_counts_if_a_process_uses_it(found, tmp_path, monkeypatch, use):
    disk = mount(str(tmp_path))
    with open(os.devnull if use in ("directory", "nothing") else tmp_path / "log", "w") as output:
        directory = tmp_path if use == "directory" else "/"
        process = subprocess.Popen(["sleep", "30"], cwd=directory, stdout=output, stderr=output)
    if use == "namespace":
        monkeypatch.setattr(used_disks, "namespaces", lambda pids: [(pids, [ROOT, disk])])
    try:
        result = found({}, () if use == "namespace" else (disk,), pids=(process.pid, 2**22 + 1))
    finally:
        process.kill()
        process.wait()
    assert result == ({} if use == "nothing" else {"app.service": disk.path})


IMAGE = mount("/", "0:60", kind="overlay")
VOLUME = mount("/data")


@pytest.mark.parametrize(
    ("view", "of_mount", "is_found"),
    [
        pytest.param([IMAGE, VOLUME], {}, True, id="volume"),
        pytest.param([ROOT._replace(root="/var/lib/image"), VOLUME], {}, True, id="image in a directory"),
        pytest.param([IMAGE, VOLUME], {"RequiredBy": ["local-fs.target"]}, False, id="disk of the boot"),
        pytest.param([IMAGE, mount("/srv/data", ROOT.device)], {}, False, id="directory of the root"),
        pytest.param([IMAGE, mount("/data", options="ro")], {}, False, id="read-only"),
        pytest.param([ROOT, DATA], {}, False, id="PrivateTmp"),
        pytest.param([ROOT, DATA, IMAGE], {}, False, id="in the middle of pivot_root"),
    ],
)
def test_a_container_uses_its_volumes_without_an_open_file(found, monkeypatch, view, of_mount, is_found):
    pid = 2**22 + 1
    monkeypatch.setattr(used_disks, "namespaces", lambda pids: [(pids, view)])
    result = found({}, name="ha-podman@app.service", pids=(pid,), **of_mount)
    assert result == ({"ha-podman@app.service": DATA.path} if is_found else {})


@pytest.mark.parametrize(
    "mounts",
    [
        [mount("/srv/data", "0:50", kind="nfs4")],
        [mount("/srv/data", kind="gfs2")],
        [mount("/srv/data", kind="zfs")],
        [mount("/srv/data", options="ro,relatime")],
        [mount("/srv/data", ROOT.device)],
        [DATA, mount("/srv/data", "0:50", kind="tmpfs")],
    ],
)
def test_what_is_no_writable_disk_of_its_own_does_not_count(found, mounts):
    assert found(REQUIRES, mounts) == {}


@pytest.mark.parametrize(
    ("properties", "is_of_host"),
    [
        ({"ActiveEnterTimestampMonotonic": BOOTED_US}, True),
        ({"RequiredBy": ["local-fs.target"]}, True),
        ({"TriggeredBy": ["srv-data.automount"]}, True),
        ({"RequiredBy": ["app.service"]}, False),
        ({"ActiveEnterTimestampMonotonic": 0, "ActiveState": "inactive"}, False),
    ],
)
def test_a_mount_of_the_boot_counts_only_if_another_node_would_make_it_for_the_service(found, properties, is_of_host):
    others = ManagedUnit("srv-data.mount"), ManagedUnit("srv-data2.mount", disk=True)
    assert bool(found(REQUIRES, reported=others, **properties)) != is_of_host
    assert found(REQUIRES, reported=(ManagedUnit("srv-data.mount", disk=True),), **properties)


def test_a_member_s_mount_is_no_second_reason(found):
    assert found(REQUIRES, member="srv-data.mount") == {}


def test_a_mount_that_is_left_to_all_nodes_does_not_count(found):
    assert found(REQUIRES, shared=("srv-data.mount",)) == {}
    assert found(REQUIRES, shared=("srv-data2.mount",)) == {"app.service": "/srv/data"}


@given(st.lists(st.text(st.characters(codec="utf-8", exclude_characters="/\0"), min_size=1), min_size=1))
def test_a_mount_unit_s_name_gives_its_path_back(parts):
    path = "/" + "/".join(parts)
    assert table.mount_point(table.mount_unit(path)) == path


def test_a_mount_unit_is_named_as_by_systemd():
    assert table.mount_unit("/.a b/c-d.é_:") == r"\x2ea\x20b-c\x2dd.\xc3\xa9_:.mount"
