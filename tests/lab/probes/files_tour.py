"""A client of the second release's additions: files, locks, metrics and history. Prints its answers as one JSON object.

python files_tour.py DAEMON_SOCKET STORE_SOCKET

Runs with the released and with the present package, so it uses only what the release exports. It removes what it
creates.
"""

import json
import sys
from typing import Any

import trio
from client_tour import PATIENCE_S, plain, refusal

from totemd.client import Files, blocking, open_files, open_files_async
from totemd.client.files import say


def use_entries(files: Files) -> dict[str, Any]:
    """Every kind of change, the events that it causes, and the usual refusals."""
    told: dict[str, Any] = {}
    with files.watch("/tour") as watch:
        files.make_directory("/tour", mode=0o750)
        first = files.put("/tour/a", b"one", if_version=0, mode=0o640)
        files.put("/tour/a", b"\x00\xff", if_version=first)
        files.make_link("/tour/link", "a")
        files.change([{"do": "directory", "path": "/tour/d"}, {"do": "put", "path": "/tour/d/b", "data": b"b"}])
        files.rename("/tour/d/b", "/tour/c")
        files.set_rights("/tour/c", mode=0o600)
        told["changes"] = [watch.next_change(PATIENCE_S) for _ in range(8)]
    told["read"] = [files.stat("/tour/link"), files.get("/tour/a"), files.list("/tour", whole=True)]
    # A copy is in the order of a hash of the idents.
    told["copy"] = sorted((each for each in files.copy() if each.path.startswith("/tour")), key=lambda each: each.path)
    told["old"] = [files.old_versions("/tour/a")[0], files.old_content("/tour/a", first)]
    told["refused"] = [
        refusal(lambda: files.get("/tour/none")),
        refusal(lambda: files.put("/tour/a", b"", if_version=first)),
        refusal(lambda: files.make_directory("/tour/d")),
        refusal(lambda: files.remove("/tour")),
        refusal(lambda: files.make_link("/tour/out", "../../etc")),
    ]
    files.remove("/tour", whole=True)
    return told


def use_store(path: str) -> dict[str, Any]:
    """The blocking client."""
    with open_files(path, name="tour") as files:
        told = use_entries(files)
        with files.lock("tour") as lock:
            lock.check()
            told["locks"] = files.locks()
        files.set_value("tour", b"value")
        files.call(say("tour", severity="info"))
        told["barrier"] = {"version": files.barrier()}
        told["values"] = [values["tour"] for values in files.values().values() if "tour" in values]
        files.set_value("tour", None)
        told["log"] = [entry for entry in files.log() if "tour" in entry.text][-1:]
        told["verify"] = files.verify()
        told["status"] = files.status()
    return told


async def use_store_async(path: str) -> list[object]:
    """The asynchronous client."""
    async with open_files_async(path, name="tour") as files:
        await files.put("/tour", b"async")
        async with files.lock("tour"):
            found: list[object] = [await files.get("/tour"), await files.locks()]
        await files.remove("/tour")
    return found


def use_daemon(path: str) -> dict[str, Any]:
    """The meaning of every metric, the first event of the history, and the requests of a managed cluster."""
    with blocking.connect(path, name="tour", timeout_s=PATIENCE_S) as client:
        return {
            "metrics": {metric.name: [metric.kind, metric.unit, metric.by] for metric in client.metrics()},
            "history": client.history(limit=1000)[0],
            "configuration": client.config_show(),
            "changes": client.config_history(),
        }


def main() -> None:
    """Run all probes and print the results."""
    daemon, store = sys.argv[1:]
    told = {"daemon": use_daemon(daemon), "store": use_store(store), "async": trio.run(use_store_async, store)}
    print(json.dumps(plain(told)))


if __name__ == "__main__":
    main()
