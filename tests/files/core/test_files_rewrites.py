"""Files that keep being rewritten are named, and ordinary use is not."""

import pytest

from totemd.files.core.operations import Change
from totemd.files.core.rewrites import CARRY_S, QUIET_S, SUSTAINED_S, TRACKED_MAX, Rewrites
from totemd.files.core.rights import Caller
from totemd.files.core.steps import MakeDirectory, Put, Remove, Rename
from totemd.files.core.tree import Rights
from totemd.files.reserved import NODES, SERVICES
from worlds.file_steps import new_state

LOG = bytes(900_000)
WRITER = Caller("root", ("root", "by:root on n2"))


class Replica:
    def __init__(self):
        self.state, self.rewrites, self.now = new_state(), Rewrites(), 0.0

    def change(self, *steps):
        outcome, changes = self.state.apply(b"12345678", self.state.count + 1, 0, Change(steps, WRITER))
        assert not outcome.code, outcome
        self.rewrites.committed(changes, self.now)

    def named(self):
        return self.rewrites.heaviest(self.state.tree, self.now)

    def repeat(self, *steps, every_s=1.0, for_s=SUSTAINED_S + 10):
        """Return whether a file was named before each write."""
        seen = []
        for _ in range(round(for_s / every_s)):
            self.now += every_s
            seen.append(bool(self.named()))
            self.change(*steps)
        return seen


@pytest.fixture
def replica():
    return Replica()


@pytest.mark.parametrize("steps", [[Put("/log", LOG)], [Put("/log.new", LOG), Rename("/log.new", "/log")]])
def test_a_busy_log_is_named_until_its_writes_end(replica, steps):
    replica.repeat(*steps)
    (file,) = replica.named()
    assert (file.path, file.is_hidden, file.owner, file.author) == ("/log", False, "root", "root on n2")
    assert file.bytes_per_s == pytest.approx(len(LOG), rel=0.02)
    replica.now += CARRY_S + QUIET_S + 1
    assert replica.named() == []
    assert not any(replica.repeat(*steps, for_s=10))


def test_a_removed_file_is_not_named(replica):
    replica.change(MakeDirectory("/app"))
    replica.repeat(Put("/app/log", LOG))
    replica.change(Remove("/app", whole=True))
    assert replica.named() == []


def test_bursts_and_slow_writers_are_not_named(replica):
    assert not any(replica.repeat(Put("/burst", LOG), every_s=0.2, for_s=60))
    assert not any(replica.repeat(Put("/burst", LOG), every_s=60, for_s=600))
    assert not any(replica.repeat(Put("/slow", LOG), every_s=10, for_s=3600))
    assert not any(replica.repeat(Put("/heartbeat", b"1"), every_s=0.2, for_s=600))


def test_a_writer_near_the_threshold_stays_named(replica):
    replica.repeat(Put("/log", LOG), every_s=8, for_s=200)
    for every_s in (12, 8, 16, 8):
        assert all(replica.repeat(Put("/log", LOG), every_s=every_s, for_s=600))


def test_an_import_is_not_named_and_hides_no_log(replica):
    for second in range(200):
        replica.repeat(Put("/log", LOG), for_s=1)
        replica.change(*(Put(f"/{second}-{number}", bytes(1000)) for number in range(40)))
    replica.change(*(Put(f"/more-{number}", b"") for number in range(2 * TRACKED_MAX)))
    assert len(replica.rewrites) <= TRACKED_MAX
    assert [file.path for file in replica.named()] == ["/log"]


def test_the_reports_of_runners_are_not_named(replica):
    replica.change(MakeDirectory(SERVICES), MakeDirectory(NODES))
    assert not any(replica.repeat(Put(f"{NODES}/1", LOG)))


@pytest.mark.parametrize(
    ("top", "rights"),
    [
        ("/app", Rights(0o750)),
        ("/app", Rights(0o711)),
        ("/app", Rights(0o755, "root", "root:secret")),
        ("/private", Rights(0o755)),
    ],
)
def test_names_that_not_everybody_may_see_are_withheld(replica, top, rights):
    replica.change(MakeDirectory(top, rights=rights), MakeDirectory(f"{top}/customer"))
    replica.repeat(Put(f"{top}/customer/log", LOG))
    assert [(file.path, file.is_hidden) for file in replica.named()] == [(top, True)]
