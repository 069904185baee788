"""A small service that runs on one node at a time. Start it on all: one of them answers on a port, and if its node
fails another one does. Its greeting is stored in the shared files, and can be changed while it runs.

    echo '{"port": 7000, "text": "hello"}' | totemctl files put /greeter.json
    python examples/one_node_service.py [SOCKET]

A lock decides who serves. Renewing it takes quorum, so on a node that is cut off the service stops before it starts on
another. Failures of other nodes do not interrupt it.
"""

import json
import sys
from functools import partial

import trio

from totemd.client import AsyncFiles, LockLost, NotCurrent, open_files_async

SETTINGS = "/greeter.json"
LEASE_S = 5.0
"""Another node takes over this long after the service has failed."""


async def greet(text: str, stream: trio.SocketStream) -> None:
    await stream.send_all(f"{text}\n".encode())


async def serve(files: AsyncFiles) -> None:
    """Serve with the current settings, and restart whenever they change."""
    async with files.watch(SETTINGS) as changes:
        while True:
            settings = json.loads((await files.get(SETTINGS)).data or b"{}")
            async with trio.open_nursery() as nursery:
                serving = partial(trio.serve_tcp, partial(greet, settings["text"]), settings["port"], host="127.0.0.1")
                await nursery.start(serving)
                print(f"serving on port {settings['port']}: {settings['text']}", flush=True)
                await changes.next_event()
                nursery.cancel_scope.cancel()


async def main() -> None:
    async with open_files_async(*sys.argv[1:2]) as files:
        while True:
            print("waiting for the lock", flush=True)
            try:
                async with files.lock("greeter", lease_s=LEASE_S, wait_s=None):
                    await serve(files)
            except (LockLost, NotCurrent) as error:
                print(error, flush=True)


if __name__ == "__main__":
    try:
        trio.run(main)
    except* KeyboardInterrupt:
        pass
