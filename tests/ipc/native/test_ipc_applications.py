"""Users in the section `applications` have groups and elections on the native socket, and cannot stop nodes."""

import pytest
from test_ipc_readers import JOINING, READING, fitting

from totemd.client.files import ELECTION_GROUPS
from totemd.config.model import AccessSettings
from totemd.ipc.native.access import ALERTS, FILES, LOCKS, Level
from totemd.ipc.native.frames import encode_frame
from totemd.ipc.native.ports import Credentials
from totemd.ipc.native.requests import REQUESTS
from totemd.ipc.native.session import READERS_FRAMES_PER_TURN_MAX
from totemd.limits import APPLICATION_SUBSCRIPTIONS_MAX, APPLICATIONS_MAX
from totemd.managed.adoption import GROUP as ADOPTION
from totemd.node.dismissal import PACEMAKER_GROUP
from totemd.node.node import SBD_GROUP
from totemd.ownership.runners import RUNNERS
from worlds.ipc_world import World

APPLICATION = Credentials(7, 1234, 50)
BY_GROUP = Credentials(8, 1235, 77)
PERMITTED = READING | JOINING | {"cpg_leave", "cpg_multicast", "cpg_members", "cpg_groups", "lease_poll"}


@pytest.fixture
def world():
    access = AccessSettings(
        uids=(1,),
        reader_gids=(50,),
        application_uids=(1, APPLICATION.uid),
        application_gids=(BY_GROUP.gid,),
        application_groups=(b"chat", FILES),
    )
    world = World(access=access)
    world.form(1)
    return world


def test_the_highest_level_applies(world):
    levels = [world.policy.level(Credentials(7, uid, 50)) for uid in (1, APPLICATION.uid, 2)]
    assert levels == [Level.FULL, Level.APPLICATION, Level.READER]


def test_every_other_request_is_refused(world):
    assert {name for name, request in REQUESTS.items() if request.is_open_to(Level.APPLICATION)} == PERMITTED
    client = world.client(APPLICATION)
    for name in REQUESTS.keys() - PERMITTED:
        arguments = {argument.name: fitting(argument) for argument in REQUESTS[name].arguments}
        assert client.refused(name, **arguments)[0] == "access", name
    assert world.host.queue == []


@pytest.mark.parametrize("user", [APPLICATION, BY_GROUP])
@pytest.mark.parametrize("group", [b"app/orders", b"chat", b"chat\0", ELECTION_GROUPS + b"1/a"])
def test_an_application_sends_in_its_groups(world, user, group):
    client = world.client(user)
    client.ok("cpg_join", group=group)
    client.ok("cpg_multicast", group=group, data=b"hello")
    assert len(world.host.queue) == 2


@pytest.mark.parametrize(
    "group", [FILES, LOCKS, ALERTS, RUNNERS + b"a", ADOPTION, PACEMAKER_GROUP, SBD_GROUP, b"chats", b"apple"]
)
def test_the_groups_of_other_programs_are_closed(world, group):
    client = world.client(APPLICATION)
    assert client.refused("cpg_join", group=group)[0] == "access"
    client.refused("cpg_multicast", group=group, data=b"hello")
    assert client.refused("lease_poll", prefix=group, instance=b"", timeout_ms=1000, marks=1)[0] == "not_exist"
    assert world.host.queue == []


def test_applications_cannot_take_all_connections(world):
    clients = [world.client(APPLICATION) for _ in range(APPLICATIONS_MAX)]
    assert [level for level in Level if not world.services.has_room_for(level)] == [Level.APPLICATION]
    clients[0].session.closed()
    assert world.services.has_room_for(Level.APPLICATION)


def test_a_connection_joins_few_groups(world):
    client = world.client(APPLICATION)
    for number in range(APPLICATION_SUBSCRIPTIONS_MAX):
        client.ok("cpg_join", group=b"app/%d" % number)
    assert client.refused("cpg_join", group=b"app/more")[0] == "no_resources"


def test_queries_do_not_hold_up_the_ring(world):
    client = world.client(APPLICATION)
    client.session.receive(encode_frame({"id": 1, "do": "status"}) * 20)
    assert len(client.take()) == READERS_FRAMES_PER_TURN_MAX
