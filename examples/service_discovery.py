"""Service discovery: each server announces its address, and clients follow the list of servers that are alive.

    totemctl files mkdir /greeters
    python examples/service_discovery.py announce NAME ADDRESS
    python examples/service_discovery.py follow

An announcement is a file that vanishes with its lease: at once if the server exits, and after LEASE_S if it is killed
or its node is cut off. Any user who may write to the directory can announce.
"""

import sys
import time
from contextlib import suppress
from pathlib import PurePosixPath

from totemd.client import ConnectionLost, Files, LockLost, NotApplied, Undecided, open_files

DIRECTORY = "/greeters"
LEASE_S = 3.0
RETRY_S = 0.5


def announce(files: Files, name: str, address: str) -> None:
    """Keep the announcement up, and make it again whenever the lease was lost."""
    while True:
        try:
            with files.lease(LEASE_S) as lease:
                files.put(f"{DIRECTORY}/{name}", address.encode(), lease=lease)
                print("announced", flush=True)
                while True:
                    time.sleep(RETRY_S)  # The server's work goes here.
                    lease.check()
        except (NotApplied, Undecided, ConnectionLost, LockLost) as error:
            # If an undecided write was applied, the file has vanished with the lease.
            print("not announced:", error, flush=True)
            time.sleep(RETRY_S)


def follow(files: Files) -> None:
    """Print the servers, now and after each change."""
    # The watch begins before the first read, so no change is missed. `stale` lets it begin without quorum.
    with files.watch(DIRECTORY, stale=True) as changes:
        while True:
            try:
                entries = files.read_tree(DIRECTORY).entries
            except (NotApplied, ConnectionLost) as error:
                print("not read:", error, flush=True)
                time.sleep(RETRY_S)
                continue
            servers = {PurePosixPath(one.path).name: one.data.decode() for one in entries if one.lease and one.data}
            print("servers:", servers, flush=True)
            changes.next_change()


if __name__ == "__main__":
    with suppress(KeyboardInterrupt), open_files() as shared:
        match sys.argv[1:]:
            case ["announce", server, where]:
                announce(shared, server, where)
            case ["follow"]:
                follow(shared)
            case _:
                sys.exit(__doc__)
