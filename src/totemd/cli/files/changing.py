"""The `totemctl files` commands that make changes: put, rm, mv, mkdir, ln, limits and forget."""

import os
import sys
import time
from argparse import Namespace
from dataclasses import replace
from pathlib import Path
from typing import BinaryIO, Final

from totemd.admin.files.paths import below, kind_of, parent
from totemd.cli.files.command import connected
from totemd.errors import printable
from totemd.files.core.entry import FILE
from totemd.files.core.round import OVERRIDABLE
from totemd.files.core.tree import Limits
from totemd.presentation.terminal.command import CommandError, print_result
from totemd.presentation.terminal.command_line import WrongUsage

COMPARING_S: Final = 10.0
"""How long `totemctl files forget --lost` waits for the replicas to finish comparing their states."""


def put(arguments: Namespace) -> int:
    """Run `totemctl files put`."""
    if arguments.recursive:
        return _put_directory(arguments)
    mode = arguments.mode
    if arguments.file in (None, "-"):
        with os.fdopen(os.dup(sys.stdin.fileno()), "rb") as given:
            data = _read_file(given)
    else:
        source = Path(arguments.file)
        with source.open("rb") as given:
            data = _read_file(given)
        mode = source.stat().st_mode & 0o777 if mode is None else mode
    with connected(arguments) as files:
        step = {"do": "put", "path": arguments.path, "data": data, "if_version": arguments.if_version, "mode": mode}
        steps: list[dict[str, object]] = [step]
        if arguments.mode is not None:
            # The mode in the put step applies only if the file is new.
            steps.append({"do": "rights", "path": arguments.path, "mode": mode})
        version = files.change(steps)
    text = f"Wrote {printable(arguments.path)}: {len(data)} bytes, version {version}."
    print_result(arguments, text, path=arguments.path, size=len(data), version=version, changed=True)
    return 0


def _read_file(source: BinaryIO) -> bytes:
    """Read a file's content. Raise CommandError, without reading further, if it exceeds the maximum size."""
    limit = Limits().file_bytes
    data = source.read(limit + 1)
    if len(data) > limit:
        raise CommandError(f"the content is too large: a shared file has at most {limit} bytes (too_big)")
    return data


def _put_directory(arguments: Namespace) -> int:
    # Imported here because they load SQLite and tarfile, which the other commands do not need.
    from totemd.admin.files.sources import read_directory
    from totemd.admin.files.tree_upload import merge, upload_tree, without_runtime_state
    from totemd.admin.files.uploading import Uploader
    from totemd.cli.files.progress import Progress, report_refused

    if arguments.file in (None, "-") or not Path(arguments.file).is_dir():
        raise CommandError("with -r, the FILE argument must name a local directory to upload")
    if arguments.if_version is not None:
        raise WrongUsage("--if-version applies only to files: a directory has no version of its own")
    path, top = arguments.path, Path(arguments.file)
    items = list(read_directory(top))
    if arguments.mode is not None:
        items = [replace(item, mode=arguments.mode) if item.kind == FILE else item for item in items]
    with connected(arguments) as files:
        uploader = Uploader(files, Progress(arguments))
        kind = kind_of(files, path)
        if kind not in ("", "directory"):
            raise CommandError(f"{printable(path)} is not a directory")
        # The store returns the path in normalized form.
        directory, is_atomic = files.stat(path if kind else parent(path)).path, False
        if kind:
            items = without_runtime_state(items, directory)
            merge(uploader, items, directory)
        else:
            name = path.rpartition("/")[2]
            items = without_runtime_state((replace(item, names=(name, *item.names)) for item in items), directory)
            is_atomic = upload_tree(uploader, items, directory)
    count = len(items[1:])
    text = f"Copied {printable(str(top))} to {printable(path)}: {count} entries."
    refused = report_refused(arguments, uploader, directory)
    print_result(arguments, text, path=path, entries=count, atomic=is_atomic, metadata_refused=refused, changed=True)
    return 0


def rm(arguments: Namespace) -> int:
    """Run `totemctl files rm`."""
    if arguments.if_version is not None and len(arguments.paths) > 1:
        raise WrongUsage("--if-version requires a single path")
    step = {"do": "remove", "whole": arguments.recursive, "if_version": arguments.if_version}
    return _change(arguments, [{**step, "path": path} for path in arguments.paths], "removed")


def mv(arguments: Namespace) -> int:
    """Run `totemctl files mv`."""
    with connected(arguments) as files:
        to = arguments.to
        if kind_of(files, to) == "directory":
            to = below(to, arguments.path.rpartition("/")[2])
        version = files.rename(arguments.path, to, replaces=not arguments.no_clobber)
    text = f"Moved {printable(arguments.path)} to {printable(to)}."
    print_result(arguments, text, path=arguments.path, to=to, version=version, changed=True)
    return 0


def mkdir(arguments: Namespace) -> int:
    """Run `totemctl files mkdir`."""
    steps: list[dict[str, object]] = []
    for path in arguments.paths:
        if arguments.parents:
            names = path.strip("/").split("/")
            above = ["/" + "/".join(names[:depth]) for depth in range(1, len(names))]
            steps += [{"do": "directory", "path": one, "may_exist": True} for one in above]
        steps.append({"do": "directory", "path": path, "may_exist": arguments.parents, "mode": arguments.mode})
    return _change(arguments, steps, "created")


def ln(arguments: Namespace) -> int:
    """Run `totemctl files ln`."""
    arguments.paths = [arguments.path]
    return _change(arguments, [{"do": "link", "path": arguments.path, "to": arguments.to}], "created")


def _change(arguments: Namespace, steps: list[dict[str, object]], word: str) -> int:
    with connected(arguments) as files:
        changed = not all(step.get("may_exist") and kind_of(files, str(step["path"])) for step in steps)
        version = files.change(steps)
    text = f"{', '.join(map(printable, arguments.paths))}: {word}."
    print_result(arguments, text, paths=arguments.paths, version=version, changed=changed)
    return 0


def limits(arguments: Namespace) -> int:
    """Run `totemctl files limits`."""
    wanted = {name: getattr(arguments, name) for name in ("file_bytes", "total_bytes", "entries")}
    with connected(arguments) as files:
        found = before = files.status()
        if any(value is not None for value in wanted.values()):
            files.set_limits(**wanted)
            found = files.status()
    now = found["limits"]
    text = (
        f"File size:  at most {now['file_bytes']} bytes\n"
        f"Total size: at most {now['total_bytes']} bytes, {found['bytes']} used\n"
        f"Entries:    at most {now['entries']}, {found['entries']} used"
    )
    print_result(arguments, text, **now, changed=now != before["limits"])
    return 0


def forget(arguments: Namespace) -> int:
    """Run `totemctl files forget`: remove offline replicas, so that a write needs only a majority of the rest."""
    if arguments.lost == (arguments.node is not None):
        raise WrongUsage(
            "specify either NODE or --lost: give NODE to forget one replica, or --lost to forget all absent replicas"
        )
    if arguments.lost:
        return _forget_lost(arguments)
    with connected(arguments) as files:
        replicas = files.status()["copies"]
        found = [replica for replica in replicas if arguments.node in (replica["name"], str(replica["nodeid"]))]
        if len({replica["nodeid"] for replica in found}) != 1:
            known = ", ".join(f"{replica['name']} ({replica['nodeid']})" for replica in replicas)
            raise CommandError(f"no replica on node {arguments.node!r}: expected the name or id of one of {known}")
        replica = found[0]
        files.forget(replica["nodeid"])
    print_result(
        arguments,
        f"Forgot the replica on {replica['name']}.",
        nodeid=replica["nodeid"],
        name=replica["name"],
        changed=True,
    )
    return 0


def _forget_lost(arguments: Namespace) -> int:
    with connected(arguments) as files:
        deadline = time.monotonic() + COMPARING_S
        while (status := files.status())["reason"] == "comparing" and time.monotonic() < deadline:
            time.sleep(0.1)
        lost = [replica["name"] for replica in status["copies"] if not replica["here"]]
        names = ", ".join(map(printable, lost))
        damaged = [replica["name"] for replica in status["copies"] if replica.get("damaged")]
        if status["reason"] not in OVERRIDABLE:
            state = printable(status["text"]) or "the shared files are writable"
            raise CommandError(f"--lost applies only when missing replicas block writes. Current state: {state}")
        if arguments.yes:
            files.go_on()
    sentences = []
    if lost and arguments.yes:
        sentences.append(f"The replicas on these nodes no longer count towards the write majority: {names}.")
    elif lost:
        sentences.append(
            f"The cluster would continue without the replicas on {names}. Writes stored only there would be lost."
        )
    damaged_names = printable(", ".join(damaged))
    if damaged and arguments.yes:
        sentences.append(
            f"These damaged replicas are missing writes, which may no longer be recoverable: {damaged_names}."
        )
    elif damaged:
        sentences.append(
            f"The damaged replicas on {damaged_names} are missing writes. If you continue, the whole cluster may lose "
            "those writes permanently."
        )
    if status["reason"] == "stale":
        sentences.append(
            "The online replicas lack some recent writes, which are now permanently lost."
            if arguments.yes
            else "The online replicas lack some recent writes. If you continue, those writes will be permanently lost."
        )
    if not arguments.yes:
        sentences.append("Add --yes to proceed.")
    print_result(arguments, " ".join(sentences), lost=lost, damaged=damaged, done=arguments.yes, changed=arguments.yes)
    return 0
