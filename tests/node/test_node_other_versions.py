"""Members of other versions: each one's version is known, and messages of later versions change nothing."""

from random import Random

from totemd import __version__
from totemd.services.base import ServiceId
from totemd.wire.service import SERVICE_HEADER_SIZE, encode_service_header


def versions(world, nodeid):
    return {node["nodeid"]: node["version"] for node in world.lives[nodeid].node.nodes()}


def restart(world, nodeid, version):
    world.crash(nodeid)
    world.start(nodeid)
    world.lives[nodeid].node.ring.records.provide("version", lambda: version)
    assert world.run(10, world.settled)
    world.run(0.2)


def test_versions_follow_an_upgrade_and_a_downgrade(formed_world):
    world = formed_world(3)
    world.run(0.2)
    assert versions(world, 1) == dict.fromkeys((1, 2, 3), __version__)
    restart(world, 3, b"9.1.0")
    assert versions(world, 1) == {1: __version__, 2: __version__, 3: "9.1.0"}
    restart(world, 3, None)
    assert versions(world, 1) == {1: __version__, 2: __version__, 3: None}
    world.crash(2)
    world.run(3)
    assert versions(world, 1) == {1: __version__, 2: None, 3: None}


def test_unknown_services_and_functions_are_ignored(formed_world):
    world, random = formed_world(3, history=True), Random(1)
    world.run(1)
    nodes = [life.node for life in world.lives.values()]

    def state():
        keys = ("ring", "quorate", "votes", "flags", "warnings", "syncing")
        return [
            ([node.status()[key] for key in keys], node.votequorum.electorate, versions(world, node.nodeid))
            for node in nodes
        ]

    before = state()
    known = {service.service_id: service.message_kinds for service in nodes[0].services.values()}
    known |= {ServiceId.NODELISTS: 4, ServiceId.HISTORY: 2}
    for service in (*range(8), *range(32, 38), 63, 0x7FFF):
        first = known.get(service, 0)
        for function in (first, first + 1, first + 2, 0xFFFF):
            for size in (0, 16, 600):
                header = encode_service_header(service, function, SERVICE_HEADER_SIZE + size)
                assert nodes[1].multicast_to_services(header + random.randbytes(size))
    assert world.send(2)
    world.run(2)
    assert [node.groups.stats.dropped["votequorum function unknown"] for node in nodes] == [12, 12, 12]
    assert state() == before
    assert world.settled()
    assert len({len(world.heard(nodeid)) for nodeid in (1, 2, 3)}) == 1
