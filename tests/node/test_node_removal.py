"""When a daemon waits, and when it gives up as removed (protocol/, chapter "Identity")."""

from dataclasses import replace
from itertools import product
from math import inf
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from totemd import record
from totemd.node.context import NodeContext
from totemd.node.files import Files
from totemd.node.links.admission import Admission
from totemd.node.standing.removal import REMOVED_FILE, WATCHED_MAX, Removal, RemovedPeers
from totemd.node.standing.seniority import Seniority
from totemd.node.standing.standing import Standing
from totemd.seal.messages import Run
from totemd.seal.notice import Notice
from totemd.seal.verdict import Reason, refused
from worlds.small_configuration import small_configuration, small_text

ADDRESSES = "10.0.0.1", "10.0.0.2", "10.0.0.3"
BASE = small_configuration(*ADDRESSES)
TIMEOUT_S = BASE.totem.silence_s


def credentials(nodeid, run=None):
    return record.replace(Admission(BASE, bytes(16)).credentials(), nodeid=nodeid, name="", run=run)


class Daemon:
    """Node 1, whose peers and disk the test plays."""

    def __init__(self, mark=None, **quorum):
        configuration = replace(BASE, quorum=replace(BASE.quorum, **quorum))
        self.logs = []
        self.context = NodeContext(configuration, self.logs.append, 0.0)
        self.writes = []
        self.files = Files({REMOVED_FILE: mark}.get, self.writes.append)
        self.removed = set()
        self.admission = Admission(configuration, bytes(16))
        self.admission.has_removed = lambda shown: shown.nodeid in self.removed
        self.shown = {}
        self.is_aside = False

    def removal(self):
        return Removal(self.context, self.files, self.admission)

    def start(self, listed_address=ADDRESSES[0]):
        self.ring = Mock()
        self.seal = Mock(shown_by=self.shown.get, admitted=self.shown.__contains__)
        self.envelope = Mock(admission=self.admission, seal=self.seal, opened_at=-inf)
        gate = SimpleNamespace(shut=False, isolate=lambda _, aside: setattr(self, "is_aside", aside))
        voting = SimpleNamespace(bar=lambda reason: setattr(self.context, "barred", reason))
        self.standing = Standing(self.context, self.files, self.ring, gate, self.envelope, voting, "run", "host")
        self.standing.start(small_text(listed_address, *ADDRESSES[1:]), None)
        return self

    def form(self, peers, run=None):
        self.shown.update({nodeid: credentials(nodeid, run) for nodeid in peers})
        self.context.membership = SimpleNamespace(members=(1, *peers), ring=SimpleNamespace(seq=8))
        self.standing.ring_formed()

    def wait(self, seconds):
        self.context.now += seconds
        self.context.timers.run(self.context.now)


@pytest.fixture(autouse=True)
def _without_committed_changes(monkeypatch):
    monkeypatch.setattr(Seniority, "configured", lambda self, latest: None)


@pytest.mark.parametrize("has_moved", [False, True])
def test_a_starting_daemon_is_barred_until_somebody_has_asked_all_nodes(has_moved):
    """[IDENT-3]"""
    timeout_ms = round(TIMEOUT_S * 1000)
    asking = Run(b"peer", timeout_ms - 1, 0, 0, None)
    runs = asking, None, Run(b"peer", timeout_ms, 0, 0, None), Run(b"peer", 1, 1, 0, None)
    for peers, run in product(((2,), (2, 3)), runs):
        daemon = Daemon().start("10.0.0.9" if has_moved else ADDRESSES[0])
        daemon.wait(TIMEOUT_S / 2)
        assert daemon.context.barred
        assert daemon.envelope.start.called
        assert daemon.envelope.greet.called == has_moved
        daemon.form(peers, run)
        assert bool(daemon.context.barred) == (run is asking and (has_moved or 3 not in peers))
        assert not daemon.is_aside
        daemon.wait(TIMEOUT_S / 2)
        assert not daemon.context.barred
        daemon.wait(2)
        assert daemon.context.timers.next_deadline == inf


@pytest.mark.parametrize("answers", [False, True])
def test_a_starting_voter_stands_aside_until_the_witness_answers_or_time_is_up(answers):
    daemon = Daemon(witness=object()).start()
    daemon.wait(TIMEOUT_S / 2)
    if answers:
        daemon.standing.witness_answered(SimpleNamespace(result=None, record=None))
    assert daemon.is_aside != answers
    daemon.wait(TIMEOUT_S / 2)
    assert not daemon.is_aside


def test_a_notice_ends_a_daemon_unless_its_origin_turns_up_during_the_start():
    """[IDENT-4], [IDENT-5], [IDENT-6]"""
    for is_starting, turns_up in product((False, True), repeat=2):
        daemon = Daemon().start()
        daemon.form(())
        daemon.wait(0 if is_starting else TIMEOUT_S)
        notice = Notice(credentials(2), 5, (1, 3))
        daemon.seal.on_judged(2, credentials(2), None)
        daemon.seal.on_refused(2, refused(Reason.REMOVED, "out", "join", notice.encode()))
        daemon.wait(0)
        assert daemon.is_aside
        assert daemon.standing.has_given_up != is_starting
        daemon.ring.renounce_grants.assert_called_once()
        if turns_up:
            daemon.shown[2] = credentials(2)
            daemon.seal.on_judged(2, credentials(2), None)
        is_removed = not (is_starting and turns_up)
        for seconds in (0, TIMEOUT_S):
            daemon.wait(seconds)
            assert daemon.is_aside == is_removed
        assert daemon.ring.gather_again.called
        assert bool(daemon.context.barred) == is_removed
        assert daemon.admission.notice == (notice if is_removed else None)
        assert daemon.seal.recheck.called == is_removed


def test_a_successor_with_an_older_disk_ends_the_ring_before_it_enters():
    """[IDENT-14]"""
    daemon = Daemon().start()
    daemon.form((2,), Run(b"member", 1, 1, 0, None))
    (may_enter,) = daemon.seal.delay_admission.call_args.args
    assert may_enter(credentials(2))
    for nodeid, name, stored_seq in product((2, 3), (b"member", b"next"), (7, 8, 9)):
        is_rolled_back = (nodeid, name, stored_seq) == (2, b"next", 7)
        daemon.ring.gather_again.reset_mock()
        assert may_enter(credentials(nodeid, Run(name, 1, 0, stored_seq, None))) != is_rolled_back
        daemon.wait(0)
        assert daemon.ring.gather_again.called == is_rolled_back


def test_the_first_notice_counts_whose_origin_is_neither_removed_nor_another_member():
    """[IDENT-5], [IDENT-6]"""
    for origins in product((1, 2, 3, 4), repeat=2):
        daemon = Daemon()
        daemon.context.membership = SimpleNamespace(members=(1, 2))
        daemon.removed.add(4)
        removal = daemon.removal()
        notices = [Notice(credentials(origin), 5, (1,)) for origin in origins]
        for notice in notices:
            removal.take(notice)
        valid = [notice for notice in notices if notice.origin.nodeid in (1, 3)]
        assert removal.is_removed == bool(valid)
        assert [Daemon(write.data).removal().notice for write in daemon.writes] == valid[:1]
        daemon.removed.update(origins)
        assert not removal.is_removed


def test_a_mark_is_written_until_it_is_stored_and_binds_its_identity_even_if_damaged():
    """[IDENT-5]"""
    daemon = Daemon()
    daemon.removal().take(Notice(credentials(2), 5, (1,)))
    for error in ("disk full", "disk full", None):
        write = daemon.writes.pop()
        daemon.files.stored(write.name, write.ticket, error)
        daemon.wait(1)
    assert not daemon.writes
    assert len(daemon.logs) == 1
    for size in range(len(write.data) + 1):
        assert Daemon(write.data[:size]).removal().is_removed
    assert not Daemon(b"x" + write.data[1:]).removal().is_removed


def test_a_removed_host_is_reported_while_it_keeps_in_contact():
    """[IDENT-7]"""
    for gaps_s, nodeid in product(product((0.25, 1.25, 7.75, 8), repeat=3), (2, 9)):
        context = Daemon().context
        peers = RemovedPeers(context)
        contact_s = 0
        for gap_s in gaps_s:
            peers.heard(credentials(nodeid), context.now)
            context.now += gap_s
            says_replaced = ["replaced" in warning.text for warning in peers.warnings()]
            assert says_replaced == [nodeid == 2] * (contact_s >= 1.5 and gap_s < 8)
            contact_s = contact_s + gap_s if gap_s < 8 else 0


def test_only_a_limited_number_of_removed_hosts_is_watched():
    peers = RemovedPeers(Daemon().context)
    for now, nodeid in product((-2, 0), range(2, WATCHED_MAX + 4)):
        peers.heard(credentials(nodeid), now)
    assert len(list(peers.warnings())) == WATCHED_MAX
