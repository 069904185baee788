"""Move a large tree through `totemctl files backup`, a new three-node cluster and `import`, and compare it.

Then import it again over a full tree, kill that import and repeat it, and undo a `chmod -R` and an `rm -r` with
`restore`. Real daemons in network namespaces, each with a store (root). Exits with 1 if any node's tree differs.
"""

import random
import subprocess
import tempfile
import time
from pathlib import Path

from bench_script import parser_for
from files_at_size import PATIENCE_S, three_nodes
from totemd.cli.files.times import format_time
from totemd.client import Files, open_files
from totemd_lab.namespaces import TotemdNode

STEPS = 500
DIRECTORIES = 10
OWNERS = ("root", "www-data", "nobody")

Tree = dict[str, tuple[object, ...]]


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


def tree_of(node: TotemdNode) -> Tree:
    """Return the contents and metadata that a backup must preserve."""
    with open_files(node.store_socket, timeout_s=PATIENCE_S) as files:
        return {e.path: (e.kind, e.mode, e.owner, e.group, e.mtime_ns, e.to, e.data) for e in files.copy()}


class Run:
    """Times commands, and compares every node with the first tree after each."""

    def __init__(self, python: str, tree: Tree) -> None:
        self._totemctl = str(Path(python).with_name("totemctl"))
        self._tree = tree

    def argv(self, node: TotemdNode, *words: str) -> list[str]:
        """The command line."""
        return [self._totemctl, "files", "--socket", str(node.store_socket), *words]

    def check(self, name: str, nodes: list[TotemdNode], *words: str) -> None:
        """Run a command on the first node."""
        began = time.monotonic()
        subprocess.run(self.argv(nodes[0], *words), check=True, timeout=PATIENCE_S)
        took_s = time.monotonic() - began
        for node in nodes:
            found = tree_of(node)
            different = sorted(path for path in {*found, *self._tree} if found.get(path) != self._tree.get(path))
            if different:
                raise SystemExit(f"{name}: {len(different)} entries differ at {node.store_socket}: {different[:5]}")
        print(f"== {name}: {took_s:.1f} s; {len(self._tree)} entries are equal on {len(nodes)} nodes", flush=True)


def restore_after(run: Run, nodes: list[TotemdNode], name: str, steps: list[dict[str, object]]) -> None:
    """Make a mistake, and undo it."""
    # --at takes whole seconds.
    time.sleep(1.0)
    at = format_time(time.time_ns())
    with open_files(nodes[1].store_socket) as files:
        change(files, steps)
    run.check(f"restore after {name}", nodes, "restore", "--at", at, "/")


def main() -> None:
    """Parse the arguments and run the benchmark."""
    parser = parser_for(__doc__, python=True)
    parser.add_argument("--files", type=int, default=20_000, help="number of files (default 20000)")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="files-backup") as scratch:
        archive = str(Path(scratch, "files.tar.gz"))
        with three_nodes(arguments.python) as nodes:
            with open_files(nodes[0].store_socket) as files:
                fill(files, arguments.files)
            tree = tree_of(nodes[0])
            run = Run(arguments.python, tree)
            run.check("backup", nodes, "backup", archive)
        with three_nodes(arguments.python) as nodes, open_files(nodes[1].store_socket) as files:
            run.check("import", nodes, "import", archive)
            status = files.status()
            files.set_limits(total_bytes=status["bytes"], entries=status["entries"])
            chmod: list[dict[str, object]] = [{"do": "rights", "path": path, "mode": 0o777} for path in tree]
            restore_after(run, nodes, "chmod -R", chmod)
            restore_after(run, nodes, "rm -r", [{"do": "remove", "path": "/hosts", "whole": True}])
            change(files, chmod)
            with files.watch() as changes, subprocess.Popen(run.argv(nodes[0], "import", "--replace", archive)) as one:
                changes.next_change(PATIENCE_S)
                one.kill()
            run.check("import --replace on a full tree, after SIGKILL", nodes, "import", "--replace", archive)


if __name__ == "__main__":
    main()
