"""The blocking client needs only the standard library and msgpack, which is all that the system's Python is given."""

import subprocess
import sys

import pytest

import totemd.client

pytestmark = [pytest.mark.realtime, pytest.mark.libraries]

NEED_ANYIO = {
    *("AsyncElection", "Election", "Leader", "LeaderWatch", "Leadership"),
    *("Client", "Group", "Subscription", "Tracker", "open_client", "open_files_async"),
}
"""The exceptions, besides the names that begin with "Async"."""

PROGRAM = """
import sys

class OnlyMsgpack:
    def find_spec(name, path=None, target=None):
        if name.partition(".")[0] not in {*sys.stdlib_module_names, "msgpack", "totemd", "totemd__mypyc"}:
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)

sys.meta_path.insert(0, OnlyMsgpack)
import totemd.client, totemd.client.blocking
for name in totemd.client.__all__:
    try:
        getattr(totemd.client, name)
    except ImportError as error:
        print(name, error)
"""


def test_only_the_async_client_and_elections_need_other_libraries():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    errors = dict(line.split(" ", 1) for line in done.stdout.splitlines())
    assert set(errors) == NEED_ANYIO | {name for name in totemd.client.__all__ if name.startswith("Async")}
