"""DRBD's commands and watch, with a scripted kernel, store and clock. The simulator tries the rules' orderings."""

import os
import re
import shutil
import subprocess
from contextlib import closing
from types import SimpleNamespace

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st
from watching import Watching, scope_of, watched

from totemd.client.errors import Refused
from totemd.diagnosis.health import service_checks
from totemd.errors import OperatorError
from totemd.ha import programs
from totemd.ha.core.model.observation import CLEAR
from totemd.ha.definitions import Unsafe
from totemd.ha.runner.sources import source
from totemd.ha.runner.watches.drbd_watch import DrbdWatch
from totemd.ha.status import shown_conditions
from totemd.ha.storage.drbd import commands, core, dropping, resource, settings, watch
from totemd.ha.storage.drbd.ledger import DIRECTORY, Ledger
from totemd.wire import epochs

ME = os.uname().nodename
DRBDADM = shutil.which("drbdadm-84", path=f"/lib/drbd:{os.environ['PATH']}")
DISK = "fencing resource-and-stonith;\n on-io-error call-local-io-error;"
FENCING = f"options {{ on-no-data-accessible suspend-io; }} disk {{ {DISK} }}"
HANDLERS = "".join(
    f' {name} "totemd-services drbd {name}";' for name in ("fence-peer", "unfence-peer", "local-io-error")
)
IN_SYNC = "Connected Primary/Secondary UpToDate/UpToDate r"
FROZEN = "WFConnection Primary/Unknown UpToDate/DUnknown s"
STANDBY = "Connected Secondary/Primary UpToDate/UpToDate r"
CUT_OFF = "WFConnection Secondary/Unknown UpToDate/DUnknown r"
APART = "StandAlone Primary/Unknown UpToDate/Outdated r"
CLOSING = "Disconnecting Primary/Unknown Failed/DUnknown s"
GENERATIONS = (core.Generation("A0", "", "B0", "4"),) * 2


class Tools:
    """Stands in for the kernel, its clock and its tools. The resource has the minors 3 and 12, and another has 0."""

    def __init__(self, name):
        self.name = name
        self.changes = []
        self.dmesg = ""
        self.unit = "ExecMainStatus=0\nActiveState=active\n"
        self.file = None
        self.errors = "a scripted failure"
        self.net = "on-no-data-accessible\tsuspend-io;"
        self.disk = DISK
        self.now = 1000.0
        self.logged = []
        self.calls = []
        self.outputs = {}
        """Replaces the output of a subcommand. With None, it fails."""
        self.become(IN_SYNC)

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        assert seconds > 0
        assert self.now < 2000, "a command never gives up"
        self.now += seconds

    def become(self, state, received=40, marked=0):
        self.state = state
        line = "{:2}: cs:{} ro:{} ds:{} C {}-----\n    ns:0 nr:{} wo:f oos:{}\n"
        states = {0: FROZEN, 3: state, 12: state}
        lines = (line.format(minor, *states[minor].split(), received, marked) for minor in states)
        resource.PROC.write_text("version: 8.4.11 (api:1/proto:86-101)\nsrcversion: 0\n" + "\n".join(lines))

    def run(self, words, timeout_s):
        subcommand = words[1]
        self.calls.append(subcommand)
        output = self.outputs[subcommand] if subcommand in self.outputs else self._output(words)
        if output is None:
            return programs.Outcome(1, "", self.errors)
        return programs.Outcome(0, output, "")

    def _output(self, words):
        match words:
            case "drbdsetup", "show", "all":
                volume = "volume {} {{\n device\t\t\tminor {};\n meta-disk\tinternal;\n disk {{\n {}\n }}\n}}\n"
                volumes = volume.format(0, 3, DISK) + volume.format(1, 12, self.disk)
                other = f"resource {self.name}x {{\n{volume.format(0, 0, '')}}}\n"
                return f"{other}resource {self.name} {{\n net {{\n {self.net}\n }}\n _this_host {{\n{volumes}}}\n}}\n"
            case "drbdsetup", "get-gi", _:
                current = 0xA1 if " Primary" in self.state else 0xA0
                return "".join(f"{uuid:016X}:" for uuid in (current, 0, 0xB1, 4)) + "1:1\n"
            case "setsid", "--fork", "drbdadm", "disconnect", "--force", self.name:
                self.become(CLOSING)
                return ""
            case "drbdadm", "dump-xml", "all", *_ if self.file:
                done = subprocess.run([DRBDADM, "-c", self.file, *words[1:]], capture_output=True, text=True)
                self.errors = done.stderr
                return None if done.returncode else done.stdout
            case "drbdadm", "dump-xml", "all", *_:
                pairs = re.findall(r'([\w-]+) "?(\w[\w -]+)"?;', FENCING + HANDLERS)
                options = "".join(f'<option name="{key}" value="{value}"/>' for key, value in pairs)
                host = f'<host name="{ME}"><volume/></host>'
                return f'<config><resource name="{self.name}">{host}<section>{options}</section></resource></config>'
            case "systemctl", "show", *_:
                return self.unit
            case "dmesg", *_:
                return self.dmesg
            case "drbdsetup", role, *_:
                self.become(re.sub(r" \w+/", f" {role.capitalize()}/", self.state, count=1))
        self.changes.append(" ".join(words[1:]).removesuffix(f" {self.name}"))
        return ""


def install_tools(tmp_path, monkeypatch):
    monkeypatch.setattr(resource, "PROC", tmp_path / "proc")
    monkeypatch.setattr(resource, "RUN", tmp_path / "run")
    monkeypatch.setattr(settings, "HANDLER_PATH", str(tmp_path))
    monkeypatch.setenv("TOTEMD_SERVICE", "data")
    (tmp_path / "totemd-services").touch(0o755)
    made = Tools(f"r-{os.urandom(4).hex()}")
    monkeypatch.setattr(programs, "run", made.run)
    monkeypatch.setattr(commands, "time", made)
    monkeypatch.setattr(commands, "_log", made.logged.append)
    return made


class Store:
    """Stands in for the shared files. Each call of `faults` can spoil one step of a request."""

    def __init__(self):
        self.version = epochs.next_epoch(0, narrow=True)
        self.entries = {}
        self.lagging = None
        """What a read returns unless it is consistent."""
        self.modes = {"/": 0o755}
        self.faults = lambda step: None

    def get(self, path, consistent):
        self.faults("read")
        entries = self.entries if consistent or self.lagging is None else self.lagging
        if path not in entries:
            raise Refused("not_found", path)
        return entries[path]

    def make_directory(self, path, may_exist, mode):
        assert os.path.dirname(path) in self.modes
        assert may_exist or path not in self.modes
        self.modes[path] = mode

    def put(self, path, data, if_version, mode):
        self.faults("write")
        assert self.modes[DIRECTORY] == 0o755
        assert mode == 0o644
        version = self.entries[path].version if path in self.entries else 0
        if if_version != version:
            raise Refused("conflict", "another version")
        self.version += 1
        self.entries[path] = SimpleNamespace(version=self.version, data=data)
        self.faults("reply")

    def status(self):
        return {"version": self.version}

    def close(self):
        pass


@pytest.fixture
def store(monkeypatch):
    made = Store()
    monkeypatch.setattr("totemd.ha.storage.drbd.ledger.Files", lambda *_: made)
    return made


@pytest.fixture
def tools(tmp_path, monkeypatch, store):
    return install_tools(tmp_path, monkeypatch)


@pytest.fixture
def ledger(tools):
    return Ledger(tools.name)


@pytest.fixture
def poll(ledger, tools):
    made = watch.ResourceWatch(tools.name, print)
    with closing(made.ledger):
        yield made.poll


def peer_records(ledger, *, alone):
    ledger.change(lambda *_: core.Record("peer", alone, GENERATIONS, 1e9), lambda: None)


UNSAFE = [
    ("net", "protocol A"),
    ("net", "protocol B"),
    ("net", "ping-int 21"),
    ("net", "ping-timeout 51"),
    ("net", "allow-two-primaries yes"),
    ("net", "after-sb-0pri discard-younger-primary"),
    ("net", "after-sb-1pri discard-secondary"),
    ("net", "after-sb-2pri violently-as0p"),
    ("net", "rr-conflict violently"),
    ("net", "on-congestion pull-ahead"),
    ("disk", "fencing resource-only"),
    ("disk", "on-io-error pass_on"),
    ("disk", "on-io-error detach"),
    ("disk", "disk-flushes no"),
    ("disk", "md-flushes no"),
]


@pytest.mark.parametrize(("section", "option"), UNSAFE)
def test_unsafe_running_settings_are_refused(tools, section, option):
    settings.review(tools.name)
    setattr(tools, section, f"{getattr(tools, section)}\n{option};")
    with pytest.raises(Unsafe, match=f"runs without `{section} {{ {option.split()[0]} "):
        commands.main("start", tools.name)
    assert not tools.changes


def test_a_host_without_the_resource_or_with_version_9_cannot_run_it(tools):
    with pytest.raises(OperatorError, match="other is not up"):
        settings.review("other")
    resource.PROC.write_text("version: 9.2.4 (api:2/proto:86-122)\n")
    with pytest.raises(OperatorError, match=r"has DRBD 9\.2"):
        settings.review(tools.name)


def test_a_standby_is_promoted_only_while_it_is_current(tools, ledger, poll):
    tools.become(STANDBY)
    assert "yet to be confirmed" in poll(0).bar.text
    peer_records(ledger, alone=False)
    assert poll(1) == CLEAR
    tools.become(CUT_OFF)
    with pytest.raises(OperatorError, match="only the cluster may promote"):
        commands.main("fence-peer", tools.name)
    peer_records(ledger, alone=True)
    seen = poll(2)
    assert "only the disk of peer is current" in seen.bar.text
    assert "no connection" in seen.warnings[-1].text
    with pytest.raises(OperatorError, match="only the disk of peer"):
        commands.main("start", tools.name)
    assert not tools.changes

    peer_records(ledger, alone=False)
    commands.main("start", tools.name)
    assert ledger.read()[0].alone
    assert resource.remains(tools.name)
    commands.main("stop", tools.name)
    assert tools.changes == ["primary 3", "primary 12", "secondary 3", "secondary 12"]
    assert not resource.remains(tools.name)


def test_a_disk_that_was_outdated_does_not_become_current_beside_a_diskless_peer(tools, ledger, poll):
    peer_records(ledger, alone=False)
    states = STANDBY, CUT_OFF.replace("UpToDate", "Outdated"), "Connected Secondary/Secondary UpToDate/Diskless r"
    for state in (*states, CUT_OFF):
        tools.become(state)
        assert bool(poll(0).bar) == (state != STANDBY)


@pytest.mark.parametrize("lasted_s", [30, 30.5])
def test_a_connection_without_data_counts_only_once_it_has_lasted(tools, ledger, poll, lasted_s):
    peer_records(ledger, alone=False)
    for now, state in [(1, STANDBY), (9, CUT_OFF), (10, STANDBY), (11, STANDBY), (39.5, STANDBY)]:
        tools.become(state, received=0)
        assert poll(now).bar
    assert not poll(10 + lasted_s).bar


def test_a_dropped_standby_may_return_after_its_pause(tools, poll):
    poll(0)
    dropping.drop_peer(tools.name, until=60)
    tools.become("StandAlone Primary/Unknown UpToDate/Outdated r")
    for now in (1, 30, 31):
        assert "its peer's disk had stalled" in poll(now).warnings[-1].text
    assert tools.changes == ["disconnect --force"]
    poll(60)
    assert tools.changes == ["disconnect --force", "connect"]


def test_a_frozen_primary_with_a_stalled_disk_does_not_bar_the_standby(tools, ledger, poll):
    poll(0)
    tools.become(FROZEN)
    for now in (1, 30):
        poll(now, is_stalled=True)
    assert not ledger.read()[0].alone
    assert not tools.changes
    tools.become("WFConnection Primary/Unknown UpToDate/Outdated r")
    poll(31, is_stalled=True)
    assert ledger.read()[0].alone


def test_a_start_is_undone_if_the_disk_has_become_the_target_of_a_resync(tools, ledger, monkeypatch):
    syncing = "SyncTarget Primary/Secondary Inconsistent/UpToDate r"
    monkeypatch.setattr(resource.Resource, "promote", lambda _: tools.become(syncing))
    tools.become(IN_SYNC.replace("Primary", "Secondary"))
    with pytest.raises(OperatorError, match="the disk is Inconsistent"):
        commands.main("start", tools.name)
    assert "no longer UpToDate" in tools.logged[0]
    assert not resource.remains(tools.name)


@given(st.integers(1, 2**52), st.integers(0, 3 * 10**18))
def test_every_recovery_is_noticed(version, time_ns):
    assert epochs.may_span_recovery(version, epochs.beyond_lost(version, time_ns))


def test_the_record_is_renewed_in_each_epoch_and_void_after_a_recovery(tools, ledger, poll, store):
    poll(0)
    stored, version = ledger.read()
    poll(0.5)
    assert store.version == version
    store.version = epochs.next_epoch(version, narrow=True)
    poll(1)
    assert ledger.read()[0] == stored
    assert ledger.read()[1] > version
    tools.become(CUT_OFF)
    assert not poll(2).bar
    store.version = epochs.beyond_lost(store.version, 0)
    assert "may be outdated" in poll(3).bar.text


def kinds(findings):
    return {warning.kind for warning in findings.warnings}


def verify(tools, state=IN_SYNC):
    tools.dmesg += "block drbd3: Online verify found 1 4k block out of sync!\n"
    tools.become(state, marked=4)


def resync(tools):
    tools.dmesg += "block drbd3: Began resync as SyncSource\n"
    tools.outputs["get-gi"] = "".join(f"{uuid:016X}:" for uuid in (0xD1, 0, 0xE0, 0xA0))
    tools.become(IN_SYNC)


def test_marks_that_may_be_missed_writes_leave_only_the_owners_disk_to_keep(tools, ledger, poll):
    verify(tools)
    resync(tools)
    tools.become(IN_SYNC, marked=8)
    assert kinds(poll(0)) == kinds(poll(14)) == {"replication"}
    assert ledger.read()[0].alone
    assert f"only the disk of {ME}" in poll(15).warnings[0].text
    poll(100)
    assert not tools.changes


def test_differences_stay_through_a_move_until_the_owner_is_told_to_keep_its_disk(tools, ledger, poll):
    """[DRBD-10]"""
    peer_records(ledger, alone=False)
    tools.become(STANDBY)
    poll(0)
    verify(tools, STANDBY)
    for now in (0, 30, 60):
        assert kinds(poll(now)) == {"differences"}
        assert not poll(now).bar
    for state, refusal in [
        (STANDBY, "does not run here"),
        (IN_SYNC.replace("Connected", "VerifyS"), "has not ended"),
        (IN_SYNC.replace("UpToDate/", "Diskless/"), "is Diskless"),
    ]:
        verify(tools, state)
        with pytest.raises(OperatorError, match=refusal):
            commands.main("keep", tools.name)
    verify(tools)
    assert kinds(poll(90)) == kinds(poll(120)) == {"differences"}
    assert not ledger.read()[0].alone
    assert not tools.changes
    commands.main("keep", tools.name)
    tools.become(APART, marked=4)
    assert kinds(poll(121)) == {"replication"}
    resync(tools)
    assert poll(122) == CLEAR
    commands.main("keep", tools.name)
    assert tools.changes == ["disconnect", "connect"]


@pytest.mark.parametrize("handler_s", [25, 400])
def test_keep_waits_for_the_new_uuid_if_its_disconnect_freezes_drbd(tools, poll, monkeypatch, handler_s):
    verify(tools)
    poll(0)
    thaws_at = tools.now + handler_s
    connected_from = []

    def drbdadm(_program, subcommand, _name):
        if subcommand == "connect":
            connected_from.append(tools.state)
        else:
            tools.become(FROZEN, marked=4)

    def sleep(seconds):
        Tools.sleep(tools, seconds)
        if tools.now >= thaws_at:
            tools.become(APART, marked=4)

    monkeypatch.setattr(commands, "run", drbdadm)
    monkeypatch.setattr(commands.time, "sleep", sleep)
    if handler_s < commands.THAW_S:
        commands.main("keep", tools.name)
        assert connected_from == [APART]
    else:
        with pytest.raises(OperatorError, match="frozen"):
            commands.main("keep", tools.name)
        assert connected_from == [FROZEN]
        assert "differences" in kinds(poll(1))


@pytest.mark.parametrize("has_store", [True, False])
def test_nothing_reconnects_over_differences_even_after_a_reboot(tools, store, poll, has_store):
    verify(tools, APART)
    poll(0)
    shutil.rmtree(resource.RUN)
    tools.dmesg = f"drbd {tools.name}: conn( BrokenPipe -> Disconnecting )"
    if not has_store:
        store.faults = refuse
    rebooted = watch.ResourceWatch(tools.name, print)
    for now in (0, 30, 60):
        assert ("differences" in kinds(rebooted.poll(now))) == has_store
    assert not tools.changes


def test_a_resync_that_nobody_chose_is_reported_until_it_is_accepted(tools, store, poll):
    first = watch.ResourceWatch(tools.name, print)
    store.faults = refuse
    for step in (verify, resync):
        step(tools)
        first.poll(0)
    store.faults = lambda step: None
    first.poll(1)
    assert ["overwritten" in text for text in first.differences.news] == [False, True]
    assert kinds(poll(2)) == {"overwritten"}
    commands.main("keep", tools.name)
    assert poll(3) == CLEAR
    assert not tools.changes
    verify(tools)
    assert kinds(poll(4)) == {"differences"}


def test_a_primary_whose_fencing_is_turned_off_records_that_it_is_alone(tools, ledger, poll):
    poll(0)
    tools.disk = ""
    assert "runs without" in poll(watch.EXAMINE_S).bar.text
    assert ledger.read()[0].alone
    commands.main("stop", tools.name)
    poll(watch.EXAMINE_S)
    assert not ledger.read()[0].alone


@pytest.mark.parametrize(
    ("state", "before", "is_replaced", "changes"),
    [
        (CUT_OFF.replace("WFConnection", "StandAlone"), "WFReportParams", True, ["connect"]),
        (CUT_OFF.replace("WFConnection", "StandAlone"), "Connected", True, []),
        ("StandAlone Primary/Unknown Diskless/DUnknown r", "WFReportParams", False, []),
        (FROZEN, "", False, ["disconnect --force", "connect"]),
        (FROZEN, "", True, []),
        (FROZEN.replace("WFConnection", "StandAlone"), "Connected", False, ["connect"]),
        (FROZEN.replace("DUnknown", "Outdated"), "", False, []),
        (CUT_OFF, "", False, []),
        (CUT_OFF.replace("WFConnection", "StandAlone"), "", True, []),
    ],
)
def test_repairs(tools, ledger, poll, state, before, is_replaced, changes):
    peer_records(ledger, alone=is_replaced)
    tools.dmesg = f"[ 9.1] drbd {tools.name}: peer( Primary -> Unknown ) conn( {before} -> Disconnecting ) \n"
    tools.become(state)
    for now, repairs in [(100, 0), (119.5, 0), (120, 1), (121, 1), (140.5, 1), (145, 2)]:
        assert poll(now).warnings
        assert tools.changes == changes * repairs


@pytest.mark.parametrize("before", [IN_SYNC, FROZEN, "WFBitMapS Primary/Secondary UpToDate/Consistent r"])
def test_a_primary_whose_disk_fails_uses_only_a_peer_that_was_in_sync(tools, before):
    for state in (IN_SYNC, before, "Connected Primary/Secondary Failed/UpToDate r"):
        tools.become(state)
        settings.review(tools.name)
    assert commands.main("local-io-error", tools.name) == 0
    assert (tools.state == CLOSING) == (before != IN_SYNC)


# Faults of the store and the tools


def refuse(_step):
    raise Refused("no_quorum", "no quorum")


@pytest.mark.parametrize("second_fault", ["", "again", "the peer is promoted", "the peer returns"])
@pytest.mark.parametrize("step", ["read", "write", "reply"])
def test_the_handler_consents_only_after_an_acknowledged_write(tools, store, ledger, step, second_fault):
    """[DRBD-4]"""

    def fail_once(reached):
        if reached != step:
            return
        if second_fault != "again" or tools.now > 1020:
            store.faults = steps_afterwards.append
        if second_fault == "the peer is promoted":
            peer_records(ledger, alone=True)
        elif second_fault == "the peer returns":
            tools.become(IN_SYNC)
        refuse(step)

    steps_afterwards = []
    commands.main("unfence-peer", tools.name)
    store.lagging = dict(store.entries)
    store.faults = fail_once
    tools.become(FROZEN)
    if second_fault in ("", "again"):
        assert commands.main("fence-peer", tools.name) == 4
        assert steps_afterwards == ["read", "write", "reply"]
        assert tools.logged.count("waiting, because no quorum (no_quorum)") == 1
        assert ledger.read(consistent=True)[0].alone
        assert not ledger.read()[0].alone, "a plain read does not wait for the other replicas"
    else:
        with pytest.raises(OperatorError, match=r"only the disk of peer|no quorum"):
            commands.main("fence-peer", tools.name)
        assert tools.now <= 1000.5


@pytest.mark.parametrize(
    ("action", "state", "limit_s"),
    [
        ("start", CUT_OFF, 45),
        ("stop", IN_SYNC, 10),
        ("fence-peer", FROZEN, 500),
        ("fence-peer", CUT_OFF, 10),
        ("unfence-peer", IN_SYNC, 10),
        ("local-io-error", "Connected Primary/Secondary Failed/UpToDate r", 503.5),
    ],
)
def test_a_command_that_cannot_succeed_fails_at_its_limit(tools, store, monkeypatch, action, state, limit_s):
    monkeypatch.delenv("JOURNAL_STREAM", raising=False)
    tools.become(state)
    settings.review(tools.name)
    store.faults = refuse
    tools.outputs = {"secondary": None, "--fork": ""}
    with pytest.raises(OperatorError, match=r"no quorum|a scripted failure|has not disconnected"):
        commands.main(action, tools.name)
    assert tools.now == 1000 + limit_s
    assert tools.logged[-1].startswith(f"{action} of {tools.name} failed")
    assert not tools.changes


def test_a_promotion_of_the_peer_between_the_read_and_the_write_wins(tools, store, ledger):
    def promote_peer(step):
        if step == "write":
            store.faults = lambda step: None
            peer_records(ledger, alone=True)

    tools.become(IN_SYNC.replace("Primary", "Secondary"))
    store.faults = promote_peer
    with pytest.raises(OperatorError, match="only the disk of peer"):
        commands.main("start", tools.name)
    assert not tools.changes


@pytest.mark.parametrize("code", ["no_quorum", "timeout"])
def test_the_watch_keeps_the_last_record_while_the_store_fails(tools, store, ledger, poll, code):
    def fail(_step):
        raise Refused(code, "why")

    peer_records(ledger, alone=True)
    poll(0)
    store.faults = fail
    assert "only the disk of peer" in poll(1).bar.text


def test_a_record_counts_as_missing_if_it_is_invalid_but_outlasts_a_recovery_if_its_host_was_ahead(store, ledger):
    """[DRBD-8]"""
    ahead = core.Record("peer", True, (GENERATIONS[0], core.Generation("D0", "A0")))
    assert Ledger("other").change(lambda *_: ahead, lambda: None) == ahead
    ledger.change(lambda *_: ahead, lambda: None)
    version = store.version
    store.version = epochs.beyond_lost(version, 0)
    assert ledger.change(lambda *_: None, lambda: None) == ahead
    for entry in store.entries.values():
        entry.data = b"{"
    assert ledger.read() == (None, version)


@pytest.mark.parametrize("subcommand", ["show", "dump-xml", "get-gi"])
@pytest.mark.parametrize("output", [None, "nonsense", "<config/>"])
def test_a_host_whose_tools_fail_is_not_ready_and_repairs_nothing(tools, poll, subcommand, output):
    poll(0)
    tools.become("StandAlone Primary/Unknown UpToDate/Outdated r")
    tools.outputs[subcommand] = output
    assert poll(1).bar
    assert poll(100).bar
    assert not tools.changes


def test_an_unreadable_file_neither_gives_up_the_peers_disk_nor_hides_unsafe_settings(tools, ledger, poll):
    tools.outputs["dump-xml"] = None
    assert "a scripted failure" in poll(0).bar.text
    assert not ledger.read()[0].alone
    tools.net += "\nallow-two-primaries;"
    assert "set `net { allow-two-primaries no; }`" in poll(1).bar.text
    assert ledger.read()[0].alone


def test_a_stop_needs_only_the_minor_numbers_and_demotes_only_a_primary(tools):
    assert not resource.remains(tools.name)
    assert resource.observe(tools.name, False, None).is_present
    tools.outputs["show"] = None
    for _ in range(2):
        assert commands.main("stop", tools.name) == 0
    assert tools.changes == ["secondary 3", "secondary 12"]
    assert resource.observe(tools.name, False, None).is_absent


def test_a_primary_device_that_cannot_be_attributed_is_not_absent(tools):
    tools.outputs["show"] = None
    assert resource.observe(tools.name, False, None).activity == "unknown"


@pytest.mark.parametrize("state", [FROZEN, CUT_OFF])
def test_accepting_the_loss_leaves_the_role_as_it_was(tools, ledger, state):
    """[DRBD-7]"""
    peer_records(ledger, alone=True)
    tools.become(state)
    settings.review(tools.name)
    commands.accept_loss(resource.Resource(tools.name), ledger)
    assert ledger.read()[0].host == ME
    assert tools.state == state
    assert ("primary 3 --force" in tools.changes) == (state == CUT_OFF)


# Looks and settings


@pytest.mark.parametrize("changes", [4, 5])
def test_a_look_is_repeated_while_the_state_changes_under_it(tools, monkeypatch, changes):
    def run(words, timeout_s):
        if words == ("drbdsetup", "get-gi", "3") and states:
            tools.become(states.pop(0))
        return tools.run(words, timeout_s)

    states = [FROZEN, CUT_OFF, FROZEN, STANDBY, CUT_OFF][:changes]
    monkeypatch.setattr(programs, "run", run)
    disk = resource.Resource(tools.name)
    disk.show()
    if changes == 5:
        with pytest.raises(OperatorError, match="keeps changing"):
            disk.look()
    else:
        look = disk.look()
        assert look.peer_is_primary
        assert tuple(volume.generation for volume in look.volumes) == GENERATIONS


@pytest.mark.parametrize("state", [CUT_OFF, "Connected Primary/Secondary Diskless/UpToDate r"])
def test_a_resource_that_was_down_is_neither_unbroken_nor_mirrored(tools, poll, state):
    poll(0)
    resource.PROC.unlink()
    assert "is not up" in poll(1).bar.text
    tools.become(state)
    assert poll(2).bar
    assert tools.changes == ([] if state == CUT_OFF else ["disconnect --force"])


def test_other_users_can_neither_forge_the_flags_nor_hold_the_lock(tools):
    disk = resource.Resource(tools.name)
    with disk.changing_role():
        assert resource.RUN.stat().st_mode & 0o777 == 0o700
    shutil.rmtree(resource.RUN)
    disk.show()
    assert resource.RUN.stat().st_mode & 0o777 == 0o700


def test_only_the_last_disconnect_counts_even_after_the_kernels_log_has_lost_it(tools):
    tools.become(APART)
    settings.review(tools.name)
    log = ""
    for error, before, has_given_up in [
        ("", "Connected", False),
        ("bind before listen", "WFConnection", True),
        ("connect", "WFConnection", False),
        ("", "ProtocolError", True),
        ("bind before connect", "WFConnection", True),
    ]:
        log += f"drbd {tools.name}: {error} failed, err = -99\ndrbd {tools.name}: conn( {before} -> Disconnecting )\n"
        for tools.dmesg in (log, ""):
            assert resource.Resource(tools.name).causes().has_given_up == has_given_up
    for state in (IN_SYNC, APART):
        tools.become(state)
        assert not resource.Resource(tools.name).causes().has_given_up


def test_a_disk_that_fails_during_the_claim_is_not_promoted(tools, store):
    def fail_disk(step):
        if step == "reply":
            tools.become("Connected Secondary/Secondary Diskless/UpToDate r")

    tools.become("Connected Secondary/Secondary UpToDate/UpToDate r")
    store.faults = fail_disk
    with pytest.raises(OperatorError, match="the disk is Diskless"):
        commands.main("start", tools.name)
    assert tools.changes == []


@pytest.mark.parametrize(("minor", "is_kept_apart"), [(12, True), (0, False)])
def test_the_only_current_disk_stays_apart_from_a_peer_that_drbd_prefers(tools, poll, minor, is_kept_apart):
    tools.become(APART)
    tools.dmesg = (
        f"block drbd{minor}: uuid_compare()=-1 by rule 50\n"
        f"block drbd{minor}: I shall become SyncTarget, but I am primary!\n"
        f"drbd {tools.name}: conn( WFReportParams -> Disconnecting )\n"
    )
    poll(0)
    tools.dmesg = ""
    tools.become(APART.replace("Primary", "Secondary"))
    findings = poll(watch.REPAIR_S)
    assert tools.changes == ([] if is_kept_apart else ["connect"])
    assert ("drbdadm invalidate" in findings.warnings[0].text) == is_kept_apart
    assert (findings.warnings[0].kind in service_checks._HARMS) == is_kept_apart


@pytest.mark.parametrize(("ending", "waits_s"), [("", 60), (" exit code 1 (0x100)", 20)])
def test_a_slow_handler_gets_more_time_than_one_that_has_failed(tools, ledger, poll, ending, waits_s):
    peer_records(ledger, alone=False)
    call = f"drbd {tools.name}: helper command: /sbin/drbdadm fence-peer {tools.name}"
    tools.dmesg = f"{call} exit code 4 (0x400)\n{call}{ending}\n"
    for began in (0, 100):
        tools.become(FROZEN)
        tools.changes.clear()
        for seconds in (0, 19, 20, 21, 59, 60, 80):
            poll(began + seconds)
            if seconds < waits_s:
                assert not tools.changes
        assert tools.changes.count("connect") == (3 if ending else 1)
        tools.become(IN_SYNC)
        poll(began + 90)


def test_a_repair_is_finished_when_the_address_returns(tools, ledger, poll):
    peer_records(ledger, alone=False)
    tools.become(FROZEN)
    tools.outputs["connect"] = None
    poll(0)
    poll(20)
    tools.become(APART)
    tools.outputs.clear()
    for now in range(30, 100, 10):
        poll(now)
    assert tools.changes == ["disconnect --force", "connect"]


@pytest.mark.parametrize(("state", "status"), [("failed", 10), ("failed", 0), ("inactive", 10), ("active", 0)])
def test_a_resource_is_brought_up_only_after_a_boot_without_its_address(tools, poll, state, status):
    """[DRBD-11]"""
    tools.unit = f"ExecMainStatus={status}\nActiveState={state}\n"
    resource.PROC.unlink()
    assert "is not up" in poll(0).bar.text
    assert not tools.changes
    poll(20)
    tools.become(APART.replace("Primary", "Secondary"))
    poll(21)
    poll(41)
    steps = ["new-resource", rf"reset-failed drbd@r\x2d{tools.name[2:]}.service", "new-minor", "attach", "connect"]
    was_rejected = state == "failed" and status == 10
    assert tools.changes == (steps if was_rejected else [])


@pytest.mark.parametrize("reboots", [False, True])
def test_a_write_that_the_standby_rejects_just_before_a_demotion_is_not_taken_for_a_verify(
    tools, ledger, poll, reboots
):
    poll(0)
    tools.become(IN_SYNC, marked=4)
    poll(1)
    commands.main("stop", tools.name)
    if reboots:
        shutil.rmtree(resource.RUN)
        tools.become("Connected Secondary/Secondary UpToDate/UpToDate r", marked=4)
    else:
        tools.become("Connected Secondary/Secondary UpToDate/Failed r", marked=4)
    assert not poll(2).bar
    assert ledger.read()[0].alone


def test_a_standby_that_returns_with_marks_is_not_promoted(tools, ledger, poll):
    peer_records(ledger, alone=False)
    for state in ("Connected Secondary/Secondary UpToDate/UpToDate r", CUT_OFF):
        tools.become(state, marked=4)
        assert "may be outdated" in poll(0).bar.text


def test_differences_reach_health_and_are_noted_once(tools):
    notes = []
    service = DrbdWatch(frozenset, print, notes.append)
    service.follow([f"ha-drbd@{tools.name}.service"])
    for step in (verify, resync):
        step(tools)
        for _ in range(2):
            conditions = trio.run(service.examine, watched())
        node = SimpleNamespace(nodeid=1, conditions=shown_conditions(conditions, ()))
        [finding] = service_checks._harms(SimpleNamespace(name="data"), node)
        assert finding.code == ("services.differences" if step is verify else "services.overwritten")
        assert notes.pop() in finding.facts["text"]
        assert not notes


def test_ko_count_0_is_reported_but_stops_nothing(tools, poll):
    tools.net += "\nko-count \t0;"
    [warning] = poll(0).conditions
    assert warning.is_warning
    assert "ko-count 0" in warning.text
    assert commands.main("start", tools.name) == 0


@pytest.mark.skipif(not DRBDADM, reason="needs drbd-utils")
def test_a_typo_in_another_resource_is_reported_but_a_lost_address_is_no_obstacle(tools, poll, tmp_path):
    hosts = f"on {ME} {{ address 203.0.113.1:7788; }} on peer {{ address 203.0.113.2:7788; }}"
    body = f"device /dev/drbd3; disk /dev/null; meta-disk internal; {FENCING} handlers {{ {HANDLERS} }} {hosts}"
    tools.file = tmp_path / "drbd.conf"
    tools.file.write_text(f'global {{ usage-count no; }} resource {tools.name} {{ {body} }} include "*.res";')
    assert poll(0) == CLEAR
    (tmp_path / "other.res").write_text("resource other {\n devce x; }")
    assert "other.res:2: Parse error" in poll(watch.EXAMINE_S).warnings[0].text


def test_a_name_cannot_be_an_option_a_path_or_all_resources():
    assert resource.Resource("a.1").name == "a.1"
    for name in ("all", "-f", "a/b", ""):
        with pytest.raises(OperatorError, match="cannot name"):
            resource.Resource(name)


@pytest.mark.parametrize(("key", "most"), [("ping-int", 20), ("ping-timeout", 50)])
def test_pings_must_find_a_dead_link_within_25_seconds(tools, key, most):
    """[DRBD-1]"""
    for value in (1, most):
        tools.net += f"\n{key} {value};"
        settings.review(tools.name)
    tools.net += f"\n{key} 0;"
    with pytest.raises(Unsafe, match=key):
        settings.review(tools.name)


def test_a_detached_disk_has_no_unsafe_options(tools, poll):
    shown = tools.run(("drbdsetup", "show", "all"), 0).output
    tools.outputs["show"] = shown.replace("meta-disk\tinternal;", "").replace(DISK, "")
    assert not poll(0).bar


@pytest.mark.parametrize(
    ("place", "option", "correction"),
    [
        ("common", 'name="protocol" value="A"', "net { protocol C; }"),
        ("common", 'name="fencing" value="dont-care"', ""),
        ("volume", 'name="fencing" value="dont-care"', "disk { fencing resource-and-stonith; }"),
        ("volume", 'name="no-disk-flushes"', "disk { disk-flushes yes; }"),
        ("volume", 'name="disk-flushes"', ""),
        ("volume", 'name="fence-peer" value="true"', '{ fence-peer "totemd-services drbd fence-peer"; }'),
        ("volume", 'name="fence-peer" value="/nowhere/totemd-services drbd fence-peer"', "handlers { fence-peer"),
        ("peer", 'name="protocol" value="A"', ""),
    ],
)
def test_this_hosts_innermost_option_in_the_file_counts(tools, poll, place, option, correction):
    section = f"<section><option {option}/></section>"
    old, new = {
        "common": ("</config>", f"<common>{section}</common></config>"),
        "volume": ("<volume/>", f"<volume>{section}</volume>"),
        "peer": ("</host>", f'</host><host name="{ME}x"><volume>{section}</volume></host>'),
    }[place]
    tools.outputs["dump-xml"] = tools.run(("drbdadm", "dump-xml", "all"), 0).output.replace(old, new)
    problem = poll(0).obstacle
    assert correction in problem
    assert bool(problem) == bool(correction)


def test_the_advice_has_the_programs_path_if_the_kernel_would_not_find_it(tools, poll, tmp_path, monkeypatch):
    monkeypatch.setattr(settings, "HANDLER_PATH", str(tmp_path / "none"))
    monkeypatch.setattr(settings, "sys", SimpleNamespace(executable=str(tmp_path / "python")))
    assert '/totemd-services drbd fence-peer";' in poll(0).bar.text


# The watch


def test_an_examination_reads_the_files_and_the_log_once_and_ignores_other_resources(tools, poll):
    tools.become(APART, marked=4)
    poll(0)
    assert tools.calls.count("dump-xml") == tools.calls.count("--facility=kern") == 1
    poll(1)
    poll(2)
    tools.calls.clear()
    resource.PROC.write_text(resource.PROC.read_text().replace("0: cs:WFConnection", "0: cs:Connected"))
    poll(3)
    assert not tools.calls


def test_the_tools_run_twice_after_a_change_and_otherwise_every_30_seconds(tools, poll):
    examined = []
    for now in range(100, 145):
        tools.become(CUT_OFF, received=int(now >= 140))
        tools.calls.clear()
        poll(now)
        if tools.calls:
            examined.append(now)
    # The first examination finds the devices, which is a change too.
    assert examined == [100, 101, 102, 132, 140, 141]


@pytest.mark.parametrize(
    ("state", "peer_is_alone", "texts"),
    [
        (STANDBY, True, []),
        (FROZEN, False, ["frozen until its peer returns", "no connection"]),
        (FROZEN, True, ["reset the host", "accept-data-loss", "no connection"]),
        ("StandAlone Primary/Unknown UpToDate/Outdated r", False, ["is StandAlone"]),
        ("Connected Primary/Secondary UpToDate/Diskless r", False, ["is not redundant"]),
        ("SyncSource Primary/Secondary UpToDate/Inconsistent r", False, ["is resynchronizing"]),
    ],
)
def test_warnings(tools, ledger, poll, state, peer_is_alone, texts):
    peer_records(ledger, alone=peer_is_alone)
    tools.become(state)
    distinct = dict.fromkeys(poll(0).warnings)
    for warning, text in zip(distinct, texts, strict=True):
        assert text in warning.text


def test_a_service_is_told_of_each_change_within_a_second_and_only_once(tools, store, monkeypatch):
    async def at_once(function, *arguments, abandon_on_cancel, limiter):
        assert abandon_on_cancel, "a tool that hangs must not hold up the runner's exit"
        await trio.lowlevel.checkpoint()
        return function(*arguments)

    def run_short(_step):
        raise MemoryError("short")

    async def expect(problem, failure=""):
        await trio.sleep(1.01)
        bar = watching.seen.bar
        assert (bar.text if bar else "", watching.failure, watching.changes) == (problem, failure, 1)
        await trio.sleep(2)
        assert watching.changes == 1
        watching.changes = 0

    def follow(units):
        service.follow(units)
        before = watching.seen
        watching.change(scope=scope_of(*units))
        # The workload itself reports what its own change has ended.
        watching.changes += watching.seen != before and not watching.seen.is_pending

    async def story():
        await service.wait_for_result()
        tools.become("Connected Secondary/Secondary Diskless/UpToDate r")
        follow([f"ha-drbd@{tools.name}.service"])
        await service.wait_for_result()
        await expect(diskless)
        tools.become("Connected Primary/Secondary Diskless/UpToDate r")
        await expect(diskless, f"DRBD resource {tools.name} has lost its disk")
        tools.become("Connected Secondary/Secondary Diskless/UpToDate r")
        await expect(diskless)
        tools.become(IN_SYNC)
        await expect("")
        store.faults = run_short
        await expect("cannot examine DRBD: short")
        assert not closed
        follow([])
        await expect("")
        follow(["ha-drbd@all.service"])
        await expect("cannot examine DRBD: 'all' cannot name a DRBD resource")
        follow([])
        await expect("")
        follow([f"ha-drbd@{tools.name}.service"])
        await expect("cannot examine DRBD: short")

    async def main():
        nonlocal watching
        with trio.fail_after(100):
            async with trio.open_nursery() as nursery:
                watching = Watching(nursery, service, watched())
                await story()
                await service.close()
                nursery.cancel_scope.cancel()

    diskless = f"DRBD resource {tools.name}: the disk is Diskless"
    watching = None
    closed = []
    store.close = lambda: closed.append("ledger")
    monkeypatch.setattr(source, "in_thread", at_once)
    service = DrbdWatch(frozenset, print, print)
    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    assert closed == ["ledger"] * 2
