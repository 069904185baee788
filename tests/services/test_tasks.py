"""A change's id is granted once, in any order of claims, restarts and deliveries."""

from itertools import count, product
from random import Random
from types import SimpleNamespace

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.errors import Code, ServiceError
from totemd.limits import TASK_PROGRESS_MAX, TASK_RESULT_BYTES_MAX
from totemd.record import replace
from totemd.services import tasks
from totemd.services.questions.service import OPEN_MAX, Questions
from totemd.services.questions.topics import Answer, Failure
from totemd.services.tasks import Row, Tasks, TaskState
from worlds.histories import Histories, Host

NODES = (1, 2, 3)
_attempts = count()


class Members(Histories):
    def __init__(self, nodes=NODES):
        super().__init__(nodes)
        self.form(nodes)

    def start(self, nodeid):
        super().start(nodeid)
        host = Host(self, nodeid)
        node = self.nodes[nodeid] = Questions(host, SimpleNamespace(has=lambda *_: True))
        node.host = host
        node.synchronized = node.retry_pending
        node.tasks = Tasks(host, node)

    def begin(self, nodeid, key=b"key", owner=b"alice"):
        row = Row(owner, key, b"request", b"%d" % next(_attempts), nodeid)
        replies = []
        self.nodes[nodeid].tasks.begin(row, replies.append)
        return row, replies

    def change(self, nodeid, state="done", result=b"result", **names):
        """Return the earlier attempt, or make the change."""
        row, replies = self.begin(nodeid, **names)
        self.settle()
        if replies == [None] and state:
            self.nodes[nodeid].tasks.record(replace(row, state=TaskState(state), result=result))
            self.settle()
        return replies[0]

    def find(self, nodeid, key=b"key", owner=b"alice"):
        replies = []
        self.nodes[nodeid].tasks.find(owner, key, replies.append)
        self.settle()
        (reply,) = replies
        return reply

    def time_out(self, nodeid):
        """End the node's wait for all answers."""
        for name, action in list(self.nodes[nodeid].host.timers.items()):
            if name.startswith("asked"):
                action()

    def send(self, topic, data):
        """Return node 1's answer to a question."""
        answers = {}
        self.nodes[1].ask(topic, data, [1], 1, answers.update)
        self.settle()
        return answers[1]


@given(st.lists(st.tuples(st.sampled_from(["claim", "deliver", "restart"]), st.sampled_from(NODES)), max_size=12))
def test_one_claim_wins_and_all_nodes_give_its_result(steps):
    """[SRV-20]"""
    cluster = Members()
    claims = []
    for step, nodeid in [*steps, ("claim", 1)]:
        if step == "claim":
            claims.append((cluster.nodes[nodeid], *cluster.begin(nodeid)))
        elif step == "deliver":
            cluster.deliver(NODES, 2 * nodeid - 1)
        elif nodeid != 1:
            cluster.start(nodeid)
            cluster.form(NODES)
    cluster.settle()
    winners = [(node, row) for node, row, replies in claims if replies == [None]]
    has_restarted = any(step == "restart" for step, _ in steps)
    assert len(winners) <= 1
    assert winners or has_restarted
    for node, row in winners:
        expected = "lost", b""
        if node is cluster.nodes[row.nodeid]:
            node.tasks.record(replace(row, state=TaskState.DONE, result=b"first"))
            cluster.settle()
            expected = "done", b"first"
        assert {(earlier.state, earlier.result) for earlier in map(cluster.change, NODES)} == {expected}


@pytest.mark.parametrize(("state", "after"), [("", ("lost", b"")), ("promised", ("promised", b"result"))])
def test_a_change_does_not_run_again_when_its_node_is_gone(state, after):
    cluster = Members()
    cluster.change(1, state)
    assert cluster.change(2).state == "running"
    cluster.form([1], [2, 3])
    earlier = cluster.change(2)
    assert (earlier.state, earlier.result) == after


def test_a_minority_knows_earlier_results_and_its_refusal_hides_no_later_one():
    cluster = Members()
    cluster.change(2, key=b"early")
    cluster.form([1], [2, 3])
    assert cluster.change(1, key=b"early").result == b"result"
    assert [cluster.change(1, "void"), cluster.change(1, "void"), cluster.change(2, result=b"made")] == [None] * 3
    cluster.form(NODES)
    assert [cluster.change(nodeid).result for nodeid in NODES] == [b"made"] * 3


def test_nothing_runs_unless_all_members_have_answered():
    cluster = Members()
    _, replies = cluster.begin(1)
    cluster.form([1, 2], [3])
    cluster.settle()
    assert isinstance(replies[0], ServiceError)
    assert cluster.change(2) is None


@pytest.mark.parametrize("size", [0, 400])
def test_memory_is_bounded_at_the_cost_of_who_uses_most(monkeypatch, size):
    monkeypatch.setattr(tasks, "TASKS_KEPT_MAX", 8)
    monkeypatch.setattr(tasks, "BYTES_MAX", 1000)
    cluster = Members()
    cluster.change(1, owner=b"bob")
    for number in range(4 if size else 10):
        cluster.change(2, result=bytes(size), key=bytes([number]))
    assert cluster.change(3, key=b"\0") is None
    assert cluster.change(3, owner=b"bob").state == "done"
    cluster.now += tasks.KEPT_S
    for node in cluster.nodes.values():
        node.host.timers["tasks"]()
    assert cluster.change(3, owner=b"bob") is None


def test_changes_within_the_limits_do_not_scan_the_rows(monkeypatch):
    monkeypatch.setattr(tasks, "BYTES_MAX", 20)
    cluster = Members()
    cluster.change(1, key=b"first")
    monkeypatch.setattr(Tasks, "_trim", lambda _: pytest.fail("scanned"))
    assert [cluster.change(1, "void") for _ in range(4)] == [None] * 4


@pytest.mark.parametrize("fault", ["lost messages", "timeout", "restart", "even split"])
def test_a_change_runs_at_most_once_among_the_nodes_that_reach_one_survivor(fault):
    """[SRV-20] Node 1 survives. Each run has this fault often, and the others now and then."""
    nodes = (1, 2, 3, 4)
    steps = ["claim", "deliver", "deliver", "finish", fault] * 3
    steps += ["lost messages", "timeout", "restart", "even split", "heal"]
    runs_with_change = 0
    for seed in range(25):
        random = Random(seed)
        cluster = Members(nodes)
        claims = []
        changes = 0
        for step in random.choices(steps, k=40):
            nodeid = random.choice(nodes)
            if step == "claim" and nodeid in cluster.components[0]:
                claims.append((cluster.nodes[nodeid], *cluster.begin(nodeid)))
            elif step == "deliver":
                cluster.deliver(random.choice(cluster.components), random.randint(1, 12))
            elif step == "finish":
                changes += finish_granted(cluster, claims, random)
            elif step == "lost messages":
                cluster.queues[nodeid].clear()
            elif step == "timeout":
                cluster.time_out(nodeid)
            elif step == "restart" and nodeid != 1:
                cluster.start(nodeid)
                cluster.form(nodes)
            elif step == "even split":
                cluster.form([1, 2], [3, 4])
            elif step == "heal":
                cluster.form(nodes)
        changes += sum(replies == [None] for _, _, replies in claims)
        assert changes <= 1, seed
        runs_with_change += changes
    assert runs_with_change >= 5


def finish_granted(cluster, claims, random):
    """End the granted claims in any way, and return how many of them have made their change."""
    changes = 0
    for node, row, replies in claims:
        if replies == [None] and node is cluster.nodes[row.nodeid]:
            replies.clear()
            state = random.choice([TaskState.VOID, TaskState.LOST, TaskState.PROMISED, TaskState.DONE])
            if state is not TaskState.LOST:
                node.tasks.record(replace(row, state=state))
            node.tasks.abandon(row)
            changes += state is not TaskState.VOID
    return changes


@pytest.mark.parametrize("fault", ["is late", "loses its reply", "leaves", "restarts"])
def test_a_fault_of_the_only_member_with_the_result_at_any_step_grants_no_claim(fault):
    for delivered in range(6):
        cluster = Members()
        cluster.form([1, 2], [3])
        cluster.change(3)
        cluster.form(NODES)
        _, replies = cluster.begin(1)
        cluster.deliver(NODES, delivered)
        if fault == "loses its reply":
            cluster.nodes[3].host.multicast = lambda message, **_: True
            cluster.queues[3].clear()
            cluster.settle()
        elif fault == "leaves":
            cluster.form([1, 2], [3])
        elif fault == "restarts":
            cluster.start(3)
            cluster.form(NODES)
        cluster.time_out(1)
        cluster.settle()
        assert [reply.code for reply in replies] == [Code.BUSY]


def test_a_node_that_cannot_ask_grants_no_claim_but_keeps_its_own_result():
    cluster = Members([1])
    row, _ = cluster.begin(1)
    cluster.settle()
    for topic in ["task_claim", "task_put"] * OPEN_MAX:
        cluster.nodes[1].ask(topic, b"", None, 1, lambda _: None)
    _, replies = cluster.begin(1, key=b"other")
    assert [reply.code for reply in replies] == [Code.BUSY]
    cluster.nodes[1].tasks.record(replace(row, state=TaskState.DONE))
    assert cluster.find(1).state is TaskState.DONE


# The messages, as other releases send and expect them


def message(**changes):
    fields = {"owner": b"alice", "key": b"key", "request": b"", "attempt": b"first", "nodeid": 2, "fresh": False}
    fields |= {"state": "done", "progress": "", "result": b""}
    return msgpack.packb(list((fields | changes).values()))


def claim_with_answers(*answers, fetched=None):
    """Return the outcome of a claim that gets these answers. A member repeats its own when the result is fetched."""

    def ask(topic, data, nodes, timeout_s, done):
        if topic == "task_fetch" and fetched:
            done({fetched.nodeid: fetched})
        else:
            done({answer.nodeid: answer for answer in answers if nodes is None or answer.nodeid in nodes})

    replies = []
    service = Tasks(host=None, questions=SimpleNamespace(serve=lambda *_: None, ask=ask))
    service.begin(Row(b"alice", b"key", attempt=b"new"), replies.append)
    (reply,) = replies
    return reply


def test_only_a_member_without_the_service_may_fail_to_answer():
    for failure in [*map(str, Failure), *(code.name.lower() for code in Code)]:
        outcome = claim_with_answers(Answer(1, b"", "", ""), Answer(2, b"", failure, "why"))
        if failure == "unsupported":
            assert outcome is None
        else:
            assert outcome.code is Code.BUSY


def test_a_result_that_is_gone_when_it_is_fetched_grants_no_claim():
    outcome = claim_with_answers(Answer(1, message(), "", ""), fetched=Answer(1, b"", "", ""))
    assert outcome.code is Code.BUSY


def test_the_highest_state_counts_unless_its_attempt_is_void():
    """[SRV-20]"""
    highest_first = ["done", "running", "promised", "lost"]
    for states in product([*highest_first, "void", "withdrawn"], repeat=2):
        for second_attempt in (b"first", b"second"):
            first = Answer(1, message(state=states[0]), "", "")
            second = Answer(2, message(state=states[1], attempt=second_attempt), "", "")
            outcome = claim_with_answers(first, second)
            binding = [state for state in highest_first if state in states]
            is_void = "void" in states and second_attempt == b"first"
            if is_void and states != ("void", "void"):
                # These members keep their answers even when they are told of the end.
                assert outcome.code is Code.BUSY
            elif not binding:
                assert outcome is None
            else:
                assert outcome.state == binding[0]


def test_a_stored_row_gives_way_only_to_its_own_attempt_or_a_first_result_or_if_it_is_void():
    states = ["void", "lost", "promised", "done"]
    for before, after, attempt in product(states, [*states, "withdrawn"], [b"earlier", b"first", b"later"]):
        cluster = Members([1])
        old = message(state=before, result=b"old")
        new = message(state=after, attempt=attempt, result=b"new")
        assert cluster.send("task_put", old).data == b""
        assert cluster.send("task_find", new).data == message(state=before)
        assert cluster.send("task_put", new).data == b""
        expected = old
        if attempt == b"first" or before == "void" or (after == "done" and before != "done"):
            expected = b"" if after == "withdrawn" else new
        assert cluster.send("task_fetch", new).data == expected


def test_an_invalid_row_is_refused_and_grants_no_claim_but_further_fields_are_ignored():
    largest = dict.fromkeys(["owner", "key", "request", "attempt"], bytes(32))
    largest |= {"progress": "x" * TASK_PROGRESS_MAX, "result": bytes(TASK_RESULT_BYTES_MAX)}
    cluster = Members([1])
    assert not cluster.send("task_put", message(**largest, of_a_later_release=1)).failure
    assert cluster.send("task_claim", message(**largest)).data == message(**largest | {"result": b""})
    invalid = [message(**{name: value + value[:1]}) for name, value in largest.items()]
    invalid += [message(state="new"), message(fresh=1), msgpack.packb([b"alice", b"key"]), msgpack.packb(1), b"\xc1"]
    for data in invalid:
        assert cluster.send("task_put", data).failure == "message_error"
        assert claim_with_answers(Answer(1, data, "", "")).code is Code.MESSAGE_ERROR


# Expiry and limits


def test_a_row_expires_an_hour_after_its_last_change_unless_its_client_still_works():
    cluster = Members([1])
    timers = []
    cluster.nodes[1].host.set_timer = lambda name, *timer: name == "tasks" and timers.append(timer)
    cluster.change(1, "", key=b"running")
    cluster.change(1, key=b"first")
    cluster.now = 1
    cluster.change(1, key=b"second")
    cluster.now = 0
    for minutes in range(6, 72, 6):
        delay_s, action = timers.pop()
        cluster.now += delay_s
        action()
        assert cluster.now == 60 * minutes
        assert cluster.find(1, b"running")
        assert bool(cluster.find(1, b"first")) == (minutes < 60)
        assert bool(cluster.find(1, b"second")) == (minutes <= 60)


def test_two_mebibytes_of_results_are_kept():
    cluster = Members([1])
    for number in range(2**21 // TASK_RESULT_BYTES_MAX):
        cluster.send("task_put", message(key=b"%d" % number, result=bytes(TASK_RESULT_BYTES_MAX)))
    assert cluster.find(1, b"0")
    cluster.send("task_put", message(result=b"x"))
    assert not cluster.find(1, b"0")
    assert cluster.find(1, b"1")


def test_the_oldest_row_of_the_largest_share_is_evicted(monkeypatch):
    monkeypatch.setattr(tasks, "TASKS_KEPT_MAX", 5)
    monkeypatch.setattr(tasks, "BYTES_MAX", 100)
    random = Random(1)
    cluster = Members([1])
    kept = []

    def share(user):
        rows = [row for row in kept if row.owner == user.owner and row.is_fresh == user.is_fresh]
        return sum(max(len(row.result), 20) for row in rows)

    for number in range(60):
        owner = random.choice([b"alice", b"bob"])
        result = bytes(random.choice([0, 0, 10, 50]))
        new = Row(owner, b"%d" % number, is_fresh=random.random() < 0.5, result=result)
        cluster.send("task_put", message(owner=owner, key=new.key, fresh=new.is_fresh, result=result))
        kept.append(new)
        candidates = list(kept)
        while len(kept) > 5 or sum(len(row.result) for row in kept) > 100:
            kept.remove(max(kept, key=share))
        assert [row for row in candidates if cluster.find(1, row.key, row.owner)] == kept


@pytest.mark.parametrize("missed_end", NODES[1:])
def test_successive_majorities_grant_one_retry_although_a_member_has_missed_the_refusal(missed_end):
    """[SRV-20]"""
    majorities = [(1, 2), (1, 3), (2, 3), NODES]
    for rings in product(majorities, repeat=2):
        cluster = Members()
        refused, _ = cluster.begin(1)
        cluster.settle()
        cluster.form([missed_end], sorted({*NODES} - {missed_end}))
        cluster.nodes[1].tasks.record(replace(refused, state=TaskState.VOID))
        cluster.settle()
        is_granted = []
        for ring in rings:
            cluster.form(ring, *([nodeid] for nodeid in NODES if nodeid not in ring))
            is_granted.append(cluster.change(ring[0], state="") is None)
        assert is_granted == [True, False], rings


@pytest.mark.slow
def test_the_real_limits_hold():
    cluster = Members([1])
    keys = [b"%d" % number for number in range(2 * tasks.TASKS_KEPT_MAX)]
    for key in keys:
        cluster.send("task_put", message(key=key))
    assert sum(bool(cluster.find(1, key, b"alice")) for key in keys) == tasks.TASKS_KEPT_MAX
    for key in keys[:100]:
        cluster.send("task_put", message(key=key, result=bytes(TASK_RESULT_BYTES_MAX)))
    assert sum(bool(cluster.find(1, key, b"alice")) for key in keys[:100]) * TASK_RESULT_BYTES_MAX == tasks.BYTES_MAX
