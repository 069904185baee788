"""Subtree reads, leased files and watches through links, on the store's socket."""

from itertools import islice

import pytest
from test_store_interface import as_user, ask, files, lonely, refused  # noqa: F401

from totemd.files.store.reads import subtrees

pytestmark = pytest.mark.realtime

# ruff: noqa: F811


def put(path, data=b"", **more):
    return {"do": "put", "path": path, "data": data, **more}


def test_all_pages_of_a_subtree_show_one_version(files, monkeypatch):
    monkeypatch.setattr(subtrees, "PAGE_BYTES", 500)
    names = [f"/d/{number}" for number in range(9)]
    version = files.change([{"do": "directory", "path": "/d"}, *(put(name, b"old") for name in names)])
    page, rows = ask(files, "files_read", path="/d"), []
    while cursor := page["cursor"]:
        rows += page["entries"]
        files.change([put(name, b"new") for name in names])
        page = ask(files, "files_read", path="/d", cursor=cursor)
        assert page["version"] == version
        assert refused(files, "files_read", path="/d", cursor=cursor).code == "busy"
    assert rows
    assert [(row[0], row[10]) for row in rows + page["entries"]] == [("/d", None), *((name, b"old") for name in names)]


def test_the_files_of_a_thousand_services_on_32_nodes_can_be_read_and_watched(files, as_user):
    before = files.change([{"do": "directory", "path": "/d"}])
    for kind in ("definition", "owner"):
        files.change([put(f"/d/{kind}{number}", bytes(900)) for number in range(1000)])
    for nodeid in range(32):
        files.put(f"/d/report{nodeid}", bytes(100_000))
    assert len(as_user.read_tree("/d").entries) == 2033
    with as_user.watch("/d", since=before) as changes:
        assert [change.what for change in islice(changes, 2032)] == ["put"] * 2032


def test_a_user_reads_only_what_it_may_and_keeps_few_reads_open(files, as_user, monkeypatch):
    files.change([put("/open", b"1"), put("/secret", b"2", mode=0o600)])
    files.change([{"do": "directory", "path": "/d", "mode": 0o711}, put("/d/hidden")])
    found = {entry.path: entry.data for entry in as_user.read_tree("/", consistent=True).entries}
    assert found == {"/": None, "/d": None, "/open": b"1", "/secret": None}
    assert [refused(as_user, "files_read", path=path).code for path in ("/d", "/secret")] == ["access"] * 2
    monkeypatch.setattr(subtrees, "PAGE_BYTES", 1)
    monkeypatch.setattr(subtrees, "USER_READS_MAX", 1)
    cursor = ask(as_user, "files_read", path="/")["cursor"]
    assert refused(as_user, "files_read", path="/").code == "busy"
    assert refused(files, "files_read", path="/", cursor=cursor).code == "busy"


def test_a_leased_file_vanishes_with_an_event_and_leaves_no_history(files, as_user):
    files.make_directory("/d", mode=0o777)
    foreign = ask(files, "lock_acquire", name="root's", lease_ms=60_000)["token"]
    assert refused(as_user, "files_change", steps=[put("/d/a", lock="root's", token=foreign)]).code == "access"
    token = ask(as_user, "lock_acquire", name="alice/l", lease_ms=1000)["token"]
    with as_user.watch("/d") as changes:
        as_user.change([{"do": "check", "lock": "root's", "token": foreign}, put("/d/a", lock="alice/l", token=token)])
        as_user.put("/d/a", b"again")
        assert as_user.get("/d/a").lease == token
        assert [changes.next_change(10).what for _ in range(3)] == ["put", "put", "removed"]
    assert files.list("/d") == ()
    assert files.old_versions("/d") == ()


@pytest.mark.parametrize("watched", ["/link", "/link/a", "/chain/a"])
def test_a_watch_follows_symbolic_links(files, watched):
    files.change([{"do": "directory", "path": path} for path in ("/one", "/two")])
    files.make_link("/link", "one")
    files.make_link("/chain", "link")
    with files.watch(watched) as changes:

        def is_told(version):
            return any(change.version == version for change in iter(lambda: changes.next_change(0.2), None))

        assert is_told(files.put("/one/a", b""))
        files.make_link("/next", "two")
        assert is_told(files.rename("/next", "/link"))
        assert is_told(files.put("/two/a", b""))
        assert not is_told(files.put("/one/a", b""))


def test_a_watch_of_a_link_loop_is_harmless(files):
    files.make_link("/loop", "loop")
    with files.watch("/loop") as changes:
        files.remove("/loop")
        assert changes.next_change(10).what == "removed"
