"""A round: the features, steps and restore that one seed draws. The hosts' timing is not reproducible."""

import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from math import inf
from pathlib import Path
from random import Random

from totemd_lab.booted import Image
from totemd_lab.failover.management import restoring
from totemd_lab.failover.management.changes import WAYS
from totemd_lab.failover.management.features import FEATURES, NETWORK, RULESETS, create
from totemd_lab.failover.management.site import Site
from totemd_lab.failover.management.steps import STEPS, Unsuited

_MEMBERSHIPS = (
    (3, []),
    (2, ["witness"]),
    (3, ["leave", "join"]),
    (2, []),
    (2, ["join"]),
    (3, ["remove", "witness"]),
    (3, ["remove", "join"]),
    (3, ["leave"]),
)
"""The number of nodes at first, and the changes."""


@dataclass(frozen=True)
class Round:
    seed: int
    nodes: int
    features: Sequence[str]
    events: Sequence[tuple[str, str]] = ()
    """Each step with one of WAYS."""
    backup: str = ""
    """Whether "cli" or "api" takes the backup. Without one, there is no restore."""


def draw(seed: int, events: Sequence[str] = ()) -> Round:
    """Draw a round. Successive seeds take turns through the sets of nodes. `events` replace the drawn steps."""
    random = Random(seed)
    nodes, changes = _MEMBERSHIPS[seed % len(_MEMBERSHIPS)]
    features = list(changes)
    for name in (
        *random.choices(([], ["console"], ["console", "floating-console"]), (1, 1, 6))[0],
        random.choice(("shop", "shop", "limited-shop", "limited-shop", "")),
        random.choice(("wiki", "limited-wiki", "")),
        random.choices([*(f"firewall-{name}" for name in RULESETS), ""], (2, 1, 3, 2))[0],
    ):
        if name:
            features.insert(random.randint(0, len(features)), name)
    if not events:
        handicaps = [name for name in STEPS if name.startswith("power-off-")]
        events = [name for name in STEPS if name not in handicaps]
        events.append(random.choice([name for name in handicaps if "witness" in changes or "witness" not in name]))
        random.shuffle(events)
        if {"console", "firewall-restricted-ssh"} <= set(features):
            # This opens the console for the remaining steps.
            events.insert(2, "ruleset")
    return Round(seed, nodes, features, [(name, random.choice(WAYS)) for name in events], random.choice(("cli", "api")))


@contextmanager
def _site(image: Image, network: str, evidence: Path | None) -> Iterator[Site]:
    with ExitStack() as stack:
        site = Site(stack, image, network)
        try:
            yield site
        except Exception:
            evidence = evidence or Path(tempfile.mkdtemp(prefix="totemd-failover-"))
            site.save_journals(evidence)
            print(f"The journals are in {evidence}", flush=True)
            raise


def _apply(site: Site, event: str, way: str, random: Random) -> bool:
    print(f"[{time.monotonic():.1f}] {event} by {way}", flush=True)
    try:
        STEPS[event](site, random, way)
    except Unsuited:
        site.note("does not suit this site")
        return False
    site.settle()
    return True


def play(drawn: Round, image: Image, deadline: float = inf, evidence: Path | None = None) -> int:
    """Play a round, and return the number of steps and restores that began before `deadline`. Raises Violation."""
    print(f"[{time.monotonic():.1f}] {drawn}", flush=True)
    played, random = 0, Random(f"{drawn.seed}/sites")
    with _site(image, NETWORK, evidence) as old:
        create(old, drawn.nodes)
        for feature in drawn.features:
            FEATURES[feature](old, random)
            old.settle()
        for index, (event, way) in enumerate(drawn.events):
            if time.monotonic() < deadline:
                played += _apply(old, event, way, Random(f"{drawn.seed}/{index}"))
        if not drawn.backup or time.monotonic() > deadline:
            return played
        backup = restoring.back_up(old, random, drawn.backup)
    with _site(image, random.choice(restoring.NETWORKS), evidence) as new:
        restoring.restore(new, old, backup, random)
        return played + 1 + _apply(new, "move", random.choice(WAYS), random)
