"""The distribution's Python gets the blocking client and msgpack, and no other library."""

import json
import subprocess
import sys
import tomllib
from pathlib import Path

import msgpack
import pytest

import totemd.client
from compiling import alternatives
from totemd.testing import Cluster
from totemd_lab.requirements import refuse

pytestmark = [pytest.mark.realtime, pytest.mark.libraries]

ROOT = Path(__file__).parents[2]
SYSTEM_PYTHON = Path("/usr/bin/python3")

NEED_ANYIO = {
    *("AsyncElection", "Election", "Leader", "LeaderWatch", "Leadership"),
    *("Client", "Group", "Subscription", "Tracker", "open_client", "open_files_async"),
    *(name for name in totemd.client.__all__ if name.startswith("Async")),
}

FIX = "Install totemd into a virtual environment of Python 3.15"

ONLY_MSGPACK = """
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
    done = subprocess.run([sys.executable, "-c", ONLY_MSGPACK], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    errors = dict(line.split(" ", 1) for line in done.stdout.splitlines())
    assert set(errors) == NEED_ANYIO
    assert all(FIX in error for error in errors.values())


ON_THE_OLDER = """
import ast, json, sys
from importlib import import_module
from pathlib import Path

root, libraries, socket, files_socket, *programs = sys.argv[1:]
sys.path += [f"{root}/src", libraries]
import msgpack, totemd.client
from totemd.client import blocking, open_files

assert msgpack.Packer.__module__ == "msgpack.fallback"
with blocking.connect(socket) as client:
    assert client.status().quorate
with open_files(files_socket) as files, files.watch("/") as watch, files.lock("web") as lock:
    files.put("/a", b"1")
    assert watch.next_change(30) is not None
    assert [one.token for one in files.locks()] == [lock.token]
    assert files.get("/a").data == b"1"
    with files.cache("/") as cache:
        assert cache.next_snapshot(None, 30) is not None

errors = {}

def attempt(name, load):
    try:
        load(name)
    except ImportError as error:
        errors[name] = str(error)

for name in totemd.client.__all__:
    attempt(name, lambda name: getattr(totemd.client, name))

def loaded():
    return {module.__file__ for name, module in sys.modules.items() if name.partition(".")[0] == "totemd"}

def run_imports(node):
    if isinstance(node, ast.Import | ast.ImportFrom) and "totemd" in ast.unparse(node):
        exec(ast.unparse(node), {})
    elif not (isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"):
        for child in ast.iter_child_nodes(node):
            run_imports(child)

# The imports inside functions count too.
seen, pending = set(), {f"{root}/drivers/patroni/driver.py"}
while pending:
    for file in pending:
        run_imports(ast.parse(Path(file).read_bytes()))
    seen |= pending
    pending = loaded() - seen
needed = loaded()

for program in programs:
    compile(Path(program).read_bytes(), program, "exec")
for name in ("testing", "client._async", "client.prometheus", "config", "node", "cli.ctl", "daemon.main"):
    attempt(f"totemd.{name}", import_module)
print(json.dumps({"needed": sorted(needed), "errors": errors}))
"""


def test_the_distributions_python_runs_the_blocking_client_and_explains_the_rest(tmp_path):
    is_older = [SYSTEM_PYTHON, "-ISc", "import sys; sys.exit(not (3, 11) <= sys.version_info < (3, 15))"]
    if not SYSTEM_PYTHON.exists() or subprocess.run(is_older, check=False).returncode:
        refuse(f"needs Python 3.11 to 3.14 as {SYSTEM_PYTHON}; Debian 12 has the oldest")
    patterns = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["ruff"]["per-file-target-version"]
    found = {each: list(ROOT.glob(each)) for pattern in patterns for each in alternatives(pattern)}
    assert [each for each, files in found.items() if not files] == []
    listed = {file for files in found.values() for file in files}
    modules = {file for file in listed if file.is_relative_to(ROOT / "src")}
    # Its extension module is for another Python.
    (tmp_path / "msgpack").symlink_to(Path(msgpack.__file__).parent)

    with Cluster(1, failure_timeout_s=10) as cluster:
        (node,) = cluster.nodes
        arguments = [ROOT, tmp_path, node.socket, node.files_socket, *(listed - modules)]
        command = [SYSTEM_PYTHON, "-ISB", "-c", ON_THE_OLDER, *arguments]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    result = json.loads(done.stdout)
    assert set(map(Path, result["needed"])) == modules, "correct per-file-target-version in pyproject.toml"
    errors = result["errors"]
    refused = {name.removeprefix("totemd.") for name in errors} - NEED_ANYIO
    assert refused == {"testing", "client._async", "client.prometheus", "config", "node", "cli.ctl", "daemon.main"}
    assert set(errors) >= NEED_ANYIO
    assert all("needs Python 3.15" in error and FIX in error for error in errors.values())
