"""After a wrong clock has been corrected, the cores behave as if it had been right ([IRR-3], [IRR-4], [HIS-7])."""

import json
import os
import time
from contextlib import closing, nullcontext
from functools import partial
from hashlib import sha256
from itertools import product
from pathlib import Path
from statistics import median
from types import SimpleNamespace

import pytest
import trio

from markers import slow
from simulator.incarnation import Incarnation
from totemd.alerts import monitor
from totemd.alerts.policy import JOIN_S, AlertPolicy
from totemd.client.errors import Refused
from totemd.client.records import decode_events
from totemd.daemon.managed.invitations import Invitations
from totemd.elapsed import Boot, ClockSettings, ClockSteps
from totemd.files.core.effects import Store
from totemd.files.core.operations import Change
from totemd.files.core.state import State
from totemd.files.core.steps import Put
from totemd.files.store import disk
from totemd.files.store.database import OLD_S, Database
from totemd.files.store.tables.redating import ClockPeriods, Redating
from totemd.files.store.unwritten import Unwritten
from totemd.ha.agents import ocf
from totemd.ha.runner.supervisors import state_files
from totemd.host import resources
from totemd.ipc.native.events import history_map
from totemd.managed.join.issued_tickets import ALL, IssuedTicket, Tickets
from totemd.services import api_tokens
from totemd.services.questions.clocks import Reading, decode_readings, time_between
from totemd.services.questions.topics import CLOCK
from totemd.web.callers import UNAUTHENTICATED
from totemd.web.logins import SESSION_S, Logins
from totemd.web.remote import sessions as web_sessions
from totemd.web.remote.sessions import Sessions
from totemd.wire.epochs import BLOCK
from totemd_lab.slew import DAY_S, HOUR_S, KINDS, NODES, YEAR_S, WrongClocks
from worlds.histories import Histories, Host, Releases
from worlds.noting import HistoryWorld

TODAY = 1_800_000_000
each_kind = pytest.mark.parametrize("seed", [*range(KINDS), *slow(*range(KINDS, 5 * KINDS))])


class Services(Histories):
    """The history services, on clocks that are off by `errors_s`."""

    def __init__(self, errors_s):
        self.errors_s = errors_s
        super().__init__(NODES)
        self.form(NODES)

    def unix_time(self, nodeid):
        return TODAY + self.now + self.errors_s.get(nodeid, 0)

    def wait(self, seconds):
        self.settle()
        self.now += seconds
        for service in self.nodes.values():
            for name in list(service.host.timers):
                service.host.timers.pop(name)()
        self.settle()


@each_kind
def test_events_have_their_true_dates_on_every_node(seed):
    clocks = WrongClocks.draw(seed)
    cluster = Services(clocks.at_boot)
    expected = []
    # Node 3 learns of the others' events late.
    cluster.form([1, 2], [3])
    for errors_s in (clocks.at_boot, clocks.errors_s, {}):
        cluster.errors_s = errors_s
        for nodeid in NODES:
            cluster.nodes[nodeid].note("warning", "text")
            expected.append((nodeid, TODAY + cluster.now))
            cluster.wait(clocks.lasts_s)
    cluster.form(NODES)
    cluster.wait(60)
    for history in cluster.nodes.values():
        assert [(event.node, event.time) for event in history.find(limit=100)] == expected
    for nodeid in NODES:
        cluster.nodes[nodeid].watch_clock()
        cluster.wait(0)
        cluster.start(nodeid)
        assert [(event.node, event.time) for event in cluster.nodes[nodeid].find(limit=100)] == expected


@pytest.mark.parametrize("step_s", [DAY_S, -DAY_S])
@pytest.mark.parametrize(("wrong_s", "lag_s"), [(100, 0), (1000, DAY_S)])
def test_no_dates_remain_of_a_clock_that_is_briefly_wrong_or_alone(wrong_s, lag_s, step_s):
    cluster = Services({})
    history = cluster.nodes[1]
    history.clock_lag_s = lambda: lag_s
    history.note("warning", "text")
    for error_s, seconds in ((0, 600), (step_s, 1), (step_s, wrong_s)):
        cluster.errors_s = {1: error_s}
        cluster.wait(seconds)
        history.watch_clock()
    cluster.wait(1)
    cluster.errors_s = {}
    cluster.start(1)
    cluster.nodes[1].watch_clock()
    cluster.wait(2 * DAY_S)
    assert cluster.nodes[1].find(limit=1)[0].time == TODAY


@pytest.mark.parametrize("restarts", [False, True])
def test_old_events_are_corrected_when_a_clock_that_was_set_back_returns(restarts):
    cluster = Services({})
    cluster.nodes[1].note("warning", "before")
    cluster.wait(10)
    cluster.errors_s = {1: -DAY_S}
    if restarts:
        cluster.start(1)
    cluster.nodes[1].note("warning", "meanwhile")
    cluster.wait(2 * HOUR_S)
    cluster.errors_s = {}
    assert [event.time for event in cluster.nodes[1].find(limit=2)] == [TODAY, TODAY + 10]


def test_an_uncorrected_date_from_the_disk_is_not_in_the_future():
    cluster = Services({1: YEAR_S})
    cluster.nodes[1].note("warning", "text")
    cluster.wait(1)
    cluster.errors_s = {}
    cluster.start(1)
    assert cluster.nodes[1].find(limit=1)[0].time <= TODAY


def test_a_suspend_leaves_the_dates_of_old_events():
    cluster = Services({})
    cluster.nodes[1].note("warning", "text")
    cluster.wait(2 * HOUR_S)
    cluster.errors_s = {1: DAY_S}
    assert cluster.nodes[1].find(limit=1)[0].time == TODAY
    assert cluster.nodes[1].host.logs == [f"this host's clock was set forward by {DAY_S} s"]


@pytest.mark.parametrize(("change_s", "step_s"), [(10, 0), (-10, 0), (20, 20), (-20, -20)])
def test_a_slew_is_no_step(change_s, step_s):
    steps = ClockSteps()
    assert steps.observe(TODAY, 7) == 0
    assert steps.observe(TODAY + 100 + change_s, 107) == step_s == steps.total_s


@pytest.mark.parametrize(("started", "corrected_s"), [(0, TODAY), (TODAY, 0)])
def test_a_clock_before_2026_is_known_to_be_behind(started, corrected_s):
    clock = ClockSettings()
    clock.observe(started, 0)
    setting = clock.setting
    clock.observe(started + TODAY, 0)
    assert clock.correction_s(setting) == corrected_s


class Tokens(Services):
    def start(self, nodeid):
        super().start(nodeid)
        host = Host(self, nodeid)
        tokens = self.nodes[nodeid] = api_tokens.ApiTokens(
            host, b"sea", lambda: self.unix_time(nodeid), Releases(True, True)
        )
        tokens.host = host
        tokens.synchronized = tokens.retry_pending

    def create(self, name, ttl_s):
        self.nodes[1].create(sha256(name.encode()).digest(), name, "admin", ttl_s, print, session=False)
        self.settle()

    def states(self):
        return [{token.name: tokens.state(token) for token in tokens.all()} for tokens in self.nodes.values()]


@each_kind
def test_tokens_work_again_unless_they_were_revoked_or_have_had_their_time(seed):
    clocks = WrongClocks.draw(seed)
    cluster = Tokens({})
    cluster.create("kept", 5 * DAY_S)
    cluster.create("revoked", 5 * DAY_S)
    cluster.form([1, 2], [3])
    cluster.nodes[1].revoke("revoked", print)
    cluster.settle()
    cluster.errors_s = clocks.errors_s
    for nodeid in clocks.at_boot:
        cluster.start(nodeid)
    cluster.form([1, 2], [3])
    cluster.create("brief", 600)
    cluster.wait(2 * DAY_S)
    cluster.errors_s = {}
    cluster.form(NODES)
    cluster.wait(60)
    for states in cluster.states():
        assert states.pop("brief", "deleted") != "valid"
        assert states == {"kept": "valid", "revoked": "revoked"}


class Credentials(Tokens):
    """Tokens, logins and the tickets of node 1. The clocks are right at first."""

    def __init__(self, directory):
        self.directory = directory
        self.boot = ""
        super().__init__({})
        self.set_clocks({})

    def start(self, nodeid):
        super().start(nodeid)
        tokens = self.nodes[nodeid]
        tokens.clock = ClockSettings(TODAY + 50 * YEAR_S, TODAY)
        tokens.grants.read_boot = lambda: Boot(self.boot, self.unix_time(nodeid) - self.now)
        tokens.clock_lag_s = lambda: median(map(self.unix_time, NODES)) - self.unix_time(nodeid)
        if nodeid == 1:
            self.invitations = Invitations(
                self.directory,
                where=lambda: ("127.0.0.1", 0),
                new_sponsor=None,
                carry=None,
                log=print,
                unix_now=lambda: int(self.unix_time(1)),
                tokens=tokens,
            )

    def set_clocks(self, errors_s, restarted=()):
        self.errors_s = errors_s
        for nodeid in restarted:
            self.start(nodeid)
        self.form(NODES)
        for tokens in self.nodes.values():
            tokens.watch_clock()
        self.settle()

    def issue(self, ttl_s):
        """Issue one of each kind, and children that ask for more than their parent has."""
        self.create("parent", ttl_s)
        parent = self.nodes[1].named("parent")[0]
        limits = {"not_after": parent.expires, "parent": parent.digest}
        self.nodes[2].create(b"c" * 32, "child", "admin", None, print, session=False, **limits)
        self.nodes[1].create(b"l" * 32, "login", "admin", ttl_s, print, session=True)
        trio.run(self.invitations.invite, "sea", ttl_s, None, 1)
        trio.run(partial(self.invitations.invite, "sea", 2 * ttl_s, None, 1, parent=parent.digest))
        self.settle()

    def accepted(self):
        tokens = {state == "valid" for states in self.states() for state in states.values()}
        return tokens | {ticket.state(self.unix_time(1)) == "open" for ticket in self.invitations.tickets.all()}


@pytest.mark.parametrize("seed", [seed for seed in range(KINDS) if WrongClocks.draw(seed).errors_s[1] < 0])
@pytest.mark.parametrize("revokes", [False, True])
def test_credentials_from_a_clock_that_was_behind_last_exactly_their_time(tmp_path, seed, revokes):
    clocks = WrongClocks.draw(seed)
    cluster = Credentials(tmp_path)
    cluster.set_clocks(clocks.errors_s, clocks.at_boot)
    cluster.issue(HOUR_S)
    if revokes:
        cluster.nodes[3].revoke("parent", print, descendants=True)
        cluster.nodes[3].revoke_ticket("all", print)
        cluster.nodes[1].revoke("login", print)
    cluster.wait(clocks.lasts_s)
    cluster.set_clocks({})
    cluster.set_clocks({})
    assert cluster.accepted() == {not revokes}
    cluster.set_clocks({}, restarted=[2, 3])
    cluster.wait(HOUR_S - clocks.lasts_s - 2)
    assert cluster.accepted() == {not revokes}
    cluster.wait(2)
    assert cluster.accepted() == {False}


@pytest.mark.parametrize("is_down_at_the_step", [False, True])
@pytest.mark.parametrize(("boot", "error_s"), [("same", 0), ("next", 0), ("same", DAY_S)])
def test_credentials_are_corrected_after_a_restart_within_one_boot(tmp_path, is_down_at_the_step, boot, error_s):
    cluster = Credentials(tmp_path)
    cluster.boot = "same"
    cluster.set_clocks(dict.fromkeys(NODES, -DAY_S))
    cluster.issue(HOUR_S)
    cluster.wait(600)
    cluster.boot = boot
    if not is_down_at_the_step:
        cluster.set_clocks(cluster.errors_s, restarted=NODES)
    cluster.set_clocks(dict.fromkeys(NODES, error_s), restarted=NODES if is_down_at_the_step else ())
    cluster.set_clocks(cluster.errors_s, restarted=NODES)
    cluster.wait(HOUR_S - 602)
    assert cluster.accepted() == {boot == "same" and error_s == 0}
    cluster.wait(2)
    assert cluster.accepted() == {False}


def test_a_node_whose_clock_is_ahead_of_the_others_postpones_no_token(tmp_path):
    cluster = Credentials(tmp_path)
    cluster.set_clocks({1: DAY_S}, restarted=[1])
    cluster.set_clocks({})
    cluster.create("brief", HOUR_S)
    cluster.set_clocks({1: DAY_S})
    cluster.now += HOUR_S
    assert cluster.states() == [{"brief": "expired"}] * 3


def test_a_node_whose_clock_is_behind_dates_tickets_by_the_other_members(tmp_path):
    cluster = Credentials(tmp_path)
    cluster.set_clocks({1: -DAY_S})
    cluster.issue(HOUR_S)
    cluster.set_clocks({}, restarted=[1])
    assert [ticket.expires for ticket in cluster.invitations.tickets.all()] == [TODAY + HOUR_S] * 2


@pytest.mark.parametrize("earlier_s", [[], [DAY_S, 0], [-DAY_S, 0], [-600]])
def test_a_pause_of_all_hosts_lengthens_no_credential(tmp_path, earlier_s):
    cluster = Credentials(tmp_path)
    for error_s in earlier_s:
        cluster.set_clocks(dict.fromkeys(NODES, error_s))
    cluster.issue(HOUR_S)
    cluster.set_clocks(dict.fromkeys(NODES, DAY_S))
    assert cluster.accepted() == {False}


def test_a_correction_that_is_taken_back_lengthens_no_credential(tmp_path):
    cluster = Credentials(tmp_path)
    ahead = dict.fromkeys(NODES, DAY_S)
    cluster.set_clocks(ahead, restarted=NODES)
    cluster.set_clocks({})
    cluster.issue(HOUR_S)
    for errors_s in (ahead, ahead, {}, {}):
        cluster.set_clocks(errors_s)
    assert cluster.accepted() == {True}
    cluster.now += HOUR_S
    assert cluster.accepted() == {False}


def test_a_token_that_has_had_its_time_does_not_return_with_a_clock_that_is_behind():
    cluster = Tokens({})
    cluster.create("brief", HOUR_S)
    cluster.wait(2 * HOUR_S)
    cluster.errors_s = dict.fromkeys(NODES, -DAY_S)
    for nodeid in NODES:
        cluster.start(nodeid)
    cluster.form(NODES)
    cluster.settle()
    assert cluster.states() == [{"brief": "revoked"}] * 3


def test_a_ticket_that_has_had_its_time_does_not_return_with_a_clock_that_is_behind():
    tickets = Tickets()
    tickets.add(IssuedTicket(b"brief", TODAY + 600, lifetime_s=600), TODAY)
    tickets.forget_old(TODAY, 0)
    tickets.forget_old(TODAY + 700, 700)
    tickets = Tickets.parse(tickets.to_bytes())
    tickets.forget_old(TODAY - DAY_S, 0)
    tickets.redate(b"brief", TODAY + 600)
    assert tickets.find(b"brief").state(TODAY - DAY_S) == "expired"


def test_a_token_from_the_future_lasts_its_lifetime():
    cluster = Tokens({1: YEAR_S})
    cluster.create("brief", HOUR_S)
    cluster.errors_s = {}
    cluster.wait(HOUR_S)
    assert cluster.states() == [{"brief": "valid"}] * 3
    cluster.wait(100)
    assert cluster.states() == [{"brief": "revoked"}] * 3


@pytest.mark.parametrize("error_s", [0, DAY_S, YEAR_S])
def test_restarts_and_a_revoked_neighbour_do_not_lengthen_a_token(error_s):
    cluster = Tokens(dict.fromkeys(NODES, error_s))
    cluster.create("other", None)
    cluster.nodes[1].revoke("other", print)
    cluster.wait(1)
    cluster.create("brief", HOUR_S)
    cluster.errors_s = {}
    files = dict(cluster.disks[1].files)
    for is_valid in (True, True, False):
        for nodeid in NODES:
            cluster.start(nodeid)
        cluster.form(NODES)
        cluster.wait(1300)
        assert [states["brief"] == "valid" for states in cluster.states()] == [is_valid] * 3
    assert (cluster.disks[1].files != files) == bool(error_s)


def test_the_end_of_a_token_from_the_future_is_announced():
    cluster = Tokens({1: YEAR_S})
    cluster.create("long", 30 * DAY_S)
    cluster.errors_s = {}
    cluster.wait(25 * DAY_S)
    assert 5 * DAY_S <= cluster.nodes[1].next_expiry_s() < 6 * DAY_S


def test_a_node_whose_clock_is_behind_dates_tokens_by_the_other_members(monkeypatch):
    nodes = {}
    start = Incarnation.start

    def start_with_date(life):
        nodes[life.nodeid] = life.node
        life.node.clock_ahead_s = lambda: TODAY + {1: -YEAR_S, 2: 0, 3: YEAR_S}[life.nodeid]
        start(life)

    monkeypatch.setattr(Incarnation, "start", start_with_date)
    HistoryWorld().run(10.0)
    assert [round(nodes[nodeid].api.tokens.postdating_s() / YEAR_S, 6) for nodeid in NODES] == [1, 0, 0]

    cluster = Tokens({1: -YEAR_S})
    cluster.nodes[1].clock_lag_s = nodes[1].api.tokens.clock_lag_s
    cluster.create("brief", HOUR_S)
    cluster.errors_s = {}
    cluster.wait(HOUR_S - 5)
    assert cluster.states() == [{"brief": "valid"}] * 3
    cluster.wait(10)
    assert cluster.states() == [{"brief": "expired"}] * 3


def test_a_horizon_in_the_future_shortens_no_lifetime(monkeypatch):
    monkeypatch.setattr(api_tokens, "REVOKED_KEPT", 2)
    cluster = Tokens({1: YEAR_S})
    for name in "abc":
        cluster.create(name, None)
        cluster.nodes[1].revoke(name, print)
        cluster.wait(10)
    cluster.errors_s = {}
    cluster.create("kept", DAY_S)
    cluster.wait(HOUR_S)
    assert [states["kept"] for states in cluster.states()] == ["valid"] * 3


def test_an_expired_token_goes_after_a_day_that_was_seen_or_for_lack_of_room(monkeypatch):
    cluster = Tokens({})
    cluster.create("brief", 60)
    cluster.wait(DAY_S)
    assert cluster.states() == [{"brief": "expired"}] * 3
    cluster.start(3)
    cluster.wait(100)
    cluster.form(NODES)
    cluster.wait(1)
    assert cluster.states() == [{}, {}, {"brief": "expired"}]
    monkeypatch.setattr(api_tokens, "API_TOKENS_MAX", 2)
    cluster.create("new", None)
    assert cluster.states() == [{"new": "valid"}] * 3


def test_only_the_expiry_of_valid_long_lived_tokens_is_announced():
    cluster = Tokens({})
    for days in (29, 30, 31, 32):
        cluster.create(f"t{days}", days * DAY_S)
    assert cluster.nodes[2].next_expiry_s() == 30 * DAY_S
    cluster.nodes[1].revoke("t30", print)
    cluster.wait(DAY_S / 2)
    assert cluster.nodes[2].next_expiry_s() == 30.5 * DAY_S


@each_kind
@pytest.mark.parametrize("revokes", [False, True])
def test_tickets_work_again_unless_they_were_revoked_or_have_had_their_time(seed, revokes):
    wrong = TODAY + WrongClocks.draw(seed).errors_s[1]
    tickets = Tickets()
    tickets.add(IssuedTicket(b"kept", TODAY + HOUR_S, lifetime_s=HOUR_S), TODAY)
    if revokes:
        tickets.revoke(ALL, wrong)
    tickets.add(IssuedTicket(b"brief", wrong + 600, lifetime_s=600), wrong)
    tickets = Tickets.parse(tickets.to_bytes())
    tickets.forget_old(wrong, 0)
    tickets.forget_old(TODAY + 700, 700)
    assert [ticket.state(TODAY + 700) for ticket in tickets.all()] == ["revoked" if revokes else "open", "expired"]


@pytest.mark.parametrize("error_s", [0, HOUR_S, YEAR_S])
def test_restarts_do_not_lengthen_a_ticket(error_s):
    tickets = Tickets()
    tickets.add(IssuedTicket(b"brief", TODAY + error_s + 600, lifetime_s=600), TODAY)
    states = []
    for started in range(TODAY, TODAY + 750, 250):
        tickets = Tickets.parse(tickets.to_bytes())
        tickets.forget_old(started, 0)
        tickets.forget_old(started + 250, 250)
        states.append(tickets.find(b"brief").state(started + 250))
    assert states == ["open", "open", "expired"]
    assert bool(tickets.find(b"brief").seen_s) == bool(error_s)


class Replica:
    def __init__(self, path):
        self.now = 0
        self.booted = 0
        self.error_s = 0
        self.state = State()
        self.open(path)
        self.store(self.state.found({}))
        self.store(self.state.begin_epoch(BLOCK, ()))

    def open(self, path):
        self.database = Database(path)
        self.database._connection.execute("PRAGMA synchronous = OFF")
        self.database.load(bytes(16))
        self.periods = ClockPeriods(self.state.version, self.database.latest_change_ns)

    def close(self):
        self.database.close()

    @property
    def date_ns(self):
        return (TODAY + self.now + self.error_s) * 10**9

    def store(self, changes):
        batch = Unwritten()
        batch.add(Store(changes), self.date_ns)
        self.database.write(batch, self.date_ns)

    def put(self, *contents):
        for data in contents:
            self.periods.observe(self.date_ns, self.now, self.state.version)
            self.store(self.state.apply(b"12345678", self.state.count + 1, 0, Change((Put("a", data),)))[1])
            self.wait(1)

    def wait(self, seconds):
        self.now += seconds
        self.database.tidy(self.date_ns)

    def follow_clock(self):
        self.periods.observe(self.date_ns, self.now, self.state.version)
        for redating in self.database.redate(b"", self.periods.due()):
            self.periods.note_stored(redating)

    def reboot(self):
        self.close()
        self.booted = self.now
        self.open(self.database.path)
        self.wait(0)

    def older(self):
        return [self.database.old_content("/a", old.version) for old in self.database.old_versions("/a", 100)]

    def past(self, time_ns):
        return self.database.history(time_ns, 0, 100, self.date_ns)


@pytest.fixture
def replica(tmp_path, monkeypatch):
    with closing(Replica(tmp_path / "files.sqlite")) as replica:
        monkeypatch.setattr("totemd.files.store.database.clock", lambda: replica.now - replica.booted, raising=False)
        yield replica


@each_kind
def test_older_versions_last_their_time_and_keep_their_order(replica, seed):
    clocks = WrongClocks.draw(seed)
    replica.put(b"1", b"2")
    moments = {replica.date_ns: replica.state.version}
    replica.wait(1)
    replica.put(b"3")
    replica.wait(DAY_S)
    replica.error_s = clocks.errors_s[1]
    if clocks.at_boot:
        replica.reboot()
        replica.database._connection.add_gap("away", replica.date_ns, replica.state.version)
    replica.put(b"4")
    replica.wait(clocks.lasts_s)
    replica.error_s = 0
    replica.put(b"5")
    moments[replica.date_ns] = replica.state.version
    assert [gap.reason for gap in replica.past(replica.date_ns - 3 * 10**9).gaps] or -DAY_S < clocks.errors_s[1] < 0
    replica.wait(60)
    assert replica.older() == [b"4", b"3", b"2", b"1"]
    for time_ns, version in moments.items():
        page = replica.past(time_ns)
        assert (page.version, page.gaps) == (version, [])
    replica.reboot()
    replica.wait(OLD_S - HOUR_S)
    assert replica.older() == [b"4", b"3"]
    assert replica.past(0).entries
    replica.wait(DAY_S)
    assert replica.older() == replica.past(0).entries == []


@each_kind
@pytest.mark.parametrize("later_s", [60, 2 * DAY_S])
def test_a_restore_to_a_time_is_exact_or_says_that_it_is_not(replica, seed, later_s):
    clocks = WrongClocks.draw(seed)
    replica.put(b"1", b"2")
    replica.wait(HOUR_S if clocks.at_boot else DAY_S)
    moments = {replica.date_ns: replica.state.version}
    replica.wait(1)
    replica.error_s = clocks.errors_s[1]
    if clocks.at_boot:
        replica.reboot()
    for data in (b"3", b"4"):
        replica.put(data)
        moments[(TODAY + replica.now) * 10**9] = replica.state.version
        replica.wait(clocks.lasts_s)
        replica.follow_clock()
    replica.error_s = 0
    replica.follow_clock()
    replica.follow_clock()
    replica.reboot()
    replica.wait(later_s)
    looks_like_a_mistake = clocks.at_boot and clocks.errors_s[1] > 0
    for time_ns, version in moments.items():
        page = replica.past(time_ns)
        if looks_like_a_mistake:
            assert page.version == version or [gap.reason for gap in page.gaps] == ["clock"]
        else:
            assert (page.version, page.gaps) == (version, [])
    assert looks_like_a_mistake or replica.database.old_versions("/a", 1)[0].until_ns == max(moments) - 10**9


def test_a_restore_reports_changes_whose_clock_may_have_been_behind(replica):
    replica.put(b"1", b"2")
    replica.error_s = DAY_S
    replica.follow_clock()
    assert [gap.reason for gap in replica.past((TODAY + HOUR_S) * 10**9).gaps] == ["clock"]
    assert replica.past(replica.date_ns).gaps == []


def test_dates_are_not_corrected_before_all_their_changes_are_stored(replica):
    assert replica.database.redate(b"", [Redating(0, replica.state.version + 1, DAY_S, 0)]) == []


@pytest.mark.trio
@pytest.mark.parametrize("restarts_while_wrong", [0, 2])
async def test_a_store_corrects_dates_once_however_often_it_restarts(replica, monkeypatch, restarts_while_wrong):
    def run_store():
        return closing(disk.Disk(replica.database.path, bytes(16)))

    monkeypatch.setattr(disk, "time", SimpleNamespace(time_ns=lambda: replica.date_ns, monotonic=time.monotonic))
    monkeypatch.setattr(disk, "read_boot", lambda: Boot("same", TODAY + replica.error_s))
    replica.put(b"1")
    true_ns = replica.date_ns
    replica.error_s = -DAY_S
    replica.put(b"2")
    replica.database.redate(replica.periods.hand_over(disk.read_boot(), replica.state.version), [])
    replica.close()
    for _ in range(restarts_while_wrong):
        with run_store() as store:
            await store._correct_dates()
    replica.error_s = 0
    for _ in range(2):
        with run_store() as store:
            await store._correct_dates()
            assert [old.until_ns for old in await store.ask(Database.old_versions, "/a", 9)] == [true_ns]
    replica.open(replica.database.path)


def test_an_idle_store_writes_ages_only_when_it_stops(replica, tmp_path):
    def on_disk():
        return {path: path.read_bytes() for path in tmp_path.iterdir()}

    replica.put(b"1", b"2")
    before = on_disk()
    replica.wait(OLD_S - HOUR_S)
    assert on_disk() == before
    replica.reboot()
    assert replica.older() == [b"1"]
    replica.wait(2 * HOUR_S)
    assert replica.older() == []


def test_a_new_version_does_not_inherit_the_age_of_deleted_ones(replica):
    replica.put(b"1", b"2", b"3")
    replica.wait(OLD_S + 1)
    replica.put(b"4")
    replica.error_s = YEAR_S
    replica.wait(1)
    assert replica.older() == [b"3"]
    assert replica.past(0).entries


@pytest.mark.parametrize("seed", [0, *slow(*range(1, KINDS))])
def test_a_failure_is_alerted_and_resolved_on_time(seed, monkeypatch):
    clocks = WrongClocks.draw(seed)
    errors_s = clocks.at_boot
    start = Incarnation.start

    def start_with_date(life):
        life.node.clock_ahead_s = lambda: TODAY + errors_s.get(life.nodeid, 0)
        start(life)

    monkeypatch.setattr(Incarnation, "start", start_with_date)
    monkeypatch.setattr("totemd.alerts.policy.START_S", 3.0)
    monkeypatch.setattr("totemd.alerts.policy.HOLD_DOWN_S", 5.0)
    cluster = HistoryWorld()
    policy = AlertPolicy(1)
    policy.set_monitors([1], 0.0)
    steps = ClockSteps()

    def watch(seconds):
        alerts = []
        for _ in range(seconds // 2):
            cluster.run(2.0)
            now = cluster.reporter(1).history.unix_time()
            if step_s := steps.observe(now, cluster.now):
                policy.clock_stepped(step_s)
            events = decode_events({"events": [history_map(event) for event in cluster.events(1)]})
            alerts += policy.evaluate(*cluster.seen(1), events, now)
        return [(alert.state, alert.found[0].nodes) for alert in alerts]

    assert watch(2) == []
    errors_s = clocks.errors_s
    cluster.crash(3)
    assert watch(4) == []
    errors_s = {}
    assert watch(2) == []
    assert watch(6) == [("firing", (3,))]
    cluster.start(3)
    assert watch(4) == []
    errors_s = clocks.errors_s
    assert watch(2) == []
    errors_s = {}
    assert watch(14) == [("resolved", (3,))]


@pytest.mark.parametrize("step_s", [YEAR_S, -YEAR_S])
def test_the_warm_up_of_alerts_keeps_its_length(step_s):
    policy = AlertPolicy(1)
    policy._watching_since = TODAY
    policy.clock_stepped(step_s)
    assert not policy.may_send_alerts(TODAY + step_s + JOIN_S - 1)
    assert policy.may_send_alerts(TODAY + step_s + JOIN_S)


@pytest.mark.parametrize(
    ("boot", "passed_s", "error_s"),
    [*product("ab", [9, 2 * HOUR_S], [YEAR_S, 0, -3 * HOUR_S, -YEAR_S])],
)
@pytest.mark.parametrize("restarts_again", [False, True])
def test_only_recent_unsent_alerts_outlast_a_restart(tmp_path, monkeypatch, boot, passed_s, error_s, restarts_again):
    def start(uptime_s, boot_id):
        monkeypatch.setattr(monitor, "boot_time", lambda: uptime_s)
        monkeypatch.setattr(monitor, "read_boot_id", lambda: boot_id)
        started = monitor.AlertMonitor(tmp_path / "state", None, pytest.fail)
        started._policy = AlertPolicy(1)
        started._restore(started._policy, started._now())
        return started

    date = TODAY
    monkeypatch.setattr(monitor, "time", SimpleNamespace(time=lambda: date))
    first = start(20, "a")
    first._waiting.append({"id": "unsent"})
    first._save()
    date += passed_s + error_s
    second = start(20 + passed_s if boot == "a" else 5, boot)
    second._save()
    if restarts_again:
        second = start(monitor.boot_time(), boot)
    date -= error_s
    second._now()
    assert len(second._waiting) == (passed_s < HOUR_S)


def test_unsent_alerts_from_the_future_are_sent_if_no_correction_comes(tmp_path, monkeypatch):
    saved = {"waiting": [{"id": "unsent"}], "saved": time.time() + DAY_S, "boot": "earlier", "uptime_s": 5}
    (tmp_path / "state").write_text(json.dumps(AlertPolicy(1).state() | saved))
    monkeypatch.setattr(monitor, "boot_time", lambda: 5)
    started = monitor.AlertMonitor(tmp_path / "state", None, pytest.fail)
    started._policy = AlertPolicy(1)
    started._restore(started._policy, started._now())
    assert not started._waiting
    later_s = monitor.CORRECTION_WAIT_S
    monkeypatch.setattr(monitor, "boot_time", lambda: 5 + later_s)
    monkeypatch.setattr(monitor, "time", SimpleNamespace(time=lambda: time.time() + later_s))
    started._now()
    assert len(started._waiting) == 1


def test_two_unknown_boots_are_not_the_same(monkeypatch):
    monkeypatch.setattr(monitor, "read_boot_id", str)
    saved = {"boot": "", "saved": TODAY, "uptime_s": YEAR_S}
    assert monitor._since_saved(saved, TODAY + DAY_S) == (DAY_S, 0)


@pytest.mark.parametrize("unit", ["totemd", "totemd-files", "totemd-alerts", "totemd-web"])
def test_units_that_hide_the_boot_id_pass_it_on(tmp_path, monkeypatch, unit):
    text = (Path(__file__).parents[2] / f"packaging/systemd/{unit}.service").read_text()
    assert "Environment=TOTEMD_BOOT_ID=%b" in text.splitlines()
    boot = resources.read_boot_id()
    monkeypatch.setattr(resources, "_BOOT", tmp_path / "hidden")
    monkeypatch.setenv("TOTEMD_BOOT_ID", boot.replace("-", ""))
    assert resources.read_boot_id() == boot


def test_resources_keep_the_order_of_their_starts_when_the_clock_goes_back(tmp_path, monkeypatch):
    waited_for = []
    monkeypatch.setattr(ocf, "RUN", tmp_path)
    monkeypatch.setattr(ocf, "_recorded", waited_for.append)
    ocf._note_service("disk", "shop")
    os.utime(tmp_path / ".disk.service", (0, time.time() + YEAR_S))
    ocf._note_service("database", "shop")
    ocf.wait_for_users("database")
    assert waited_for == []
    ocf.wait_for_users("disk")
    assert waited_for == ["database"]


@pytest.mark.parametrize("age_s", [-YEAR_S, 0, YEAR_S])
def test_only_a_file_that_has_just_changed_is_read_again(tmp_path, monkeypatch, age_s):
    monkeypatch.setattr(state_files, "time", SimpleNamespace(time=lambda: tmp_path.stat().st_ctime + age_s))
    before = state_files.stamp(tmp_path)
    assert (state_files.stamp(tmp_path) == before) == bool(age_s)


@pytest.mark.trio
@pytest.mark.parametrize("date", [0, TODAY + 50 * YEAR_S])
async def test_the_file_of_a_web_session_goes_when_its_time_has_passed(autojump_clock, date):
    sessions = Sessions(None)
    entries = (SimpleNamespace(path="/session", mtime_ns=date * 10**9),)
    assert await sessions._displaced("group", entries) == []
    await trio.sleep(SESSION_S)
    assert await sessions._displaced("group", entries) == list(entries)


class SessionFiles(dict):
    async def list(self, path):
        return tuple(self.values())

    async def put(self, path, data, mode):
        self[path] = SimpleNamespace(path=path, data=data, version=len(self))
        return self[path].version

    async def get(self, path):
        if path not in self:
            raise Refused("not_found", path)
        return self[path]

    async def remove(self, path):
        del self[path]


@pytest.mark.trio
async def test_a_logout_ends_a_session_that_only_seems_expired(monkeypatch):
    files = SessionFiles()
    date = TODAY
    monkeypatch.setattr(web_sessions, "open_store", lambda: nullcontext(files))
    monkeypatch.setattr(web_sessions, "time", SimpleNamespace(time=lambda: date))
    sessions = Sessions(Logins())
    secret = await sessions.begin("name", "token")
    date = TODAY + YEAR_S
    assert await sessions.log_out(secret)
    date = TODAY
    assert not await sessions.find(secret)


@pytest.mark.trio
@pytest.mark.parametrize(
    ("wrong_s", "restart"),
    [*product([-3 * HOUR_S, -YEAR_S, 3 * HOUR_S, YEAR_S], ["", "service"]), (-DAY_S, "host")],
)
async def test_a_web_session_lasts_its_time_on_every_node(autojump_clock, tmp_path, monkeypatch, wrong_s, restart):
    def start(boot):
        monkeypatch.setattr(web_sessions, "read_boot", lambda: Boot(boot, TODAY + error_s))
        sessions = Sessions(Logins())
        sessions.load_clock(tmp_path / "clock")
        os.utime(tmp_path / "clock", (0, TODAY + error_s))
        return sessions

    async def refuse(*_):
        refusal = Refused(UNAUTHENTICATED, "the API token is expired: create one")
        refusal.detail = "expired"
        raise refusal

    files = SessionFiles()
    error_s = 0
    monkeypatch.setattr(web_sessions, "open_store", lambda: nullcontext(files))
    monkeypatch.setattr(web_sessions, "identify", refuse)
    monkeypatch.setattr(web_sessions, "time", SimpleNamespace(time=lambda: TODAY + trio.current_time() + error_s))
    issuer = start("service")
    error_s = wrong_s
    if restart:
        issuer = start(restart)
    secret = await issuer.begin("name", "token")
    with pytest.raises(Refused):
        await issuer.identify(secret, None)
    if restart:
        issuer = start(restart)
    error_s = 0
    await issuer.follow_clock()
    await trio.sleep(SESSION_S - 2)
    assert await Sessions(Logins()).find(secret)
    await trio.sleep(2)
    assert not await Sessions(Logins()).find(secret)


def test_a_paused_member_does_not_shorten_a_measured_time():
    earlier = [Reading("paused", 0, TODAY), Reading("running", 0, TODAY)]
    later = [Reading("paused", 1, TODAY + 1), Reading("running", HOUR_S, TODAY + HOUR_S)]
    assert time_between(earlier, later) >= HOUR_S


def test_whole_nodes_correct_tokens_and_tell_the_time(monkeypatch):
    nodes = {}
    readings = []
    error_s = 0
    start = Incarnation.start

    def start_with_date(life):
        nodes[life.nodeid] = life.node
        life.node.clock_ahead_s = lambda: TODAY + error_s
        start(life)

    def read_clocks():
        nodes[2].questions.ask(CLOCK, b"", None, 2.0, readings.append)
        cluster.run(4.0)
        return decode_readings(answer.data for answer in readings.pop().values())

    monkeypatch.setattr(Incarnation, "start", start_with_date)
    cluster = HistoryWorld(totem=(("secauth", "off"),))
    error_s = -DAY_S
    cluster.run(6.0)
    nodes[1].api.tokens.create(b"t" * 32, "brief", "admin", HOUR_S, print, session=False)
    earlier = read_clocks()
    error_s = 0
    cluster.run(16.0)
    assert nodes[3].api.tokens.verify(b"t" * 32).name == "brief"
    assert 18 < time_between(earlier, read_clocks()) < 23
