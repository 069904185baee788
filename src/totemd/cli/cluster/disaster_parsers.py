"""The argument parsers of `totemctl cluster backup`, `restore` and `recover`."""

import argparse

from totemd.cli.cluster.join_parsers import add_address, add_files
from totemd.cli.services.parsers import add_files_socket
from totemd.presentation.terminal.command_line import Commands, add_stale, number, seconds


def add(commands: Commands) -> None:
    """Add the subcommands `backup`, `restore` and `recover` to `totemctl cluster`."""
    _add_backup(commands)
    _add_restore(commands)
    _add_recover(commands)


def _add_backup(commands: Commands) -> None:
    backup = commands.add(
        "backup",
        "cli.cluster.disasters:backup",
        "save configuration, files, services and API tokens",
        "Write a consistent copy of the running cluster to one file: the configuration, the shared files, the "
        "services and the API tokens. Run it as root on any node.",
        """\
The backup holds secret files and /private, and only its owner can read it. FILE is replaced atomically.

Without quorum, the command fails. With --stale it saves what this node has, marks the backup as possibly lacking recent
writes, and warns. Such a backup never replaces an existing file.

Exit status: 0 saved, 1 error, 2 no quorum, 64 usage error, 130 interrupted.

examples:
  totemctl cluster backup /var/backups/sea.backup
  totemctl cluster backup - | gzip | ssh vault 'cat > sea.backup.gz'""",
    )
    backup.add_argument("file", metavar="FILE", help="the file to write, or - for standard output")
    add_stale(backup)
    add_files_socket(backup)


def _add_restore(commands: Commands) -> None:
    restore = commands.add(
        "restore",
        "cli.cluster.disasters:restore",
        "make a new cluster of one node from a backup",
        "Make this host the only node of a new cluster with the contents of a backup, and start it. Other hosts then "
        "join it. If any node has survived, use `totemctl cluster recover` there instead.",
        """\
Nothing is changed if the backup is damaged, if this host is already a node, or if an old node answers. The cluster gets
a new id and key, and has no witness. Each host that joins under its former name gets its former node id. If the restore
is interrupted, run the same command again. --check fails only if no host could restore the backup; it also says what
would prevent a restore on this one.

The API tokens are not restored. The firewall is; if its ruleset could close ssh to you, it gets a rule that admits you.

Exit status: 0 restored, 1 refused or error, 3 a service, the web UI or the firewall does not work yet, or you must
start the daemons and repeat the command (without systemd), 64 usage error, 130 interrupted.

examples:
  totemctl cluster restore sea.backup
  totemctl cluster restore sea.backup --node-name hake
                              let this host take the place of the node hake
  totemctl cluster restore sea.backup --check
                              only verify the backup""",
    )
    restore.set_defaults(reads="file", reads_archive=True)
    restore.add_argument("file", metavar="FILE", help="the backup, or - for standard input")
    restore.add_argument(
        "--check", action="store_true", help="run all checks of a restore, but write nothing; works on any host"
    )
    restore.add_argument("--node-name", metavar="N", help="this node's name (default: the host name)")
    add_address(restore)
    tokens = restore.add_mutually_exclusive_group()
    tokens.add_argument(
        "--with-tokens",
        action="store_true",
        help="restore the API tokens, even those that were revoked after the backup",
    )
    tokens.add_argument(
        "--without-tokens",
        dest="with_tokens",
        action="store_false",
        default=False,
        help="do not restore them (the default)",
    )
    firewall = restore.add_mutually_exclusive_group()
    firewall.add_argument(
        "--without-firewall", dest="with_firewall", action="store_false", help="leave the firewall disabled"
    )
    firewall.add_argument(
        "--with-firewall", action="store_true", default=True, help="enable it if it was enabled (the default)"
    )
    _add_common(restore, "how long to wait for the daemons, and then for the services")
    add_files(restore)


def _add_recover(commands: Commands) -> None:
    recover = commands.add(
        "recover",
        "cli.cluster.disasters:recover",
        "make the surviving nodes a working cluster",
        "Give up the absent nodes for good, so that those in this node's ring have quorum, writable files and running "
        "services. Also use it after disks were rolled back. Without --yes, only show what would be given up.",
        """\
Start every node that you can first: writes that only the absent nodes have are lost. The command is refused while an
absent node answers. It cannot detect one that is cut off, so make sure that they are powered off. It also removes a
witness that is lost, or has only one node left. It revokes all API tokens and join tickets, because the surviving disks
may lack a revocation. If it is interrupted, run it again.

Exit status: 0 recovered (or previewed, without --yes), 1 refused or error, 3 recovered, but a service does not run, 64
usage error, 130 interrupted.

examples:
  totemctl cluster recover         show what would be given up
  totemctl cluster recover --yes   recover""",
    )
    recover.add_argument("--yes", action="store_true", help="really recover (default: only show the effect)")
    recover.add_argument(
        "--powered-off",
        action="store_true",
        help="the lost nodes are certainly off: do not wait for their locks and services to expire",
    )
    recover.add_argument(
        "--with-tokens",
        action="store_true",
        help="keep the API tokens and join tickets, even those whose revocation the surviving disks lack",
    )
    _add_common(recover, "time limit for each step")


def _add_common(parser: argparse.ArgumentParser, timeout: str) -> None:
    parser.add_argument(
        "--not-a-node",
        metavar="ADDRESS",
        action="append",
        default=[],
        help="go on although this address of a lost node answers, because another host has it now; may be repeated",
    )
    parser.add_argument(
        "--tokens-above",
        metavar="N",
        type=number(1, "fencing token", 2**62),
        default=0,
        help="make all new fencing tokens higher than N; needed only if the clocks were or are wrong",
    )
    parser.add_argument("--timeout", metavar="SECONDS", type=seconds, default=60.0, help=f"{timeout} (default: 60)")
    add_files_socket(parser)
