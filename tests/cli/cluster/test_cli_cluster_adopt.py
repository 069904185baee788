"""Conditions that prevent adopting a ring as a managed cluster."""

import json
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from totemd.cli import ctl
from totemd.cli.cluster import adopt as cluster_adopt
from totemd.cli.cluster.adoption_node import _check_quorum
from totemd.config.model import QuorumSettings, TieBreaker
from totemd.presentation.terminal.command import CommandError

pytestmark = pytest.mark.realtime

PLAIN = QuorumSettings("corosync_votequorum", expected_votes=4)


def check(quorum: QuorumSettings, expected: int = 4) -> None:
    _check_quorum(SimpleNamespace(votes=SimpleNamespace(expected=expected)), 4, quorum)


def test_quorum_options_without_split_brain_risk_are_accepted() -> None:
    check(PLAIN)
    check(replace(PLAIN, two_node=True, wait_for_all=True))
    check(replace(PLAIN, tie_breaker=TieBreaker.LOWEST))
    check(replace(PLAIN, tie_breaker=TieBreaker.LIST, wait_for_all=True))


@pytest.mark.parametrize(
    ("quorum", "expected", "why"),
    [
        (replace(PLAIN, provider=None), 4, "provider: corosync_votequorum"),
        (replace(PLAIN, last_man_standing=True), 4, "last_man_standing"),
        (replace(PLAIN, allow_downscale=True), 4, "allow_downscale"),
        (replace(PLAIN, two_node=True), 4, "two_node but without wait_for_all"),
        (replace(PLAIN, tie_breaker=TieBreaker.LIST), 4, "a list in auto_tie_breaker_node"),
        (PLAIN, 3, "expected votes is 3 but the nodes have 4"),
    ],
)
def test_quorum_options_that_allow_split_brain_are_rejected(quorum: QuorumSettings, expected: int, why: str) -> None:
    with pytest.raises(CommandError, match=why):
        check(quorum, expected)


def test_interrupted_adoption_explains_how_to_catch_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """With --json the message is an error object, as for other errors."""
    (tmp_path / "adoption" / "new").mkdir(parents=True)
    (tmp_path / "adoption" / "new" / "places").write_text("[]")

    def interrupt(arguments: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(cluster_adopt, "connect", interrupt)
    words = ["cluster", "adopt", "--config", f"{tmp_path}/c", "--state-dir", str(tmp_path)]
    assert ctl.main(words) == ctl.main([*words, "--json"]) == 130
    text, error = capsys.readouterr().err.splitlines()
    assert text.endswith("totemctl cluster adopt --finish")
    assert json.loads(error) == {"error": text.removeprefix("totemctl: "), "code": 130}
