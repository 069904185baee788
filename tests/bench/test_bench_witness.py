"""The checks of bench/witness.py notice each kind of violation."""

from types import SimpleNamespace

import pytest

from totemd_lab.witnessed.cases import violations

pytestmark = pytest.mark.realtime

FAILOVER = {
    ("hake", "write"): [[1, "a"], [5, "b"]],
    ("hake", "quorum"): [[1, 0.9, True, 2], [4, 3.9, True, 1], [6, 5.9, True, 1], [8, 7.9, True, 2]],
    ("ling", "quorum"): [[1, 0.9, True, 2], [5, 4.9, False, 1], [8, 7.9, True, 2]],
    ("ling", "job-ling"): [[1, 7]],
    ("hake", "job-ling"): [[5, 8]],
}


def found_in(reports):
    site = SimpleNamespace(
        observed=lambda *key: reports.get(key, []), wait_for_client=lambda *_: None, shell=lambda *_: "a\nb\n"
    )
    return "\n".join(violations(site))


@pytest.mark.parametrize(
    ("client", "report", "violation"),
    [
        ("write", [2, "c"], "lacks 1 acknowledged"),
        ("quorum", [5, 4.9, True, 2], "ling had quorum while hake had quorum alone"),
        ("job-ling", [6, 7], "two holders"),
    ],
)
def test_one_wrong_report_is_a_violation(client, report, violation):
    assert not found_in(FAILOVER)
    assert violation in found_in(FAILOVER | {("ling", client): [report]})
