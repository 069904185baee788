"""The plans of `update` and `cache`, with replies in orders and at times that a real store gives only by chance."""

import pytest

from totemd.client import FileChange, FileEntry, FileTree, Rejected, _update
from totemd.client._cache import subtree
from totemd.client._plans import Changes, run


def entry(path, version):
    return FileEntry(path, "file", version, 0, 0o644, "root", "root", 0, 2, data=b"%d" % version)


def tree(version, *entries):
    return FileTree(version, entries), 0


def versions(cache):
    return {path: one.version for path, one in cache.snapshot().files.items()}


@pytest.fixture
def now(monkeypatch):
    now = [100.0]
    monkeypatch.setattr(subtree, "clock", lambda: now[0])
    return now


@pytest.fixture
def following(now):
    """A fresh cache of /a and /b at version 2, and its plan, which waits for changes."""
    cache = subtree.Subtree("/", 3.0)
    plan = cache.follow()
    assert next(plan).do == "files_stat"
    assert plan.send("").do == "files_read"
    assert plan.send(tree(2, entry("/a", 1), entry("/b", 2))).do == "files_list"
    assert plan.send(None) == Changes(0.0)
    assert plan.send([]) == Changes(1.0)
    assert (versions(cache), cache.snapshot().stale) == ({"/a": 1, "/b": 2}, "")
    return cache, plan


def test_the_function_of_an_update_never_sees_the_content_of_a_lagging_replica():
    def perform(request):
        if not request.arguments.get("consistent"):
            return entry("/n", 1)
        raise Rejected("no_quorum", "")

    seen = []
    with pytest.raises(Rejected):
        run(_update.update("/n", seen.append, None, 0), perform)
    assert seen == []


def test_a_late_confirmation_does_not_make_a_cache_fresh(following, now):
    cache, plan = following
    now[0] += 1
    request = plan.send([])
    assert (request.do, request.arguments["consistent"], request.arguments["whole"]) == ("files_list", True, True)
    # The reply vouches only for the time of the request.
    now[0] += 3
    assert plan.send(None) == Changes(0.0)
    plan.send([])
    assert cache.snapshot().stale == "unconfirmed"


def test_a_cache_does_not_show_a_fetched_file_of_a_later_transaction(following):
    cache, plan = following
    assert plan.send([FileChange(3, "put", "/a")]) == Changes(0.0)
    assert plan.send([]).do == "files_get"
    assert plan.send(entry("/a", 4)) == Changes(0.0)
    assert versions(cache) == {"/a": 1, "/b": 2}
    later = [FileChange(4, "put", "/a", ends_transaction=False), FileChange(5, "put", "/b")]
    assert plan.send(later).arguments["path"] == "/b"
    plan.send(entry("/b", 5))
    assert versions(cache) == {"/a": 4, "/b": 5}


def test_a_cache_notices_a_move_that_is_reported_with_the_version_it_has(following):
    cache, plan = following
    assert plan.send([FileChange(2, "removed", "/a")]) == Changes(0.0)
    assert plan.send([]).do == "files_read"
    assert plan.send(tree(3, entry("/b", 2))) == 0.0
    plan.send(None)
    assert versions(cache) == {"/b": 2}
