"""The cause of an outage fits it in time and in length, and is complete."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from simulator.verbs import NETWORK_ACTIONS
from totemd.client.records import HistoryEvent
from totemd.diagnosis.incidents import returns
from totemd.record import replace
from worlds.noting import HistoryWorld

LEFT = 100_000.0


def stall(end_s, seconds):
    return end_s, "stalled", {"seconds": seconds}


def alone(at_s):
    return at_s, "membership", {"left": {"machine_silent": [1, 2]}, "members": [3], "ring_seq": 12}


def restart(stop_s, start_s):
    return (stop_s, "stopped", {"reason": "SIGTERM"}), (start_s, "started", {})


def crash(start_s, machine="same"):
    return (start_s, "crashed", {"machine": machine}), (start_s, "started", {})


def new_disk(start_s):
    return start_s, "started", {"first": True, "ring_seq": 0}


def explained(away_s, *own, how="machine_silent", has_ring=True, **details):
    """Return why node 3 was away. The times of its `own` events count from its departure."""

    def change(number, time, seq, **details):
        return HistoryEvent(1, number, time, "membership", (3,), "", {"ring_seq": seq, **details})

    events = [change(1, 0.0, 8, members=[1, 2, 3])] if has_ring else []
    events.append(change(2, LEFT, 12, members=[1, 2], left={how: [3]}, **details))
    events.append(change(3, LEFT + away_s, 16, members=[1, 2, 3], joined=[3]))
    seq = 8
    for number, (after_s, kind, facts) in enumerate(own, 1):
        seq = facts.get("ring_seq", seq)
        events.append(HistoryEvent(3, number, LEFT + after_s, kind, (3,), f"it {kind}", {**facts, "ring_seq": seq}))
    (back,) = returns(sorted(events, key=lambda event: event.time), 0.0)
    return back


def codes(back):
    return " ".join(part.code for part in back.parts() if part.code.startswith("back"))


@given(before_s=st.floats(20, 86_400), seconds=st.floats(0.5, 10), away_s=st.floats(1, 86_400))
def test_an_earlier_stall_explains_nothing(before_s, seconds, away_s):
    earlier = stall(-before_s, seconds)
    assert codes(explained(away_s, earlier)) == "back"
    assert codes(explained(away_s, earlier, alone(0))) == "back.alone"
    assert codes(explained(away_s, earlier, new_disk(away_s - 1))) == "back.new"


@given(seconds=st.floats(4, 86_400), noticed_s=st.floats(0, 4), rejoin_s=st.floats(0, 30))
def test_a_stall_that_fills_the_absence_explains_it(seconds, noticed_s, rejoin_s):
    end_s = seconds - noticed_s
    own = stall(-1260, 1.8), stall(end_s, seconds), alone(end_s), stall(end_s + rejoin_s, 0.6)
    back = explained(end_s + rejoin_s, *own)
    assert (back.code, back.facts["event"].details["seconds"]) == ("back.stalled", seconds)


@pytest.mark.parametrize(
    ("away_s", "own", "how", "expected"),
    [
        (1260, [stall(1, 1.8)], "machine_silent", "back"),
        (20, [stall(49, 22), alone(49)], "machine_silent", "back.stalled"),
        (1260, [stall(1250, 1.8)], "machine_silent", "back"),
        (5, [stall(0, 0.2)], "machine_silent", "back"),
        (40, [stall(8, 10), *restart(30, 35)], "machine_silent", "back"),
        (1260, [stall(1250, 1000)], "machine_silent", "back"),
        (1260, [alone(0), stall(900, 3)], "machine_silent", "back.alone"),
        (300, [stall(end_s, 50) for end_s in range(48, 300, 50)], "unresponsive", "back.stalled"),
        (1260, restart(0, 1255), "left", "back.stopped"),
        (1260, restart(0, 3), "left", "back.partly back.stopped"),
        (1260, [*restart(0, 3), *crash(1255)], "left", "back.then back.stopped"),
        (1260, [alone(0), *restart(1250, 1255)], "machine_silent", "back.alone"),
        (40, [alone(0), *restart(30, 35)], "machine_silent", "back.alone"),
        (1260, restart(1250, 1255), "machine_silent", "back"),
        (1260, restart(1250, 1255), "cut_off", "back.cut"),
        (9000, restart(600, 8990), "quarantined", "back.then back.quarantined"),
        (1260, crash(1255), "crashed", "back.crash"),
        (1260, crash(1255), "quarantined", "back.crash"),
        (1260, crash(2), "crashed", "back.partly back.crash"),
        (1260, crash(1255, "restarted"), "machine_silent", "back.power"),
        (1260, [alone(0), *crash(1255, "restarted")], "machine_silent", "back.then back.alone"),
        (1260, [alone(1200)], "machine_silent", "back"),
    ],
)
def test_every_kind_of_cause_must_fit(away_s, own, how, expected):
    assert codes(explained(away_s, *own, how=how)) == expected


@pytest.mark.parametrize(("start_s", "expected"), [(1255, "back.disk"), (10, "back.partly back.disk")])
def test_a_failed_disk_explains_the_time_until_the_next_start(start_s, expected):
    assert codes(explained(1260, (start_s, "started", {}), how="left", disk_failed=[3])) == expected


@pytest.mark.parametrize("earlier", [restart(-5000, -4990), crash(-5000), [alone(-5000)], [new_disk(-30)]])
def test_an_earlier_absence_is_not_blamed_when_the_history_has_lost_its_end(earlier):
    assert codes(explained(100, *earlier, has_ring=False)) == "back"


def test_the_sentence_has_both_what_began_an_absence_and_what_followed():
    back = explained(1260, alone(0), *crash(1255))
    assert back.sentence == "node 3 is back; its network had been cut: its daemon kept running alone; later, it crashed"
    assert [event.kind for event in back.evidence] == ["membership", "membership", "crashed", "membership"]


@pytest.mark.parametrize(("ended", "cut"), [(2, 3), (3, 2)])
@pytest.mark.parametrize(("end", "words"), [("crash", "has crashed"), ("leave", "has left")])
def test_lost_quorum_names_every_absence(ended, cut, end, words):
    cluster = HistoryWorld()
    getattr(cluster, end)(ended)
    cluster.run(5.0)
    NETWORK_ACTIONS["split"](cluster.network, f"1,{ended}|{cut}")
    cluster.run(12.0)
    lost, further = cluster.explained(1)
    assert lost.sentence.startswith("there is no quorum")
    assert f"node {ended} {words}" in lost.sentence
    assert f"node {cut} is unreachable" in lost.sentence
    assert "node 3" not in lost.text({1: "a", 2: "b", 3: "c"}).replace("(node 3)", "")
    assert {*lost.nodes, *further.nodes} == {2, 3}
    assert further.remedy


def test_an_absent_node_without_votes_is_no_cause_of_lost_quorum():
    cluster = HistoryWorld()
    cluster.crash(2)
    cluster.run(5.0)
    NETWORK_ACTIONS["split"](cluster.network, "1,2|3")
    cluster.run(12.0)
    status, nodes = cluster.seen(1)
    nodes = [replace(node, votes=0) if node.nodeid == 2 else node for node in nodes]
    cluster.seen = lambda _: (status, nodes)
    lost = cluster.explained(1)
    assert "node 3" in lost[0].sentence
    assert "node 2" not in lost[0].sentence
