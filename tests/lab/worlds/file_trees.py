"""Models of the shared files for tests of backup and restore: a tree is a dict of `Facts` by path."""

import io
import json
from argparse import Namespace
from contextlib import redirect_stderr, redirect_stdout
from functools import cache
from typing import NamedTuple
from unittest.mock import patch

from totemd.cli import ctl
from totemd.cli.files.restoring import restore


class Facts(NamedTuple):
    """Everything about an entry that has to survive. `data` is a file's content or a link's target."""

    kind: str
    mode: int
    owner: str
    group: str
    mtime_ns: int
    data: bytes = b""


def tree_of(files):
    """All entries, with the top directory."""
    return {
        one.path: Facts(one.kind, one.mode, one.owner, one.group, one.mtime_ns, one.data or (one.to or "").encode())
        for one in files.copy()
    }


def is_in(path, top):
    return path == top or path.startswith(top.rstrip("/") + "/")


def set_tree(files, tree):
    """Replace all files by a tree, with none of the code under test."""
    tops = [one.path for one in (*files.list(), *files.list("/private")) if one.path != "/private"]
    steps = [{"do": "remove", "path": path, "whole": True} for path in tops]
    for path, facts in sorted(tree.items()):
        if facts.kind == "directory":
            steps += [] if path in ("/", "/private") else [{"do": "directory", "path": path}]
        elif facts.kind == "link":
            steps.append({"do": "link", "path": path, "to": facts.data.decode()})
        else:
            steps.append({"do": "put", "path": path, "data": facts.data})
    for path, facts in tree.items():
        rights = {"mode": facts.mode, "owner": facts.owner, "group": facts.group, "mtime_ns": facts.mtime_ns}
        steps.append({"do": "rights", "path": path, **rights})
    count = 1 if any(len(facts.data) > 5000 for facts in tree.values()) else 100
    for first in range(0, len(steps), count):
        files.change(steps[first : first + count])


@cache
def _parser():
    """Cached, because building the parser takes longer than most commands."""
    return ctl.build_parser(["files"])


def totemctl(socket, *words):
    """Run `totemctl --json files WORDS`; return the exit status and the result or the error."""
    with (
        patch.object(ctl, "build_parser", return_value=_parser()),
        redirect_stdout(io.StringIO()) as out,
        redirect_stderr(io.StringIO()) as errors,
    ):
        status = ctl.main(["--json", "files", "--socket", str(socket), *map(str, words)])
    return status, json.loads(out.getvalue() or errors.getvalue())


def restore_at(socket, path, time_ns):
    """Run `totemctl files restore` for a time in nanoseconds; return the exit status and the reasons by path."""
    with redirect_stdout(io.StringIO()) as out:
        status = restore(Namespace(socket=str(socket), json=True, path=path, at=time_ns))
    return status, {one["path"]: one["reason"] for one in json.loads(out.getvalue())["incomplete"]}
