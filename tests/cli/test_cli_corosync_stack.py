"""Parsing and interpreting the output of corosync's and pacemaker's tools."""

from pathlib import Path

import pytest

from totemd.cli.corosync_stack import check_no_locks, resources, votes
from totemd.cli.replace_corosync import _check_safe_to_stop
from totemd.presentation.terminal.command import CommandError

pytestmark = pytest.mark.realtime

QUORUM = """\
Quorum information
------------------
Quorate:          Yes

Votequorum information
----------------------
Expected votes:   3
Highest expected: 3
Total votes:      {total}
Quorum:           2  
Flags:            {flags}

Membership information
----------------------
    Nodeid      Votes    Qdevice Name
         1          1         NR n1
0x00000002          {own}    A,V,NMW n2 (local)
"""  # noqa: W291 - as the tool prints it

PACEMAKER = """\
<pacemaker-result><summary><cluster_options maintenance-mode="{maintenance}"/></summary><nodes>
<node name="n1" online="true" resources_running="0"/><node name="n2" online="true" resources_running="{here}"/>
<node name="n3" online="false" resources_running="0"/></nodes></pacemaker-result>"""


@pytest.fixture(autouse=True)
def tools(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    return tmp_path


def tool(directory: Path, name: str, text: str) -> None:
    (directory / f"{name}.out").write_text(text)
    program = directory / name
    program.write_text(f"#!/bin/sh\ncat {program}.out\n")
    program.chmod(0o755)


@pytest.mark.parametrize(
    ("total", "own", "flags", "spared"),
    [
        (3, 1, "Quorate ", True),
        (2, 1, "Quorate ", False),
        (4, 3, "Quorate ", False),
        (2, 1, "2Node Quorate ", True),
        (1, 1, "2Node Quorate ", False),
    ],
)
def test_checks_whether_quorum_survives_without_this_node(
    tools: Path, total: int, own: int, flags: str, spared: bool
) -> None:
    tool(tools, "corosync-quorumtool", QUORUM.format(total=total, own=own, flags=flags))
    found = votes()
    assert found is not None
    assert (found.total, found.own, found.quorate, found.others_keep_quorum) == (total, own, True, spared)
    if not spared:
        with pytest.raises(CommandError, match="would lose quorum without this node"):
            _check_safe_to_stop(found, None)


@pytest.mark.parametrize(("maintenance", "here"), [("true", 2), ("false", 0), ("false", 1)])
def test_checks_whether_pacemaker_would_stop_resources(tools: Path, maintenance: str, here: int) -> None:
    tool(tools, "corosync-quorumtool", QUORUM.format(total=3, own=1, flags="Quorate"))
    tool(tools, "crm_node", "n2\n")
    tool(tools, "crm_mon", PACEMAKER.format(maintenance=maintenance, here=here))
    ring, found = votes(), resources()
    assert ring is not None
    assert found is not None
    assert found.online == {"n1", "n2"}
    if maintenance == "false" and here:
        with pytest.raises(CommandError, match="1 resource"):
            _check_safe_to_stop(ring, found)
    else:
        _check_safe_to_stop(ring, found)


def test_votes_and_resources_are_none_without_a_reply(tools: Path) -> None:
    for name in ("corosync-quorumtool", "crm_node", "crm_mon"):
        tool(tools, name, "Cannot initialize\n")
    assert votes() is None
    assert resources() is None


def test_refuses_while_dlm_is_in_use(tmp_path: Path) -> None:
    check_no_locks(tmp_path / "none")
    check_no_locks(tmp_path)
    (tmp_path / "gfs").mkdir()
    with pytest.raises(CommandError, match=r"has DLM lockspaces \(gfs\)"):
        check_no_locks(tmp_path)
