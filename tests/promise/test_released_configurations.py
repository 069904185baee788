"""The current daemon accepts every configuration that the previous release accepted."""

from pathlib import Path

import pytest

from totemd_lab.configuration import Member, RingSettings, corosync_conf
from totemd_lab.released import PRESENT, Installed

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked, pytest.mark.gate]


CONFIGURATIONS = {
    "multicast": RingSettings(),
    "every option of quorum": RingSettings(
        "udpu",
        quorum={"wait_for_all": "1", "last_man_standing": "1", "last_man_standing_window": "20000"},
    ),
    "tie breaker": RingSettings("udpu", quorum={"auto_tie_breaker": "1", "auto_tie_breaker_node": "1 2"}),
    "two nodes": RingSettings("udpu", quorum={"two_node": "1", "expected_votes": "3"}),
    "timing": RingSettings("udpu", token_ms=3000, totem={"join": "60", "consensus": "4000", "max_messages": "20"}),
    "names that nobody knows": RingSettings(totem={"rrp_mode": "none", "mine": "1"}, system={"mine": "1"}),
    "a wrong number": RingSettings(totem={"token": "soon"}),
}


def test_released_configurations_are_still_accepted(previous_release: Installed, tmp_path: Path) -> None:
    """Rejected input also keeps its exit status."""
    members = [Member(nodeid, f"127.0.0.{nodeid}") for nodeid in (1, 2, 3)]
    lines = [["-t", "-c", str(tmp_path / "none")], ["-v"], ["--nonsense"]]
    for name, settings in CONFIGURATIONS.items():
        file = tmp_path / name
        file.write_text(corosync_conf(members, settings, str(tmp_path / "state"), str(tmp_path / "log")))
        lines += [["-t", "-f", "-c", str(file), "--node", node] for node in ("n1", "2", "127.0.0.3", "n4")]
    before, now = (installed.run("totemd", lines) for installed in (previous_release, PRESENT))
    assert {0, 1, 64} <= {ended.status for ended in before}
    for words, old, new in zip(lines, before, now, strict=True):
        assert old.status == new.status, f"totemd {' '.join(words)}: {old} {new}"
