"""What an on-call token may write as root."""

import json
from dataclasses import asdict

import pytest

from totemd.documents import encode
from totemd.files.core.errors import FileError
from totemd.files.core.state import State
from totemd.files.core.steps import MakeDirectory, MakeLink, Put, Remove, Rename, SetRights
from totemd.files.core.tree import Rights
from totemd.ha.core.model.definitions import Definition, Policy, Resources, Route
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS, POLICY, ROOT
from totemd.ha.store.steering import only_steers
from totemd.limits import SERVICES_MAX
from totemd.ownership.migration import Manner
from totemd.record import replace

PATH = f"{DEFINITIONS}/web"
WEB = Definition(Resources(("a.service",)), request=5, started_since=2, disks_to_fence=("a.mount",))
# A default value would not be encoded.
WEB = replace(WEB, fencing="none", memory_mib=64, payloads=("docker:a",), discarded_runs=("a",), guards_since=1)
WEB = replace(WEB, migration_network="10.0.0.0/8", migration_bandwidth_mbit=5, migration_timeout_s=77.0)
WEB = replace(WEB, supervision=replace(WEB.supervision, fixed_startup=True, stall_timeout_s=77.0))
MOVED = replace(WEB, request=6, target=2, manner=Manner.LIVE)
KEEP = Put(POLICY, encode(Policy()), 3)


def steers(*steps, stored=WEB, maintenance=False):
    tree = State().tree
    for version, path in enumerate((ROOT, DEFINITIONS), 1):
        tree.make_directory(path, version + 10, 0, Rights(0o755))
    tree.put(POLICY, encode(Policy(maintenance)), 3, 0, Rights(0o644), if_version=0)
    tree.put(PATH, encode(stored), 4, 0, Rights(0o644), if_version=0)
    return only_steers(tree, steps)


def variations(document):
    """Yield (key, the document with only that value changed), for all keys at any depth."""
    for key, value in document.items():
        if isinstance(value, dict):
            yield from ((inner, document | {key: other}) for inner, other in variations(value))
            continue
        others = {
            bool: [not value],
            str: ["x", "power", "tcp://a:1", "192.0.2.0/24"],
            Manner: ["cancel"],
            tuple: [[1], ["b"], ["b.service"], ["192.0.2.1/24"], ["docker:b"], [Route("web", 5, 2, 1)]],
        }
        yield from ((key, document | {key: other}) for other in others.get(type(value)) or [value + 1])
    yield "unknown", document | {"unknown": 1}


def test_only_the_target_and_the_drained_nodes_are_free():
    assert steers(MakeDirectory(OWNERS, True), KEEP, Put(PATH, encode(replace(WEB, request=6, restart=6)), 4))
    assert not steers(KEEP, Put(PATH, encode(replace(MOVED, stopped_for_handover=True)), 4))
    moved = asdict(MOVED)
    # A started service has the default, which is not encoded.
    del moved["stopped_for_handover"]
    assert not steers(KEEP, Put(PATH, encode(replace(MOVED, is_unchecked=True)), 4))
    del moved["is_unchecked"]
    free = {key for key, new in variations(moved) if steers(KEEP, Put(PATH, encode(new), 4))}
    assert free == {"target", "manner"}
    policy = Policy(drained_live=(2,), drained_save=(3,), routes=(Route("db", 1, 2, 3),))
    free = {key for key, new in variations(asdict(policy)) if steers(Put(POLICY, encode(new), 3))}
    assert free == {"drained", "drained_live", "drained_save", "routes"}


def test_a_drain_may_record_a_route_for_each_service_and_nothing_larger():
    route = Route("web", 5, 1, 2)
    assert steers(Put(POLICY, encode(Policy(drained=(1,), routes=(route,) * SERVICES_MAX)), 3))
    for routes in ((route,) * (SERVICES_MAX + 1), (replace(route, name="x" * 64),)):
        assert not steers(Put(POLICY, encode(Policy(drained=(1,), routes=routes)), 3))


def test_no_other_step_passes_beside_a_move():
    data = encode(MOVED)
    for step in (
        *(Put(path, data, 0) for path in ("/x", f"{DEFINITIONS}/db", f"{OWNERS}/web")),
        *(Put(PATH, other, 4) for other in (b"", b"[]", json.dumps(asdict(MOVED)).encode())),
        Put(PATH, data),
        Put(4, data, 4),
        Put(PATH, data, 4, lock="lease", token=1),
        Put(POLICY, encode(Policy(drained=tuple(range(5000)))), 3),
        Put(POLICY, encode(Policy(drained_live=tuple(range(5000)))), 3),
        Put(POLICY, encode(Policy(drained_save=tuple(range(5000)))), 3),
        MakeDirectory(OWNERS, True, Rights(0o777)),
        MakeDirectory("/x", True),
        MakeLink("/x", "y"),
        Remove(PATH),
        Rename(PATH, "/x"),
        SetRights(PATH, 0o666),
    ):
        assert not steers(KEEP, step), step
    assert not steers(Put(PATH, data, 4))
    with pytest.raises(FileError, match="version"):
        steers(KEEP, Put(PATH, data, 5))


def test_an_admins_stop_or_maintenance_holds():
    for stored in (replace(WEB, started=False), replace(WEB, maintenance=True)):
        for new in (MOVED, stored.requested(stored, 0, 2, restarts=False)):
            assert not steers(KEEP, Put(PATH, encode(new), 4), stored=stored)
    for new in (Policy(), Policy(True, (1,))):
        assert not steers(Put(POLICY, encode(new), 3), maintenance=True)


def test_only_the_exact_encoding_steers():
    assert steers(KEEP, Put(PATH, encode(MOVED), 4))
    assert not steers(KEEP, Put(PATH, encode(MOVED) + b" ", 4))
