"""Permissions on the native socket: `uidgid` users compared with root and the daemon's own user."""

import pytest

from totemd.config.model import AccessSettings
from totemd.ipc.native.access import AccessPolicy
from totemd.ipc.native.ports import Credentials
from worlds.ipc_world import DAEMON_UID, ROOT, World

LISTED = Credentials(7, 1234, 1234)
ADMINISTRATORS = (ROOT, Credentials(8, DAEMON_UID, DAEMON_UID))

VOTES: tuple[tuple[str, dict[str, object]], ...] = (
    ("expected", {"votes": 1}),
    ("force_expected", {"votes": 1, "seconds": 60, "yes": True}),
    ("votes", {"nodeid": 1, "votes": 1}),
    ("cancel_wait_for_all", {}),
)

GUARDED_KEYS = (
    "logging.logfile",
    "logging.logger_subsys.TOTEM.logfile",
    "quorum.device.heuristics.exec_check",
    "quorum.device.net.host",
    "quorum.device.votes",
    "quorum.expected_votes",
    "quorum.two_node",
    "quorum.cancel_wait_for_all",
    "uidgid.uid.77",
    "uidgid.gid.77",
)

RESERVED_GROUPS = (b"totemd.files", b"totemd.", b"totemd.files\0")
FREE_GROUPS = (b"totemd", b"Totemd.files", b"my totemd.files", b"")

FREE_KEYS = ("logging.debug", "logging.logfile_priority", "logging.to_syslog", "totem.token", "my.own.logfile")


@pytest.fixture(params=[False, True], ids=["by hand", "managed"])
def world(request: pytest.FixtureRequest) -> World:
    world = World(access=AccessSettings(uids=(LISTED.uid,)), managed=request.param)
    world.form(1)
    return world


@pytest.mark.parametrize(("do", "given"), VOTES)
def test_only_administrators_change_votes(world: World, do: str, given: dict[str, object]) -> None:
    code, message = world.client(LISTED).refused(do, **given)
    assert (code, message) == ("access", "only root and the daemon's own user may send this request")
    assert world.host.queue == []
    for credentials in ADMINISTRATORS:
        answer = world.client(credentials).reply(do, **given)
        assert answer.get("error", {}).get("code") != "access"


def test_only_administrators_renew_the_session(world: World) -> None:
    code, message = world.client().refused("renew_session")
    assert (code, message.partition(":")[0]) == ("not_supported", "this ring is unencrypted or uses knet")
    renewed: list[None] = []
    world.services.renew_session = lambda: renewed.append(None)
    assert world.client(LISTED).refused("renew_session")[0] == "access"
    for credentials in ADMINISTRATORS:
        assert world.client(credentials).ok("renew_session") == {}
    assert len(renewed) == 2


@pytest.mark.parametrize("key", GUARDED_KEYS)
def test_only_administrators_change_access_keys(world: World, key: str) -> None:
    listed = world.client(LISTED)
    for credentials in ADMINISTRATORS:
        client = world.client(credentials)
        assert listed.refused("cmap_set", key=key, type="u32", value=2)[0] == "access"
        assert client.ok("cmap_set", key=key, type="u32", value=1) == {}
        assert listed.refused("cmap_adjust", key=key, step=1)[0] == "access"
        assert listed.refused("cmap_delete", key=key)[0] == "access"
        assert listed.ok("cmap_get", key=key)["value"] == 1
        client.ok("cmap_delete", key=key)


@pytest.mark.parametrize("key", FREE_KEYS)
def test_any_permitted_user_changes_other_keys(world: World, key: str) -> None:
    client = world.client(LISTED)
    client.ok("cmap_set", key=key, type="u32", value=1)
    client.ok("cmap_adjust", key=key, step=1)
    assert client.ok("cmap_get", key=key)["value"] == 2
    client.ok("cmap_delete", key=key)


@pytest.mark.parametrize(
    ("managed", "how"), [(False, "then run: totemctl reload"), (True, "run: totemctl cluster config edit")]
)
def test_an_unauthorized_user_is_told_how_to_get_access(managed, how):
    refusal = AccessPolicy(0, AccessSettings(), managed=managed).refusal(Credentials(1, 1000, 1000))
    assert refusal is not None
    assert "add a section uidgid with the line `uid: 1000`" in refusal
    assert refusal.endswith(how)


@pytest.mark.parametrize("group", RESERVED_GROUPS)
def test_internal_groups_are_for_administrators_only(world: World, group: bytes) -> None:
    members = [world.client(credentials) for credentials in ADMINISTRATORS]
    for member in members:
        member.joined(group)
    members[0].take()
    listed = world.client(LISTED)
    asked: tuple[tuple[str, dict[str, object]], ...] = (
        ("cpg_join", {}),
        ("cpg_join", {"pid": ADMINISTRATORS[0].pid}),
        ("cpg_multicast", {"data": b"forged"}),
        ("cpg_multicast", {"data": b"forged", "guarantee": "agreed", "quiet": True}),
        ("cpg_leave", {}),
    )
    for do, given in asked:
        code, message = listed.refused(do, group=group, **given)
        assert (code, message.partition(";")[0]) == (
            "access",
            "process groups whose names begin with totemd. are reserved for root and the daemon's own user",
        )
    members[0].ok("cpg_multicast", group=group, data=b"secret")
    world.settle()
    assert [[frame["data"]["data"] for frame in member.take()] for member in members] == [[b"secret"], [b"secret"]]
    assert listed.take() == []
    # Listing the group's members is allowed.
    assert len(listed.ok("cpg_members", group=group)["members"]) == 2


@pytest.mark.parametrize("group", FREE_GROUPS)
def test_any_permitted_user_joins_other_groups(world: World, group: bytes) -> None:
    world.client(LISTED).joined(group)
