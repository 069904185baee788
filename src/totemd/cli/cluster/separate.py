"""`totemctl cluster separate`: detach this node from its cluster.

The node's configuration, key and state are moved to a backup directory. Nothing is deleted.
"""

import socket
from argparse import Namespace
from pathlib import Path
from shlex import quote

from totemd.admin.firewall import unload_after_leaving
from totemd.admin.service_units import daemon_unit, release_managed_units
from totemd.cli.cluster.files import NodeFiles, read_leniently
from totemd.client.protocol import socket_path
from totemd.config.parser import Section, value_of
from totemd.host.paths import path_is_dir, path_is_file
from totemd.presentation.terminal.command import CommandError, print_result
from totemd.presentation.terminal.command_line import DEFAULT_FILE
from totemd.presentation.terminal.operations import local_session

_DEFAULT_KEYFILE = "/etc/corosync/authkey"
_DEFAULT_STATE_DIR = "/var/lib/totemd"


def separate(arguments: Namespace) -> int:
    """Run `totemctl cluster separate`."""
    configuration = Path(arguments.config)
    # An unreadable configuration does not matter, because the file is only moved.
    document = read_leniently(configuration)
    state_dir = Path(arguments.state_dir or value_of(document, "system", "state_dir") or _DEFAULT_STATE_DIR)
    keyfile = Path(arguments.keyfile or value_of(document, "totem", "keyfile") or _DEFAULT_KEYFILE)
    state = sorted(state_dir.iterdir()) if path_is_dir(state_dir) else []
    kept = [path for path in state if not path.name.startswith("separated-")]
    found = [path for path in (configuration, keyfile) if path_is_file(path) and path not in kept]
    name = value_of(document, "totem", "cluster_name") or "its cluster"
    if not found and not kept:
        raise CommandError(
            f"this host is not a cluster node, so there is nothing to move aside: {configuration} does not exist, and "
            f"{state_dir} holds no state"
        )
    _check_stopped(arguments.socket)
    files = NodeFiles(configuration, state_dir, str(keyfile))
    if not arguments.yes:
        listed = "\n".join(f"  {path}" for path in (*found, *kept))
        text = f"To leave {name}, these files would be moved to {files.aside}:\n{listed}\n"
        text += f"{_keyfile_hint(document, keyfile)}{_next_steps()}\n"
        text += f"Nothing was changed. To proceed: totemctl cluster separate{_options(arguments)} --yes"
        print_result(
            arguments,
            text,
            changed=False,
            done=False,
            aside=str(files.aside),
            files=[str(path) for path in (*found, *kept)],
        )
        return 0
    files.put_aside()
    warnings: list[str] = []
    if str(configuration) == DEFAULT_FILE:
        with local_session(arguments) as session:
            for notice in release_managed_units():
                session.warn(notice)
            unload_after_leaving(session)
            warnings += session.warnings
    moved = [str(files.aside / path.name) for path in (*kept, *found)]
    text = (
        f"This node is no longer a member of {name}. The node's configuration, keys and state were moved to "
        f"{files.aside}.\n{_next_steps()}"
    )
    print_result(arguments, text, done=True, aside=str(files.aside), files=moved, changed=True, warnings=warnings)
    return 0


def _options(arguments: Namespace) -> str:
    """Return the user's --config, --state-dir and --keyfile options, shell-quoted for a suggested command line."""
    given = {"--config": arguments.config, "--state-dir": arguments.state_dir, "--keyfile": arguments.keyfile}
    return "".join(f" {option} {quote(path)}" for option, path in given.items() if path not in (None, DEFAULT_FILE))


def _keyfile_hint(document: Section, keyfile: Path) -> str:
    """Return a message that the key file is missing, with the advice to give totemctl the daemon's --keyfile.

    Return "" if `keyfile` exists, or if the corosync.conf `document` does not enable encryption.
    """
    if path_is_file(keyfile) or value_of(document, "totem", "crypto_cipher") in (None, "none"):
        return ""
    return (
        f"There is no key file {keyfile}. If the daemon is started with --keyfile, "
        "pass the same --keyfile FILE to this command.\n"
    )


def _next_steps() -> str:
    remove = f"totemctl node remove {socket.gethostname()}"
    return f"""\
Skip the following steps if this node was already removed, or if this host is a copy of a node that still runs.
The other nodes still expect this node's vote.
  - If they have no quorum, run `totemctl cluster recover` on one of them.
  - Otherwise run `{remove}` on one of them, which also rotates the cluster key.
    If the nodelist has a different name for this node, use that name or the node id.
Never start this node with its old configuration and state again.
Disconnect it from any storage that it shares with the cluster."""


def _check_stopped(where: str | None) -> None:
    """Raise CommandError if the daemon is running."""
    # A running daemon would recreate the state files that this command moves away.
    path = socket_path(where)
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        try:
            probe.connect(path)
        except OSError:
            return
    raise CommandError(
        f"the daemon is running ({path}): stop it first, for example with systemctl stop {daemon_unit()}"
    )
