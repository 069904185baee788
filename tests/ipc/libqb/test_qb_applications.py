"""Through corosync's libraries, users in `applications` have their process groups, and otherwise count as readers."""

import pytest
from test_qb_readers import BEGIN, GET, LOOKING, NEXT, PUBLIC, SECRET, Client, Served, name

from totemd.config.model import AccessSettings, CmapEntry, CmapType
from totemd.errors import Code
from totemd.ipc.libqb import cmap, cpg
from totemd.ipc.libqb.codec import REQUEST_HEADER
from totemd.ipc.libqb.cpg_messages import JOIN, CpgRequest
from totemd.ipc.libqb.services import QB_SERVICES
from totemd.ipc.libqb.sessions import QbSessions
from totemd.ipc.native.ports import Credentials
from totemd.services.cmap.rules import is_read_only
from worlds.ipc_world import World

APPLICATION = Credentials(7, 1234, 1234)


@pytest.fixture
def sessions():
    world = World(access=AccessSettings(application_uids=(APPLICATION.uid,), application_groups=(b"chat",)))
    world.form(1)
    for key in (*PUBLIC, *SECRET):
        world.cmap.publish(key, CmapEntry(CmapType.STRING, "x"))
    return QbSessions(world.services, Served())


@pytest.mark.parametrize("library", sorted(QB_SERVICES.keys() - {"cpg"}))
def test_the_other_libraries_only_answer_queries(sessions, library):
    service = QB_SERVICES[library]
    for ident in set(range(service.functions)) - service.unanswered:
        code, _ = Client(sessions, service, APPLICATION).ask(ident, name(PUBLIC[0]) + bytes(600))
        assert (code is not Code.ACCESS) == (ident in LOOKING[library]), ident


def test_keys_that_could_hold_secrets_are_hidden(sessions):
    client = Client(sessions, cmap.SERVICE, APPLICATION)
    assert {client.ask(GET, name(key) + bytes(8))[0] for key in SECRET} == {Code.ACCESS}
    _, handle = client.ask(BEGIN, name(""))
    listed = set()
    while (answer := client.ask(NEXT, handle))[0] is Code.OK:
        listed.add(answer[1][8:264].rstrip(b"\0").decode())
    assert listed >= set(PUBLIC)
    assert listed.isdisjoint(SECRET)


def test_all_of_libcpg_is_open():
    assert cpg.SERVICE.for_applications == set(CpgRequest)


def test_clients_cannot_falsify_the_list_but_keep_their_own_keys():
    assert all(is_read_only(f"applications.{key}") for key in ("uid", "gid", "process_groups"))
    assert not is_read_only("applications.shop.version")


@pytest.mark.parametrize(
    ("group", "code"),
    [(b"app/a", Code.OK), (b"chat\0", Code.OK), (b"stonith-ng\0", Code.ACCESS), (b"totemd.files", Code.ACCESS)],
)
def test_only_the_groups_of_applications_can_be_joined(sessions, group, code):
    assert sessions.refusal(APPLICATION) == 0
    body = JOIN.pack(len(group), group, APPLICATION.pid, 0)[REQUEST_HEADER.size :]
    assert Client(sessions, cpg.SERVICE, APPLICATION).ask(CpgRequest.JOIN, body)[0] is code
