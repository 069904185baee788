"""Parsers and help of the `totemctl files` commands for older versions, backup and import."""

from typing import Final

from totemd.cli.files.paths import add_path
from totemd.cli.files.times import parse_time
from totemd.presentation.terminal.command_line import FILES_EXIT_HELP as EXIT
from totemd.presentation.terminal.command_line import Commands, add_stale, number

VERSION: Final = number(1, "version", 2**63 - 1)


def add_commands(commands: Commands) -> None:
    """Add the subcommands `old`, `diff`, `restore`, `outcome`, `backup` and `import` to `totemctl files`."""
    _add_history_commands(commands)
    _add_archive_commands(commands)


def _add_history_commands(commands: Commands) -> None:
    old = commands.add(
        "old",
        "cli.files.reading:old",
        "list older versions of files",
        "List older versions of one file, or of all files in a directory, newest first, with who made them.\n"
        "Requires root.",
        f"""\
Each node keeps old file versions for 14 days, using at most 512 MiB or a quarter of its disk. A node that was offline
does not have every version.

{EXIT}""",
    )
    add_stale(old)
    add_path(old)
    diff = commands.add(
        "diff",
        "cli.files.reading:diff",
        "compare two versions of a file",
        "Show what changed between two versions of a file, and who made them. Requires root.",
        f"{EXIT}\n\nexample:\n  # Compare version 17 with the current one\n  totemctl files diff /web/nginx.conf 17",
    )
    add_stale(diff)
    add_path(diff)
    diff.add_argument("old_version", metavar="V", type=VERSION, help="a version, as listed by `totemctl files old`")
    diff.add_argument("to", metavar="W", nargs="?", default=0, type=VERSION, help="the other (default: the current)")
    restore = commands.add(
        "restore",
        "cli.files.restoring:restore",
        "restore a file or a directory to an earlier state",
        "Restore a file, or a directory and its contents, to its state at TIME. Requires root.",
        f"""\
Contents, modes, owners and times are restored. A restore is a new change: the current content becomes an older version.
Entries created later are kept, so a file that was renamed since then ends up under both names. TIME is this node's
local time (2026-12-24 18:00, or 18:00 for today), or an age: 10m, 2h, 3d.
Leased files are neither restored nor changed.

If this node's history has a gap, the command restores the closest state that it knows, lists the paths that are missing
or may differ, and exits with status 1. Try another node then.

{EXIT}

example:
  totemctl files restore --at 10m /web      restore /web as of 10 minutes ago""",
    )
    when = restore.add_mutually_exclusive_group(required=True)
    when.add_argument(
        "--at", metavar="TIME", type=parse_time, help="restore the files to the state that they had at this time"
    )
    when.add_argument(
        "--version", dest="old_version", metavar="V", type=VERSION, help="restore this older version of one file"
    )
    add_path(restore)
    outcome = commands.add(
        "outcome",
        "cli.files.reading:outcome",
        "show the outcome of a change that timed out",
        "If a change times out, the command prints the change's id and exits with status 4. Use that id later,\n"
        "on any node, to find out whether the change was applied.",
        """\
Exit status: 0 the change was applied, 1 the change will never be applied or the lookup failed, 2 no quorum,
4 the outcome is still unknown, 64 usage error.""",
    )
    outcome.add_argument(
        "name", metavar="CHANGE", help="the id of the change to look up, as printed in its timeout error"
    )


def _add_archive_commands(commands: Commands) -> None:
    backup = commands.add(
        "backup",
        "cli.files.backup:backup",
        "write all shared files to a tar archive",
        "Write a consistent snapshot of the shared files to a tar archive, with owners, modes and times.",
        f"""\
A backup made by root includes the secrets, so protect it accordingly. Other users get the files that they can read.
If that is not all, the exit status is 1, and the backup replaces no archive that has entries.
The archive is compressed if FILE ends in .gz, .bz2 or .xz. Restore it with `totemctl files import`. Leased files
are left out.

Without quorum, the command fails. With --stale it saves this node's replica, and warns that recent writes may be
missing. Such a backup, or an empty one, never replaces an archive that has entries.

{EXIT}

example:
  totemctl files backup /var/backups/files.tar.gz""",
    )
    add_stale(backup)
    backup.add_argument("file", metavar="FILE", help="the tar archive to write, or - for standard output")
    import_ = commands.add(
        "import",
        "cli.files.backup:import_",
        "import a backup, a directory, or Proxmox's config.db",
        "Import a backup, a directory, or the database of Proxmox's pmxcfs, with modes, owners and times. Nothing is\n"
        "changed unless all names and links are valid and the files are within the limits. Requires root.",
        f"""\
Other clients see all imported files appear at once, unless the command warns that the upload is not atomic. If the
import is interrupted, run the same command again. Fencing tokens continue above those of the backup's cluster.

Files under private/ are secrets: by default only root can read them. When you import Proxmox's config.db, priv/
becomes private/, and nodes/N/priv/ becomes private/nodes/N/.

{EXIT}

examples:
  totemctl files import files.tar.gz         restore a backup on a new cluster
  totemctl files import /srv/configuration
  totemctl files import /var/lib/pve-cluster/config.db""",
    )
    import_.add_argument(
        "--replace",
        action="store_true",
        help="replace existing top-level files and directories that also occur in the imported source; leased files "
        "in them are kept",
    )
    import_.add_argument(
        "--without-private",
        action="store_true",
        help="do not import private/, the root-only directory for secrets (priv/ in Proxmox)",
    )
    import_.set_defaults(reads="source", reads_archive=True)
    import_.add_argument(
        "source",
        metavar="FILE",
        help="the tar archive, directory or pmxcfs database to import; - reads an archive from standard input",
    )
