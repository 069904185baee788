"""The rules for DRBD under generated faults, with planted faults, and the model against real kernels."""

from pathlib import Path

import pytest

import drbd_traces
from mutations import Mutation, planted
from simulator.drbd.kernel import Kernel, State
from simulator.drbd.server import Server
from simulator.drbd.site import Site
from simulator.drbd.world import DrbdWorld
from simulator.run import run_seed
from simulator.schedules.faults import preset
from simulator.schedules.schedule import decode_schedule
from totemd.errors import OperatorError
from totemd.ha.storage.drbd import core, repairs

pytestmark = pytest.mark.plain

LOST, DIVERGED, READY = "no write is lost", "disks never diverge", "ready is promotable"
DESTROYED = "no repair destroys a copy"
UNSAFE = (LOST, DIVERGED, READY)
STUCK = ("redundant after repairs", "survives one fault")


def violated(seed: int, *actions: str) -> set[str]:
    text = "\nat ".join([f"seed {seed}\nnodes 2\ncalm 0", *actions])
    outcome = run_seed(seed, nodes=(2, 2), faults=preset("drbd"), schedule=decode_schedule(text) if actions else None)
    return {violation.property for violation in outcome.violations}


@pytest.mark.parametrize("seeds", [range(30), pytest.param(range(30, 1500), marks=pytest.mark.slow)])
def test_generated_faults_break_no_promise(seeds: range) -> None:
    assert [seed for seed in seeds if violated(seed)] == []


@pytest.mark.parametrize("seed", range(3))
def test_without_the_handler_an_outdated_disk_is_promoted(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The link breaks, and later the owner, which may be either node. Nothing records that a host is alone."""

    def broken() -> set[str]:
        return {name for n in (1, 2) for name in violated(seed, "1 drbd_link 1 200", f"29 drbd_power {n} 100")}

    assert broken() == set()
    monkeypatch.setattr(core, "refresh", lambda *_: None)
    # Otherwise the run would end as soon as the outdated host is called ready.
    monkeypatch.setattr("simulator.drbd.world.DrbdWorld.judge_ready", lambda *_: None)
    with planted(PLANTED[0]):
        assert LOST in broken()


PLANTED = [
    Mutation("the handler is taken out", Server.persist, "kills, deadline =", "return True\n    _ =", UNSAFE),
    Mutation("alone is ignored", core.obstacle, "stored.host != look.host", "False", UNSAFE),
    Mutation("any disk state will do", core.obstacle, "volume.disk not in _PROMOTABLE", "False", UNSAFE),
    Mutation("a diskless peer is a comparison", core._is_current, "volume.peer_disk in ATTACHED", "True", UNSAFE),
    Mutation("a primary is a comparison", core._is_current, "not look.peer_is_primary", "True", UNSAFE),
    Mutation("a comparison never counts", core._is_current, "is_compared and not is_refilled", "False", STUCK),
    Mutation("recorded is enough", core._is_current, "is_recorded and look.unbroken", "is_recorded", UNSAFE),
    Mutation("unbroken is enough", core._is_current, "is_recorded and look.unbroken", "look.unbroken", UNSAFE),
    Mutation("a handshake is trusted", core.is_unbroken, "in_sync_s >= HANDSHAKE_S", "True", UNSAFE),
    Mutation("unbroken is forgotten", core.is_unbroken, "if was_unbroken", "if False", (*STUCK, READY)),
    Mutation("a claim checks nothing", core.claim, "obstacle(stored, look)", "''", UNSAFE),
    Mutation("anyone may promote", core.fence, "not has_claimed", "False", UNSAFE + STUCK),
    Mutation("fencing records nothing", core.fence, "return new", "return stored", UNSAFE),
    Mutation(
        "a standby refreshes", core.renew, "not _maintains_record(stored, look)", "look.peer_is_primary", UNSAFE + STUCK
    ),
    Mutation("nothing is refreshed", core.refresh, "new == stored", "True", STUCK),
    Mutation("a failed disk calls no handler", Server.local_io_error, "self.disconnect()", "pass", UNSAFE),
    Mutation("a diskless primary believes DRBD", core._is_mirrored, "return was_mirrored and", "return", UNSAFE),
    Mutation("a write compares no version", Site.commit, "version == self.version", "True", UNSAFE + STUCK),
    Mutation("a skipped resync is in sync", core.Volume.is_in_sync, "not self.out_of_sync", "True", UNSAFE),
    Mutation("a killed handler is not rerun", Server.watch, "= kernel.frozen and", "= False and", STUCK),
    Mutation("a failed bind looks deliberate", repairs.has_given_up, "follows_error or ", "", STUCK),
    Mutation("differences are ignored", repairs.is_undecided, "known is not None", "False", (DESTROYED,)),
]

_NO_STORE = "0 drbd_store 1 90"
_BEFORE_A_RESYNC = "1 drbd_link 1 19", "20.2 drbd_disk 1 60"
AIMED = {
    "a skipped resync is in sync": (
        "6.55 drbd_link 1 0.10",
        "7.13 drbd_power 2 2.62",
        "14.5 drbd_link 1 12.51",
        "31.4 drbd_link 2 0.36",
    ),
    "differences are ignored": ("1 drbd_rot 1 200", "9 drbd_address 1 30"),
    "a diskless peer is a comparison": (_NO_STORE, "1 drbd_shutdown 2 50", "20 drbd_power 1 5", "21 drbd_disk 1 99"),
    "a primary is a comparison": ("0 drbd_store 1 9", "1 drbd_shutdown 2 5"),
    "a failed disk calls no handler": _BEFORE_A_RESYNC,
    "a diskless primary believes DRBD": _BEFORE_A_RESYNC,
    "a handshake is trusted": (_NO_STORE, "1 drbd_power 2 15", "17 drbd_power 1 60"),
    "unbroken is enough": (_NO_STORE, "1 drbd_disconnect 2 5", "8 drbd_link 1 60"),
    "anyone may promote": ("0 drbd_stray 2 50", "1 drbd_link 1 50"),
    "a killed handler is not rerun": ("0 drbd_store 1 30", "1 drbd_link 1 400", "20 drbd_kill 1 1"),
}
"""Actions for the faults that generated schedules seldom expose. The seed still decides the order of all steps."""


@pytest.mark.slow
@pytest.mark.parametrize("mutation", PLANTED, ids=lambda mutation: mutation.name)
def test_a_planted_fault_is_found(mutation: Mutation) -> None:
    actions = AIMED.get(mutation.name, ())
    # One seed in thousands makes DRBD skip a resync.
    seeds = (6637, *range(2000))
    with planted(mutation):
        seed = next(seed for seed in seeds if violated(seed, *actions) & set(mutation.finds))
    assert violated(seed, *actions) == set()


@pytest.mark.slow
def test_the_only_current_disk_fails_around_the_return_of_its_peer() -> None:
    for seed in range(300):
        assert not violated(seed, "1 drbd_link 1 19", f"{19.5 + seed / 200} drbd_disk {1 + seed % 2} 60"), seed


@pytest.mark.parametrize("node", [1, 2])
def test_the_advice_after_a_verify_repairs_either_disk(node: int) -> None:
    """[DRBD-10]"""
    world = DrbdWorld(decode_schedule(f"seed 1\nnodes 2\ncalm 0\nat 1 drbd_rot {node} 90"), None)
    world.play()
    assert not world.violations
    assert world.has_chosen
    assert not any(server.kernel.is_rotten for server in world.servers)


def test_drbd_does_not_mix_with_a_ring() -> None:
    with pytest.raises(OperatorError, match="only fault set"):
        preset("drbd,all")
    with pytest.raises(OperatorError, match="no other actions"):
        violated(1, "1 drbd_link 1 5", "2 heal")


def recorded() -> dict[str, str]:
    """Return the logs of two hosts with Debian 12's kernel, from the scenarios in tests/kernels."""
    return {host: (Path(__file__).parent / "drbd" / f"{host}.txt").read_text() for host in ("hake", "ling")}


def test_the_model_follows_real_kernels() -> None:
    assert drbd_traces.check(recorded()) > 80


@pytest.mark.slow
@pytest.mark.parametrize(
    "mutation",
    [
        Mutation("no freeze", Kernel._set, "new.unfenced and not old.unfenced", "False", ()),
        Mutation("no fence-peer", Kernel.lose_connection, 'self.log.append("fence-peer")', "pass", ()),
        Mutation("no stored flag", Kernel.up, "stored.peer_disk in _BEHIND", "False", ()),
        Mutation("a resync in reverse", Kernel._direction, "own.compare(", "-own.compare(", ()),
        Mutation("no outdated target", State.changed, "Disk.Outdated if link", "disk if link", ()),
    ],
    ids=lambda mutation: mutation.name,
)
def test_a_wrong_model_cannot_follow_them(mutation: Mutation) -> None:
    with planted(mutation), pytest.raises(AssertionError, match="cannot follow"):
        drbd_traces.check(recorded())
