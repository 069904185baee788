"""Why the daemon does not start, for `why`, `health` and `doctor`."""

from argparse import Namespace
from pathlib import Path

from totemd.client.protocol import TOTEMD, socket_path
from totemd.diagnosis.explanation import Explanation
from totemd.host.configuration import DEFAULT_FILE
from totemd.host.core_files import disable_core_dumps
from totemd.host.start_error import read_start_error
from totemd.record import replace


def cannot_start(arguments: Namespace) -> Explanation | None:
    """Return the fault that this host's files show, or else the error of the daemon's last start, or None."""
    # Imported here, because commands that find a running daemon must start quickly.
    from totemd.cli.daemon import state_dir_of
    from totemd.diagnosis.startup import START, HostFiles, start_fault

    socket, given, found = socket_path(arguments.socket), vars(arguments), None
    # The default files belong to the default daemon.
    if config := given.get("config") or (DEFAULT_FILE if socket == TOTEMD.socket else None):
        disable_core_dumps()
        state_dir = state_dir_of(config, given.get("state_dir"))
        found = start_fault(HostFiles(config, state_dir, given.get("keyfile"), given.get("node")))
    failed = read_start_error(Path(socket).parent)
    # If both name the same fault, the daemon's remedy is better: it knows the daemon's options.
    if failed is not None and (found is None or (failed[1] and found.sentence in failed[0])):
        found = Explanation(found.cause if found else "file", failed[0], failed[1] or f"fix that error, then {START}")
    return found and replace(found, sentence=f"the daemon is not running and cannot start: {found.sentence}")
