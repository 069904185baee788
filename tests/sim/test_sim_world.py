"""The simulated world: its network, its hosts' clocks and disks, schedules and their shrinking, and its own checks."""

from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from simulator.history import Accepted, Calm, Configured, Delivered, End, Ended, GroupChanged, QuorumChanged, Started
from simulator.host import Host
from simulator.network import Network
from simulator.run import Outcome, run_seed
from simulator.schedules.faults import PRESETS, Faults, preset
from simulator.schedules.generate import generate
from simulator.schedules.schedule import Action, NetworkPath, Schedule, decode_schedule, encode_schedule
from simulator.schedules.shrink import shrink, without_node
from simulator.world import World
from totemd.errors import ConfigError, OperatorError
from totemd.totem.ring import Ring

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.simulation]

REGRESSIONS = sorted((Path(__file__).parent / "regressions").glob("*.txt"))
ALL = PRESETS["all"]


def schedule(*actions: str, nodes: int = 3, calm_s: float = 1.0, **options: object) -> Schedule:
    """A schedule of a perfect network on which all nodes start at once."""
    starts = [f"at 0 start {nodeid}" for nodeid in range(1, nodes + 1)]
    lines = ["seed 1", f"nodes {nodes}", "totem token 300", "totem token_coefficient 0", *starts]
    lines += [f"at {action}" for action in actions]
    return replace(decode_schedule("\n".join([*lines, f"calm {calm_s}"])), **options)  # type: ignore[arg-type]


def play(*actions: str, nodes: int = 3, calm_s: float = 1.0) -> Outcome:
    """Run the actions, and assert that no property is violated."""
    outcome = run_seed(1, nodes=(nodes, nodes), faults=ALL, schedule=schedule(*actions, nodes=nodes, calm_s=calm_s))
    assert outcome.violations == []
    return outcome


# Schedules


@given(st.integers(0, 10_000), st.sampled_from(sorted(PRESETS)), st.integers(1, 64))
def test_a_schedule_round_trips_through_text(seed: int, faults: str, nodes: int) -> None:
    made = generate(seed, (1, nodes), PRESETS[faults])
    assert decode_schedule(encode_schedule(made)) == made


@pytest.mark.parametrize(
    ("line", "word"),
    [
        ("at 1 explode 2", "unknown action 'explode'"),
        ("at 1 crash 2", "arguments for crash: expected 2, got 1"),
        ("at x start 1", "invalid number 'x'"),
        ("at 1 start 9", "there are only 3 nodes"),
        ("at 1 split 1,a|2", "invalid number 'a'"),
        ("at 1 loss -1", "invalid number '-1'"),
        ("votes 1 2", "'votes' line has 2 values: expected 3"),
        ("link speed 3", "invalid schedule line 'link speed 3'"),
        ("nodes 65", "from 1 to 64"),
    ],
)
def test_wrong_schedules_are_refused_by_line(line: str, word: str) -> None:
    with pytest.raises(ConfigError, match=word.replace("(", r"\(")):
        decode_schedule(f"seed 1\nnodes 3\ncalm 1\n{line}\n", "mine")


def test_a_schedule_without_a_calm_phase_is_rejected() -> None:
    with pytest.raises(ConfigError, match="needs a line 'calm SECONDS'"):
        decode_schedule("nodes 3\n")


@given(st.integers(0, 2000), st.integers(2, 9), st.data())
def test_removing_a_node_gives_a_valid_schedule(seed: int, nodes: int, data: st.DataObject) -> None:
    made = generate(seed, (nodes, nodes), ALL)
    smaller = without_node(made, data.draw(st.integers(1, nodes)))
    assert smaller.nodes == nodes - 1
    assert all(action.node < nodes for action in smaller.actions)
    assert decode_schedule(encode_schedule(smaller)) == smaller


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("accuse 1 3", ["accuse 1 2"]),
        ("accuse 1 2", []),
        ("list 3 1,2,3 7", ["list 2 1,2 7"]),
        ("list 3 2 7", ["list 2 2 7"]),
        ("renumber 1 3 4", ["renumber 1 2 3"]),
        ("renumber 1 3 0", ["renumber 1 2 0"]),
        ("renumber 1 2 4", []),
    ],
)
def test_removing_a_node_renumbers_the_nodes_in_arguments(before: str, after: list[str]) -> None:
    assert without_node(schedule(f"0.5 {before}"), 2) == schedule(*(f"0.5 {line}" for line in after), nodes=2)


def test_presets_have_names() -> None:
    assert preset("none") == Faults()
    with pytest.raises(OperatorError, match="expected one of none, loss"):
        preset("some")


# The environment


def test_a_split_lets_nothing_pass_and_heals() -> None:
    network = Network(1, 3, NetworkPath())
    network.split("1,2|3")
    assert network.arrivals(1, 2, 0.0)
    assert not network.arrivals(1, 3, 0.0)
    network.bridge("1|2|3")
    assert network.arrivals(2, 3, 0.0)
    assert network.arrivals(1, 2, 0.0)
    assert not network.arrivals(3, 1, 0.0)
    network.heal()
    network.cut("1>2")
    assert not network.arrivals(1, 2, 0.0)
    assert network.arrivals(2, 1, 0.0)


def test_loss_duplication_and_delay_match_their_rates() -> None:
    network = Network(1, 2, NetworkPath(loss=0.3, duplication=0.2, late=0.1))
    arrivals = [network.arrivals(1, 2, 0.0) for _ in range(4000)]
    assert 0.25 < sum(not found for found in arrivals) / 4000 < 0.35
    assert 0.1 < sum(len(found) == 2 for found in arrivals) / 4000 < 0.2
    late = [at for found in arrivals for at in found if at > 0.005]
    assert late
    assert max(late) > 0.1


def test_packets_stay_in_order_where_they_must() -> None:
    network = Network(1, 2, NetworkPath(jitter=0.9, late=0.3, reordering=0))
    arrivals = [network.arrivals(1, 2, index / 1000)[0] for index in range(500)]
    assert arrivals == sorted(arrivals)


@given(
    st.lists(st.tuples(st.sampled_from(("rate", "jump", "stand", "wait", "calm")), st.floats(0.1, 3.0)), max_size=20)
)
def test_a_clock_never_goes_back(changes: list[tuple[str, float]]) -> None:
    host = Host(1, 0)
    now = shown = 0.0
    for verb, amount in changes:
        match verb:
            case "rate":
                host.set_rate(amount, now)
            case "jump":
                host.jump(amount)
            case "stand":
                host.stand(amount, now)
            case "calm":
                host.calm(now)
            case _:
                now += amount
        assert host.clock(now) >= shown
        shown = host.clock(now)


def test_a_paused_clock_resumes_where_it_stopped() -> None:
    host = Host(1, 0)
    assert host.clock(5.0) == 5.0
    host.stand(2.0, 5.0)
    assert host.clock(7.0) == 5.0
    assert host.clock(8.0) == 6.0


def test_a_drifting_clock_converts_back_to_world_time() -> None:
    host = Host(1, 0)
    host.set_rate(1.25, 4.0)
    assert host.clock(host.moment(9.0)) == pytest.approx(9.0)
    assert host.moment(9.0) == pytest.approx(8.0)


# Whole runs


def test_nodes_form_a_ring_and_deliver() -> None:
    outcome = play("0.6 send 1 3 100 0", "0.7 send 2 2 20000 1")
    delivered = [event for event in outcome.history if isinstance(event, Delivered)]
    assert len(delivered) == 15
    assert len({event.digest for event in delivered}) == 5
    kinds = {type(event) for event in outcome.history}
    assert kinds >= {Started, Configured, GroupChanged, QuorumChanged, Accepted, Calm}
    calm = next(event for event in outcome.history if isinstance(event, Calm))
    assert calm.nodes == (1, 2, 3)


def test_a_crashed_node_returns_as_a_new_incarnation() -> None:
    outcome = play("0.6 crash 3 1", "1.5 start 3", calm_s=2.0)
    assert [event.how for event in outcome.history if isinstance(event, Ended)] == [End.CRASH]
    started = [event for event in outcome.history if isinstance(event, Started) and event.node == 3]
    assert [event.life for event in started] == [3, 4]
    assert started[0].stored_ring_seq is None
    assert started[1].stored_ring_seq
    shrunk = [e for e in outcome.history if isinstance(e, Configured) and e.life == 1 and e.members == (1, 2)]
    assert shrunk


def test_a_leave_is_no_crash() -> None:
    outcome = play("0.6 leave 3")
    ended = [event for event in outcome.history if isinstance(event, Ended)]
    assert [(event.node, event.how) for event in ended] == [(3, End.LEAVE)]


def test_a_disk_failure_stops_a_node_that_needs_a_higher_ring_number() -> None:
    outcome = play("0.6 baddisk 2", "0.7 crash 3 1", "0.8 start 3", "1.2 crash 3 1", "1.3 start 3", calm_s=2.0)
    ended = [event for event in outcome.history if isinstance(event, Ended)]
    assert [event.node for event in ended if event.how is End.EXIT] == [2]


@pytest.mark.parametrize("phase", ["gather", "commit", "recovery", "sync"])
def test_a_ghost_node_is_killed_in_the_chosen_phase(phase: str) -> None:
    outcome = play("0.5 crash 3 1", f"0.9 ghost 3 {phase} 0", calm_s=2.0)
    reasons = [event.reason for event in outcome.history if isinstance(event, Ended)]
    assert reasons == ["killed", f"in phase {phase}"]


@pytest.mark.parametrize(
    "fault",
    [
        "0.6 pause 2 0.8",
        "0.6 stall 2 0.8",
        "0.6 jump 2 5",
        "0.6 drift 2 1.25",
        "0.6 slow 2 200 0.5",
        "0.6 slowdisk 2 0.4",
        "0.6 down 2 0.5",
        "0.6 choke 2 1.0 0.5",
        "0.6 loss 0.4",
        "0.6 split 1,2|3",
        "0.6 bridge 1|2|3",
        "0.6 oneway 1>2,2>3",
        "0.6 reload 1 600",
        "0.6 part 2",
        "0.6 expect 1 3",
        "0.6 vote 1 2 1",
    ],
)
def test_every_fault_action_can_be_survived(fault: str) -> None:
    play(fault, "0.5 send 1 5 30 1", "0.65 send 2 5 3000 0", "0.9 send 3 5 30 0", calm_s=1.5)


def test_an_interface_that_is_down_makes_a_node_alone() -> None:
    outcome = play("0.6 down 2 1.0", calm_s=2.0)
    alone = [e for e in outcome.history if isinstance(e, Configured) and e.node == 2 and e.members == (2,)]
    assert len(alone) >= 2  # at the start, and while it was away


@pytest.mark.parametrize("path", REGRESSIONS, ids=lambda path: path.stem)
def test_regression_schedules(path: Path) -> None:
    again = decode_schedule(path.read_text(encoding="utf-8"), path.name)
    outcome = run_seed(again.seed, nodes=(1, 9), faults=ALL, schedule=again)
    assert outcome.violations == []


def test_a_node_partitioned_before_a_change_rejoins_quickly() -> None:
    """The general recovery bound is too loose here: with the bug, the node rejoined by chance after 30 s."""
    path = next(path for path in REGRESSIONS if path.stem == "split-off-before-commit")
    again = decode_schedule(path.read_text(encoding="utf-8"), path.name)
    settled_s = run_seed(again.seed, nodes=(1, 9), faults=ALL, schedule=again).settled_s
    assert settled_s is not None
    assert settled_s < 10


# Detection of violations


def test_an_exception_in_a_node_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(self: Ring, now: float) -> None:
        raise ZeroDivisionError("planted")

    monkeypatch.setattr(Ring, "handle_timer", broken)
    outcome = run_seed(1, nodes=(2, 2), faults=PRESETS["none"])
    found = next(violation for violation in outcome.violations if violation.property == "no exception escapes")
    assert "ZeroDivisionError: planted (test_sim_world.py" in found.text


def test_a_node_that_stays_alone_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("simulator.run.SETTLE_TOKENS", 4)
    monkeypatch.setattr(Network, "calm", lambda network: None)
    again = schedule("0.1 split 1,2|3")
    outcome = run_seed(1, nodes=(3, 3), faults=ALL, schedule=again)
    assert {"settles", "one ring"} <= {violation.property for violation in outcome.violations}


def test_actions_that_do_not_matter_are_shrunk_away() -> None:
    made = generate(7, (5, 5), ALL)
    culprit = Action(0.5, "crash", 4, ("1",))
    made = replace(made, actions=(*made.actions, culprit))

    def fails(candidate: Schedule) -> bool:
        return any(action.verb == "crash" and action.at_s == 0.5 for action in candidate.actions)

    small, runs = shrink(made, fails, 500)
    assert runs <= 500
    assert (small.nodes, len(small.actions)) == (1, 1)
    assert small.path == NetworkPath(delay_s=made.path.delay_s, jitter=made.path.jitter)


def test_shrinking_keeps_to_its_budget() -> None:
    calls = 0

    def fails(candidate: Schedule) -> bool:
        nonlocal calls
        calls += 1
        return False

    made = generate(7, (5, 5), ALL)
    small, runs = shrink(made, fails, 17)
    assert (small, runs, calls) == (made, 17, 17)


def test_an_endless_simulation_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("simulator.world.STEPS_MAX", 50)
    world = World(schedule())
    world.play(5.0)
    assert [violation.property for violation in world.violations] == ["bounded work"]


def test_a_node_without_votes_neither_makes_quorum_nor_costs_it() -> None:
    """Losing a node without votes does not cost quorum, and that node is never quorate alone."""
    made = replace(schedule("0.6 split 1|2", "1.6 heal", nodes=2, calm_s=1.7), votes=(1, 0))
    outcome = run_seed(1, nodes=(2, 2), faults=PRESETS["none"], schedule=made)
    assert outcome.violations == []
    said = {
        node: [e.quorate for e in outcome.history if isinstance(e, QuorumChanged) and e.node == node] for node in (1, 2)
    }
    assert all(said[1][1:])
    assert said[2][-1]
    alone = [e for e in outcome.history if isinstance(e, QuorumChanged) and e.node == 2 and e.members == (2,)]
    assert alone
    assert not any(e.quorate for e in alone)
