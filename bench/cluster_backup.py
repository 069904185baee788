"""Time `totemctl cluster backup` and `restore` with a full 128 MiB of shared files, and compare the trees.

Both clusters have one node on loopback. Exits with 1 if the trees differ.
"""

import os
import subprocess
import tempfile
import time
from hashlib import sha256
from pathlib import Path

from bench_script import parser_for
from totemd.client import open_files
from totemd.files.core.tree import Limits
from totemd_lab.loopback import LoopbackCluster, LoopbackNode, Store
from totemd_lab.waiting import wait_for

PATIENCE_S = 300.0
BATCH_BYTES = 512 * 1024


def fill(store: Store, count: int) -> None:
    """Fill the store with `count` files of equal size."""
    size = min(Limits().total_bytes // count, Limits().file_bytes)
    batch = max(1, min(1000, BATCH_BYTES // size))
    wait_for("the files are writable", store.is_writable, PATIENCE_S)
    with open_files(store.socket) as files:
        files.change([{"do": "directory", "path": f"/{number}"} for number in range(10)])
        for first in range(0, count, batch):
            paths = (f"/{number % 10}/file-{number}" for number in range(first, min(count, first + batch)))
            files.change(
                [{"do": "put", "path": path, "data": os.urandom(size)} for path in paths], timeout_s=PATIENCE_S
            )


def tree_of(store: Store) -> dict[str, tuple[object, ...]]:
    """Return what a backup must preserve."""
    with open_files(store.socket, timeout_s=PATIENCE_S) as files:
        return {e.path: (e.mode, e.owner, e.group, e.mtime_ns, sha256(e.data or b"").digest()) for e in files.copy()}


def timed(host: LoopbackNode, *words: str, status: int = 0) -> float:
    """Run `totemctl cluster WORDS`, and return the seconds that it took."""
    began, socket = time.monotonic(), host.store.socket
    done = subprocess.run(
        host.command("cluster", *words, "--files-socket", str(socket)), timeout=PATIENCE_S, check=False
    )
    if done.returncode != status:
        raise SystemExit(f"{words[0]} exited with status {done.returncode}")
    return time.monotonic() - began


def main() -> None:
    """Parse the arguments and run the benchmark."""
    parser = parser_for(__doc__, python=True)
    parser.add_argument("--files", type=int, default=32_768, help="number of files, up to 262000 (default 32768)")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch, LoopbackCluster(Path(scratch), arguments.python) as lab:
        old, new, backup = lab.add("old", 1), lab.add("new", 2), f"{scratch}/sea.backup"
        lab.create(old, token_ms=10_000)
        old.store.start()
        fill(old.store, arguments.files)
        backup_s, tree = timed(old, "backup", backup), tree_of(old.store)
        old.store.stop()
        old.stop()
        restore = "restore", backup, "--node-name", new.name, "--address", new.address, *new.files
        # With systemd, the second call's work is all there is: it verifies the backup again.
        timed(new, *restore, status=3)
        new.start()
        new.store.start()
        restore_s = timed(new, *restore)
        if tree_of(new.store) != tree:
            raise SystemExit("the restored files differ")
    print(f"== {arguments.files} files: backup {backup_s:.1f} s, restore {restore_s:.1f} s; the trees are equal")


if __name__ == "__main__":
    main()
