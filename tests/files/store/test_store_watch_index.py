"""A change visits only the watches that it can concern, and misses none."""

from collections import defaultdict
from random import Random
from types import SimpleNamespace

import pytest

from markers import slow
from totemd.files.core.operations import Change
from totemd.files.core.rights import Caller
from totemd.files.core.state import State
from totemd.files.core.steps import MakeDirectory, MakeLink, Put, Remove, Rename, SetRights
from totemd.files.store.watching import RecentEvents, Watcher, follow_paths
from totemd.wire.epochs import BLOCK

ROOT = Change(()).caller


class Watched:
    def __init__(self):
        self.state = self.view = State()
        self.state.begin_epoch(BLOCK, ())
        self.commit_followers, self.told = [], defaultdict(list)
        self.recent = RecentEvents(self)

    def tell(self, subscription, event, size):
        self.told[subscription].append(event)

    def watch(self, key, caller, path):
        self.recent.add(key, Watcher(caller, path, self, key))

    def change(self, *steps):
        self.commit_followers[-1](self.state.apply(b"12345678", self.state.count, 0, Change(steps))[1])


@pytest.mark.parametrize("seed", [*range(2), *slow(*range(2, 8))])
def test_watchers_hear_the_same_as_if_all_were_visited(seed):
    random, indexed, plain = Random(seed), Watched(), Watched()

    def path():
        return "/".join(random.choices("abc", k=random.choice([1, 1, 2, 2, 3])))

    for key in range(30):
        caller, names = random.choice([ROOT, Caller("alice", ("alice",))]), tuple(path().split("/")) if key else ()
        indexed.watch(key, caller, names)
        plain.watch(key, caller, names)
    everyone = type(plain.recent._index)()
    everyone.values.update(plain.recent.watchers.values())
    plain.recent._index = SimpleNamespace(near=lambda _: [everyone], add=lambda *_: None, remove=lambda *_: None)
    for _ in range(300):
        link = MakeLink(path(), random.choice(["", "../"]) + path())
        rights = SetRights(path(), mode=random.choice([0o700, 0o711, 0o755]))
        steps = [Put(path(), b""), MakeDirectory(path()), Remove(path(), whole=True), Rename(path(), path())]
        chosen = random.choices([*steps, link, rights], k=random.choice([1, 1, 2]))
        heard = {key: len(events) for key, events in indexed.told.items()}
        indexed.change(*chosen)
        for key, events in indexed.told.items():
            assert events[-1]["ends_transaction"]
            single = [event for event in events[heard.get(key, 0) :] if event["what"] != "all"]
            assert not any(event["ends_transaction"] for event in single[:-1])
        plain.change(*chosen)
    assert indexed.told == plain.told != {}
    for key in range(30):
        indexed.recent.remove(key)
    assert not indexed.recent._index._below


def test_idle_watches_are_not_visited(monkeypatch):
    watched, visited = Watched(), set()
    watched.change(MakeDirectory("d"))
    for key in range(1000):
        watched.watch(key, ROOT, ("d", str(key)))
    for method in ("tell", "follow_links", "start_anew"):
        monkeypatch.setattr(Watcher, method, lambda watcher, _: visited.update(watcher.paths))
    watched.change(*[Put("d/1", b"")] * 100, Rename("d/1", "d/2"), SetRights("d/2", mode=0o600), Remove("d/2"))
    assert visited == {("d", "1"), ("d", "2")}


def test_a_follower_of_paths_skips_only_unrelated_changes():
    watched, calls = Watched(), []
    follow_paths(watched, ["/a/b"], lambda: calls.append(watched.state.count))
    for step in (MakeDirectory("ab"), Rename("ab", "a"), Put("a/b", b""), Put("b", b""), SetRights("/", mode=0o700)):
        watched.change(step)
    watched.commit_followers[-1](watched.state.load(2 * BLOCK, {}, {}))
    assert calls == [2, 3, 5, 0]
