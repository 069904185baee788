"""The store applies the table of reserved subtrees."""

from contextlib import nullcontext

import pytest

from lonely_files import LonelyFiles
from totemd.client._files import Files, connector
from totemd.client.errors import Refused
from totemd.files.core.errors import FileError
from totemd.files.core.operations import Change
from totemd.files.core.state import State
from totemd.files.core.steps import CheckVersion, MakeDirectory, MakeLink, Put, Remove, Rename, SetRights
from totemd.files.store.admission import check_token_step
from totemd.ha.core.model.paths import OWNERS, POLICY, ROOT
from totemd.ha.store.file_guard import guarded
from totemd.host.web.signing import sign
from totemd.ipc.native.arguments import BadRequest
from worlds.file_steps import new_state

pytestmark = pytest.mark.realtime


@pytest.fixture
def lonely(tmp_path):
    with LonelyFiles(tmp_path) as lonely:
        yield lonely


def changes_of(path):
    created = Put(path, b""), MakeDirectory(path), MakeLink(path, "/x"), Rename("/x", path)
    return *created, Remove(path), Rename(path, "/x"), SetRights(path, 0o777)


@pytest.mark.parametrize(
    "top", ["/guests", "/agents", "/totemd-firewall", "/totemd-web", "/private/totemd-web-authority.pem"]
)
def test_a_token_changes_nothing_that_is_reserved_for_local_users(top):
    tree = State().tree
    for step in (*changes_of(top), *changes_of(f"/{top}/a/b")):
        with pytest.raises(FileError, match=f"only root on a node may change {top}:"):
            check_token_step(tree, step)
    for step in (CheckVersion(top, 0), *changes_of(f"{top}2"), *changes_of(f"/a{top}")):
        check_token_step(tree, step)


def test_the_role_decides_who_is_a_runner(lonely):
    runners = [("any", "runner")]
    for name, role in [*runners, ("runner", ""), ("contender", ""), ("contender", "mount"), ("inquiries", "unknown")]:
        with Files(connector(lonely.socket, name, role=role), 30.0) as files:
            files.make_directory("/totemd-services", may_exist=True)
            for directory in ("/totemd-services/owners", "/totemd-services/nodes"):
                files.make_directory(directory, may_exist=True)
                with nullcontext() if (name, role) in runners else pytest.raises(Refused, match="totemctl service"):
                    files.put(f"{directory}/1", b"")


@pytest.mark.parametrize("hosts", [[], [1], ["a", "b c"], ["A"], ["a"] * 1001])
def test_no_certificate_is_signed_for_invalid_hosts(hosts):
    with pytest.raises(BadRequest):
        sign(b"", b"", hosts)


@pytest.mark.parametrize("has_policy", [False, True])
@pytest.mark.parametrize("is_overtaken", [False, True])
@pytest.mark.parametrize("step", [Remove(ROOT, whole=True), Remove(OWNERS), Rename(ROOT, "/x"), SetRights(ROOT, 0o777)])
def test_a_change_that_needs_no_service_fails_if_one_is_added_before_it_is_applied(step, is_overtaken, has_policy):
    state = new_state()
    state.apply(b"life", 1, 0, Change((MakeDirectory(ROOT), MakeDirectory(OWNERS), *[Put(POLICY, b"")] * has_policy)))
    admitted = guarded(state, [step], is_token=False, may_add_check=True)
    if is_overtaken:
        state.apply(b"life", 2, 0, Change((Put(POLICY, b""),)))
    assert state.apply(b"life", 3, 0, Change(admitted))[0].code == ("conflict" if is_overtaken else "")
