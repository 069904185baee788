"""Definitions of agents, and the units that activate devices. test_resource_agents.py runs agents on booted hosts."""

import tempfile
from contextlib import nullcontext
from itertools import permutations
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st
from unit_models import make_unit

from totemd.errors import OperatorError
from totemd.ha import definitions, programs
from totemd.ha.agents import ocf, parameters, resource
from totemd.ha.core.model.definitions import Resources
from totemd.ha.core.model.templates import Precursors
from totemd.ha.runner.scope import Request, resolve
from totemd.ha.runner.watches import drivers
from totemd.ha.settings import BLANK, with_values
from totemd.ha.storage import lvm

AGENT = """\
#!/bin/sh
[ $1 = meta-data ] || { echo "login with $OCF_RESKEY_password"; exit $OCF_RESKEY_status; }
echo '<resource-agent><parameters>
<parameter name="status" required="1"><content type="integer"/></parameter>
<parameter name="force"><longdesc>Can be "safe".</longdesc><content type="boolean"/></parameter>
<parameter name="password"/>
<parameter name="tls1.0"><content type="boolean"/></parameter>
<parameter name="quiet"><content type="string" default="false"/></parameter>
<parameter name="mode"><content type="select"><option value="Fast"/></content></parameter>
</parameters><actions><action name="start" timeout="2m"/></actions></resource-agent>'
"""


@pytest.fixture
def agent(tmp_path, monkeypatch):
    program = tmp_path / "resource.d/lab/A"
    program.parent.mkdir(parents=True)
    program.write_text(AGENT)
    program.chmod(0o755)
    monkeypatch.setattr(resource, "OCF_ROOT", tmp_path)
    monkeypatch.setattr(ocf, "RUN", tmp_path / "run")


@settings(max_examples=50)
@given(
    st.dictionaries(st.text("aB_", min_size=1), st.text("a #='$\\é")),
    st.sampled_from(["\n", "\r\n", "\r", " # c\n\n\t", "\xa0\n"]),
    st.sampled_from(["", "\ufeff", "\ufeff# c\n"]),
)
def test_quoted_values_arrive_unchanged(values, end, start):
    text = start + end.join(["a:B", *(f'{name} = "{value}"' for name, value in values.items())])
    assert parameters.parse("f", text) == ("a:B", values)


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("# hush", "names no agent"),
        ("password=hush", "line 1: the first line"),
        ("hush", "PROVIDER:TYPE"),
        ("lab:../lab/A", "the first line"),
        ("lab:B", "is not installed"),
        ("lab:A\nstatus=", "needs a line status="),
        ("lab:A\nhush", "line 2: expected name=value"),
        ("lab:A\nstatus=hush", "must be a number"),
        ("lab:A\nforce=hush", "must be true or false"),
        ("lab:A\npasword=hush", "did you mean password"),
        ("lab:A\npassword='hush", "straight quote"),
        ("lab:A\npassword=hush status=1", "one name=value on each line"),
        ("lab:A\npassword=hush\npassword=hush", "line 3: password is set twice"),
        ("lab:A\nstop-timeout=0", "stop-timeout must be a time"),
        ("lab:A\nvalidate-all=hush", "validate-all must be yes or no"),
    ],
)
def test_a_fault_is_named_without_its_value(agent, text, complaint):
    with pytest.raises(OperatorError, match=complaint) as raised:
        resource.parse("a", text)
    assert "hush" not in str(raised.value)


def test_times_come_from_the_definition_or_the_agent(agent):
    found = resource.parse("a", "ocf:lab:A\nstatus=0 # c\nforce=safe\npassword=#a=b\nstop-timeout=500ms")
    assert found.values == {"status": "0", "force": "safe", "password": "#a=b"}
    assert found.times_s == resource.TIMES_S | {"start-timeout": 120, "stop-timeout": 0.5}


@pytest.mark.parametrize(
    ("name", "written", "passed"),
    [
        ("force", "Yes", "yes"),
        ("quiet", "On", "on"),
        ("mode", "fast", "Fast"),
        ("password", "Yes", "Yes"),
        ("tls1.0", "1", "1"),
        ("trace_ra", "Yes", "yes"),
        ("trace_dir", "/Trace", "/Trace"),
    ],
)
def test_a_valid_value_arrives_as_the_agent_spells_it(agent, name, written, passed):
    assert resource.parse("a", f"lab:A\nstatus=0\n{name}={written}").values[name] == passed


@pytest.mark.parametrize(("directory", "file"), [(0o755, 0o644), (0o711, 0o640), (0o775, 0o600)])
def test_other_users_must_neither_read_a_secret_nor_replace_it(directory, file):
    def entry(path):
        kind, mode = {"/": ("directory", 0o755), "/agents": ("directory", directory)}.get(path, ("file", file))
        return SimpleNamespace(path=path, kind=kind, mode=mode, owner="root", data=b"")

    with pytest.raises(OperatorError, match="other users can"):
        definitions.read_from(SimpleNamespace(stat=entry, get=entry), "/agents/a.ocf", is_secret=True)


def store(monkeypatch, data, author="root on hake", secret=True):
    def entry(path):
        kind = "file" if path.endswith((".ocf", ".qemu")) else "directory"
        return SimpleNamespace(path=path, kind=kind, mode=0o700, owner="root", data=data, version=1, secret=secret)

    files = SimpleNamespace(stat=entry, get=entry, call=lambda _: author, change=lambda *_, **__: 0)
    monkeypatch.setattr(definitions, "files_at", lambda *_: nullcontext(files))


def test_the_store_must_withhold_a_secret_from_api_tokens(agent, monkeypatch):
    text = b"lab:A\nstatus=0\npassword=hush"
    store(monkeypatch, text)
    assert resource.read("a").secrets == ["hush"]
    store(monkeypatch, text, secret=False)
    with pytest.raises(OperatorError, match="API tokens can read"):
        resource.read("a")


@pytest.mark.parametrize("author", ["token ci on ling", ""])
def test_no_agent_runs_for_a_doubtful_author(agent, monkeypatch, author):
    store(monkeypatch, b"lab:A\nstatus=0", author)
    with monkeypatch.context() as patch:
        patch.delattr(programs, "run")
        assert "check the definition" in ocf.observe("a", False, Precursors()).evidence
        assert "check the definition" in ocf.observe("a", True, Precursors()).obstacle
        with pytest.raises(definitions.Unsafe, match="check the definition"):
            resource.read("a")


def test_a_program_that_hangs_is_given_up():
    with pytest.raises(OperatorError, match="did not finish"):
        programs.run(["sleep", "100"], 0.01)


@pytest.mark.parametrize("device", ["ha-lvm@a-b.service", "ha-drbd@r0.service"])
def test_a_device_surrounds_its_mount_and_stays_in_a_restart(device):
    async def describe(name):
        return make_unit(name, **({"What": "/dev/a"} if name == "srv.mount" else {}))

    for listed in permutations([device, "srv.mount", "app.service"]):
        scope = trio.run(resolve, [Request("a", Resources(units=listed))], describe)["a"]
        assert scope.start_order.index(device) < scope.start_order.index("srv.mount")
        assert [unit.name for unit in scope.stop_order()] == ["app.service", "srv.mount", device]
        assert scope.kept_in_restart(()) == {unit.name for unit in scope.managed if unit.disk} == {device, "srv.mount"}
    listed = "srv.mount", "ha-ocf@iscsi.service", device, "ha-qemu@a.service"
    assert trio.run(resolve, [Request("a", Resources(units=listed))], describe)["a"].start_order == [*listed]


def test_a_probe_learns_what_would_start_before_its_resource(monkeypatch):
    async def describe(name):
        return make_unit(name, **({"What": "/dev/a"} if name == "srv.mount" else {}))

    units = ("srv.mount", "active.service", "bridge.service", "ha-ocf@a.service", "later.service")
    definition = with_values(BLANK, {"units": units, "addresses": ("192.0.2.1/24",), "after": ("db",)})
    scope = trio.run(resolve, [Request("a", definition.resources)], describe)["a"]
    monkeypatch.setitem(drivers.DRIVERS, "ocf", drivers.Driver(str, probe=lambda _name, _adopts, absent: absent))
    (precursors,) = trio.run(lambda: drivers.probe(scope, definition, ["active.service"], adopts=False)).values()
    assert precursors == Precursors(("bridge.service", "srv.mount"), ("srv.mount",), ("192.0.2.1/24",), True)


@pytest.mark.parametrize("kind", [kind for kind, driver in drivers.DRIVERS.items() if driver.look])
def test_a_cleanup_unit_needs_nothing_that_conflicts_with_a_shutdown(kind):
    unit = Path(__file__).parents[2] / f"packaging/systemd/ha-{kind}-cleanup@.service"
    assert {"DefaultDependencies=no", "Slice=system.slice"} <= set(unit.read_text().splitlines())


def add_volume(device, group, volume):
    (device / "dm").mkdir(parents=True)
    (device / "dm/name").write_text(f"{group.replace('-', '--')}-{volume.replace('-', '--')}\n")
    (device / "dm/uuid").write_text("LVM-x\n")


@settings(max_examples=50)
@given(st.lists(st.text("a-.", max_size=3).map("a".__add__), min_size=3, max_size=3))
def test_a_volume_belongs_to_one_group(names):
    group, volume, other = names
    with tempfile.TemporaryDirectory() as block, pytest.MonkeyPatch.context() as patch:
        patch.setattr(lvm, "BLOCK", Path(block))
        add_volume(Path(block, "dm-0"), group, volume)
        for asked in (group, other, f"{group}-", f"{group}-{volume}", group.partition("-")[0]):
            assert bool(lvm.remains(asked)) == (asked == group)


def test_a_group_below_the_root_file_system_is_neither_accepted_nor_stopped(tmp_path, monkeypatch):
    monkeypatch.setattr(lvm, "BLOCK", tmp_path)
    monkeypatch.delattr(programs, "run")
    source = next(row[0] for row in map(str.split, Path("/proc/mounts").read_text().splitlines()) if row[1] == "/")
    add_volume(tmp_path / "dm-999", "host-vg", "encrypted")
    (tmp_path / "dm-999/holders" / Path(source).resolve().name).mkdir(parents=True)
    for action in (lvm.review, lvm.stop):
        with pytest.raises(definitions.Unsafe, match="holds this host's /"):
            action("host-vg")


@pytest.mark.parametrize(
    ("row", "complaint"),
    [("1,,0,0,1", "--setautoactivation n"), ("0,hake,0,0,1", "--systemid"), ("0,,0,1,1", "lacks 1"), ("0,,0,0,1", "")],
)
def test_a_group_is_activated_only_after_its_review(tmp_path, monkeypatch, row, complaint):
    def run(words, _):
        if "--activate=y" in words:
            add_volume(tmp_path / "dm-999", "san", "a")
        return programs.Outcome(0, f"  {row}\n", "")

    monkeypatch.setenv("TOTEMD_SERVICE", "a")
    monkeypatch.setattr(lvm, "BLOCK", tmp_path)
    monkeypatch.setattr(lvm, "STOP_PAUSES_S", [0])
    monkeypatch.setattr(programs, "run", run)
    if not complaint:
        lvm.start("san")
    with pytest.raises(OperatorError, match=complaint or "still active"):
        (lvm.start if complaint else lvm.stop)("san")
    assert bool(lvm.remains("san")) != bool(complaint)
