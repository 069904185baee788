"""The `totemctl files` commands that make changes."""

import os
import stat
import sys
from argparse import Namespace
from pathlib import Path
from typing import BinaryIO

from totemd.admin.files import changes, replicas, secrecy
from totemd.admin.operation import Operation
from totemd.cli.files.command import UndecidedError, store_session
from totemd.errors import printable
from totemd.files.core.tree import Limits
from totemd.host.paths import path_is_dir
from totemd.naming import abbreviated
from totemd.presentation.terminal.command import CommandError, print_result
from totemd.presentation.terminal.command_line import WrongUsage
from totemd.presentation.terminal.operations import call, print_outcome
lazy from totemd.admin.files.importing import upload_directory


def put(arguments: Namespace) -> int:
    """Run `totemctl files put`."""
    if arguments.recursive:
        return _put_directory(arguments)
    path, local_mode = arguments.path, None
    if arguments.file in (None, "-"):
        with os.fdopen(os.dup(sys.stdin.fileno()), "rb") as given:
            data = _read_file(given)
            local_mode = _redirected_mode(given)
    else:
        source = Path(arguments.file)
        with source.open("rb") as given:
            data = _read_file(given)
        local_mode = source.stat().st_mode & 0o777
    with store_session(arguments) as session:
        done = changes.put_file(session, path, data, arguments.mode, arguments.if_version, local_mode, arguments.secret)
    version = done.version
    text = f"Wrote {printable(path)}: {len(data)} bytes, version {version}."
    print_result(arguments, text, path=path, size=len(data), version=version, changed=True)
    return 0


def _redirected_mode(given: BinaryIO) -> int | None:
    """Return the mode for a copy of standard input, if that is a file. A shell's here-document has no name."""
    found = os.fstat(given.fileno())
    return found.st_mode & 0o644 if stat.S_ISREG(found.st_mode) and found.st_nlink else None


def _read_file(source: BinaryIO) -> bytes:
    """Read a file's content. Raise CommandError, without reading further, if it exceeds the maximum size."""
    limit = Limits().file_bytes
    data = source.read(limit + 1)
    if len(data) > limit:
        raise CommandError(f"the content is too large: a shared file has at most {limit} bytes (too_big)")
    return data


def _put_directory(arguments: Namespace) -> int:
    if arguments.file in (None, "-") or not path_is_dir(Path(arguments.file)):
        raise CommandError("with -r, the FILE argument must name a local directory to upload")
    if arguments.secret:
        raise WrongUsage("--secret applies to one file: create the directory, and run `totemctl files secret` on it")
    if arguments.if_version is not None:
        raise WrongUsage("--if-version applies only to files: a directory has no version of its own")
    with store_session(arguments) as session:
        done = upload_directory(session, arguments.path, Path(arguments.file), arguments.mode)
    text = f"Copied {printable(done.source)} to {printable(done.path)}: {done.entries} entries."
    return print_outcome(arguments, session, done, text)


def rm(arguments: Namespace) -> int:
    """Run `totemctl files rm`."""
    return _change(arguments, changes.delete_file, "removed")


def mv(arguments: Namespace) -> int:
    """Run `totemctl files mv`."""
    with store_session(arguments) as session:
        done = changes.move_file(session, arguments.path, arguments.to, arguments.no_clobber)
    path, to = done.paths
    text = f"Moved {printable(path)} to {printable(to)}."
    print_result(arguments, text, path=path, to=to, version=done.version, changed=True)
    return 0


def mkdir(arguments: Namespace) -> int:
    """Run `totemctl files mkdir`."""
    return _change(arguments, changes.make_directory, "created", existing="keep" if arguments.parents else "refuse")


def chmod(arguments: Namespace) -> int:
    """Run `totemctl files chmod`."""
    return _change(arguments, changes.set_file_rights, "changed")


def secret(arguments: Namespace) -> int:
    """Run `totemctl files secret`."""
    return _change(arguments, secrecy.set_file_secret, "not secret" if arguments.off else "secret")


def erase(arguments: Namespace) -> int:
    """Run `totemctl files erase`."""
    with store_session(arguments) as session:
        done = secrecy.erase_file_versions(session, arguments.path)
    text = f"Erased the older versions of {done.path} on {abbreviated(done.erased_on) or 'no node'}."
    if done.pending_on:
        text += f" Not yet on {', '.join(done.pending_on)}: each erases them once it is online and healthy."
    text += " A copy under another path keeps its own older versions."
    status = print_outcome(arguments, session, done, printable(text))
    return UndecidedError.exit_status if done.pending_on else status


def ln(arguments: Namespace) -> int:
    """Run `totemctl files ln`."""
    return _change(arguments, changes.make_link, "created")


def _change(arguments: Namespace, operation: Operation[..., changes.Written], word: str, **further: object) -> int:
    with store_session(arguments) as session:
        done = call(operation, session, arguments, **further)
    return print_outcome(arguments, session, done, f"{', '.join(map(printable, done.paths))}: {word}.")


def limits(arguments: Namespace) -> int:
    """Run `totemctl files limits`."""
    with store_session(arguments) as session:
        now = replicas.set_file_limits(session, arguments.file_bytes, arguments.total_bytes, arguments.entries)
    text = (
        f"File size:  at most {now.file_bytes} bytes\n"
        f"Total size: at most {now.total_bytes} bytes, {now.used_bytes} used\n"
        f"Entries:    at most {now.entries}, {now.used_entries} used"
    )
    return print_outcome(arguments, session, now, text)


def forget(arguments: Namespace) -> int:
    """Run `totemctl files forget`: remove offline replicas, so that a write needs only a majority of the rest."""
    if arguments.lost == (arguments.node is not None):
        raise WrongUsage(
            "specify either NODE or --lost: give NODE to forget one replica, or --lost to forget all absent replicas"
        )
    with store_session(arguments) as session:
        if not arguments.lost:
            return print_outcome(arguments, session, replicas.forget_replica(session, arguments.node))
        found = replicas.forget_lost_replicas(session, arguments.yes)
    return print_outcome(arguments, session, found, _loss_text(found))


def _loss_text(found: replicas.LostReplicas) -> str:
    lost, damaged, names = found.lost, found.damaged, printable(", ".join(found.lost))
    sentences = []
    if lost and found.done:
        sentences.append(f"The replicas on these nodes no longer count towards the write majority: {names}.")
    elif lost:
        sentences.append(
            f"The cluster would continue without the replicas on {names}. Writes stored only there would be lost."
        )
    damaged_names = printable(", ".join(damaged))
    if damaged and found.done:
        sentences.append(
            f"These damaged replicas are missing writes, which may no longer be recoverable: {damaged_names}."
        )
    elif damaged:
        sentences.append(
            f"The damaged replicas on {damaged_names} are missing writes. If you continue, the whole cluster may lose "
            "those writes permanently."
        )
    if found.stale:
        sentences.append(
            "The online replicas lack some recent writes, which are now permanently lost."
            if found.done
            else "The online replicas lack some recent writes. If you continue, those writes will be permanently lost."
        )
    if not found.done:
        sentences.append("Add --yes to proceed.")
    return " ".join(sentences)
