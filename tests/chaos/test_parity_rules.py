"""The rules of totemd_lab.parity accept what corosync shows, and each notices its breach."""

import pytest

from totemd_lab.parity.records import Client, Played, Record
from totemd_lab.parity.rules import RULES, judge, lone_writes
from totemd_lab.parity.schedule import Outage, Reload, Restart, Round, Stall, draw_round

PLAN = Round(0, "knet", 1875, (1, 1, 1))
TIMEOUT_S = 2.0
CUT = Outage(((3,), (1, 2)), 8.0, 0.0)

FORMED = "0 quorum 1 4 1,2,3; 0 drained; 0 group 1,2,3 {node}:1 -; 0 ring 4 1,2,3"
MAJORITY = (
    "5 group 1,2 - 3:3; 5 ring 8 1,2; 5 quorum 1 8 1,2; 5 drained; "
    "9 group 1,2,3 3:4 -; 9 ring 12 1,2,3; 9 quorum 1 12 1,2,3; 9 drained"
)
ALONE = "5 group 3 - 1:3,2:3; 5 ring 8 3"
LOST = "5 quorum 0 8 3; 5 drained"
LEASE_ENDS = "3 quorum 0 4 1,2,3; 3 drained"
MERGED = "9 group 1,2,3 1:4,2:4 -; 9 ring 12 1,2,3"
REGAINED = "9 quorum 1 12 1,2,3; 9 drained"
BACK = f"{MERGED}; {REGAINED}"
SPLIT = f"{ALONE}; {LOST}; {BACK}"
SENT = "1 sent 1"
OWN = "write 3 1 0"


def record(third=SPLIT, first=MAJORITY, second=MAJORITY, *, steps=(CUT,), timeout_s=TIMEOUT_S, ended=10.0):
    """Return a round in which the last step lasts from second 1 to 9."""
    clients = {node: Client() for node in PLAN.nodes}
    for node, lines in enumerate((first, second, third), 1):
        clients[node].feed("".join(f"{line}\n" for line in f"{FORMED.format(node=node)}; {lines}".split("; ")))
    earlier = [Played(step, timeout_s, 0.5, 0.5, 0.5) for step in steps[:-1]]
    return Record(PLAN, clients, [*earlier, Played(steps[-1], timeout_s, 1.0, 9.0, ended)])


def broken(*records):
    return {finding.rule for finding in judge(*records)}


@pytest.mark.parametrize(
    "third",
    [
        pytest.param(f"{SENT}; {ALONE}; {LOST}; 5 {OWN}; {BACK}", id="a write after the change"),
        pytest.param(f"{SENT}; 1 {OWN}; {SPLIT}", id="one lone write"),
        pytest.param(f"{SENT}; {LEASE_ENDS}; {ALONE}; 5 {OWN}; {BACK}", id="the lease ends quorum earlier"),
        pytest.param(f"{SENT}; 5 quorum 0 8 3; 5 {OWN}; {ALONE}; 5 drained; {BACK}", id="a slow reader"),
        pytest.param(f"{SENT}; {ALONE}; {LOST}; 5 leaving; 5 {OWN}; 5 group - - 3:2; 5 closed", id="a departure"),
    ],
)
def test_what_corosync_or_the_lease_can_show_passes(third):
    assert broken(record(third)) == set()


BREACHES = [
    ("writes_agree_with_quorum", record(f"{SENT}; {LEASE_ENDS}; 3 {OWN}; {ALONE}; {BACK}")),
    ("writes_agree_with_quorum", record(f"{ALONE}; {LOST}; {MERGED}; 9 write 1 1 0; {REGAINED}")),
    ("writes_agree_with_quorum", record(f"{SENT}; {ALONE}; 5 {OWN}; {LOST}; {BACK}")),
    ("quorum_agrees_with_rings", record(f"{ALONE}; 5 quorum 1 8 3; {BACK}")),
    ("quorum_agrees_with_rings", record(f"{ALONE}; 5 quorum 0 8 2,3; {BACK}")),
    ("quorum_agrees_with_rings", record(f"{SPLIT}; 9 quorum 0 8 3")),
    ("groups_follow", record(f"5 group 3 - 1:3; 5 ring 8 3; {LOST}; {BACK}")),
    ("groups_follow", record(f"{ALONE}; {LOST}; 5 write 1 1 0; {BACK}")),
    ("groups_follow", record(f"{SENT}; 5 group 3 - 1:3,2:3; 5 {OWN}; 5 ring 8 3; {LOST}; {BACK}")),
    ("groups_follow", record(f"{SPLIT}; 9 leaving; 9 group 2,3 - 1:2; 9 joining; 9 group 2 - 3:2")),
    ("own_writes_return", record(f"{SENT}; 1 sent 2; 1 write 3 2 0; {SPLIT}")),
    ("own_writes_return", record(f"{SENT}; {ALONE}; {LOST}; 5 leaving; 5 group - - 3:2")),
    ("own_writes_return", record(f"{ALONE}; {LOST}; 5 group - - 3:2")),
    ("one_order", record(f"1 write 1 1 0; 1 write 1 1 0; {SPLIT}")),
    (
        "one_order",
        record(f"{SENT}; 1 write 2 1 0; 1 {OWN}; {SPLIT}", first=f"1 {OWN}; 1 write 2 1 0; {MAJORITY}"),
    ),
    ("virtual_synchrony", record(first=MAJORITY.replace("5 drained", "5 drained; 6 write 2 1 0"))),
    ("connections_last", record(f"{SPLIT}; 9 failed cpg_dispatch 2; 9 closed")),
    ("majority_stays", record(first=f"{LEASE_ENDS}; {MAJORITY}")),
    ("majority_stays", record(steps=[Reload(1, None, 0.0)])),
    ("brief_outage_is_tolerated", record(timeout_s=15.0)),
    ("long_outage_is_noticed", record(*["9 drained"] * 3)),
    ("one_lone_write", record(f"{SENT}; 1 {OWN}; 1 sent 2; 1 write 3 2 0; {SPLIT}")),
    ("nodes_return", record(ended=30.0)),
]


@pytest.mark.parametrize(("rule", "breach"), BREACHES)
def test_a_breach_is_found_by_its_rule_alone(rule, breach):
    assert broken(breach) == {rule}


def test_every_rule_has_a_breach():
    assert {rule for rule, _ in BREACHES} == {rule.__name__ for rule in RULES}


def test_a_restart_ends_only_the_connections_of_its_node():
    lost = "1 failed cpg_dispatch 2; 1 closed"
    restart = [Restart(3, True, 8.0, 0.0)]
    assert broken(record(lost, steps=restart)) == set()
    assert broken(record(lost, first=lost, steps=restart)) == {"connections_last"}


@pytest.mark.parametrize(("receivers", "lone"), [((4, 5), 1), ((1, 4, 5), 0)])
def test_a_write_is_lone_unless_another_side_gets_it(receivers, lone):
    plan = Round(0, "knet", 1875, (1, 1, 1, 1, 1))
    clients = {node: Client() for node in plan.nodes}
    for node in receivers:
        clients[node].feed("0 quorum 1 4 1,2,3,4,5\n0 drained\n0 ring 4 1,2,3,4,5\n2 write 5 1 0\n")
    played = Played(Outage(((4, 5), (1, 2, 3)), 8.0, 0.0), TIMEOUT_S, 1.0, 9.0, 10.0)
    assert len(lone_writes(Record(plan, clients, [played]), played)) == lone


def test_a_stall_excuses_only_its_node():
    stall = [Stall(3, 8.0, 0.0)]
    assert broken(record(steps=stall)) == set()
    assert broken(record(first=f"{LEASE_ENDS}; {MAJORITY}", steps=stall)) == {"majority_stays"}


def test_a_reload_must_not_cost_quorum_in_the_rest_after_it():
    late = record(f"0.7 quorum 0 4 1,2,3; 0.8 quorum 1 4 1,2,3; {SPLIT}", steps=[Reload(1, None, 0.0), CUT])
    assert [(finding.rule, finding.step) for finding in judge(late)] == [("majority_stays", 0)]


def test_only_a_node_that_has_failed_before_may_be_absent_much_longer():
    def writing(node, lines, begin):
        writes = (f"{tick / 2} sent {tick}; {tick / 2} write {node} {tick} 0" for tick in range(2 * begin, 41))
        return "; ".join([lines, *writes])

    def back_at(second, steps):
        return record(writing(3, SPLIT, second), writing(1, MAJORITY, 9), steps=steps, ended=20.0)

    assert broken(back_at(12, [CUT]), back_at(9, [CUT])) == set()
    assert broken(back_at(19, [CUT]), back_at(9, [CUT])) == {"absences_are_alike"}
    assert "absences_are_alike" not in broken(back_at(19, [CUT, CUT]), back_at(9, [CUT, CUT]))


def test_a_line_may_arrive_in_pieces():
    client = Client()
    client.feed("1.5 sent 1")
    client.feed("2\n")
    assert [event.number for event in client.events] == [12]


def test_rounds_repeat_and_have_every_size_transport_and_split():
    plans = [draw_round(seed) for seed in range(100)]
    assert plans[7] == draw_round(7)
    assert {len(plan.nodes) for plan in plans} == {3, 4, 5, 6}
    assert {plan.transport for plan in plans} == {"knet", "udpu", "udp"}
    shapes = {tuple(map(len, step.sides)) for plan in plans for step in plan.steps if isinstance(step, Outage)}
    assert shapes >= {(1, 2), (2, 2), (2, 3), (3, 3), (1, 1, 3)}
