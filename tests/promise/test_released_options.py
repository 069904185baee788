"""The current programs accept every command line and configuration that the released ones accepted."""

import json
from pathlib import Path
from typing import Any

import pytest

from totemd_lab.configuration import Member, RingSettings, corosync_conf
from totemd_lab.released import PRESENT, Installed

pytestmark = [pytest.mark.gate, pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]


def understood(installed: Installed, program: str, *words: str) -> Any:
    """Return the command-line syntax of an installed program."""
    return json.loads(installed.script("probes/command_options.py", installed.program(program), *words))


def lost(before: dict[str, Any], now: dict[str, Any], at: str) -> list[str]:
    """Return one line for each piece of syntax that is no longer accepted."""
    found = [f"{at}: demands {option} now" for option in now["demands"] if option not in before["demands"]]
    if not includes(now["arguments"], before["arguments"]):
        found.append(f"{at}: took {before['arguments']} arguments, now {now['arguments']}")
    for option, old in before["options"].items():
        new = now["options"].get(option)
        if new is None:
            found.append(f"{at} {option}: is gone")
        elif not includes(new["takes"], old["takes"]) or old["default"] != new["default"]:
            found.append(f"{at} {option}: was {old}, now {new}")
        elif new["choices"] is not None and not set(old["choices"] or [None]) <= set(new["choices"]):
            found.append(f"{at} {option}: had the choices {old['choices']}, now {new['choices']}")
    for name, command in before["commands"].items():
        if name in now["commands"]:
            found += lost(command, now["commands"][name], f"{at} {name}")
        else:
            found.append(f"{at} {name}: is gone")
    return found


def includes(now: list[int], before: list[int]) -> bool:
    """Return whether the range `now` contains the range `before`."""
    return now[0] <= before[0] and before[1] <= now[1]


GROUPS = ("cluster", "node", "files", "web", "alerts", "service", "fence", "firewall", "token", "witness")
"""totemctl builds the parser of a group of commands only if the command line names it."""


def test_released_options_and_arguments_still_parse(previous_release: Installed) -> None:
    programs = sorted(path.name for path in (previous_release.environment / "bin").glob("totem*"))
    assert {"totemd", "totemctl"} <= set(programs)
    found = []
    for program in programs:
        before = understood(previous_release, program, *GROUPS)
        assert before["options"]
        found += lost(before, understood(PRESENT, program, *GROUPS), program)
    assert not found, "\n".join(found)


def test_the_comparison_reaches_every_group_of_commands(previous_release: Installed) -> None:
    compared = understood(previous_release, "totemctl", *GROUPS)
    assert compared == understood(previous_release, "totemctl", *GROUPS, *compared["commands"])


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
