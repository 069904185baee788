"""A replicated counter: run this on several nodes and type numbers; every node shows the same sum.

    python examples/replicated_counter.py [SOCKET]

`update` adds each number exactly once, through conflicts and lost replies. `cache` follows the sum. Without quorum
nothing is added, and each node shows the last value.
"""

import sys
from contextlib import suppress
from threading import Thread

from totemd.client import Cache, NotApplied, Undecided, open_files

sys.stdout.reconfigure(line_buffering=True)


def show(cache: Cache) -> None:
    for snapshot in cache:
        total = sum(int(entry.data or 0) for entry in snapshot.files.values())
        sys.stdout.write(f"value: {total} ({snapshot.stale})\n" if snapshot.stale else f"value: {total}\n")


with suppress(KeyboardInterrupt), open_files(*sys.argv[1:2]) as files, files.cache("/counter", stale=True) as cache:
    showing = Thread(target=show, args=[cache])
    showing.start()
    for line in sys.stdin:
        try:
            files.update("/counter", lambda old, line=line: b"%d" % (int(old or 0) + int(line)), timeout_s=5)
        except (ValueError, NotApplied) as error:
            sys.stdout.write(f"{line.strip()} is not added: {error}\n")
        except Undecided:
            sys.stdout.write(f"{line.strip()} may or may not have been added\n")
    showing.join()
