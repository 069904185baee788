"""Judges a run: whether "healthy" was reported during an outage, and whether the first problem is the true cause."""

import math
import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, Literal

from totemd_incidents.plan import KINDS, Incident, Run, Scope

Score = Literal["right", "unknown", "wrong"]
Records = Sequence[Mapping[str, Any]]
"""The output of one node's observer.py."""

TOLERATED_S: Final = 5.0
RECOVERY_S: Final = 0.5
"""The time that a test operation may need to retry and succeed once the cluster works again."""
RIGHT_PERCENT_MIN: Final = 90

ACCEPTED: Final = {
    "loss": {"loss"},
    "delay": {"delay"},
    "flapping": {"flapping"},
    "mtu": {"mtu"},
    "stolen": {"duplicate_address"},
    "reject": {"firewall"},
    "one_way": {"cut"},
    "crash": {"crash"},
    "silent_crash": {"crash"},
    # A host without power cannot be told from one without network: "silence" covers both.
    "power_off": {"silence"},
    "freeze": {"hang"},
    # Peers see that the daemon stalls, but not whether it is suspended or starved of CPU time.
    "overload": {"overload", "frozen", "hang"},
    "clone": {"duplicate_id"},
    # Both are true.
    "twin": {"duplicate_id", "duplicate_address"},
    "nat": {"nat"},
    "no_secauth": {"encryption"},
    "wrong_key": {"key"},
    "reboot": {"reboot"},
    "multicast": {"multicast"},
    # Both are true, provided that they name the observer.
    "firewalled": {"isolated", "firewall"},
    "split": {"partition"},
    # The check depends on which stores are dead: the observer's, a minority or a majority.
    "stores_dead": {"files_store", "files_replicas", "files_writable"},
    "slow_disk": {"files_disk"},
    "qnetd": {"quorum_device"},
    "qdevice": {"quorum_device"},
    "clock": {"clock_skew"},
    "broken_file": {"restart"},
    "changed_key": {"restart"},
    "lost_identity": {"restart"},
    "lost_replica": {"files_disk"},
}
"""The causes that count as right. An incident has several only if the comment gives a reason."""

REQUIRED_WORDS: Final = {
    "qnetd": r"qnetd",
    "qdevice": r"qdevice",
    "slow_disk": r"slow",
    "broken_file": r"\.conf",
    "changed_key": r"key",
    "lost_identity": r"identity",
    "lost_replica": r"removed",
    "reboot": r"reboot|host",
}
"""Patterns that the sentence must match where the cause also covers other faults, such as a daemon left stopped."""


def score(run: Run, first: Mapping[str, Any]) -> Score:
    """Judge the first problem of `totemctl why --json`. With two incidents, it may describe either one.

    A healed incident never counts. A wrong clock does not count while the ring has a fault, which matters more.
    """
    cause = first.get("root_cause") or first["cause"]
    if cause == "unknown":
        return "unknown"
    ring_fault = any(KINDS[each.kind].scope in (Scope.PEER, Scope.NETWORK) for each in run.incidents)
    matching = [
        each
        for each in run.incidents
        if cause in ACCEPTED.get(each.kind, ())
        and re.search(REQUIRED_WORDS.get(each.kind, ""), first["sentence"])
        and not (ring_fault and each.kind == "clock")
    ]
    named = set(first["nodes"])
    names_both = len(matching) > 1 and named == {nodeid for each in matching for nodeid in each.nodes}
    return "right" if names_both or any(_names_victim(run, each, named) for each in matching) else "wrong"


def _names_victim(run: Run, incident: Incident, named: set[int]) -> bool:
    victims = set(incident.nodes)
    if incident.kind == "one_way":
        # The fault lies between two nodes, and either of them may be excluded for it.
        return bool(named) and named <= victims
    # A problem that names no node is about the observer.
    named = named or {run.observer}
    if incident.kind == "stores_dead" and run.observer in victims:
        # Without its own store, the observer cannot ask about the others.
        return run.observer in named and named <= victims
    if incident.kind == "clock" and run.size == 2:
        # Two clocks that disagree do not show which of them is wrong.
        return True
    return not victims or named == victims


def _operations(records: Records) -> list[tuple[float, float]]:
    """Return the time from the first attempt to the success of each test operation; infinite if it never succeeded."""
    ends = {(each["what"], each["began"]): each["ended"] for each in records if each["what"] != "health"}
    return [(began, math.inf if ended is None else ended) for (_, began), ended in ends.items()]


def longest_outage_s(records: Records, what: str, now: float) -> float:
    """Return the longest time for which a test message or write did not succeed."""
    operations = _operations([each for each in records if each["what"] == what])
    return max((min(ended, now) - began for began, ended in operations), default=0.0)


def false_healthy(records: Records) -> int:
    """Count the OK verdicts given while a test operation on the same node had been failing for over TOLERATED_S."""
    operations = _operations(records)
    verdicts = [each["ended"] for each in records if each.get("verdict") == "ok"]
    return sum(any(began + TOLERATED_S < at < ended - RECOVERY_S for began, ended in operations) for at in verdicts)


def passes(scores: Collection[str], false_verdicts: int) -> bool:
    """Return whether enough runs are right, all others say "unknown", and no outage was called healthy."""
    right = sum(each == "right" for each in scores)
    return not false_verdicts and set(scores) <= {"right", "unknown"} and 100 * right >= RIGHT_PERCENT_MIN * len(scores)
