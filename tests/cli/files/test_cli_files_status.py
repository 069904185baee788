"""`totemctl files status` says "writable" only if enough replicas can store a write."""

import json

import pytest

from fake_daemon import FakeDaemon
from totemd.cli.ctl import main

pytestmark = pytest.mark.realtime

FAILED = {"disk_error": "No space left on device"}
FULL = {"disk_free_bytes": 0}
HUNG = {"silent_s": 9.0}


def status_of(reports, witness):
    copies = [{"nodeid": nodeid, "name": f"n{nodeid}", "here": True} for nodeid in range(1, len(reports) + 1)]
    status = {"nodeid": 1, "writable": True, "reason": "", "text": "", "behind": False, "copies": copies}
    status |= dict.fromkeys(("version", "committed", "entries", "bytes", "locks"), 0)
    status |= {"limits": {"entries": 10, "total_bytes": 10}, "disk_error": reports[0].get("disk_error", "")}
    return {**status, "witness": witness}


@pytest.mark.parametrize(
    ("reports", "witness", "state", "named"),
    [
        ([{}, {}, {}], "", "writable", ""),
        ([FAILED, {}, {}], "", "writable", ""),
        ([FAILED, FAILED, {}, {}, {}], "", "writable", ""),
        ([{}, FAILED], "ready", "writable", ""),
        ([FAILED], "", "read-only", "n1"),
        ([FAILED, {}], "ready", "read-only", "n1"),
        ([{}, FAILED], "", "read-only", "n2"),
        ([FAILED, FAILED, {}], "", "read-only", "n1 n2"),
        ([{}, FAILED, FAILED], "", "read-only", "n2 n3"),
        ([{}, HUNG, FAILED], "", "read-only", "n2 n3"),
        ([{}, {}, FAILED, FAILED, FAILED], "", "read-only", "n3 n4 n5"),
        ([{}, FULL, FULL], "", "at risk", "n2 n3"),
    ],
)
def test_the_first_line_counts_the_disks_of_all_replicas(tmp_path, capsys, reports, witness, state, named):
    command = ["files", "status", "--socket", str(tmp_path / "files.sock")]
    is_writable = state != "read-only"
    with FakeDaemon(tmp_path / "files.sock") as store:
        store.on("files_status", status_of(reports, witness))
        store.on("files_survey", {"stores": [{"nodeid": nodeid, **each} for nodeid, each in enumerate(reports, 1)]})
        assert main(command) == (0 if is_writable else 2)
        text = capsys.readouterr().out
        main([*command, "--json"])
    first = text.splitlines()[0]
    assert first.startswith(f"Files:    {state}")
    assert all(name in first for name in named.split())
    assert is_writable or "continue" not in text
    assert json.loads(capsys.readouterr().out)["writable"] is is_writable
