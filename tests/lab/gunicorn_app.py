"""A web application for `gunicorn --preload`. The master opens the clients and takes a lock, and then forks."""

import atexit
import json
import os
import time

from totemd.client import blocking, open_files

files, daemon = open_files(), blocking.connect()
files.get("/read/0")
daemon.status()

# Workers inherit this exit handler, and run it too.
atexit.register(files.lock("master", lease_s=float(os.environ["LEASE_S"])).acquire().release)
turn = files.lock("turn", wait_s=60)


def application(environment, start_response):
    """Answer /read/N with that file and a key of the daemon, and any other path by adding 1 to /count."""
    path = environment["PATH_INFO"]
    if path.startswith("/read/"):
        node = int(path.removeprefix("/read/")) % 3
        answer = [files.get(path).data.decode(), daemon.cmap_get(f"nodelist.node.{node}.name").value]
    else:
        with turn:
            began = time.monotonic()
            files.put("/count", b"%d" % (int(files.get("/count").data) + 1))
            answer = ["turn", turn.token, began, time.monotonic()]
    start_response("200 OK", [("Content-Type", "application/json")])
    return [json.dumps([os.getpid(), answer]).encode()]
