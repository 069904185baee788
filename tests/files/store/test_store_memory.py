"""Nothing holds on to removed files, and their memory is offered to the system."""

import gc
import sys

import pytest

from lonely_files import LonelyFiles
from totemd.client import files, open_files
from totemd.files.core.entry import Entry
from totemd.files.store import disk
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime]


def entries_in_memory():
    return [one for one in gc.get_objects() if type(one) is Entry and one.name.startswith("transient")]


@pytest.mark.parametrize("at_once", [True, False])
def test_removed_files_are_freed(tmp_path, monkeypatch, at_once):
    trims = []
    monkeypatch.setattr(disk, "trim_heap", lambda: trims.append(len(entries_in_memory())))
    monkeypatch.setattr(disk, "QUIET_S", 0.1)
    monkeypatch.setattr(disk, "BACKLOG_BYTES", 100_000)
    batches = [[f"/d/transient{first}-{number}" for number in range(500)] for first in range(6)]
    with LonelyFiles(tmp_path) as lonely, open_files(lonely.socket, timeout_s=60) as there:
        there.make_directory("/d")
        for paths in batches:
            there.call(files.change([{"do": "put", "path": path, "data": bytes(100)} for path in paths], timeout_s=60))
        assert len(entries_in_memory()) == 3000
        trims.clear()
        for paths in () if at_once else batches:
            there.call(files.change([{"do": "remove", "path": path} for path in paths], timeout_s=60))
        there.remove("/d", whole=True)
        wait_for("the heap is trimmed once the files are freed", lambda: 0 in trims)
        assert {sys.getsizeof(bucket) for bucket in lonely.store.state.tree.buckets if not bucket} == {
            sys.getsizeof({})
        }
