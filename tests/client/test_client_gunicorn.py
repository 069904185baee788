"""The blocking clients under a real `gunicorn --preload`, whose workers inherit them and are replaced often."""

import json
import os
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection

import pytest

import client_judge
from client_judge import PATIENCE_S, SHORT_S, check_exclusion, prepared_cluster
from totemd.client import open_files
from totemd_lab.places import BOUND_TO_US

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.libraries]

WORKERS = 8
REQUESTS = 400


def test_workers_get_their_own_replies_take_turns_and_leave_the_masters_lock_alone(tmp_path):
    with (
        prepared_cluster() as cluster,
        open_files(cluster.nodes[1].files_socket) as files,
        socket.create_server(("127.0.0.1", 0)) as listener,
    ):

        def get(path):
            with closing(HTTPConnection(*listener.getsockname(), timeout=PATIENCE_S)) as connection:
                connection.request("GET", path)
                response = connection.getresponse()
                assert response.status == 200, log.read_text()
                return json.load(response)

        files.put("/count", b"0")
        log = tmp_path / "log"
        options = ["--preload", f"--workers={WORKERS}", "--max-requests=20", f"--bind=fd://{listener.fileno()}"]
        options += [f"--pythonpath={os.path.dirname(client_judge.__file__)}", "--no-control-socket"]
        with log.open("ab") as output:
            server = subprocess.Popen(
                [*BOUND_TO_US, sys.executable, "-m", "gunicorn", *options, "gunicorn_app"],
                env={**os.environ, **cluster.nodes[0].environment, "LEASE_S": str(SHORT_S)},
                cwd=tmp_path,
                stderr=output,
                pass_fds=[listener.fileno()],
            )
        try:
            get("/read/0")
            began, (masters_lock,) = time.monotonic(), files.locks()
            paths = ["/turn" if number % 4 == 0 else f"/read/{number % 64}" for number in range(REQUESTS)]
            with ThreadPoolExecutor(2 * WORKERS) as pool:
                pids, answers = zip(*pool.map(get, paths), strict=True)
            time.sleep(max(0.0, began + 1.25 * SHORT_S - time.monotonic()))
            assert files.locks() == (masters_lock,)
        finally:
            server.terminate()
            server.wait(2 * PATIENCE_S)

        assert len(set(pids)) > WORKERS, "no worker was replaced"
        for path, answer in zip(paths, answers, strict=True):
            assert path == "/turn" or answer == [path, f"node{int(path.removeprefix('/read/')) % 3 + 1}"]
        check_exclusion([tuple(answer) for answer in answers if answer[0] == "turn"])
        assert int(files.get("/count").data) == paths.count("/turn")
        assert (server.returncode, files.locks()) == (0, ())
        assert "Traceback" not in log.read_text()
