"""Move a large tree through `totemctl files backup`, a new three-node cluster and `import`, and compare it.

Then import it again over a full tree, kill that import and repeat it, and undo a `chmod -R` and an `rm -r` with
`restore`. Real daemons in network namespaces, each with a store (root). Exits with 1 if any node's tree differs.
"""

import argparse
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

HERE = Path(__file__).parent
sys.path[:0] = [str(HERE), str(HERE.parent / "tests" / "lab")]

from files_at_size import PATIENCE_S, Store  # noqa: E402
from totemd.cli.files.times import format_time  # noqa: E402
from totemd.client import Files, open_files  # noqa: E402
from totemd_bench.plan import Engine, Options  # noqa: E402
from totemd_bench.stage import Programs, Ring, Stage, installed, settings_for  # noqa: E402
from totemd_lab.namespaces import TotemdNode  # noqa: E402

STEPS = 500
DIRECTORIES = 10
OWNERS = ("root", "www-data", "nobody")

Tree = dict[str, tuple[object, ...]]


@contextmanager
def cluster(directory: Path, python: str) -> Iterator[list[Store]]:
    """Three new nodes with empty stores."""
    with ExitStack() as opened:
        stage = opened.enter_context(closing(Stage(3, settings_for(3, Options()))))
        programs = Programs(directory / "programs", client_priority=0)
        ring = Ring(stage, installed(Engine("totemd", python, "")), directory / "ring", programs)
        opened.callback(ring.stop)
        ring.start(at_once=False)
        stores = [opened.enter_context(closing(Store(n, python))) for n in ring.nodes if isinstance(n, TotemdNode)]
        for store in stores:
            store.wait()
        yield stores


def change(files: Files, steps: list[dict[str, object]]) -> None:
    """Apply any number of small operations, in batches."""
    for first in range(0, len(steps), STEPS):
        files.change(steps[first : first + STEPS], timeout_s=PATIENCE_S)


def fill(files: Files, count: int) -> None:
    """Create files and some links, with random contents, modes, owners and times."""
    chance = random.Random(1)
    directories = ["/hosts", *(f"/hosts/{number}.arriving-x" for number in range(DIRECTORIES))]
    steps: list[dict[str, object]] = [{"do": "directory", "path": path} for path in directories]
    for number in range(count):
        path = f"{chance.choice(directories)}/größe {number}"
        steps.append({"do": "put", "path": path, "data": chance.randbytes(chance.randrange(2000))})
        if number % 100 == 0:
            steps.append({"do": "link", "path": f"{path}.link", "to": f"größe {number}"})
    for path in ["/", *(str(step["path"]) for step in steps)]:
        rights = {"mode": chance.randrange(0o1000), "owner": chance.choice(OWNERS), "group": chance.choice(OWNERS)}
        steps.append({"do": "rights", "path": path, "mtime_ns": chance.randrange(2**61), **rights})
    change(files, steps)


def tree_of(store: Store) -> Tree:
    """Return the contents and metadata that a backup must preserve."""
    with open_files(store.socket, timeout_s=PATIENCE_S) as files:
        return {e.path: (e.kind, e.mode, e.owner, e.group, e.mtime_ns, e.to, e.data) for e in files.copy()}


class Run:
    """Times commands, and compares every node with the first tree after each."""

    def __init__(self, python: str, tree: Tree) -> None:
        self._totemctl = str(Path(python).with_name("totemctl"))
        self._tree = tree

    def argv(self, store: Store, *words: str) -> list[str]:
        """The command line."""
        return [self._totemctl, "files", "--socket", str(store.socket), *words]

    def check(self, name: str, stores: list[Store], *words: str) -> None:
        """Run a command on the first node."""
        began = time.monotonic()
        subprocess.run(self.argv(stores[0], *words), check=True, timeout=PATIENCE_S)
        took_s = time.monotonic() - began
        for store in stores:
            found = tree_of(store)
            different = sorted(path for path in {*found, *self._tree} if found.get(path) != self._tree.get(path))
            if different:
                raise SystemExit(f"{name}: {len(different)} entries differ at {store.socket}: {different[:5]}")
        print(f"== {name}: {took_s:.1f} s; {len(self._tree)} entries are equal on {len(stores)} nodes", flush=True)


def restore_after(run: Run, stores: list[Store], name: str, steps: list[dict[str, object]]) -> None:
    """Make a mistake, and undo it."""
    # --at takes whole seconds.
    time.sleep(1.0)
    at = format_time(time.time_ns())
    with open_files(stores[1].socket) as files:
        change(files, steps)
    run.check(f"restore after {name}", stores, "restore", "--at", at, "/")


def main() -> None:
    """Parse the arguments and run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, default=20_000, help="number of files (default 20000)")
    parser.add_argument("--python", default=sys.executable, help="the interpreter that runs totemd")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="files-backup") as scratch:
        archive = str(Path(scratch, "files.tar.gz"))
        with cluster(Path(scratch, "old"), arguments.python) as stores:
            with open_files(stores[0].socket) as files:
                fill(files, arguments.files)
            tree = tree_of(stores[0])
            run = Run(arguments.python, tree)
            run.check("backup", stores, "backup", archive)
        with cluster(Path(scratch, "new"), arguments.python) as stores, open_files(stores[1].socket) as files:
            run.check("import", stores, "import", archive)
            status = files.status()
            files.set_limits(total_bytes=status["bytes"], entries=status["entries"])
            chmod: list[dict[str, object]] = [{"do": "rights", "path": path, "mode": 0o777} for path in tree]
            restore_after(run, stores, "chmod -R", chmod)
            restore_after(run, stores, "rm -r", [{"do": "remove", "path": "/hosts", "whole": True}])
            change(files, chmod)
            with files.watch() as changes, subprocess.Popen(run.argv(stores[0], "import", "--replace", archive)) as one:
                changes.next_change(PATIENCE_S)
                one.kill()
            run.check("import --replace on a full tree, after SIGKILL", stores, "import", "--replace", archive)


if __name__ == "__main__":
    main()
