"""A replicated counter: run this on several nodes and type numbers; every node shows the same sum.

    python examples/replicated_counter.py [SOCKET]

The sum is stored in the shared files. Concurrent additions all count: a write succeeds only if the file is unchanged
since it was read, and is retried otherwise. Without quorum nothing is added, and each node shows the last value.
If the answer to a write is lost, the program asks what became of it, so that no number is added twice.
"""

import sys
from contextlib import suppress

import trio

from totemd.client import AsyncFiles, ConnectionLost, NotApplied, Undecided, open_files_async

PATH = "/counter"


async def present(files: AsyncFiles) -> tuple[int, int]:
    """Return the sum and the version of its file."""
    while True:
        try:
            entry = await files.get(PATH)
            return int(entry.data or 0), entry.version
        except ConnectionLost:
            # A read can always be repeated. The next one waits for the store.
            continue
        except NotApplied as error:
            if error.code != "not_found":
                raise
            return 0, 0


async def outcome(files: AsyncFiles, change: str | None) -> str:
    """Return what became of a write that got no clear answer: "done", "refused", "not_done" or "unknown"."""
    while change is not None:
        # The question fails until the store is back and has quorum.
        with suppress(NotApplied, Undecided, ConnectionLost):
            return (await files.outcome(change)).state
        await trio.sleep(0.5)
    return "unknown"


async def add(files: AsyncFiles, number: int) -> None:
    while True:
        total, version = await present(files)
        try:
            await files.put(PATH, b"%d" % (total + number), if_version=version)
            return
        except NotApplied as error:
            # Another node wrote first, so retry.
            if error.code not in ("conflict", "exists"):
                raise
        except (Undecided, ConnectionLost) as error:
            state = await outcome(files, error.change)
            if state == "unknown":
                print(f"{number} may or may not have been added", flush=True)
            if state in ("done", "unknown"):
                return


async def read_numbers(files: AsyncFiles) -> None:
    while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
        try:
            await add(files, int(line))
        except ValueError:
            print("a number, please", flush=True)
        except NotApplied as error:
            print(f"{int(line)} is not added: {error.message}", flush=True)


async def main() -> None:
    async with (
        open_files_async(*sys.argv[1:2]) as files,
        files.watch(PATH) as changes,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(read_numbers, files)
        print("value:", (await present(files))[0], flush=True)
        async for _ in changes:
            print("value:", (await present(files))[0], flush=True)


if __name__ == "__main__":
    try:
        trio.run(main)
    except* KeyboardInterrupt:
        pass
