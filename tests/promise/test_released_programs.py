"""Programs and command lines written for the previous release get the same answers from the current one.

No expected output is stored. The released client and totemctl query a ring of released daemons. Then both the released
and the current programs query the same ring running current daemons. The current programs also query released daemons.
"""

import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import cache, lru_cache
from pathlib import Path
from typing import Any

import pytest

from kept_answers import MEASURED, Kept, blurred, changed_json, missing_lines
from totemd_lab.configuration import RingSettings
from totemd_lab.loopback import LoopbackCluster
from totemd_lab.network.reservations import reserve_port
from totemd_lab.released import PRESENT, Ended, Installed

FREE = (
    "version",
    "incarnation",
    "ring",
    "id",
    "last_change",
    "pid",
    "stats",
    "uptime_s",
    "Membership.joined",
    "Membership.reason",
    "Membership.cause",
    "Membership.summary",
    "Membership.mentions",
    "warnings",
    "vitals",
    "lease",
    "paths",
    "health",
)
GROWING = ("features", "entries")

ALWAYS_BLURRED = (r"^Date: +(.*)", r"^Ring(?: ID)?: +([\da-f.]+)", r"^ +(since \d.*)")
COUNTERS = (r" = (.*)",)


@dataclass(frozen=True)
class Line:
    """A totemctl command line. Scripts parse its output, which may be reworded only if it is `for_people`."""

    words: str
    free: Sequence[str] = ()
    blur: Sequence[str] = ()
    for_people: bool = False


def told(words: str) -> Line:
    return Line(words, for_people=True)


LINES = (
    Line("status"),
    Line("nodes"),
    Line("nodes --all"),
    Line("stats", ("ring", "groups", "sync", "stalls", "clients"), COUNTERS),
    Line("cmap list", ("value",), COUNTERS),
    Line("cmap list totem."),
    Line("cmap list nodelist."),
    Line("cmap list runtime.config. --map icmap"),
    Line("cmap list --map stats", ("value",), COUNTERS),
    Line("cmap get totem.cluster_name"),
    Line("cmap get no.such"),
    Line("cmap set mine.number 0x10 --type u32"),
    Line("cmap set mine.number 17"),
    Line("cmap set mine.number words"),
    Line("cmap list mine."),
    Line("cmap delete mine.number"),
    told("cpg send chat hello --safe --timeout 9"),
    Line("cpg groups"),
    told("node votes n2 2"),
    told("node votes 2 1"),
    told("node votes n9 1"),
    told("expected 3"),
    told("expected 0"),
    told("reload"),
    told("node kill n9 --reason none --wait 1"),
    told("cluster status"),
    Line("cluster status --compat"),
    Line("cluster nodes"),
    Line("cluster nodes --all"),
    told("cluster expected 1"),
    told("cluster wait-quorum --timeout 5"),
    Line("cluster wait-quorum -- echo quorate"),
    told("cluster config show"),
    told("cluster config history"),
    told("cluster config validate"),
    told("cluster invite --ttl 60"),
    told("node remove n3"),
    told("cluster rotate-key"),
    told("cluster leave"),
    Line("cluster mcast-addr sea lake"),
    Line("decode 00"),
    told("nonsense"),
    told("status --nonsense"),
    told(""),
)
TEXTS = [line for line in LINES if not line.for_people]


class Ring:
    """A hand-configured ring on `port`, with three nodes of one totemd version."""

    def __init__(self, directory: Path, installed: Installed, port: int) -> None:
        self.lab = LoopbackCluster(directory, installed.python, port)
        self.lab.configure_by_hand(3, RingSettings("udpu", token_ms=2000))
        self.socket = str(self.lab.node(1).socket)

    def start(self) -> None:
        self.lab.start()
        self.lab.wait_quorate()

    def tour(self, by: Installed) -> Any:
        """Run the tour program with the client library of version `by`, and return its results."""
        return json.loads(by.script("probes/client_tour.py", self.socket).replace(str(self.lab.directory), "/ring"))

    def answers(self, by: Installed, lines: Sequence[Line], *options: str) -> list[Ended]:
        """Run these command lines with the totemctl of version `by`, and return the results."""
        words = [["--socket", self.socket, *options, *line.words.split()] for line in lines]
        own = str(self.lab.directory)
        return [ended._replace(out=ended.out.replace(own, "/ring")) for ended in by.run("totemctl", words)]


@dataclass(frozen=True)
class Said:
    """A ring's answers to the programs of one version."""

    tour: Any
    texts: list[Ended]
    objects: list[Ended]

    @classmethod
    def ask(cls, ring: Ring, by: Installed) -> Said:
        return cls(ring.tour(by), ring.answers(by, TEXTS), ring.answers(by, LINES, "--json"))


@pytest.fixture(scope="module")
def said(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[Installed, Installed], Said]]:
    """Ask the daemons of one version with the programs of another, once for each pair.

    All rings have the same addresses and port, so only one runs at a time.
    """
    port = reserve_port()
    with ExitStack() as running:

        @lru_cache(maxsize=1)
        def ring_of(daemons: Installed) -> Ring:
            running.close()
            ring = Ring(tmp_path_factory.mktemp("r"), daemons, port)
            running.callback(ring.lab.close)
            ring.start()
            return ring

        yield cache(lambda daemons, by: Said.ask(ring_of(daemons), by))


pytestmark = [
    pytest.mark.parametrize("pair", ["present-on-released", "released-on-present", "present-on-present"]),
    pytest.mark.gate,
    pytest.mark.slow,
    pytest.mark.realtime,
    pytest.mark.long,
    pytest.mark.forked,
]


@pytest.fixture
def compared(said: Callable[[Installed, Installed], Said], previous_release: Installed, pair: str) -> tuple[Said, Said]:
    """What a release tells its own programs, and the answers of another pair of programs and daemons."""
    by, daemons = (previous_release if version == "released" else PRESENT for version in pair.split("-on-"))
    return said(previous_release, previous_release), said(daemons, by)


def test_a_client_gets_the_same_replies(compared: tuple[Said, Said]) -> None:
    before, now = compared
    broken = Kept(FREE, GROWING, MEASURED).missing(before.tour, now.tour)
    assert not broken, "\n".join(broken)


def test_scripts_read_the_same_lines(compared: tuple[Said, Said]) -> None:
    broken = []
    for line, before, now in zip(TEXTS, *(said.texts for said in compared), strict=True):
        old, new = (blurred(ended.out, [*ALWAYS_BLURRED, *line.blur]) for ended in (before, now))
        if lost := missing_lines(old, new):
            broken.append(f"totemctl {line.words}: no lines {lost!r} any more in:\n{now.out}{now.errors}")
    assert not broken, "\n".join(broken)


def test_scripts_get_the_same_json_and_exit_statuses(compared: tuple[Said, Said]) -> None:
    broken = []
    for line, before, now in zip(LINES, *(said.objects for said in compared), strict=True):
        broken += changed_json(line.words, before, now, Kept([*FREE, *line.free], GROWING, MEASURED))
    assert not broken, "\n".join(broken)
