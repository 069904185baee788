"""A real web service on loopback, and a client for it."""

import json
import os
import re
import subprocess
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from types import SimpleNamespace

from totemd_lab.places import PYTHON
from totemd_lab.waiting import wait_for


class WebService:
    def __init__(self, port, directory):
        self.port, self.directory = port, directory
        self.url = f"http://127.0.0.1:{port}"

    @contextmanager
    def open(self, method, path, token="", body=None, **headers):
        """Send a request, and yield the response before its body is read."""
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=120)) as connection:
            body = json.dumps(body) if isinstance(body, dict) else body
            connection.request(method, path, body, {"Authorization": f"Bearer {token}", **headers})
            with connection.getresponse() as response:
                yield response

    def ask(self, *request, **headers):
        with self.open(*request, **headers) as response:
            data = response.read()
        is_json = data and response.headers["Content-Type"] == "application/json"
        return SimpleNamespace(
            status=response.status, headers=response.headers, body=json.loads(data) if is_json else data
        )


@contextmanager
def web_service(directory, daemon_socket, store_socket=None, python=PYTHON, options=(), more=()):
    command = [python, "-m", "totemd.cli.ctl", f"--socket={daemon_socket}", "web", "serve", "--port=0"]
    command += [f"--run-dir={directory}", f"--state-dir={directory}", *options]
    environment = {**os.environ, **dict(more), "TOTEMD_FILES_SOCKET": str(store_socket or "")}
    log = directory / "web.log"
    with log.open("w") as output, subprocess.Popen(command, stderr=output, env=environment) as process:
        try:
            wait_for(f"the web service starts: see {log}", lambda: "the web UI is at" in log.read_text(), 60)
            yield WebService(int(re.search(r":(\d+)/", log.read_text())[1]), directory)
        finally:
            process.terminate()
    assert "Traceback" not in log.read_text(), log.read_text()
