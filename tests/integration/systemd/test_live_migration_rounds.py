"""Disturbed live migrations. For longer runs: python -m totemd_lab.failover --migration, or --day-two."""

from contextlib import ExitStack

import pytest

from totemd_lab.builds import snapshot
from totemd_lab.failover.migration import day_two
from totemd_lab.failover.migration.rounds import Coverage, draw, play

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(900), pytest.mark.long]


def test_a_short_round_has_no_violation(tmp_path):
    cases = [
        "cancel@preparing",
        "kill-target-qemu@copying",
        "kill-source-command@switching",
        "fail-mount@releasing",
        "kill-source-host@releasing",
        "stop@resuming",
    ]
    with ExitStack() as stack:
        assert play(draw(0, cases), snapshot(stack), Coverage(), evidence=tmp_path) == len(cases)


ON_A_DIRECTORY = {
    "replace-by-rename@move": "refused",
    "replace-storage@move": "refused",
    "copy-block-device@move": "live",
    "upgrade-all-q35@move": "live",
    "job-backup@shutdown": "live",
}
ON_ITS_OWN_MOUNT = {
    "replace-backing@copying": "refused",
    "grow-file@move": "live",
    "edit-memory@drain": "live",
    "medium-eject@save": "saved",
    "plug-device@move": "cold",
}


@pytest.mark.parametrize(("seed", "fates"), [(0, ON_A_DIRECTORY), (1, ON_ITS_OWN_MOUNT)], ids=["directory", "mount"])
def test_a_changed_guest_moves_as_predicted(tmp_path, seed, fates):
    tally = day_two.Tally()
    with ExitStack() as stack:
        assert day_two.play(day_two.draw(seed, list(fates)), snapshot(stack), tally, evidence=tmp_path) == len(fates)
    for case, fate in fates.items():
        assert tally.counts[case.partition("@")[0], fate], f"{case}\n{tally}"
