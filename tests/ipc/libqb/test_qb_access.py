"""Permissions of a `uidgid` user through corosync's libraries.

They match corosync's, except for operations that would grant privileges on the host. In a managed cluster, only
administrators may change votes.
"""

import pytest

from totemd.config.model import AccessSettings
from totemd.errors import Code
from totemd.ipc.libqb import cmap, cpg, votequorum
from totemd.ipc.native.ports import Credentials
from worlds.ipc_world import DAEMON_UID, ROOT, World
from worlds.library_client import LibraryClient

LISTED = Credentials(7, 1234, 1234)
ADMINISTRATORS = (ROOT, Credentials(8, DAEMON_UID, DAEMON_UID))

SET, DELETE, _, ADJUST = range(4)
RIGHTS = (
    "logging.logfile",
    "logging.logger_subsys.TOTEM.logfile",
    "quorum.device.heuristics.exec_check",
    "uidgid.uid.7",
)
QUORUM = ("quorum.expected_votes", "quorum.two_node", "quorum.cancel_wait_for_all")

JOIN, _, MULTICAST, MEMBERSHIP = range(4)
PARTIAL_MULTICAST = 12

GETINFO, SETEXPECTED, SETVOTES, TRACKSTART, TRACKSTOP = range(5)
DEVICE = range(5, 10)


def a_world(*, managed: bool) -> World:
    world = World(managed=managed, access=AccessSettings(uids=(LISTED.uid,)))
    world.form(1)
    return world


def codes(world: World, credentials: Credentials, key: str) -> set[Code]:
    """Return the result codes of setting, adjusting and deleting a numeric key."""
    client = LibraryClient(world.services, cmap.SERVICE, credentials)
    name = len(key).to_bytes(8, "little") + key.encode().ljust(256, b"\0")
    value = (4).to_bytes(8, "little") + (6).to_bytes(8, "little") + bytes(4)
    return {
        client.result(SET, name + value)[1],
        client.result(ADJUST, name + bytes(8))[1],
        client.result(DELETE, name)[1],
    }


@pytest.mark.parametrize("managed", [False, True])
def test_cmap_key_permissions(managed: bool) -> None:
    world = a_world(managed=managed)
    for credentials in ADMINISTRATORS:
        for key in (*RIGHTS, *QUORUM):
            assert codes(world, credentials, key) == {Code.OK}, key
    for key in RIGHTS:
        assert codes(world, LISTED, key) == {Code.ACCESS}, key
    for key in QUORUM:
        assert codes(world, LISTED, key) == {Code.ACCESS if managed else Code.OK}, key
    assert codes(world, LISTED, "my.own.key") == {Code.OK}


@pytest.mark.parametrize("managed", [False, True])
def test_votequorum_permissions(managed: bool) -> None:
    world = a_world(managed=managed)
    listed = LibraryClient(world.services, votequorum.SERVICE, LISTED)
    four = (4).to_bytes(4, "little")
    assert listed.result(GETINFO, bytes(8))[1] is Code.OK
    assert listed.result(TRACKSTART, bytes(8) + four + bytes(4))[1] is Code.OK
    assert listed.result(TRACKSTOP)[1] is Code.OK
    changes = [
        (SETEXPECTED, four + bytes(4)),
        (SETVOTES, four + four),
        *((function, bytes(600)) for function in DEVICE),
    ]
    for function, fields in changes:
        assert (listed.result(function, fields)[1] is Code.ACCESS) == managed, function
        for credentials in ADMINISTRATORS:
            client = LibraryClient(world.services, votequorum.SERVICE, credentials)
            assert client.result(function, fields)[1] is not Code.ACCESS, function


def test_internal_groups_are_restricted() -> None:
    world = a_world(managed=False)
    name = (12).to_bytes(8, "little") + b"totemd.files".ljust(128, b"\0")
    join = name + LISTED.pid.to_bytes(8, "little") + bytes(8)
    listed = LibraryClient(world.services, cpg.SERVICE, LISTED)
    members = [LibraryClient(world.services, cpg.SERVICE, credentials) for credentials in ADMINISTRATORS]
    for pid, member in enumerate(members):
        assert member.result(JOIN, name + pid.to_bytes(8, "little") + bytes(8))[1] is Code.OK
    world.settle()
    assert listed.result(JOIN, join)[1] is Code.ACCESS
    one = (1).to_bytes(8, "little")
    listed.ask(MULTICAST, bytes(8) + one + b"x", header=24)
    assert listed.result(PARTIAL_MULTICAST, bytes(8) + one + one + one + b"x", header=24)[1] is Code.NOT_EXIST
    world.settle()
    for member in members:
        member.take()
    members[0].ask(MULTICAST, bytes(8) + one + b"y", header=24)
    world.settle()
    assert [[message[-1:] for message in member.take()] for member in members] == [[b"y"], [b"y"]]
    assert listed.take() == []
    # The user may still read the membership.
    answer = listed.ask(MEMBERSHIP, name)
    assert answer is not None
    assert answer[24] == len(members)
    # The connection can still join another group.
    assert listed.result(JOIN, join.replace(b"totemd.files", b"Totemd.files"))[1] is Code.OK
