"""Progress output for `totemctl` commands that process many files."""

import sys
from argparse import Namespace
from functools import partial

from totemd.admin import progress as operations
from totemd.admin.files.tree_upload import refused_metadata
from totemd.admin.files.uploading import Uploader
from totemd.presentation.terminal.command import progress


class Progress(operations.Progress):
    """Prints an operation's progress on standard error, except with --json."""

    def __init__(self, arguments: Namespace) -> None:
        super().__init__(partial(progress, arguments))


def report_refused(arguments: Namespace, uploader: Uploader, directory: str) -> list[str]:
    """Warn about uploaded files and directories whose mode, mtime or owner could not be set. Return their paths."""
    warn = (lambda _: None) if arguments.json else partial(print, "totemctl:", file=sys.stderr)
    return list(refused_metadata(uploader, directory, warn))
