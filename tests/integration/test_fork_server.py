"""Programs that the tests fork from a preloaded process behave like programs started normally."""

import os
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from totemd_lab import fork_server
from totemd_lab.places import PYTHON, Namespace, run

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]


def test_a_forked_copy_behaves_like_a_fresh_process(tmp_path: Path) -> None:
    command = [PYTHON, "-m", "totemd.cli.ctl", "status"]
    environment = {**os.environ, "TOTEMD_SOCKET": str(tmp_path / "nobody")}
    copied = fork_server.run_forked(command, 100, "", environment)
    started = subprocess.run(command, capture_output=True, text=True, check=False, env=environment)
    assert copied is not None
    assert (copied.returncode, copied.stdout, copied.stderr) == (started.returncode, started.stdout, started.stderr)
    assert environment["TOTEMD_SOCKET"] in copied.stderr


def test_interpreter_options_need_a_fresh_process() -> None:
    command = [PYTHON, "-m", "totemd.cli.ctl", "--version"]
    assert fork_server.run_forked(command, 100, "", {**os.environ, "PYTHONPROFILEIMPORTTIME": "1"}) is None


@pytest.mark.root
def test_a_forked_copy_runs_in_its_places_namespaces() -> None:
    configuration = "totem {\nversion: 2\ncluster_name: sea\ntransport: udpu\n}\n"
    configuration += "nodelist {\nnode {\nnodeid: 7\nring0_addr: 10.78.0.7\n}\n}\n"
    with closing(Namespace(mounts=["/run"])) as place:
        run(place, ["tee", "/run/private.conf"], text_in=configuration)
        run(place, ["ip", "address", "add", "10.78.0.7/32", "dev", "lo"])
        checked = run(place, [PYTHON, "-m", "totemd.cli.daemon", "-t", "-c", "/run/private.conf"])
    assert checked.args[0] == PYTHON, "started through nsenter instead of the fork server"
    assert "this is node 7" in checked.stdout
