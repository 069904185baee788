"""DRBD's commands and watch with a real store, real threads, and drbdadm's parser."""

import json
import re
from contextlib import closing

import pytest
import trio
from anyio.from_thread import start_blocking_portal
from test_ha_drbd import CUT_OFF, DRBDADM, FROZEN, IN_SYNC, ME, UNSAFE, install_tools, peer_records
from watching import Watching, watched

from service_site import FakeHost
from totemd.cli import ctl
from totemd.client.errors import Refused
from totemd.errors import OperatorError
from totemd.ha.core.model.observation import CLEAR
from totemd.ha.definitions import Unsafe
from totemd.ha.runner.watches.drbd_watch import DrbdWatch
from totemd.ha.storage.drbd import commands, core, resource, settings, watch
from totemd.ha.storage.drbd.ledger import DIRECTORY, Ledger
from totemd_lab.loopback import LoopbackCluster

pytestmark = pytest.mark.realtime


@pytest.fixture
def tools(tmp_path, monkeypatch):
    return install_tools(tmp_path, monkeypatch)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with LoopbackCluster(tmp_path_factory.mktemp("drbd")) as lab:
        (member,) = lab.form("hake")
        lab.start_stores()
        yield member


@pytest.fixture
def ledger(node, tools, monkeypatch):
    monkeypatch.setenv("TOTEMD_SOCKET", str(node.socket))
    monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(node.store.socket))
    with closing(Ledger(tools.name)) as opened:
        yield opened


@pytest.fixture
def poll(ledger, tools):
    made = watch.ResourceWatch(tools.name, print)
    with closing(made.ledger):
        yield made.poll


@pytest.mark.skipif(not DRBDADM, reason="needs drbd-utils")
@pytest.mark.parametrize(
    "common",
    [
        *(f"{section} {{ {option}; }}" for section, option in UNSAFE),
        "protocol A;",
        "net { allow-two-primaries; }",
        "disk { no-disk-flushes; }",
        'handlers { fence-peer "totemd-services drbd fence-peer >/dev/null 2>&1; exit 4"; }',
        'handlers { fence-peer "/nowhere/totemd-services drbd fence-peer"; }',
    ],
)
def test_the_printed_lines_correct_the_file(tools, tmp_path, common):
    def write(lines):
        hosts = f"on {ME} {{ address 127.0.0.1:7788; }} on peer {{ address 127.0.0.2:7788; }}"
        body = f"device /dev/drbd3; disk /dev/null; meta-disk internal; {lines} {hosts}"
        tools.file.write_text(f"global {{ usage-count no; }} common {{ {common} }} resource {tools.name} {{ {body} }}")

    tools.file = tmp_path / "drbd.conf"
    write("")
    with pytest.raises(Unsafe, match=re.search(r"(?:\w+ \{ )?(?:no-)?([\w-]+)", common)[1]) as refusal:
        settings.review(tools.name)
    write(str(refusal.value).split("`")[1])
    settings.review(tools.name)


def test_a_late_unfence_loses_and_the_runner_makes_up_for_it(tools, ledger, poll):
    def break_link():
        seen = resource.Resource(tools.name).look()
        tools.become(FROZEN)
        assert commands.main("fence-peer", tools.name) == 4
        return seen

    commands.main("unfence-peer", tools.name)
    break_link()
    tools.become(IN_SYNC)
    with pytest.raises(Refused, match="version"):
        ledger.change(core.refresh, break_link)
    assert ledger.read()[0].alone
    tools.become(IN_SYNC)
    assert poll(0) == CLEAR
    assert not ledger.read()[0].alone


def test_the_handler_does_not_consent_without_the_store(tools, tmp_path, monkeypatch):
    monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(tmp_path / "none"))
    monkeypatch.setattr(commands, "FROZEN_S", 0)
    tools.become(FROZEN)
    with pytest.raises(OperatorError, match="totemd-files"):
        commands.main("fence-peer", tools.name)


def test_a_service_learns_its_problem_before_it_reports(tools, ledger):
    async def examine():
        service = DrbdWatch(frozenset, print, print)
        service.follow(["a.mount", f"ha-drbd@{tools.name}.service"])
        async with trio.open_nursery() as tasks:
            watching = Watching(tasks, service, watched())
            await service.wait_for_result()
            tasks.cancel_scope.cancel()
        await service.close()
        return watching

    tools.become("SyncTarget Secondary/Primary Inconsistent/UpToDate r")
    watching = trio.run(examine)
    assert "Inconsistent" in watching.seen.bar.text
    assert "resynchronizing" in watching.seen.warnings[0].text
    assert not watching.failure

    tools.become("Connected Primary/Secondary Diskless/UpToDate r")
    assert "lost its disk" in trio.run(examine).failure


def test_accepting_the_loss_needs_yes(node, tools, ledger, capsys):
    def totemctl(*words):
        capsys.readouterr()
        return ctl.main(list(words)), "".join(capsys.readouterr())

    with start_blocking_portal() as portal:
        host = FakeHost(portal, node, node.store)
        host.boot()
        unit = f"--unit=ha-drbd@{tools.name}.service"
        added = totemctl("service", "add", "data", unit, "--no-wait")
        host.halt()
    assert added[0] == 0, added
    peer_records(ledger, alone=True)
    assert "use `totemctl service`" in totemctl("files", "rm", f"{DIRECTORY}/{tools.name}")[1]
    accept = "service", "accept-data-loss", "data"
    tools.become(CUT_OFF.replace("UpToDate", "Inconsistent"))
    assert "no usable copy" in totemctl(*accept, "--yes")[1]
    tools.become(CUT_OFF.replace("UpToDate", "Outdated"))
    status, text = totemctl(*accept)
    assert status == 1
    assert "written on peer since about 2001-09-0" in text
    assert not tools.changes
    assert ledger.read()[0].host == "peer"
    status, text = totemctl(*accept, "--yes", "--json")
    assert status == 0
    assert json.loads(text)["losses"] == [{"resource": tools.name, "host": "peer", "since": 1e9}]
    assert tools.changes == ["primary 3 --force", "primary 12 --force", "secondary 3", "secondary 12"]
    assert ledger.read()[0].host == ME
