"""The "changes" service applies changes one at a time, on all nodes together."""

import pytest

from totemd.errors import BadPacket
from totemd.ids import RingId
from totemd.managed.change import Change
from totemd.managed.editing.nodelist import ListedNode, remove_node, replace_host, set_votes
from totemd.services.changes import Outcome
from totemd.services.changes.dry_runs import DRY_RUN_TIMEOUT_S
from totemd.services.changes.ledger import Accepted
from totemd.services.changes.proposals import DECIDE_S, PROPOSALS_MAX
from totemd.services.changes.store import PENDING_PARSES_MAX, ChangeStore
from totemd.services.questions.service import OPEN_MAX
from totemd.wire.changes import VERSION_LIMIT, ChangesFunction, State, decode_changes, encode_changes
from worlds.changes_cluster import ChangesCluster, ChangesWithQuestions, cluster_text
from worlds.service_cluster import FakeHost


class Unasked(list[tuple[bytes, str]]):
    """A queue that discards configuration check requests."""

    def append(self, question: tuple[bytes, str]) -> None:
        pass


def three() -> ChangesCluster:
    cluster = ChangesCluster({1: 1, 2: 1, 3: 1})
    cluster.ring.form({1, 2, 3})
    cluster.settle()
    return cluster


def test_a_change_is_in_force_on_all_nodes_at_once() -> None:
    cluster = three()
    ident = cluster.propose(2, cluster.change(2, token="1500"))
    cluster.settle()
    assert cluster.outcomes[ident].accepted
    assert cluster.outcomes[ident].version == 2
    assert cluster.versions() == [2, 2, 2]
    assert {environment.active.totem.token_timeout_s for environment in cluster.environment.values()} == {2.15}
    assert all("config_version: 2\n" in environment.written[-1] for environment in cluster.environment.values())


def test_a_change_that_a_node_refuses_changes_nothing_and_its_reason_is_told() -> None:
    cluster = three()
    cluster.environment[3].refuses = "no such interface here"
    ident = cluster.propose(1, cluster.change(1, token="1500"))
    cluster.settle()
    outcome = cluster.outcomes[ident]
    assert not outcome.accepted
    assert outcome.reasons == {3: "no such interface here"}
    assert cluster.versions() == [1, 1, 1]
    assert [entry.outcome for entry in cluster.service(2).history()] == ["committed", "rejected"]


@pytest.mark.parametrize(
    ("line", "problem"), [("uid: typo", 'no user "typo"'), ("gid: gone", 'no group "gone"'), ("uid: 7", "")]
)
def test_only_a_newly_listed_name_must_exist(line: str, problem: str) -> None:
    text = cluster_text({1: 1}) + "uidgid {\nuid: gone\n}\n"
    cluster = ChangesCluster({1: 1}, text)
    cluster.ring.form({1})
    cluster.settle()
    ident = cluster.propose(1, cluster.change(1, f"uidgid {{\n{line}\n}}\n{text}"))
    cluster.settle()
    assert cluster.outcomes[ident].accepted == (not problem)
    assert problem in cluster.outcomes[ident].reasons.get(1, "")


def test_a_confirmed_version_is_followed_by_the_next() -> None:
    cluster = three()
    cluster.propose(1, cluster.change(1, token="1500"))
    cluster.settle()
    assert not cluster.service(1).confirmed
    cluster.wait(6)
    assert all(cluster.service(nodeid).confirmed for nodeid in (1, 2, 3))
    ident = cluster.propose(3, cluster.change(3, join="60"))
    cluster.settle()
    assert cluster.outcomes[ident].version == 3
    assert cluster.versions() == [3, 3, 3]


def test_a_change_with_an_unknown_outcome_is_not_reported_as_rejected() -> None:
    cluster = three()
    ident = cluster.propose(3, cluster.change(3, token="1500"))
    cluster.step(3)  # PROPOSE has been ordered
    cluster.environment[1].answer()  # node 1 has accepted it; nobody else has
    cluster.ring.form({3}, {1, 2})
    cluster.environment[2].refuses = cluster.environment[1].refuses = None
    for _ in range(200):
        cluster.step(3)
    cluster.pass_time(60)
    assert cluster.outcomes[ident].undecided
    cluster.settle()
    assert cluster.versions(1, 2) == [2, 2], "nodes 1 and 2 have quorum, and node 1 has accepted it"
    assert cluster.versions(3) == [1]
    cluster.ring.form({1, 2, 3})
    cluster.settle()
    assert cluster.versions() == [2, 2, 2]


@pytest.mark.parametrize("is_sent", [False, True])
def test_a_change_that_expires_behind_another_is_undecided_once_it_was_sent(is_sent) -> None:
    cluster = three()
    cluster.propose(1, cluster.change(1, token="1500"))
    if not is_sent:
        cluster.step(1)
    ident = cluster.propose(2, cluster.change(2, token="2000"))
    cluster.step(1)
    cluster.pass_time(DECIDE_S + 1)
    assert (cluster.outcomes[ident].accepted, cluster.outcomes[ident].undecided) == (False, is_sent)


def test_r12_versions_never_diverge_while_a_member_is_stalled() -> None:
    """The member's disk hangs. The others soon proceed, and it switches versions with them."""
    cluster = three()
    cluster.environment[2].disk.held = True
    ident = cluster.propose(1, cluster.change(1, token="1500"))
    for _ in range(8):
        cluster.wait(0.5)
        assert cluster.versions() == [1, 1, 1]
    pending = cluster.service(3).pending()
    assert pending is not None
    assert (pending["prepared"], pending["waiting"]) == ([1, 3], [2])
    for _ in range(8):
        cluster.wait(0.5)
        assert len(set(cluster.versions())) == 1
    assert cluster.outcomes[ident].accepted
    assert cluster.outcomes[ident].reasons == {
        2: "saving the configuration change has stalled: the disk has not responded for 5 s"
    }
    cluster.environment[2].disk.held = False
    cluster.wait(6)
    ident = cluster.propose(1, cluster.change(1, token="1600"))
    cluster.settle()
    assert (cluster.outcomes[ident].accepted, cluster.outcomes[ident].reasons) == (True, {})
    assert cluster.versions() == [3, 3, 3]


def test_a_change_is_withdrawn_if_a_member_does_not_reply() -> None:
    cluster = three()
    questions, cluster.environment[2].questions = cluster.environment[2].questions, Unasked()
    ident = cluster.propose(1, cluster.change(1, token="1500"))
    cluster.wait(9)
    behind = cluster.propose(3, cluster.change(3, join="60"))
    cluster.wait(3)
    assert not cluster.outcomes[ident].accepted
    assert "node 2" in cluster.outcomes[ident].why
    assert [cluster.service(nodeid).history()[-1].why for nodeid in (1, 2, 3)] == [cluster.outcomes[ident].why] * 3
    assert cluster.versions() == [1, 1, 1]
    cluster.wait(12)
    assert "node 2" in cluster.outcomes[behind].why
    cluster.environment[2].questions = questions


def test_r05_each_commit_raises_the_version_once_with_identical_bytes() -> None:
    cluster = three()
    versions = []
    for number in range(4):
        ident = cluster.propose(1 + number % 3, cluster.change(1 + number % 3, join=str(50 + number)))
        cluster.settle()
        cluster.wait(6)
        versions.append(cluster.outcomes[ident].version)
    assert versions == [2, 3, 4, 5]
    assert len({environment.written[-1] for environment in cluster.environment.values()}) == 1
    assert all(len(environment.written) == 4 for environment in cluster.environment.values())


def test_a_commit_seen_by_one_node_is_rolled_forward_by_the_others() -> None:
    cluster = three()
    ident = cluster.propose(1, cluster.change(1, token="1500"))
    while not any(message[0] == 5 for message in cluster.node(1).host.queue):  # COMMIT, from the lowest node id
        for nodeid in (1, 2, 3):
            cluster.step(nodeid)
    cluster.ring.form({1}, {2, 3}, last_words=1)
    cluster.settle()
    assert cluster.outcomes[ident].accepted
    assert cluster.versions() == [2, 2, 2]
    assert cluster.service(1).current() == cluster.service(3).current()


def test_a_node_that_crashed_after_prepared_has_it_in_doubt_and_others_decide() -> None:
    cluster = three()
    cluster.propose(1, cluster.change(1, token="1500"))
    while cluster.service(1).pending() is None or 2 not in cluster.service(1).pending()["prepared"]:  # type: ignore[index,operator]
        for nodeid in (2, 3):
            cluster.step(nodeid)
        cluster.step(1)
    for nodeid in (1, 2, 3):
        cluster.crash(nodeid)
    cluster.ring.form({2, 3})
    cluster.settle()
    assert cluster.versions(2, 3) == [2, 2]


def test_of_two_concurrent_changes_one_commits_and_one_conflicts() -> None:
    cluster = three()
    idents = [cluster.propose(nodeid, cluster.change(nodeid, join=str(40 + nodeid))) for nodeid in (1, 2, 3)]
    cluster.settle()
    outcomes = [cluster.outcomes[ident] for ident in idents]
    assert sorted(outcome.accepted for outcome in outcomes) == [False, False, True]
    assert {outcome.why for outcome in outcomes} == {
        "",
        "the change is based on version 1 but the current version is 2",
    }
    assert cluster.versions() == [2, 2, 2]


def test_a_version_that_does_not_regain_quorum_is_rolled_back() -> None:
    cluster = three()
    cluster.propose(1, cluster.change(1, token="1500"))
    cluster.settle()
    cluster.ring.form({1}, {2}, {3})
    cluster.settle()
    cluster.wait(29)
    assert cluster.versions() == [2, 2, 2]
    cluster.wait(3)
    assert cluster.versions() == [1, 1, 1]
    cluster.ring.form({1, 2}, {3})
    cluster.settle()
    assert cluster.versions() == [3, 3, 1]
    assert cluster.service(1).active().kind == "rollback"
    assert "token" not in cluster.service(1).active().text.replace("crypto", "")
    cluster.ring.form({1, 2, 3})
    cluster.settle()
    assert cluster.versions() == [3, 3, 3]
    assert [entry.outcome for entry in cluster.service(1).history()] == ["committed", "rolled-back", "committed"]


def test_a_confirmed_version_overrides_a_local_rollback() -> None:
    cluster = three()
    cluster.propose(1, cluster.change(1, token="1500"))
    cluster.settle()
    cluster.ring.form({1, 2}, {3})
    cluster.settle()
    cluster.wait(40)
    assert cluster.service(1).confirmed
    assert cluster.versions() == [2, 2, 1]
    cluster.ring.form({1, 2, 3})
    cluster.settle()
    assert cluster.versions() == [2, 2, 2]
    assert cluster.service(3).confirmed


def test_votes_change_by_one_at_a_time() -> None:
    cluster = three()
    text = cluster.service(1).current().text
    two_more = cluster.propose(1, cluster.change(1, set_votes(text, 1, 3)))
    cluster.settle()
    assert "one vote at a time" in cluster.outcomes[two_more].reasons[2]
    one_more = cluster.propose(1, cluster.change(1, set_votes(text, 1, 2)))
    cluster.settle()
    assert cluster.outcomes[one_more].accepted
    assert cluster.environment[3].active.quorum.expected_votes == 4


def test_a_removed_node_exits_and_the_others_continue() -> None:
    cluster = three()
    ident = cluster.propose(1, cluster.change(1, remove_node(cluster.service(1).current().text, 3, 2)))
    cluster.settle()
    assert cluster.outcomes[ident].accepted
    assert cluster.versions(1, 2) == [2, 2]
    (shutdown,) = cluster.node(3).host.shutdowns
    assert "taken out of the cluster" in shutdown[0]


def test_a_replaced_host_exits_without_storing_its_successors_configuration() -> None:
    cluster = three()
    cluster.ring.form({1, 2}, {3})
    cluster.settle()
    address = cluster.environment[3].configuration().local.address
    successor = ListedNode(3, "n3", address, b"u" * 16, b"k" * 32, 0, 1)
    cluster.propose(1, cluster.change(1, replace_host(cluster.service(1).current().text, successor, 2)))
    cluster.settle()
    cluster.ring.form({1}, {2, 3})
    cluster.settle()
    (shutdown,) = cluster.node(3).host.shutdowns
    assert "was replaced by another host" in shutdown[0]
    assert cluster.versions() == [2, 2, 1]


def test_a_dry_run_asks_everybody_and_changes_nothing() -> None:
    cluster = three()
    cluster.environment[3].refuses = "no such interface here"
    outcomes: list[Outcome] = []
    cluster.service(1).dry_run(cluster.text, outcomes.append)
    cluster.settle()
    assert [outcome.reasons for outcome in outcomes] == [{3: "no such interface here"}]
    assert cluster.versions() == [1, 1, 1]
    assert cluster.service(2).pending() is None


def test_a_node_that_was_offline_applies_the_transferred_version() -> None:
    cluster = three()
    cluster.ring.form({1, 2}, {3})
    cluster.settle()
    cluster.propose(1, cluster.change(1, token="1500"))
    cluster.settle()
    cluster.wait(6)
    outcomes: list[Outcome] = []
    cluster.service(3).catch_up(cluster.service(1).record_for(3), None, outcomes.append)
    cluster.settle()
    assert [outcome.accepted for outcome in outcomes] == [True]
    assert (cluster.environment[3].rings_wanted, cluster.versions(3)) == (1, [1])
    cluster.ring.form({3})
    cluster.settle()
    assert cluster.versions() == [2, 2, 2]


def two_versions_behind() -> tuple[ChangesCluster, list[bytes]]:
    """Commit versions 2 and 3 on node 1 alone; return the cluster and both records."""
    cluster = ChangesCluster({1: 3, 2: 1, 3: 1})
    cluster.ring.form({1}, {2}, {3})
    cluster.settle()
    records = []
    for token in ("1500", "1600"):
        cluster.propose(1, cluster.change(1, token=token))
        cluster.settle()
        cluster.wait(6)
        records.append(cluster.service(1).record_for(0))
    return cluster, records


def test_transferred_keys_are_fetched_again_after_a_crash_before_writing() -> None:
    cluster, records = two_versions_behind()
    cluster.service(3).catch_up(records[1], b"new keys", lambda outcome: None)
    cluster.settle()
    cluster.ring.form({3})
    cluster.environment[3].answer()
    cluster.crash(3)
    assert (cluster.service(3).current().version, cluster.environment[3].keys) == (3, b"the first keys")
    cluster.service(3).catch_up(records[1], b"new keys", lambda outcome: None)
    cluster.settle()
    cluster.ring.form({3})
    cluster.settle()
    assert cluster.environment[3].keys == b"new keys"
    before = cluster.environment[3].rings_wanted
    cluster.service(3).catch_up(records[1], b"new keys", lambda outcome: None)
    cluster.settle()
    assert cluster.environment[3].rings_wanted == before, "it has it all"


def test_transferred_keys_survive_a_record_without_keys() -> None:
    cluster, records = two_versions_behind()
    for nodeid, record in ((2, records[1]), (3, records[0])):
        cluster.service(nodeid).catch_up(record, b"new keys", lambda outcome: None)
    cluster.settle()
    cluster.ring.form({2, 3})
    cluster.settle()
    assert cluster.versions(2, 3) == [3, 3]
    assert [cluster.environment[nodeid].keys for nodeid in (2, 3)] == [b"new keys"] * 2


def test_a_node_missing_from_a_transferred_version_exits() -> None:
    cluster = three()
    cluster.ring.form({1, 2}, {3})
    cluster.settle()
    cluster.propose(1, cluster.change(1, remove_node(cluster.text, 3, 2)))
    cluster.settle()
    outcomes: list[Outcome] = []
    cluster.service(3).catch_up(cluster.service(1).record_for(0), None, outcomes.append)
    cluster.settle()
    assert [outcome.accepted for outcome in outcomes] == [False]
    assert "was taken out of the cluster" in cluster.node(3).host.shutdowns[0][0]


@pytest.mark.parametrize(("waited_s", "version"), [(0, 1), (29, 1), (31, 2)])
def test_a_rolled_back_node_adopts_a_version_that_stays_active_elsewhere(waited_s: int, version: int) -> None:
    cluster = ChangesCluster({1: 1, 2: 1, 3: 1, 4: 1})
    cluster.ring.form({1, 2, 3, 4})
    cluster.settle()
    cluster.propose(1, cluster.change(1, token="1500"))
    cluster.settle()
    cluster.ring.form({1, 2}, {3}, {4})
    cluster.settle()
    for seconds in (0, 31, waited_s):
        host = cluster.node(3).host
        host.now += seconds
        for name in list(host.timers):
            host.fire(name)
        cluster.settle()
    assert cluster.versions(2, 3) == [2, 1]
    cluster.service(3).catch_up(cluster.service(1).record_for(0), None, lambda outcome: None)
    cluster.settle()
    cluster.ring.form({3})
    cluster.settle()
    assert cluster.versions(2, 3) == [2, version]


def test_validation_resumes_once_the_backlog_is_checked() -> None:
    cluster = three()
    environment = cluster.environment[1]
    store = ChangeStore(cluster.node(1).host, environment, cluster.disks[1].files, environment.active)
    answers: list[object] = []
    idents = [number.to_bytes(16, "big") for number in range(PENDING_PARSES_MAX + 3)]
    for ident in idents:
        store.examine(ident, cluster.text, answers.append)
    assert len(answers) == 3
    for ident, _ in environment.questions[-PENDING_PARSES_MAX:]:
        store.configuration_checked(ident, "no")
    assert len(answers) == 3 + PENDING_PARSES_MAX
    environment.questions.clear()
    for ident in idents[:PENDING_PARSES_MAX]:
        store.examine(ident, cluster.text, answers.append)
    assert len(environment.questions) == PENDING_PARSES_MAX


def test_a_failed_write_undoes_its_own_vote_and_no_later_one(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = three()
    environment = cluster.environment[1]
    tickets: list[bytes] = []
    monkeypatch.setattr(environment, "store", lambda name, data, ticket: tickets.append(ticket))
    change = Change(b"c" * 16, "edit", 1, 2, cluster.text)
    first, second = (Accepted(seq, 1, (1, 2, 3), False, change) for seq in (8, 12))
    for votes, error, kept in (([first], None, first), ([first], "full", None), ([first, second], "full", second)):
        tickets.clear()
        store = ChangeStore(cluster.node(1).host, environment, cluster.disks[1].files, environment.active)
        for vote in votes:
            store.accept(vote, lambda _: None)
        store.change_stored(tickets[0], error)
        assert store.ledger.accepted == kept


def test_the_maximum_version_number_is_rejected() -> None:
    for fields in ((VERSION_LIMIT, 1, 1), (1, VERSION_LIMIT, 1), (1, 1, VERSION_LIMIT)):
        version, highest, accepted = fields
        ring = RingId(1, 4)
        state = State(ring, version, bytes(16), bytes(16), 0, highest, 8, 1, accepted, bytes(16), (1,))
        with pytest.raises(BadPacket, match="absurd version"):
            decode_changes(ChangesFunction.STATE, encode_changes(state))


def test_invalid_stored_state_is_rejected_at_startup() -> None:
    cluster = three()
    environment = cluster.environment[1]
    for stored in ({}, {"committed": b"\x90"}, {**environment.disk.files, "state": b"\x91\x01"}):
        with pytest.raises(BadPacket):
            ChangesWithQuestions(FakeHost(1), environment, stored, environment.active)


def decided_at_node_1_alone() -> tuple[ChangesCluster, bytes]:
    """Prepare a change on all nodes, but deliver COMMIT only to node 1. Nodes 2 and 3 form another ring."""
    cluster = three()
    ident = cluster.propose(1, cluster.change(1, token="1500"))
    while not any(message[0] == 5 for message in cluster.node(1).host.queue):
        for nodeid in (1, 2, 3):
            cluster.step(nodeid)
    cluster.node(1).host.queue[:] = [message for message in cluster.node(1).host.queue if message[0] == 5]
    cluster.ring.form({1}, {2, 3}, last_words=1)
    assert (cluster.outcomes[ident].accepted, cluster.versions()) == (True, [2, 1, 1])
    return cluster, ident


def test_an_in_doubt_change_blocks_later_changes() -> None:
    cluster, _ = decided_at_node_1_alone()
    other = cluster.propose(2, cluster.change(2, join="60"))
    cluster.settle()
    assert cluster.outcomes[other].why == "the change is based on version 1 but the current version is 2"
    assert cluster.versions() == [2, 2, 2]
    assert cluster.service(2).current() == cluster.service(1).current()


def test_a_node_that_cannot_apply_a_possibly_decided_change_exits() -> None:
    cluster, _ = decided_at_node_1_alone()
    cluster.crash(3)
    cluster.environment[3].refuses = "no such interface any more"
    cluster.ring.form({1}, {2, 3})
    cluster.settle()
    ((reason, status, _),) = cluster.node(3).host.shutdowns
    assert (reason, status) == ("configuration version 2 cannot be used on this node: no such interface any more", 1)
    assert cluster.service(2).pending() is not None
    cluster.ring.form({1, 2})
    cluster.settle()
    assert cluster.versions(1, 2) == [2, 2]
    assert [entry.outcome for entry in cluster.service(2).history()] == ["committed", "committed"]


def test_members_of_a_ring_roll_back_together() -> None:
    cluster = ChangesCluster(dict.fromkeys(range(1, 6), 1))
    cluster.ring.form({1, 2, 3, 4, 5})
    cluster.settle()
    cluster.propose(1, cluster.change(1, token="3500"))
    cluster.settle()
    cluster.ring.form({1}, {2}, {3}, {4}, {5})
    cluster.settle()
    cluster.wait(20)
    cluster.crash(2)
    cluster.ring.form({1, 2})
    cluster.settle()
    for _ in range(40):
        cluster.pass_time(0.5)
        for _ in range(6):
            assert len(set(cluster.versions(1, 2))) == 1
            cluster.step(1)
            cluster.step(2)
    assert cluster.versions(1, 2) == [1, 1]


def test_without_quorum_nothing_is_committed() -> None:
    cluster = three()
    ident = cluster.propose(2, cluster.change(2, token="1500"))
    cluster.step(2)
    cluster.environment[1].quorate = lambda: False  # type: ignore[method-assign]
    cluster.wait(12)
    assert (cluster.outcomes[ident].accepted, cluster.outcomes[ident].why) == (False, "quorum was lost")
    assert cluster.versions() == [1, 1, 1]


def test_a_quorum_device_vote_does_not_count_for_changes() -> None:
    device = "provider: corosync_votequorum\n    device {\n        model: net\n        votes: 1\n    }\n"
    text = cluster_text({1: 1, 2: 1}).replace("provider: corosync_votequorum\n", device)
    cluster = ChangesCluster({1: 1, 2: 1}, text)
    cluster.device_votes_for = {1}
    cluster.ring.form({1})
    cluster.settle()
    assert cluster.environment[1].quorate()
    refused = cluster.propose(1, cluster.change(1, token="1500"))
    cluster.wait(12)
    outcome = cluster.outcomes[refused]
    assert (outcome.accepted, outcome.quorate) == (False, False)
    assert "1 of 2 are present: the quorum device's vote does not count" in outcome.why
    cluster.ring.form({1, 2})
    cluster.settle()
    made = cluster.propose(1, cluster.change(1, token="1500"))
    cluster.settle()
    assert cluster.outcomes[made].accepted


def test_a_lone_node_cannot_remove_itself() -> None:
    """No remaining node would have validated the votes, and the others could never regain quorum."""
    cluster = ChangesCluster({1: 3, 2: 1})
    cluster.ring.form({1})
    cluster.settle()
    ident = cluster.propose(1, cluster.change(1, remove_node(cluster.service(1).current().text, 1, 2)))
    cluster.settle()
    assert "must keep at least one current ring member" in cluster.outcomes[ident].reasons[1]
    assert cluster.versions()[0] == 1


FULL = "No space left on device"


def test_a_node_that_cannot_store_a_change_abstains() -> None:
    cluster = three()
    cluster.environment[2].disk.refuses = FULL
    ident = cluster.propose(2, cluster.change(2, token="1500"))
    cluster.settle()
    assert cluster.outcomes[ident].accepted
    assert cluster.outcomes[ident].reasons == {2: FULL}
    assert cluster.versions() == [2, 2, 2]
    cluster.wait(6)
    # The others have stored the change. Node 2 restarts with the old version and fetches the new one.
    cluster.crash(2)
    assert cluster.versions(2) == [1]
    cluster.ring.form({2, 3})
    cluster.settle()
    assert cluster.versions(2, 3) == [2, 2]
    # Only node 3 could store another change, so a later quorum of nodes 1 and 2 would not know it.
    ident = cluster.propose(3, cluster.change(3, join="60"))
    cluster.settle()
    outcome = cluster.outcomes[ident]
    assert (outcome.accepted, outcome.undecided) == (False, False)
    assert outcome.reasons == {2: f"it cannot be stored: {FULL}"}
    cluster.environment[2].disk.refuses = ""
    cluster.wait(2)
    ident = cluster.propose(3, cluster.change(3, join="60"))
    cluster.settle()
    assert cluster.outcomes[ident].accepted
    cluster.crash(2)
    assert cluster.versions(2) == cluster.versions(3)


def test_where_a_majority_cannot_store_a_change_it_is_refused_at_once() -> None:
    cluster = three()
    for nodeid in (1, 3):
        cluster.environment[nodeid].disk.refuses = FULL
    for _ in range(2):
        ident = cluster.propose(1, cluster.change(1, token="1500"))
        cluster.settle()
        assert not cluster.outcomes[ident].accepted
        assert set(cluster.outcomes[ident].reasons) & {1, 3}
    assert cluster.versions() == [1, 1, 1]


def test_a_change_withdrawn_on_full_disks_does_not_block_the_next_ring() -> None:
    cluster = ChangesCluster({1: 1, 2: 1, 3: 1})
    cluster.ring.form({1, 2}, {3})
    cluster.settle()
    cluster.environment[2].refuses = "no such interface here"
    cluster.propose(1, cluster.change(1, token="1500"))
    while cluster.service(1).pending() is None or 1 not in cluster.service(1).pending()["prepared"]:  # type: ignore[index,operator]
        cluster.step(1)
        cluster.step(2)
    for nodeid in (1, 2):
        cluster.environment[nodeid].disk.refuses = FULL
    cluster.settle()
    cluster.ring.form({1, 2, 3})
    cluster.settle()
    for nodeid in (1, 2):
        cluster.environment[nodeid].disk.refuses = ""
    cluster.environment[2].refuses = None
    cluster.wait(15)
    assert all(cluster.service(nodeid).settled for nodeid in (1, 2, 3))
    ident = cluster.propose(2, cluster.change(2, join="60"))
    cluster.settle()
    assert cluster.outcomes[ident].accepted


def test_a_queued_change_is_cancelled_when_its_client_disconnects() -> None:
    cluster = three()
    cluster.environment[2].questions = Unasked()
    stuck, waiting = cluster.change(1, token="1500"), cluster.change(3, join="60")
    cluster.propose(1, stuck)
    cluster.settle()
    cluster.propose(3, waiting)
    cluster.settle()
    cluster.service(3).drop(waiting.ident)
    assert not cluster.outcomes[waiting.ident].accepted
    cluster.service(1).drop(stuck.ident)
    assert stuck.ident not in cluster.outcomes, "the others have it already"
    cluster.environment[2].questions = []
    cluster.wait(40)
    assert {entry.ident for entry in cluster.service(3).history()} & {stuck.ident, waiting.ident} == {stuck.ident}


def test_an_in_flight_change_is_rejected_when_its_client_disconnects() -> None:
    cluster = three()
    change = cluster.change(3, token="1500")
    cluster.propose(3, change)
    cluster.service(3).drop(change.ident)
    cluster.settle()
    assert cluster.outcomes[change.ident].reasons == {3: "the requesting client has disconnected"}
    # The same holds if the ring breaks before any node has received the proposal.
    lost = cluster.change(3, token="1600")
    cluster.propose(3, lost)
    cluster.service(3).drop(lost.ident)
    cluster.ring.form({1, 2}, {3})
    cluster.ring.form({1, 2, 3})
    cluster.wait(6)
    assert not cluster.outcomes[lost.ident].accepted
    assert cluster.versions() == [1, 1, 1]


def test_a_dry_run_does_not_pass_without_an_answer_from_every_member() -> None:
    cluster = three()
    cluster.environment[2].questions = Unasked()
    outcomes: list[Outcome] = []
    cluster.service(1).dry_run(cluster.text, outcomes.append)
    cluster.settle()
    cluster.wait(DRY_RUN_TIMEOUT_S + 1)
    assert [(outcome.accepted, outcome.reasons) for outcome in outcomes] == [(False, {2: "has not answered"})]


def test_dry_runs_are_bounded_and_end_with_their_ring() -> None:
    cluster = three()
    outcomes: list[Outcome] = []
    for _ in range(OPEN_MAX + 1):
        cluster.service(1).dry_run(cluster.text, outcomes.append)
    assert len(outcomes) == 1
    cluster.ring.form({1, 3}, {2})
    cluster.settle()
    assert [(outcome.accepted, outcome.again) for outcome in outcomes] == [(False, True)] * (OPEN_MAX + 1)


def test_a_proposal_that_times_out_on_its_way_is_undecided_and_may_still_take_effect() -> None:
    cluster = three()
    ident = cluster.propose(2, cluster.change(2, token="1500"))
    while cluster.environment[2].answer():
        pass
    cluster.pass_time(DECIDE_S + 1)
    assert (cluster.outcomes[ident].accepted, cluster.outcomes[ident].undecided) == (False, True)
    cluster.settle()
    assert cluster.versions() == [2, 2, 2]


def test_waiting_proposals_are_distinct_and_bounded() -> None:
    cluster = three()
    changes = [cluster.change(1, token=str(1500 + number)) for number in range(PROPOSALS_MAX + 1)]
    outcomes: list[Outcome] = []
    for change in (changes[0], *changes):
        cluster.service(1).propose(change, outcomes.append)
    twice, too_many = outcomes
    assert "already submitted" in twice.why
    assert "too many" in too_many.why
    cluster.settle()
    assert sum(outcome.accepted for outcome in outcomes) == 1
    assert cluster.versions() == [2, 2, 2]
