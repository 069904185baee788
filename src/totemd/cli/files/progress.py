"""Progress output for `totemctl` commands that process many files."""

import sys
from argparse import Namespace
from functools import partial

from totemd.admin import progress as operations
from totemd.admin.files.checks import listed
from totemd.admin.files.tree_upload import path_of
from totemd.admin.files.uploading import Uploader
from totemd.errors import printable
from totemd.presentation.terminal.command import progress


class Progress(operations.Progress):
    """Prints an operation's progress on standard error, except with --json."""

    def __init__(self, arguments: Namespace) -> None:
        super().__init__(partial(progress, arguments))


def report_refused(arguments: Namespace, uploader: Uploader, directory: str) -> list[str]:
    """Warn about uploaded files and directories whose mode, mtime or owner could not be set. Return their paths."""
    paths = sorted(path_of(directory, names) for names in uploader.refused)
    if paths and not arguments.json:
        reason = printable("; ".join(dict.fromkeys(uploader.refused.values())))
        print(f"totemctl: cannot set the mode, time or owner of {listed(paths)}: {reason}", file=sys.stderr)
    return paths
