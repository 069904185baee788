"""`totemctl files restore`."""

import sys
from argparse import Namespace
from collections import defaultdict
from typing import Final

from totemd.admin.files.restoring import restore_files
from totemd.admin.files.times import format_time
from totemd.admin.files.versions import restore_file
from totemd.cli.files.command import store_session
from totemd.diagnosis.names import counted
from totemd.errors import printable
from totemd.presentation.terminal.operations import print_outcome

PRINTED_MAX: Final = 100
"""The maximum number of paths that `totemctl files restore` prints for each kind of problem. --json lists all."""

INCOMPLETE: Final = 1
"""The exit status of `totemctl files restore` if a path was not restored, or may differ from its past state."""


def restore(arguments: Namespace) -> int:
    """Run `totemctl files restore`."""
    with store_session(arguments) as session:
        if arguments.at is None:
            text = f"Restored version {arguments.old_version} of {printable(arguments.path)}."
            return print_outcome(arguments, session, restore_file(session, arguments.path, arguments.old_version), text)
        done = restore_files(session, arguments.path, arguments.at)
    path, at = printable(done.path), format_time(done.at_ns)
    counts = f"{counted(len(done.files), 'file')} and {counted(len(done.directories), 'directory', 'directories')}"
    if done.incomplete:
        text = f"{path} may not be fully restored to its state at {at}. Restored: {counts}."
    else:
        text = f"Restored {path} to its state at {at}: {counts}."
    print_outcome(arguments, session, done, text)
    grouped = defaultdict(list)
    for one in () if arguments.json else done.incomplete:
        grouped[one.text].append(printable(one.path))
    for text, paths in grouped.items():
        more = [f"and {len(paths) - PRINTED_MAX} more (--json lists all)"] if len(paths) > PRINTED_MAX else []
        print(f"totemctl: {printable(text)}:", *paths[:PRINTED_MAX], *more, sep="\n  ", file=sys.stderr)
    return INCOMPLETE if done.incomplete else 0
