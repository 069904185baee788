"""Both sides of the join protocol: interruptions and crashes (R06), and rejected joiners (R07)."""

from collections.abc import Sequence
from dataclasses import replace
from itertools import pairwise
from math import inf

import pytest

from totemd.errors import BadPacket
from totemd.managed.boxes import open_box
from totemd.managed.change import Change
from totemd.managed.completion import AlreadyCompleted, Completion, CompletionPlanner
from totemd.managed.editing.nodelist import add_node, mark_leaving, remove_node
from totemd.managed.identity import Identity
from totemd.managed.join.authentication import Prover
from totemd.managed.join.issued_tickets import ABORTED_MAX, Tickets, TicketUse
from totemd.managed.join.joiner import JOIN_TIMEOUT_S, Close, Fail, Finish, Joiner, Propose, ReadGuards, Send, Warn
from totemd.managed.join.messages import (
    LENGTH_SIZE,
    Hello,
    Proof,
    Prove,
    Refused,
    Report,
    Reservation,
    Stored,
    decode,
    encode,
)
from totemd.managed.join.probe import ASK_UNICAST
from totemd.managed.join.sponsor import Sponsor
from totemd.managed.join.ticket import Ticket
from totemd.managed.node_status import joining_votes
from worlds.joining_world import (
    FINGERPRINT,
    KEYS,
    NOW,
    Conversation,
    Cut,
    Disk,
    World,
    hello_of,
    identity,
    introduce,
    listed,
    loaded,
    new_text,
    proofs_for,
    report_of,
)


def joiner(ticket: Ticket, number: int = 2, *, votes: int = 1, nodeid: int | None = None) -> Joiner:
    node = listed(number)
    return Joiner(ticket, identity(number), name=node.name, address=node.address, votes=votes, nodeid=nodeid)


def conversation(world: World, ticket: Ticket, number: int = 2, **more: int) -> Conversation:
    return Conversation(world, joiner(ticket, number, **more), Disk())


def refusal(talk: Conversation) -> Fail:
    before = talk.world.text
    outcome = talk.run()
    assert isinstance(outcome, Fail)
    assert talk.world.text == before
    return outcome


def test_a_join_from_end_to_end() -> None:
    world = World()
    talk = conversation(world, world.issue(votes=3), votes=3)
    assert talk.run() == Finish(2, JOIN_TIMEOUT_S)
    node = world.configuration.node(2)
    assert node is not None
    assert (node.name, node.quorum_votes, joining_votes(world.configuration, node)) == ("n2", 0, 3)
    assert talk.disk.reservation is not None
    assert talk.disk.reservation.keys == KEYS
    assert Change.decode(talk.disk.reservation.record).text == world.text
    assert world.changes == ["join"]


def test_a_joiner_gets_its_votes_once_it_is_a_member() -> None:
    """Votes are added one at a time, so that every old majority overlaps every new majority."""
    world = World()
    conversation(world, world.issue(votes=3), votes=3).run()
    completing = CompletionPlanner(1)
    for now, votes, wanted in ((10.0, 1, 3), (20.0, 2, 3), (30.0, 3, None)):
        completing.update(world.configuration, (1, 2), True, now)
        due = completing.decide(now)
        assert due is not None
        assert due.kind == "count"
        world.commit(due.kind, due.edit(world.text, 99))
        node = world.configuration.node(2)
        assert node is not None
        assert (node.quorum_votes, joining_votes(world.configuration, node)) == (votes, wanted)
    completing.update(world.configuration, (1, 2), True, 40.0)
    assert completing.decide(40.0) is None


def test_repeated_rejections_back_off() -> None:
    """Each attempt adds a history entry, so retries back off until something changes."""
    world = World()
    conversation(world, world.issue(), votes=1).run()
    completing, times, now = CompletionPlanner(1), [], 0.0
    for _ in range(9):
        completing.update(world.configuration, (1, 2), True, now)
        now = max(now, completing.next_deadline())
        assert completing.decide(now) is not None
        times.append(now)
    assert [later - before for before, later in pairwise(times)] == [1, 2, 4, 8, 16, 32, 60, 60]
    completing.update(world.configuration, (1, 2, 3), True, now)
    assert completing.next_deadline() == now + 1


def test_two_node_ends_with_the_vote_of_the_third_node() -> None:
    world = World()
    for number, members in ((2, (1, 2)), (3, (1, 3))):
        conversation(world, world.issue(number), number).run()
        assert world.configuration.quorum.two_node == (number == 3)
        completing = CompletionPlanner(1)
        completing.update(world.configuration, members, True, 0.0)
        due = completing.decide(0.0)
        assert due is not None
        assert ("two_node is now disabled" in due.what) == (number == 3)
        world.commit(due.kind, due.edit(world.text, 99))
        if number == 2:
            world.text = world.text.replace("quorum {\n", "quorum {\n    two_node: 1\n")
    assert "two_node" not in world.text
    assert not world.configuration.quorum.wait_for_all


def test_a_step_completed_by_another_change_is_not_repeated() -> None:
    """Two members may plan the same step at once; the slower one builds its change on the other's result."""
    world = World()
    conversation(world, world.issue(votes=2), votes=2).run()
    joining = world.text
    abort = Completion("abort-join", 2, "n2")
    first, last = Completion("count", 2, "n2", 1, joins=True), Completion("count", 2, "n2", 2)
    half = first.edit(joining, 3)
    counted = last.edit(half, 4)
    for due, text in (
        (abort, half),
        (abort, counted),
        (first, half),
        (first, counted),
        (last, counted),
        (Completion("leave", 2, "n2"), counted),
    ):
        with pytest.raises(AlreadyCompleted, match="of n2"):
            due.edit(text, 5)
    assert [node.nodeid for node in loaded(abort.edit(joining, 3)).nodes] == [1]


def test_a_voting_node_stays_listed_however_long_it_is_offline() -> None:
    world = World()
    conversation(world, world.issue(votes=2), votes=2).run()
    world.text = Completion("count", 2, "n2", 1, joins=True).edit(world.text, 3)
    completing = CompletionPlanner(1)
    completing.update(world.configuration, (1,), True, 0.0)
    assert completing.next_deadline() == inf


def test_a_node_without_votes_is_counted_as_one() -> None:
    world = World()
    conversation(world, world.issue(), votes=0).run()
    completing = CompletionPlanner(1)
    completing.update(world.configuration, (1, 2), True, 10.0)
    due = completing.decide(10.0)
    assert due is not None
    world.commit(due.kind, due.edit(world.text, 99))
    node = world.configuration.node(2)
    assert node is not None
    assert (node.quorum_votes, joining_votes(world.configuration, node)) == (0, None)


@pytest.mark.slow
def test_r05_joins_one_after_the_other() -> None:
    """31 joins get ids in join order, one version per change and the same configuration text."""
    world = World()
    for number in range(2, 33):
        talk = conversation(world, world.issue(number), number)
        assert talk.run() == Finish(number, JOIN_TIMEOUT_S)
        assert talk.disk.reservation is not None
        assert Change.decode(talk.disk.reservation.record).text == world.text
        completing = CompletionPlanner(1)
        completing.update(world.configuration, tuple(range(1, number + 1)), True, 0.0)
        due = completing.decide(0.0)
        assert due is not None
        world.commit(due.kind, due.edit(world.text, 99))
    configuration = world.configuration
    assert configuration.config_version == 1 + 2 * 31
    assert [node.nodeid for node in configuration.nodes] == list(range(1, 33))
    assert configuration.quorum.expected_votes == 32


def steps_of_a_join() -> int:
    world = World()
    talk = conversation(world, world.issue())
    talk.run()
    return talk.steps


@pytest.mark.parametrize("step", range(steps_of_a_join()))
@pytest.mark.parametrize("dies", ["joiner", "member", "both", "connection"])
def test_r06_interrupted_at_every_step_then_retried(step: int, dies: str) -> None:
    """The cluster keeps quorum and a retry with the same ticket succeeds, whichever side dies at any step."""
    world = World()
    ticket = world.issue()
    talk = conversation(world, ticket)
    talk.cut_at = step
    with pytest.raises(Cut):
        talk.run()
    assert world.configuration.quorum.expected_votes == 1
    if dies in ("joiner", "connection"):
        # Only a member that is still running notices the disconnect.
        for action in talk.sponsor.disconnected():
            assert isinstance(action, Propose)
            world.carry(talk.sponsor, action.kind)
    else:
        world.restart()
    again = Conversation(world, joiner(ticket), talk.disk)
    assert again.run() == Finish(2, JOIN_TIMEOUT_S)
    assert [node.nodeid for node in world.configuration.nodes] == [1, 2]
    assert world.configuration.quorum.expected_votes == 1
    assert world.configuration.removed == ()
    assert again.disk.reservation is not None
    assert Change.decode(again.disk.reservation.record).text == world.text


@pytest.mark.parametrize("step", range(steps_of_a_join()))
def test_r06_an_abandoned_join_leaves_nothing(step: int) -> None:
    world = World()
    before = world.configuration
    talk = conversation(world, world.issue())
    talk.cut_at = step
    with pytest.raises(Cut):
        talk.run()
    world.restart()
    completing = CompletionPlanner(1)
    completing.update(world.configuration, (1,), True, 0.0)
    assert completing.decide(JOIN_TIMEOUT_S - 1) is None
    due = completing.decide(JOIN_TIMEOUT_S + 0.0)
    if due is not None:
        assert due.kind == "abort-join"
        world.commit(due.kind, due.edit(world.text, 99))
    assert (world.configuration.nodes, world.configuration.removed) == (before.nodes, before.removed)
    # The same node can join again.
    assert isinstance(conversation(world, world.issue(2)).run(), Finish)


def test_a_ticket_is_for_one_node() -> None:
    world = World()
    ticket = world.issue()
    conversation(world, ticket).run()
    assert refusal(conversation(world, ticket, 3)).code == "used"
    [known] = world.tickets.all()
    assert [(use.who, use.what, use.nodeid) for use in known.uses] == [
        ("n2 (192.0.2.2)", "was added as node 2", 2),
        ("n3 (192.0.2.3)", "was refused (used)", 0),
    ]
    # The same node may retry, and gets the same result.
    assert conversation(world, ticket).run() == Finish(2, JOIN_TIMEOUT_S)
    assert world.changes == ["join"]


def test_tickets_that_are_refused() -> None:
    world = World()
    expired, stranger = world.issue(1, ttl_s=0), Ticket((), bytes(32), b"s" * 32, "sea", 1)
    named, other = world.issue(2, node_name="N7"), replace(world.issue(3), cluster="lake")
    assert refusal(conversation(world, expired)).code == "expired"
    assert refusal(conversation(world, stranger)).code == "ticket"
    assert refusal(conversation(world, named)).code == "name"
    assert refusal(conversation(world, other)).code == "cluster"
    revoked = world.issue(4)
    world.tickets.revoke(revoked.ident, NOW)
    assert refusal(conversation(world, revoked)).code == "revoked"
    assert refusal(conversation(world, named, 7, votes=2)).code == "votes"
    assert isinstance(conversation(world, named, 7).run(), Finish)


def test_no_quorum() -> None:
    world = World(quorate=False)
    assert refusal(conversation(world, world.issue())).code == "no_quorum"


def test_unreachable_changes_nothing() -> None:
    world = World()
    before = world.text
    talk = Conversation(world, joiner(world.issue()), Disk(), problems=("no way",))
    assert talk.run() == Fail("unreachable", ("no way",))
    assert world.text == before


def test_a_rejected_change_is_reported() -> None:
    world = World(refuses="n1: no")
    assert refusal(conversation(world, world.issue())) == Fail("rejected", ("n1: no",))


def test_ids_are_the_lowest_never_used() -> None:
    world = World()
    world.text = remove_node(add_node(add_node(world.text, listed(2)), listed(4)), 2, 9)
    assert conversation(world, world.issue(), 5).run() == Finish(3, JOIN_TIMEOUT_S)


def test_no_id_is_the_name_of_another_node() -> None:
    """Otherwise one daemon would mistake itself for the other node and reject the change."""
    world = World()
    world.text = add_node(world.text, replace(listed(3), name="2"))
    assert conversation(world, world.issue(), 5).run() == Finish(4, JOIN_TIMEOUT_S)


@pytest.mark.parametrize(
    ("change", "told"),
    [
        ({"name": "N1"}, "the name"),
        ({"name": "1"}, "the name"),
        ({"address": "192.0.2.1"}, "the address"),
        ({"uuid": identity(1).uuid}, "uuid"),
        ({"public_key": identity(1).public_key}, "public key"),
        ({"nodeid": 1}, "node id 1"),
        ({"nodeid": 9}, "removed node"),
        ({"uuid": identity(9).uuid}, "used to be n9"),
        ({"address": "2001:db8::2"}, "IPv4"),
        ({"address": "127.0.0.2"}, "loopback"),
        ({"name": "n1\n}"}, "invalid node name"),
    ],
)
def test_r07_duplicates_are_refused_before_anything_changes(change: dict[str, object], told: str) -> None:
    world = World()
    world.text = remove_node(add_node(world.text, listed(9)), 9, 2)
    before = world.text
    ticket = world.issue()
    hello = replace(hello_of(2, ticket), **change)  # type: ignore[arg-type] # the field's own type
    # The joiner has the matching private key, as with a cloned disk.
    key = identity(1 if "public_key" in change else 2).private_key
    sponsor = world.sponsor()
    [answer, _] = introduce(sponsor, hello, Identity(hello.uuid, key))
    assert isinstance(answer, Send)
    assert isinstance(answer.message, Refused)
    assert told in " ".join(answer.message.reasons)
    assert world.text == before
    sponsor.disconnected()
    # The attempt does not consume the ticket: the right node can still use it.
    assert isinstance(conversation(world, ticket).run(), Finish)


def test_a_pending_abort_completes_before_the_retry() -> None:
    """If a joiner dies after its reservation and retries at once, the earlier attempt is rolled back first."""
    world = World()
    ticket = world.issue()
    talk = conversation(world, ticket)
    talk.cut_at = steps_of_a_join() - 4
    with pytest.raises(Cut):
        talk.run()
    assert world.changes == ["join"]
    [undo] = talk.sponsor.disconnected()
    assert isinstance(undo, Propose)
    assert refusal(conversation(world, ticket)).code == "busy"
    world.carry(talk.sponsor, undo.kind)
    assert world.changes == ["join", "abort-join"]
    assert conversation(world, ticket).run() == Finish(2, JOIN_TIMEOUT_S)


def _greeted(world: World, ticket: Ticket, number: int) -> Sponsor:
    """Return a sponsor that has just told its joiner to probe."""
    sponsor = world.sponsor()
    [order] = introduce(sponsor, hello_of(number, ticket), identity(number))
    assert isinstance(order, Send)
    assert not isinstance(order.message, Refused)
    return sponsor


def _code(actions: Sequence[object]) -> str:
    """Return the refusal's error code."""
    [answer, _] = actions
    assert isinstance(answer, Send)
    assert isinstance(answer.message, Refused)
    return answer.message.code


def _owners(world: World) -> list[tuple[str, bytes | None]]:
    """Return the state and user of each ticket."""
    return [(ticket.state(NOW), ticket.used_by) for ticket in world.tickets.all()]


@pytest.mark.parametrize("is_refused", [False, True])
def test_a_host_that_gets_no_guards_leaves_the_nodelist_and_can_retry(is_refused: bool) -> None:
    world = World()
    ticket = world.issue()
    sponsor = _greeted(world, ticket, 2)
    sponsor.receive(report_of(2))
    assert world.carry(sponsor, "join") == [ReadGuards()]
    if is_refused:
        warning, *rest = sponsor.guards_unreadable("the store is down")
        assert isinstance(warning, Warn)
        assert "the store is down" in warning.text
        assert rest == [Send(Refused("guards", (warning.text,))), Close()]
    assert sponsor.disconnected() == [Propose("abort-join")]
    world.carry(sponsor, "abort-join")
    assert [node.nodeid for node in world.configuration.nodes] == [1]
    assert conversation(world, ticket).run() == Finish(2, JOIN_TIMEOUT_S)


def test_concurrent_joins_with_one_ticket_admit_one_node() -> None:
    world = World()
    ticket = world.issue()
    first, second = _greeted(world, ticket, 2), world.sponsor()
    assert _code(introduce(second, hello_of(3, ticket), identity(3))) == "busy"
    second.disconnected()
    assert first.receive(report_of(2)) == [Propose("join")]
    # The ticket is released if the change is rejected, and stays reserved while the outcome is unknown.
    first.rejected(("no",))
    first.disconnected()
    third = _greeted(world, ticket, 3)
    assert third.receive(report_of(3)) == [Propose("join")]
    assert _code(third.undecided("nobody knows")) == "busy"
    third.disconnected()
    used = world.tickets.find(ticket.digest)
    assert used is not None
    assert used.used_by == listed(3).uuid
    assert _code(introduce(world.sponsor(), hello_of(2, ticket), identity(2))) == "used"


def test_a_success_report_needs_proofs() -> None:
    world = World()
    before, ticket = world.text, world.issue()
    for proofs in ((), proofs_for(listed(3).address), ((1, ASK_UNICAST, bytes(16)),)):
        sponsor = _greeted(world, ticket, 2)
        assert _code(sponsor.receive(Report((), proofs))) == "unreachable"
        sponsor.disconnected()
    assert world.text == before
    assert _greeted(world, ticket, 2).receive(report_of(2)) == [Propose("join")]


def test_a_voting_member_cannot_join_again() -> None:
    world = World()
    world.text = add_node(world.text, listed(2))
    assert _code(introduce(world.sponsor(), hello_of(2, world.issue()), identity(2))) == "duplicate"


@pytest.mark.parametrize("stands_as", ["joining", "counted", "unknown"])
def test_public_node_data_is_not_enough_to_impersonate_it(stands_as: str) -> None:
    """The impostor has a valid ticket and the node's corosync.conf entry, but not its private key."""
    world = World()
    first = world.issue(1)
    if stands_as != "unknown":
        assert isinstance(conversation(world, first).run(), Finish)
    if stands_as == "counted":
        world.commit("count", Completion("count", 2, "n2", 1).edit(world.text, 99))
    before = world.text
    for ticket in (first, world.issue(2)):
        kept = _owners(world)
        sponsor = world.sponsor()
        [question] = sponsor.receive(hello_of(2, ticket))
        assert isinstance(question, Send)
        assert isinstance(question.message, Prove)
        eve = Identity(identity(2).uuid, identity(7).private_key)
        with pytest.raises(BadPacket):
            Prover(eve, FINGERPRINT).answer(question.message)
        # The challenge cannot be relayed to the real node, which sees a different certificate.
        with pytest.raises(BadPacket):
            Prover(identity(2), b"another certificate's fingerprint").answer(question.message)
        assert _code(sponsor.receive(Proof(bytes(32)))) == "identity"
        # Neither the attempt nor the disconnect affects the node or its ticket.
        assert sponsor.disconnected() == []
        assert (world.text, _owners(world), world.tickets.busy) == (before, kept, set())
        # The attempt is still recorded on the ticket.
        tried = world.tickets.find(ticket.digest)
        assert tried is not None
        assert tried.uses[-1] == TicketUse(NOW, "n2 (192.0.2.2)", "was refused (identity)")


def test_keys_are_for_the_joiner_alone() -> None:
    world = World()
    sponsor = world.sponsor()
    [question] = sponsor.receive(hello_of(2, world.issue()))
    assert isinstance(question, Send)
    assert isinstance(question.message, Prove)
    sponsor.receive(Prover(identity(2), FINGERPRINT).answer(question.message))
    sponsor.receive(report_of(2))
    assert world.carry(sponsor, "join") == [ReadGuards()]
    [answer] = sponsor.guards_read(b"")
    assert isinstance(answer, Send)
    assert isinstance(answer.message, Reservation)
    context = b"totemd join keys" + FINGERPRINT + identity(2).uuid
    assert open_box(identity(2), question.message.public_key, answer.message.keys, context) == KEYS
    for other in (identity(1), identity(3)):
        with pytest.raises(BadPacket):
            open_box(other, question.message.public_key, answer.message.keys, context)


def test_an_older_joiner_is_told_to_upgrade_and_leaves_nothing() -> None:
    world = World()
    ticket = world.issue()
    before, kept = world.text, _owners(world)
    sponsor = world.sponsor()
    assert _code(sponsor.receive(replace(hello_of(2, ticket), newest=2))) == "version"
    assert (world.text, _owners(world)) == (before, kept)
    assert isinstance(conversation(world, ticket).run(), Finish)


def test_a_joiner_takes_no_keys_before_the_challenge() -> None:
    world = World()
    new = joiner(world.issue())
    new.connected()
    [failure] = new.receive(Reservation(2, world.record(), KEYS, 300))
    assert failure.code == "protocol"


def test_an_out_of_order_message_ends_the_handshake() -> None:
    world = World()
    for first in (Report(()), Stored(), Proof(bytes(32))):
        sponsor = world.sponsor()
        assert _code(sponsor.receive(first)) == "protocol"
        assert not sponsor.authenticated


def test_two_that_join_at_once_get_two_ids() -> None:
    world = World()
    one, two = conversation(world, world.issue(1), 2), conversation(world, world.issue(2), 3)
    one.cut_at = 4  # after the probes, before the configuration change
    with pytest.raises(Cut):
        one.run()
    assert two.run() == Finish(2, JOIN_TIMEOUT_S)
    # While its first attempt is pending, the joiner is told to retry.
    again = conversation(world, world.issue(3), 2).run()
    assert isinstance(again, Fail)
    assert (again.code, again.again) == ("busy", True)
    assert one.sponsor.disconnected() == []
    assert conversation(world, world.issue(4), 2).run() == Finish(3, JOIN_TIMEOUT_S)
    assert {node.name for node in world.configuration.nodes} == {"n1", "n2", "n3"}


def test_only_the_lowest_voting_member_completes_a_join() -> None:
    world = World()
    world.text = add_node(add_node(world.text, listed(2)), listed(3, votes=0, joining=1))
    configuration = world.configuration
    deciders = []
    for me in (1, 2, 3):
        completing = CompletionPlanner(me)
        completing.update(configuration, (1, 2, 3), True, 0.0)
        deciders.append(completing.decide(0.0) is not None)
    assert deciders == [True, False, False]
    # Node 2 takes over from node 1; a partition without quorum does nothing.
    completing = CompletionPlanner(2)
    completing.update(configuration, (2, 3), False, 0.0)
    assert completing.decide(0.0) is None
    completing.update(configuration, (2, 3), True, 0.0)
    assert completing.decide(0.0) is not None
    # A step that had no effect is retried, but not immediately.
    assert completing.decide(0.5) is None
    assert completing.decide(1.5) is not None


def test_leaving_in_two_steps() -> None:
    """The votes are removed before the node, so that quorum does not depend on when the node stops."""
    world = World()
    world.text = add_node(world.text, listed(2))
    world.commit("leave", mark_leaving(world.text, 2))
    assert world.configuration.quorum.expected_votes == 1
    completing = CompletionPlanner(1)
    completing.update(world.configuration, (1, 2), True, 0.0)
    assert completing.decide(1e9) is None
    completing.update(world.configuration, (1,), True, 5.0)
    due = completing.decide(5.0)
    assert due is not None
    assert (due.kind, due.nodeid) == ("leave", 2)
    world.commit(due.kind, due.edit(world.text, 7))
    assert [(tomb.nodeid, tomb.version) for tomb in world.configuration.removed] == [(2, 7)]
    assert [node.nodeid for node in world.configuration.nodes] == [1]
    # The leaving node does not act, even if it has the lowest id.
    completing = CompletionPlanner(2)
    text = mark_leaving(add_node(add_node(new_text(), listed(2)), listed(3)), 2)
    completing.update(loaded(text), (2, 3), True, 0.0)
    assert completing.next_deadline() == inf


def test_a_ticket_is_invalidated_after_repeated_aborted_joins() -> None:
    """Each aborted join takes two entries of the bounded history."""
    world = World()
    ticket = world.issue()
    for _ in range(ABORTED_MAX):
        sponsor = _greeted(world, ticket, 2)
        assert sponsor.receive(report_of(2)) == [Propose("join")]
        world.commit("join", sponsor.compose())
        sponsor.committed()
        assert sponsor.disconnected() == [Propose("abort-join")]
        world.commit("abort-join", sponsor.compose())
        sponsor.committed()
    kept = Tickets.parse(world.tickets.to_bytes()).find(ticket.digest)
    assert kept is not None
    assert kept.aborted == ABORTED_MAX
    assert refusal(conversation(world, ticket)).code == "void"


def test_an_unusable_public_key_is_rejected() -> None:
    hello = Hello(1, bytes(32), "sea", "x", b"u" * 16, bytes(32), "192.0.2.2", 1, None)
    with pytest.raises(BadPacket, match="unusable public key"):
        decode(encode(hello)[LENGTH_SIZE:])


@pytest.mark.parametrize("uses", [2, 3, 7, 20])
def test_a_shared_ticket_admits_exactly_its_number_of_concurrent_hosts(uses: int) -> None:
    world = World()
    ticket = world.issue(uses=uses)
    sponsors = {number: world.sponsor() for number in range(2, uses + 3)}
    for number, sponsor in sponsors.items():
        introduce(sponsor, hello_of(number, ticket), identity(number))
    *admitted, surplus = [sponsor.receive(report_of(number)) for number, sponsor in sponsors.items()]
    assert admitted == [[Propose("join")]] * uses
    assert "has been used" in str(surplus)
    for number in range(2, uses + 2):
        world.carry(sponsors[number], "join")
    assert len(world.configuration.nodes) == uses + 1

    # An aborted join gives one use back, and that survives a restart.
    assert sponsors[2].disconnected() == [Propose("abort-join")]
    world.carry(sponsors[2], "abort-join")
    before = world.tickets.all()
    world.restart()
    assert world.tickets.all() == before
    assert (before[0].state(NOW), len(before[0].users)) == ("open", uses - 1)
    # A host that resumes its join takes no second use.
    sponsor = world.sponsor()
    assert introduce(sponsor, hello_of(3, ticket), identity(3)) == [ReadGuards()]
    [resumed] = sponsor.guards_read(b"")
    assert isinstance(resumed, Send)
    assert isinstance(resumed.message, Reservation)
    assert world.tickets.all()[0].users == before[0].users


def test_a_ticket_that_is_revoked_while_the_cluster_decides_gets_no_keys() -> None:
    world = World()
    ticket = world.issue()
    sponsor = world.sponsor()
    introduce(sponsor, hello_of(2, ticket), identity(2))
    sponsor.receive(report_of(2))
    world.commit("join", sponsor.compose())
    world.tickets.revoke(ticket.ident, NOW)
    sent = [action.message for action in sponsor.committed() if isinstance(action, Send)]
    assert [type(message) for message in sent] == [Refused]


def test_a_ticket_that_is_revoked_while_the_guards_are_read_gets_no_keys_and_no_place() -> None:
    world = World()
    ticket = world.issue()
    sponsor = _greeted(world, ticket, 2)
    sponsor.receive(report_of(2))
    assert world.carry(sponsor, "join") == [ReadGuards()]
    world.tickets.revoke(ticket.ident, NOW)
    answer, *rest = sponsor.guards_read(b"")
    assert isinstance(answer, Send)
    assert isinstance(answer.message, Refused)
    assert answer.message.code == "revoked"
    # Only the end of the connection takes the host out of the nodelist, and that must not be up to the host.
    assert rest == [Close()]
    assert sponsor.disconnected() == [Propose("abort-join")]
    world.carry(sponsor, "abort-join")
    assert [node.nodeid for node in world.configuration.nodes] == [1]
    assert world.tickets.all()[0].revoked
