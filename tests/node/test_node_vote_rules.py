"""When a node may rely on its peers' votes, and what it stores about its own, for all small cases."""

from dataclasses import replace
from itertools import combinations, product
from math import inf
from types import SimpleNamespace
from unittest.mock import Mock, call

import pytest

from totemd.config.timing import FAILURE_TIMEOUT_MAX_S
from totemd.node.context import NodeContext
from totemd.node.files import Files
from totemd.node.presence import Presence, expect_keepalive
from totemd.node.voting import BOUND_FILE, NodeVoting
from totemd.services.cpg.events import CpgMember
from totemd.services.pauses import PAUSE_MAX_S
from worlds.small_configuration import small_configuration

BASE = small_configuration("10.0.0.1", "10.0.0.2", "10.0.0.3")
PID = 7


def subsets(nodes):
    return [subset for size in range(len(nodes) + 1) for subset in combinations(nodes, size)]


def context_with(votes=(1, 1, 1), **quorum):
    nodes = tuple(replace(node, quorum_votes=count) for node, count in zip(BASE.nodes, votes, strict=True))
    configuration = replace(BASE, nodes=nodes, quorum=replace(BASE.quorum, **quorum))
    return NodeContext(configuration, Mock(), 100.0)


def wait(context, seconds):
    context.now += seconds
    context.timers.run(context.now)


def watching_a_store(context):
    """Return a presence with leases from nodes 1 to 4, of which 4 is unlisted, and the ring's state that it reads."""
    core = SimpleNamespace(
        detector=SimpleNamespace(lease=SimpleNamespace(members=(1, 2, 3, 4)), counted=None),
    )
    cpg = SimpleNamespace(members=lambda group: [CpgMember(1, PID)])
    presence = Presence(context, SimpleNamespace(core=core), cpg, lambda: context.configuration.votes)
    assert presence.watch(PID, 60, pytest.fail)
    assert presence.holds_lease()
    return presence, core


@pytest.mark.parametrize("device_votes", [0, 1, 2])
def test_a_term_lasts_while_the_grants_outweigh_all_other_votes(device_votes):
    device = {"device_model": "net", "device_votes": device_votes} if device_votes else {}
    for votes in ((1, 1, 1), (2, 1, 1), (0, 1, 3)):
        context = context_with(votes, **device)
        presence, core = watching_a_store(context)
        for granted, barred in product(subsets((1, 2, 3, 4)), ("", "removed")):
            term, _ = presence.confirm(PID, 60)
            lapses = presence.lapses
            inside = sum(count for nodeid, count in enumerate(votes, 1) if nodeid in granted)
            is_safe = inside > sum(votes) - inside + device_votes and not barred
            context.barred = barred
            core.detector.counted = granted
            assert presence.holds_lease() == is_safe
            assert presence.confirm(PID, 60) == ((term, granted) if is_safe else (0, ()))
            context.barred = ""
            presence.grants_changed(None)
            assert (presence.confirm(PID, 60)[0] > term) != is_safe
            assert (presence.lapses > lapses) != is_safe


def test_the_witness_counts_only_through_a_holder_that_grants_and_has_stayed():
    context = context_with((1, 1, 0), witness=object())
    for holder, nodes, former in product((0, 1, 2), subsets((1, 2, 3)), ((1,), (1, 2), (1, 2, 3))):
        presence, _ = watching_a_store(context)
        presence.ring_formed(former, ())
        has_both = {1, 2} <= set(nodes)
        presence.witness_changed(holder, nodes)
        assert bool(presence.confirm(PID, 60)[0]) == (has_both or holder in nodes)
        lapses = presence.lapses
        joined = {1, 2, 3} - set(nodes)
        presence.ring_formed((1, 2, 3), joined)
        keeps_witness = holder in nodes and joined.isdisjoint(former)
        assert (presence.lapses == lapses) == (has_both or keeps_witness)


def test_a_store_is_confirmed_only_by_a_running_daemon():
    context = context_with()
    presence, _ = watching_a_store(context)
    for stopping in (False, True):
        context.stopping = stopping
        assert bool(presence.confirm(PID, 60)[0]) != stopping


def test_a_store_is_watched_once_and_leaves_no_timer():
    context = context_with()
    presence, _ = watching_a_store(context)
    assert not presence.watch(PID, 60, pytest.fail)
    presence.unwatch(PID)
    assert presence.confirm(PID, 60) == (0, ())
    assert context.timers.next_deadline == inf


def test_a_stall_of_the_daemon_uses_up_a_quarter_of_a_keepalive_timeout():
    for steps_s in product((2, 100), repeat=4):
        context = context_with()
        expired = Mock()
        expect_keepalive(context, "client", 8, expired)
        for step_s in steps_s:
            assert context.timers.next_deadline == context.now + 2
            expired.assert_not_called()
            wait(context, step_s)
        expired.assert_called_once()


class Voter:
    """A node's voting, with a disk whose writes complete on request."""

    def __init__(self, context, stored=None, *, restarted=False, votequorum=None):
        self.ring = Mock()
        self.presence = Mock()
        self.writes = []
        self.files = Files({BOUND_FILE: stored}.get, self.writes.append)
        self.voting = NodeVoting(
            context,
            self.ring,
            self.files,
            votequorum,
            self.presence,
            lambda: context.configuration,
            restarted=restarted,
        )

    @property
    def promised_s(self):
        return self.ring.bound_stored.call_args.args[0]

    def complete_write(self, error=None):
        write = self.writes.pop(0)
        self.files.stored(write.name, write.ticket, error)
        return seconds_in(write)


def seconds_in(write):
    return int.from_bytes(write.data, "little") / 1000


@pytest.mark.parametrize("restarted", [False, True])
def test_a_restarted_node_waits_out_the_longest_promise_that_it_may_have_made(restarted):
    files_s = {
        None: 0,
        b"damaged": 0,
        (1).to_bytes(4, "little"): 0.001,
        (30_000).to_bytes(4, "little"): 30,
        b"\xff" * 4: FAILURE_TIMEOUT_MAX_S + PAUSE_MAX_S,
    }
    silence_s = BASE.totem.silence_s
    assert silence_s
    for stored, stored_s in files_s.items():
        voter = Voter(context_with(), stored, restarted=restarted)
        voter.voting.start()
        assert voter.ring.assume_previous_grants.mock_calls == [call(max(stored_s, silence_s), 100)] * restarted
        assert voter.promised_s == stored_s
        assert list(map(seconds_in, voter.writes)) == [silence_s] * (stored_s < silence_s)


def test_with_up_to_two_pending_writes_a_node_promises_only_what_a_crash_would_leave():
    for steps in product((20, 30, 40, "write"), repeat=3):
        context = context_with()
        voter = Voter(context, (30_000).to_bytes(4, "little"))
        voter.voting.start()
        disk_s = needed_s = 30
        for step in (*steps, "write", "write", "write"):
            if step != "write" and len(voter.writes) < 2:
                needed_s = voter.ring.needed_bound_s.return_value = step
                voter.voting.store_bound(needed_s)
                wait(context, 10)
            elif voter.writes:
                disk_s = voter.complete_write()
            assert voter.promised_s <= min([disk_s, *map(seconds_in, voter.writes)]), steps
        assert voter.promised_s == disk_s == needed_s


@pytest.mark.parametrize("expected_votes", [1, 5, 6])
def test_without_a_provider_quorum_is_a_majority_of_the_listed_and_the_expected_votes(expected_votes):
    voting = Voter(context_with((2, 1, 1), expected_votes=expected_votes)).voting
    for granted, reason in product(subsets((1, 2, 3, 4)), ("removed", "")):
        votes = len(set(granted) - {4}) + (1 in granted)
        voting.count_only(granted, ())
        voting.bar(reason)
        assert voting.claims_quorum() == (votes > 2 and votes > expected_votes / 2 and not reason)


def test_nodes_can_be_spared_if_the_rest_has_quorum_or_a_voter_can_get_the_witness():
    votequorum = Mock()
    voter = Voter(context_with((1, 1, 0)), votequorum=votequorum)
    voter.ring.core.membership.memb = (1, 2, 3)
    for is_ready, holds, is_majority, is_quorate in product((False, True), repeat=4):
        state = "ready" if is_ready else "unreachable"
        voter.voting.witness = SimpleNamespace(state=state, exchange=SimpleNamespace(holds=holds))
        voter.ring.core.detector.is_majority.return_value = is_majority
        votequorum.would_be_quorate.return_value = is_quorate
        for nodes in subsets((1, 2, 3)):
            if is_ready:
                assert voter.voting.can_spare(nodes) == bool({1, 2} - set(nodes))
            else:
                assert voter.voting.can_spare(nodes) == (is_quorate and (holds or is_majority))
