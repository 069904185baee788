"""What the history is told about a change of the services' files."""

import json
from contextlib import nullcontext
from itertools import count
from types import SimpleNamespace

import pytest
import trio

from totemd.cli.files.store_hooks import HOOKS
from totemd.documents import encode
from totemd.files.core.operations import Change
from totemd.files.core.rights import Caller
from totemd.files.core.state import State
from totemd.files.core.steps import Put, Remove, Rename, SetRights
from totemd.files.core.tree import Rights
from totemd.files.reserved import AGENTS, FENCE_DEVICES, FENCE_SECRETS, FIREWALL, GUESTS
from totemd.files.store.admission import Hello
from totemd.files.store.audit import Author
from totemd.files.store.requests import Handler
from totemd.ha.core.model.definitions import FOLLOWS_COMMAND, Policy
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS, POLICY, ROOT
from totemd.ha.runner import notes
from totemd.ha.settings import BLANK, with_values
from totemd.ha.store.edits import edits_of
from totemd.ownership.rules import Contender, OwnerRecord, Terms

PATH = f"{DEFINITIONS}/web"
SECRET = "hunter2"


def web(**values):
    return encode(with_values(BLANK, {"units": ("web.service",), **values}))


def record(instance):
    return encode(OwnerRecord(Contender(instance, 2), Terms()))


def tree_with(files):
    tree = State().tree
    versions = count(10)
    for path in (ROOT, DEFINITIONS, OWNERS, "/saved"):
        tree.make_directory(path, next(versions), 0, Rights(0o755))
    for path, data in files.items():
        tree.put(path, data, next(versions), 0, Rights(0o644), if_version=0)
    return tree


def edits(*steps, is_root=True, with_files=True):
    tree = tree_with({PATH: web(), "/saved/web": web(check_failures=9), f"{OWNERS}/web": record("runner")})
    return edits_of(tree, steps, {2: "ling"}, is_root=is_root, with_files=with_files)


@pytest.mark.parametrize(
    ("steps", "actions"),
    [
        ([Put(PATH, web())], []),
        ([Put(PATH, web(check_failures=9, request=1))], ["change"]),
        ([Rename("/saved/web", PATH)], ["change"]),
        ([Put(f"{PATH}.new", web(check_failures=9)), Rename(f"{PATH}.new", PATH)], ["change"]),
        ([Rename(DEFINITIONS, "/old"), Rename("/saved", DEFINITIONS)], ["change"]),
        ([Rename(PATH, f"{DEFINITIONS}/www")], ["remove", "add"]),
        ([Remove(ROOT, whole=True)], ["remove"]),
        ([Put(PATH, b"{")], ["invalid"]),
        ([Put(f"{DEFINITIONS}/new", b"")], []),
        ([Put(f"{PATH}~", web())], []),
        ([SetRights(PATH, 0o666)], ["chmod"]),
        ([SetRights(PATH, mtime_ns=1)], []),
        ([Put(f"{OWNERS}/web", record(""))], ["takeover"]),
        ([Put(POLICY, encode(Policy(maintenance=True, drained=(2,))))], ["maintenance-on", "drain"]),
        ([Put("/application/file", b"x"), Put(f"{GUESTS}/.claims", b"x")], []),
    ],
)
def test_every_way_of_writing_is_described_by_its_effect(steps, actions):
    assert [edit.facts["action"] for edit in edits(*steps)] == actions


def test_another_user_cannot_make_the_store_compare_all_definitions():
    found = edits(Put(f"{GUESTS}/vm.qemu", b""), Remove(DEFINITIONS, whole=True), is_root=False)
    assert [edit.facts["action"] for edit in found] == ["write"]


def test_the_mount_names_files_by_id():
    tree = tree_with({PATH: web()})
    (edit,) = edits_of(tree, [Put(tree.find(PATH).ident, web(prefer=(2,)))], {}, is_root=True, with_files=True)
    assert edit.facts["settings"] == [{"key": "prefer", "old": [], "new": [2]}]


@pytest.mark.parametrize(
    "step",
    [
        Put(PATH, web(check=f"http://db/?password={SECRET}")),
        Put(PATH, web(check=f"https://db/hooks/{SECRET}")),
        Put(PATH, web(check=f"http://admin:{SECRET}@db/")),
        Put(PATH, web(follow=f"tcp://db:1#{SECRET}")),
        Put(PATH, web(follow=FOLLOWS_COMMAND, check_command=f"mysql -p{SECRET}")),
        Put(f"{DEFINITIONS}/new", web(check_command=SECRET)),
        Rename(f"/private/{SECRET}", f"{GUESTS}/vm.qemu"),
        *(Put(f"{directory}/1", SECRET.encode()) for directory in (AGENTS, FENCE_DEVICES, FIREWALL, GUESTS)),
    ],
)
def test_no_secret_is_recorded(step):
    (edit,) = edits(step, Put(f"{FENCE_SECRETS}/1", SECRET.encode()))
    assert SECRET not in edit.text + json.dumps(edit.facts)


@pytest.mark.parametrize(("user", "login"), [("root", "alice"), ("bob", "")])
def test_only_root_may_name_the_person_behind_it(user, login):
    caller = Caller(user, (user,))
    store = SimpleNamespace(state=SimpleNamespace(tree=tree_with({})), nodes={})
    handler = Handler(store, caller, 1, None, None)
    handler._hooks = HOOKS
    handler._hello = Hello("totemctl", login="alice")
    audited = handler._audit_record(Change((Put(f"{GUESTS}/vm.qemu", b""),), caller))
    assert audited.author == Author(user=user, login=login)


def test_the_state_that_programs_keep_beside_the_guests_is_not_recorded():
    assert edits(Put(f"{GUESTS}/vm.run", b"1"), with_files=False) == []


@pytest.mark.parametrize("rest", [f"/health?password={SECRET}", f"/hooks/{SECRET}", f"?{SECRET}"])
def test_the_event_of_a_failed_check_has_no_secret_either(monkeypatch, tmp_path, rest):
    sent = []

    async def call(request):
        sent.append(request.arguments["text"])

    async def fail():
        waiting = notes.Notes()
        waiting.add("service_failed", f"the check of http://db:81{rest} failed", "web")
        await waiting.send()

    monkeypatch.setattr(notes.host_files, "UNSENT_NOTES", tmp_path / "unsent-notes")
    daemon = SimpleNamespace(call=call)
    monkeypatch.setattr(notes, "open_client", lambda name: nullcontext(daemon))
    trio.run(fail)
    assert sent == ["the check of http://db:81/*** failed"]
